//! Deliberate bugs. The simulator turns on one at a time and must find it, which proves that its checks work.
//! The feature `sabotage` compiles this file, and only `quorate-sim` asks for it.
//!
//! The correct code does not mention the bugs. A function that a bug can change starts with
//! `sabotage!(name(arguments))`, which calls the function `name` of this file. If that returns
//! `Some(result)`, the function returns this wrong result; after `None` the correct code runs. The names of
//! the bugs are those of the simulator's catalogue, which also describes them.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;

use crate::clocks::ClockReading;
use crate::input::Reader;
use crate::leader::Leader;
use crate::membership::{Membership, Memberships};
use crate::message::Body;
use crate::node::Node;
use crate::node_state::NodeState;
use crate::progress::Progress;
use crate::read::{ReadConditions, Reads};
use crate::role::Role;
use crate::types::{Entry, Index, NodeId, Position, ReadToken, Round, Term};
use crate::verdict::Verdict;

thread_local! {
    static BUG: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// From now on all servers of this thread have this bug and no other.
pub fn turn_on(bug: Option<&'static str>) {
    BUG.set(bug);
}

/// Whether the servers of this thread have this bug.
pub fn is_on(bug: &str) -> bool {
    BUG.get() == Some(bug)
}

/// Runs `call` with the bug switched off, so that a bug can call the correct function that it replaces.
pub fn correctly<R>(call: impl FnOnce() -> R) -> R {
    let bug = BUG.take();
    let result = call();
    BUG.set(bug);
    result
}

// --- messages sent too early or not at all ---

pub(crate) fn send(node: &mut NodeState, to: NodeId, body: &Body) -> Option<()> {
    let waits = is_on("heartbeat-behind-sync") && matches!(body, Body::Heartbeat { .. });
    waits.then(|| node.send_after_sync(to, body.clone()))
}

pub(crate) fn promise(node: &mut NodeState, to: NodeId, body: &Body) -> Option<()> {
    let is_vote = matches!(body, Body::Vote { .. } | Body::VoteReply { .. });
    if is_on("vote-before-sync") && is_vote || is_on("term-before-sync") && !is_vote {
        node.send(to, body.clone());
    } else if is_on("echo-behind-sync") && matches!(body, Body::HeartbeatReply { .. }) {
        node.send_after_sync(to, body.clone());
    } else if !is_on("silent-pre-vote") || !matches!(body, Body::PreVoteReply { granted: false }) {
        return None;
    }
    Some(())
}

/// With this bug, an entry counts as durable too early: it has replaced an older entry, and only the disk
/// write of the older entry has completed.
pub(crate) fn limit_pending_writes() -> Option<()> {
    is_on("older-write").then_some(())
}

// --- elections ---

pub(crate) fn set_timeout(current_ticks: u32) -> Option<()> {
    (is_on("timeout-drawn-once") && current_ticks > 0).then_some(())
}

/// With this bug, neither of two simultaneous pre-candidates abandons its pre-vote, so only different
/// timeouts could end a split vote.
pub(crate) fn is_ahead_of_rival() -> Option<bool> {
    is_on("timeout-drawn-once").then_some(false)
}

pub(crate) fn timeout_factor() -> Option<u32> {
    is_on("timeout-never-longer").then_some(1)
}

pub(crate) fn unreachable(node: &mut Node, leader: NodeId) -> Option<()> {
    let has_lost_leader = node.role() == Role::Follower && node.leader() == Some(leader);
    (is_on("campaign-for-broken-way") && has_lost_leader).then(|| node.start_campaign(false))
}

pub(crate) fn apply_term_rule(node: &NodeState, term: Term, body: &Body) -> Option<Verdict> {
    let is_stale = term < node.term() && matches!(body, Body::Appended { .. });
    (is_on("stale-acknowledgement") && is_stale).then_some(Ok(()))
}

// --- replication ---

pub(crate) fn advance_commit(leader: &Leader, node: &mut NodeState) -> Option<()> {
    let matched = |id| leader.progress.get(&id).map(Progress::match_index).unwrap_or_default();
    let held_with = |own| node.membership().reached(|id| if id == node.id { own } else { matched(id) });
    let durable = node.writes.durable();
    let held = if is_on("leader-before-sync") {
        held_with(node.log.last().index)
    } else if is_on("commit-without-majority") && leader.peers.len() >= 4 {
        let most = leader.peers.iter().copied().map(matched).max().unwrap_or_default();
        durable.min(most)
    } else if is_on("commit-old-term") {
        held_with(durable)
    } else {
        return None;
    };
    let is_own_term = node.log.term_at(held) == Some(node.term());
    if held > node.log.commit() && (is_own_term || is_on("commit-old-term")) {
        node.log.commit_to(held);
    }
    Some(())
}

/// With this bug, a leader announces the commit of a slow write that only its own disk has.
pub(crate) fn announce_commit(node: &mut NodeState) -> Option<()> {
    let durable = node.writes.durable();
    if is_on("commit-announced-early") && durable > node.log.commit() {
        node.log.commit_to(durable);
    }
    None
}

/// With this bug, the next index may be as low as the match index, or lower.
pub(crate) fn next_index_min() -> Option<Index> {
    is_on("next-below-match").then_some(Index(1))
}

/// With this bug, the leader sends the log from its first entry on, whatever the follower needs.
pub(crate) fn send_next(leader: &mut Leader, node: &mut NodeState, to: NodeId, last: Index) -> Option<bool> {
    let progress = leader.progress.get_mut(&to)?;
    let base = node.log.base().index;
    if !is_on("purged-log-to-send") || progress.next_index() > node.log.start().index {
        return None;
    }
    let run = node.log.run_between(base, last, node.limits.append_bytes_max);
    let commit = node.log.commit();
    let bytes = run.entries().iter().map(Entry::cost).sum();
    progress.sent(run.last().index, bytes, commit, node.ticks);
    node.send(to, Body::Append { run, commit });
    Some(true)
}

/// With this bug, entries that were read back from the disk are used without checking their terms, although
/// the log may have replaced them meanwhile.
pub(crate) fn verified(entries: &[Entry]) -> Option<Vec<Entry>> {
    is_on("replaced-entry-used").then(|| entries.to_vec())
}

/// With this bug, all entries that are only on disk count as committed.
pub(crate) fn committed_start(node: &NodeState) -> Option<Index> {
    is_on("entries-on-disk-committed").then(|| node.log.base().index.next())
}

pub(crate) fn memberships_on_disk() -> Option<&'static [Entry]> {
    is_on("members-on-disk-ignored").then_some(&[])
}

