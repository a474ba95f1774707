//! Linearizable reads: numbered rounds of heartbeats that confirm a read index (thesis §6.4).

#[cfg(feature = "sabotage")]
use std::collections::BTreeSet;

use crate::effects::ReadOutcome;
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
/// - Only one round runs at a time. Reads that arrive meanwhile share the next one.
/// - Any majority confirms a round, no matter which followers were asked.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    /// The last round started.
    round: Round,
    pub(crate) confirming: Option<ReadRound>,
    waiting: Vec<ReadToken>,
    /// The followers that confirmed the last round, in ascending order. They are asked first in the next one.
    quickest: Vec<NodeId>,
}

/// A running round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadRound {
    /// The commit index at the start of the round.
    pub(crate) index: Index,
    /// The reads that this round confirms.
    pub(crate) tokens: Vec<ReadToken>,
    /// Only the followers in [`Reads::quickest`] were asked.
    asks_few: bool,
}

impl Reads {
    /// The last round started; zero before the first.
    pub(crate) fn round(&self) -> Round {
        self.round
    }

    /// The number of reads without an answer.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.confirming.as_ref().map_or(0, |round| round.tokens.len())
    }

    /// Queues a read for the next round.
    pub(crate) fn wait(&mut self, token: ReadToken) {
        sabotage!(wait(self, token));
        self.waiting.push(token);
    }

    /// Whether reads are waiting and no round is running.
    fn wants_round(&self) -> bool {
        self.confirming.is_none() && !self.waiting.is_empty()
    }

    /// Starts a round for all waiting reads. With `asks_few`, only the quickest followers are asked.
    fn start(&mut self, commit: Index, asks_few: bool) {
        assert!(self.wants_round(), "a round without need, or beside another");
        self.round = Round(self.round.0 + 1);
        let tokens = std::mem::take(&mut self.waiting);
        self.confirming = Some(ReadRound { index: commit, tokens, asks_few });
    }

    /// Whether all other followers must be asked too, because the quickest have not answered within a tick.
    /// True once per round.
    pub(crate) fn must_ask_everyone(&mut self) -> bool {
        self.confirming.as_mut().is_some_and(|round| std::mem::take(&mut round.asks_few))
    }

    /// Ends the running round if a majority has confirmed it. `who` are the followers that have confirmed it.
    fn confirm(&mut self, echoed: Round, who: impl Iterator<Item = NodeId>) -> Option<ReadRound> {
        sabotage!(confirm(self));
        if echoed < self.round {
            return None;
        }
        let round = self.confirming.take()?;
        self.quickest.clear();
        self.quickest.extend(who);
        Some(round)
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn encode_state(&self, out: &mut StateEncoder<'_>) {
        out.number(self.round.0);
        out.length(usize::from(self.confirming.is_some()));
        if let Some(round) = &self.confirming {
            out.number(round.index.0);
            out.length(round.tokens.len());
            round.tokens.iter().for_each(|token| out.number(token.0));
            out.number(u64::from(round.asks_few));
        }
        let quickest: BTreeSet<u64> = self.quickest.iter().map(|&id| out.renamed(id).get()).collect();
        out.length(quickest.len());
        quickest.into_iter().for_each(|id| out.number(id));
        out.length(self.waiting.len());
        self.waiting.iter().for_each(|token| out.number(token.0));
    }

    /// All reads without an answer, in the order of arrival.
    pub(crate) fn into_tokens(self) -> Vec<ReadToken> {
        let mut tokens = self.confirming.map(|round| round.tokens).unwrap_or_default();
        tokens.extend(self.waiting);
        tokens
    }
}

impl Leader {
    /// Confirms the reads of a round that a majority has answered, and starts the next round.
    pub(crate) fn advance_reads(&mut self, node: &mut NodeState) {
        if !self.is_ready(node) {
            return;
        }
        // If this node is the only voter, the next round is confirmed at once, so this runs again.
        loop {
            let round = self.reads.round;
            let echoed = self.majority(node, round, Progress::echoed);
            let who = self.progress.iter().filter(|(_, progress)| progress.echoed() == round);
            if let Some(ReadRound { index, tokens, .. }) = self.reads.confirm(echoed, who.map(|(&id, _)| id))
            {
                let outcomes = tokens.into_iter().map(|token| ReadOutcome::Confirmed { token, index });
                node.effects.reads.extend(outcomes);
            }
            if !self.reads.wants_round() {
                return;
            }
            let asks_few = self.are_majority(node, &self.reads.quickest);
            self.reads.start(node.log.commit(), asks_few);
            if !asks_few {
                self.heartbeat_everyone(node);
                continue;
            }
            for &to in self.peers.clone().iter() {
                if self.reads.quickest.contains(&to) {
                    self.heartbeat(node, to);
                }
            }
        }
    }
}
