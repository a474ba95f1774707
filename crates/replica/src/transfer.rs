//! The snapshots that this server takes, sends and receives, and the progress of each. Knows no file: it
//! issues [`SnapshotJob`]s, and the caller reports the results as [`SnapshotNews`].
//!
//! The receiver controls a transfer. The leader only announces its snapshot
//! ([`quorate_raft::Body::InstallSnapshot`]); the follower then requests it piece by piece, a few pieces at a
//! time, and the sender answers at a limited speed. So several followers can read the same file, and after an
//! interruption the receiver continues where its own file ends.

pub mod backup;
pub(crate) mod jobs;
pub mod snapshot_worker;

mod pace;
mod pieces;

use std::collections::{BTreeSet, VecDeque};

use quorate_raft::{Fetch, Index, NodeId, Position};

use crate::config::{Config, SNAPSHOT_CHUNK_BYTES_MAX};
use crate::event::{Compaction, Outbox, TICK_MS};
use crate::machine::Machine;
use crate::machine::snapshot::MachineSnapshot;
use crate::wire::{PEER_FRAME_BYTES_MAX, ServiceMessage};
pub use jobs::{ScrubJob, ScrubNews, SnapshotJob, SnapshotNews};
use pace::Pace;
pub(crate) use pieces::Piece;
use pieces::{PIECES_MAX, Pieces};

/// Milliseconds after which a missing piece is requested again.
const ASK_AGAIN_MS: u64 = 500;
/// Milliseconds without a new piece after which a transfer may be replaced by that of a newer snapshot.
const GIVE_UP_MS: u64 = 2_000;
/// Milliseconds after a failed transfer until the next one, which may have to start from the beginning.
const FETCH_AGAIN_MS: u64 = 2_000;
/// Milliseconds after a snapshot could not be written until the next attempt.
const TAKE_AGAIN_MS: u64 = 10_000;
/// Milliseconds until the next attempt if a follower is waiting for the snapshot. Shorter, because the
/// majority may depend on that follower.
const TAKE_AGAIN_FOR_LAGGARD_MS: u64 = 2_000;
/// Milliseconds without a request after which snapshots are no longer kept open for other servers.
const CLOSE_AFTER_MS: u64 = 30_000;

const _: () = assert!(TICK_MS < ASK_AGAIN_MS && ASK_AGAIN_MS < GIVE_UP_MS);
const _: () = assert!(SNAPSHOT_CHUNK_BYTES_MAX < PEER_FRAME_BYTES_MAX);

/// Bytes of log entries that take as long to apply as one unit of
/// [`WORK_MAX`](quorate_keyspace::view::WORK_MAX).
const BYTES_PER_WORK: u64 = 10;
/// The units that a server does in about a millisecond.
const WORK_PER_MS: u64 = 10_000;

/// What applied entries cost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogCost {
    /// The size of the entries in the log.
    pub(crate) bytes: u64,
    /// The work of applying them again after a start, in the units of
    /// [`WORK_MAX`](quorate_keyspace::view::WORK_MAX).
    pub(crate) work: u64,
}

/// Snapshots since the process started.
#[derive(Clone, Debug, Default)]
pub struct SnapshotStatus {
    /// The replicated time of the latest snapshot, in milliseconds since 1970; 0 if there is none.
    pub time_ms: u64,
    /// Bytes of the applied entries after the latest snapshot.
    pub log_bytes: u64,
    /// The index of the snapshot that is being taken.
    pub taking: Option<u64>,
    /// The index of the snapshot that is being downloaded, and its bytes so far.
    pub receiving: Option<(u64, u64)>,
    /// Snapshots taken.
    pub taken: u64,
    /// Snapshots of other servers that have replaced the state.
    pub installed: u64,
    /// Snapshots that could not be taken or downloaded.
    pub failed: u64,
    /// Why the latest snapshot failed; empty if it did not.
    pub failure: String,
}

