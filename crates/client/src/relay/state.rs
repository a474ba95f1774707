//! The enums that make up the state of a relay. The parent module has a diagram of [`ConnectionState`].

use super::crashes::Probe;

/// The reply that the relay expects next from the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionState {
    /// There is no connection.
    Disconnected,
    /// The replies to the setup of the connection: the commands given to `connected`, such as a login, and
    /// the client's settings. The field is the number of missing replies.
    AwaitingSetup(usize),
    /// The reply to `SESSION CLOSE`, for a session that has grown too old. `SESSION OPEN` is already sent.
    AwaitingSessionClose,
    /// No reply: the relay waits until its caller offers a session from the pool.
    AwaitingPool,
    /// The reply to `SESSION OPEN`.
    AwaitingSessionOpen,
    /// The reply to `SESSION USE`.
    AwaitingSessionUse,
    /// The last entry of a stream. Its id replaces a `$` in the client's `XREAD BLOCK`.
    AwaitingLastEntry,
    /// The reply to a probe, which finds out whether a command has run. The relay probes a command that it no
    /// longer retries because servers have crashed during it.
    AwaitingOutcome(Probe),
    /// The replies to the client's commands, if any are in flight. This is the normal state.
    AwaitingReplies,
    /// Anything, for a client that listens. Commands and replies pass unchanged, without sequence numbers.
    AwaitingMessages {
        /// Until the first reply, the commands that began this state stay in the queue and can be retried.
        has_first_reply: bool,
    },
}

/// Whether the next command that the client sends belongs to a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientTransaction {
    None,
    /// The client has sent `MULTI`, and no `EXEC`, `DISCARD` or `RESET` since.
    Open,
    /// The relay has given up the beginning of the open transaction, so the rest must not run. The relay
    /// answers the rest itself: `QUEUED` for each command, and `EXECABORT` for `EXEC`.
    Aborted,
}

/// Whether the client watches keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Watch {
    None,
    /// The server of this connection knows about the `WATCH`.
    Active,
    /// The keys were watched on a connection that has ended, so they may have changed unnoticed. The next
    /// `SESSION USE` reports this with `WATCHED`.
    Lost,
}

/// The modes of `CLIENT REPLY`. The relay implements this command itself, because it needs every reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyMode {
    On,
    Off,
    /// The client wants no reply to its next command only.
    Skip,
}

impl ReplyMode {
    /// Moves on by one command, and returns whether the client wants no reply to that command. `requested` is
    /// the argument if the command is `CLIENT REPLY`.
    pub(super) fn advance(&mut self, requested: Option<Self>) -> bool {
        let is_silent = requested.unwrap_or(*self) != Self::On;
        *self = match (*self, requested) {
            // As in Redis, `SKIP` does not end `OFF`.
            (Self::Off, None | Some(Self::Skip)) => Self::Off,
            (Self::On | Self::Skip, None) => Self::On,
            (_, Some(requested)) => requested,
        };
        is_silent
    }
}
