//! Snapshots in parts 2A to 2D. They are sent over the same network as everything else. A snapshot is synced
//! before it is used, and the log on disk is compacted only after all earlier writes are synced.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::{Fetch, Index, Input, NodeId, Position, Restored, WriteId};
use quorate_replica::wire::{PeerMessage, ServiceMessage};

use crate::invariants::Violation;
use crate::lab::raft::cluster::{Cluster, SYNC, Server, SimEvent};
use crate::world::host::node_id;
use crate::world::schedule::{MS, Micros};

/// A disk keeps the newest snapshot and the one before it, which another server may be receiving.
const KEPT: usize = 2;

/// A missing snapshot is requested again after this time.
const ASK_AGAIN: Micros = 100 * MS;

/// The state machine at one position: all commands up to there, as in the MIT course.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Snapshot {
    pub(super) position: Position,
    pub(super) digest: u64,
    pub(super) commands: Vec<Bytes>,
}

/// A snapshot that is being written.
pub(super) struct Writing {
    snapshot: Snapshot,
    is_own: bool,
}

#[derive(Default)]
pub(super) struct SnapshotStore {
    /// Synced snapshots, the newest last.
    kept: Vec<Snapshot>,
    writing: VecDeque<Writing>,
    fetching: Option<(Fetch, Micros)>,
    /// The disk may compact its log up to the `Index` once the write with the `WriteId` is synced.
    compaction: Option<(Index, WriteId)>,
    /// How often a snapshot replaced the state machine.
    pub(super) installed: u64,
}

impl Snapshot {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64(self.digest);
        for command in &self.commands {
            out.put_u32(command.len() as u32);
            out.put_slice(command);
        }
        out.freeze()
    }

    fn decode(position: Position, mut bytes: Bytes) -> Self {
        let digest = bytes.get_u64();
        let mut commands = Vec::new();
        while bytes.has_remaining() {
            let length = bytes.get_u32() as usize;
            commands.push(bytes.split_to(length));
        }
        Self { position, digest, commands }
    }
}

impl SnapshotStore {
    fn keep(&mut self, snapshot: Snapshot) {
        self.kept.retain(|other| other.position != snapshot.position);
        self.kept.push(snapshot);
        self.kept.sort_by_key(|snapshot| snapshot.position.index);
        let surplus = self.kept.len().saturating_sub(KEPT);
        self.kept.drain(..surplus);
    }

    fn at(&self, position: Position) -> Option<&Snapshot> {
        self.kept.iter().find(|snapshot| snapshot.position == position)
    }

    pub(super) fn unsynced(&self) -> usize {
        self.writing.len()
    }

    /// Handles a crash of the process. The oldest `survive` unsynced snapshots survive.
    pub(super) fn crashed(&mut self, survive: usize) {
        let survivors: Vec<Writing> = self.writing.drain(..).take(survive).collect();
        survivors.into_iter().for_each(|writing| self.keep(writing.snapshot));
        self.fetching = None;
        self.compaction = None;
    }
}

impl Server {
    /// The state after a restart: the newest snapshot, and the log if it contains the snapshot's position.
    pub(super) fn recover(&mut self) -> Restored {
        let newest = self.snapshots.kept.last().cloned();
        let snapshot = newest.as_ref().map_or(Position::ZERO, |newest| newest.position);
        let is_held = self.base == snapshot || self.entries.iter().any(|entry| entry.position == snapshot);
        if !is_held {
            self.base = snapshot;
            self.entries.clear();
            if snapshot.term > self.hard_state.term {
                // The crash has lost the write that stored the snapshot's term, so the node has not voted in
                // it.
                self.hard_state.term = snapshot.term;
                self.hard_state.vote = None;
            }
        }
        (self.applied, self.digest) =
            newest.map_or((Vec::new(), 0), |newest| (newest.commands, newest.digest));
        Restored {
            on_disk: None,
            hard_state: self.hard_state,
            base: self.base,
            entries: self.entries.clone(),
            snapshot,
            membership: None,
        }
    }

