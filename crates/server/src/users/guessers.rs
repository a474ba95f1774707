//! Counts wrong passwords, and decides when the next password of their sender may be checked.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of wrong passwords for one user that one address may send without a pause.
pub(super) const FAILURES_FREE: u32 = 10;
/// After [`FAILURES_FREE`] wrong passwords, the passwords of that address for that user are checked at this
/// interval. The throttling ends after ten seconds without a wrong password.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// The most guessers that are remembered.
const GUESSERS_MAX: usize = 10_000;

/// A possible attacker: the network from which a login comes, and the user that it names.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Guesser {
    network: IpAddr,
    /// `None` stands for all names that no user has.
    user: Option<Arc<[u8]>>,
}

impl Guesser {
    pub(crate) fn new(address: IpAddr, user: Option<&[u8]>) -> Self {
        Self { network: network(address), user: user.map(Into::into) }
    }
}

/// Reduces an address to the part that usually identifies one machine: the whole IPv4 address, or the /64
/// prefix of an IPv6 address.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        address @ IpAddr::V4(_) => address,
    }
}

/// Wrong passwords of one guesser.
struct Failures {
    count: u32,
    last: Instant,
    /// When one of its passwords was last hashed.
    hashed: Instant,
    /// The guesser is throttled. One failure is forgiven each second, and the throttling ends when no failure
    /// is left.
    is_slowed: bool,
}

impl Failures {
    fn count(&self, now: Instant) -> u32 {
        let forgiven = now.saturating_duration_since(self.last).as_secs() / PAUSE.as_secs();
        self.count.saturating_sub(u32::try_from(forgiven).unwrap_or(u32::MAX))
    }

    /// When the next password may be hashed, if the guesser must wait.
    fn pause_ends(&self, now: Instant) -> Option<Instant> {
        (self.is_slowed && self.count(now) > 0).then(|| self.last.max(self.hashed) + PAUSE)
    }
}

/// The guessers that have sent wrong passwords.
#[derive(Default)]
pub(super) struct Guessers(HashMap<Guesser, Failures>);

impl Guessers {
    pub(super) fn note(&mut self, guesser: &Guesser, now: Instant) {
        if self.0.len() >= GUESSERS_MAX {
            self.0.retain(|_, failures| failures.count(now) > 0);
        }
        if self.0.len() >= GUESSERS_MAX {
            self.0.clear();
        }
        let new = Failures { count: 0, last: now, hashed: now, is_slowed: false };
        let failures = self.0.entry(guesser.clone()).or_insert(new);
        let before = failures.count(now);
        failures.count = (before + 1).min(FAILURES_FREE);
        failures.last = now;
        failures.is_slowed = failures.count >= FAILURES_FREE || failures.is_slowed && before > 0;
    }

    /// Records that a password of this guesser is being hashed.
    pub(super) fn check_begins(&mut self, guesser: &Guesser, now: Instant) {
        if let Some(failures) = self.0.get_mut(guesser) {
            failures.hashed = now;
        }
    }

    pub(super) fn pause_ends(&self, guesser: &Guesser, now: Instant) -> Option<Instant> {
        self.0.get(guesser).and_then(|failures| failures.pause_ends(now))
    }
}
