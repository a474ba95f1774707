//! One node with its disk and its queued writes, and the effect of one event on it. This module knows neither
//! other nodes nor earlier events.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_raft::{
    Body, Config, DropReason, Effects, Entry, Envelope, HardState, Index, Input, Limits, Message, Node,
    NodeId, Payload, Persist, Position, ReadOutcome, ReadToken, Reader, Restored, Role, Round,
};

use super::start::INFO;
use super::{Bounds, Sabotage, Start};

/// The shortest election timeout that is possible with one heartbeat per tick.
const ELECTION_TICKS: u32 = 2;

/// The id of the node at `place`, counted from 0.
pub(super) fn node_id(place: usize) -> NodeId {
    NodeId::new(place as u64 + 1).expect("one or more")
}

pub(super) fn place_of(id: NodeId) -> usize {
    id.get() as usize - 1
}

/// A message in flight.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) content: Content,
}

#[derive(Clone, Debug)]
pub(super) enum Content {
    Raft(Message),
    /// A request for a read index. The search checks the index where the leader confirms it, so there is no
    /// reply.
    ReadIndex(ReadToken, Reader),
}

/// What survives a crash.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) hard_state: HardState,
    /// The position before the first entry.
    base: Position,
    entries: Vec<Entry>,
    /// The newest snapshot, which is a separate file.
    snapshot: Position,
}

impl Disk {
    fn write(&mut self, persist: &Persist) {
        self.hard_state = persist.hard_state.unwrap_or(self.hard_state);
        if let Some(base) = persist.reset_to {
            self.base = base;
            self.entries.clear();
        }
        if let Some(first) = persist.entries.first() {
            self.entries.retain(|entry| entry.position.index < first.position.index);
            self.entries.extend(persist.entries.iter().cloned());
        }
    }

    fn holds(&self, position: Position) -> bool {
        self.base == position || self.entries.iter().any(|entry| entry.position == position)
    }

    fn compact(&mut self, snapshot: Position) {
        self.snapshot = snapshot;
        if self.holds(snapshot) {
            self.base = snapshot;
            self.entries.retain(|entry| entry.position.index > snapshot.index);
        }
    }

    /// The state after a restart. A log that does not contain the snapshot's position starts over there.
    fn recover(&mut self) -> Restored {
        if !self.holds(self.snapshot) {
            self.base = self.snapshot;
            self.entries.clear();
        }
        let Self { hard_state, base, entries, snapshot } = self.clone();
        Restored { hard_state, on_disk: None, base, entries, snapshot, membership: None }
    }
}

/// An event other than the delivery of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Act {
    /// The election timer expires.
    TimeOut,
    /// The node is granted a pre-vote. The search invents this reply (`Bounds::granted_pre_votes`).
    GrantPreVote,
    Heartbeat,
    Sync,
    Crash,
    Propose(u8),
    /// A read with this token begins at the leader.
    Read(u8),
    /// A read with this token begins at a follower, which asks the node at this place. A real follower asks
    /// only its leader, but the proof does not depend on that.
    FollowerRead(u8, u8),
    /// A read with this token begins at a server whose id now belongs to this leader's next node.
    ReplacedRead(u8),
    /// The leader begins the change of [`Start::target`].
    Reconfigure,
    Compact,
    /// The snapshot that the node requested has arrived.
    Install,
}

/// A node with its disk and its queued writes.
#[derive(Clone, Debug)]
pub(super) struct Local {
    start: Start,
    pub(super) node: Node,
    pub(super) disk: Disk,
    pub(super) pending: VecDeque<Persist>,
    /// The position of the snapshot that the node has requested most recently, until it arrives.
    fetched: Option<Position>,
}

/// The result of an event.
pub(super) struct Outcome {
    pub(super) local: Local,
    pub(super) sent: Vec<Packet>,
    pub(super) reads: Vec<ReadOutcome>,
    pub(super) installed: Option<Position>,
}

impl Local {
    pub(super) fn new(start: Start, id: NodeId) -> Self {
        Self::boot(start, id, Disk::default())
    }

    fn boot(start: Start, id: NodeId, mut disk: Disk) -> Self {
        let limits = Limits {
            heartbeat_ticks: 1,
            election_ticks_min: ELECTION_TICKS,
            election_ticks_max: ELECTION_TICKS,
            election_backoff_max: 1,
            retry_ticks_min: ELECTION_TICKS,
            retry_ticks_max: ELECTION_TICKS,
            entry_bytes_max: 64,
            append_bytes_max: 1 << 10,
            load_bytes_max: 1 << 10,
            inflight_bytes_max: 1 << 10,
            inflight_messages_max: 4,
            uncommitted_bytes_max: 1 << 10,
            apply_bytes_max: 1 << 10,
            reads_waiting_max: 4,
            read_rounds_max: 2,
            notice_ticks: u32::MAX,
            defers_entries: false,
        };
        let node = Node::new(
            Config { id, membership: start.founding(), own_info: INFO, limits, seed: 0 },
            disk.recover(),
        );
        Self { start, node, disk, pending: VecDeque::new(), fetched: None }
    }

