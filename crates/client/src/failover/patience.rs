//! How long a health check may take. The time is short, so that clients soon leave a server that hangs. It
//! grows only if *all* servers are slow, because the proxy or the servers lack processor time: leaving one
//! slow server for another helps no client, and neither does an error. The time shrinks again when the checks
//! become quick.

/// The usual time for the server in use. Together with the time between two checks, this makes the clients of
/// a hanging server wait for less than a second.
const USUAL_MS: u64 = 400;
/// The longest time for the server in use.
const LONGEST_MS: u64 = 8_000;
/// The longest time for any check.
pub(super) const CHECK_MS_MAX: u64 = LONGEST_MS * 5 / 2;
/// A check may take this many times as long as the slowest of the recent checks.
const RESERVE: u64 = 4;
/// The number of checks that count as recent.
const RECENT_CHECKS: usize = 4;

/// The time limits for the health checks of one group.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// The most that the time of the fastest server justifies.
    ceiling_ms: u64,
    /// How long the latest passed checks have taken.
    recent_ms: [u64; RECENT_CHECKS],
    /// How long the latest check has taken, if it was the first to pass after an outage.
    unconfirmed_ms: Option<u64>,
}

impl Default for Patience {
    fn default() -> Self {
        Self { ceiling_ms: USUAL_MS, recent_ms: [0; RECENT_CHECKS], unconfirmed_ms: None }
    }
}

impl Patience {
    /// How long the server in use may take to answer before all servers are checked.
    pub(super) fn for_one_ms(&self) -> u64 {
        (RESERVE * self.recent_ms.into_iter().max().unwrap_or_default()).clamp(USUAL_MS, self.ceiling_ms)
    }

    /// How long the server in use may take if it is only behind. This check and the recent ones may use each
    /// other's time. So a single lag may last almost two seconds, but a server that stays slow gains nothing.
    pub(super) fn for_lag_ms(&self) -> u64 {
        let unused_ms: u64 =
            (USUAL_MS * RECENT_CHECKS as u64).saturating_sub(self.recent_ms.into_iter().sum());
        self.for_one_ms().max(USUAL_MS + unused_ms)
    }

    /// How long all servers may then take, on new connections. Usually a second.
    pub(super) fn for_all_ms(&self) -> u64 {
        self.for_one_ms() * 5 / 2
    }

    /// How long a client's connection may take, including its login. Usually three seconds.
    #[must_use]
    pub fn for_connection_ms(&self) -> u64 {
        3 * self.for_all_ms()
    }

    /// Another server replaces the server in use only if it answers this much sooner, usually by 50 ms.
    /// During an election, all servers answer when the election ends, and the clients then need not change
    /// servers.
    #[must_use]
    pub fn lead_ms(&self) -> u64 {
        self.for_one_ms() / 8
    }

    /// Returns to the usual times, because no server has passed.
    pub(super) fn shrink(&mut self) {
        *self = Self { unconfirmed_ms: self.unconfirmed_ms, ..Self::default() };
    }

    /// Records a check that has passed after no server had. It may only have waited for the end of an outage,
    /// so the times grow only if the next check is slow too.
    pub(super) fn took_after_outage(&mut self, time_ms: u64) {
        let confirmed_ms = self.unconfirmed_ms.map_or(0, |earlier_ms| earlier_ms.min(time_ms));
        self.fastest_took(confirmed_ms);
        self.unconfirmed_ms = Some(time_ms);
    }

    /// Records that the server in use has passed a check in this time.
    pub(super) fn one_took(&mut self, time_ms: u64) {
        self.unconfirmed_ms = None;
        self.recent_ms.rotate_left(1);
        self.recent_ms[RECENT_CHECKS - 1] = time_ms;
        if self.for_one_ms() == USUAL_MS {
            self.ceiling_ms = USUAL_MS;
        }
    }

    /// Records that all servers were checked, and that the fastest has passed in this time.
    pub(super) fn fastest_took(&mut self, time_ms: u64) {
        self.ceiling_ms = (RESERVE * time_ms).clamp(USUAL_MS, LONGEST_MS);
        self.one_took(time_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_server_gains_no_time() {
        let mut patience = Patience::default();
        patience.one_took(390);
        patience.fastest_took(3);
        assert_eq!([patience.for_one_ms(), patience.for_all_ms(), patience.lead_ms()], [400, 1_000, 50]);
    }

    #[test]
    fn the_time_grows_while_all_servers_are_slow_and_shrinks_afterwards() {
        let mut patience = Patience::default();
        patience.fastest_took(1_500);
        assert_eq!(patience.for_one_ms(), 6_000);
        for time in [600, 20, 900, 300, 20] {
            patience.one_took(time);
        }
        assert_eq!(patience.for_one_ms(), 3_600, "a single quick check changes nothing");
        (0..RECENT_CHECKS).for_each(|_| patience.one_took(2));
        patience.one_took(390);
        assert_eq!(patience.for_one_ms(), USUAL_MS);
    }

    #[test]
    fn only_a_rare_lag_may_be_long() {
        let mut patience = Patience::default();
        assert_eq!(patience.for_lag_ms(), 2_000);
        patience.one_took(900);
        assert_eq!([patience.for_one_ms(), patience.for_lag_ms()], [USUAL_MS, 1_100]);
        patience.one_took(900);
        assert_eq!(patience.for_lag_ms(), USUAL_MS);
        (0..RECENT_CHECKS).for_each(|_| patience.one_took(1));
        assert_eq!(patience.for_lag_ms(), 1_996);
    }

    #[test]
    fn the_time_has_a_limit() {
        let mut patience = Patience::default();
        patience.fastest_took(60_000);
        assert_eq!([patience.for_one_ms(), patience.for_all_ms()], [LONGEST_MS, CHECK_MS_MAX]);
    }
}
