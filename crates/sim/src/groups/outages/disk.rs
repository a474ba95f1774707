//! What a server keeps across crashes besides its identity: the log and the newest snapshot, both in memory.
//! Damaged disks and slow snapshots are left to the main simulation.

use bytes::Bytes;
use quorate_raft::{HardState, Index, Position, Restored};
use quorate_replica::Machine;
use quorate_replica::cluster::force_recover::is_of_parent;
use quorate_replica::machine::NoObserver;
use quorate_replica::machine::snapshot::{Loader, MachineSnapshot};
use quorate_replica::replica::DiskWrite;
use quorate_replica::transfer::{SnapshotJob, SnapshotNews};
use quorate_storage::ClusterId;

/// An encoded state.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) cluster: ClusterId,
    pub(super) position: Position,
    bytes: Bytes,
}

impl Snapshot {
    pub(super) fn of(state: MachineSnapshot) -> Self {
        let (cluster, position) = (state.cluster(), state.position());
        Self { cluster, position, bytes: state.blocks().flatten().collect() }
    }

    pub(super) fn load(&self) -> Result<Box<Machine>, String> {
        let mut loader = Loader::new(self.cluster, self.position);
        let loaded = loader.block(&self.bytes).and_then(|()| loader.finish());
        loaded.map(Box::new).map_err(|error| format!("a snapshot cannot be loaded: {error}"))
    }
}

#[derive(Default)]
pub(super) struct Disk {
    log: Restored,
    snapshot: Option<Snapshot>,
    /// The backup from which a child was founded. A real server needs some time to replace it.
    origin: Option<Snapshot>,
    /// The log is deleted up to this index, when the server next starts.
    pub(super) compacted: Index,
    /// The cluster of the snapshot that is being received.
    receiving: Option<ClusterId>,
}

impl Disk {
    /// The disk of a server that is restored from this backup.
    pub(super) fn restored(backup: Snapshot) -> Self {
        Self { snapshot: Some(backup.clone()), origin: Some(backup), ..Self::default() }
    }

    /// The log and the state with which the server starts.
    pub(super) fn recover(&mut self) -> Result<(Restored, Option<Box<Machine>>), String> {
        let Some(snapshot) = &self.snapshot else { return Ok((self.log.clone(), None)) };
        let (log, last) = (&mut self.log, snapshot.position);
        if log.base != last && !log.entries.iter().any(|entry| entry.position == last) {
            (log.base, log.entries) = (last, Vec::new());
        }
        let deleted =
            log.entries.partition_point(|entry| entry.position.index <= self.compacted.min(last.index));
        log.base = log.entries.drain(..deleted).next_back().map_or(log.base, |entry| entry.position);
        if log.hard_state.term < last.term {
            log.hard_state = HardState { term: last.term, ..HardState::default() };
        }
        Ok((Restored { snapshot: last, ..log.clone() }, Some(snapshot.load()?)))
    }

    /// The states that `quorate recover` would build: from the newest snapshot, and from the backup of a
    /// child if the log still reaches back to it. They include entries that are not committed.
    pub(super) fn survivors(&self, cluster: ClusterId) -> Result<Vec<Machine>, String> {
        let entries = &self.log.entries;
        let follows = entries.iter().any(is_of_parent);
        let origin = self.origin.iter().filter(|it| it.position == self.log.base && follows);
        let mut states = Vec::from_iter(self.snapshot.is_none().then(|| Machine::new(cluster)));
        for snapshot in self.snapshot.iter().chain(origin) {
            states.push(snapshot.load()?.into_first_state_of(cluster, || follows));
        }
        // An installed snapshot can be ahead of the log.
        let is_in_log =
            |last: Position| last == self.log.base || entries.iter().any(|it| it.position == last);
        states.retain(|machine| is_in_log(machine.applied_position()));
        for machine in &mut states {
            for entry in &entries[entries.partition_point(|it| it.position.index <= machine.applied())..] {
                machine
                    .apply(entry, &mut NoObserver)
                    .map_err(|error| format!("a recovery fails: {}", error.why))?;
            }
        }
        Ok(states)
    }

    /// Stores a write to the log.
    pub(super) fn sync(&mut self, write: &mut DiskWrite) {
        let log = &mut self.log;
        log.hard_state = write.hard_state.unwrap_or(log.hard_state);
        if let Some(base) = write.reset_to {
            (log.base, log.entries) = (base, Vec::new());
        }
        if let Some(first) = write.entries.first() {
            let kept = log.entries.partition_point(|entry| entry.position.index < first.position.index);
            log.entries.truncate(kept);
            log.entries.append(&mut write.entries);
        }
    }

    fn keep(&mut self, snapshot: Snapshot) {
        if self.snapshot.as_ref().is_none_or(|old| old.position.index <= snapshot.position.index) {
            self.snapshot = Some(snapshot);
        }
    }

    /// Does this job at once. A snapshot is always sent in one piece.
    pub(super) fn work(&mut self, job: SnapshotJob) -> Result<Option<SnapshotNews>, String> {
        Ok(Some(match job {
            SnapshotJob::Take(state) => {
                let position = state.position();
                self.keep(Snapshot::of(*state));
                SnapshotNews::Taken(position)
            }
            SnapshotJob::Read { to, cluster, last, offset, .. } => {
                let found = self
                    .snapshot
                    .as_ref()
                    .filter(|it| (it.cluster, it.position, offset) == (cluster, last, 0));
                SnapshotNews::Read {
                    to,
                    last,
                    offset,
                    piece: found.map(|it| (it.bytes.len() as u64, it.bytes.clone())),
                }
            }
            SnapshotJob::Receive { cluster, last } => {
                self.receiving = Some(cluster);
                SnapshotNews::Received { last, bytes: 0 }
            }
            SnapshotJob::Store { last, bytes, .. } => {
                let cluster = self.receiving.ok_or("a piece of a snapshot comes before its beginning")?;
                let snapshot = Snapshot { cluster, position: last, bytes };
                let machine = snapshot.load()?;
                self.keep(snapshot);
                SnapshotNews::Complete { last, machine }
            }
            SnapshotJob::Forget(_)
            | SnapshotJob::Free(_)
            | SnapshotJob::Hurry
            | SnapshotJob::Close { .. }
            | SnapshotJob::Abandon { .. } => {
                return Ok(None);
            }
            SnapshotJob::ReadLog { .. } | SnapshotJob::Backup(_) | SnapshotJob::Scrub(_) => {
                return Err("a server reads its disk, although its whole log is in memory".to_owned());
            }
        }))
    }
}
