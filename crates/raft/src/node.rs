//! One node: [`Node::step`] takes an input and returns the effects that the caller must carry out.
//!
//! Two positions delimit the log: the *start* precedes its first entry, and the *base* precedes its first
//! entry in memory. The entries between them are only on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::clocks::{ClockReading, Clocks};
use crate::effects::{Effects, ReadOutcome, Refusal};
use crate::follower;
use crate::input::{Input, Reader};
use crate::limits::Limits;
use crate::membership::Membership;
use crate::message::{Body, Message};
use crate::node_state::NodeState;
use crate::outline::Outline;
use crate::progress::Progress;
use crate::role::{Role, RoleState};
use crate::snapshot;
use crate::types::{Entry, HardState, Index, NodeId, Position, ReadToken, Round, Term, WriteId};
use crate::verdict::{DropReason, Dropped, Verdict};

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's id.
    pub id: NodeId,
    /// The founding members. Only used if neither the log nor a snapshot contains a membership. The
    /// membership may lack `id`: a server that is joining does not campaign until its log makes it a voter.
    pub membership: Membership,
    /// The first bytes of this node's member info. If the membership has a different info under this id, the
    /// id belongs to another server. This node then neither votes nor campaigns in that server's name. Empty
    /// if member infos are not used.
    pub own_info: Bytes,
    /// Timeouts and limits.
    pub limits: Limits,
    /// The seed for random election timeouts.
    pub seed: u64,
}

/// The state that recovery found on disk. All of it is durable.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// Term and vote.
    pub hard_state: HardState,
    /// The entries up to `base`, which recovery has checked but not kept. `None` if the log starts at `base`.
    pub on_disk: Option<OnDisk>,
    /// The position before the first of `entries`.
    pub base: Position,
    /// The end of the log, without gaps.
    pub entries: Vec<Entry>,
    /// The position of the snapshot that the state machine was restored from; (0, 0) without one. The
    /// position must be the start of the log or one of its entries. If the log does not contain the position,
    /// recovery must drop the log and start a new one at the snapshot.
    pub snapshot: Position,
    /// The membership in the snapshot, if it is not the founding one.
    pub membership: Option<Arc<Membership>>,
}

/// What recovery keeps of the entries that stay on disk.
#[derive(Clone, Debug)]
pub struct OnDisk {
    /// The terms and sizes of the entries.
    pub outline: Outline,
    /// Those of the entries that contain a membership, in order. A membership counts as soon as it is in the
    /// log.
    pub memberships: Vec<Entry>,
}

impl Restored {
    /// The position before the first entry of the log.
    pub fn start(&self) -> Position {
        self.on_disk.as_ref().map_or(self.base, |on_disk| on_disk.outline.start())
    }

    /// The entries in memory, preceded by the earlier entries that contain a membership.
    pub fn known_entries(&self) -> impl Iterator<Item = &Entry> {
        self.on_disk.iter().flat_map(|on_disk| &on_disk.memberships).chain(&self.entries)
    }
}

/// One node of a Raft cluster.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) state: NodeState,
    pub(crate) role: RoleState,
    dropped: Dropped,
}

impl Node {
    /// Starts as a follower that does not know the leader yet.
    ///
    /// # Panics
    /// If `config` or `restored` is invalid. Both come from this server, not from a peer.
    pub fn new(config: Config, restored: Restored) -> Self {
        Self { state: NodeState::new(config, restored), role: RoleState::Follower, dropped: Dropped::new() }
    }

