//! An active member of a cluster: its part in the Raft [`Group`], and the matters that concern this server as
//! a whole. These are the free space on the disks, the choice of the leader, the `MEMBERS` command, and the
//! shutdown.
//!
//! The group knows nothing of these matters. Each call tells the group which writes the disks allow.

use quorate_raft::{Input, NodeId};

use crate::cluster::versions::Programs;
use crate::command::{Operation, Reply};
use crate::config::Config;
use crate::event::{ConnectionId, Outbox, Request};
use crate::group::Group;
use crate::machine::entry::LoggedWrite;
use crate::machine::users::Caller;
use crate::transfer::SnapshotNews;
use crate::wire::{PeerMessage, ServiceMessage};
use candidates::Candidates;
use disks::Disks;
use members::FollowerHealth;
use shutdown::ShutdownState;
use succession::Succession;

mod candidates;
mod disks;
mod members;
mod plausibility;
pub(crate) mod shutdown;
pub(crate) mod succession;
mod upgrade;

/// A server while it belongs to a cluster.
pub(crate) struct Member {
    pub(crate) group: Group,
    /// Servers that wait to become members.
    candidates: Candidates,
    pub(crate) disks: Disks,
    followers: FollowerHealth,
    reported: plausibility::Reported,
    shutdown: ShutdownState,
    succession: Succession,
}

impl Member {
    pub(crate) fn new(config: &Config, group: Group) -> Self {
        Self {
            group,
            candidates: Candidates::default(),
            disks: Disks::new(config.disk_reserve_bytes, &config.directory),
            followers: FollowerHealth::default(),
            reported: plausibility::Reported::new(),
            shutdown: ShutdownState::new(config.raft.election_ticks_min),
            succession: Succession::new(config.is_preferred_leader),
        }
    }

    pub(crate) fn request(&mut self, request: Request, out: &mut Outbox) {
        let Request { connection, tag, caller, operation } = request;
        let to = (connection, tag);
        if let Some(error) = self.group.not_ready_for(&operation) {
            self.group.put_off(connection, &operation);
            return out.answer(to, Reply::Error(error));
        }
        match operation {
            Operation::Read(command) => self.group.queue_read(to, caller, command, None),
            Operation::Reread(read) => self.group.queue_reread(to, caller, *read),
            Operation::Backup(call) => self.group.backup(to, caller, call, out),
            Operation::Members(call) => self.members(to, &call, out),
            Operation::Follow(entries) => {
                let reply = self.group.follow(&entries, self.is_stuck(), out);
                out.answer(to, reply);
            }
            Operation::Write(write) => match self.group.as_read(&write) {
                Some(command) => self.group.queue_read(to, caller, command, None),
                None => self.write(to, caller, write, out),
            },
            Operation::InSession(cluster, write) => match self.group.foreign(cluster, &write) {
                Some(reply) => out.answer(to, reply),
                None => self.write(to, caller, write, out),
            },
        }
    }

    fn write(&mut self, to: (ConnectionId, u64), caller: Caller, mut write: LoggedWrite, out: &mut Outbox) {
        let caller = self.group.machine.for_log(caller);
        let refusal = self.group.admit(&write).err().or_else(|| self.refusal(&write));
        match refusal {
            None => self.group.queue_write(to, &caller, &mut write),
            Some(reply) => out.answer(to, reply),
        }
    }

    pub(crate) fn tick(&mut self, out: &mut Outbox) {
        sabotage!(tick(self, out));
        self.group.tick(self.disks.left_behind(), out);
        self.tick_members();
        self.tick_disks(out);
        self.tick_succession(out);
        self.group.tick_log(out);
    }

    pub(crate) fn link_up(&mut self, node: NodeId, out: &mut Outbox) {
        self.shutdown.unreachable.remove(&node);
        self.group.link_up(node, out);
    }

    pub(crate) fn link_down(&mut self, node: NodeId, out: &mut Outbox) {
        self.shutdown.unreachable.insert(node);
        self.group.step(Input::Unreachable { node }, out);
    }

    pub(crate) fn receive(&mut self, from: NodeId, message: PeerMessage, out: &mut Outbox) {
        if let PeerMessage::Service(ServiceMessage::FetchSnapshot { offset: 0, .. }) = message {
            // Record the download of the snapshot already now, because the follower may have to wait for the
            // first piece until the file is written and verified.
            self.followers.sent.insert(from, (0, self.group.data_bytes()));
        }
        if let PeerMessage::Service(ServiceMessage::DiskRoom(room)) = message {
            self.disk_told(from, room);
        } else {
            self.group.receive(from, message, out);
        }
    }

    pub(crate) fn snapshot_news(&mut self, news: SnapshotNews, out: &mut Outbox) {
        if let SnapshotNews::Read { to, offset, piece, .. } = &news
            && !self.group.is_in_doubt()
        {
            let (total, bytes) = piece.as_ref().map_or((0, 0), |(total, bytes)| (*total, bytes.len()));
            self.followers.sent.insert(*to, (offset + bytes as u64, total));
        }
        self.group.snapshot_news(news, out);
    }

    /// Called at the end of each step.
    pub(crate) fn flush(&mut self, programs: &Programs, out: &mut Outbox) {
        self.group.catch_up(programs, out);
        if self.group.has_old_level() {
            let may_lead = !self.is_disk_short(out.id) && !self.group.is_in_doubt();
            self.group.raise_level(programs, may_lead, out);
        }
        let shortage = self.disk_shortage();
        self.group.serve(self.is_stuck(), shortage.as_ref(), out);
        self.continue_shutdown(out);
        self.group.hand_out(out);
    }
}
