//! Linearizable reads: numbered rounds of heartbeats that confirm a read index (thesis §6.4), and the reads
//! of followers that need no round.

#[cfg(feature = "sabotage")]
use std::collections::BTreeSet;
use std::collections::VecDeque;

use crate::effects::{ReadOutcome, Refusal};
use crate::input::Reader;
use crate::leader::Leader;
use crate::node_state::NodeState;
use crate::progress::Progress;
#[cfg(feature = "sabotage")]
use crate::state_encoder::StateEncoder;
use crate::types::{Index, NodeId, ReadToken, Round};

/// The reads of one leader in one term.
///
/// Invariants:
/// - A read joins a round only before the round's first message is sent. An answer to an earlier message may
///   be older than a write that another leader has acknowledged since.
/// - Rounds overlap. An answer confirms its own round and all earlier rounds, but no later round.
/// - Any majority confirms a round, no matter which followers were asked.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    /// The last round started.
    round: Round,
    /// The running rounds, the oldest first.
    pub(crate) running: VecDeque<ReadRound>,
    /// The reads for the next round.
    waiting: Vec<ReadToken>,
    /// The number of reads in `running` and `waiting`.
    count: usize,
    /// The followers that confirmed the last round, in ascending order. They are asked first in the next one.
    quickest: Vec<NodeId>,
    /// The last round is running, and only the followers in `quickest` were asked.
    has_asked_few: bool,
}

/// A running round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadRound {
    number: Round,
    /// The commit index at the start of the round.
    index: Index,
    /// The reads that this round confirms.
    pub(crate) tokens: Vec<ReadToken>,
}

impl Reads {
    /// The last round started; zero before the first.
    pub(crate) fn round(&self) -> Round {
        self.round
    }

    /// Queues a read for the next round.
    fn wait(&mut self, token: ReadToken) {
        self.count += 1;
        sabotage!(wait(self, token));
        self.waiting.push(token);
    }

    /// Starts a round for all waiting reads. With `asks_few`, only the quickest followers are asked.
    fn start(&mut self, commit: Index, asks_few: bool) {
        self.round = Round(self.round.0 + 1);
        let tokens = std::mem::take(&mut self.waiting);
        self.running.push_back(ReadRound { number: self.round, index: commit, tokens });
        self.has_asked_few = asks_few;
    }

    /// Whether all other followers must be asked too, because the quickest have not answered within a tick.
    /// True once per round.
    pub(crate) fn must_ask_everyone(&mut self) -> bool {
        std::mem::take(&mut self.has_asked_few)
    }

    /// Ends the oldest round, if it is not later than `echoed`, the latest round that a majority has
    /// answered.
    fn confirm(&mut self, echoed: Round) -> Option<ReadRound> {
        let round = self.running.pop_front_if(|round| is_confirmed(round.number, echoed))?;
        self.count -= round.tokens.len();
        self.has_asked_few &= !self.running.is_empty();
        Some(round)
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn encode_state(&self, out: &mut StateEncoder<'_>) {
        out.number(self.round.0);
        out.number(u64::from(self.has_asked_few));
        out.length(self.running.len());
        for round in &self.running {
            out.number(round.index.0);
            out.length(round.tokens.len());
            round.tokens.iter().for_each(|token| out.number(token.0));
        }
        let quickest: BTreeSet<u64> = self.quickest.iter().map(|&id| out.renamed(id).get()).collect();
        out.length(quickest.len());
        quickest.into_iter().for_each(|id| out.number(id));
        out.length(self.waiting.len());
        self.waiting.iter().for_each(|token| out.number(token.0));
    }

    /// All reads without an answer, in the order of arrival.
    pub(crate) fn into_tokens(self) -> Vec<ReadToken> {
        self.running.into_iter().flat_map(|round| round.tokens).chain(self.waiting).collect()
    }
}

fn is_confirmed(round: Round, echoed: Round) -> bool {
    sabotage!(is_confirmed(round, echoed));
    round <= echoed
}

impl Leader {
    /// Confirms a read with the next round.
    pub(crate) fn read(&mut self, node: &mut NodeState, token: ReadToken) {
        if self.reads.count >= node.limits.reads_waiting_max {
            node.effects.reads.push(ReadOutcome::Refused { token, refusal: Refusal::Busy });
            return;
        }
        self.reads.wait(token);
        self.advance(node);
    }

    /// Confirms the read of a follower: at once if its request proves enough, and otherwise with a round.
    pub(crate) fn read_for(&mut self, node: &mut NodeState, token: ReadToken, reader: &Reader) {
        sabotage!(read_for(self, node, reader));
        if !self.needs_no_round(node, reader) {
            return self.read(node, token);
        }
        node.effects.reads.push(ReadOutcome::Confirmed { token, index: node.log.commit() });
        self.tell_commit(node, reader.id);
    }

    /// Whether no later leader can have committed anything before the follower's read began. The follower was
    /// in this term after the read began, and this leader still is. A later leader needs a vote from one of
    /// them if they are a majority. `docs/internals/design/consensus.md` has the proof.
    ///
    /// The request says nothing about reads that began after it was sent, so it never counts for a round.
    fn needs_no_round(&self, node: &NodeState, reader: &Reader) -> bool {
        let conditions = ReadConditions {
            is_same_term: reader.term == node.term(),
            is_ready: self.is_ready(node),
            is_member: self.progress.contains_key(&reader.id)
                && node.membership().has_info(reader.id, &reader.info),
            is_majority: self.are_majority(node, &[reader.id]),
        };
        sabotage!(needs_no_round(node, reader, conditions));
        conditions.all_hold()
    }

    /// Confirms the reads of the rounds that a majority has answered, and starts the next round.
    pub(crate) fn advance_reads(&mut self, node: &mut NodeState) {
        if self.reads.count == 0 || !self.is_ready(node) {
            return;
        }
        self.confirm_rounds(node);
        if self.reads.waiting.is_empty() || self.reads.running.len() >= node.limits.read_rounds_max {
            return;
        }
        let asks_few = self.are_majority(node, &self.reads.quickest);
        self.reads.start(node.log.commit(), asks_few);
        if asks_few {
            for &to in self.peers.clone().iter() {
                if self.reads.quickest.contains(&to) {
                    self.heartbeat(node, to);
                }
            }
        } else {
            self.heartbeat_everyone(node);
        }
        // If this node is the only voter, it needs no answer.
        self.confirm_rounds(node);
    }

    fn confirm_rounds(&mut self, node: &mut NodeState) {
        let echoed = self.majority(node, self.reads.round, Progress::echoed);
        while let Some(ReadRound { number, index, tokens }) = self.reads.confirm(echoed) {
            node.effects
                .reads
                .extend(tokens.into_iter().map(|token| ReadOutcome::Confirmed { token, index }));
            let who = self.progress.iter().filter(|(_, progress)| progress.echoed() >= number);
            self.reads.quickest.clear();
            self.reads.quickest.extend(who.map(|(&id, _)| id));
        }
    }
}

/// What must hold for a follower's read to need no round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadConditions {
    /// The follower has asked in the leader's term.
    pub(crate) is_same_term: bool,
    /// The leader has committed an entry of its term, so its commit index covers all earlier terms.
    pub(crate) is_ready: bool,
    /// The sender is the member with that id, and not a server that has been replaced.
    pub(crate) is_member: bool,
    /// The leader and the follower are a majority of the latest membership, and of both halves if it is
    /// joint.
    pub(crate) is_majority: bool,
}

impl ReadConditions {
    pub(crate) fn all_hold(self) -> bool {
        self.is_same_term && self.is_ready && self.is_member && self.is_majority
    }
}