    /// Handles one input and returns its effects.
    ///
    /// # Panics
    /// If an invariant is broken by this node or its caller, for example if a write completes that was never
    /// issued. Messages from peers never cause a panic.
    pub fn step(&mut self, input: Input) -> Effects {
        match input {
            Input::Tick => self.tick(),
            Input::Message { from, message } => {
                if let Err(reason) = self.receive(from, message) {
                    *self.dropped.entry(reason).or_default() += 1;
                }
            }
            Input::Persisted { write } => self.persisted(write),
            Input::Propose { payload } => self.propose(payload),
            Input::ApplyMore => self.state.applies_later = false,
            Input::TicksMissed => self.heartbeat_now(),
            Input::ApplyLater => self.apply_later(),
            Input::AnnounceCommit => self.announce_commit(),
            Input::Read { token } => self.read(token, None),
            Input::ReadFor { token, reader } => self.read(token, Some(&reader)),
            Input::Compact { snapshot, through } => self.compact(snapshot, through),
            Input::Forget { through } => self.forget(through),
            Input::Loaded { load, entries } => self.loaded(&load, entries),
            Input::Unreadable { through } => self.unreadable(through),
            Input::Install { last, membership } => self.install(last, membership),
            Input::Reconfigure { target } => self.reconfigure(&target),
            Input::ClientWaiting { to } => self.on_client_waiting(to),
            Input::Transfer { to } => self.start_transfer(to),
            Input::Depose => self.depose(),
            Input::Campaign => self.campaign(),
            Input::Unreachable { node } => self.unreachable(node),
            Input::Withdraw => self.withdraw(),
            Input::ApplyUntil { index } => self.set_apply_until(index),
        }
        self.state.finish_step()
    }

    /// Sets the readings of the caller's clocks. Heartbeat answers carry the readings, so call this before
    /// each message: the caller may have been frozen since the last message. `steady` is the caller's
    /// monotonic clock, in the same unit.
    pub fn set_clock(&mut self, clock: ClockReading, steady: u64) {
        (self.state.clock, self.state.steady) = (clock, steady);
    }

    fn tick(&mut self) {
        self.state.ticks += 1;
        if let RoleState::Leader(leader) = &mut self.role {
            if !leader.tick(&mut self.state) {
                self.become_follower(None);
            }
        } else if self.state.tick_timer() {
            if self.state.is_withdrawn || !self.state.may_campaign() {
                self.state.leader = None;
                self.state.reset_timer();
            } else {
                self.start_pre_vote();
            }
        }
    }

    /// Keeps this node from leading until the process restarts. A running pre-vote or campaign ends too.
    fn withdraw(&mut self) {
        self.state.is_withdrawn = true;
        self.stop_leading();
    }

    pub(crate) fn stop_leading(&mut self) {
        match self.role {
            RoleState::Follower => {}
            RoleState::PreCandidate(_) | RoleState::Candidate(_) | RoleState::Leader(_) => {
                self.become_follower(None);
            }
        }
    }

    fn apply_later(&mut self) {
        self.state.applies_later = true;
        self.heartbeat_now();
    }

    fn announce_commit(&mut self) {
        self.state.applies_later = true;
        if let RoleState::Leader(leader) = &mut self.role {
            sabotage!(announce_commit(&mut self.state));
            for &to in leader.peers.clone().iter() {
                leader.tell_commit(&mut self.state, to);
            }
        }
    }

