//! One Raft group, as this server takes part in it. This module connects consensus, the state machine, the
//! gateway of this server's clients, and reads.
//!
//! A write takes this path: [`Group::queue_write`] gives it to the gateway, at once or when its turn has
//! come. At the end of the step, [`Group::serve`] proposes all new writes together, or forwards them to the
//! leader. Once the entry is committed, every server applies it, and the gateway of the server that has the
//! client answers.

use foldhash::fast::FixedState;
use quorate_keyspace::view::FULL_DISK;
use quorate_raft::{
    Effects, Entry, Envelope, Index, Input, Membership, Node, NodeId, Payload, Persist, Position, ReadToken,
    Refusal, Restored, Role, Term, WriteId,
};
use quorate_storage::{ClusterId, Incarnation};

use crate::admission::Admission;
use crate::cluster::checks::{Checks, Report};
use crate::cluster::member_info;
use crate::cluster::versions::Programs;
use crate::command::ReplyError;
use crate::config::Config;
use crate::event::{DiskWrite, Heard, Now, Outbox, TICK_MS};
use crate::gateway::Gateway;
use crate::gateway::pending::{Connections, Reads};
use crate::machine::Machine;
use crate::machine::disk_shortage::DiskShortage;
use crate::machine::entry;
use crate::status::{LogDamage, Shortfall};
use crate::transfer::backup::Backups;
use crate::transfer::{Piece, SnapshotJob, Transfers};
use crate::wire::{PeerMessage, ServiceMessage};
use admission::Lanes;
use apply_slice::ApplySlice;
use catch_up::CatchUps;
use eviction::Eviction;
use founding::FoundingProposal;
use log_retention::LogRetention;
use log_room::LogRoom;
use memory_limit::MemoryLimit;
use old_level::OldLevel;
use pacing::Pacing;
use proposals::Proposals;
use quarantine::Quarantine;
use reads::IndexRequests;
use replay::Replay;
use replicated_clock::ReplicatedClock;
use slow_links::SlowLinks;

mod admission;
mod apply_slice;
mod archivers;
mod backups;
mod catch_up;
mod checks;
pub(crate) mod disk_refusals;
mod eviction;
mod founding;
mod index_room;
mod log_pieces;
mod log_reads;
mod log_retention;
mod log_room;
mod memory_limit;
mod old_level;
mod pacing;
pub(crate) mod proposals;
mod quarantine;
mod reads;
mod replay;
mod replicated_clock;
mod requests;
mod scrubbing;
pub(crate) mod slow_links;
mod snapshots;
mod splits;
mod victims;

/// This server's part in one Raft group: the Raft node, the state machine, and the requests in progress.
pub(crate) struct Group {
    cluster: ClusterId,
    start: u64,
    /// Changes only in [`Group::step`], which also performs the resulting effects.
    node: Node,
    pub(crate) machine: Machine,
    /// The newest format level that this binary supports.
    pub(crate) level_max: u16,
    // The requests of this server's clients.
    pub(crate) admission: Admission,
    lanes: Lanes,
    pub(crate) gateway: Gateway,
    connections: Connections,
    reads: Reads,
    slow_links: SlowLinks,
    pub(crate) backups: Backups,
    archiver: Option<archivers::HeardArchiver>,
    // What a leader proposes and confirms.
    proposals: Proposals,
    founding: FoundingProposal,
    old_level: OldLevel,
    followed: splits::Proposed,
    index_requests: IndexRequests,
    pub(crate) memory_limit: MemoryLimit,
    pub(crate) eviction: Eviction,
    // How the log becomes the state, and how long it is kept.
    clock: ReplicatedClock,
    apply_slice: ApplySlice,
    replay: Replay,
    held: Quarantine,
    pub(crate) checks: Checks,
    retention: LogRetention,
    room: LogRoom,
    catch_ups: CatchUps,
    pacing: Pacing,
    /// The latest damage that was found in the log, and the applied index at that time.
    log_damage: Option<(Index, LogDamage)>,
    scrub: scrubbing::Scrub,
    pub(crate) transfers: Transfers,
    /// The term and the leader when they were last checked for a change.
    seen_leader: (Term, Option<NodeId>),
    /// Milliseconds since the start, counted in ticks. All timeouts use this clock.
    pub(crate) uptime_ms: u64,
    /// [`Config::distance_ms`].
    pub(crate) distance_ms: u64,
}