/// The snapshot that a server writes before its process ends.
#[derive(Debug)]
pub struct LastSnapshot {
    /// The jobs that write it, or finish it if it is being written already.
    pub jobs: Vec<SnapshotJob>,
    /// What the disk may delete meanwhile, whether the snapshot is finished or not.
    pub first_compaction: Compaction,
    /// What the disk may delete after [`SnapshotNews::Taken`].
    pub compaction: Compaction,
    /// About the milliseconds by which the next start is faster.
    pub saved_ms: u64,
    /// The expected size of the file.
    pub bytes: u64,
}

/// A snapshot that this server is receiving.
#[derive(Debug)]
struct Fetching {
    from: NodeId,
    last: Position,
    /// `None` until the first [`SnapshotNews::Received`].
    pieces: Option<Pieces>,
    /// When the last piece was stored.
    progress_ms: u64,
}

/// A snapshot that is being written.
#[derive(Debug, Default)]
struct Taking {
    position: Position,
    /// The replicated time of its state.
    time_ms: u64,
    /// The part of [`Transfers::log`] that it will cover.
    covered: LogCost,
    /// The server applies no entries at present, because its memory has no room for more old versions.
    pauses_applying: bool,
}

/// Statistics since the process started, for `INFO`.
#[derive(Clone, Debug, Default)]
struct History {
    time_ms: u64,
    taken: u64,
    installed: u64,
    failed: u64,
    failure: String,
}

/// The snapshots that this server is taking, sending and receiving, and when the next one is due.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// The applied entries that no snapshot covers yet.
    log: LogCost,
    /// Staggers the snapshots of the servers, so that they do not all write at the same time. The unit is an
    /// eighth of the longest log, added to `log`. The first number is this server's offset, and the second is
    /// the offset that applies to the next snapshot.
    stagger: (u64, u64),
    taking: Option<Taking>,
    /// A snapshot of the current state was requested.
    is_asked_for: bool,
    history: History,
    /// After a failed attempt: the earliest time at which the next snapshot may be written.
    not_before_ms: u64,
    fetching: Option<Fetching>,
    /// The state in a downloaded snapshot, until consensus installs it.
    pub(crate) loaded: Option<Box<Machine>>,
    /// The last local snapshot that was found to be damaged.
    damaged: Option<Position>,
    /// After a failed transfer: the earliest time at which the next transfer may begin.
    fetch_not_before_ms: u64,
    pace: Pace,
    /// [`Config::snapshot_chunk_bytes`].
    chunk_bytes: usize,
    /// [`Config::distance_ms`].
    distance_ms: u64,
    /// The jobs for requested pieces that wait for the speed limit.
    paced: VecDeque<SnapshotJob>,
    /// Pieces that wait in `paced` or are being read, and for which server.
    reading: BTreeSet<(NodeId, u64)>,
    /// When a server last requested a piece; `None` if no file is open for that.
    served_ms: Option<u64>,
}

impl Transfers {
    /// `time_ms` is the replicated time of the state that this server starts with.
    pub(crate) fn new(config: &Config, time_ms: u64) -> Self {
        // A server takes its first snapshot earlier by an eighth of `--log-max` for each member with a lower
        // id.
        let before = config.members.iter().take_while(|member| **member < config.id).count() as u64;
        Self {
            history: History { time_ms, ..History::default() },
            pace: Pace::new(config.snapshot_bytes_per_second),
            stagger: (before, before),
            chunk_bytes: config.snapshot_chunk_bytes,
            distance_ms: config.distance_ms,
            ..Self::default()
        }
    }

    pub(crate) fn status(&self) -> SnapshotStatus {
        let History { time_ms, taken, installed, failed, failure } = self.history.clone();
        let receiving = self.fetching.as_ref();
        SnapshotStatus {
            time_ms,
            log_bytes: self.log.bytes,
            taking: self.taking.as_ref().map(|taking| taking.position.index.0),
            receiving: receiving
                .map(|fetching| (fetching.last.index.0, fetching.pieces.as_ref().map_or(0, Pieces::stored))),
            taken,
            installed,
            failed,
            failure,
        }
    }

    /// Requests a snapshot of the state as it is now, or later.
    pub(crate) fn ask(&mut self) {
        self.is_asked_for = true;
    }

