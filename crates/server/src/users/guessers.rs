//! Counts wrong passwords, and decides when the next password of their sender may be checked.
//!
//! Wrong passwords are counted for each pair of address and user (a *guesser*). So a stranger cannot lock a
//! user out from elsewhere. A password that is repeated counts once, because its sender learns nothing new.
//! So an application with an outdated password delays no login.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of different wrong passwords for one user that one address may send without a pause.
pub(super) const FAILURES_FREE: u32 = 10;
/// After [`FAILURES_FREE`] wrong passwords, the passwords of that address for that user are checked at this
/// interval. The throttling ends after ten seconds without another wrong password.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// The most guessers that are remembered.
const GUESSERS_MAX: usize = 10_000;
/// The most wrong passwords of one guesser that are remembered.
const GUESSES_MAX: usize = 32;
/// A guesser is reported after this many refused logins, each within [`REPORTED_FOR`] of the previous one.
const REPORTED_FROM: u64 = 10;
const REPORTED_FOR: Duration = Duration::from_secs(30);

/// A possible attacker: the network from which a login comes, and the user that it names.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Guesser {
    pub(crate) network: IpAddr,
    /// `None` stands for all names that no user has.
    pub(crate) user: Option<Arc<[u8]>>,
    /// The login has a [proof](super::login_proof). Such logins do not wait for those without one.
    pub(crate) has_proof: bool,
}

impl Guesser {
    pub(crate) fn new(address: IpAddr, user: Option<&[u8]>) -> Self {
        Self { network: network(address), user: user.map(Into::into), has_proof: false }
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

/// Identifies a password together with the hashes that it is compared with. When the user gets another
/// password, each password is a new guess.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Guess(pub(super) [u8; 16]);

/// How the server knows that a password is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Evidence {
    /// The right password is cached. The sender must not learn the result before the password is hashed.
    Cache,
    Hash,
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
    /// The password that was sent last comes last.
    guesses: VecDeque<(Guess, Evidence)>,
    /// The number of refused logins, including those with a repeated password.
    refusals: u64,
    refused: Instant,
}

impl Failures {
    fn new(now: Instant) -> Self {
        let guesses = VecDeque::new();
        Self { count: 0, last: now, hashed: now, is_slowed: false, guesses, refusals: 0, refused: now }
    }

    fn count(&self, now: Instant) -> u32 {
        let forgiven = now.saturating_duration_since(self.last).as_secs() / PAUSE.as_secs();
        self.count.saturating_sub(u32::try_from(forgiven).unwrap_or(u32::MAX))
    }

    fn refusals(&self, now: Instant) -> u64 {
        if now.saturating_duration_since(self.refused) < REPORTED_FOR { self.refusals } else { 0 }
    }

    fn note(&mut self, guess: Guess, evidence: Evidence, now: Instant) {
        let known = self.guesses.iter().position(|(known, _)| *known == guess);
        if let Some((_, earlier)) = known.and_then(|at| self.guesses.remove(at)) {
            self.guesses.push_back((guess, evidence.max(earlier)));
            return;
        }
        if self.guesses.len() == GUESSES_MAX {
            self.guesses.pop_front();
        }
        self.guesses.push_back((guess, evidence));
        let before = self.count(now);
        self.count = (before + 1).min(FAILURES_FREE);
        self.last = now;
        self.is_slowed = self.count >= FAILURES_FREE || self.is_slowed && before > 0;
    }

    /// When the next password may be hashed, if the guesser must wait. If the arrival of a password began
    /// the pause, frequent arrivals would postpone the next check forever.
    fn pause_ends(&self, now: Instant) -> Option<Instant> {
        (self.is_slowed && self.count(now) > 0).then(|| self.hashed + PAUSE)
    }
}

/// A guesser that the operator should know.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Suspect {
    pub(crate) guesser: Guesser,
    pub(crate) refusals: u64,
    pub(crate) is_slowed: bool,
}

/// The guessers that have sent wrong passwords.
#[derive(Default)]
pub(crate) struct Guessers(HashMap<Guesser, Failures>);

