//! Faults that a cluster survives if they hit fewer than half of the servers: lost data directories, bit rot,
//! servers that never return. Also failing syncs, after which a process must stop, and full disks, on which a
//! process must continue.

use std::collections::BTreeSet;

use quorate_storage::identity::IDENTITY_FILE;
use quorate_storage::known_boots::BOOTS_FILE;
use quorate_storage::{Incarnation, KnownBoots, LogOffset, SimDisk};

use crate::invariants::Violation;
use crate::world::faults::Fault;
use crate::world::host::{Amnesia, Host, node_id};
use crate::world::network::HostIndex;
use crate::world::schedule::MS;
use crate::world::{Phase, SimEvent, World};

fn is_complete(name: &str) -> bool {
    name.starts_with("snapshot-") && name.ends_with(".snap")
}

impl World {
    pub(crate) fn living(&self) -> impl Iterator<Item = (HostIndex, &Host)> {
        self.hosts.iter().enumerate().filter(|(_, host)| !host.is_lost)
    }

    /// Whether this server may suffer damage that it cannot recover from. A founding needs all founders, so
    /// it must be over, and the other servers must still have a majority of every membership that can take
    /// effect.
    fn may_be_lost(&self, host: HostIndex) -> bool {
        let founders = &self.hosts[..self.options.nodes as usize];
        let all_took_part = founders.iter().all(|host| host.was_member) && self.is_founded();
        let (_, membership) = self.invariants.members.committed();
        let id = node_id(host);
        let is_itself = !membership.contains(id) || self.has_seat_in(membership, id);
        all_took_part && is_itself && !self.hosts[host].is_hit() && self.members_tolerate(Some(host))
    }

    /// Makes all disks imitate the storage bug of the options, if there is one.
    pub(crate) fn apply_disk_bug(&self) {
        for host in &self.hosts {
            if let Some(bug) = self.options.faults.disk_bug {
                host.disk.put_back(bug);
            }
        }
    }

    pub(crate) fn fail_sync(&mut self, host: HostIndex) {
        if self.hosts[host].process.is_some() {
            self.hosts[host].disk.fail_next_sync();
            self.hosts[host].sync_fails = true;
            self.mark(Some(host), format!("the next sync of n{} fails", host + 1));
        }
    }

    /// Stops a process and schedules its restart. That is necessary after a failed sync, because the content
    /// of the disk is then unknown, and if the disk has too little space for a start.
    pub(crate) fn stop_for_disk(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.crash(host, false);
        let down = if self.phase == Phase::Faulty { self.down_for() } else { 10 * MS };
        self.schedule.after(down, SimEvent::Start { host });
        Ok(())
    }

    /// A member loses its data directory and starts on an empty one.
    pub(crate) fn wipe(&mut self, host: HostIndex) {
        if !self.may_be_lost(host) {
            return;
        }
        self.crash(host, true);
        self.hosts[host].disk = SimDisk::new();
        self.hosts[host].record = None;
        self.apply_disk_bug();
        self.hosts[host].copy = None;
        let incarnation = self.hosts[host].incarnation;
        self.hosts[host].amnesia = Some(Amnesia { nonces: BTreeSet::new(), incarnation });
        self.hosts[host].incarnation = Incarnation::default();
        self.invariants.ledger.wiped(host);
        self.mark(Some(host), format!("n{} loses its data directory", host + 1));
        let down = self.down_for();
        self.schedule.after(down, SimEvent::Start { host });
    }

    /// A member starts on an older copy of its data directory. All other servers must have recorded the boot
    /// (process start) that the copy lacks; otherwise no server could know that the copy is old.
    pub(crate) fn put_back(&mut self, host: HostIndex) {
        let Some(copy) = &self.hosts[host].copy else { return };
        let (id, incarnation, number) = (node_id(host), copy.incarnation, copy.boot_number);
        let has_stored = |other: &Host| {
            let stored = KnownBoots::load(&other.disk.durable_image()).ok();
            stored.and_then(|starts| starts.get(id, incarnation)).is_some_and(|start| start.number >= number)
        };
        let all_know = self.living().filter(|(other, _)| *other != host).all(|(_, other)| has_stored(other));
        if !all_know || !self.may_be_lost(host) {
            return;
        }
        self.crash(host, true);
        let copy = self.hosts[host].copy.take().expect("as above");
        self.hosts[host].disk = copy.disk;
        self.apply_disk_bug();
        self.hosts[host].is_lost = true;
        self.hosts[host].amnesia = Some(Amnesia { nonces: BTreeSet::new(), incarnation });
        self.invariants.ledger.put_back(host, copy.ledger);
        self.mark(Some(host), format!("n{} has an older copy of its data directory", host + 1));
        let down = self.down_for();
        self.schedule.after(down, SimEvent::Start { host });
    }

