//! Remembers when and how often keys were used, for the LRU and LFU policies.
//!
//! A read must not become a write, so this knowledge is not replicated, and only guides the leader's choice.
//! Each server sends the hashes of the keys that its clients use to all voters. So the next leader has the
//! same knowledge, apart from what happened before its start.
//!
//! Both tables store no keys, so keys share cells. Each key has several cells, and the cell that shows the
//! least use is closest to the truth, as in a count-min sketch.

use quorate_keyspace::{Call, Command, DATABASES, DatabaseSet, Flags, Keys, Keyspace, Record, mix};

use crate::machine::users::Caller;
use crate::wire::READS_REPORTED_MAX;

/// Milliseconds between two reports of a server.
const REPORT_EVERY_MS: u64 = 100;
/// The most uses in one report, which is sent as several messages. Further uses count only on this server.
const REPORTED_MAX: usize = 64 * READS_REPORTED_MAX;
/// The bounds for the number of keys for which a table has room.
const KEYS_MIN: usize = 1 << 12;
const KEYS_MAX: usize = 1 << 27;
/// The number of cells of one key in each table.
const TIMES_PER_KEY: u64 = 2;
const COUNTS_PER_KEY: u64 = 3;
/// The table of counts has this many cells for each key.
const COUNT_CELLS_FACTOR: usize = 8;
/// After this many uses, the next count is halved, so that keys which are no longer used can go. Each count
/// is halved once in 32 to 64 uses for each key.
const USES_PER_HALVING: u64 = 4;

/// The uses of keys that this server knows.
#[derive(Debug, Default)]
pub(crate) struct KeyUses {
    /// The databases with an LRU or LFU policy.
    tracked: DatabaseSet,
    /// The databases with an LFU policy.
    by_count: DatabaseSet,
    /// The last use, as the version of the keyspace, which counts writes. Empty without an LRU policy.
    times: Vec<u32>,
    /// Empty without an LFU policy.
    counts: Vec<u8>,
    counted: u64,
    unreported: Vec<u64>,
    reported_ms: u64,
    /// For each database: the number of commands on keys or indexes that this server's clients have sent.
    pub(crate) commands: [u64; DATABASES],
}

/// Keeps equal keys of different databases apart.
fn hash_of(keyspace: &Keyspace, database: u8, key: &[u8]) -> u64 {
    keyspace.hash(key) ^ u64::from(database)
}

/// The places of a key in a table whose size is a power of two.
fn cells(hash: u64, count: u64, size: usize) -> impl Iterator<Item = usize> + Clone {
    let count = if size == 0 { 0 } else { count };
    (0..count).map(move |number| mix(mix(hash).wrapping_add(number)) as usize & (size - 1))
}

/// Makes room for the keys of these databases, or frees the table if there are no databases.
fn fit<T: Copy + Default>(table: &mut Vec<T>, keyspace: &Keyspace, databases: DatabaseSet, factor: usize) {
    if databases == DatabaseSet::NONE {
        *table = Vec::new();
        return;
    }
    let keys: u64 = databases.numbers().map(|database| keyspace.keys_in(database)).sum();
    let wanted = usize::try_from(keys).unwrap_or(usize::MAX).clamp(KEYS_MIN, KEYS_MAX) * factor;
    if table.is_empty() {
        *table = vec![T::default(); wanted.next_power_of_two()];
    }
    while table.len() < wanted {
        // In a table of twice the size, a hash maps to its old cell or to the copy of that cell in the upper
        // half.
        table.extend_from_within(..);
    }
}

impl KeyUses {
    /// Adapts the tables to the data, and to the databases with an LRU and an LFU policy.
    pub(crate) fn adapt(&mut self, keyspace: &Keyspace, by_time: DatabaseSet, by_count: DatabaseSet) {
        self.tracked = by_time.and(by_count);
        self.by_count = by_count;
        fit(&mut self.times, keyspace, by_time, 1);
        fit(&mut self.counts, keyspace, by_count, COUNT_CELLS_FACTOR);
    }

    /// Takes the hashes for the other servers, if a report is due.
    pub(crate) fn take_report(&mut self, now_ms: u64) -> Vec<u64> {
        if self.unreported.is_empty() || now_ms.saturating_sub(self.reported_ms) < REPORT_EVERY_MS {
            return Vec::new();
        }
        self.reported_ms = now_ms;
        std::mem::take(&mut self.unreported)
    }

