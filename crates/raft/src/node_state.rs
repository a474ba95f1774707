//! The state that all roles share: term and vote, log, pending writes, election timer, and the effects of the
//! current step.

use std::sync::Arc;

use bytes::Bytes;

use crate::clocks::ClockReading;
use crate::effects::{Effects, Persist};
use crate::limits::Limits;
use crate::load::ReadAhead;
use crate::log::Log;
use crate::membership::{Membership, Memberships};
use crate::message::{Body, Envelope, Message};
use crate::node::{Config, OnDisk, Restored};
use crate::outline::Outline;
use crate::prng::Prng;
#[cfg(feature = "sabotage")]
use crate::state_encoder::StateEncoder;
use crate::types::{Entry, HardState, Index, NodeId, Position, Term};
use crate::writes::Writes;

/// A node whose state machine has stopped waits for this number of election timeouts before it campaigns.
const STOPPED_PATIENCE: u32 = 3;

/// The state of a node in any role.
///
/// Invariants:
/// - The term never decreases, and a node votes once per term.
/// - No entry is from a later term than the node's.
/// - Messages that other nodes rely on are sent only by [`NodeState::promise`] and
///   [`NodeState::acknowledge`].
#[derive(Clone, Debug)]
pub(crate) struct NodeState {
    pub(crate) id: NodeId,
    /// Tells this node apart from another server with the same id; see [`Config::own_info`].
    own_info: Bytes,
    pub(crate) limits: Limits,
    pub(crate) memberships: Memberships,
    hard_state: HardState,
    pub(crate) log: Log,
    pub(crate) writes: Writes,
    /// The leader of the current term, if known.
    pub(crate) leader: Option<NodeId>,
    /// This node must not lead; see [`crate::Input::Withdraw`].
    pub(crate) is_withdrawn: bool,
    /// The state machine must not go beyond this index; see [`crate::Input::ApplyUntil`].
    pub(crate) apply_until: Option<Index>,
    /// The last index that was handed to the state machine.
    applied: Index,
    pub(crate) read_ahead: ReadAhead,
    /// Whether committed entries are handed out only after the next [`crate::Input::ApplyMore`].
    pub(crate) applies_later: bool,
    /// The caller's clocks; see [`crate::Node::set_clock`].
    pub(crate) clock: ClockReading,
    /// The caller's monotonic clock: the time since an arbitrary start, in the unit of the other clocks.
    pub(crate) steady: u64,
    /// Ticks since the start of the process.
    pub(crate) ticks: u64,
    /// Ticks since the election timer was reset.
    timer_ticks: u32,
    timeout_ticks: u32,
    prng: Prng,
    pub(crate) effects: Effects,
    step: StepWrites,
}

/// What the current step must write.
#[derive(Clone, Debug, Default)]
struct StepWrites {
    hard_state_changed: bool,
    /// The log on disk starts again at this position.
    reset_to: Option<Position>,
    /// The first entry that changed.
    entries_from: Option<Index>,
    send_after: Vec<Envelope>,
}

fn memberships_on_disk(on_disk: &OnDisk) -> &[Entry] {
    sabotage!(memberships_on_disk());
    &on_disk.memberships
}

impl NodeState {
    pub(crate) fn new(config: Config, restored: Restored) -> Self {
        let Config { id, membership, own_info, limits, seed } = config;
        limits.check();
        let Restored { hard_state, on_disk, base, entries, snapshot, membership: of_snapshot } = restored;
        let on_disk =
            on_disk.unwrap_or_else(|| OnDisk { outline: Outline::new(base), memberships: Vec::new() });
        assert_eq!(on_disk.outline.last(), base, "the entries in memory do not follow those on disk");
        let mut memberships = Memberships::new(membership, snapshot.index, of_snapshot);
        memberships.append(memberships_on_disk(&on_disk));
        memberships.append(&entries);
        let log = Log::new(on_disk.outline, entries, snapshot);
        let is_log_empty = log.last() == log.start();
        let last = log.last();
        // A snapshot is a separate file, so it may have become durable before the term in the log.
        let is_term_lost = is_log_empty && last.term > hard_state.term;
        assert!(is_term_lost || last.term <= hard_state.term, "the log is ahead of the stored term");
        let mut node = Self {
            id,
            own_info,
            memberships,
            hard_state,
            writes: Writes::new(log.last().index),
            leader: None,
            is_withdrawn: false,
            apply_until: None,
            applied: log.commit(),
            read_ahead: ReadAhead::default(),
            applies_later: false,
            log,
            clock: ClockReading::default(),
            steady: 0,
            ticks: 0,
            timer_ticks: 0,
            timeout_ticks: 0,
            prng: Prng::new(seed, id.get()),
            limits,
            effects: Effects::default(),
            step: StepWrites::default(),
        };
        if is_term_lost {
            // This node has sent nothing in that term, so it has not voted in it.
            node.enter_term(last.term);
        }
        node.reset_timer();
        node
    }