    /// At the end of the fault phase, crashes the servers that never return.
    pub(crate) fn lose_for_good(&mut self) {
        for _ in 0..self.options.faults.lost {
            let host = self.random.faults.index(self.hosts.len());
            if self.may_be_lost(host) {
                self.crash(host, true);
                // The other servers notice that this server no longer answers.
                self.close_links(host);
                (self.hosts[host].is_lost, self.hosts[host].is_gone) = (true, true);
                self.mark(Some(host), format!("n{} does not come back", host + 1));
            }
        }
    }

    /// Leaves little free space on a disk.
    pub(crate) fn fill_disk(&mut self, host: HostIndex) {
        let room = self.random.faults.between(0, 2 * self.options.host.segment_bytes);
        let Host { disk, is_full, full_times, .. } = &mut self.hosts[host];
        disk.set_capacity_bytes(Some(disk.used_bytes() + room));
        *is_full = true;
        *full_times += 1;
        let time = *full_times;
        let lasts = self.down_for();
        self.mark(Some(host), format!("the disk of n{} has {room} bytes left", host + 1));
        self.schedule.after(lasts, SimEvent::Fault(Fault::FreeDisk { host, time }));
    }

    pub(crate) fn free_disk(&mut self, host: HostIndex, time: u64) {
        if self.hosts[host].full_times == time {
            self.make_room(host);
        }
    }

    pub(crate) fn make_room(&mut self, host: HostIndex) {
        let Host { disk, is_full, .. } = &mut self.hosts[host];
        disk.set_capacity_bytes(None);
        if std::mem::take(is_full) {
            self.mark(Some(host), format!("the disk of n{} has space again", host + 1));
        }
    }

    /// Flips one bit in data that is known to be synced: in the log, a complete snapshot or the identity.
    /// (Damage to the very last write of a log looks like a torn write; the storage documentation states this
    /// limit.)
    pub(crate) fn flip_bit(&mut self, host: HostIndex) {
        if !self.may_be_lost(host) || !self.may_rot_beside_poison(host) {
            return;
        }
        let Host { disk, process, .. } = &self.hosts[host];
        let Some(process) = process else { return };
        let claimed = process.wal.claimed();
        let files = disk.names().into_iter().filter_map(|name| {
            let size = disk.content(&name).map_or(0, |content| content.len() as u64);
            let sound = match LogOffset::segment_of(&name) {
                Some(segment) if segment > claimed.segment => 0,
                Some(segment) if segment == claimed.segment => claimed.offset,
                // Nothing depends on an incomplete file.
                None if name != IDENTITY_FILE && name != BOOTS_FILE && !is_complete(&name) => 0,
                Some(_) | None => size,
            };
            (sound > 0).then_some((name, sound))
        });
        let mut files: Vec<(String, u64)> = files.collect();
        // Prefer snapshots, because they would rarely be hit among the many log segments.
        let prefers_snapshots = self.random.faults.chance(0.5) || self.options.faults.flags.rot_hits_leader;
        if self.options.faults.flags.rot_hits_log {
            files.retain(|(name, _)| LogOffset::segment_of(name).is_some());
            if files.is_empty() {
                return;
            }
        }
        if prefers_snapshots && files.iter().any(|(name, _)| is_complete(name)) {
            files.retain(|(name, _)| is_complete(name));
        }
        let (name, size) = &files[self.random.faults.index(files.len())];
        let (offset, bit) = (self.random.faults.below(*size), self.random.faults.below(8) as u8);
        disk.flip_bit(name, offset, bit);
        self.hosts[host].is_rotten = true;
        self.mark(Some(host), format!("a bit of {name} on n{} flips, in byte {offset}", host + 1));
    }

    /// A server stops by itself. That is correct only if its disk has damaged an entry that it has to apply.
    pub(crate) fn halted(&mut self, host: HostIndex, why: &str) -> Result<(), Violation> {
        if !self.hosts[host].is_rotten || !why.contains("is unreadable") {
            return Err(Violation { invariant: "halt", details: format!("n{}: {why}", host + 1) });
        }
        self.stays_away(host, &why);
        Ok(())
    }

    /// A server has found that its data directory is damaged. It must not start, and the others continue
    /// without it.
    pub(crate) fn stays_away(&mut self, host: HostIndex, why: &dyn std::fmt::Display) {
        self.line(format_args!("n{} does not start: {why}", host + 1));
        self.counts.refusals += 1;
        self.crash(host, false);
        (self.hosts[host].is_lost, self.hosts[host].is_gone) = (true, true);
    }
}
