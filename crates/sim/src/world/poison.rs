//! Simulates writes that crash or block the servers that run them, as a command with a bug does. Like a real
//! process, a simulated process leaves a `ProcessRecord` behind, which tells the next process which write was
//! running. Some crashes come so quickly that the record does not name the write yet.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use quorate_raft::{Entry, Index, Payload, Position};
use quorate_replica::Event;
use quorate_replica::machine::entry;
use quorate_replica::replica::{Actions, Config};
use quorate_replica::write_marks::WriteMarks;
use quorate_storage::{DataDirectory, Past, ProcessRecord, QuarantinedWrites, WritePlace};
use serde::{Deserialize, Serialize};

use crate::invariants::Violation;
use crate::world::host::Host;
use crate::world::network::HostIndex;
use crate::world::schedule::MS;
use crate::world::{Phase, ProcessEvent, SimEvent, World};

/// Which writes crash servers (*poison writes*): the first or second write of some log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Poison {
    /// The index of the first entry that may have a poison write. `to` is the index of the last such entry.
    pub from: u64,
    pub to: u64,
    /// The distance between two entries with a poison write.
    pub every: u64,
    /// The write never ends, so the watchdog ends the process. Otherwise, it panics or runs out of memory.
    pub blocks: bool,
    /// Servers with this node id or a higher one have enough memory for the write, and survive it.
    pub spares_from: u64,
}

thread_local! {
    /// The poison of the current run, for checks that compare logs.
    static POISON: Cell<Option<Poison>> = const { Cell::new(None) };
}

impl Poison {
    pub(crate) fn begin(poison: Option<Self>) {
        POISON.set(poison);
    }

    /// Whether this server survives the poison writes.
    fn spares(self, host: HostIndex) -> bool {
        host as u64 + 1 >= self.spares_from
    }

    fn place_in(self, index: Index) -> Option<WritePlace> {
        let is_hit =
            (self.from..=self.to).contains(&index.0) && (index.0 - self.from).is_multiple_of(self.every);
        is_hit.then_some(WritePlace { index, ordinal: 1 + u32::from(index.0.is_multiple_of(3)) })
    }
}

/// The place of the poison write in the entry at `index`, if that entry can have a poison write.
pub(crate) fn place_in(index: Index) -> Option<WritePlace> {
    POISON.get()?.place_in(index)
}

/// The entry as it is after its poison write was skipped. A log may contain the entry in either form.
pub(crate) fn without_poison(entry: &Entry) -> Option<Entry> {
    let (place, Payload::Data(payload)) = (place_in(entry.position.index)?, &entry.payload) else {
        return None;
    };
    Some(Entry { position: entry.position, payload: Payload::Data(entry::without(payload, [place])) })
}

/// Notes the first poison write that the process runs. The process crashes in that write.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    poison: Option<Poison>,
    ended: (AtomicU64, AtomicU32),
}

impl WriteMarks for Marks {
    fn applies(&self, _: Position, _: bool) {}

    fn runs(&self, place: WritePlace) {
        let is_hit = self.poison.and_then(|poison| poison.place_in(place.index)) == Some(place);
        if is_hit && self.ended().is_none() {
            self.ended.0.store(place.index.0, Ordering::Relaxed);
            self.ended.1.store(place.ordinal, Ordering::Relaxed);
        }
    }

    fn has_run(&self) {}
}

impl Marks {
    fn ended(&self) -> Option<WritePlace> {
        let place = WritePlace {
            index: Index(self.ended.0.load(Ordering::Relaxed)),
            ordinal: self.ended.1.load(Ordering::Relaxed),
        };
        (place.ordinal > 0).then_some(place)
    }
}

/// The state from which a process writes its `ProcessRecord`.
#[derive(Debug)]
pub(crate) struct Life {
    marks: Arc<Marks>,
    past: Past,
    is_current: bool,
    /// The process is blocked in a write, and waits for the watchdog.
    pub(crate) is_blocked: bool,
    /// The list of quarantined writes that is about to be stored.
    pub(crate) storing_held: Option<QuarantinedWrites>,
    /// The actions of a step whose long write is still running.
    pub(crate) finished: Option<Box<Actions>>,
}

impl Life {
    fn seen(&self, applied: Index) -> Option<Index> {
        if self.is_current { Some(applied) } else { self.past.seen.map(|index| index.max(applied)) }
    }
}

impl World {
    /// Begins the record of a process.
    pub(crate) fn begin_life(
        &mut self,
        host: HostIndex,
        config: &mut Config,
        directory: &DataDirectory,
    ) -> Life {
        let poison = self.options.faults.flags.poison.filter(|poison| !poison.spares(host));
        let (host, identity) = (&mut self.hosts[host], &directory.identity);
        host.asleep_until = 0;
        let machine_start = host.machine_starts.into();
        let (record, mut past) =
            ProcessRecord::next(host.record.as_ref(), machine_start, identity.boot_number);
        if identity.cluster().is_none() {
            past.seen = Some(Index::ZERO);
        }
        host.record = Some(record);
        let marks = Arc::new(Marks { poison, ..Marks::default() });
        (config.held, config.past, config.marks) = (directory.held.clone(), past, Arc::clone(&marks) as _);
        Life { marks, past, is_current: false, is_blocked: false, storing_held: None, finished: None }
    }

