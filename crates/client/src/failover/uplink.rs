//! Follows the connection of one client from server to server: when it is left, how long to pause before the
//! next attempt, and when the waiting commands are given up.

use super::chooser::{Choice, Condition, Decision};
use crate::pause::Pauses;
use crate::relay::{Output, Relay, Reply};
use crate::time_limit::TimeLimit;

/// The bounds of the exponential backoff between attempts.
const PAUSE_MS_MIN: u64 = 20;
const PAUSE_MS_MAX: u64 = 500;
/// If a command makes a server close the connection or crash, that happens within this time after connecting.
const SOON_MS: u64 = 1_000;
/// A connection that has lasted this long has seen its server pass a health check.
const CHECKED_AFTER_MS: u64 = 1_000;

/// Why a connection has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The server cannot be reached or has failed a health check, or another server was chosen.
    Left,
    /// The server runs, but has answered with a temporary error, or the connection to it has ended.
    Refused,
    /// The connection is silent, although its address passes the health checks. That is no failure, because
    /// the command may just take long.
    Stalled,
    /// The server is healthy, and has closed the connection instead of answering a command.
    ClosedByCommand,
    /// The server has crashed.
    Crashed {
        /// The connection had just begun, as in [`Relay::crashed`].
        is_soon: bool,
    },
}

impl End {
    /// Tells a relay how its connection has ended.
    pub fn tell<R: Reply>(self, relay: &mut Relay, out: &mut Output<R>) {
        match self {
            Self::Left | Self::Refused | Self::Stalled => relay.lost(false, out),
            Self::ClosedByCommand => relay.closed(out),
            Self::Crashed { is_soon } => relay.crashed(is_soon, out),
        }
    }
}

/// The state of a server whose connection has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Aftermath {
    /// Its machine refuses connections.
    Crashed,
    /// It is no longer the server to use.
    Unwell,
    /// It runs, and the connection was lost, or may have been.
    Running,
    /// It has passed a health check, and has closed the connection on purpose.
    HasClosed,
}

