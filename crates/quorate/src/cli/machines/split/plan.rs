//! Chooses the machines of the new groups, and tests that all splits can finish.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use quorate::Kind;
use quorate_basis::database_figures::DatabaseFigures;
use quorate_basis::wording::{Bytes, list, plural};
use quorate_keyspace::slots::SLOTS;
use quorate_keyspace::{Placement, Sharding};
use quorate_layout::holding::Room;
use quorate_layout::plan::{Group, Health, Layout, Member, Vote};
use quorate_layout::splits::place_child;
use quorate_supervisor::splits::sizes::Sizes;
use quorate_supervisor::view::View;

use super::super::MachinesArgs;
use super::super::cluster::{Cluster, Setback};
use super::super::founding::describe_zones;
use super::super::inspection::{Holders, inspect, lacking_disk, lacking_proxy, refusal};
use super::super::patience::Patience;
use crate::cli::Failed;

/// One split.
pub(super) struct Step {
    pub(super) parent: u8,
    /// The sharding afterwards. Its last group is the child.
    pub(super) after: Sharding,
    pub(super) founders: Vec<u64>,
    /// The memory of the parent, all of which is copied, and the part that the child keeps.
    bytes: u64,
    moved_bytes: u64,
    /// Lines about a database 0 that exceeds its share in the parent or in the child.
    warnings: String,
}

/// Waits until all groups have leaders and settled members. Fails if the operator must do something first.
pub(super) async fn wait_until_fit(
    cluster: &mut Cluster,
    patience: &mut Patience,
) -> Result<(View, Sharding), Failed> {
    loop {
        let view = cluster.look().await?;
        let faults = faults(&view);
        if !faults.is_empty() {
            return Err(patience.fail(&format!("no group can be split:\n  {}", faults.join("\n  "))));
        }
        let is_settled = |it: &Group| {
            it.index.is_some() && it.members.values().all(|it| !matches!(it.vote, Vote::Joining { .. }))
        };
        let unsettled = view.layout().groups.into_iter().find(|(_, group)| !is_settled(group));
        match (unsettled, view.sharding()) {
            (None, Some(sharding)) => return Ok((view, sharding)),
            (unsettled, _) => {
                let group = unsettled.map_or(1, |(number, _)| number);
                patience
                    .wait(&format!(
                        "group {group} has no leader, or is changing its members: see `quorate status`"
                    ))
                    .await?;
            }
        }
    }
}

fn faults(view: &View) -> Vec<String> {
    let staying = view.machines.iter().filter(|machine| !machine.is_leaving);
    let mut faults: Vec<String> = staying.filter_map(lacking_proxy).collect();
    // Such a machine may return without a proxy.
    let silent = view
        .rows()
        .into_iter()
        .filter(|row| row.report.is_none() && view.groups == 1 && view.split().is_none());
    faults.extend(silent.map(|row| format!("{}: it does not answer. Start it, or replace it", row.name)));
    for (group, leader) in (1..=view.groups).filter_map(|group| Some((group, view.leader(group)?.report))) {
        let has = |kind: Kind| leader.problems.iter().any(|(name, _)| name == kind.name());
        let causes = [
            (leader.is_importing, "an import is under way. Finish it, or cancel it"),
            (has(Kind::WriteHeld), "a write is in quarantine. See `quorate status`"),
            (
                has(Kind::ArchiveLate),
                "its archive is late, so the new groups would have none. See `quorate status`",
            ),
        ];
        faults.extend(
            causes.iter().filter(|(is_true, _)| *is_true).map(|(_, why)| format!("group {group}: {why}")),
        );
    }
    if view.map.successions.values().any(|it| !it.may_start || it.awaits_data())
        || view.map.groups.keys().any(|it| *it > view.groups + 1)
        || view.surplus_group().is_some()
    {
        faults.push("a restore has not ended. See `quorate status`".to_owned());
    }
    faults
}

/// The groups, and the machines that can take another one.
fn layout_of(args: &MachinesArgs, view: &View) -> Layout {
    let mut layout = view.layout();
    let has_own_disk = |id: u64| view.machine(id).is_some_and(|machine| machine.former_name.is_none());
    layout.machines.retain(|id, host| !host.is_leaving && !view.is_stranger(*id) && has_own_disk(*id));
    layout.machines.values_mut().filter(|_| args.ignore_size).for_each(|host| host.room = Room::default());
    layout
}

