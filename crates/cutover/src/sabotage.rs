//! Deliberate bugs of this crate. The file `sabotage.rs` of `quorate-raft` explains how they work. A *run* is
//! one execution of `quorate import`.

use quorate_raft::sabotage::{correctly, is_on};

use crate::groups::{GroupStep, OutOfStep, Progress};
use crate::phase::{Migration, Phase};
use crate::plan::{Act, copying, giving_back, switching};
use crate::run::Run;
use crate::shards::{LayoutFlaw, Slots, SourceNode};
use crate::users::{UserScope, UserStep, UserVersions};

fn without(acts: Vec<Act>, missing: Act) -> Vec<Act> {
    acts.into_iter().filter(|act| *act != missing).collect()
}

/// Swaps two steps.
fn exchanged(mut acts: Vec<Act>, one: Act, other: Act) -> Vec<Act> {
    let place = |wanted| acts.iter().position(|act| *act == wanted);
    if let (Some(first), Some(second)) = (place(one), place(other)) {
        acts.swap(first, second);
    }
    acts
}

/// A run that was suspended can still change the source.
pub(crate) fn after_joining() -> Option<Vec<Act>> {
    is_on("old-run-connected").then(Vec::new)
}

/// A source that has lost its data overwrites the last copy.
pub(crate) fn copying_again(phase: Phase) -> Option<Vec<Act>> {
    is_on("emptied-first").then(|| without(correctly(|| copying(phase)), Act::CheckKeys))
}

pub(crate) fn switch_plan() -> Option<Vec<Act>> {
    let acts = || correctly(switching);
    if is_on("end-before-closing") {
        return Some(exchanged(acts(), Act::Close, Act::ReadEnd));
    }
    let bugs = [("restart-of-source-unnoticed", Act::CheckClosed), ("replica-left-open", Act::CloseReplicas)];
    let missing = bugs.into_iter().find(|(bug, _)| is_on(bug))?.1;
    Some(without(acts(), missing))
}

pub(crate) fn return_plan(phase: Phase) -> Option<Vec<Act>> {
    let acts = || correctly(|| giving_back(phase));
    if is_on("unpaused-first") {
        return Some(exchanged(acts(), Act::Obey, Act::EndPause));
    }
    let bugs = [("link-suffices", Act::AwaitLastChange), ("replica-behind", Act::AwaitReplicas)];
    let missing = bugs.into_iter().find(|(bug, _)| is_on(bug))?.1;
    Some(without(acts(), missing))
}

/// The run lets the source accept writes again, although it has already asked the cluster to enter the phase
/// `TakenOver`. If that request was only delayed, both sides accept writes.
pub(crate) fn may_open(run: &Run) -> Option<bool> {
    is_on("opened-after-last-step").then(|| run.has_closed())
}

/// The position of the first group is used for all groups.
pub(crate) fn progress_of_both(first: Progress) -> Option<Progress> {
    is_on("one-position").then_some(first)
}

pub(crate) fn next_group_step(
    first: Option<&Migration>,
    own: Option<&Migration>,
    run: u64,
) -> Option<Result<Option<GroupStep>, OutOfStep>> {
    let (first, own) = (first?, own?);
    // Only the run that has performed the cutover in the first group opens the other groups.
    let is_left = is_on("other-groups-left-closed") && first.run != run;
    // A group takes over as soon as it learns that the cutover has begun.
    let is_early = is_on("group-opens-first")
        && own.run == run
        && first.phase == Phase::Switching
        && own.phase >= Phase::Switching;
    let opening =
        Some(GroupStep::Change(Some(Phase::TakenOver))).filter(|_| is_early && own.phase == Phase::Switching);
    (is_left || is_early).then_some(Ok(opening))
}

/// A user that the source has deleted stays in the cluster.
pub(crate) fn user_steps(
    scope: UserScope,
    old: &UserVersions,
    copied: &UserVersions,
) -> Option<Vec<UserStep>> {
    is_on("deleted-user-stays").then(|| {
        let mut steps = correctly(|| scope.steps(old, copied));
        steps.retain(|step| matches!(step, UserStep::Set(..)));
        steps
    })
}

/// The import continues the stream on a promoted replica, although the copy has later changes.
pub(crate) fn survives_failover() -> Option<bool> {
    is_on("copy-ahead-of-promoted").then_some(true)
}

/// The stream of a master changes the keys of slots that belong to another master.
pub(crate) fn may_change() -> Option<bool> {
    is_on("foreign-slot-changed").then_some(true)
}

/// `FLUSHALL` on one master deletes the keys of all masters.
pub(crate) fn flushes() -> Option<bool> {
    is_on("flush-of-all-slots").then_some(true)
}

/// A master continues from its position although it has gained slots: only its first slot names the position.
pub(crate) fn position_name(slots: &Slots) -> Option<String> {
    is_on("position-of-other-slots")
        .then(|| slots.to_string().chars().take_while(char::is_ascii_digit).collect())
}

/// Positions stay stored after their slots have changed.
pub(crate) fn outdated_positions() -> Option<Vec<String>> {
    is_on("outdated-position-kept").then(Vec::new)
}

/// The import goes on without some slots. `is_silent` means that their master does not answer.
pub(crate) fn check_covered(is_silent: bool) -> Option<Result<(), LayoutFlaw>> {
    is_on(if is_silent { "silent-master-skipped" } else { "uncovered-slots-ignored" }).then_some(Ok(()))
}

/// The copy of a lost master is used, although its replica has later writes.
pub(crate) fn has_replica() -> Option<bool> {
    is_on("replica-of-lost-master-ignored").then_some(false)
}

/// The cutover happens while a slot is moving.
pub(crate) fn check_settled() -> Option<Result<(), LayoutFlaw>> {
    is_on("moving-slot-ignored").then_some(Ok(()))
}

/// The cutover leaves a node open that does not answer.
pub(crate) fn check_reachable() -> Option<Result<(), LayoutFlaw>> {
    is_on("silent-node-skipped").then_some(Ok(()))
}

/// The cutover does not notice that slots have moved, or that a replica was promoted.
pub(crate) fn is_unchanged(before: &SourceNode, now: &SourceNode) -> Option<bool> {
    let has_same_role = before.is_master == now.is_master;
    let is_missed = is_on(if has_same_role { "moved-slots-unnoticed" } else { "failover-unnoticed" });
    is_missed.then_some(true)
}
