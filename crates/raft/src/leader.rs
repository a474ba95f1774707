//! A leader in one term: it replicates its log, commits entries, confirms reads, and steps down if it cannot
//! reach a majority. More methods of `Leader` are in `fan_out.rs` (which follower gets entries when),
//! `load.rs` (entries that are only on disk), `read.rs`, `change.rs` (members) and `transfer.rs` (of
//! leadership).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::clocks::ClockReading;
use crate::effects::Refusal;
use crate::fan_out::FanOut;
use crate::membership::Membership;
use crate::message::{Body, LogSlice};
use crate::node_state::NodeState;
use crate::progress::{Progress, ProgressState};
use crate::read::Reads;
use crate::transfer::Transfer;
use crate::types::{ENTRY_OVERHEAD_BYTES, Entry, Index, NodeId, Payload, Position, Round};
use crate::verdict::{DropReason, Verdict};

/// The state of one leader in one term.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    /// All other members in ascending order: the keys of `progress`.
    pub(crate) peers: Arc<[NodeId]>,
    pub(crate) progress: BTreeMap<NodeId, Progress>,
    pub(crate) reads: Reads,
    pub(crate) heartbeat_ticks: u32,
    /// The index of this term's no-op.
    pub(crate) term_start: Index,
    /// The transfer of leadership that is running.
    pub(crate) transfer: Option<Transfer>,
    /// The commit index at each heartbeat interval of the last election timeout, the oldest first. These
    /// indexes show whether a learner has caught up.
    pub(crate) recent_commits: VecDeque<Index>,
    /// The highest replicated time that a follower has reported; 0 if no follower knew it.
    pub(crate) reported_time: u64,
    pub(crate) fan_out: FanOut,
}

impl Leader {
    /// Starts a term with a no-op. A leader can commit only entries of its own term by counting copies, and
    /// committing such an entry also commits all earlier entries (thesis §3.6.2).
    pub(crate) fn begin(node: &mut NodeState) -> Self {
        let last = node.log.last().index;
        let peers: Arc<[NodeId]> = node.membership().others(node.id).into();
        let progress = peers.iter().map(|&id| (id, Progress::new(last, node.ticks))).collect();
        let mut leader = Self {
            peers,
            progress,
            reads: Reads::default(),
            heartbeat_ticks: 0,
            term_start: last.next(),
            transfer: None,
            recent_commits: VecDeque::new(),
            reported_time: 0,
            fan_out: FanOut::new(last),
        };
        node.leader = Some(node.id);
        leader.append(node, Payload::Noop);
        leader.advance(node);
        // A heartbeat makes this leader known to all members at once.
        leader.heartbeat_everyone(node);
        leader
    }

    /// Whether this leader has committed an entry of its own term. From then on it knows every committed
    /// entry.
    pub(crate) fn is_ready(&self, node: &NodeState) -> bool {
        sabotage!(is_ready());
        node.log.commit() >= self.term_start
    }

    // --- requests ---

    pub(crate) fn propose(&mut self, node: &mut NodeState, payload: Bytes) -> Result<Position, Refusal> {
        if payload.len() > node.limits.entry_bytes_max {
            return Err(Refusal::TooLarge);
        }
        let uncommitted = node.log.uncommitted_bytes();
        let entry_cost = payload.len() + ENTRY_OVERHEAD_BYTES;
        // One entry is always allowed, even if it is larger than the limit.
        let is_full = uncommitted > 0 && uncommitted + entry_cost > node.limits.uncommitted_bytes_max;
        if is_full || self.transfer.is_some() {
            return Err(Refusal::Busy);
        }
        let position = self.append(node, Payload::Data(payload));
        self.advance(node);
        Ok(position)
    }

    /// Appends an entry of this term. [`Self::advance`] sends the entry while this node's disk still writes
    /// it.
    pub(crate) fn append(&mut self, node: &mut NodeState, payload: Payload) -> Position {
        let position = Position::new(node.term(), node.log.last().index.next());
        node.append(vec![Entry { position, payload }]);
        position
    }

    // --- progress ---

