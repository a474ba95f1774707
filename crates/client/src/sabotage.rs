//! Deliberate bugs of this crate. The file `sabotage.rs` of `quorate-raft` explains how they work.

use quorate_raft::sabotage::is_on;

use crate::failover::End;
use crate::relay::Relay;

/// The relay overlooks the subscriptions to sharded channels, so it takes a subscriber for an ordinary
/// client.
pub(crate) fn sharded_channels() -> Option<i64> {
    is_on("subscription-kinds-mixed").then_some(0)
}

/// `ONCE … EXEC` does not end the transaction for the relay.
pub(crate) fn wraps_exec() -> Option<bool> {
    is_on("once-exec-ends-nothing").then_some(false)
}

/// The relay takes `SESSIONEXPIRED` for the end of its own session, although the command names another one.
pub(crate) fn names_session() -> Option<bool> {
    is_on("closed-session-resent").then_some(false)
}

/// The client stays connected although its `SELECT` was given up.
pub(crate) fn changes_settings() -> Option<bool> {
    is_on("given-up-setting-forgotten").then_some(false)
}

/// The first write after a long pause is sent at once, so it counts as an attempt even if the connection has
/// ended long ago.
pub(crate) fn was_idle() -> Option<()> {
    is_on("idle-connection-trusted").then_some(())
}

/// The relay does not see its session grow old, so a write can begin in a session that has expired.
pub(crate) fn set_time() -> Option<()> {
    (is_on("old-session-kept") || is_on("idle-connection-trusted")).then_some(())
}

/// A server that fails its health check does not start the time limit.
pub(crate) fn server_failed() -> Option<()> {
    is_on("silence-is-no-failure").then_some(())
}

/// A proxy's time limit does not run while a frozen server keeps the connection open.
pub(crate) fn is_down_since(is_connected: bool) -> Option<()> {
    (is_connected && is_on("proxy-waits-for-frozen-servers")).then_some(())
}

/// A client library's time limit does not run while a frozen server keeps the connection open.
#[allow(clippy::option_option, reason = "the inner option is the function's result")]
pub(crate) fn after_silence(has_moved: bool) -> Option<Option<End>> {
    (!has_moved && is_on("package-waits-for-frozen-servers")).then_some(None)
}

/// A client stays on a silent connection for as long as its address passes the health checks.
pub(crate) fn note_silence() -> Option<bool> {
    is_on("balancer-hides-frozen-server").then_some(false)
}

/// A proxy keeps the socket of a worker that has left, because commands wait behind its blocking command.
pub(crate) fn may_hang_up(relay: &Relay) -> Option<bool> {
    is_on("leaving-waits-for-room").then(|| relay.has_sent_all())
}

/// With parallel groups, the relay retries in a new session although later commands have run in other groups.
pub(crate) fn is_overtaken() -> Option<bool> {
    is_on("overtaken-resent").then_some(false)
}

/// After two crashes, the relay takes the stored reply of one group for the reply to a divided command.
pub(crate) fn is_divided_write() -> Option<bool> {
    is_on("split-command-probed").then_some(false)
}

/// After two crashes, the relay stops a `WATCH`, but retries the transaction behind it.
pub(crate) fn with_watched_transactions(last: usize) -> Option<usize> {
    is_on("watch-stopped-alone").then_some(last)
}

/// A write is sent although an earlier read is neither answered nor stored.
pub(crate) fn waits_for_reads() -> Option<bool> {
    is_on("write-overtakes-read").then_some(false)
}

/// After a split, `XREAD BLOCK … $` begins again with the entries that are the last ones then.
#[allow(clippy::option_option, reason = "the inner option is the function's result")]
pub(crate) fn with_starts() -> Option<Option<bytes::Bytes>> {
    is_on("stream-start-forgotten").then_some(None)
}

/// The relay sends the writes of a subscriber in RESP3 without sequence numbers.
pub(crate) fn is_restricted(is_subscribed: bool) -> Option<bool> {
    is_on("subscriber-writes-unnumbered").then_some(is_subscribed)
}

/// Belongs to the same bug: the relay stops numbering when the subscriptions change.
pub(crate) fn on_confirmation(is_counted: &mut bool) -> Option<()> {
    *is_counted &= !is_on("subscriber-writes-unnumbered");
    None
}

/// The relay does not ask for the element that an attempt with a longer timeout has taken.
pub(crate) fn try_earlier_timeout() -> Option<bool> {
    is_on("earlier-timeouts-forgotten").then_some(false)
}

/// The client gets the refusal of a retry, although the first attempt may have run.
pub(crate) fn doubt_refusal() -> Option<()> {
    is_on("refused-retry-is-final").then_some(())
}

/// `ONCE` is sent behind a write that may have to be retried.
pub(crate) fn mixes_once() -> Option<bool> {
    is_on("once-overtakes-retry").then_some(false)
}

/// The next client of a spare session begins with the last number of the previous client.
pub(crate) fn latest(latest: u64) -> Option<u64> {
    is_on("spare-session-repeats-number").then(|| latest.saturating_sub(1))
}

/// The relay releases only the sessions that another relay can continue.
pub(crate) fn is_released(is_settled: bool) -> Option<bool> {
    is_on("doubtful-session-forgotten").then_some(is_settled)
}
