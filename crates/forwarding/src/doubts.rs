//! The writes whose clients have waited long for them, as hashes. All clients of a proxy share this table.
//!
//! No write uses an entry up, because the same write of another caller would then make room for the retry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A client that leaves after this time may send its write again. The shortest timeout of a common Redis
/// library is a second.
pub const LONG_WAIT_MS: u64 = 500;
/// How long a write is refused after the same write has run for a client that gave up. The longest pause of a
/// common library between two attempts is ten seconds.
const REFUSED_FOR_MS: u64 = 12_000;
/// The longest refusal, while clients wait for their logins and so cannot send their retries yet.
const REFUSED_FOR_MS_MAX: u64 = 600_000;
/// The most hashes in the table, which then needs about 50 MB. A client whose writes do not fit is entered by
/// its login, so that all writes with that login are refused.
const HASHES_MAX: usize = 1 << 20;
/// How often the process must call [`Doubts::tick`].
pub const TICK_MS: u64 = 250;
const SWEEP_EVERY_MS: u64 = 2_000;

/// The state of an earlier write, from the least to the most serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Doubt {
    /// Its client still waits, or has left a moment ago.
    Waiting,
    /// Its client has left, and the proxy is finding out whether the write has run without an answer.
    Settling,
    /// The write may have run, and its client has no answer.
    Unanswered,
}

