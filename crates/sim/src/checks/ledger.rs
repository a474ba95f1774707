//! What each server has written, and which part is durable. Several of the simulator's invariant checks use
//! this record.
//!
//! A *chain* is a hash over the beginning of a log. Two logs with the same chain at an index hold the same
//! entries up to it. So comparing two prefixes takes one comparison.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_raft::{Entry, HardState, Index, Membership, Payload, Position, Restored, WriteId};
use quorate_replica::replica::DiskWrite;

use crate::world::network::HostIndex;
use crate::world::poison::without_poison;

/// Identifies a log up to an index, with all its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chain(pub u64);

impl Default for Chain {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl Chain {
    pub const EMPTY: Self = Self(0x71A0_C4E5_9B3D_2F87);

    #[must_use]
    pub fn then(self, entry: &Entry) -> Self {
        let mut hash = mix(self.0 ^ mix(entry.position.term.0) ^ mix(entry.position.index.0).rotate_left(1));
        let amended = without_poison(entry);
        match &amended.as_ref().unwrap_or(entry).payload {
            Payload::Noop => hash = mix(hash ^ 1),
            Payload::Data(bytes) => hash = mix_bytes(hash, bytes),
            Payload::Membership(membership) => hash = mix_bytes(mix(hash ^ 2), &membership.to_bytes()),
        }
        Self(hash)
    }
}

fn mix_bytes(mut hash: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    for word in words {
        hash = mix(hash ^ u64::from_le_bytes(*word));
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = mix(hash ^ u64::from_le_bytes(word));
    }
    mix(hash ^ (bytes.len() as u64) << 8)
}

fn mix(x: u64) -> u64 {
    let z = (x ^ (x >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93);
    let z = (z ^ (z >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93);
    z ^ (z >> 32)
}

/// A log as the checks see it: the entries after a base.
#[derive(Clone, Debug, Default)]
pub struct LogModel {
    base: (Position, Chain),
    links: Vec<(Entry, Chain)>,
    memberships: Vec<(Index, Arc<Membership>)>,
}

impl LogModel {
    /// A log that begins after `base`; `chain` identifies the committed log up to there.
    pub fn behind(base: Position, chain: Chain) -> Self {
        Self { base: (base, chain), links: Vec::new(), memberships: Vec::new() }
    }

    fn base_index(&self) -> u64 {
        self.base.0.index.0
    }

    pub fn base(&self) -> Index {
        self.base.0.index
    }

    /// The memberships in the log, in ascending order of their indexes.
    pub fn memberships(&self) -> &[(Index, Arc<Membership>)] {
        &self.memberships
    }

    /// The position of the last entry, or the base.
    pub fn last(&self) -> Position {
        self.links.last().map_or(self.base.0, |(entry, _)| entry.position)
    }

    /// The entries after `after`, in order.
    pub fn entries_after(&self, after: Index) -> impl Iterator<Item = &Entry> {
        self.links.iter().skip(after.distance_from(self.base()) as usize).map(|(entry, _)| entry)
    }

    /// Whether the log has this chain at `index`. Entries before the base were committed; that was checked
    /// when the base was set.
    pub fn holds(&self, index: Index, chain: Option<Chain>) -> bool {
        index.0 < self.base_index() || self.chain_at(index) == chain
    }

    /// `None` if the log ends before `index` or begins after it.
    pub fn chain_at(&self, index: Index) -> Option<Chain> {
        match index.0.checked_sub(self.base_index())? {
            0 => Some(self.base.1),
            at => self.links.get(at as usize - 1).map(|(_, chain)| *chain),
        }
    }

    /// Appends an entry, and removes what was at its index and after it. Returns false if the entry would
    /// leave a gap in the log.
    #[must_use]
    pub fn take(&mut self, entry: &Entry) -> bool {
        let at = entry.position.index.0.saturating_sub(self.base_index()) as usize;
        if at == 0 || at > self.links.len() + 1 {
            return false;
        }
        self.links.truncate(at - 1);
        let before = self.links.last().map_or(self.base.1, |(_, chain)| *chain);
        self.links.push((entry.clone(), before.then(entry)));
        while self.memberships.pop_if(|(index, _)| *index >= entry.position.index).is_some() {}
        if let Payload::Membership(membership) = &entry.payload {
            self.memberships.push((entry.position.index, Arc::clone(membership)));
        }
        true
    }
}

#[derive(Clone, Debug)]
struct Written {
    write: WriteId,
    reset_to: Option<(Position, Chain)>,
    hard_state: Option<HardState>,
    entries: Vec<Entry>,
}

#[derive(Clone, Debug, Default)]
pub struct HostLedger {
    /// The log as the server wrote it.
    pub log: LogModel,
    pub hard_state: HardState,
    /// The part of the log that is certainly on disk.
    pub durable_log: LogModel,
    pub durable_hard_state: HardState,
    /// The log of the directory that the server has lost. The server may have acknowledged these entries.
    pub lost_log: LogModel,
    unsynced: VecDeque<Written>,
}

#[derive(Debug)]
pub struct Ledger {
    hosts: Vec<HostLedger>,
}

/// Why a disk did not return what was written to it.
pub type Forgotten = String;

impl Ledger {
    pub fn new(hosts: usize) -> Self {
        Self { hosts: (0..hosts).map(|_| HostLedger::default()).collect() }
    }

    pub fn begin_behind(&mut self, position: Position) {
        for host in &mut self.hosts {
            host.durable_log = LogModel::behind(position, Chain::EMPTY);
            host.durable_hard_state.term = position.term;
        }
    }

    pub fn host(&self, host: HostIndex) -> &HostLedger {
        &self.hosts[host]
    }

    pub fn hosts(&self) -> usize {
        self.hosts.len()
    }

    /// Records that a server hands a write to its disk. If the write resets the log, `base` is the chain at
    /// the new base. Returns false if the entries leave a gap.
    #[must_use]
    pub fn wrote(&mut self, host: HostIndex, write: &DiskWrite, base: Chain) -> bool {
        let ledger = &mut self.hosts[host];
        let reset_to = write.reset_to.map(|position| (position, base));
        if let Some((position, chain)) = reset_to {
            ledger.log = LogModel::behind(position, chain);
        }
        if let Some(hard_state) = write.hard_state {
            ledger.hard_state = hard_state;
        }
        let gapless = write.entries.iter().all(|entry| ledger.log.take(entry));
        let (hard_state, entries) = (write.hard_state, write.entries.clone());
        let written = Written { write: write.write, reset_to, hard_state, entries };
        ledger.unsynced.push_back(written);
        gapless
    }

    /// Records that all writes of a server up to `through` are synced.
    pub fn synced(&mut self, host: HostIndex, through: WriteId) {
        let ledger = &mut self.hosts[host];
        while let Some(written) = ledger.unsynced.pop_front_if(|written| written.write <= through) {
            apply(&mut ledger.durable_log, &mut ledger.durable_hard_state, &written);
        }
    }

    /// Records that a server has lost its data directory.
    pub fn wiped(&mut self, host: HostIndex) {
        let ledger = &mut self.hosts[host];
        *ledger = HostLedger { lost_log: std::mem::take(&mut ledger.durable_log), ..HostLedger::default() };
    }

    /// Records that a server has returned to an older copy of its data directory.
    pub fn put_back(&mut self, host: HostIndex, was: HostLedger) {
        let ledger = &mut self.hosts[host];
        *ledger = HostLedger { lost_log: std::mem::take(&mut ledger.durable_log), ..was };
    }

    /// Checks the state from which a server restarts. The state must consist of everything durable, and
    /// possibly a prefix of the later writes, in order.
    pub fn restarted(
        &mut self,
        host: HostIndex,
        restored: &Restored,
        chain_at: impl Fn(Index) -> Option<Chain>,
    ) -> Result<(), Forgotten> {
        let ledger = &mut self.hosts[host];
        let begins = |position: Position| chain_at(position.index);
        let (Some(base), Some(snapshot)) = (begins(restored.base), begins(restored.snapshot)) else {
            return Err(format!(
                "recovery returned a log that begins after {}, which was never committed",
                restored.base
            ));
        };
        let mut found = LogModel::behind(restored.base, base);
        if !restored.entries.iter().all(|entry| found.take(entry)) {
            return Err("recovery returned entries with a gap".to_owned());
        }
        let unsynced = std::mem::take(&mut ledger.unsynced);
        let matched = matches(ledger, &unsynced, &found, restored.hard_state)
            || is_ahead(ledger, &unsynced, restored, snapshot);
        ledger.log = found.clone();
        ledger.hard_state = restored.hard_state;
        if !matched {
            return Err(format!(
                "recovery returned last={} term={} vote={:?}; durable were last={} term={} vote={:?}, and the \
                 {} later writes do not explain the difference",
                found.last(),
                restored.hard_state.term,
                restored.hard_state.vote,
                ledger.durable_log.last(),
                ledger.durable_hard_state.term,
                ledger.durable_hard_state.vote,
                unsynced.len(),
            ));
        }
        ledger.durable_log = found;
        ledger.durable_hard_state = restored.hard_state;
        Ok(())
    }
}

fn apply(log: &mut LogModel, hard_state: &mut HardState, written: &Written) {
    if let Some((position, chain)) = written.reset_to {
        *log = LogModel::behind(position, chain);
    }
    if let Some(newer) = written.hard_state {
        *hard_state = newer;
    }
    for entry in &written.entries {
        // The gap was reported when the write was handed over.
        let _ = log.take(entry);
    }
}

/// Whether `found` is the durable log followed by a prefix of the unsynced writes. The last write of the
/// prefix may be incomplete, because a large write consists of several records.
fn matches(
    ledger: &HostLedger,
    unsynced: &VecDeque<Written>,
    found: &LogModel,
    hard_state: HardState,
) -> bool {
    let mut log = ledger.durable_log.clone();
    let mut held = ledger.durable_hard_state;
    let equal = |log: &LogModel, held: HardState| {
        held == hard_state
            && log.last() == found.last()
            && log.chain_at(log.last().index) == found.chain_at(log.last().index)
    };
    if equal(&log, held) {
        return true;
    }
    for written in unsynced {
        if let Some(newer) = written.hard_state {
            held = newer;
        }
        if equal(&log, held) {
            return true;
        }
        if let Some((position, chain)) = written.reset_to {
            log = LogModel::behind(position, chain);
        }
        if equal(&log, held) {
            return true;
        }
        for entry in &written.entries {
            let _ = log.take(entry);
            if equal(&log, held) {
                return true;
            }
        }
    }
    false
}

/// Whether the log starts over after a snapshot that is newer than the log or contradicts it. Then the log's
/// entries are covered by the snapshot, or were never committed.
fn is_ahead(ledger: &HostLedger, unsynced: &VecDeque<Written>, restored: &Restored, snapshot: Chain) -> bool {
    let is_empty = restored.base == restored.snapshot && restored.entries.is_empty();
    let held = ledger.durable_log.holds(restored.snapshot.index, Some(snapshot));
    let hard_states = unsynced.iter().filter_map(|written| written.hard_state);
    let mut hard_states = std::iter::once(ledger.durable_hard_state).chain(hard_states);
    is_empty && !held && hard_states.any(|hard_state| hard_state == restored.hard_state)
}
