//! Deliberate bugs of this crate. The file `sabotage.rs` of `quorate-raft` explains how they work.

use quorate_raft::sabotage::is_on;

use crate::Ending;

/// A proxy never suspects a shared connection, as long as its server passes the health checks.
pub(crate) fn tick() -> Option<bool> {
    is_on("stall-unnoticed").then_some(false)
}

/// The server learns that a client has left only after all commands of that client.
pub(crate) fn leave() -> Option<()> {
    is_on("leaving-waits-for-credit").then_some(())
}

/// A client counts as present while some of its commands are unread.
pub(crate) fn has_left(unread_bytes: usize) -> Option<bool> {
    (is_on("present-while-unread") && unread_bytes > 0).then_some(false)
}

/// The loss of a shared connection looks like a server's reaction to a command.
pub(crate) fn lost() -> Option<Ending> {
    is_on("loss-blamed-on-command").then_some(Ending::Closed)
}

/// Only half of the credit returns, so the window shrinks until nothing passes.
pub(crate) fn credit_for(read_bytes: usize) -> Option<usize> {
    is_on("credit-leaks").then_some(read_bytes.div_ceil(2))
}