#[derive(Debug, Default)]
struct Entry {
    waiting: u32,
    settling: u32,
    unanswered_since_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct Table {
    entries: BTreeMap<u64, Entry>,
    /// When a client has last been seen to wait for its login.
    delayed_ms: u64,
    swept_ms: u64,
}

impl Entry {
    fn doubt(&self, delayed_ms: u64, now_ms: u64) -> Option<Doubt> {
        let end_ms =
            |since_ms: u64| (since_ms.max(delayed_ms) + REFUSED_FOR_MS).min(since_ms + REFUSED_FOR_MS_MAX);
        if self.unanswered_since_ms.is_some_and(|since_ms| now_ms < end_ms(since_ms)) {
            Some(Doubt::Unanswered)
        } else if self.settling > 0 {
            Some(Doubt::Settling)
        } else {
            (self.waiting > 0).then_some(Doubt::Waiting)
        }
    }
}

/// The entries of one client, which it must [withdraw](Doubts::withdraw).
#[derive(Debug)]
#[must_use]
pub(crate) struct Entered {
    doubt: Doubt,
    hashes: Vec<u64>,
}

/// The table of one proxy.
#[derive(Debug)]
pub struct Doubts {
    /// Makes the hashes unknown to clients.
    pub(crate) seed: u64,
    table: Mutex<Table>,
    /// Saves the lock while no client has trouble.
    has_entries: AtomicBool,
    ticked_ms: AtomicU64,
    /// Until this time, what arrives may have waited while the process did not run.
    resumed_until_ms: AtomicU64,
}

impl Doubts {
    /// An empty table. The seed must be random.
    #[must_use]
    pub fn new(seed: u64, now_ms: u64) -> Self {
        Self {
            seed,
            table: Mutex::default(),
            has_entries: AtomicBool::new(false),
            ticked_ms: AtomicU64::new(now_ms),
            resumed_until_ms: AtomicU64::new(0),
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notices a pause of the process, and removes the entries that have ended.
    pub fn tick(&self, now_ms: u64) {
        if self.has_missed_ticks(now_ms) {
            self.resumed_until_ms.store(now_ms + TICK_MS, Ordering::SeqCst);
        }
        self.ticked_ms.store(now_ms, Ordering::SeqCst);
        let Table { entries, delayed_ms, swept_ms } = &mut *self.table();
        if now_ms >= *swept_ms + SWEEP_EVERY_MS {
            *swept_ms = now_ms;
            entries.retain(|_, entry| entry.doubt(*delayed_ms, now_ms).is_some());
            self.has_entries.store(!entries.is_empty(), Ordering::SeqCst);
        }
    }

    #[inline]
    fn has_missed_ticks(&self, now_ms: u64) -> bool {
        now_ms >= self.ticked_ms.load(Ordering::SeqCst) + TICK_MS + LONG_WAIT_MS
    }

    /// Whether a command that is read now may have waited long in its socket, because the process was frozen.
    #[inline]
    pub(crate) fn was_frozen(&self, now_ms: u64) -> bool {
        sabotage!("frozen-proxy-unnoticed" => false);
        self.has_missed_ticks(now_ms) || now_ms < self.resumed_until_ms.load(Ordering::SeqCst)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_entries.load(Ordering::SeqCst)
    }

    /// The state of the write with this hash, from a client with this login.
    pub(crate) fn about(&self, hash: u64, login: u64, now_ms: u64) -> Option<Doubt> {
        let table = &mut *self.table();
        let doubt = |key| table.entries.get(&key)?.doubt(table.delayed_ms, now_ms);
        let doubt = doubt(hash).max(doubt(login));
        sabotage!("doubt-used-up", doubt == Some(Doubt::Unanswered) => {
            table.entries.values_mut().for_each(|entry| entry.unanswered_since_ms = None);
            None
        });
        doubt
    }

    /// Keeps the entries for longer, because a client that may be about to retry waits for its login.
    pub(crate) fn delay_expiry(&self, now_ms: u64) {
        sabotage!("doubt-ends-during-login");
        self.table().delayed_ms = now_ms;
    }

    /// Enters the writes of a client with this login.
    pub(crate) fn enter(&self, doubt: Doubt, mut hashes: Vec<u64>, login: u64, now_ms: u64) -> Entered {
        hashes.sort_unstable();
        hashes.dedup();
        let entries = &mut self.table().entries;
        if entries.len() + hashes.iter().filter(|hash| !entries.contains_key(hash)).count() > HASHES_MAX {
            hashes = vec![login];
        }
        for hash in &hashes {
            let entry = entries.entry(*hash).or_default();
            match doubt {
                Doubt::Waiting => entry.waiting += 1,
                Doubt::Settling => entry.settling += 1,
                Doubt::Unanswered => entry.unanswered_since_ms = Some(now_ms),
            }
        }
        self.has_entries.store(!entries.is_empty(), Ordering::SeqCst);
        Entered { doubt, hashes }
    }

    /// Withdraws the entries of a client. Those of unanswered writes stay until they expire.
    pub(crate) fn withdraw(&self, Entered { doubt, hashes }: Entered) {
        let entries = &mut self.table().entries;
        for hash in hashes {
            let Some(entry) = entries.get_mut(&hash) else { continue };
            entry.waiting -= u32::from(doubt == Doubt::Waiting);
            entry.settling -= u32::from(doubt == Doubt::Settling);
            if entry.waiting == 0 && entry.settling == 0 && entry.unanswered_since_ms.is_none() {
                entries.remove(&hash);
            }
        }
        self.has_entries.store(!entries.is_empty(), Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unanswered_write_is_refused_for_twelve_seconds_after_the_last_slow_login() {
        let doubts = Doubts::new(0, 0);
        doubts.withdraw(doubts.enter(Doubt::Unanswered, vec![7], 1, 1_000));
        let is_refused = |now_ms| doubts.about(7, 1, now_ms) == Some(Doubt::Unanswered);
        assert!(is_refused(12_999) && !is_refused(13_000));
        doubts.delay_expiry(12_000);
        assert!(is_refused(23_999) && !is_refused(24_000));
        doubts.delay_expiry(600_000);
        assert!(is_refused(600_999) && !is_refused(601_000));
        doubts.tick(601_000);
        assert!(doubts.is_empty());
    }

    #[test]
    fn too_many_writes_are_entered_by_their_login() {
        let doubts = Doubts::new(0, 0);
        let entered = doubts.enter(Doubt::Settling, (10..11 + HASHES_MAX as u64).collect(), 1, 0);
        assert_eq!([doubts.about(5, 1, 0), doubts.about(10, 2, 0)], [Some(Doubt::Settling), None]);
        doubts.withdraw(entered);
        assert!(doubts.is_empty());
    }
}
