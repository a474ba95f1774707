//! Decides when requests begin. Times are nanoseconds since the start of the run.
//!
//! In a **closed loop** a request begins when it is sent, and a client that waits for an answer sends
//! nothing. In an **open loop** (`--rate`) a request begins when it is due, even if no connection is free
//! then: a server that stalls for a second delays all requests of that second, and their latencies include
//! the delay.

pub(crate) const SECOND: u64 = 1_000_000_000;

#[derive(Debug)]
pub(crate) struct Schedule {
    /// Requests per second; `None` is a closed loop.
    rate: Option<u64>,
    /// End of the warm-up. Requests that begin earlier are not measured.
    pub(crate) measured_from: u64,
    /// No request begins after this.
    pub(crate) until: u64,
    /// The number of measured requests that may still begin.
    left: u64,
    /// The number of requests that have begun, including the warm-up.
    begun: u64,
}

impl Schedule {
    /// Measures for `duration` nanoseconds, or until `requests` requests have begun, whichever comes first.
    pub(crate) fn new(rate: Option<u64>, warm_up: u64, duration: u64, requests: u64) -> Self {
        let until = warm_up.saturating_add(duration);
        Self { rate, measured_from: warm_up, until, left: requests, begun: 0 }
    }

    /// The time at which the next request begins, if it may be sent now.
    pub(crate) fn next(&mut self, now: u64) -> Option<u64> {
        let begins = self.due().unwrap_or(now);
        if begins > now || begins >= self.until {
            return None;
        }
        if begins >= self.measured_from {
            self.left = self.left.checked_sub(1)?;
        }
        self.begun += 1;
        Some(begins)
    }

    /// When the next request of an open loop is due.
    pub(crate) fn due(&self) -> Option<u64> {
        Some((u128::from(self.begun) * u128::from(SECOND) / u128::from(self.rate?)) as u64)
    }

    /// True if no more requests will begin. An open loop still sends what was due before the end.
    pub(crate) fn is_over(&self, now: u64) -> bool {
        self.left == 0 || self.due().unwrap_or(now) >= self.until
    }

    pub(crate) fn stop(&mut self, now: u64) {
        self.until = self.until.min(now);
    }

    /// Takes all requests that are due and were not sent.
    pub(crate) fn take_unsent(&mut self, now: u64) -> u64 {
        if self.rate.is_none() {
            return 0;
        }
        let measured_from = self.measured_from;
        std::iter::from_fn(|| self.next(now)).filter(|begun| *begun >= measured_from).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = SECOND / 1_000;

    #[test]
    fn an_open_loop_counts_from_when_a_request_was_due() {
        let mut schedule = Schedule::new(Some(100), 0, 100 * MS, u64::MAX);
        assert_eq!((schedule.next(0), schedule.next(MS), schedule.due()), (Some(0), None, Some(10 * MS)));
        // No connection was free for a while.
        let late: Vec<u64> = std::iter::from_fn(|| schedule.next(35 * MS)).collect();
        assert_eq!(late, [10 * MS, 20 * MS, 30 * MS]);
        assert!(!schedule.is_over(500 * MS));
        assert_eq!(schedule.take_unsent(500 * MS), 6);
        assert!(schedule.is_over(500 * MS));
    }

    #[test]
    fn a_closed_loop_counts_from_the_sending_and_ends_in_time() {
        let mut schedule = Schedule::new(None, 10 * MS, 100 * MS, u64::MAX);
        assert_eq!((schedule.next(9), schedule.next(9), schedule.due()), (Some(9), Some(9), None));
        assert!(!schedule.is_over(109 * MS) && schedule.is_over(110 * MS));
        assert_eq!((schedule.next(110 * MS), schedule.take_unsent(110 * MS)), (None, 0));
    }

    #[test]
    fn a_number_of_requests_does_not_include_the_warm_up() {
        for rate in [None, Some(1_000)] {
            let mut schedule = Schedule::new(rate, 10 * MS, u64::MAX, 3);
            let begun = (0..30).filter_map(|at| schedule.next(at * MS)).count();
            assert_eq!((begun, schedule.is_over(30 * MS)), (13, true), "{rate:?}");
        }
    }

    #[test]
    fn a_stop_ends_both_loops() {
        for rate in [None, Some(1_000)] {
            let mut schedule = Schedule::new(rate, 0, u64::MAX, u64::MAX);
            assert_eq!(schedule.next(0), Some(0));
            schedule.stop(1);
            assert_eq!((schedule.next(MS), schedule.is_over(MS)), (None, true), "{rate:?}");
        }
    }
}
