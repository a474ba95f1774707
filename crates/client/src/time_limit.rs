//! Decides when unanswered commands are given up: `--wait` of the proxy, and `retry_for` of the Rust client.
//! This module uses no clock and no sockets, so the simulator runs it, too. The client libraries for Python
//! and JavaScript follow the same rule.
//!
//! A command may take any time while its server is healthy, because the command may block. So the limit does
//! not apply to the age of a command. It applies to the time since the first failure that no answer has
//! followed. A failed health check counts as such a failure, even if the connection stays open.
//!
//! A passed health check does not prove that the connection works. Behind a load balancer, the check can
//! reach another server than the frozen one. So a connection that stays silent for long is replaced, which a
//! retry in a session makes harmless.

use std::time::Duration;

use quorate_resp::phrases::SPLIT_REFUSAL;

/// A server answers within 4 seconds, if only with an error. So if a command has waited on a server for
/// longer than this time, the server has accepted the command.
pub const ACCEPTED_AFTER_MS: u64 = 5_000;

/// A silent connection is replaced after its address has passed this many health checks, which are a second
/// apart. A blocking command gets more time, because its retry loses its place among the waiting clients.
const CHECKS_UNTIL_STALLED: u64 = 10;
const CHECKS_UNTIL_STALLED_WHILE_BLOCKED: u64 = 30;
const GROUPS_MAX: u8 = 16;

/// Converts a duration to the unit of [`TimeLimit`]. A duration that overflows becomes a limit that never
/// ends.
#[must_use]
pub fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The latest knowledge about the server that should answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Prospect {
    /// There is no connection, or its server has failed the last health check.
    Failing,
    /// There is a new connection. The attempt may finish, even if the time is over meanwhile.
    Trying,
    /// The server of the connection has passed the last health check.
    Well,
}

/// The time limit for the commands of one connection. All times are milliseconds of a monotonic clock.
///
/// The caller reports what happens while a command waits. When [`Self::is_over`] is true, the caller closes
/// the connection, gives up the commands ([`Relay::give_up`](crate::relay::Relay::give_up)) and calls
/// [`Self::restart`].
#[derive(Debug, Clone)]
pub struct TimeLimit {
    limit_ms: u64,
    failing_since_ms: Option<u64>,
    connected_at_ms: u64,
    prospect: Prospect,
    /// The highest number of groups that an error has named.
    groups: u8,
    /// The health checks that were passed since the last answer on this connection.
    passed_checks: u64,
    /// The number of checks after which a command that does not block gets another connection.
    checks_until_stalled: u64,
}

impl TimeLimit {
    /// Creates a limit that gives up commands when no server could answer them for `limit_ms`.
    #[must_use]
    pub fn new(limit_ms: u64) -> Self {
        Self {
            limit_ms,
            failing_since_ms: None,
            connected_at_ms: 0,
            prospect: Prospect::Trying,
            groups: 0,
            passed_checks: 0,
            checks_until_stalled: CHECKS_UNTIL_STALLED,
        }
    }

    /// Changes the limit, also for the commands that are waiting.
    pub fn set_limit_ms(&mut self, limit_ms: u64) {
        self.limit_ms = limit_ms;
    }

    /// Restarts the limit, because a command has received its answer or no command is waiting.
    pub fn restart(&mut self) {
        self.failing_since_ms = None;
        (self.passed_checks, self.checks_until_stalled) = (0, CHECKS_UNTIL_STALLED);
    }

    /// Reports that a connection to a server has begun.
    pub fn connected(&mut self, now_ms: u64) {
        (self.connected_at_ms, self.prospect) = (now_ms, Prospect::Trying);
        self.passed_checks = 0;
    }

    /// Reports that the server of the connection has passed a health check while a command was waiting.
    pub fn server_is_well(&mut self) {
        self.prospect = Prospect::Well;
    }

    /// Counts a health check that has passed while the connection was silent. Returns whether the caller must
    /// replace the connection. The time doubles each time, so that a large command gets through a slow link.
    pub fn note_silence(&mut self, is_blocked: bool) -> bool {
        sabotage!(note_silence());
        self.passed_checks += 1;
        if is_blocked {
            return self.passed_checks >= CHECKS_UNTIL_STALLED_WHILE_BLOCKED;
        }
        let is_stalled = self.passed_checks >= self.checks_until_stalled;
        self.checks_until_stalled <<= u8::from(is_stalled);
        is_stalled
    }

    /// Reports that the server cannot be reached, has crashed, or has failed a health check. `since_ms` is
    /// the current time, or an earlier time if the caller knows that no server has served since then.
    pub fn server_failed(&mut self, since_ms: u64) {
        sabotage!(server_failed());
        let earlier_ms = self.failing_since_ms.filter(|_| self.prospect != Prospect::Well);
        self.failing_since_ms = Some(earlier_ms.map_or(since_ms, |earlier_ms| earlier_ms.min(since_ms)));
        self.prospect = Prospect::Failing;
    }