    /// Records that the clients of another server have used the keys with these hashes.
    pub(crate) fn receive(&mut self, keyspace: &Keyspace, hashes: &[u64]) {
        hashes.iter().for_each(|hash| self.note(*hash, keyspace.version()));
    }

    /// Records a command of a client of this server. Returns whether [`Self::note_calls`] must get the
    /// commands that its scripts run.
    #[inline]
    pub(crate) fn note_command(&mut self, keyspace: &Keyspace, caller: &Caller, command: &Command) -> bool {
        let mut follows_scripts = false;
        for call in
            command.calls().iter().filter(|it| it.spec.keys != Keys::NONE || it.spec.has(Flags::USES_INDEXES))
        {
            self.commands[usize::from(call.database)] += 1;
            // As in Redis, `TOUCH` counts in spite of `CLIENT NO-TOUCH`.
            if self.tracked.contains(call.database) && (caller.touches() || call.spec.name == "touch") {
                follows_scripts |= call.spec.runs_script();
                self.note_keys(keyspace, call);
            }
        }
        follows_scripts
    }

    /// Records the commands that a script of this server's clients has run.
    pub(super) fn note_calls(&mut self, keyspace: &Keyspace, calls: &[Call]) {
        let tracked = self.tracked;
        calls
            .iter()
            .filter(|call| tracked.contains(call.database))
            .for_each(|call| self.note_keys(keyspace, call));
    }

    /// The reply to `OBJECT FREQ`, if its database has an LFU policy.
    #[cold]
    pub(super) fn frequency(&self, keyspace: &Keyspace, command: &Command) -> Option<u8> {
        let Command::Single(call) = command else { return None };
        let value = keyspace.get(call.database, call.first_argument()?)?;
        let is_known = self.by_count.contains(call.database) && !call.spec.runs_script();
        is_known.then(|| self.count(keyspace, call.database, value))
    }

    #[inline(never)]
    fn note_keys(&mut self, keyspace: &Keyspace, call: &Call) {
        if call.spec.has(Flags::INSPECTS.and(Flags::RUNS_SCRIPT)) {
            return;
        }
        for key in call.spec.keys_in(&call.arguments()) {
            let hash = hash_of(keyspace, call.database, key);
            self.note(hash, keyspace.version());
            if self.unreported.len() < REPORTED_MAX {
                self.unreported.push(hash);
            }
        }
    }

    fn note(&mut self, hash: u64, version: u64) {
        cells(hash, TIMES_PER_KEY, self.times.len()).for_each(|cell| self.times[cell] = version as u32);
        let own = cells(hash, COUNTS_PER_KEY, self.counts.len());
        let Some(least) = own.clone().map(|cell| self.counts[cell]).min() else { return };
        // A higher cell also counts other keys, and already covers this use.
        own.for_each(|cell| self.counts[cell] = self.counts[cell].max(least.saturating_add(1)));
        self.counted += 1;
        if self.counted.is_multiple_of(USES_PER_HALVING) {
            let cell = (self.counted / USES_PER_HALVING) as usize % self.counts.len();
            self.counts[cell] /= 2;
        }
    }

    /// How many writes ago the key was last used. A write of the key also shows in its version.
    pub(crate) fn age(&self, keyspace: &Keyspace, database: u8, value: Record<'_>) -> u64 {
        let now = keyspace.version();
        let times = cells(hash_of(keyspace, database, value.key()), TIMES_PER_KEY, self.times.len());
        let since = |time: u32| if time == 0 { u64::MAX } else { (now as u32).wrapping_sub(time).into() };
        let since_use = times.map(|cell| since(self.times[cell])).max().unwrap_or(u64::MAX);
        since_use.min(now.saturating_sub(value.meta().version))
    }

    /// How often the key was used recently.
    pub(crate) fn count(&self, keyspace: &Keyspace, database: u8, value: Record<'_>) -> u8 {
        let counts = cells(hash_of(keyspace, database, value.key()), COUNTS_PER_KEY, self.counts.len());
        counts.map(|cell| self.counts[cell]).min().unwrap_or(0)
    }
}