    /// Runs after a step, before its effects are visible. Returns whether the process has crashed in the
    /// step.
    pub(crate) fn settle_life(&mut self, host: HostIndex) -> bool {
        let Host { process: Some(process), record: Some(record), .. } = &mut self.hosts[host] else {
            return false;
        };
        let life = &mut process.lives;
        if life.marks.ended().is_some() {
            life.is_blocked = true;
            self.invariants.steady.disturbed();
            let blocks = self.options.faults.flags.poison.is_some_and(|poison| poison.blocks);
            let lasts = if blocks { self.random.faults.between(100, 1_500) * MS } else { 0 };
            self.schedule_in_process(host, lasts, ProcessEvent::Watchdog);
            return true;
        }
        let Some(machine) = process.replica.machine() else { return false };
        life.is_current |= process.replica.is_current();
        if life.past.is_careful {
            record.running = None;
            record.suspect = record.suspect.filter(|(place, _)| place.index > machine.applied());
            record.seen = if life.is_current { None } else { life.seen(machine.applied()) };
            life.past.is_careful = !life.is_current;
        }
        false
    }

    /// Handles a crash in a write: updates the process record, and schedules a restart.
    pub(crate) fn ended_in_write(&mut self, host: HostIndex) -> Result<(), Violation> {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let place = process.lives.marks.ended().expect("a write has crashed it");
        let seen = process.lives.seen(place.index.previous());
        let past = process.lives.past;
        let record = self.hosts[host].record.as_mut().expect("each process has one");
        let is_quick = past.is_careful && place.index.0 % 4 < 2;
        let recorded = if is_quick { past.recorded(place) } else { place };
        (record.running, record.seen) = (Some(recorded), seen);
        // A process that panics can still write. A process without memory cannot, but the watchdog has noted
        // the write before.
        record.is_last_act = !is_quick && place.index.0.is_multiple_of(2);
        self.line(format_args!("n{} crashes in write {} of entry {}", host + 1, place.ordinal, place.index));
        self.crash(host, false);
        let down = self.random.faults.between(10, 200) * MS;
        self.schedule.after(down, SimEvent::Start { host });
        Ok(())
    }

    /// In a run with poison writes, bits flip only on a server that has stopped at such a write. An earlier
    /// flip would show at the restart after the write, and only keep the server away. Servers that survive
    /// the write get no flip, because without them the others must wait for the operator.
    pub(crate) fn may_rot_beside_poison(&self, host: HostIndex) -> bool {
        self.options.faults.flags.poison.is_none_or(|it| !it.spares(host) && self.held_write(host).is_some())
    }

    /// The write at which this server has stopped.
    fn held_write(&self, host: HostIndex) -> Option<WritePlace> {
        self.hosts[host].process.as_ref()?.replica.held_write()
    }

    /// Whether this server has stopped at this write without knowing whether an earlier process has run it.
    fn cannot_promise(&self, host: HostIndex, place: WritePlace) -> bool {
        self.held_write(host) == Some(place)
            && QuarantinedWrites::load(&self.hosts[host].disk)
                .is_ok_and(|writes| writes.promised.get(&place) == Some(&false))
    }

    /// Acts as the operator when the servers cannot agree to skip a poison write, because one of them is
    /// gone, or cannot tell whether it has run the write. If no server can run the write, skipping it is
    /// safe, so the operator sends `quorate skip` to one server.
    pub(crate) fn decide_to_skip(&mut self, host: HostIndex) {
        let Some(poison) = self.options.faults.flags.poison else { return };
        let Some(place) = self.held_write(host).filter(|_| self.phase != Phase::Faulty) else { return };
        // A server that has promised not to run the write stays stopped for good only if another server is
        // lost, or cannot promise. Otherwise, the servers must agree without the operator.
        let prevents_verdict =
            |other: HostIndex| self.hosts[other].is_lost || self.cannot_promise(other, place);
        let stays_stopped =
            |other| self.held_write(other) == Some(place) && (0..self.hosts.len()).any(prevents_verdict);
        if (0..self.hosts.len()).any(|other| poison.spares(other) && !stays_stopped(other)) {
            return;
        }
        let told = self.operator.skipped_on.entry(place).or_insert(host);
        if self.hosts[*told].is_lost {
            *told = host;
        }
        if *told == host {
            self.line(format_args!("the operator lets n{} skip a write of entry {}", host + 1, place.index));
            self.give(host, Event::SkipWrite(place));
        }
    }

    /// Writes the final record of a process that shuts down cleanly.
    pub(crate) fn finish_life(&mut self, host: HostIndex) {
        let Some(process) = &self.hosts[host].process else { return };
        let Some(machine) = process.replica.machine() else { return };
        let seen = process.lives.seen(machine.applied());
        let record = self.hosts[host].record.as_mut().expect("each process has one");
        (record.running, record.suspect, record.seen, record.is_last_act) = (None, None, seen, true);
    }
}