    /// Reports that the server runs, but has answered with a temporary error or closed the connection.
    pub fn server_refused(&mut self, now_ms: u64) {
        // A server can pass every health check and still refuse every write. Its health checks must not keep
        // extending the deadline.
        if now_ms.saturating_sub(self.connected_at_ms) <= ACCEPTED_AFTER_MS {
            self.prospect = Prospect::Failing;
        }
        self.server_failed(now_ms);
    }

    /// Reports the text of a temporary error, before [`Self::server_refused`]. A split restarts the limit, or
    /// several splits in a row would end a blocking command. A script can return the same text again and
    /// again, so each number of groups counts only once.
    pub fn note_error(&mut self, text: &[u8]) {
        let number = text
            .strip_prefix(SPLIT_REFUSAL.as_bytes())
            .and_then(|rest| rest.split(|byte| *byte == b' ').next());
        let groups = number.and_then(|number| std::str::from_utf8(number).ok()?.parse::<u8>().ok());
        if let Some(groups) = groups.filter(|groups| (self.groups + 1..=GROUPS_MAX).contains(groups)) {
            self.groups = groups;
            self.restart();
        }
    }

    /// The deadline if nothing else happens. `None` while the commands may wait without a limit.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        let since_ms = self.failing_since_ms.filter(|_| self.prospect == Prospect::Failing)?;
        Some(since_ms.saturating_add(self.limit_ms))
    }

    /// Whether the commands must be given up.
    #[must_use]
    pub fn is_over(&self, now_ms: u64) -> bool {
        self.deadline_ms().is_some_and(|deadline_ms| now_ms >= deadline_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_ends_although_connections_to_frozen_servers_last_long() {
        let mut limit = TimeLimit::new(30_000);
        for began_ms in [0, 10_000, 20_000] {
            limit.connected(began_ms);
            assert_eq!(limit.deadline_ms(), None);
            limit.server_failed(began_ms + 2_000);
            limit.server_failed(began_ms + 9_000);
        }
        assert!(!limit.is_over(31_999) && limit.is_over(32_000));
        limit.restart();
        assert!(!limit.is_over(u64::MAX));
    }

    #[test]
    fn each_further_connection_may_be_silent_for_twice_as_long() {
        let mut limit = TimeLimit::new(30_000);
        let checks = |limit: &mut TimeLimit, is_blocked| {
            limit.connected(0);
            (1..100).find(|_| limit.note_silence(is_blocked))
        };
        assert_eq!([true, true].map(|it| checks(&mut limit, it)), [Some(30); 2]);
        assert_eq!([false; 3].map(|it| checks(&mut limit, it)), [10, 20, 40].map(Some));
        limit.restart();
        assert_eq!(checks(&mut limit, false), Some(10));
    }

    #[test]
    fn each_split_restarts_the_limit_once() {
        let mut limit = TimeLimit::new(5_000);
        for (groups, now_ms, deadline_ms) in
            [(2, 0, 5_000), (3, 4_000, 9_000), (3, 8_000, 9_000), (17, 8_500, 9_000)]
        {
            limit.connected(now_ms);
            limit.note_error(format!("TRYAGAIN the number of groups has grown to {groups} since").as_bytes());
            limit.server_refused(now_ms);
            assert_eq!(limit.deadline_ms(), Some(deadline_ms));
        }
    }

    #[test]
    fn a_command_waits_without_a_limit_while_a_server_is_well() {
        let mut limit = TimeLimit::new(1_000);
        for began_ms in (0..100_000).step_by(2_000) {
            limit.connected(began_ms);
            limit.server_is_well();
            assert!(!limit.is_over(u64::MAX));
            limit.server_failed(began_ms + 1_500);
            assert_eq!(limit.deadline_ms(), Some(began_ms + 2_500));
        }
    }

    #[test]
    fn a_server_that_is_well_and_refuses_each_attempt_gains_no_time() {
        let mut limit = TimeLimit::new(10_000);
        for began_ms in [0, 4_000, 8_000] {
            limit.connected(began_ms);
            limit.server_is_well();
            limit.server_refused(began_ms + 4_000);
            assert_eq!(limit.deadline_ms(), Some(14_000));
        }
        // This server has accepted the command, and loses its majority an hour later.
        limit.connected(12_000);
        limit.server_is_well();
        limit.server_refused(3_600_000);
        assert_eq!(limit.deadline_ms(), Some(3_610_000));
    }

    #[test]
    fn an_outage_that_began_before_the_command_counts() {
        let mut limit = TimeLimit::new(4_000);
        limit.server_failed(9_000);
        limit.server_failed(1_000);
        assert_eq!(limit.deadline_ms(), Some(5_000));
        limit.set_limit_ms(u64::MAX);
        assert_eq!(limit.deadline_ms(), Some(u64::MAX));
    }
}
