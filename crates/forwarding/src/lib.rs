//! What a proxy does for one client: it passes the client's commands through a router and relays to the
//! servers, and passes the answers back. This crate has no socket and no clock. It reaches both through the
//! trait [`Process`], which `quorate proxy` implements on tokio, and the simulator on its own network.
//!
//! | module | content |
//! |---|---|
//! | `forwarder` | one client: its router, its group connections, and the end of its connection |
//! | `group_connection` | drives the relay of one client for one group, and fails over |
//! | `forwarder::retries` | keeps a Redis library's own retry from running a write twice |
//! | `call` | the commands that a client would send again, and how long it has waited |
//! | `identity` | the hash by which a retry is recognised |
//! | `doubts` | the hashes of the writes that must not run again, for all clients |
//! | `process` | what a forwarder needs from the process around them |

#![forbid(unsafe_code)]

/// Lets the deliberate bug with this name return another result, if the condition holds. Without the feature
/// `sabotage`, it does nothing.
macro_rules! sabotage {
    ($name:literal $(, $condition:expr)? $(=> $wrong:expr)?) => {
        #[cfg(feature = "sabotage")]
        if quorate_raft::sabotage::is_on($name) $(&& $condition)? {
            return $($wrong)?;
        }
    };
}

mod call;
mod doubts;
mod forwarder;
mod group_connection;
mod identity;
mod process;

pub use doubts::{Doubts, LONG_WAIT_MS, TICK_MS};
pub use forwarder::{Allowance, CLOSED_WAIT_MS, ClientSide, Forwarder};
pub use group_connection::GroupConnection;
pub use process::{Connected, Process};