/// Chooses the founders for the child of `parent`, among the `named` machines if there are any.
fn place(
    args: &MachinesArgs,
    view: &View,
    layout: &Layout,
    parent: &Group,
    named: &[u64],
) -> Result<Vec<u64>, String> {
    let copies = args.copies.unwrap_or_else(|| parent.voters().count());
    let sizes_on = |id: &u64| {
        layout.groups.values().filter(|it| it.members.contains_key(id)).map(|it| it.bytes).collect()
    };
    let candidates = layout.machines.keys().filter(|id| named.is_empty() || named.contains(id));
    let mut held: BTreeMap<u64, Vec<u64>> = candidates.map(|id| (*id, sizes_on(id))).collect();
    let all: Vec<u64> = held.keys().copied().collect();
    if all.len() < copies {
        return Err(format!(
            "it needs {}, and only {} can get it. Start or name more machines, or lower --copies",
            plural(copies as u64, "machine"),
            all.len()
        ));
    }
    // The parent may be larger than the limit in the settings, after `quorate config set`.
    let limit_on = |id: u64| Room {
        bytes: view.machine(id).and_then(|it| it.memory_max).unwrap_or(0),
        is_shared: false,
    };
    held.retain(|id, _| args.ignore_size || limit_on(*id).fits(&[parent.bytes]));
    let founders = place_child(layout, &held, parent.bytes, copies);
    if founders.len() == copies {
        return Ok(founders);
    }
    Err(format!(
        "it begins as a copy of {}, for which {} has no room. Start further machines, raise memory-max if that is \
         set, or use --ignore-size",
        Bytes(parent.bytes),
        list(all.into_iter().filter(|id| !founders.contains(id)).map(|id| view.name(id)))
    ))
}

/// Fails if the founders no longer have room, because the data has grown during the earlier splits.
pub(super) fn check_again(args: &MachinesArgs, view: &View, step: &Step) -> Result<(), Setback> {
    let layout = layout_of(args, view);
    if let Some(id) = step.founders.iter().find(|id| !layout.machines.contains_key(id)) {
        return Err(Setback::NotYet(format!("{} does not answer, or is leaving", view.name(*id))));
    }
    let placed = place(args, view, &layout, &layout.groups[&step.parent], &step.founders);
    placed.map(drop).map_err(|why| Setback::Refused(format!("group {}: {why}", step.after.groups())))
}

/// The splits that lead from this sharding to `to` groups.
pub(super) async fn make(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    view: &View,
    (sharding, to): (Sharding, u8),
    named: &[u64],
) -> Result<Vec<Step>, Failed> {
    let (mut layout, mut sizes, mut steps) = (layout_of(args, view), BTreeMap::new(), Vec::new());
    for after in (view.groups + 1..=to).filter_map(|groups| sharding.grown_to(groups)) {
        let (child, holder) = (after.groups(), sharding.holder_of(after.groups()));
        let parent = after.parent_of(child).expect("the group comes from a split");
        if let Entry::Vacant(unknown) = sizes.entry(holder) {
            unknown.insert(measure(cluster, args, holder, sharding).await?);
        }
        let (bytes, moved_bytes) = (layout.groups[&parent].bytes, sizes[&holder].of(child, after));
        let founders = place(args, view, &layout, &layout.groups[&parent], named)
            .map_err(|why| refusal([format!("group {child}: {why}")]))?;
        let members =
            founders.iter().map(|id| (*id, Member { vote: Vote::Voter, health: Health::Up })).collect();
        layout.groups.insert(child, Group { index: None, bytes: moved_bytes, members });
        layout.groups.entry(parent).and_modify(|group| group.bytes = bytes.saturating_sub(moved_bytes));
        let databases = view.leader(holder).map_or(&[][..], |leader| &leader.report.databases);
        let halves = [parent, child].into_iter().filter_map(|group| after.placement(group));
        let warnings = halves.filter_map(|half| warn_of_share(half, &sizes[&holder], databases)).collect();
        steps.push(Step { parent, after, founders, bytes, moved_bytes, warnings });
    }
    test(cluster, args, view, &steps).await?;
    Ok(steps)
}