    fn heartbeat_now(&mut self) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.heartbeat_everyone(&mut self.state);
        }
    }

    fn on_client_waiting(&mut self, to: NodeId) {
        if let RoleState::Leader(leader) = &mut self.role {
            leader.on_client_waiting(&mut self.state, to);
        }
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Verdict {
        let Message { term, body } = message;
        // Answers count only from members. Requests are accepted from any server, because this log may not
        // contain the newest members yet.
        if from == self.state.id || body.is_answer() && !self.state.membership().contains(from) {
            return Err(DropReason::UnknownSender);
        }
        self.apply_term_rule(from, term, &body)?;
        match body {
            Body::PreVote { last } => self.on_pre_vote(from, term, last),
            Body::PreVoteReply { granted: true } => self.on_pre_vote_granted(from, term),
            // A refusal only carries a term, which the term rule has already handled.
            Body::PreVoteReply { granted: false } => Ok(()),
            Body::Vote { last, is_transfer: _ } => {
                self.on_vote(from, last);
                Ok(())
            }
            Body::VoteReply { granted } => self.on_vote_reply(from, granted),
            Body::Append { run, commit } => {
                self.follow(from)?;
                follower::on_append(&mut self.state, from, run, commit)
            }
            Body::InstallSnapshot { last } => {
                self.follow(from)?;
                snapshot::on_offer(&mut self.state, from, last)
            }
            Body::TimeoutNow => self.on_timeout_now(from),
            Body::Heartbeat { round, commit } => {
                self.follow(from)?;
                follower::on_heartbeat(&mut self.state, from, round, commit)
            }
            Body::Appended { .. } | Body::Rejected { .. } | Body::HeartbeatReply { .. } => {
                self.receive_as_leader(from, &body)
            }
        }
    }

    /// The term rule for all roles (thesis §3.3): the node enters a later term, and the sender of an earlier
    /// term learns the current term. There are two exceptions. A pre-vote names a term that no node has
    /// entered. And a node that still hears from its leader ignores candidates (thesis §4.2.3); otherwise, a
    /// node that reaches only half of the cluster could depose the leader.
    fn apply_term_rule(&mut self, from: NodeId, term: Term, body: &Body) -> Verdict {
        sabotage!(apply_term_rule(&self.state, term, body));
        if matches!(body, Body::PreVote { .. } | Body::PreVoteReply { granted: true }) {
            return Ok(());
        }
        let is_campaign = matches!(body, Body::Vote { is_transfer: false, .. });
        if is_campaign && term != self.state.term() && self.has_leader_other_than(from) {
            return Err(DropReason::LeaderIsAlive);
        }
        if term < self.state.term() {
            self.answer_stale(from, body);
            return Err(DropReason::StaleTerm);
        }
        if term > self.state.term() {
            let was_asking = matches!(self.role, RoleState::PreCandidate(_));
            self.state.enter_term(term);
            let is_leader = matches!(
                body,
                Body::Append { .. }
                    | Body::InstallSnapshot { .. }
                    | Body::Heartbeat { .. }
                    | Body::TimeoutNow
            );
            self.become_follower(is_leader.then_some(from));
            if was_asking && matches!(body, Body::PreVoteReply { .. }) {
                // The pre-vote was refused because the term was too old, so it is repeated in the new one.
                self.start_pre_vote();
            }
        }
        Ok(())
    }

    /// Tells the sender of an old message the current term. Old answers need no reply.
    fn answer_stale(&mut self, from: NodeId, body: &Body) {
        let clock = self.state.clock;
        match body {
            Body::Vote { .. } => self.state.promise(from, Body::VoteReply { granted: false }),
            // Round 0 confirms no read, even if the receiver has become the leader of this term.
            Body::Append { .. } | Body::InstallSnapshot { .. } | Body::Heartbeat { .. } => {
                self.state.promise(
                    from,
                    Body::HeartbeatReply { round: Round::default(), clock, received: Index::ZERO },
                );
            }
            Body::PreVote { .. }
            | Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::TimeoutNow
            | Body::Appended { .. }
            | Body::Rejected { .. }
            | Body::HeartbeatReply { .. } => {}
        }
    }

    /// Whether this node is the leader, or still hears from a leader other than `candidate`. A leader that
    /// campaigns has given up its leadership.
    pub(crate) fn has_leader_other_than(&self, candidate: NodeId) -> bool {
        let leads = matches!(self.role, RoleState::Leader(_));
        leads || (self.state.has_live_leader() && self.state.leader != Some(candidate))
    }

    /// Accepts the sender as the leader of this term. A term has at most one leader, so a second leader is an
    /// error.
    pub(crate) fn follow(&mut self, from: NodeId) -> Verdict {
        if self.state.leader.is_some_and(|leader| leader != from) {
            return Err(DropReason::SecondLeader);
        }
        match self.role {
            RoleState::Follower => {}
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => self.become_follower(None),
            RoleState::Leader(_) => return Err(DropReason::SecondLeader),
        }
        self.state.leader = Some(from);
        self.state.reset_timer();
        Ok(())
    }

    /// Becomes a follower of `leader`, if known. Waiting reads are refused, because they can no longer be
    /// confirmed.
    pub(crate) fn become_follower(&mut self, leader: Option<NodeId>) {
        let before = std::mem::replace(&mut self.role, RoleState::Follower);
        self.state.leader = leader;
        match before {
            RoleState::Follower | RoleState::PreCandidate(_) => {}
            RoleState::Candidate(_) => self.state.reset_timer(),
            RoleState::Leader(before) => {
                self.state.reset_timer();
                let refusal = Refusal::NotLeader { leader };
                let outcomes = before
                    .reads
                    .into_tokens()
                    .into_iter()
                    .map(|token| ReadOutcome::Refused { token, refusal });
                self.state.effects.reads.extend(outcomes);
            }
        }
    }

    fn receive_as_leader(&mut self, from: NodeId, body: &Body) -> Verdict {
        let RoleState::Leader(leader) = &mut self.role else { return Err(DropReason::NotAsked) };
        match *body {
            Body::Appended { matched } => leader.on_appended(&mut self.state, from, matched),
            Body::Rejected { base, hint } => leader.on_rejected(&mut self.state, from, base, hint),
            Body::HeartbeatReply { round, clock, received } => {
                leader.on_heartbeat_reply(&mut self.state, from, (round, clock, received))
            }
            Body::PreVote { .. }
            | Body::PreVoteReply { .. }
            | Body::Vote { .. }
            | Body::VoteReply { .. }
            | Body::Append { .. }
            | Body::InstallSnapshot { .. }
            | Body::TimeoutNow
            | Body::Heartbeat { .. } => unreachable!("only what a leader is answered comes here"),
        }
    }

    fn persisted(&mut self, write: WriteId) {
        if !self.state.writes.complete(write) {
            return;
        }
        match &mut self.role {
            RoleState::Follower | RoleState::PreCandidate(_) => {}
            RoleState::Candidate(_) => self.count_votes(),
            RoleState::Leader(leader) => leader.advance(&mut self.state),
        }
    }

    fn reconfigure(&mut self, target: &Membership) {
        let proposed = match &mut self.role {
            RoleState::Leader(leader) => leader.reconfigure(&mut self.state, target),
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                Err(Refusal::NotLeader { leader: self.state.leader })
            }
        };
        self.state.effects.proposed = Some(proposed);
    }

    fn propose(&mut self, payload: Bytes) {
        let proposed = match &mut self.role {
            RoleState::Leader(leader) => leader.propose(&mut self.state, payload),
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                Err(Refusal::NotLeader { leader: self.state.leader })
            }
        };
        self.state.effects.proposed = Some(proposed);
    }

    fn read(&mut self, token: ReadToken, reader: Option<&Reader>) {
        match &mut self.role {
            RoleState::Leader(leader) => match reader {
                Some(reader) => leader.read_for(&mut self.state, token, reader),
                None => leader.read(&mut self.state, token),
            },
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {
                let refusal = Refusal::NotLeader { leader: self.state.leader };
                self.state.effects.reads.push(ReadOutcome::Refused { token, refusal });
            }
        }
    }
}

