//! How long a health check may take. The time is short, so that clients soon leave a server that hangs. It
//! grows only if *all* servers are slow, because the proxy or the servers lack processor time: leaving one
//! slow server for another helps no client, and neither does an error. The time shrinks again when the checks
//! become quick.

use std::time::Duration;

/// The usual time for the server in use. Together with the time between two checks, this makes the clients of
/// a hanging server wait for less than a second.
const USUAL: Duration = Duration::from_millis(400);
/// The longest time for the server in use.
const LONGEST: Duration = Duration::from_secs(8);
/// The longest time for any check.
pub(crate) const CHECK_TIME_MAX: Duration = LONGEST.saturating_mul(5).checked_div(2).expect("2 is not 0");
/// A check may take this many times as long as the slowest of the recent checks.
const RESERVE: u32 = 4;
/// The number of checks that count as recent.
const RECENT_CHECKS: usize = 4;

/// The time limits for the health checks of one group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    /// The most that the time of the fastest server justifies.
    ceiling: Duration,
    /// How long the latest passed checks have taken.
    recent: [Duration; RECENT_CHECKS],
}

impl Default for Patience {
    fn default() -> Self {
        Self { ceiling: USUAL, recent: [Duration::ZERO; RECENT_CHECKS] }
    }
}

impl Patience {
    /// How long the server in use may take to answer before all servers are checked.
    pub(crate) fn for_one(&self) -> Duration {
        (RESERVE * self.recent.into_iter().max().unwrap_or_default()).clamp(USUAL, self.ceiling)
    }

    /// How long the server in use may take if it is only behind. This check and the recent ones may use each
    /// other's time. So a single lag may last almost two seconds, but a server that stays slow gains nothing.
    pub(crate) fn for_lag(&self) -> Duration {
        let unused: Duration = (USUAL * RECENT_CHECKS as u32).saturating_sub(self.recent.into_iter().sum());
        self.for_one().max(USUAL + unused)
    }

    /// How long all servers may then take, on new connections. Usually a second.
    pub(crate) fn for_all(&self) -> Duration {
        self.for_one() * 5 / 2
    }

    /// How long a client's connection may take, including its login. Usually three seconds.
    pub(crate) fn for_connection(&self) -> Duration {
        3 * self.for_all()
    }

    /// Another server replaces the server in use only if it answers this much sooner, usually by 50 ms.
    /// During an election, all servers answer when the election ends, and the clients then need not change
    /// servers.
    pub(crate) fn lead(&self) -> Duration {
        self.for_one() / 8
    }

    /// Records that the server in use has passed a check in this time.
    pub(crate) fn one_took(&mut self, time: Duration) {
        self.recent.rotate_left(1);
        self.recent[RECENT_CHECKS - 1] = time;
        if self.for_one() == USUAL {
            self.ceiling = USUAL;
        }
    }

    /// Records that all servers were checked, and that the fastest has passed in this time.
    pub(crate) fn fastest_took(&mut self, time: Duration) {
        self.ceiling = (RESERVE * time).clamp(USUAL, LONGEST);
        self.one_took(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn one_slow_server_gains_no_time() {
        let mut patience = Patience::default();
        patience.one_took(ms(390));
        patience.fastest_took(ms(3));
        assert_eq!([patience.for_one(), patience.for_all(), patience.lead()], [ms(400), ms(1_000), ms(50)]);
    }

    #[test]
    fn the_time_grows_while_all_servers_are_slow_and_shrinks_afterwards() {
        let mut patience = Patience::default();
        patience.fastest_took(ms(1_500));
        assert_eq!(patience.for_one(), ms(6_000));
        for time in [600, 20, 900, 300, 20] {
            patience.one_took(ms(time));
        }
        assert_eq!(patience.for_one(), ms(3_600), "a single quick check changes nothing");
        (0..RECENT_CHECKS).for_each(|_| patience.one_took(ms(2)));
        patience.one_took(ms(390));
        assert_eq!(patience.for_one(), USUAL);
    }

    #[test]
    fn only_a_rare_lag_may_be_long() {
        let mut patience = Patience::default();
        assert_eq!(patience.for_lag(), ms(2_000));
        patience.one_took(ms(900));
        assert_eq!([patience.for_one(), patience.for_lag()], [USUAL, ms(1_100)]);
        patience.one_took(ms(900));
        assert_eq!(patience.for_lag(), USUAL);
        (0..RECENT_CHECKS).for_each(|_| patience.one_took(ms(1)));
        assert_eq!(patience.for_lag(), ms(1_996));
    }

    #[test]
    fn the_time_has_a_limit() {
        let mut patience = Patience::default();
        patience.fastest_took(ms(60_000));
        assert_eq!([patience.for_one(), patience.for_all()], [LONGEST, CHECK_TIME_MAX]);
    }
}
