//! Runs a replica on a simulated server: starts it, gives it all waiting events in one step, and executes the
//! actions that it returns. A crash can happen between any two actions. In the real server, this is the work
//! of the main loop (crate `server`).

use std::sync::Arc;

use bytes::BytesMut;
use quorate_frontend::Input;
use quorate_keyspace::Published;
use quorate_raft::Role;
use quorate_raft::sabotage::correctly;
use quorate_replica::Machine;
use quorate_replica::command::Reply;
use quorate_replica::event::{ChangedKey, Heard};
use quorate_replica::replica::{
    Actions, Answer, Event, Notice, OwnLimit, PeerReport, Replica, Request, TICK_MS,
};
use quorate_replica::sabotage::{take_read_work, take_scripts};
use quorate_replica::transfer::snapshot_worker;
use quorate_replica::wire::{self, IdentityMessage, PeerEnvelope, PeerMessage};
use quorate_storage::identity::IDENTITY_FILE;
use quorate_storage::{DataDirectory, Identity, Incarnation, KnownBoots, QuarantinedWrites, SnapshotReader};

use crate::checks::old_versions::OldVersions;
use crate::invariants::{Invariants, Violation, answered};
use crate::report::timeline::Kind;
use crate::report::trace_format::PeerText;
use crate::run::options::SLOW_WAKE_MAX;
use crate::world::client_links::Received;
use crate::world::host::{DirectoryCopy, Host, Process, host_of, node_id};
use crate::world::network::{Flight, HostIndex};
use crate::world::outside::{Outgoing, SPLITTER};
use crate::world::schedule::{MS, Micros};
use crate::world::slow_links::LARGE_WRITER;
use crate::world::{ProcessEvent, SimEvent, World};

/// The most requests in one step. Further requests wait for the next step, in which the replica may have no
/// room for them.
const REQUESTS_A_STEP: usize = 256;

/// Ticks between two checks of the free disk space.
const LOOK_TICKS: u64 = 25;

/// Ticks between two reports of a server about itself.
const REPORT_TICKS: u64 = 100;

/// What the frontend is told after a step: news from other servers, published messages, answers, and the keys
/// that have changed.
type Told = (Vec<Heard>, Published, Vec<Answer>, Option<Vec<ChangedKey>>);

/// The number of groups of actions in one step (sends, writes and replies). The groups may run in any order.
const PARTS: usize = 3;