    fn last(&self) -> Position {
        self.entries.last().map_or(self.base, |entry| entry.position)
    }

    /// Bytes of the log on disk: term and vote, and each entry with its header.
    pub(super) fn log_bytes(&self) -> u64 {
        let entries: usize = self.entries.iter().map(quorate_raft::Entry::cost).sum();
        (size_of::<[u64; 2]>() + entries) as u64
    }

    fn compact(&mut self, synced: Option<WriteId>) {
        let is_behind = |after: WriteId| synced.is_some_and(|synced| after <= synced);
        let Some((through, _)) = self.snapshots.compaction.take_if(|(_, after)| is_behind(*after)) else {
            return;
        };
        let gone = self.entries.iter().take_while(|entry| entry.position.index <= through).count();
        if let Some(last) = self.entries.drain(..gone).last() {
            self.base = last.position;
        }
    }
}

impl Cluster {
    /// The index of the last entry on disk.
    pub(crate) fn last_on_disk(&self, server: usize) -> Index {
        self.servers[server].last().index
    }

    /// The index up to which the server has compacted its log, both in memory and on disk.
    pub(crate) fn gone_up_to(&self, server: usize) -> Index {
        self.servers[server].base.index
    }

    /// How often a snapshot replaced the state machine of a server.
    pub(crate) fn installed(&self, server: usize) -> u64 {
        self.servers[server].snapshots.installed
    }

    /// A server has applied a command, and takes a snapshot if one is due.
    pub(super) fn applied(&mut self, server: usize, position: Position) {
        let place = &mut self.servers[server];
        let is_due = self.snapshot_every.is_some_and(|every| place.applied.len().is_multiple_of(every));
        if is_due {
            let snapshot = Snapshot { position, digest: place.digest, commands: place.applied.clone() };
            self.write_snapshot(server, snapshot, true);
        }
    }

    fn write_snapshot(&mut self, server: usize, snapshot: Snapshot, is_own: bool) {
        let place = &mut self.servers[server];
        place.snapshots.writing.push_back(Writing { snapshot, is_own });
        let life = place.life;
        self.schedule.after(SYNC, SimEvent::Kept { server, life });
    }

    /// Handles the completed sync of the server's oldest unsynced snapshot.
    pub(super) fn kept(&mut self, server: usize) -> Result<(), Violation> {
        let snapshots = &mut self.servers[server].snapshots;
        let Some(Writing { snapshot, is_own }) = snapshots.writing.pop_front() else { return Ok(()) };
        let position = snapshot.position;
        snapshots.keep(snapshot);
        if is_own {
            let newest = self.node(server).map(quorate_raft::Node::snapshot);
            return if newest.is_some_and(|newest| newest.index < position.index) {
                self.compact(server, position)
            } else {
                Ok(())
            };
        }
        snapshots.fetching.take_if(|(fetch, _)| fetch.last == position);
        self.step(server, Input::Install { last: position, membership: None })?;
        let is_in_use = self.node(server).is_some_and(|node| node.snapshot() == position);
        if is_in_use { self.compact(server, position) } else { Ok(()) }
    }

    fn compact(&mut self, server: usize, snapshot: Position) -> Result<(), Violation> {
        self.step(server, Input::Compact { snapshot, through: snapshot.index })?;
        let Some(issued) = self.node(server).map(quorate_raft::Node::issued) else { return Ok(()) };
        let place = &mut self.servers[server];
        place.snapshots.compaction = Some((snapshot.index, issued));
        let is_idle = place.queued.is_empty();
        self.compact_disk(server, is_idle.then_some(issued));
        Ok(())
    }

    /// Compacts the log on a server's disk, if the compaction only waited for the writes up to `synced`.
    pub(super) fn compact_disk(&mut self, server: usize, synced: Option<WriteId>) {
        self.servers[server].compact(synced);
    }