pub(crate) fn tick_fan_out(leader: &Leader) -> Option<()> {
    (is_on("spared-for-ever") && !leader.fan_out.immediate.is_empty()).then_some(())
}

// --- reads ---

pub(crate) fn is_ready() -> Option<bool> {
    (is_on("read-before-own-commit") || is_on("change-in-one-step")).then_some(true)
}

pub(crate) fn wait(reads: &mut Reads, token: ReadToken) -> Option<()> {
    let round = reads.running.back_mut().filter(|_| is_on("read-joins-round"))?;
    round.tokens.push(token);
    Some(())
}

pub(crate) fn is_confirmed(round: Round, echoed: Round) -> Option<bool> {
    let is_next = echoed.0 > 0 && round.0 == echoed.0 + 1;
    (is_on("read-without-round") || is_on("answer-confirms-next-round") && is_next).then_some(true)
}

/// With this bug, a follower's request counts as its answer to the latest round.
pub(crate) fn read_for(leader: &mut Leader, node: &mut NodeState, reader: &Reader) -> Option<()> {
    if is_on("request-confirms-round") && reader.term == node.term() {
        let round = leader.reads.round();
        leader.progress.get_mut(&reader.id)?.echo(round);
        leader.advance(node);
    }
    None
}

/// Each of these bugs leaves out one condition for the read of a follower.
pub(crate) fn needs_no_round(node: &NodeState, reader: &Reader, mut met: ReadConditions) -> Option<bool> {
    let is_new_majority =
        crate::majority(node.membership().voters(), |id| [node.id, reader.id].contains(&id));
    met.is_same_term |= is_on("request-of-other-term");
    met.is_ready |= is_on("request-before-own-commit");
    met.is_member |= is_on("request-of-replaced-server") && node.membership().contains(reader.id);
    met.is_majority |= is_on("request-without-majority") || is_on("request-by-incoming") && is_new_majority;
    met.all_hold().then_some(true)
}

