//! Reads entries from the disk if they are no longer in memory: for a follower, for the archiver, and for
//! this server's state machine, after a start or when it is far behind.
//!
//! If the disk has damaged an entry that this server has applied, the log is given up to that point, and a
//! new snapshot replaces it. If the entry is not applied yet, the server cannot continue.

use quorate_raft::{Entry, Input, Load, Position};

use super::Group;
use crate::event::{ConnectionId, Outbox};
use crate::status::LogDamage;
use crate::transfer::SnapshotJob;

impl Group {
    /// Starts a read. `archiver` is the client that waits for the entries, if consensus has not asked for
    /// them.
    pub(super) fn read_log(load: Load, archiver: Option<(ConnectionId, u64)>, out: &mut Outbox) {
        out.actions.snapshot_jobs.push(SnapshotJob::ReadLog { load, archiver });
    }

    /// Handles the result of a read.
    pub(super) fn log_read(
        &mut self,
        load: Load,
        archiver: Option<(ConnectionId, u64)>,
        read: Result<Vec<Entry>, LogDamage>,
        out: &mut Outbox,
    ) {
        let entries = match read.map(|entries| self.node.verified(&load, entries)) {
            Ok(entries) if !entries.is_empty() => entries,
            // The entry was replaced or deleted during the read.
            Ok(_) | Err(_) if !self.is_only_on_disk(load.first) => Vec::new(),
            failed => {
                let other = || LogDamage {
                    file: None,
                    why: format!("the disk has another entry than {}", load.first),
                };
                self.log_damaged(load.first, failed.err().unwrap_or_else(other), out);
                Vec::new()
            }
        };
        match archiver {
            Some(to) => self.log_piece_read(to, &entries, out),
            None => self.step_loaded(load, entries, out),
        }
    }

    fn step_loaded(&mut self, load: Load, entries: Vec<Entry>, out: &mut Outbox) {
        sabotage!(step_loaded(self, load, &entries, out));
        self.step(Input::Loaded { load, entries }, out);
    }

    /// Whether the log contains this entry, and memory does not.
    pub(super) fn is_only_on_disk(&self, position: Position) -> bool {
        let index = position.index;
        index > self.node.start().index
            && index <= self.node.base().index
            && self.node.outline().holds(position)
    }

    pub(super) fn log_damaged(&mut self, position: Position, damage: LogDamage, out: &mut Outbox) {
        let (applied, why) = (self.node.applied(), &damage.why);
        if position.index > applied {
            out.actions.halt = Some(format!(
                "log entry {position} is not applied yet, and is unreadable: {why}. Check the disk, and start this \
                 server again"
            ));
            return;
        }
        out.warn(format!("{why}. This server still has the data in memory and writes a new snapshot"));
        self.log_damage = Some((applied, damage));
        sabotage!(give_up_log());
        self.step(Input::Unreadable { through: applied.min(self.node.base().index) }, out);
    }

    /// Requests a snapshot while none covers the damaged part of the log. Followers may wait for it, and the
    /// damaged file cannot be deleted before.
    pub(super) fn snapshot_after_damage(&mut self) {
        sabotage!(snapshot_after_damage());
        let is_needed = self.log_damage.as_ref().is_some_and(|(end, _)| self.node.snapshot().index < *end);
        if is_needed && self.transfers.may_take_for_laggard(self.uptime_ms) {
            self.transfers.ask();
        }
    }

    /// The latest damage that this process has found in its log.
    pub(crate) fn log_damage(&self) -> Option<&LogDamage> {
        self.log_damage.as_ref().map(|(_, damage)| damage)
    }
}