    /// The current membership: the latest in the log, committed or not.
    pub(crate) fn membership(&self) -> &Membership {
        self.memberships.latest()
    }

    /// Whether another server now has this node's id. Then this node's log and vote do not count.
    pub(crate) fn is_own_id_reassigned(&self) -> bool {
        !self.membership().has_info(self.id, &self.own_info)
    }

    /// Whether this node is a voter, or may become one again if a pending change is undone.
    pub(crate) fn may_campaign(&self) -> bool {
        self.memberships.has_vote(self.id, &self.own_info)
    }

    /// Whether the current membership is uncommitted or joint.
    pub(crate) fn is_change_pending(&self) -> bool {
        self.memberships.latest_index() > self.log.commit() || self.membership().is_joint()
    }

    pub(crate) fn term(&self) -> Term {
        self.hard_state.term
    }

    pub(crate) fn vote(&self) -> Option<NodeId> {
        self.hard_state.vote
    }

    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    /// Enters a later term, in which this node has not voted.
    pub(crate) fn enter_term(&mut self, term: Term) {
        assert!(term > self.hard_state.term, "the term would fall from {} to {term}", self.hard_state.term);
        self.hard_state = HardState { term, vote: None };
        self.step.hard_state_changed = true;
        self.leader = None;
    }

    /// Casts the only vote of this term.
    pub(crate) fn vote_for(&mut self, candidate: NodeId) {
        assert!(self.hard_state.vote.is_none(), "a second vote in term {}", self.hard_state.term);
        self.hard_state.vote = Some(candidate);
        self.step.hard_state_changed = true;
    }

    /// Whether term and vote would survive a crash now.
    pub(crate) fn is_hard_state_durable(&self) -> bool {
        !self.step.hard_state_changed && self.writes.is_hard_state_durable()
    }

