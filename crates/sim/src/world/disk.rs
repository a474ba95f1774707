//! The disk of a server. All waiting writes are appended and synced together, and messages that depend on a
//! write are sent only after its sync. A crash can happen before, during and after each operation.

use std::fmt;

use quorate_replica::disk_queue::NoRoom;
use quorate_replica::replica::{DiskSpace, DiskWrite, Event};
use quorate_storage::{Disk, WriteError, identity, reinit};

use crate::invariants::Violation;
use crate::report::trace_format::WriteText;
use crate::world::host::Host;
use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros};
use crate::world::{ProcessEvent, SimEvent, World};

/// How long a write without disk space waits before the next attempt.
const RETRY_MS: u64 = 100;
/// How long a disk must be idle before the log gets a record that marks its end as synced.
const IDLE_MS: u64 = 10;

impl World {
    pub(crate) fn sync_delay(&mut self, host: HostIndex) -> Micros {
        let options = &self.options.host;
        let is_slow = self.now() < self.hosts[host].slow_until || self.random.disks.chance(options.slow_sync);
        if is_slow {
            return options.sync_slow;
        }
        self.random.disks.between(options.sync_min, options.sync_max)
    }

    pub(crate) fn queue_writes(&mut self, host: HostIndex, writes: Vec<DiskWrite>) -> Result<(), Violation> {
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        writes.into_iter().for_each(|write| process.queue.push(write));
        self.disk_turn(host)
    }

    /// If the disk is idle, starts all waiting writes.
    fn disk_turn(&mut self, host: HostIndex) -> Result<(), Violation> {
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        if !process.syncing.is_empty() || process.queue.is_empty() {
            return Ok(());
        }
        match process.queue.append(&mut process.wal) {
            Ok(appended) => process.syncing = appended,
            Err(error) => return self.disk_failed(host, &error),
        }
        process.disk_turns += 1;
        if let Some(NoRoom { needed, free }) = process.queue.no_room() {
            self.counts.held += 1;
            self.line(format_args!("n{} ⇓ no space for {needed} bytes, {free} free", host + 1));
            self.retry_writes_later(host);
        }
        if self.hosts[host].process.as_ref().is_none_or(|process| process.syncing.is_empty()) {
            return self.compact(host);
        }
        if self.trace.has_all() {
            let process = self.hosts[host].process.as_ref().expect("checked above");
            let writes = write_texts(&process.syncing);
            self.line(format_args!("n{} ⇓ {writes}", host + 1));
        }
        let delay = self.sync_delay(host);
        self.schedule_in_process(host, delay, ProcessEvent::Synced);
        Ok(())
    }

    /// Schedules another attempt for the writes that found no disk space.
    fn retry_writes_later(&mut self, host: HostIndex) {
        let Some(process) = self.hosts[host].process.as_mut() else { return };
        if !std::mem::replace(&mut process.is_retrying, true) {
            self.schedule_in_process(host, RETRY_MS * MS, ProcessEvent::RetryWrites);
        }
    }

    pub(crate) fn retry_writes(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.draw_crash_at_an_operation(host);
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        process.is_retrying = false;
        self.disk_turn(host)
    }

    /// Reports the free disk space to the replica while the disk is full or writes wait for space, and once
    /// more after that. A real server reports it all the time.
    pub(crate) fn look_at_room(&mut self, host: HostIndex) {
        let Host { process: Some(process), disk, is_full, .. } = &mut self.hosts[host] else { return };
        let Ok(free_bytes) = disk.free_bytes() else { return };
        let (held_bytes, is_held) = (process.queue.held_bytes(), process.queue.no_room().is_some());
        let is_short = *is_full || is_held;
        if !std::mem::replace(&mut process.is_told_of_room, is_short) && !is_short {
            return;
        }
        self.give(host, Event::DiskSpace(DiskSpace { free_bytes, held_bytes, is_held }));
    }

    pub(crate) fn synced(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.draw_crash_at_an_operation(host);
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        if let Err(error) = process.wal.sync() {
            return self.disk_failed(host, &error);
        }
        let writes = std::mem::take(&mut process.syncing);
        process.disk_turns += 1;
        let turn = process.disk_turns;
        let last = writes.last().map(|write| write.write);
        last.into_iter().for_each(|last| self.invariants.synced(host, last));
        if self.crash_here() {
            return self.crash_at_effect(host);
        }
        self.compact(host)?;
        if self.trace.is_on() {
            self.line(format_args!("n{} ⇩ {}", host + 1, write_texts(&writes)));
        }
        for write in writes {
            self.send_all(host, write.send_after)?;
        }
        if let Some(last) = last {
            self.give(host, Event::Persisted(last));
        }
        self.schedule_in_process(host, IDLE_MS * MS, ProcessEvent::Idle { turn });
        self.disk_turn(host)
    }