impl Aftermath {
    /// `is_chosen` says that the server has passed a later health check, and `has_closed` that the server
    /// itself has closed the connection.
    #[must_use]
    pub fn of(has_crashed: bool, is_chosen: bool, has_closed: bool) -> Self {
        match (has_crashed, is_chosen, has_closed) {
            (true, _, _) => Self::Crashed,
            (false, false, _) => Self::Unwell,
            (false, true, false) => Self::Running,
            (false, true, true) => Self::HasClosed,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Link {
    server: usize,
    since_ms: u64,
}

/// The state machine for the connection of one client.
#[derive(Debug)]
pub struct Uplink {
    limit: TimeLimit,
    pauses: Pauses,
    /// Failed attempts since the last answer.
    failures: u32,
    link: Option<Link>,
    /// No server has passed the last health check of a proxy.
    is_down: bool,
}

impl Uplink {
    /// Gives up commands when no server could answer them for `limit_ms`. The seed varies the pauses.
    #[must_use]
    pub fn new(limit_ms: u64, seed: u64) -> Self {
        let pauses = Pauses::new(PAUSE_MS_MIN, PAUSE_MS_MAX, seed);
        Self { limit: TimeLimit::new(limit_ms), pauses, failures: 0, link: None, is_down: false }
    }

    /// Changes the limit, also for the commands that are waiting.
    pub fn set_limit_ms(&mut self, limit_ms: u64) {
        self.limit.set_limit_ms(limit_ms);
    }

    /// The server of the connection, if there is one.
    #[must_use]
    pub fn server(&self) -> Option<usize> {
        self.link.map(|link| link.server)
    }

    /// Whether the last choice that [`Self::must_follow`] has seen had no healthy server.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.is_down
    }

    /// How long to pause before the next attempt to connect.
    pub fn pause_ms(&mut self) -> u64 {
        if self.failures == 0 { 0 } else { self.pauses.next_ms(self.failures) }
    }

    /// Reports a new connection.
    pub fn connected(&mut self, server: usize, now_ms: u64) {
        self.link = Some(Link { server, since_ms: now_ms });
        self.limit.connected(now_ms);
    }

    /// Reports that the caller has closed the connection because it no longer needs it.
    pub fn closed(&mut self) {
        self.link = None;
    }

    /// Reports that a command has its answer, or was given up. The next command gets the whole time.
    #[inline]
    pub fn restart(&mut self) {
        self.failures = 0;
        self.limit.restart();
    }

    /// Reports that no command waits. The pauses stay long, because a caching client reconnects even without
    /// a command.
    #[inline]
    pub fn rest(&mut self) {
        self.limit.restart();
    }

    /// Reports the text of a temporary error, before [`Self::ended`].
    pub fn note_error(&mut self, text: &[u8]) {
        self.limit.note_error(text);
    }

    /// Decides why the connection has ended at `ended_ms`.
    #[must_use]
    pub fn cause(&self, aftermath: Aftermath, ended_ms: u64) -> End {
        let is_soon = self.link.is_some_and(|link| ended_ms.saturating_sub(link.since_ms) < SOON_MS);
        match aftermath {
            Aftermath::Crashed => End::Crashed { is_soon },
            Aftermath::Unwell => End::Left,
            Aftermath::HasClosed if is_soon => End::ClosedByCommand,
            Aftermath::HasClosed | Aftermath::Running => End::Refused,
        }
    }

    /// Reports the end of the connection, or with [`End::Left`] a failed attempt to connect. `is_idle` says
    /// that no command waits. Returns whether that counts as a failure.
    pub fn ended(&mut self, end: End, is_idle: bool, now_ms: u64) -> bool {
        self.link = None;
        match end {
            End::Stalled => return false,
            End::Left | End::Crashed { .. } => self.limit.server_failed(now_ms),
            End::Refused | End::ClosedByCommand => self.limit.server_refused(now_ms),
        }
        let is_failure = !is_idle || end == End::Refused;
        self.failures = self.failures.saturating_add(is_failure.into());
        is_failure
    }

    /// Records that the server of a proxy is healthy, if the connection has lasted long enough to know that.
    /// A proxy calls this before [`Self::ended`], because it does not report each health check.
    pub fn credit(&mut self, now_ms: u64) {
        if !self.is_down && self.link.is_some_and(|link| now_ms > link.since_ms + CHECKED_AFTER_MS) {
            self.limit.server_is_well();
        }
    }

    /// Takes a changed choice of a proxy's health checks. Returns whether the connection must be left.
    pub fn must_follow(&mut self, choice: Choice, may_cache: bool, now_ms: u64) -> bool {
        let must_leave = match self.link {
            None => false,
            Some(link) if choice.is_well() => link.server != choice.server,
            // The servers may keep running although this proxy cannot reach them, and a caching client would
            // then miss invalidations.
            Some(_) => may_cache,
        };
        self.credit(now_ms);
        if self.is_down && choice.is_well() && self.server() == Some(choice.server) {
            self.limit.server_is_well();
        }
        self.is_down = !choice.is_well();
        must_leave
    }

    /// Reports that a proxy has found no healthy server since this time, which may precede the command.
    pub fn is_down_since(&mut self, since_ms: u64) {
        sabotage!(is_down_since(self.link.is_some()));
        self.limit.server_failed(since_ms);
    }

    /// Takes the result of a round that a silent connection has caused. Returns why that connection must end,
    /// if it must. `is_blocked` says that the oldest command may wait for any time.
    pub fn after_silence(&mut self, decision: &Decision, is_blocked: bool) -> Option<End> {
        let Choice { server, condition } = decision.choice;
        let has_moved = self.server() != Some(server);
        // A blocking command may be waiting in a healthy group. If its group is down, the proxy answers with
        // an error after the proxy's own time limit.
        if !has_moved && (condition == Condition::Well || condition == Condition::LacksGroups && is_blocked) {
            self.limit.server_is_well();
            return self.limit.note_silence(is_blocked).then_some(End::Stalled);
        }
        sabotage!(after_silence(has_moved));
        self.limit.server_failed(decision.failed_at_ms);
        has_moved.then_some(End::Left)
    }

    /// When the waiting commands must be given up, unless a server answers.
    #[must_use]
    #[inline]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.limit.deadline_ms()
    }

    /// Whether the waiting commands must be given up.
    #[must_use]
    pub fn is_over(&self, now_ms: u64) -> bool {
        self.limit.is_over(now_ms)
    }
}