impl Guessers {
    /// Counts a wrong password, unless this guesser has sent it before.
    pub(crate) fn note(&mut self, guesser: &Guesser, guess: Guess, evidence: Evidence, now: Instant) {
        if self.0.len() >= GUESSERS_MAX {
            self.0.retain(|_, failures| failures.count(now) > 0);
        }
        if self.0.len() >= GUESSERS_MAX {
            self.0.clear();
        }
        self.0.entry(guesser.clone()).or_insert_with(|| Failures::new(now)).note(guess, evidence, now);
    }

    /// Counts a login that gets `WRONGPASS`.
    pub(crate) fn note_refusal(&mut self, guesser: &Guesser, now: Instant) {
        if let Some(failures) = self.0.get_mut(guesser) {
            failures.refusals = failures.refusals(now) + 1;
            failures.refused = now;
        }
    }

    /// Whether this password of this guesser was hashed before, and was wrong.
    pub(crate) fn has_checked(&self, guesser: &Guesser, guess: Guess) -> bool {
        self.0.get(guesser).is_some_and(|failures| failures.guesses.contains(&(guess, Evidence::Hash)))
    }

    /// Whether this guesser is throttled. Each of its new passwords must then be hashed, right or wrong,
    /// because a quick answer would reveal the right password.
    pub(crate) fn is_slowed(&self, guesser: &Guesser, now: Instant) -> bool {
        self.pause_ends(guesser, now).is_some()
    }

    /// The guessers whose logins are refused again and again. Those that are throttled come first, and then
    /// those with the most refusals.
    pub(crate) fn suspects(&self, now: Instant) -> Vec<Suspect> {
        let reported = self.0.iter().filter(|(_, failures)| failures.refusals(now) >= REPORTED_FROM);
        let mut suspects: Vec<Suspect> = reported
            .map(|(guesser, failures)| Suspect {
                guesser: guesser.clone(),
                refusals: failures.refusals,
                is_slowed: failures.pause_ends(now).is_some(),
            })
            .collect();
        suspects.sort_unstable_by_key(|it| std::cmp::Reverse((it.is_slowed, it.refusals)));
        suspects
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

#[cfg(test)]
mod tests {
    use super::*;

    fn guesser() -> Guesser {
        Guesser::new([10, 0, 0, 1].into(), Some(b"app"))
    }

    #[test]
    fn a_repeated_password_counts_once() {
        let (mut guessers, now) = (Guessers::default(), Instant::now());
        let outdated = Guess([0; 16]);
        (0..1_000).for_each(|_| guessers.note(&guesser(), outdated, Evidence::Cache, now));
        assert!(!guessers.is_slowed(&guesser(), now));
        assert!(!guessers.has_checked(&guesser(), outdated), "a quick refusal would be a free guess");
        for evidence in [Evidence::Hash, Evidence::Cache] {
            guessers.note(&guesser(), outdated, evidence, now);
            assert!(guessers.has_checked(&guesser(), outdated));
        }
        assert!(!guessers.has_checked(&Guesser { has_proof: true, ..guesser() }, outdated));
    }

    #[test]
    fn frequent_guesses_do_not_postpone_the_next_check() {
        let (mut guessers, begun) = (Guessers::default(), Instant::now());
        for number in 0..200 {
            let now = begun + PAUSE / 20 * u32::from(number);
            guessers.note(&guesser(), Guess([number; 16]), Evidence::Cache, now);
            let is_slowed = u32::from(number) + 1 >= FAILURES_FREE;
            assert_eq!(guessers.pause_ends(&guesser(), now), is_slowed.then_some(begun + PAUSE));
        }
        assert_eq!(guessers.0[&guesser()].guesses.len(), GUESSES_MAX);
    }

    #[test]
    fn a_guesser_is_reported_while_its_logins_are_refused() {
        let (mut guessers, now) = (Guessers::default(), Instant::now());
        guessers.note(&guesser(), Guess([0; 16]), Evidence::Hash, now);
        for _ in 0..REPORTED_FROM {
            assert_eq!(guessers.suspects(now), []);
            guessers.note_refusal(&guesser(), now);
        }
        let suspect = Suspect { guesser: guesser(), refusals: REPORTED_FROM, is_slowed: false };
        assert_eq!(guessers.suspects(now), [suspect]);
        assert_eq!(guessers.suspects(now + REPORTED_FOR), []);
        guessers.note_refusal(&guesser(), now + REPORTED_FOR);
        assert_eq!(guessers.suspects(now + REPORTED_FOR), [], "the count begins again");
    }
}
