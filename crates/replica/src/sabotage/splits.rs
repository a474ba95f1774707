//! Deliberate bugs in the split of a group.

use quorate_keyspace::Placement;
use quorate_raft::sabotage::{correctly, is_on};
use quorate_raft::{Index, NodeId};
use quorate_storage::ClusterId;

use crate::command::{Reply, ReplyError};
use crate::machine::Machine;
use crate::machine::entry::LoggedWrite;

/// A child serves while it still follows.
#[allow(clippy::option_option, reason = "the inner option is the function's result")]
pub(crate) fn still_following() -> Option<Option<ReplyError>> {
    is_on("child-serves-early").then_some(None)
}

/// A step of an earlier attempt counts for the current attempt.
pub(crate) fn is_attempt() -> Option<bool> {
    is_on("late-step-counts").then_some(true)
}

/// A split can be cancelled after its `Commit`.
pub(crate) fn is_final() -> Option<bool> {
    is_on("cancel-after-commit").then_some(false)
}

/// The parent keeps no log for its child.
#[allow(clippy::option_option, reason = "the inner option is the function's result")]
pub(crate) fn needed_by_child_after() -> Option<Option<Index>> {
    is_on("log-dropped-before-release").then_some(None)
}

/// A child applies the entries of its parent with its own index.
pub(crate) fn index_of_entry(of_child: Index) -> Option<Index> {
    is_on("followed-with-own-index").then_some(of_child)
}

/// A child begins without the sessions of its parent, like a restored group.
pub(crate) fn into_cluster_of(machine: &Machine, cluster: ClusterId, own: Placement) -> Option<Machine> {
    is_on("child-without-sessions").then(|| {
        let mut child = correctly(|| machine.clone().into_cluster_of(cluster, own));
        child.expire_sessions(u64::MAX);
        child
    })
}

/// A child accepts only the ids of sessions that it has opened itself.
pub(crate) fn may_have_session(is_own: bool) -> Option<bool> {
    is_on("parents-session-refused").then_some(is_own)
}

/// A child takes its time from the wall clocks.
pub(crate) fn take_parents_time() -> Option<()> {
    is_on("child-time-from-wall-clocks").then_some(())
}

/// The fence refuses a write that has run before the split.
pub(crate) fn may_have_run() -> Option<bool> {
    is_on("fence-before-stored-reply").then_some(false)
}

/// The fence lets writes pass that have no key of the child, or only `SESSION OPEN`.
#[allow(clippy::option_option, reason = "the inner option is the function's result")]
pub(crate) fn reply_after_split(machine: &Machine, write: &LoggedWrite) -> Option<Option<Reply>> {
    let placement = machine.keyspace().placement();
    let stays = || {
        let calls = write.calls();
        calls
            .iter()
            .all(|call| call.spec.keys_in(&call.arguments()).all(|key| placement.has_key(call.database, key)))
    };
    let passes = match matches!(write, LoggedWrite::OpenSession { .. }) {
        true => is_on("session-opened-behind-fence"),
        false => is_on("fence-only-for-moved-keys") && stays(),
    };
    passes.then_some(None)
}

/// The fence lets reads pass.
#[allow(clippy::option_option, reason = "the inner option is the function's result")]
pub(crate) fn fence_of_reads() -> Option<Option<Reply>> {
    is_on("reads-pass-the-fence").then_some(None)
}

/// A late choice for database 0 counts while the first split is under way.
pub(crate) fn may_choose() -> Option<bool> {
    is_on("choice-during-split").then_some(true)
}

/// A parent is restored with the keys that its child has too.
pub(crate) fn is_exactly(machine: &Machine, other: Placement) -> Option<bool> {
    is_on("parent-restored-unsplit").then(|| machine.keyspace().placement().group() == other.group())
}

/// The parent still lists the keys of its child.
pub(crate) fn hide_foreign_keys(machine: &mut Machine, own: Placement) -> Option<Reply> {
    is_on("foreign-keys-visible").then(|| {
        machine.keyspace.set_placement(own);
        Reply::OK
    })
}

/// A recovered parent removes its child's keys at once.
pub(crate) fn into_recovered(machine: &Machine, cluster: ClusterId) -> Option<Machine> {
    is_on("recovery-releases-parent").then(|| machine.clone().into_new_cluster(cluster))
}

/// A child is recovered although it still follows.
pub(crate) fn is_recoverable() -> Option<bool> {
    is_on("following-child-recovered").then_some(true)
}

/// A recovery takes a child without a snapshot of its own for a restored parent.
pub(crate) fn into_first_state_of(machine: &Machine, cluster: ClusterId) -> Option<Machine> {
    (is_on("child-recovered-as-parent") && machine.cluster() != cluster)
        .then(|| machine.clone().into_new_cluster(cluster))
}

/// The leader of a child stays, although its supervisor brings no entries of the parent.
#[allow(clippy::option_option, reason = "the inner option is the function's result")]
pub(crate) fn next_carrier() -> Option<Option<NodeId>> {
    is_on("one-machine-holds-up-takeover").then_some(None)
}