    /// Replaces the state machine of a server with a snapshot.
    pub(super) fn install(&mut self, server: usize, position: Position) -> Result<(), Violation> {
        let place = &mut self.servers[server];
        let Some(Snapshot { digest, commands, .. }) = place.snapshots.at(position).cloned() else {
            let details = format!("n{} installs a snapshot at {position} that it does not have", server + 1);
            return Err(Violation { invariant: "lab", details });
        };
        if commands.len() < place.applied.len() || !self.agreed.starts_with(&commands) {
            let details = format!(
                "n{} had applied {} commands and installed a snapshot with {} different ones",
                server + 1,
                place.applied.len(),
                commands.len()
            );
            return Err(Violation { invariant: "state machine safety", details });
        }
        (place.applied, place.digest) = (commands, digest);
        place.snapshots.installed += 1;
        Ok(())
    }

    // --- the transfer of a snapshot ---

    /// Requests a snapshot that the server needs, unless the transfer is already under way.
    pub(super) fn fetch(&mut self, server: usize, fetch: Fetch) -> Result<(), Violation> {
        let snapshots = &mut self.servers[server].snapshots;
        let is_under_way = snapshots.fetching.is_some_and(|(fetching, _)| fetching.last == fetch.last);
        let is_here = snapshots.writing.iter().any(|writing| writing.snapshot.position == fetch.last);
        if is_under_way || is_here { Ok(()) } else { self.ask(server, fetch) }
    }

    fn ask(&mut self, server: usize, fetch: Fetch) -> Result<(), Violation> {
        let now = self.now();
        self.servers[server].snapshots.fetching = Some((fetch, now));
        let question = PeerMessage::Service(ServiceMessage::FetchSnapshot { last: fetch.last, offset: 0 });
        self.send_to(server, fetch.from, question)
    }

    /// Requests a missing snapshot again as long as it is needed.
    pub(super) fn ask_again(&mut self, server: usize) -> Result<(), Violation> {
        let Some(commit) = self.node(server).map(quorate_raft::Node::commit) else { return Ok(()) };
        let now = self.now();
        let snapshots = &mut self.servers[server].snapshots;
        snapshots.fetching.take_if(|(fetch, _)| fetch.last.index <= commit);
        match snapshots.fetching {
            Some((fetch, asked)) if now - asked >= ASK_AGAIN => self.ask(server, fetch),
            Some(_) | None => Ok(()),
        }
    }

    /// Sends a snapshot in one piece.
    pub(super) fn serve(&mut self, server: usize, to: usize, last: Position) -> Result<(), Violation> {
        let place = &self.servers[server];
        let Some(snapshot) = place.snapshots.at(last).filter(|_| place.node.is_some()) else { return Ok(()) };
        let bytes = snapshot.encode();
        let piece = PeerMessage::Service(ServiceMessage::SnapshotChunk {
            last,
            offset: 0,
            total: bytes.len() as u64,
            bytes,
        });
        self.send_to(server, node_id(to), piece)
    }

    pub(super) fn received(&mut self, server: usize, last: Position, bytes: Bytes) {
        let snapshots = &mut self.servers[server].snapshots;
        let is_wanted = snapshots.fetching.is_some_and(|(fetch, _)| fetch.last == last);
        let is_here = snapshots.writing.iter().any(|writing| writing.snapshot.position == last);
        if is_wanted && !is_here {
            self.write_snapshot(server, Snapshot::decode(last, bytes), false);
        }
    }

    fn send_to(&mut self, server: usize, to: NodeId, message: PeerMessage) -> Result<(), Violation> {
        let envelope = super::cluster::enveloped(server, to, message);
        self.send(server, &envelope)
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::Term;

    use super::*;

    #[test]
    fn a_snapshot_survives_encoding() {
        let position = Position::new(Term(3), Index(7));
        let commands = vec![Bytes::from_static(b"1."), Bytes::new(), Bytes::from_static(b"2.xx")];
        let snapshot = Snapshot { position, digest: 9, commands };
        assert_eq!(Snapshot::decode(position, snapshot.encode()), snapshot);
    }
}