    /// An entry was applied, and its writes needed this work.
    pub(crate) fn applied(&mut self, bytes: usize, work: u64) {
        self.pace.applied(bytes as u64);
        self.log.bytes += bytes as u64;
        self.log.work += bytes as u64 / BYTES_PER_WORK + work;
    }

    /// Whether a snapshot has to be taken now. Never while another one is being written.
    pub(crate) fn is_due(&self, now_ms: u64, max: LogCost) -> bool {
        let is_over = |sum: u64, max: u64| sum.saturating_add((max / 8).saturating_mul(self.stagger.1)) > max;
        let is_long = is_over(self.log.bytes, max.bytes) || is_over(self.log.work, max.work);
        self.is_asked_for && self.taking.is_none() || is_long && self.may_take(now_ms)
    }

    /// Bytes of the applied entries that no snapshot covers.
    pub(crate) fn uncovered_bytes(&self) -> u64 {
        self.log.bytes
    }

    /// The work of applying those entries again.
    pub(crate) fn uncovered_work(&self) -> u64 {
        self.log.work
    }

    /// About the milliseconds that a start needs for those entries. Their work counts bytes twice as high as
    /// was measured, to be safe.
    pub(crate) fn replay_ms(&self) -> u64 {
        self.log.work.saturating_sub(self.log.bytes / BYTES_PER_WORK / 2) / WORK_PER_MS
    }

    /// The index of the snapshot that is being written.
    pub(crate) fn taking(&self) -> Option<Index> {
        self.taking_position().map(|position| position.index)
    }

    pub(crate) fn taking_position(&self) -> Option<Position> {
        self.taking.as_ref().map(|taking| taking.position)
    }

    /// Begins or ends a pause of applying. Without a snapshot, nothing would end the pause, so there is none.
    pub(crate) fn pause_applying(&mut self, is_paused: bool) {
        if let Some(taking) = &mut self.taking {
            taking.pauses_applying = is_paused;
        }
    }

    /// Whether the snapshot that is being written allows no changes of the state at present.
    pub(crate) fn pauses_applying(&self) -> bool {
        sabotage!(pauses_applying());
        self.taking.as_ref().is_some_and(|taking| taking.pauses_applying)
    }

    /// Whether a snapshot may be written now.
    pub(crate) fn may_take(&self, now_ms: u64) -> bool {
        self.taking.is_none() && now_ms >= self.not_before_ms
    }

    /// Allows the next attempt at once, because the disk has free space again. A snapshot that has failed is
    /// tried again even if the log is short, because only a success ends the problem `snapshot-failed`.
    pub(crate) fn space_freed(&mut self) {
        self.is_asked_for |= self.not_before_ms > 0 && !self.history.failure.is_empty();
        self.not_before_ms = 0;
    }

    /// Whether a snapshot may be written now for a follower that needs it.
    pub(crate) fn may_take_for_laggard(&self, now_ms: u64) -> bool {
        self.may_take(now_ms + TAKE_AGAIN_MS - TAKE_AGAIN_FOR_LAGGARD_MS)
    }

    /// A snapshot was due, but one already covers everything that is applied.
    pub(crate) fn nothing_to_take(&mut self) {
        self.is_asked_for = false;
    }

    /// Starts to write a snapshot.
    pub(crate) fn take(&mut self, snapshot: MachineSnapshot, out: &mut Outbox) {
        // The first snapshot comes earlier. After that, the distance to the other servers remains, unless all
        // were asked for a snapshot at the same time.
        self.stagger.1 = if self.is_asked_for { self.stagger.0 } else { 0 };
        self.is_asked_for = false;
        let (position, time_ms) = (snapshot.position(), snapshot.now_ms);
        self.taking = Some(Taking { position, time_ms, covered: self.log, pauses_applying: false });
        out.actions.snapshot_jobs.push(SnapshotJob::Take(Box::new(snapshot)));
    }

    /// The snapshot is durable. Returns whether this server has written it.
    pub(crate) fn taken(&mut self, position: Position) -> bool {
        let Some(taken) = self.taking.take_if(|taking| taking.position == position) else { return false };
        self.log.bytes = self.log.bytes.saturating_sub(taken.covered.bytes);
        self.log.work = self.log.work.saturating_sub(taken.covered.work);
        self.history.taken += 1;
        self.history.failure.clear();
        self.history.time_ms = self.history.time_ms.max(taken.time_ms);
        true
    }