    /// Acts on new information, such as a new entry, an acknowledgement or a completed write. Entries carry
    /// the new commit index, so a separate message with the commit index is sent last, and only if it is
    /// still needed.
    pub(crate) fn advance(&mut self, node: &mut NodeState) {
        self.advance_commit(node);
        self.advance_change(node);
        self.send_entries(node);
        self.send_timeout_now(node);
        self.advance_reads(node);
        self.send_commit(node);
    }

    /// Commits what a majority has on disk, if the last of those entries is from this term: an older entry
    /// could still be replaced, even if a majority has it (figure 8 of the Raft paper). The leader counts its
    /// own log only as far as it is durable.
    pub(crate) fn advance_commit(&mut self, node: &mut NodeState) {
        sabotage!(advance_commit(self, node));
        let held = self.majority(node, node.writes.durable(), Progress::match_index);
        if held > node.log.commit() && node.log.term_at(held) == Some(node.term()) {
            let is_first = node.log.commit() < self.term_start;
            node.log.commit_to(held);
            let ClockReading { wall, replicated } = node.clock;
            if is_first && wall > 0 && replicated == 0 {
                // Ask the followers for their clocks. A report counts only from a follower with all entries
                // of earlier terms, and a majority has just got these entries.
                self.heartbeat_everyone(node);
            }
        }
    }

    /// The highest value that a majority has reached. `own` is the value of this node.
    pub(crate) fn majority<V: Ord + Default + Copy>(
        &self,
        node: &NodeState,
        own: V,
        value_of: impl Fn(&Progress) -> V,
    ) -> V {
        self.majority_of(node.membership(), node, own, value_of)
    }

    /// The highest value that a majority of `membership` has reached. `membership` need not be the latest
    /// membership.
    pub(crate) fn majority_of<V: Ord + Default + Copy>(
        &self,
        membership: &Membership,
        node: &NodeState,
        own: V,
        value_of: impl Fn(&Progress) -> V,
    ) -> V {
        let counts_itself = !node.is_own_id_reassigned();
        membership.reached(|id| match self.progress.get(&id) {
            Some(progress) => value_of(progress),
            None if id == node.id && counts_itself => own,
            None => V::default(),
        })
    }

    // --- messages to followers ---

    /// Sends everything that the limits allow to one follower.
    pub(crate) fn replicate(&mut self, node: &mut NodeState, to: NodeId) {
        let last = node.log.last().index;
        while self.progress[&to].may_send(last, &node.limits) && self.send_next(node, to, last) {}
    }

    /// Sends one append with the entries from `next_index` to `last`, or offers the snapshot if they are
    /// gone. An append without entries asks whether the follower has everything before `next_index`.
    ///
    /// Returns false if the follower must wait: for entries from this node's disk, or for a newer snapshot,
    /// because there is a gap between the snapshot and this log.
    pub(crate) fn send_next(&mut self, node: &mut NodeState, to: NodeId, last: Index) -> bool {
        sabotage!(send_next(self, node, to, last));
        let (start, snapshot) = (node.log.start().index, node.log.snapshot());
        let progress = self.progress_of(to);
        let next = progress.next_index();
        if next > start {
            // A probe needs no entries, so the disk is read only once the follower's position is known.
            let is_on_disk = next <= last.min(node.log.base().index);
            if is_on_disk && progress.state() == ProgressState::Replicate {
                self.load_next(node, to);
                return false;
            }
            let run = node.log.run_between(next.previous(), last, node.limits.append_bytes_max);
            self.send_run(node, to, run);
        } else if snapshot.index >= start {
            progress.offered(node.ticks);
            node.send(to, Body::InstallSnapshot { last: snapshot });
        } else {
            progress.await_snapshot();
            return false;
        }
        true
    }

    /// Sends entries that begin at the follower's `next_index`.
    pub(crate) fn send_run(&mut self, node: &mut NodeState, to: NodeId, run: LogSlice) {
        let commit = node.log.commit();
        let bytes = run.entries().iter().map(Entry::cost).sum();
        self.progress_of(to).sent(run.last().index, bytes, commit, node.ticks);
        node.send(to, Body::Append { run, commit });
    }

    pub(crate) fn heartbeat_everyone(&mut self, node: &mut NodeState) {
        self.heartbeat_ticks = 0;
        self.mark_timeout_now_unsent();
        for &to in self.peers.clone().iter() {
            self.heartbeat(node, to);
        }
    }