    /// Whether the event is possible.
    pub(super) fn can(&self, act: Act, terms_max: u64) -> bool {
        let role = self.node.role();
        match act {
            Act::TimeOut => role != Role::Leader && self.node.term().0 < terms_max,
            Act::GrantPreVote => role == Role::PreCandidate && self.node.term().0 < terms_max,
            Act::Sync => !self.pending.is_empty(),
            Act::Crash => true,
            Act::Compact => self.node.applied() > self.node.snapshot().index,
            Act::Install => self.fetched.is_some(),
            Act::FollowerRead(_, asked) => role == Role::Follower && node_id(asked.into()) != self.node.id(),
            Act::Heartbeat | Act::Propose(_) | Act::Read(_) | Act::ReplacedRead(_) | Act::Reconfigure => {
                role == Role::Leader
            }
        }
    }

    /// Applies an event to a copy of the node. Fails if an assertion of the node fails.
    pub(super) fn act(&self, act: Act, sabotage: Option<Sabotage>, grants: bool) -> Result<Outcome, String> {
        match act {
            Act::Crash => Ok(self.crashed(sabotage)),
            Act::Sync => self.synced(sabotage),
            Act::TimeOut => {
                let ticks = (0..ELECTION_TICKS).map(|_| Input::Tick);
                let mut outcome = self.steps(ticks, sabotage)?;
                if grants {
                    outcome.sent.retain(|packet| {
                        !matches!(packet.content, Content::Raft(Message { body: Body::PreVote { .. }, .. }))
                    });
                }
                Ok(outcome)
            }
            Act::GrantPreVote => {
                let term = self.node.term().next().expect("terms are few");
                let message = Message { term, body: Body::PreVoteReply { granted: true } };
                let voters = self.node.voters().iter().filter(|id| **id != self.node.id());
                self.steps(voters.map(|&from| Input::Message { from, message: message.clone() }), sabotage)
            }
            Act::Heartbeat => self.steps([Input::Tick], sabotage),
            Act::Propose(number) => {
                self.steps([Input::Propose { payload: Bytes::from(vec![number]) }], sabotage)
            }
            Act::Read(token) => self.steps([Input::Read { token: ReadToken(token.into()) }], sabotage),
            Act::FollowerRead(token, asked) => {
                let (from, to) = (self.node.id(), node_id(asked.into()));
                let reader = Reader { id: from, term: self.node.term(), info: INFO };
                let request =
                    Packet { from, to, content: Content::ReadIndex(ReadToken(token.into()), reader) };
                Ok(Outcome { sent: vec![request], ..Outcome::of(self.clone()) })
            }
            Act::ReplacedRead(token) => {
                let id = node_id((place_of(self.node.id()) + 1) % self.start.nodes());
                let reader = Reader { id, term: self.node.term(), info: Bytes::from_static(b"replaced") };
                self.steps([Input::ReadFor { token: ReadToken(token.into()), reader }], sabotage)
            }
            Act::Reconfigure => {
                self.steps(self.start.target().map(|target| Input::Reconfigure { target }), sabotage)
            }
            Act::Compact => self.compacted(sabotage),
            Act::Install => {
                let mut local = self.clone();
                let last = local.fetched.take().expect("`can` was true");
                if last.index > local.disk.snapshot.index {
                    local.disk.snapshot = last;
                }
                local.steps([Input::Install { last, membership: None }], sabotage)
            }
        }
    }

    /// Takes a snapshot, and compacts the log of the node. The log on the disk is compacted only if no writes
    /// are pending, because a pending write may overwrite the same entries.
    fn compacted(&self, sabotage: Option<Sabotage>) -> Result<Outcome, String> {
        let mut local = self.clone();
        let through = local.node.applied();
        let term = local.node.term_at(through).ok_or("applied entries are gone without a snapshot")?;
        let snapshot = Position::new(term, through);
        if local.pending.is_empty() {
            local.disk.compact(snapshot);
        }
        local.disk.snapshot = snapshot;
        local.steps([Input::Compact { snapshot, through }], sabotage)
    }

