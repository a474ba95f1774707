//! What each command does, step by step. The order is what protects the data, so it stands here and nowhere else.

use crate::phase::Phase;

/// What a user wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// `quorate import`: copies, and follows.
    Import,
    /// `quorate import --switch`: the cluster takes the place of the old server.
    Switch {
        /// The old server does not come back, so the copy is all that is left.
        source_is_lost: bool,
    },
    /// `quorate import --abort`: the old server stays, and the copy is deleted.
    Abort {
        /// The old server does not come back.
        source_is_lost: bool,
        /// Also if the cluster has taken over, and applications have written there.
        discards_writes: bool,
    },
    /// `quorate export --switch`: the old server takes the place of the cluster.
    GiveBack,
}

/// A step. The names in brackets belong to the answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    // --- the cluster ---
    /// Ask for the move of this old server, and whether its last run lives (`Found`).
    Look,
    /// Another run lives: wait until it has ended, or has nearly caught up.
    Wait,
    /// Create a move (`Changed`).
    Begin,
    /// Take the place of the run before this one (`Changed`).
    Join {
        /// That run.
        after: u64,
    },
    /// The same, because the last step has got no answer: after this, it cannot run any more (`Changed`).
    Rejoin {
        /// The number that this run had for that step.
        after: u64,
    },
    /// Go on to this phase, or end the move and delete the copy (`Changed`).
    Change(Option<Phase>),

    // --- the old server ---
    /// Open the connection over which this run changes the old server. If it ends, the run does.
    Connect,
    /// End the connections of earlier runs, so that none of them changes the old server any more.
    EndEarlierRuns,
    /// Fail if it has lost its keys: perhaps the copy is all that is left.
    CheckKeys,
    /// Fail if it does not accept writes.
    CheckOpen,
    /// Let it refuse writes, also after a restart.
    Close,
    /// The same for its replicas: one of them could take its place.
    CloseReplicas,
    /// Read the position behind its last write.
    ReadEnd,
    /// Fail if it has restarted or accepts writes.
    CheckClosed,
    /// Clients need not wait any longer: they get errors.
    EndPause,
    /// Let it accept writes again.
    Open,

    // --- data ---
    /// Ask it for everything since the copy (`HasChanges`).
    Receive,
    /// Copy all keys. Those of an earlier copy are replaced one by one.
    Copy,
    /// Delete what the old server no longer has.
    DeleteRest,
    /// Compare all keys while applications write.
    Compare,
    /// Run everything up to the end, and compare what has changed.
    CatchUp,
    /// Run what changes, without an end.
    Follow,

    // --- the way back ---
    /// Make the old server a replica of the cluster, unless it is one.
    Obey,
    /// Fail if the old server does not follow the cluster closely.
    CheckReplica,
    /// Wait until it has the last change of the cluster.
    AwaitLastChange,
    /// The same for its replicas: one of them could take its place at once.
    AwaitReplicas,
    /// It is no replica any more.
    Promote,
}

/// What each run does first: whatever it sends to the old server after this comes after everything that earlier runs have sent.
pub(crate) fn after_joining() -> Vec<Act> {
    sabotage!(after_joining());
    vec![Act::EndEarlierRuns]
}

/// Lets the old server accept writes again, if it perhaps refuses them in this phase.
pub(crate) fn opening(phase: Phase) -> Vec<Act> {
    match phase {
        Phase::Copying | Phase::Following => Vec::new(),
        Phase::Switching => vec![Act::Open],
        // It has followed the cluster.
        Phase::TakenOver | Phase::Returning | Phase::GivenBack => vec![Act::Promote, Act::Open],
    }
}

/// Copies everything, perhaps not for the first time.
pub(crate) fn copying(phase: Phase) -> Vec<Act> {
    sabotage!(copying_again(phase));
    let mut acts = vec![Act::CheckKeys];
    if phase != Phase::Copying {
        acts.push(Act::Change(Some(Phase::Copying)));
    }
    acts.extend([Act::Copy, Act::DeleteRest, Act::Change(Some(Phase::Following))]);
    acts
}

/// Follows on `Following`. Writes that the old server accepts before it is closed are before its end, and there are none after that.
pub(crate) fn switching() -> Vec<Act> {
    sabotage!(switch_plan());
    vec![
        Act::Compare,
        Act::CheckOpen,
        Act::Change(Some(Phase::Switching)),
        Act::Close,
        Act::CloseReplicas,
        Act::ReadEnd,
        Act::CatchUp,
        Act::CheckClosed,
        Act::Change(Some(Phase::TakenOver)),
        Act::EndPause,
    ]
}

/// Writes that have waited in the old server since the switch must find a replica, which refuses them. The cluster is closed before its last change is
/// looked for.
pub(crate) fn giving_back(phase: Phase) -> Vec<Act> {
    sabotage!(return_plan(phase));
    let mut acts = Vec::new();
    if phase != Phase::GivenBack {
        acts.extend([Act::Obey, Act::EndPause, Act::CheckReplica]);
        if phase == Phase::TakenOver {
            acts.push(Act::Change(Some(Phase::Returning)));
        }
        acts.extend([Act::AwaitLastChange, Act::AwaitReplicas, Act::Change(Some(Phase::GivenBack))]);
    }
    acts.extend([Act::Promote, Act::Open]);
    acts
}