    pub(crate) fn heartbeat(&mut self, node: &mut NodeState, to: NodeId) {
        let progress = self.progress_of(to);
        let commit = progress.heartbeat_commit(node.log.commit());
        progress.advertise_commit(commit);
        node.send(to, Body::Heartbeat { round: self.reads.round(), commit });
    }

    pub(crate) fn progress_of(&mut self, member: NodeId) -> &mut Progress {
        self.progress.get_mut(&member).expect("every other member has progress")
    }

    // --- answers from followers ---

    pub(crate) fn on_appended(&mut self, node: &mut NodeState, from: NodeId, matched: Index) -> Verdict {
        if matched > node.log.last().index {
            return Err(DropReason::BeyondLog);
        }
        self.heard(node, from).advance(matched, node.log.start().index);
        self.advance(node);
        Ok(())
    }

    pub(crate) fn on_rejected(
        &mut self,
        node: &mut NodeState,
        from: NodeId,
        base: Index,
        hint: Position,
    ) -> Verdict {
        let progress = self.heard(node, from);
        if !progress.is_rejection_current(base) {
            return Err(DropReason::StaleRejection);
        }
        // `hint` is the highest position in the follower's log that both logs could share. Continue from the
        // highest position in this log that is not above it. If that is below our start, the follower needs a
        // snapshot.
        let common = node.log.outline().highest_not_above(hint).map(|position| position.index);
        progress.regress_next(base, common.unwrap_or(node.log.start().index.previous()));
        self.advance(node);
        Ok(())
    }

    pub(crate) fn on_heartbeat_reply(
        &mut self,
        node: &mut NodeState,
        from: NodeId,
        (round, clock, received): (Round, ClockReading, Index),
    ) -> Verdict {
        if round == Round::NONE {
            self.heard(node, from);
            return Ok(());
        }
        if round > self.reads.round() || received > node.log.last().index {
            return Err(DropReason::BeyondLog);
        }
        sabotage!(on_heartbeat_reply(self, node, from, (clock, received)));
        let term_start = self.term_start;
        let progress = self.heard(node, from);
        progress.echo(round);
        // A follower without the latest entries may know a different replicated time. `received` is checked
        // too, because the follower may have received these entries only after it sent this answer.
        let has_latest = progress.match_index() >= term_start && received >= term_start;
        if has_latest {
            progress.note_clock(clock, node.steady);
        }
        progress.received(received);
        if has_latest {
            self.reported_time = self.reported_time.max(clock.replicated);
        }
        self.find_lost_appends(node, from);
        self.advance(node);
        Ok(())
    }

    fn heard(&mut self, node: &NodeState, from: NodeId) -> &mut Progress {
        let progress = self.progress_of(from);
        progress.heard(node.ticks);
        progress
    }

    /// Finds lost appends: the follower answers heartbeats, but an append has had no answer for longer than a
    /// heartbeat interval.
    fn find_lost_appends(&mut self, node: &mut NodeState, from: NodeId) {
        let progress = self.progress_of(from);
        if !progress.is_overdue(node.ticks, node.limits.heartbeat_ticks) {
            return;
        }
        match progress.state() {
            ProgressState::Probe | ProgressState::Snapshot => progress.forget_probe(),
            // Send an append without entries that follows the last append. The follower rejects the empty
            // append if an earlier append was lost.
            ProgressState::Replicate => {
                let sent = progress.next_index().previous();
                self.send_next(node, from, sent);
            }
        }
    }

    // --- time ---

    /// Returns whether this node is still the leader. It steps down if it has not heard from a majority for
    /// the longest election timeout; otherwise, its clients would wait forever (thesis §6.2).
    pub(crate) fn tick(&mut self, node: &mut NodeState) -> bool {
        let last_contact = self.majority(node, node.ticks, Progress::heard_tick);
        let is_cut_off = node.ticks - last_contact >= u64::from(node.limits.election_ticks_max);
        if is_cut_off || !self.tick_leaving(node) {
            return false;
        }
        self.tick_fan_out(node);
        self.send_late_commits(node);
        self.note_commit(node);
        self.heartbeat_ticks += 1;
        if self.reads.must_ask_everyone() || self.heartbeat_ticks >= node.limits.heartbeat_ticks {
            self.heartbeat_everyone(node);
        }
        true
    }
}