    /// Adds entries at the end of the log.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first().map(|entry| entry.position.index) else { return };
        self.memberships.append(&entries);
        self.log.append(entries);
        assert!(self.log.last().term <= self.term(), "an entry of a later term than this node's");
        let from = self.step.entries_from.map_or(first, |from| from.min(first));
        self.step.entries_from = Some(from);
    }

    /// Replaces the end of the log, from the first of these entries on.
    pub(crate) fn rewrite(&mut self, entries: Vec<Entry>) {
        let first = entries.first().expect("a tail is only ever replaced by another").position.index;
        self.log.truncate_from(first);
        self.memberships.truncate_from(first);
        self.writes.rewrite_from(first);
        self.append(entries);
    }

    /// Replaces the whole log by a durable snapshot. The log must not contain the snapshot's position. Only
    /// the committed part of the old log still counts as durable, because the rest may be from another
    /// leader.
    pub(crate) fn install(&mut self, snapshot: Position, membership: Option<Arc<Membership>>) {
        sabotage!(restart_log(self, snapshot, membership.as_ref()));
        self.writes.rewrite_from(self.log.commit().next());
        self.log.reset(snapshot);
        self.memberships.reset(snapshot.index, membership);
        (self.applied, self.read_ahead) = (snapshot.index, ReadAhead::default());
        self.step.reset_to = Some(snapshot);
        self.effects.install = Some(snapshot);
    }

    /// Lets a stopped state machine skip entries that it cannot apply, by installing a durable snapshot. This
    /// log must contain the snapshot's last entry.
    pub(crate) fn skip_to(&mut self, snapshot: Position) {
        self.log.commit_to(snapshot.index.max(self.log.commit()));
        self.log.cover(snapshot);
        (self.applied, self.read_ahead) = (snapshot.index, ReadAhead::default());
        self.effects.install = Some(snapshot);
    }

    /// Sends a message that promises nothing. Heartbeats are sent like this: if they waited for this node's
    /// disk, one slow sync would cause an election.
    pub(crate) fn send(&mut self, to: NodeId, body: Body) {
        sabotage!(send(self, to, &body));
        self.send_in_term(to, self.term(), body);
    }

    /// Sends a message that promises nothing, in a term that this node has not entered (pre-vote).
    pub(crate) fn send_in_term(&mut self, to: NodeId, term: Term, body: Body) {
        self.effects.send_now.push(Envelope { to, message: Message { term, body } });
    }

    /// Sends a message after everything written by this step and all earlier ones is synced.
    pub(crate) fn send_after_sync(&mut self, to: NodeId, body: Body) {
        let message = Message { term: self.term(), body };
        self.step.send_after.push(Envelope { to, message });
    }

    /// Sends a message once term and vote are durable. It does not wait for log entries, so a slow disk does
    /// not silence the node.
    pub(crate) fn promise(&mut self, to: NodeId, body: Body) {
        sabotage!(promise(self, to, &body));
        if self.is_hard_state_durable() {
            self.send(to, body);
        } else {
            self.send_after_sync(to, body);
        }
    }

    /// The last index up to which this log certainly equals that of the leader. Entries of the current term
    /// come only from that term's leader, and the logs are equal up to such an entry.
    pub(crate) fn received(&self) -> Index {
        let last = self.log.last();
        if last.term == self.term() { last.index } else { Index::ZERO }
    }

    /// Sends `Appended { matched }` once the log up to `matched`, and the term, are durable.
    pub(crate) fn acknowledge(&mut self, to: NodeId, matched: Index) {
        let body = Body::Appended { matched };
        if matched <= self.writes.durable() && self.is_hard_state_durable() {
            self.send(to, body);
        } else {
            self.send_after_sync(to, body);
        }
    }

    /// Acknowledges the snapshot if the log has no entry after it. A node that has restarted to load a
    /// downloaded snapshot has never acknowledged it. The leader would offer its next snapshot instead of
    /// entries, and the node would restart again, without end.
    pub(crate) fn report_bare_snapshot(&mut self, to: NodeId) {
        let matched = self.log.snapshot().index;
        // If the disk is busy, the next heartbeat asks again.
        if self.log.last().index == matched
            && matched <= self.writes.durable()
            && self.is_hard_state_durable()
        {
            self.send(to, Body::Appended { matched });
        }
    }

    /// Restarts the election timer with a new random timeout. If two nodes kept equal timeouts, they would
    /// split every vote.
    pub(crate) fn reset_timer(&mut self) {
        self.timer_ticks = 0;
        let Limits { election_ticks_min, election_ticks_max, .. } = self.limits;
        let drawn = self.prng.between(election_ticks_min, election_ticks_max);
        self.set_timeout(drawn.saturating_mul(self.timeout_factor()));
    }

    fn set_timeout(&mut self, ticks: u32) {
        sabotage!(set_timeout(self.timeout_ticks));
        self.timeout_ticks = ticks;
    }

    /// The factor for the election timeout. A candidate's vote and a voter's answer must both reach a disk.
    /// If that takes longer than the timeout, no node could ever win, so the timeout doubles with each lost
    /// election.
    fn timeout_factor(&self) -> u32 {
        sabotage!(timeout_factor());
        let lost_terms = self.term().0.saturating_sub(self.log.last().term.0).saturating_sub(1);
        let doublings = u32::try_from(lost_terms).unwrap_or(u32::MAX).min(16);
        (1 << doublings).min(self.limits.election_backoff_max)
    }

    /// Shortens the rest of the election timeout to a short random time.
    pub(crate) fn shorten_timeout(&mut self) {
        let Limits { retry_ticks_min, retry_ticks_max, .. } = self.limits;
        let left = self.prng.between(retry_ticks_min, retry_ticks_max);
        self.set_timeout(self.timeout_ticks.min(self.timer_ticks.saturating_add(left)));
    }

    /// Advances the election timer by one tick. Returns whether an election is due. In a group with one
    /// voter, that voter needs no timeout, but waits until its previous vote is durable. Otherwise it would
    /// start a new election at each tick, and never win on a disk that is slower than a tick.
    pub(crate) fn tick_timer(&mut self) -> bool {
        self.timer_ticks = self.timer_ticks.saturating_add(1);
        if self.leader.is_none() && self.membership().is_sole_voter(self.id) {
            sabotage!(waits_for_disk());
            return self.is_hard_state_durable();
        }
        // A node whose state machine has stopped waits longer, so that a node that can serve wins the
        // election, unless that node has a shorter log.
        let patience = if self.apply_until.is_some() { STOPPED_PATIENCE } else { 1 };
        self.timer_ticks >= self.timeout_ticks.saturating_mul(patience)
    }

    /// Whether this node has heard from a leader so recently that no election can be due (thesis §4.2.3).
    pub(crate) fn has_live_leader(&self) -> bool {
        self.leader.is_some() && self.timer_ticks < self.limits.election_ticks_min
    }

    /// Encodes the state for the simulator. This runs only between steps, so the current step's fields are
    /// empty.
    #[cfg(feature = "sabotage")]
    pub(crate) fn encode_state(&self, out: &mut StateEncoder<'_>) {
        out.id(Some(self.id));
        out.number(self.term().0);
        out.id(self.vote());
        out.id(self.leader);
        out.number(u64::from(self.is_withdrawn));
        out.number(self.apply_until.map_or(u64::MAX, |until| until.0));
        let ClockReading { wall, replicated } = self.clock;
        let (timer, timeout) = (u64::from(self.timer_ticks), u64::from(self.timeout_ticks));
        for number in [self.applied.0, wall, replicated, timer, timeout] {
            out.number(number);
        }
        let last = self.log.last().index;
        out.membership(self.membership());
        out.number(self.memberships.latest_index().0);
        assert_eq!(self.log.base(), self.log.start(), "entries that are only on disk are not encoded");
        out.position(self.log.base());
        out.position(self.log.snapshot());
        out.number(self.log.commit().0);
        out.number(last.0);
        self.log.between(self.log.base().index, last).for_each(|entry| out.entry(entry));
        self.writes.encode_state(out);
    }

    /// Hands out committed entries. This does not wait for this node's disk, because a majority has the
    /// entries.
    fn apply_committed(&mut self) {
        let commit = self.apply_until.unwrap_or(self.log.commit()).min(self.log.commit());
        if self.applied < commit && !self.applies_later {
            let bytes_max = self.limits.apply_bytes_max;
            self.effects.apply = match self.read_ahead.is_empty() {
                true => self.log.run_between(self.applied, commit, bytes_max).into_parts().1,
                false => self.read_ahead.take(commit, bytes_max),
            };
            self.applied = self.effects.apply.last().map_or(self.applied, |entry| entry.position.index);
        }
        let is_on_disk = self.applied < self.log.base().index;
        if is_on_disk {
            let load = self.read_ahead.next_load(&self.log, self.applied, self.limits.load_bytes_max);
            self.effects.load.extend(load);
        }
        let must_wait = is_on_disk && self.read_ahead.is_empty();
        self.effects.more_to_apply = self.applied < commit && !must_wait;
        self.applies_later |= self.effects.more_to_apply;
    }

    /// Ends the step: hands out committed entries and combines all writes into one.
    pub(crate) fn finish_step(&mut self) -> Effects {
        self.apply_committed();
        self.memberships.committed(self.log.commit());
        let StepWrites { hard_state_changed, reset_to, entries_from, send_after } =
            std::mem::take(&mut self.step);
        if hard_state_changed || reset_to.is_some() || entries_from.is_some() || !send_after.is_empty() {
            let last = self.log.last().index;
            let entries = entries_from
                .map(|from| self.log.between(from.previous(), last).cloned().collect())
                .unwrap_or_default();
            self.effects.persist = Some(Persist {
                write: self.writes.issue(hard_state_changed, last),
                hard_state: hard_state_changed.then_some(self.hard_state),
                reset_to,
                entries,
                send_after,
            });
        }
        std::mem::take(&mut self.effects)
    }
}
