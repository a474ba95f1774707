//! When this server takes a snapshot, and what happens when a received snapshot replaces its state. The
//! transfer itself is in [`crate::transfer`].

use bytes::Bytes;
use quorate_raft::{Input, NodeId, Position};

use super::Group;
use crate::event::Outbox;
use crate::transfer::{LastSnapshot, SnapshotJob, SnapshotNews};
use crate::wire::{PeerMessage, ServiceMessage};

impl Group {
    /// Takes a snapshot of the current state, which keeps changing while the snapshot is written.
    pub(super) fn take_snapshot(&mut self, out: &mut Outbox) {
        let position = self.machine.applied_position();
        if position.index > self.node.snapshot().index {
            self.make_room_for_snapshot(out);
            self.transfers.take(self.machine.snapshot(), out);
        } else {
            self.transfers.nothing_to_take();
        }
    }

    /// Writes the current state again, because the newest snapshot is damaged, or belongs to the cluster from
    /// which this cluster was restored. If nothing was applied since, the new file replaces the old one. If
    /// the snapshot is damaged, the server cannot restart until the new file is written.
    pub(crate) fn replace_snapshot(&mut self, out: &mut Outbox) {
        sabotage!(replace_snapshot(self));
        if self.transfers.may_take(self.uptime_ms) && !self.may_be_wrong() {
            self.transfers.take(self.machine.snapshot(), out);
        }
    }

    /// `None` if the next start is quick without another snapshot, or if none may be taken.
    pub(crate) fn last_snapshot(&self) -> Option<LastSnapshot> {
        let taking = self.transfers.taking_position();
        let position = taking.unwrap_or(self.machine.applied_position());
        if position.index <= self.node.snapshot().index || self.may_be_wrong() || !self.is_start_slow() {
            return None;
        }
        let snapshot = self.machine.snapshot();
        let bytes = snapshot.bytes_expected();
        let take = taking.is_none().then(|| SnapshotJob::Take(Box::new(snapshot)));
        let jobs = take.into_iter().chain([SnapshotJob::Hurry]).collect();
        Some(LastSnapshot {
            jobs,
            bytes,
            saved_ms: self.transfers.replay_ms(),
            first_compaction: self.last_compaction(self.node.snapshot()),
            compaction: self.last_compaction(position),
        })
    }

    /// Serves another server's request for a piece of a snapshot. If this leader's log no longer reaches back
    /// to that snapshot, the other server is told at once, because the snapshot would be of no use.
    pub(super) fn serve_snapshot(&mut self, to: NodeId, last: Position, offset: u64, out: &mut Outbox) {
        if self.may_be_wrong() {
            return out.send(to, no_snapshot(last, offset));
        }
        let needs_log = self.is_leader() && !self.has_stopped(to);
        if needs_log && (last.index < self.node.start().index || self.awaits_new_snapshot(to, last.index)) {
            return out.send(to, no_snapshot(last, offset));
        }
        self.catch_ups.fetches(to, last.index, offset, self.uptime_ms);
        self.transfers.serve(to, last, offset, self.uptime_ms, out);
    }

    pub(crate) fn snapshot_news(&mut self, news: SnapshotNews, out: &mut Outbox) {
        match news {
            SnapshotNews::Taken(position) => {
                self.look_again(position);
                self.scrub.taken(position);
                // A newer snapshot may have been installed in the meantime.
                let is_own = self.transfers.taken(position) && !self.has_diverged();
                if is_own && position.index > self.node.snapshot().index {
                    self.room.meanwhile_bytes = self.transfers.uncovered_bytes();
                    self.compact(position, out);
                }
            }
            SnapshotNews::Received { last, bytes } => {
                self.transfers.received(last, bytes, self.uptime_ms, out);
            }
            // This server's state is wrong and is kept for analysis.
            SnapshotNews::Complete { last, machine } if self.has_diverged() => {
                self.transfers.complete(last);
                out.actions.snapshot_jobs.push(SnapshotJob::Forget(machine));
            }
            SnapshotNews::Complete { last, machine } => {
                self.transfers.complete(last);
                let membership = machine.membership().cloned();
                self.transfers.loaded = Some(machine);
                self.step(Input::Install { last, membership }, out);
                // The snapshot was not installed if this server has already applied as much.
                let unused = self.transfers.loaded.take();
                out.actions.snapshot_jobs.extend(unused.map(SnapshotJob::Forget));
                // If the log already contains as much, the snapshot is not installed either. Some of these
                // entries may not be applied yet; then the log is compacted once they are.
                if self.node.snapshot() == last && self.machine.applied() >= last.index {
                    self.compact(last, out);
                }
            }
            SnapshotNews::Read { to, last, offset, .. } if self.may_be_wrong() => {
                self.transfers.served(to, offset);
                out.send(to, no_snapshot(last, offset));
            }
            SnapshotNews::Read { to, last, offset, piece } => {
                self.transfers.served(to, offset);
                // A downloaded snapshot has replaced the file, but was too late to be installed.
                if piece.is_none() && last == self.node.snapshot() {
                    self.replace_snapshot(out);
                }
                let (total, bytes) = piece.unwrap_or_default();
                out.send(to, ServiceMessage::SnapshotChunk { last, offset, total, bytes });
            }
            SnapshotNews::Damaged { to, last, offset, why } => {
                out.send(to, no_snapshot(last, offset));
                self.transfers.served(to, offset);
                if self.transfers.damaged(last) {
                    out.warn(format!(
                        "{why}. This server still has the data in memory and writes a new snapshot"
                    ));
                }
                if last == self.node.snapshot() {
                    self.replace_snapshot(out);
                }
            }
            SnapshotNews::LogRead { load, archiver, entries } => self.log_read(load, archiver, entries, out),
            SnapshotNews::Scrubbed(news) => self.scrubbed(news, out),
            SnapshotNews::Backup(news) => self.backup_news(news, out),
            SnapshotNews::NotTaken { position, why } => {
                self.backups.not_taken(&why);
                self.transfers.not_taken(position, &why, self.uptime_ms);
                out.warn(format!("the snapshot at {position} was not written: {why}"));
            }
            SnapshotNews::Failed { last, why } => {
                self.transfers.failed(last, &why, self.uptime_ms);
                out.warn(format!("the snapshot at {last} from another server failed: {why}"));
            }
        }
    }

    /// Replaces state, sessions and applied index together. Writes of this server's clients that ran in the
    /// skipped entries have unknown replies.
    pub(super) fn install(&mut self, position: Position, out: &mut Outbox) {
        let machine =
            self.transfers.loaded.take().expect("raft only installs the snapshot that it was just given");
        assert_eq!(machine.applied_position(), position, "the loaded state has another position");
        let before = std::mem::replace(&mut self.machine, *machine);
        self.machine.want(before.keyspace().wanted());
        self.machine.limit_history(before.keyspace().history().bytes_max());
        out.actions.snapshot_jobs.push(SnapshotJob::Forget(Box::new(before)));
        self.transfers.installed(self.machine.now_ms());
        self.checks.installed();
        out.inform(format!("installed the snapshot at {position} from another server"));
        let session = self.gateway.session();
        self.gateway
            .snapshot_installed(session.and_then(|session| self.machine.sessions().gateway_last(session)));
        self.clock.installed(self.machine.now_ms(), position.term);
        self.tell_time();
    }
}

/// The answer if the requested snapshot does not exist or is of no use.
fn no_snapshot(last: Position, offset: u64) -> PeerMessage {
    PeerMessage::Service(ServiceMessage::SnapshotChunk { last, offset, total: 0, bytes: Bytes::new() })
}