/// A line of the plan if this group gets more of a spread database 0 than its share of the database's limit.
fn warn_of_share(half: Placement, sizes: &Sizes, databases: &[DatabaseFigures]) -> Option<String> {
    let is_limited = |it: &&DatabaseFigures| half.sharding().spreads(it.number) && it.memory_bytes_max > 0;
    let spread = databases.iter().find(is_limited)?;
    let whole = databases.iter().filter(|it| it.number != 0 && half.has_database(it.number));
    let bytes = sizes.of(half.group(), half.sharding()).saturating_sub(whole.map(|it| it.memory_bytes).sum());
    let slots = half.slots().len() as u64;
    let share = (u128::from(spread.memory_bytes_max) * u128::from(slots) / u128::from(SLOTS)) as u64;
    let needed = bytes.saturating_mul(SLOTS.into()).div_ceil(slots);
    let effect = if spread.policy == "noeviction" { "REFUSE WRITES" } else { "EVICT KEYS" };
    (bytes > share).then(|| {
        format!(
            "    Group {} then has {} of database 0, but only {} of its limit, so it will {effect}. To avoid that, first \
             raise the limit of database 0 above {}.\n",
            half.group(), Bytes(bytes), Bytes(share), Bytes(needed)
        )
    })
}

async fn measure(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    group: u8,
    sharding: Sharding,
) -> Result<Sizes, Failed> {
    let mut patience = Patience::new(args.timeout);
    loop {
        let view = cluster.look().await?;
        let measured = async {
            let sizes = Sizes::measure(&mut cluster.server_of(&view, group).await?, sharding).await;
            sizes.map_err(|error| Setback::NotYet(format!("group {group} cannot be measured: {error}")))
        };
        match measured.await {
            Ok(sizes) => return Ok(sizes),
            Err(setback) => patience.bear(setback).await?,
        }
    }
}

/// Tests the ports and the disks of all founders.
async fn test(cluster: &mut Cluster, args: &MachinesArgs, view: &View, steps: &[Step]) -> Result<(), Failed> {
    let holders = |step: &Step| {
        (step.after.groups(), Holders { new: step.founders.iter().copied().collect(), ..Holders::default() })
    };
    let mut faults = Vec::new();
    for (id, inspection) in inspect(cluster, &steps.iter().map(holders).collect()).await? {
        let here = || steps.iter().filter(|step| step.founders.contains(&id));
        // One group at a time writes its next snapshot.
        let needed =
            here().map(|step| step.bytes).sum::<u64>() + here().map(|step| step.bytes).max().unwrap_or(0);
        faults.extend(lacking_disk(view, id, &inspection, needed).filter(|_| !args.ignore_size));
        let taken = here()
            .map(|step| step.after.groups())
            .filter(|group| view.servers(*group).any(|(it, _)| it.id == id));
        faults.extend(taken.map(|group| {
            format!(
                "{}: it has other data as group {group}. Stop its service, and move that directory away",
                view.name(id)
            )
        }));
    }
    if faults.is_empty() { Ok(()) } else { Err(refusal(faults)) }
}

pub(super) fn describe(view: &View, steps: &[Step]) -> String {
    let line = |Step { parent, after, founders, bytes, moved_bytes, warnings }: &Step| {
        let child = after.placement(after.groups()).expect("the last group exists");
        let (slots, databases) = (child.slots(), list(child.whole_databases()));
        let slots = after.spreads(0).then(|| format!("the slots {} to {}", slots.start(), slots.end()));
        let databases =
            if databases.is_empty() { "no database".to_owned() } else { format!("database {databases}") };
        let hosts = list(view.machines.iter().filter(|it| founders.contains(&it.id)).map(|it| &it.name));
        format!(
            "  group {} on {hosts} gets {} of the {} of group {parent}: {}\n{warnings}",
            child.group(),
            Bytes(*moved_bytes),
            Bytes(*bytes),
            Vec::from_iter(slots.into_iter().chain([databases])).join(", and ")
        )
    };
    let zones = describe_zones(view, steps.iter().map(|step| (step.after.groups(), step.founders.clone())));
    format!(
        "The plan has {}:\n{}{zones}",
        plural(steps.len() as u64, "split"),
        Vec::from_iter(steps.iter().map(line)).concat()
    )
}