/// Read-only access.
impl Node {
    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.state.id
    }

    /// This node's role.
    pub fn role(&self) -> Role {
        self.role.role()
    }

    /// This node's term.
    pub fn term(&self) -> Term {
        self.state.term()
    }

    /// The node that this node voted for in this term.
    pub fn vote(&self) -> Option<NodeId> {
        self.state.vote()
    }

    /// The leader of this term, if known.
    pub fn leader(&self) -> Option<NodeId> {
        self.state.leader
    }

    /// The commit index.
    pub fn commit(&self) -> Index {
        self.state.log.commit()
    }

    /// The last index in [`Effects::apply`] or [`Effects::install`].
    pub fn applied(&self) -> Index {
        self.state.applied()
    }

    /// The last position of the log.
    pub fn last(&self) -> Position {
        self.state.log.last()
    }

    /// The position before the first entry, in memory or on disk.
    pub fn start(&self) -> Position {
        self.state.log.start()
    }

    /// The terms and sizes of all entries, in memory or on disk.
    pub fn outline(&self) -> &Outline {
        self.state.log.outline()
    }

    /// The position before the first entry in memory.
    pub fn base(&self) -> Position {
        self.state.log.base()
    }

    /// The position of the newest snapshot. A leader offers it to followers, unless it ends before the start.
    pub fn snapshot(&self) -> Position {
        self.state.log.snapshot()
    }

    /// The last durable index of the log on disk. May be below the start for a while, because a snapshot can
    /// become durable first.
    pub fn durable(&self) -> Index {
        self.state.writes.durable()
    }

    /// The last write that was issued.
    pub fn issued(&self) -> WriteId {
        self.state.writes.issued()
    }

    /// The term of the entry at `index`. Also known for the start.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.state.log.term_at(index)
    }

    /// The entry at `index`, if it is in memory.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.state.log.entry(index).or_else(|| self.state.read_ahead.entry(index))
    }

    /// The entries in memory whose index is above `after`, in order.
    pub fn entries_after(&self, after: Index) -> impl Iterator<Item = &Entry> {
        self.state.log.between(after, self.state.log.last().index)
    }

    /// The size of all entries in memory, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.state.log.bytes()
    }

    /// Ticks since the node was created, the unit of [`Progress::heard_tick`].
    pub fn ticks(&self) -> u64 {
        self.state.ticks
    }

    /// The size of the uncommitted entries, as limited by [`Limits::uncommitted_bytes_max`].
    pub fn uncommitted_bytes(&self) -> usize {
        self.state.log.uncommitted_bytes()
    }

    /// The size of the entries in memory that are not applied yet, committed or not.
    pub fn unapplied_bytes(&self) -> usize {
        let log = &self.state.log;
        let committed = log.between(self.applied(), log.commit()).map(Entry::cost);
        log.uncommitted_bytes() + committed.sum::<usize>()
    }

    /// Whether this node must not lead; see [`Input::Withdraw`].
    pub fn is_withdrawn(&self) -> bool {
        self.state.is_withdrawn
    }

    /// The last index that may be applied, if that is limited; see [`Input::ApplyUntil`].
    pub fn apply_until(&self) -> Option<Index> {
        self.state.apply_until
    }

    /// The current membership.
    pub fn membership(&self) -> &Membership {
        self.state.membership()
    }

    /// The current membership in a form that is cheap to keep, and to compare with itself.
    pub fn shared_membership(&self) -> &Arc<Membership> {
        self.state.memberships.latest()
    }

    /// The index of the entry or snapshot with the current membership; 0 for the founding one.
    pub fn membership_index(&self) -> Index {
        self.state.memberships.latest_index()
    }

    /// Whether a change of members is running.
    pub fn is_change_pending(&self) -> bool {
        self.state.is_change_pending()
    }

    /// The current voters.
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        self.state.membership().voters()
    }

    /// The state of each follower, if this node is the leader.
    pub fn progress(&self) -> Option<&BTreeMap<NodeId, Progress>> {
        match &self.role {
            RoleState::Leader(leader) => Some(&leader.progress),
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => None,
        }
    }

    /// Whether this node is the leader and has committed an entry of its own term. Only then does it know
    /// every committed entry and can confirm reads.
    pub fn is_leader_ready(&self) -> bool {
        match &self.role {
            RoleState::Leader(leader) => leader.is_ready(&self.state),
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => false,
        }
    }

    /// The clocks of the voters: this node's at its last tick, and those that followers have reported in this
    /// term. `None` if this node does not lead, or a majority has not reported its clocks yet.
    pub fn clocks(&self) -> Option<Clocks> {
        match &self.role {
            RoleState::Leader(leader) => leader.clocks(&self.state),
            RoleState::Follower | RoleState::PreCandidate(_) | RoleState::Candidate(_) => None,
        }
    }

    /// The number of dropped messages, by reason.
    pub fn dropped(&self) -> &Dropped {
        &self.dropped
    }
}
