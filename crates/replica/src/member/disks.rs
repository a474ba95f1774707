//! Free space and speed of the servers' disks. A server with a full disk tells the others, and the leader
//! refuses writes that could not be committed.

use std::collections::BTreeMap;

use quorate_raft::{Membership, NodeId};

use super::Member;
use crate::command::{Reply, ReplyError};
use crate::event::{DiskSpace, Outbox};
use crate::machine::disk_shortage::{DiskShortage, directory_name};
use crate::machine::entry::LoggedWrite;
use crate::wire::{DiskRoom, ServiceMessage};

/// Milliseconds after which a server repeats that its disk is full.
const TELL_AGAIN_MS: u64 = 1_000;
/// Milliseconds for which the report of a full disk is valid. The server may have stopped since.
const BELIEVED_MS: u64 = 3_000;
/// The most bytes of committed entries that may be missing on the leader's own disk. Entries can be missing
/// there, because the followers alone can form a majority. At this limit, the leader stops proposing.
const BEHIND_BYTES_MAX: u64 = 64 << 20;
/// Bytes of log entries that may wait for free space on the disk of a follower before it refuses new writes.
/// The leader stops sending only at 8 MiB, so the follower can still answer the writes that it has accepted.
const HELD_BYTES_MAX: u64 = 4 << 20;
/// A disk with less than `--disk-reserve` free is still used if no majority is possible without it. But this
/// fraction (1/n) of the reserve is always kept for deletes.
const RESERVE_FOR_DELETES: u64 = 4;
/// A server that has been silent for this many milliseconds is not expected back soon.
const GONE_MS: u64 = 10_000;

const _: () = assert!(TELL_AGAIN_MS < BELIEVED_MS);

/// Whether a majority may use this disk if there is no other choice. A server whose log has no room reports 0
/// free bytes.
fn is_usable(room: &DiskRoom) -> bool {
    !room.is_short || room.free_bytes > room.reserve_bytes / RESERVE_FOR_DELETES
}

/// The free space on this server's disk, and the full disks of other servers.
#[derive(Debug)]
pub(crate) struct Disks {
    pub(crate) own: DiskRoom,
    /// This server's disk has no room for the log.
    is_held: bool,
    /// Bytes of log entries that wait for free space on this server's disk.
    pub(crate) held_bytes: u64,
    /// When the other servers were last told that this disk is full; `None` if they know that it has room.
    told_ms: Option<u64>,
    /// Full disks of other servers, and until when that information is valid.
    others: BTreeMap<NodeId, (DiskRoom, u64)>,
}

impl Disks {
    pub(super) fn new(reserve_bytes: u64, directory: &str) -> Self {
        let own = DiskRoom {
            is_short: false,
            free_bytes: u64::MAX,
            reserve_bytes,
            directory: directory_name(directory),
        };
        Self { own, is_held: false, held_bytes: 0, told_ms: None, others: BTreeMap::new() }
    }

    /// The error for the clients of a follower whose disk is full; `None` if no entries wait for space. Such
    /// a follower acknowledges nothing, so the leader stops sending entries after a while.
    pub(super) fn left_behind(&self) -> Option<ReplyError> {
        (self.held_bytes > 0).then(|| {
            ReplyError::NotServing(format!(
                "the disk of the directory {} is full, so this server falls behind: free some space there, \
                 or ask another server; not executed",
                self.own.directory
            ))
        })
    }

    /// The full disk that forbids `leader` to accept writes that add data: its own, or one that is needed for
    /// a majority. `is_gone` says whether a server is not expected back soon.
    pub(super) fn shortage(
        &self,
        id: NodeId,
        leader: NodeId,
        membership: &Membership,
        is_gone: impl Fn(NodeId) -> bool,
    ) -> Option<DiskShortage> {
        if !self.own.is_short && self.others.is_empty() {
            return None;
        }
        let of = |node: NodeId| match self.others.get(&node) {
            _ if node == id => Some(&self.own).filter(|own| own.is_short),
            told => told.map(|(room, _)| room),
        };
        let has_majority = || {
            membership.reached(|node| of(node).is_none())
                && membership.reached(|node| !is_gone(node) && of(node).is_none_or(is_usable))
        };
        let (server, room) = match of(leader) {
            Some(room) => (leader, room),
            None if has_majority() => return None,
            None => membership.voters().iter().find_map(|node| Some((*node, of(*node)?)))?,
        };
        let DiskRoom { is_short: _, free_bytes, reserve_bytes, directory } = room;
        Some(DiskShortage {
            server,
            free: *free_bytes,
            reserve: *reserve_bytes,
            directory: directory.clone(),
        })
    }
}

impl Member {
    /// Refuses a new write at once, without a log entry. A write of a client's session must go through the
    /// log instead: an earlier attempt may be in progress, and both attempts must get the same answer.
    pub(super) fn refusal(&self, write: &LoggedWrite) -> Option<Reply> {
        let LoggedWrite::Plain(command) = write else { return None };
        // A follower that falls behind may soon be unable to see the results of new writes.
        if self.disks.held_bytes >= HELD_BYTES_MAX && !self.group.is_leader() {
            return self.disks.left_behind().map(Reply::Error);
        }
        let shortage = self.disk_shortage().filter(|_| command.grows())?;
        Some(Reply::Error(ReplyError::DiskFull(Box::new(shortage))))
    }