    pub(crate) fn idle(&mut self, host: HostIndex, turn: u64) -> Result<(), Violation> {
        let prepares = self.options.host.prepares_segments;
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        if process.disk_turns != turn || !process.syncing.is_empty() {
            return Ok(());
        }
        let mut done = process.wal.mark_synced();
        if prepares {
            done = done.and_then(|()| match process.wal.prepare_next() {
                Err(WriteError::Full { .. }) => Ok(()),
                other => other,
            });
        }
        done.or_else(|error| self.disk_failed(host, &error))
    }

    pub(crate) fn identity_due(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.draw_crash_at_an_operation(host);
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        let Some(identity) = process.storing.take() else { return Ok(()) };
        if let Err(error) = identity::store(&self.hosts[host].disk, &identity) {
            if error.is_full() {
                self.hosts[host].process.as_mut().expect("as above").storing = Some(identity);
                self.schedule_in_process(host, RETRY_MS * MS, ProcessEvent::IdentityDue);
                return Ok(());
            }
            return self.disk_failed(host, &error);
        }
        self.line(format_args!("n{} ⇩ identity", host + 1));
        self.give(host, Event::IdentityStored);
        Ok(())
    }

    pub(crate) fn boots_due(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.draw_crash_at_an_operation(host);
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        let Some(starts) = process.storing_boots.take() else { return Ok(()) };
        if let Err(error) = starts.store(&self.hosts[host].disk) {
            if error.is_full() {
                self.hosts[host].process.as_mut().expect("as above").storing_boots = Some(starts);
                self.schedule_in_process(host, RETRY_MS * MS, ProcessEvent::BootsDue);
                return Ok(());
            }
            return self.disk_failed(host, &error);
        }
        if self.trace.has_all() {
            self.line(format_args!("n{} ⇩ boots", host + 1));
        }
        self.give(host, Event::BootsStored);
        Ok(())
    }

    pub(crate) fn held_due(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.draw_crash_at_an_operation(host);
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        let Some(held) = process.lives.storing_held.take() else { return Ok(()) };
        if let Err(error) = held.store(&self.hosts[host].disk) {
            if error.is_full() {
                self.hosts[host].process.as_mut().expect("as above").lives.storing_held = Some(held);
                self.schedule_in_process(host, RETRY_MS * MS, ProcessEvent::HeldDue);
                return Ok(());
            }
            return self.disk_failed(host, &error);
        }
        self.line(format_args!("n{} ⇩ {held:?}", host + 1));
        self.give(host, Event::HeldStored);
        Ok(())
    }

    /// Reinitializes the data directory, and restarts the process. The server returns as a new member.
    pub(crate) fn reinit_due(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.draw_crash_at_an_operation(host);
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        let Some(identity) = process.beginning.take() else { return Ok(()) };
        if let Err(error) = reinit::request(&self.hosts[host].disk, &identity) {
            if error.is_full() {
                self.hosts[host].process.as_mut().expect("as above").beginning = Some(identity);
                self.schedule_in_process(host, RETRY_MS * MS, ProcessEvent::ReinitDue);
                return Ok(());
            }
            return self.disk_failed(host, &error);
        }
        self.line(format_args!("n{} ⇩ the data directory starts over", host + 1));
        self.crash(host, false);
        self.hosts[host].record = None;
        self.invariants.ledger.wiped(host);
        self.schedule.after(10 * MS, SimEvent::Start { host });
        Ok(())
    }

    /// A disk error is expected if the run caused it. Otherwise it is a bug of the code under test.
    pub(crate) fn disk_failed(&mut self, host: HostIndex, error: &dyn fmt::Display) -> Result<(), Violation> {
        if self.hosts[host].disk.is_crashed() {
            return self.crash_at_effect(host);
        }
        // A running process continues on a full disk; a starting process may need space.
        let Host { sync_fails, is_full, process, .. } = &self.hosts[host];
        if *sync_fails || *is_full && process.is_none() {
            return self.stop_for_disk(host);
        }
        Err(Violation { invariant: "disk", details: format!("n{}: {error}", host + 1) })
    }

    /// Decides at random whether a crash interrupts one of the next six disk operations.
    pub(crate) fn draw_crash_at_an_operation(&mut self, host: HostIndex) {
        if self.crash_here() {
            let disk = &self.hosts[host].disk;
            let operation = disk.operations() + self.random.disks.between(1, 6);
            disk.crash_at(operation, self.random.disks.draw());
        }
    }

    /// Whether a crash happens at this point.
    pub(crate) fn crash_here(&mut self) -> bool {
        let probability = self.options.host.crash_at_effect;
        self.random.disks.chance(probability)
    }

    pub(crate) fn crash_at_effect(&mut self, host: HostIndex) -> Result<(), Violation> {
        let power = self.random.disks.chance(self.options.host.crash_is_power);
        self.crash(host, power);
        let down = self.down_for();
        self.schedule.after(down, SimEvent::Start { host });
        Ok(())
    }
}

fn write_texts(writes: &[DiskWrite]) -> String {
    writes.iter().map(|write| WriteText(write).to_string()).collect::<Vec<_>>().join(", ")
}
