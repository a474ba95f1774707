//! How a follower handles the messages of its leader.

use crate::message::{Body, LogSlice};
use crate::node_state::NodeState;
use crate::types::{Entry, Index, NodeId, Round};
use crate::verdict::{DropReason, Verdict};

/// How the entries of an append fit to this log.
enum Fit {
    /// The log does not contain the base.
    Rejected,
    /// The log already contains all entries.
    Known,
    /// The log ends just before the first of these entries.
    Extends(Vec<Entry>),
    /// The log has other entries, from the index of the first of these entries on.
    Replaces(Vec<Entry>),
}

/// Takes entries from the leader and answers.
pub(crate) fn on_append(node: &mut NodeState, from: NodeId, run: LogSlice, leader_commit: Index) -> Verdict {
    let base = run.base();
    let matched = run.last().index;
    if run.last().term > node.term() {
        return Err(DropReason::TermAhead);
    }
    match fit(node, run)? {
        Fit::Rejected => {
            // The append's base is not below this log's start, or the append would not have been rejected.
            let hint = node.log.outline().highest_not_above(base).unwrap_or(node.log.start());
            node.promise(from, Body::Rejected { base: base.index, hint });
            return Ok(());
        }
        Fit::Known => {}
        Fit::Extends(entries) => node.append(entries),
        Fit::Replaces(entries) => node.rewrite(entries),
    }
    // The limit is `matched` and not the end of this log, because the entries after `matched` may come from
    // an old leader.
    let commit = leader_commit.min(matched).max(node.log.commit());
    node.log.commit_to(commit);
    node.acknowledge(from, matched);
    Ok(())
}

/// Compares the entries of an append with this log. Only a real conflict replaces entries: an old append that
/// arrives late must not remove newer entries.
fn fit(node: &NodeState, run: LogSlice) -> Result<Fit, DropReason> {
    let log = &node.log;
    let (base, mut entries) = run.into_parts();
    if base.index > log.last().index {
        return Ok(Fit::Rejected);
    }
    let start = committed_start(node);
    if base.index >= start && !log.holds(base) {
        return if base.index <= log.commit() {
            Err(DropReason::ContradictsCommitted)
        } else {
            Ok(Fit::Rejected)
        };
    }
    let is_here = |entry: &Entry| entry.position.index < start || log.holds(entry.position);
    let known = entries.iter().take_while(|entry| is_here(entry)).count();
    let new = entries.split_off(known);
    let Some(first) = new.first().map(|entry| entry.position.index) else { return Ok(Fit::Known) };
    if first > log.last().index {
        return Ok(Fit::Extends(new));
    }
    if first <= log.commit() {
        return Err(DropReason::ContradictsCommitted);
    }
    Ok(Fit::Replaces(new))
}

/// Everything below this index is committed, so it is equal in the log of every leader. The index is the
/// start of the log, and not the first entry in memory, because entries that are only on disk may be
/// uncommitted.
fn committed_start(node: &NodeState) -> Index {
    sabotage!(committed_start(node));
    node.log.start().index
}

/// Takes the commit index and confirms the read round.
pub(crate) fn on_heartbeat(node: &mut NodeState, from: NodeId, round: Round, commit: Index) -> Verdict {
    if commit > node.log.last().index {
        return Err(DropReason::BeyondLog);
    }
    if commit < node.log.snapshot().index {
        node.report_bare_snapshot(from);
    }
    // The leader never sends a commit index above what this log is known to contain.
    let commit = commit.max(node.log.commit());
    node.log.commit_to(commit);
    let (clock, received) = (node.clock, node.received());
    node.promise(from, Body::HeartbeatReply { round, clock, received });
    Ok(())
}
