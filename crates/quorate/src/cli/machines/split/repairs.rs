//! What the other commands of `quorate machines` do about a split. [`quorate_layout::splits::takeover`] has
//! the rules.

use std::collections::BTreeSet;

use quorate_keyspace::Sharding;
use quorate_layout::splits::Split;
use quorate_layout::splits::takeover::Phase;
use quorate_storage::Origin;
use quorate_supervisor::Owner;
use quorate_supervisor::splits::repairs::found_again;
use quorate_supervisor::view::View;

use super::super::MachinesArgs;
use super::super::cluster::Cluster;
use super::super::inspection::refusal;
use super::super::patience::{Patience, unseen_work};
use crate::cli::Failed;

/// Fails while a split needs the present members. A new server of the parent would lack the log for the
/// child.
pub(in super::super) fn check_move(view: &View) -> Result<(), String> {
    refuse(view, |_, phase| matches!(phase, Phase::Copying | Phase::Takeover))
}

/// Fails while the child of a split has no leader from which a server could be rebuilt.
pub(in super::super) fn check_rebuild(view: &View) -> Result<(), String> {
    refuse(view, |split, phase| phase == Phase::Takeover && view.leader(split.child).is_none())
}

/// Fails if a split forbids that other clusters become these groups.
pub(in super::super) fn check_restore(view: &View, groups: &BTreeSet<u8>) -> Result<(), String> {
    refuse(view, |split, phase| !split.allows_restore(phase, &view.map, groups))
}

fn refuse(view: &View, forbids: impl Fn(&Split, Phase) -> bool) -> Result<(), String> {
    match view.phases().find(|(split, phase)| forbids(split, *phase)) {
        Some((split @ Split { parent, child, .. }, Phase::Takeover)) => Err(format!(
            "group {parent} may have the only copy of the keys of group {child}, so group {child} must serve first: {}",
            view.advice_for_takeover(split)
        )),
        Some((Split { parent, .. }, _)) => Err(format!(
            "group {parent} is being split: wait for that, or run `quorate machines split --cancel`"
        )),
        None => Ok(()),
    }
}

/// The line of the plan for a restore of this group alone, if its parent still keeps its keys. `has_commit`
/// says whether the backup is from after the split.
pub(in super::super) fn describe_parents_copy(
    view: &View,
    group: u8,
    origin: Origin,
    has_commit: bool,
) -> String {
    let Some((split, _)) = view.phases().find(|(split, _)| split.child == group) else {
        return String::new();
    };
    let parent = split.parent;
    if has_commit && origin.cluster.to_string() == split.cluster {
        format!(
            "This is the copy that group {parent} has kept since the split. If group {group} has served meanwhile, its \
             writes are LOST.\n"
        )
    } else if has_commit {
        format!("Group {parent} deletes its own copy of these keys when the restored group serves.\n")
    } else {
        format!(
            "Group {parent} has a NEWER copy of these keys, and DELETES it when the restored group serves. To use that \
             copy instead, run {}.\n",
            found_again(parent, group)
        )
    }
}

/// Repeats the splits that a recovered group has lost, on its only server. Otherwise it would answer for the
/// keys of its children. This must happen before the proxies accept the group.
pub(in super::super) async fn repeat_lost(
    cluster: &mut Cluster,
    view: &View,
    (group, id): (u8, u64),
    args: &MachinesArgs,
) -> Result<(), Failed> {
    let mut patience = Patience::new(args.timeout);
    if view.groups == view.founding {
        return Ok(());
    }
    loop {
        let now = cluster.look().await?;
        let report = now
            .machine(id)
            .and_then(|it| it.servers.get(&group))
            .map(|it| &it.report)
            .filter(|it| it.has_caught_up);
        let Some((report, address)) = report.zip(cluster.address_of(id)) else {
            patience
                .wait(&format!("the server of group {group} on {} does not answer", view.name(id)))
                .await?;
            continue;
        };
        let own = Sharding::of_code(report.sharding.into()).filter(|own| own.groups() > 1);
        let sharding = own
            .or(view.sharding())
            .ok_or_else(|| refusal(["a running server of another group".to_owned()]))?
            .at_founding();
        let state = &report.splitting;
        let lost = (state.groups + 1..=view.groups).find(|child| sharding.parent_of(*child) == Some(group));
        let step = match (&state.split, lost.and_then(|child| sharding.grown_to(child))) {
            // A further split proves that this child has served. Otherwise the supervisors decide.
            (Some(split), Some(_)) if state.chosen.is_some() => format!("RELEASE {}", split.attempt),
            (Some(_), None) if state.chosen.is_some() => break,
            (Some(split), _) => format!(
                "COMMIT {} {} {}",
                split.attempt,
                view.map.cluster_of(split.child).unwrap_or(&split.cluster),
                state.applied
            ),
            (None, Some(_)) if state.groups == 1 && report.sharding != sharding.code() => {
                format!("CHOOSE {}", sharding.code())
            }
            (None, Some(after)) => format!("PREPARE {}", after.code()),
            (None, None) => break,
        };
        let server = Owner::through(
            cluster.tls.clone(),
            address,
            group,
            report.cluster.as_deref().unwrap_or_default(),
        );
        match async { server.await?.run(&format!("GROUP SPLIT {step}")).await }.await {
            Ok(_) => patience.allow(unseen_work(report.memory_bytes)),
            Err(error) => {
                patience.wait(&format!("group {group} repeats a split that it has lost: {error}")).await?;
            }
        }
    }
    Ok(())
}