    pub(super) fn deliver(&self, packet: &Packet, sabotage: Option<Sabotage>) -> Result<Outcome, String> {
        let input = match packet.content.clone() {
            Content::Raft(message) => Input::Message { from: packet.from, message },
            Content::ReadIndex(token, reader) => Input::ReadFor { token, reader },
        };
        let outcome = self.steps([input], sabotage)?;
        if sabotage.is_some() {
            // With a deliberate bug, another node may really violate the protocol. The checks of the Raft
            // properties must find that bug, so the check below is skipped.
            return Ok(outcome);
        }
        let (before, after) = (self.node.dropped(), outcome.local.node.dropped());
        let broken = [
            DropReason::UnknownSender,
            DropReason::SecondLeader,
            DropReason::ContradictsCommitted,
            DropReason::BeyondLog,
            DropReason::TermAhead,
        ];
        match broken.iter().find(|reason| before.get(reason) != after.get(reason)) {
            Some(reason) => Err(format!("{} considers {} broken: {reason}", packet.to, packet.from)),
            None => Ok(outcome),
        }
    }

    fn crashed(&self, sabotage: Option<Sabotage>) -> Outcome {
        let mut disk = self.disk.clone();
        match sabotage {
            Some(Sabotage::ForgetsVote) => disk.hard_state.vote = None,
            Some(Sabotage::ForgetsLog) => disk.entries.clear(),
            Some(Sabotage::ForgetsSnapshot) if disk.snapshot != Position::ZERO => {
                disk = Disk { hard_state: disk.hard_state, ..Disk::default() };
            }
            Some(
                Sabotage::ForgetsSnapshot
                | Sabotage::AnswersBeforeSync
                | Sabotage::ReportsBeforeSync
                | Sabotage::Named(_),
            )
            | None => {}
        }
        Outcome::of(Self::boot(self.start, self.node.id(), disk))
    }

    fn synced(&self, sabotage: Option<Sabotage>) -> Result<Outcome, String> {
        let mut local = self.clone();
        let write = local.pending.pop_front().expect("`can` was true");
        local.disk.write(&write);
        let from = local.node.id();
        let released: Vec<Packet> =
            write.send_after.into_iter().map(|envelope| Packet::from(from, envelope)).collect();
        let mut outcome = local.steps([Input::Persisted { write: write.write }], sabotage)?;
        outcome.sent.extend(released);
        Ok(outcome)
    }

    fn steps(
        &self,
        inputs: impl IntoIterator<Item = Input>,
        sabotage: Option<Sabotage>,
    ) -> Result<Outcome, String> {
        let mut outcome = Outcome::of(self.clone());
        for input in inputs {
            // The state is a copy, so a panic cannot damage it.
            let stepped = catch_unwind(AssertUnwindSafe(|| outcome.take(input, sabotage)));
            stepped.map_err(|_| format!("an assertion of {} fails", self.node.id()))?;
        }
        Ok(outcome)
    }

    /// Everything that affects the node's future behaviour, as a list of numbers.
    pub(super) fn words(&self, rename: &dyn Fn(NodeId) -> NodeId) -> Vec<u64> {
        let mut words = self.node.encode_state(rename);
        words.extend(hard_state_words(self.disk.hard_state, rename));
        for position in [self.disk.base, self.disk.snapshot, self.fetched.unwrap_or_default()] {
            words.extend([position.term.0, position.index.0]);
        }
        push_entries(&mut words, &self.disk.entries);
        for write in &self.pending {
            // Term and vote can both be zero, so a write without them needs a special value.
            words.extend(write.hard_state.map_or([u64::MAX; 2], |hard| hard_state_words(hard, rename)));
            let reset_to = write.reset_to.unwrap_or_default();
            words.extend([reset_to.term.0, reset_to.index.0]);
            push_entries(&mut words, &write.entries);
            words.push(write.send_after.len() as u64);
            for envelope in &write.send_after {
                words.push(rename(envelope.to).get());
                push_message(&mut words, &envelope.message);
            }
        }
        words
    }
}

impl Outcome {
    fn of(local: Local) -> Self {
        Self { local, sent: Vec::new(), reads: Vec::new(), installed: None }
    }

    fn take(&mut self, input: Input, sabotage: Option<Sabotage>) {
        let id = self.local.node.id();
        let effects = self.local.node.step(input);
        let Effects {
            send_now,
            persist,
            install,
            apply: _,
            more_to_apply,
            proposed: _,
            reads,
            fetch,
            load: _,
        } = effects;
        self.installed = install.or(self.installed);
        self.local.fetched = fetch.map(|fetch| fetch.last).or(self.local.fetched);
        assert!(!more_to_apply, "the bounds are below what one step hands over");
        self.sent.extend(send_now.into_iter().map(|envelope| Packet::from(id, envelope)));
        self.reads.extend(reads);
        let Some(mut write) = persist else { return };
        if sabotage == Some(Sabotage::AnswersBeforeSync) {
            self.sent.extend(write.send_after.drain(..).map(|envelope| Packet::from(id, envelope)));
        }
        let number = write.write;
        self.local.pending.push_back(write);
        if sabotage == Some(Sabotage::ReportsBeforeSync) {
            self.take(Input::Persisted { write: number }, sabotage);
        }
    }
}