    /// The leader has a snapshot that this server needs. A running transfer continues even if the leader has
    /// a newer snapshot by now. Otherwise, a slow follower would never finish one.
    pub(crate) fn fetch(&mut self, fetch: Fetch, now_ms: u64, out: &mut Outbox) {
        let Fetch { from, last } = fetch;
        let Some(cluster) = out.cluster else { return };
        match &mut self.fetching {
            Some(fetching) if fetching.last == last => fetching.from = from,
            // This server's own disk is slow; the sender is not to blame.
            Some(fetching) if fetching.pieces.as_ref().is_none_or(Pieces::is_storing) => {}
            Some(fetching) if now_ms.saturating_sub(fetching.progress_ms) < GIVE_UP_MS + self.distance_ms => {
            }
            None if now_ms < self.fetch_not_before_ms => {}
            _ => {
                self.fetching = Some(Fetching { from, last, pieces: None, progress_ms: now_ms });
                out.actions.snapshot_jobs.push(SnapshotJob::Receive { cluster, last });
            }
        }
    }

    /// Ends what is no longer needed, and requests and sends the next pieces. `data_bytes` is the accounted
    /// memory.
    pub(crate) fn tick(&mut self, now_ms: u64, commit: Index, data_bytes: u64, out: &mut Outbox) {
        if let Some(unused) = self.fetching.take_if(|fetching| fetching.last.index <= commit) {
            out.actions.snapshot_jobs.push(SnapshotJob::Abandon { last: unused.last });
        }
        if self.served_ms.is_some_and(|served| now_ms.saturating_sub(served) >= CLOSE_AFTER_MS) {
            self.close_served(Vec::new(), out);
        }
        self.pace.tick(data_bytes);
        self.read_pieces(out);
        self.ask_for_pieces(now_ms, out);
    }

    /// Sets the speed at which transfers do not delay this server's clients.
    pub(crate) fn set_spare_speed(&mut self, bytes_per_second: u64) {
        self.pace.spare_bytes_per_second = bytes_per_second;
    }

    /// Whether another server has requested a piece in the last moments.
    pub(crate) fn is_sending(&self, now_ms: u64) -> bool {
        self.served_ms.is_some_and(|served_ms| now_ms.saturating_sub(served_ms) < GIVE_UP_MS)
    }

    /// Reads the requested pieces as far as the speed limit allows it.
    fn read_pieces(&mut self, out: &mut Outbox) {
        while self.pace.allows_more()
            && let Some(job) = self.paced.pop_front()
        {
            self.pace.spend(self.chunk_bytes);
            out.actions.snapshot_jobs.push(job);
        }
    }

    fn ask_for_pieces(&mut self, now_ms: u64, out: &mut Outbox) {
        let Some(Fetching { from, last, pieces: Some(pieces), .. }) = &mut self.fetching else { return };
        while let Some(offset) = pieces.ask(now_ms) {
            out.send(*from, ServiceMessage::FetchSnapshot { last: *last, offset });
        }
    }

    /// A piece has arrived. An empty one means that the sender no longer has the snapshot, or that it would
    /// be of no use.
    pub(crate) fn arrived(&mut self, last: Position, piece: Piece, now_ms: u64, out: &mut Outbox) {
        let Some(fetching) = self.fetching.as_mut().filter(|fetching| fetching.last == last) else { return };
        let Some(pieces) = &mut fetching.pieces else { return };
        let bytes = piece.bytes.len();
        let total = piece.total;
        if bytes == 0 && pieces.lacks(piece.offset) {
            self.fetching = None;
            // The part that is loaded would keep its memory.
            out.actions.snapshot_jobs.push(SnapshotJob::Abandon { last });
        } else if bytes > 0 && bytes <= SNAPSHOT_CHUNK_BYTES_MAX {
            let ready = pieces.arrive(piece, now_ms).into_iter();
            let store = |(offset, bytes)| SnapshotJob::Store { last, offset, total, bytes };
            out.actions.snapshot_jobs.extend(ready.map(store));
        }
    }