impl World {
    pub(crate) fn start(&mut self, host: HostIndex) -> Result<(), Violation> {
        if self.hosts[host].process.is_some() || self.hosts[host].is_gone {
            return Ok(());
        }
        self.draw_crash_at_an_operation(host);
        let config = self.directory_config(host);
        let mut machine = None;
        let mut load = |reader: &mut SnapshotReader<'_>| {
            machine = Some(snapshot_worker::restore(reader)?);
            Ok(())
        };
        let disk = Arc::new(self.hosts[host].disk.clone());
        let identity_before = self.hosts[host].disk.content(IDENTITY_FILE);
        let directory = match DataDirectory::open_loading(disk, &config, &mut load, &mut |_, _| {}) {
            Ok(directory) => directory,
            Err(error) if self.hosts[host].is_rotten && error.is_refusal() => {
                self.stays_away(host, &error);
                return Ok(());
            }
            Err(error) => return self.disk_failed(host, &error),
        };
        self.opened(host, directory.identity.incarnation);
        self.check_recovery(host, &directory)?;
        self.line(format_args!(
            "n{} starts  last={} term={} ({:?})",
            host + 1,
            directory.wal.last(),
            directory.restored.hard_state.term,
            directory.wal.outcome(),
        ));
        let now = self.hosts[host].clock.read(self.now());
        let mut config = self.config(host);
        let lives = self.begin_life(host, &mut config, &directory);
        self.keep_copy(host, &directory.identity, identity_before);
        let DataDirectory { identity, boots: starts, held: _, wal, restored, snapshot: _, lock } = directory;
        let snapshots = self.snapshot_worker(host, wal.reader());
        let (replica, actions) = Replica::new(config, identity, starts, restored, machine, now);
        let process = Process {
            replica,
            wal,
            lock,
            inbox: Vec::new(),
            backlog: Default::default(),
            is_waking: false,
            is_leaving: false,
            queue: Default::default(),
            is_retrying: false,
            is_told_of_room: false,
            syncing: Vec::new(),
            ticks: 0,
            disk_turns: 0,
            snapshots,
            is_snapshot_work_scheduled: false,
            old_versions: OldVersions::None,
            storing: None,
            storing_boots: None,
            heard: None,
            beginning: None,
            named: Default::default(),
            accepted: Default::default(),
            client_side: Default::default(),
            neighbours: Default::default(),
            lives,
        };
        self.launch(host, process, actions)
    }

    /// Lets a new process run. `actions` are the first ones of its replica.
    fn launch(&mut self, host: HostIndex, process: Process, actions: Actions) -> Result<(), Violation> {
        self.hosts[host].life += 1;
        self.hosts[host].process = Some(process);
        self.timeline.end(Kind::Down, Some(host), self.schedule.now());
        self.shown[host] = None;
        self.schedule_in_process(host, 0, ProcessEvent::Tick);
        (0..self.hosts.len()).filter(|peer| *peer != host).for_each(|peer| self.announce_link(host, peer));
        self.may_crash_again(host);
        self.perform(host, actions)
    }

    fn opened(&mut self, host: HostIndex, incarnation: Incarnation) {
        if self.hosts[host].opened(incarnation) {
            self.invariants.ledger.wiped(host);
        }
    }

    /// Keeps a copy of the directory as it was before this boot was recorded.
    fn keep_copy(&mut self, host: HostIndex, identity: &Identity, before: Option<Vec<u8>>) {
        let Host { disk, copy, is_rotten, is_lost, .. } = &mut self.hosts[host];
        *copy = None;
        if before.is_none() || *is_rotten || *is_lost || identity.cluster().is_none() {
            return;
        }
        let image = disk.durable_image();
        image.plant(IDENTITY_FILE, before);
        let ledger = self.invariants.ledger.host(host).clone();
        let (incarnation, boot_number) = (identity.incarnation, identity.boot_number);
        *copy = Some(DirectoryCopy { disk: image, ledger, incarnation, boot_number });
    }

    /// Schedules an event in the current process of a server.
    pub(crate) fn schedule_in_process(&mut self, host: HostIndex, delay: u64, what: ProcessEvent) {
        let life = self.hosts[host].life;
        self.schedule.after(delay, SimEvent::Process { host, life, what });
    }

    /// A message arrives from another server.
    pub(crate) fn arrival(&mut self, flight: &Flight) -> Result<(), Violation> {
        let Flight { from, to, .. } = *flight;
        if !self.network.arrives(flight) || self.hosts[to].process.is_none() {
            return Ok(());
        }
        match wire::decode(&flight.bytes) {
            Ok(envelope) if flight.is_corrupted => {
                let details = format!("n{} accepted a corrupted message as {envelope:?}", to + 1);
                Err(Violation { invariant: "wire checksum", details })
            }
            Ok(envelope) => {
                let text = PeerText(&envelope.message);
                if self.trace.has_all() || self.trace.is_on() && !text.is_routine() {
                    self.line(format_args!("n{} ← n{} {text}", to + 1, from + 1));
                }
                self.give(to, Event::Peer(envelope));
                Ok(())
            }
            Err(_) if flight.is_corrupted => {
                // Like the real server: count and drop the message, and close the connection.
                self.counts.garbage += 1;
                self.network.reset(from, to);
                self.link_down(from, to);
                self.announce_link(from, to);
                Ok(())
            }
            Err(malformed) => {
                let details =
                    format!("n{} could not read a message from n{}: {malformed:?}", to + 1, from + 1);
                Err(Violation { invariant: "wire round trip", details })
            }
        }
    }

    /// How late the ticks of this server are.
    pub(crate) fn tick_delay(&self, host: HostIndex) -> Micros {
        let is_leader = self.shown[host].is_some_and(|view| view.role == Role::Leader);
        if is_leader { self.options.host.leader_tick_delay } else { 0 }
    }

    pub(crate) fn ticks(&mut self, host: HostIndex) -> Result<(), Violation> {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        process.ticks += 1;
        if self.options.workload.neighbours {
            process.restart_time_limits_before_turns();
        }
        for (connection, accepted) in &process.accepted {
            answered::check(host, process.ticks, (*connection, accepted), &self.options.faults.flags)?;
        }
        let ticks = process.ticks;
        self.give(host, Event::Tick);
        if self.tick_delay(host) >= TICK_MS * MS {
            self.give(host, Event::TicksMissed);
        }
        if ticks % LOOK_TICKS == 0 {
            self.look_at_room(host);
        }
        if ticks % REPORT_TICKS == 0 {
            self.report(host);
            self.decide_to_skip(host);
        }
        Ok(())
    }

    /// Sends this server's report about itself to the other servers.
    fn report(&mut self, host: HostIndex) {
        let now = self.schedule.now();
        let others: Vec<HostIndex> = (0..self.hosts.len()).filter(|other| *other != host).collect();
        let runs =
            |other: HostIndex| self.hosts[other].process.is_some() && self.hosts[other].asleep_until <= now;
        let running: Vec<HostIndex> = others.iter().copied().filter(|other| runs(*other)).collect();
        let mut reached = running.clone();
        reached.retain(|other| self.network.is_open(host, *other) && self.network.is_open(*other, host));
        let process = self.hosts[host].process.as_ref();
        let has_caught_up = process.is_some_and(|process| process.replica.status().replay_percent.is_none());
        let is_starting = process.is_some_and(|process| !process.replica.has_caught_up());
        let applied = process.and_then(|it| it.replica.machine()).map(Machine::applied).unwrap_or_default();
        let memory_left_bytes = self.hosts[host].memory_left_bytes;
        if memory_left_bytes.is_some() {
            self.give(host, Event::MemoryLeft(memory_left_bytes));
        }
        let report = PeerReport {
            node: node_id(host),
            memory_limit: OwnLimit::fixed(self.hosts[host].memory_bytes_max),
            memory_left_bytes,
            has_caught_up,
            is_starting,
            applied,
            has_slow_disk: now < self.hosts[host].slow_until,
            is_preferred_leader: self.options.faults.flags.is_preferred_leader(host),
            reaches: reached.into_iter().map(node_id).collect(),
        };
        for other in running {
            if self.network.is_open(host, other)
                && let Some(process) = &mut self.hosts[other].process
            {
                process.neighbours.reported_ticks.insert(host, process.ticks);
                self.give(other, Event::Reported(report.clone()));
            }
        }
    }

    /// Gives an event to a replica. It is processed a little later, together with everything that arrives
    /// until then.
    pub(crate) fn give(&mut self, host: HostIndex, event: Event) {
        if let Some(process) = &mut self.hosts[host].process {
            process.inbox.push(event);
            self.wake_soon(host);
        }
    }

    pub(crate) fn give_request(&mut self, host: HostIndex, request: Request) {
        if let Some(process) = &mut self.hosts[host].process {
            process.backlog.push_back(request);
            self.wake_soon(host);
        }
    }

    fn wake_soon(&mut self, host: HostIndex) {
        let Some(process) = &mut self.hosts[host].process else { return };
        if !process.is_waking {
            process.is_waking = true;
            let is_slow = self.schedule.now() < self.hosts[host].slow_steps_until;
            let longest = if is_slow { SLOW_WAKE_MAX } else { self.options.host.wake_max };
            let delay = self.random.hosts.between(self.options.host.wake_min, longest);
            self.schedule_in_process(host, delay, ProcessEvent::Wake);
        }
    }

    /// Runs one step of the replica with the waiting events and requests.
    pub(crate) fn wake(&mut self, host: HostIndex) -> Result<(), Violation> {
        let now = self.hosts[host].clock.read(self.schedule.now());
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        self.invariants.replicated_time.shown(host, now.wall_ms, self.schedule.now());
        process.is_waking = false;
        let mut events = std::mem::take(&mut process.inbox);
        if process.replica.has_room() {
            let taken = process.backlog.len().min(REQUESTS_A_STEP);
            let asked = process.backlog.drain(..taken).map(Event::Request);
            if self.random.hosts.chance(self.options.faults.clients_first) {
                events.splice(0..0, asked);
            } else {
                events.extend(asked);
            }
        }
        let more = !process.backlog.is_empty() && process.replica.has_room();
        // Resets the count of scripts. Other state machines, such as the simulator's own, may have run
        // scripts since the last step.
        take_scripts();
        let signs = (self.options.host.script_lasts > 0).then(|| process.replica.signs());
        let actions = process.replica.step(now, &mut events);
        if self.settle_life(host) {
            // Nothing of this step leaves the process.
            return Ok(());
        }
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let knows = correctly(|| process.replica.has_fresh_entry());
        let Invariants { replicated_time, time_handover, members, .. } = &mut self.invariants;
        time_handover.knows(host, process.replica.knows_time(), self.schedule.now());
        let leader = process.replica.raft().filter(|node| node.role() == Role::Leader);
        if let Some(leader) = leader.filter(|_| !process.replica.knows_time()) {
            replicated_time.awaits_report(leader.term(), self.schedule.now());
        }
        replicated_time.stepped(host, now.wall_ms);
        replicated_time.knows(host, knows, self.schedule.now(), members);
        self.check_admission(host)?;
        self.check_pause(host)?;
        if more {
            self.wake_soon(host);
        }
        let script_lasts = self.options.host.script_lasts * (2 + host as u64 % 2) / 2;
        let (reads_last, scripts_last) =
            (take_read_work() * self.options.host.read_unit, take_scripts() * script_lasts);
        let busy = reads_last + scripts_last;
        if busy > 0 {
            self.hosts[host].asleep_until = self.schedule.now() + busy;
        }
        match signs {
            Some(signs) if scripts_last > 0 => {
                self.work_long(host, (&signs, busy), actions);
                Ok(())
            }
            _ => self.perform(host, actions),
        }
    }

    /// Executes the actions of a step. Sends, writes and replies may happen in any order, so the order is
    /// random, and a crash can happen before any of them.
    pub(crate) fn perform(&mut self, host: HostIndex, actions: Actions) -> Result<(), Violation> {
        let Actions {
            mut send,
            announce,
            routes: _,
            scripted: _,
            samples: _,
            crowded: _,
            persist,
            compact,
            snapshot_jobs,
            store_identity,
            store_boots,
            store_held,
            begin_again,
            answers,
            long_reads,
            published,
            changed,
            heard,
            notices,
            has_more_work,
            left,
            halt,
        } = actions;
        if let Some(why) = halt {
            return self.halted(host, &why);
        }
        if has_more_work {
            self.wake_soon(host);
        }
        notices.iter().for_each(|notice| self.log_notice(host, notice));
        self.invariants.steps(host);
        for write in &persist {
            self.invariants.wrote(host, write)?;
            self.invariants.replicated_time.wrote(&write.entries, self.schedule.now());
            if let Some((term, next)) = self.invariants.members.take_settled() {
                self.invariants.time_handover.settled((host, term), &next)?;
            }
        }
        self.check(host, &persist)?;
        self.check_sent(host, &send)?;
        self.hear(host, &published)?;
        self.store_soon(host, store_identity, (store_boots, store_held), begin_again);
        // In the simulation every server can reach every other by its id.
        for envelope in announce {
            if let PeerMessage::Identity(IdentityMessage::Announce { incarnation, .. }) = &envelope.message {
                self.hosts[host].announced = Some(*incarnation);
            }
            let others = (0..self.hosts.len()).filter(|other| *other != host).map(node_id);
            send.extend(others.map(|to| PeerEnvelope { to, ..envelope.clone() }));
        }
        self.take_jobs(host, snapshot_jobs);
        long_reads.into_iter().for_each(|read| self.give(host, Event::Read(read.run())));
        let crash = self.crash_here().then(|| self.random.disks.below(PARTS as u64 + 1) as usize);
        let first = self.random.hosts.index(PARTS);
        let mut parts = (Some(send), Some(persist), Some((heard, published, answers, changed)));
        for turn in 0..PARTS {
            if crash == Some(turn) {
                return self.crash_at_effect(host);
            }
            match (first + turn) % PARTS {
                0 => self.send_all(host, parts.0.take().unwrap_or_default())?,
                1 => self.queue_writes(host, parts.1.take().unwrap_or_default())?,
                _ => self.answer_all(host, parts.2.take().unwrap_or_default())?,
            }
        }
        if crash == Some(PARTS) {
            return self.crash_at_effect(host);
        }
        self.compact_later(host, compact)?;
        self.end_if_left(host, left)
    }

    fn log_notice(&mut self, host: HostIndex, notice: &Notice) {
        let (Notice::Info(text) | Notice::Warn(text)) = notice;
        self.line(format_args!("n{} logs: {text}", host + 1));
    }

    /// Schedules the writes of the small files: the identity, the boots of other servers, the quarantined
    /// writes, and the request to reinitialize the data directory.
    fn store_soon(
        &mut self,
        host: HostIndex,
        identity: Option<Identity>,
        (starts, held): (Option<KnownBoots>, Option<QuarantinedWrites>),
        anew: Option<Identity>,
    ) {
        let process = self.hosts[host].process.as_mut().expect("it has just been stepped");
        let due = [
            (identity.is_some(), ProcessEvent::IdentityDue),
            (starts.is_some(), ProcessEvent::BootsDue),
            (held.is_some(), ProcessEvent::HeldDue),
            (anew.is_some(), ProcessEvent::ReinitDue),
        ];
        process.storing = identity.or_else(|| process.storing.take());
        process.storing_boots = starts.or_else(|| process.storing_boots.take());
        process.lives.storing_held = held.or_else(|| process.lives.storing_held.take());
        process.beginning = anew.or_else(|| process.beginning.take());
        for (is_due, what) in due {
            if is_due {
                let delay = self.sync_delay(host);
                self.schedule_in_process(host, delay, what);
            }
        }
    }

    pub(crate) fn send_all(
        &mut self,
        host: HostIndex,
        envelopes: Vec<PeerEnvelope>,
    ) -> Result<(), Violation> {
        for mut envelope in envelopes {
            self.invariants.sends(host, &envelope)?;
            self.spoil(host, &mut envelope);
            let to = host_of(envelope.to);
            if to >= self.hosts.len() {
                // The id belongs to no server. This happens if the voters are not known yet.
                continue;
            }
            let mut bytes = BytesMut::new();
            wire::encode(&envelope, &mut bytes);
            self.counts.messages += 1;
            let sent_at = self.transmit(host, to, bytes.len());
            let flights = self.network.send(sent_at, host, to, &bytes.freeze());
            let text = PeerText(&envelope.message);
            if self.trace.has_all() || self.trace.is_on() && flights.len() != 1 && !text.is_routine() {
                let fate = match flights.len() {
                    0 => "⇥",
                    1 => "→",
                    _ => "⇉",
                };
                self.line(format_args!("n{} {fate} n{} {text}", host + 1, to + 1));
            }
            for (at, flight) in flights {
                self.schedule.at(at, SimEvent::Arrival(flight));
            }
        }
        Ok(())
    }

    fn answer_all(
        &mut self,
        host: HostIndex,
        (heard, published, answers, changed): Told,
    ) -> Result<(), Violation> {
        for heard in heard {
            self.step_clients(host, Input::Heard(heard))?;
        }
        self.step_clients(host, Input::Published(&published))?;
        self.step_clients(host, Input::Changed(changed.as_deref(), &answers))?;
        for Answer { connection, tag, reply } in answers {
            if connection == LARGE_WRITER {
                self.large_write_answered(&reply)?;
            }
            if let Some(outside) = self.outside.as_mut().filter(|_| connection == SPLITTER) {
                outside.outgoing.push(Outgoing::Answer(tag, reply));
                continue;
            }
            self.burst_answered(host, connection, &reply)?;
            self.count_error(&reply);
            let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
            if process.client_side.clients.get(connection).is_some() {
                self.step_clients(host, Input::Answer(Answer { connection, tag, reply }))?;
                continue;
            }
            // The connection is gone, so its replies are dropped.
            let Some(accepted) = process.accepted.get_mut(&connection.0) else { continue };
            // These clients examine the items of a reply. The others get its bytes from the frontend.
            let reply = if let Reply::Data(data) = reply { data.expanded().into() } else { reply };
            let is_new = tag > accepted.answered && tag <= accepted.asked;
            if !is_new || accepted.ready.insert(tag, reply).is_some() {
                let details = format!(
                    "n{} answered #{tag} of connection {} twice or without a request",
                    host + 1,
                    connection.0
                );
                return Err(Violation { invariant: "one answer each", details });
            }
            let mut leaving = Vec::new();
            while let Some(first) =
                accepted.ready.first_entry().filter(|first| *first.key() == accepted.answered + 1)
            {
                accepted.answered += 1;
                accepted.asked_ticks.pop_front();
                accepted.answers_before_turn = 0;
                if self.options.workload.neighbours {
                    // A pipeline may wait for its turns for as long as it advances.
                    accepted.asked_ticks.iter_mut().take(1).for_each(|next| *next = process.ticks);
                }
                leaving.push(first.remove_entry());
            }
            for (tag, reply) in leaving {
                self.answer_leaves(connection.0, Received::Reply(tag, reply));
            }
        }
        self.look_for_elements(host, changed.as_deref())
    }

    pub(crate) fn line(&mut self, what: std::fmt::Arguments<'_>) {
        self.trace.line(self.schedule.now(), what);
    }
}