    /// A full disk that is needed to commit.
    pub(super) fn disk_shortage(&self) -> Option<DiskShortage> {
        let node = self.group.node();
        self.disks.shortage(node.id(), node.leader()?, node.membership(), |id| self.is_gone(id))
    }

    /// Why the cluster refuses writes that add data, as far as this server knows.
    pub(crate) fn refuses_data(&self) -> Option<String> {
        let shortage = self.disk_shortage().map(|shortage| shortage.to_string());
        let obstacle = || self.group.founding_obstacle().or_else(|| self.group.level_obstacle());
        shortage.or_else(obstacle).or_else(|| self.group.memory_shortage())
    }

    /// Whether this leader must propose nothing until its disk has caught up.
    pub(super) fn is_stuck(&self) -> bool {
        self.disk_behind_bytes() >= BEHIND_BYTES_MAX
    }

    /// New information about the disk of this server.
    pub(crate) fn disk_space(&mut self, space: DiskSpace, out: &mut Outbox) {
        let DiskSpace { free_bytes, held_bytes, is_held } = space;
        (self.disks.is_held, self.disks.held_bytes) = (is_held, held_bytes);
        let own = &mut self.disks.own;
        let was_short = own.is_short;
        own.free_bytes = free_bytes;
        own.is_short = is_held || free_bytes < own.reserve_bytes;
        let DiskRoom { is_short, free_bytes, reserve_bytes, directory } = own;
        if *is_short && !was_short {
            out.warn(format!(
                "{free_bytes} bytes are free for {directory}, but --disk-reserve is {reserve_bytes} bytes: writes that add data \
                 are refused while this server leads or is needed for a majority. Free some space"
            ));
        } else if was_short && !*is_short {
            out.inform(format!("{free_bytes} bytes are free for {directory} again: all writes are accepted"));
        }
        self.group.note_free_space(space.free_bytes);
        self.group.note_disk(self.disks.own.is_short);
        self.tell_disk(out);
    }

    /// New information about the disk of another server.
    pub(super) fn disk_told(&mut self, from: NodeId, room: DiskRoom) {
        if room.is_short {
            self.disks.others.insert(from, (room, self.group.uptime_ms + BELIEVED_MS));
        } else {
            self.disks.others.remove(&from);
        }
    }

    /// Whether the server `id` has too little space, as far as this server knows.
    pub(super) fn is_disk_short(&self, id: NodeId) -> bool {
        let is_own = id == self.group.node().id();
        if is_own { self.disks.own.is_short } else { self.disks.others.contains_key(&id) }
    }

    /// Whether a majority may use the disk of the server `id` if there is no other choice, as far as this
    /// server knows.
    pub(super) fn is_disk_usable(&self, id: NodeId) -> bool {
        if id == self.group.node().id() {
            !self.disks.is_held && is_usable(&self.disks.own)
        } else {
            self.disks.others.get(&id).is_none_or(|(room, _)| is_usable(room))
        }
    }

    /// Whether this leader has not heard from the server for so long that it is not expected back soon.
    pub(super) fn is_gone(&self, id: NodeId) -> bool {
        self.group.is_leader()
            && id != self.group.node().id()
            && self.silent_ms(self.progress_of(id)) > GONE_MS
    }

    /// Bytes of committed entries that are missing on the disk of this server.
    pub(super) fn disk_behind_bytes(&self) -> u64 {
        self.disks.held_bytes.max(self.group.unsynced_bytes())
    }

    /// Forgets outdated information, and tells the others about this disk.
    pub(super) fn tick_disks(&mut self, out: &mut Outbox) {
        let now_ms = self.group.uptime_ms;
        self.disks.others.retain(|_, (_, until_ms)| *until_ms > now_ms);
        self.tell_disk(out);
    }

    /// Reports a full disk again, because another server has connected. That server may have just started. If
    /// it became leader without knowing of the full disk, it could hand leadership to this server.
    pub(crate) fn tell_disk_again(&mut self) {
        self.disks.told_ms = None;
    }

    fn tell_disk(&mut self, out: &mut Outbox) {
        let is_due = match self.disks.told_ms {
            None => self.disks.own.is_short,
            Some(told_ms) => {
                !self.disks.own.is_short || self.group.uptime_ms.saturating_sub(told_ms) >= TELL_AGAIN_MS
            }
        };
        if !is_due {
            return;
        }
        self.disks.told_ms = self.disks.own.is_short.then_some(self.group.uptime_ms);
        let mut room = self.disks.own.clone();
        if self.disks.is_held {
            room.free_bytes = 0;
        }
        for to in self.group.node().membership().others(out.id) {
            out.send(to, ServiceMessage::DiskRoom(room.clone()));
        }
    }
}