impl Group {
    pub(crate) fn new(
        config: &Config,
        (cluster, incarnation): (ClusterId, Incarnation),
        founding: Membership,
        restored: Restored,
        machine: Option<Box<Machine>>,
        now: Now,
    ) -> Self {
        let mut machine = machine.map_or_else(|| Machine::new(cluster), |machine| *machine);
        machine.limit_history(config.history_bytes_max);
        let limits = config.raft.clone();
        let own_info = member_info::prefix(incarnation);
        let (id, seed) = (config.id, config.seed);
        let raft = quorate_raft::Config { id, membership: founding, own_info, limits, seed };
        let retention = LogRetention::new(config, &restored);
        let start = restored.start().index;
        let restored = Restored { membership: machine.membership().cloned(), ..restored };
        Self {
            cluster,
            start: config.start,
            node: Node::new(raft, restored),
            clock: ReplicatedClock::new(machine.now_ms(), now),
            replay: Replay::new(machine.applied()),
            held: Quarantine::new(config, machine.applied(), start),
            transfers: Transfers::new(config, machine.now_ms()),
            backups: Backups::default(),
            archiver: None,
            machine,
            checks: Checks::new(config.check_interval_ms),
            memory_limit: MemoryLimit::new(config),
            eviction: Eviction::new(config.eviction, config.seed),
            retention,
            room: LogRoom::new(config),
            catch_ups: CatchUps::default(),
            pacing: Pacing::new(config.paces_writes),
            log_damage: None,
            scrub: scrubbing::Scrub::new(config.scrub_interval_ms),
            admission: Admission::new(*config.work_in_flight_ns.start()),
            lanes: Lanes::new(config),
            gateway: Gateway::new(config),
            connections: Connections::with_hasher(FixedState::with_seed(config.seed)),
            reads: Reads::default(),
            slow_links: SlowLinks::default(),
            index_requests: IndexRequests::default(),
            proposals: Proposals::new(config.raft.uncommitted_bytes_max),
            founding: FoundingProposal::new(config),
            old_level: OldLevel::new(config),
            followed: None,
            level_max: config.level_max,
            apply_slice: ApplySlice::new(config.apply_bytes_max),
            seen_leader: (Term::ZERO, None),
            uptime_ms: 0,
            distance_ms: config.distance_ms,
        }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Whether this server has applied an entry that was made after its start. An open gateway session proves
    /// that, because such an entry has opened it.
    pub(crate) fn is_current(&self) -> bool {
        self.gateway.session().is_some()
    }

    /// Whether the state has all writes that were acknowledged before the start of this process. A read can
    /// prove that one sync earlier than the gateway session.
    pub(crate) fn has_earlier_writes(&self) -> bool {
        self.is_current() || self.reads.has_reached_index
    }

    pub(crate) fn has_room(&self) -> bool {
        self.gateway.has_room() && self.reads.has_room()
    }

    pub(crate) fn has_nothing_in_flight(&self) -> bool {
        self.gateway.waiting() == 0 && self.reads.is_empty()
    }

    /// Whether all requests of this server's clients are answered.
    pub(crate) fn has_answered_all(&self) -> bool {
        sabotage!(is_settled());
        self.has_nothing_in_flight()
            && self.admission.waiting() == 0
            && self.gateway.long_reads.is_empty()
            && !self.backups.is_awaited()
    }

    /// Why this server, or one of its followers, cannot catch up.
    pub(crate) fn shortfall(&self) -> Option<Shortfall> {
        self.catch_ups.shortfall()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.role() == Role::Leader
    }

    // --- events ---

    /// Advances the clocks, and begins a new apply slice. Called at the beginning of each step.
    pub(crate) fn pass(&mut self, now: Now, out: &mut Outbox) {
        sabotage!(note_clock(now.wall_ms));
        self.pass_time(now);
        self.begin_slice(out);
        self.gateway.read_time.begin_step();
        self.hold(out);
        sabotage!(pass());
        self.tell_time();
    }

    /// Advances all timeouts by one tick. `left_behind` is set if a full disk makes this server fall behind.
    /// On a follower, requests that time out then get this error.
    pub(crate) fn tick(&mut self, left_behind: Option<ReplyError>, out: &mut Outbox) {
        self.uptime_ms += TICK_MS;
        self.gateway.set_now(self.uptime_ms);
        self.step(Input::Tick, out);
        self.correct_time();
        self.tick_held(out);
        self.tick_transit(out);
        self.tick_admission();
        let (patience_ms, error) = self.patience(left_behind);
        let gateway_ttl_ms = self.limits().gateway_ttl_ms;
        if !self.has_diverged() {
            self.gateway.tick((patience_ms, &error), !self.is_leader(), gateway_ttl_ms);
        }
        if let Some(arrived_ms_max) = self.gateway.request_clock_ms().checked_sub(patience_ms) {
            self.refuse_reads(arrived_ms_max, &error, out);
            self.refuse_waiting(arrived_ms_max, &error, out);
        }
        if !self.is_leader() {
            self.reads.renew(self.uptime_ms);
        }
        self.propose_time(out);
        self.propose_check(out);
        self.choose_memory_limit();
        // A server that has stopped at a quarantined write needs a snapshot although its log has the entries.
        let commit = self.node.apply_until().unwrap_or(self.node.commit()).min(self.node.commit());
        self.transfers.tick(self.uptime_ms, commit, self.data_bytes(), out);
    }

    /// At the end of each tick: takes and requests snapshots, and removes old log entries.
    pub(crate) fn tick_log(&mut self, out: &mut Outbox) {
        self.tick_scrub(out);
        self.snapshot_after_damage();
        self.tick_catch_ups();
        self.pacing.tick(self.is_leader(), self.uptime_ms);
        if !self.may_be_wrong() && self.transfers.is_due(self.uptime_ms, self.log_max()) {
            self.take_snapshot(out);
        }
        self.trim(out);
        self.forget(out);
        self.tick_backups(out);
        self.tick_key_uses(out);
    }

    pub(crate) fn ticks_missed(&mut self, out: &mut Outbox) {
        sabotage!(ticks_missed());
        self.step(Input::TicksMissed, out);
    }

    pub(crate) fn link_up(&mut self, node: NodeId, out: &mut Outbox) {
        self.tell_skipped(node, out);
        if self.node.leader() == Some(node) && !self.is_leader() {
            self.gateway.resend_all();
            self.reads.forget_requests();
        }
    }

    pub(crate) fn persisted(&mut self, write: WriteId, out: &mut Outbox) {
        self.retention.synced(write);
        self.step(Input::Persisted { write }, out);
    }

    pub(crate) fn receive(&mut self, from: NodeId, message: PeerMessage, out: &mut Outbox) {
        match message {
            PeerMessage::Raft(message) if self.lacks_room_for(&message) => {}
            PeerMessage::Raft(message) => _ = self.step(Input::Message { from, message }, out),
            PeerMessage::Service(message) => self.receive_service(from, message, out),
            PeerMessage::Identity(_) => {}
        }
    }

    fn receive_service(&mut self, from: NodeId, message: ServiceMessage, out: &mut Outbox) {
        match message {
            ServiceMessage::Forward { items } => self.receive_forward(from, items),
            ServiceMessage::ReadIndex { start, counter, term } if self.is_leader() => {
                self.asked_for_index(from, (start, counter), term, out);
            }
            ServiceMessage::ReadIndexReply { start, counter, index, clock_ms } => {
                self.receive_read_index(start, ReadToken(counter), index, clock_ms);
            }
            ServiceMessage::FetchSnapshot { last, offset } => self.serve_snapshot(from, last, offset, out),
            ServiceMessage::SnapshotChunk { last, offset, total, bytes } => {
                self.transfers.arrived(last, Piece { offset, total, bytes }, self.uptime_ms, out);
            }
            ServiceMessage::CheckReport { position, digest, asks } => {
                self.receive_report(from, Report { position, digest }, asks, out);
            }
            ServiceMessage::AskHeld { place } => self.asked_about_held(from, place, out),
            ServiceMessage::Held { place, answer } => self.told_about_held(from, place, answer, out),
            ServiceMessage::InTransit => self.note_transit(from),
            ServiceMessage::KeysRead { hashes } => {
                self.gateway.key_uses.receive(self.machine.keyspace(), &hashes);
            }
            ServiceMessage::Clients { message } => out.actions.heard.push(Heard::Message(from, message)),
            // This server does not lead, so the sender of a `ReadIndex` will ask the leader. The other two
            // messages do not concern the group.
            ServiceMessage::ReadIndex { .. }
            | ServiceMessage::DiskRoom(_)
            | ServiceMessage::ServerReport { .. } => {}
        }
    }

    // --- effects ---

    pub(crate) fn step(&mut self, input: Input, out: &mut Outbox) -> Option<Result<Position, Refusal>> {
        let mut effects = self.node.step(input);
        let proposed = effects.proposed.take();
        self.perform(effects, out);
        proposed
    }

    fn perform(&mut self, effects: Effects, out: &mut Outbox) {
        let Effects { send_now, persist, install, apply, reads, fetch, load, proposed: _, more_to_apply } =
            effects;
        self.apply_slice.has_more = more_to_apply;
        for mut envelope in send_now {
            self.held.amend(&mut envelope.message);
            out.send(envelope.to, PeerMessage::Raft(envelope.message));
        }
        if let Some(Persist { write, hard_state, reset_to, entries, send_after }) = persist {
            let wrap = |envelope: Envelope| out.envelope(envelope.to, PeerMessage::Raft(envelope.message));
            let send_after = send_after.into_iter().map(wrap).collect();
            self.retention.given(write, &entries);
            self.follow_time(&entries);
            out.actions.persist.push(DiskWrite { write, hard_state, reset_to, entries, send_after });
        }
        load.into_iter().for_each(|load| Self::read_log(load, None, out));
        if let Some(position) = install {
            self.install(position, out);
        }
        for entry in apply {
            if !self.has_diverged() {
                self.apply(&entry, out);
            }
            self.note_work(&entry, out);
        }
        for read in reads {
            self.settle_read(read, out);
        }
        if let Some(fetch) = fetch
            && !self.has_diverged()
        {
            self.transfers.fetch(fetch, self.uptime_ms, out);
        }
    }

    fn apply(&mut self, entry: &Entry, out: &mut Outbox) {
        if out.actions.halt.is_some() {
            return;
        }
        sabotage!(note_flags(&self.founding.entry, self.own_memory_limit()));
        let (amended, was_following) = (self.held.amended(entry), self.machine.following().is_some());
        self.gateway.marks.applies(entry.position, self.machine.has_budgets());
        match self.machine.apply(amended.as_ref().unwrap_or(entry), &mut self.gateway) {
            Ok(None) => {}
            Ok(Some(digest)) => {
                self.checks.applied(Report { position: entry.position, digest }, self.uptime_ms);
            }
            Err(cannot) => {
                out.actions.halt = Some(format!(
                    "log entry {} cannot be applied: {}. A newer version may have written it: start that version",
                    cannot.position, cannot.why
                ));
                return;
            }
        }
        if self.machine.level() > self.level_max {
            out.actions.halt = Some(format!(
                "the cluster uses format level {}, and this binary supports at most {}: start the version \
                 that the other servers run",
                self.machine.level(),
                self.level_max
            ));
            return;
        }
        if self.gateway.is_contradicted() {
            out.actions.halt = Some(format!(
                "log entry {} has commands of this server that it never sent: another process runs with the same id, or this \
                 server's memory is corrupt",
                entry.position
            ));
            return;
        }
        if let Payload::Data(payload) = &entry.payload
            && let Some((_, limit)) = entry::batch_head(payload)
            && limit != FULL_DISK
        {
            self.memory_limit.in_log = Some(limit);
        }
        if was_following && self.machine.following().is_none() {
            // Clients are waiting, so the gateway asks for its session at once.
            self.gateway.resend_all();
        }
        self.transfers.applied(entry.cost(), self.machine.work());
        self.eviction.applied(entry.position.index);
        self.note_time();
        self.note_current();
        // An expired session counts as lost even before it is removed: its writes are skipped.
        let now_ms = self.machine.now_ms();
        let is_alive = |session| self.machine.sessions().is_gateway_alive(session, now_ms);
        if self.gateway.session().is_some_and(|session| !is_alive(session)) {
            self.gateway.abandon_session();
        }
    }

    // --- at the end of each step ---

    /// Applies committed entries, and reacts if the leader has changed, if the state differs from that of the
    /// other servers, or if the log lacks its first entries.
    pub(crate) fn catch_up(&mut self, programs: &Programs, out: &mut Outbox) {
        self.apply_more(out);
        self.check_placement(out);
        self.note_replay();
        self.note_leader();
        self.compare(out);
        self.propose_founding(programs, out);
    }

    /// Proposes or forwards all writes of this step together, and answers reads. On a leader, `is_stuck`
    /// forbids all writes, and `shortage` forbids the writes that add data.
    pub(crate) fn serve(&mut self, is_stuck: bool, shortage: Option<&DiskShortage>, out: &mut Outbox) {
        let has_left_writes = self.admit_waiting();
        match self.node.leader().filter(|_| !self.has_diverged()) {
            Some(leader) if leader == out.id => self.propose_all(is_stuck, shortage, out),
            Some(leader) => {
                for items in self.items_to_send() {
                    out.send(leader, ServiceMessage::Forward { items });
                }
            }
            None => {}
        }
        self.request_read_index(out);
        self.confirm_delayed_reads(out);
        out.actions.has_more_work = self.answer_reads() || self.can_admit_reads() || has_left_writes;
        self.begin_backups(out);
    }

    /// Moves the answers and notifications for this server's clients into the actions of this step.
    pub(crate) fn hand_out(&mut self, out: &mut Outbox) {
        self.serve_long_reads(out);
        out.actions.answers.append(&mut self.gateway.answers);
        out.actions.scripted.append(&mut self.gateway.scripted);
        self.gateway.meter.samples.iter_mut().for_each(|samples| out.actions.samples.append(samples));
        out.actions.crowded = self.admission.crowded();
        out.actions.published = self.machine.take_published();
        out.actions.changed = self.machine.take_changed().map(|changed| self.gateway.who_changed(changed));
        let mut discarded = self.machine.take_discarded();
        discarded.append(&mut self.gateway.long_reads.discarded);
        if !discarded.is_empty() {
            out.actions.snapshot_jobs.push(SnapshotJob::Free(discarded));
        }
        out.actions.has_more_work |= self.can_apply_more();
    }

    /// After a change of term or leader, writes and reads in progress may be lost: they are all sent again.
    fn note_leader(&mut self) {
        sabotage!(leave_waiters());
        let leader = (self.node.term(), self.node.leader());
        if std::mem::replace(&mut self.seen_leader, leader) != leader {
            if !self.follow_transit() {
                self.gateway.resend_all();
            }
            self.reads.forget_requests();
            self.proposals.clear();
            self.index_requests.forget_delayed();
            self.eviction.forget_proposed();
            self.choose_memory_limit();
        }
    }
}