pub(crate) fn on_heartbeat_reply(
    leader: &mut Leader,
    node: &mut NodeState,
    from: NodeId,
    (clock, received): (ClockReading, Index),
) -> Option<Verdict> {
    let newest: Round = leader.reads.round();
    let reply = (newest, clock, received);
    is_on("old-echo").then(|| correctly(|| leader.on_heartbeat_reply(node, from, reply)))
}

/// With this bug, entries that a follower has only in memory count as durable.
pub(crate) fn received(progress: &mut Progress, last: Index) -> Option<()> {
    is_on("received-is-durable").then(|| progress.advance(last, Index(1)))
}

// --- members and transfers ---

/// With this bug, a node that is its group's only voter starts a new election at each tick, even if its disk
/// has not stored the previous vote yet.
pub(crate) fn waits_for_disk() -> Option<bool> {
    is_on("impatient-alone").then_some(true)
}

/// With this bug, a leader leaves although it alone knows how much time has passed.
pub(crate) fn keeps_time() -> Option<bool> {
    is_on("time-leaves-with-leader").then_some(true)
}

/// With this bug, a member is removed although it alone knows how much time has passed.
pub(crate) fn has_asked_for_time() -> Option<bool> {
    is_on("time-leaves-with-member").then_some(true)
}

pub(crate) fn reached<V: Ord + Default>(
    membership: &Membership,
    value_of: &impl Fn(NodeId) -> V,
) -> Option<V> {
    if is_on("commit-by-incoming") {
        return Some(crate::majority(membership.voters(), value_of));
    }
    if !is_on("learner-counts") || membership.learners().is_empty() {
        return None;
    }
    // The bug counts as many members as a majority of the voters, whether or not they are voters.
    let mut values: Vec<V> = membership.members().into_iter().map(value_of).collect();
    values.sort_unstable();
    let place = values.len().saturating_sub(membership.voters().len() / 2 + 1);
    Some(values.into_iter().nth(place).unwrap_or_default())
}

pub(crate) fn next_towards(target: &Membership) -> Option<Membership> {
    is_on("change-in-one-step").then(|| target.clone())
}

pub(crate) fn has_vote(memberships: &Memberships, id: NodeId, info: &Bytes) -> Option<bool> {
    let latest = memberships.latest();
    is_on("silent-without-vote").then(|| latest.is_voter(id) && latest.has_info(id, info))
}

pub(crate) fn advance_change(node: &NodeState) -> Option<()> {
    let is_own = node.log.term_at(node.memberships.latest_index()) == Some(node.term());
    (is_on("change-left-to-others") && node.membership().is_joint() && !is_own).then_some(())
}

pub(crate) fn holds_whole_log() -> Option<bool> {
    is_on("transfer-to-laggard").then_some(true)
}

// --- snapshots ---

/// With this bug, a snapshot is installed even if it is older than the commit index.
pub(crate) fn install(node: &mut Node, last: Position, membership: Option<&Arc<Membership>>) -> Option<()> {
    let is_wrong = is_on("snapshot-over-newer") && last.index <= node.commit() && node.role() != Role::Leader;
    is_wrong.then(|| node.state.install(last, membership.cloned()))
}

/// With this bug, the entries after the snapshot are kept, although the log conflicts with the snapshot.
pub(crate) fn restart_log(
    node: &mut NodeState,
    snapshot: Position,
    membership: Option<&Arc<Membership>>,
) -> Option<()> {
    if !is_on("conflicting-suffix") {
        return None;
    }
    let suffix = node.log.between(snapshot.index, node.log.last().index);
    // Entries of an earlier term would break an assertion of the log immediately.
    let suffix = suffix.filter(|entry| entry.position.term >= snapshot.term).cloned().collect();
    correctly(|| node.install(snapshot, membership.cloned()));
    node.append(suffix);
    Some(())
}