    /// Records that the first `bytes` bytes of the snapshot are stored, and requests more pieces.
    pub(crate) fn received(&mut self, last: Position, bytes: u64, now_ms: u64, out: &mut Outbox) {
        if let Some(fetching) = self.fetching.as_mut().filter(|fetching| fetching.last == last) {
            match &mut fetching.pieces {
                Some(pieces) => pieces.store(bytes),
                None => fetching.pieces = Some(Pieces::new(bytes, now_ms).at_distance(self.distance_ms)),
            }
            fetching.progress_ms = now_ms;
            self.ask_for_pieces(now_ms, out);
        }
    }

    /// The transfer is over.
    pub(crate) fn complete(&mut self, last: Position) {
        self.fetching.take_if(|fetching| fetching.last == last);
    }

    /// The state was replaced by a snapshot, so no applied entry remains that no snapshot covers.
    pub(crate) fn installed(&mut self, time_ms: u64) {
        self.log = LogCost::default();
        self.stagger.1 = self.stagger.0;
        // The snapshot being written covers none of the entries that follow.
        if let Some(taking) = &mut self.taking {
            taking.covered = LogCost::default();
        }
        self.history.installed += 1;
        self.history.failure.clear();
        self.history.time_ms = time_ms;
    }

    /// Closes the snapshots that are open for other servers, except those at these indexes. That frees the
    /// space of a replaced snapshot.
    pub(crate) fn close_served(&mut self, except: Vec<Index>, out: &mut Outbox) {
        if self.served_ms.is_some() {
            self.served_ms.take_if(|_| except.is_empty());
            out.actions.snapshot_jobs.push(SnapshotJob::Close { except });
        }
    }

    /// Another server requests a piece of a snapshot.
    pub(crate) fn serve(&mut self, to: NodeId, last: Position, offset: u64, now_ms: u64, out: &mut Outbox) {
        self.served_ms = Some(now_ms);
        let others = self.reading.range((to, 0)..=(to, u64::MAX)).count();
        if let Some(cluster) = out.cluster
            && others < PIECES_MAX
            && self.reading.insert((to, offset))
        {
            let length = self.chunk_bytes;
            self.paced.push_back(SnapshotJob::Read { to, cluster, last, offset, length });
            self.read_pieces(out);
        }
    }

    /// The piece was read.
    pub(crate) fn served(&mut self, to: NodeId, offset: u64) {
        self.reading.remove(&(to, offset));
    }

    /// A piece was not read, because the snapshot is damaged. Returns whether this is the first report.
    pub(crate) fn damaged(&mut self, last: Position) -> bool {
        self.damaged.replace(last) != Some(last)
    }

    /// The snapshot could not be written. It is tried again later.
    pub(crate) fn not_taken(&mut self, position: Position, why: &str, now_ms: u64) {
        self.note_failure(why);
        if self.taking.take_if(|taking| taking.position == position).is_some() {
            self.not_before_ms = now_ms + TAKE_AGAIN_MS;
        }
    }

    /// The transfer failed. It starts again when the leader announces a snapshot the next time.
    pub(crate) fn failed(&mut self, last: Position, why: &str, now_ms: u64) {
        self.note_failure(why);
        if self.fetching.take_if(|fetching| fetching.last == last).is_some() {
            self.fetch_not_before_ms = now_ms + FETCH_AGAIN_MS;
        }
    }

    fn note_failure(&mut self, why: &str) {
        self.history.failed += 1;
        why.clone_into(&mut self.history.failure);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_snapshot_is_tried_again_when_the_disk_has_room() {
        let max = LogCost { bytes: 1 << 20, work: 1 << 20 };
        let mut transfers = Transfers::default();
        transfers.space_freed();
        assert!(!transfers.is_due(0, max));
        transfers.taking = Some(Taking::default());
        transfers.not_taken(Position::ZERO, "no room", 0);
        assert!(!transfers.is_due(TAKE_AGAIN_MS, max));
        transfers.space_freed();
        assert!(transfers.is_due(0, max));
    }
}