impl Packet {
    fn from(from: NodeId, envelope: Envelope) -> Self {
        Self { from, to: envelope.to, content: Content::Raft(envelope.message) }
    }

    pub(super) fn words(&self, rename: &dyn Fn(NodeId) -> NodeId) -> Vec<u64> {
        let mut words = vec![rename(self.from).get(), rename(self.to).get()];
        match &self.content {
            Content::Raft(message) => push_message(&mut words, message),
            Content::ReadIndex(token, reader) => words.extend([reader.term.0, 11, token.0]),
        }
        words
    }

    /// Whether the receiver will ignore the message, now and after any crash, because the message's term has
    /// passed, or the receiver no longer waits for this reply.
    pub(super) fn is_dead_at(&self, receiver: &Local, bounds: &Bounds) -> bool {
        let Content::Raft(message) = &self.content else { return false };
        let term = message.term;
        let durable = receiver.disk.hard_state.term;
        let (node, role) = (&receiver.node, receiver.node.role());
        let asks = |wanted: Role| node.term() == term && role == wanted;
        match message.body {
            Body::PreVoteReply { .. } | Body::VoteReply { granted: false } => durable >= term,
            Body::VoteReply { granted: true } => durable >= term && !asks(Role::Candidate),
            // This reply only shows that the sender is alive, which matters only if time passes.
            Body::HeartbeatReply { round: Round(0), .. } if bounds.heartbeats == 0 => durable >= term,
            // The first heartbeat of a term asks for the follower's clock. All its other information is also
            // in the append that is sent with it, so this search assumes that the heartbeat is lost.
            Body::Heartbeat { round: Round(0), commit: Index::ZERO } if bounds.heartbeats == 0 => true,
            // A candidate may still become leader, and may get a reply in this term to a request from the
            // previous term.
            Body::Appended { .. } | Body::Rejected { .. } | Body::HeartbeatReply { .. } => {
                durable >= term && !asks(Role::Leader) && !asks(Role::Candidate)
            }
            Body::PreVote { .. } if term.0 > bounds.terms => true,
            Body::PreVote { .. }
            | Body::Vote { .. }
            | Body::Append { .. }
            | Body::InstallSnapshot { .. }
            | Body::TimeoutNow
            | Body::Heartbeat { .. } => false,
        }
    }
}

fn hard_state_words(hard_state: HardState, rename: &dyn Fn(NodeId) -> NodeId) -> [u64; 2] {
    [hard_state.term.0, hard_state.vote.map_or(0, |id| rename(id).get())]
}

/// The entries as numbers, preceded by their count.
pub(super) fn push_entries(words: &mut Vec<u64>, entries: &[Entry]) {
    words.push(entries.len() as u64);
    for entry in entries {
        let Position { term, index } = entry.position;
        words.extend([term.0, index.0]);
        words.push(match &entry.payload {
            Payload::Noop => u64::MAX,
            // Here a proposal is one byte.
            Payload::Data(data) => data.first().copied().map_or(0, u64::from),
            // Here there is at most one change.
            Payload::Membership(membership) => u64::MAX - 1 - u64::from(membership.is_joint()),
        });
    }
}

fn push_message(words: &mut Vec<u64>, message: &Message) {
    words.push(message.term.0);
    match &message.body {
        Body::PreVote { last } => words.extend([0, last.term.0, last.index.0]),
        Body::PreVoteReply { granted } => words.extend([1, u64::from(*granted)]),
        Body::Vote { last, is_transfer } => {
            words.extend([2, last.term.0, last.index.0, u64::from(*is_transfer)]);
        }
        Body::TimeoutNow => words.push(10),
        Body::VoteReply { granted } => words.extend([3, u64::from(*granted)]),
        Body::Append { run, commit } => {
            let Position { term, index } = run.base();
            words.extend([4, term.0, index.0, commit.0]);
            push_entries(words, run.entries());
        }
        Body::Appended { matched } => words.extend([5, matched.0]),
        Body::Rejected { base, hint } => words.extend([6, base.0, hint.term.0, hint.index.0]),
        Body::Heartbeat { round, commit } => words.extend([7, round.0, commit.0]),
        Body::HeartbeatReply { round, clock, received } => {
            words.extend([8, round.0, clock.wall, received.0]);
        }
        Body::InstallSnapshot { last } => words.extend([9, last.term.0, last.index.0]),
    }
}
