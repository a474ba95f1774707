//! The steps of each command. Their order protects the data, so it is defined only here.
//!
//! A *run* is one execution of `quorate import` or `quorate export`. The source or the cluster is *closed*
//! while it refuses the writes of applications, and otherwise *open*.

use crate::phase::Phase;

/// The command that the user has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// `quorate import`: copies all keys, and then follows the changes.
    Import,
    /// `quorate import --switch`: the cutover, in which the cluster takes over from the source.
    Switch {
        /// The source will not come back, so the copy is all that is left.
        source_is_lost: bool,
    },
    /// `quorate import --abort`: the source stays in use, and the copy is deleted.
    Abort {
        /// The source will not come back.
        source_is_lost: bool,
        /// Abort even if the cluster has taken over and applications have written to it.
        discards_writes: bool,
    },
    /// `quorate export --switch`: migrates back, so that the source takes over from the cluster.
    GiveBack,
}

/// A step of a run. A name in brackets is the [`Answer`](crate::Answer) that the step gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    // --- the cluster ---
    /// Ask for the migration of this source, and whether its last run is still alive (`Found`).
    Look,
    /// Another run is alive: wait until that run has ended, or has nearly caught up.
    Wait,
    /// Create a migration (`Changed`).
    Begin,
    /// Supersede the previous run (`Changed`).
    Join {
        /// The number of the previous run.
        after: u64,
    },
    /// Join again under a new number, because the last step got no reply. Afterwards, that step can no longer
    /// take effect (`Changed`).
    Rejoin {
        /// The number that this run had for that step.
        after: u64,
    },
    /// Change to this phase. `None` ends the migration and deletes the copy (`Changed`).
    Change(Option<Phase>),

    // --- the source ---
    /// Open the connection over which this run changes the source. If the connection ends, so does the run.
    Connect,
    /// Close the connections of earlier runs, so that those runs can no longer change the source.
    EndEarlierRuns,
    /// Fail if the source has lost its keys, because the cluster may then have the only copy of the data.
    CheckKeys,
    /// Fail if the source does not accept writes.
    CheckOpen,
    /// Make the source refuse writes, also after a restart.
    Close,
    /// Make the replicas of the source refuse writes, because a replica could be promoted.
    CloseReplicas,
    /// Read the position after the last write of the source.
    ReadEnd,
    /// Fail if the source has restarted or accepts writes.
    CheckClosed,
    /// End the pause of the source's clients. Their writes get errors instead of waiting.
    EndPause,
    /// Make the source accept writes again.
    Open,

    // --- data ---
    /// Ask the source for all changes since the copy (`HasChanges`).
    Receive,
    /// Copy all keys. The keys of an earlier copy are replaced one by one.
    Copy,
    /// Delete the keys that the source no longer has.
    DeleteRest,
    /// Compare all keys while applications write.
    Compare,
    /// Apply all changes up to the source's last write, and compare the keys that have changed.
    CatchUp,
    /// Apply the changes of the source as they arrive, indefinitely.
    Follow,

    // --- migrating back ---
    /// Make the source a replica of the cluster, unless it already is one.
    Obey,
    /// Fail if the source lags far behind the cluster.
    CheckReplica,
    /// Wait until the source has the last change of the cluster.
    AwaitLastChange,
    /// Wait until the replicas of the source have the last change too, because a replica could be promoted at
    /// once.
    AwaitReplicas,
    /// Promote the source from replica to master.
    Promote,
}

/// The first steps of each run. After these steps, no command of an earlier run can reach the source any
/// more.
pub(crate) fn after_joining() -> Vec<Act> {
    sabotage!(after_joining());
    vec![Act::EndEarlierRuns]
}

/// The steps that make the source accept writes again, if it may be refusing them in this phase.
pub(crate) fn opening(phase: Phase) -> Vec<Act> {
    match phase {
        Phase::Copying | Phase::Following => Vec::new(),
        Phase::Switching => vec![Act::Open],
        // The source may be a replica of the cluster.
        Phase::TakenOver | Phase::Returning | Phase::GivenBack => vec![Act::Promote, Act::Open],
    }
}

/// The steps that copy all keys, possibly over an earlier copy.
pub(crate) fn copying(phase: Phase) -> Vec<Act> {
    sabotage!(copying_again(phase));
    let mut acts = vec![Act::CheckKeys];
    if phase != Phase::Copying {
        acts.push(Act::Change(Some(Phase::Copying)));
    }
    acts.extend([Act::Copy, Act::DeleteRest, Act::Change(Some(Phase::Following))]);
    acts
}

/// The cutover, which begins in the phase `Following`. The source is closed before its last position is read,
/// so every write that it has accepted lies before that position.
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

/// The steps of migrating back. The source may still hold writes that were paused during the cutover. The
/// source becomes a replica before that pause ends, so that it refuses those writes. The cluster is closed
/// before the run waits for the cluster's last change.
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
