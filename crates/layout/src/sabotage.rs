//! Deliberate bugs of this crate. The file `sabotage.rs` of `quorate-raft` explains how they work.

use std::collections::BTreeSet;

use quorate_raft::sabotage::{correctly, is_on};

use crate::COPIES;
use crate::holding::{Directory, Holdings, NotAdmitted, Room};
use crate::map::{GroupMap, Map};
use crate::plan::{Group, Health, Layout};
use crate::service::{Delay, Progress, ServerCondition};
use crate::splits::SplitState;

pub(crate) fn may_found_empty() -> Option<bool> {
    is_on("founded-twice").then_some(true)
}

pub(crate) fn awaited() -> Option<BTreeSet<u64>> {
    is_on("restored-beside-old-majority").then(Default::default)
}

pub(crate) fn with_recoveries(awaited: &BTreeSet<u64>) -> Option<BTreeSet<u64>> {
    (is_on("restored-beside-recovery") || is_on("restored-beside-old-majority")).then(|| awaited.clone())
}

pub(crate) fn unfinished<'a>() -> Option<&'a [GroupMap]> {
    is_on("unfinished-restore-forgotten").then_some(&[])
}

pub(crate) fn call_witnesses() -> Option<()> {
    is_on("restored-without-witnesses").then_some(())
}

pub(crate) fn hand_over() -> Option<()> {
    is_on("other-restore-forgotten").then_some(())
}

pub(crate) fn is_addressed_by() -> Option<bool> {
    is_on("trial-restore-obeyed").then_some(true).or(is_on("unknown-cluster-goes-on").then_some(false))
}

pub(crate) fn shares_succession() -> Option<bool> {
    is_on("retired-by-stranger").then_some(true)
}

pub(crate) fn is_successor() -> Option<bool> {
    is_on("undone-cluster-retired").then_some(false)
}

pub(crate) fn needs_proof() -> Option<bool> {
    is_on("learned-address-trusted").then_some(false)
}

pub(crate) fn in_use(members: &[usize]) -> Option<Vec<usize>> {
    (is_on("given-addresses-dropped") && !members.is_empty()).then(|| members.to_vec())
}

pub(crate) fn merge_group(map: &mut Map, group: u8, other: &GroupMap) -> Option<()> {
    let is_rival = map.cluster_of(group).is_some_and(|known| known != other.cluster);
    (is_on("cluster-id-replaced") && is_rival).then(|| drop(map.groups.insert(group, other.clone())))
}

pub(crate) fn must_release(directory: &Directory, map: &Map, group: u8) -> Option<bool> {
    let is_missing = map.groups.get(&group).is_some_and(|known| !known.members.contains_key(&directory.id));
    (is_on("released-by-old-map") && is_missing && directory.cluster.is_some()).then_some(true)
}

pub(crate) fn admit(holdings: &Holdings, group: u8, bytes: u64) -> Option<Result<(), NotAdmitted>> {
    let careless = if is_on("leaving-machine-refilled") {
        Holdings { is_leaving: false, ..holdings.clone() }
    } else if is_on("two-groups-incoming") {
        Holdings { incoming: None, ..holdings.clone() }
    } else if is_on("admitted-without-room") {
        Holdings { room: Room::default(), ..holdings.clone() }
    } else {
        return None;
    };
    Some(correctly(|| careless.admit(group, bytes)))
}

pub(crate) fn would_overfill() -> Option<bool> {
    is_on("room-counted-before-it-is-free").then_some(false)
}

pub(crate) fn is_spent() -> Option<bool> {
    is_on("cancelled-directory-used-again").then_some(false)
}

pub(crate) fn lacks_spare_copy() -> Option<bool> {
    is_on("removed-without-spare-copy").then_some(false)
}

pub(crate) fn has_all_copies(group: &Group) -> Option<bool> {
    let up = group.voters().filter(|id| group.members[id].health == Health::Up);
    is_on("healthy-with-bare-majority").then(|| 2 * up.count() > group.voters().count())
}

pub(crate) fn silent_machines(layout: &Layout) -> Option<BTreeSet<u64>> {
    let members = layout.groups.values().flat_map(|group| &group.members);
    let is_down = |id: &u64, health| !layout.machines.contains_key(id) && health != Health::Up;
    is_on("healthy-with-frozen-supervisor")
        .then(|| members.filter(|(id, it)| is_down(id, it.health)).map(|(id, _)| *id).collect())
}

pub(crate) fn short_groups(layout: &Layout, machines: usize) -> Option<BTreeSet<u8>> {
    if is_on("healthy-with-two-copies") {
        return Some(BTreeSet::new());
    }
    is_on("two-machines-never-healthy").then(|| correctly(|| layout.short_groups(machines.max(COPIES))))
}

pub(crate) fn is_alive(servers: &[ServerCondition]) -> Option<bool> {
    is_on("failing-group-restarts-machine").then(|| !servers.iter().any(|server| server.is_failing))
}

pub(crate) fn trouble(server: &ServerCondition) -> Option<Option<Delay>> {
    let bug =
        if server.progress == Progress::Waiting { "ready-while-cut-off" } else { "ready-while-loading" };
    is_on(bug).then_some(None)
}

pub(crate) fn awaits_connections(server: &ServerCondition, is_overdue: bool) -> Option<bool> {
    let is_ignored = is_on("ready-with-one-way-link") && server.progress == Progress::Current
        || is_on("ready-after-long-dns-cache") && is_overdue;
    is_ignored.then_some(false)
}

pub(crate) fn is_lasting() -> Option<bool> {
    is_on("unready-with-dead-leader").then_some(true)
}

pub(crate) fn is_unserved() -> Option<bool> {
    is_on("unready-without-majority").then_some(false)
}

pub(crate) fn keeps_crashing() -> Option<bool> {
    is_on("ready-between-crashes").then_some(false)
}

pub(crate) fn forget() -> Option<()> {
    is_on("ready-after-crash").then_some(())
}

pub(crate) fn loss() -> Option<Option<usize>> {
    is_on("ready-without-data").then_some(None)
}

pub(crate) fn proxy_may_stop() -> Option<bool> {
    is_on("proxy-stops-first").then_some(true)
}

/// Plans ignore the zones of the machines.
pub(crate) fn in_zone_of() -> Option<usize> {
    is_on("zones-ignored").then_some(0)
}

pub(crate) fn is_known_to() -> Option<bool> {
    is_on("child-discarded-by-old-report").then_some(true)
}

pub(crate) fn was_never_committed() -> Option<bool> {
    is_on("ended-split-taken-for-cancelled").then_some(true)
}

pub(crate) fn may_release() -> Option<bool> {
    is_on("released-before-takeover").then_some(true)
}

pub(crate) fn outlives_parent() -> Option<bool> {
    is_on("child-discarded-with-parent").then_some(false)
}

#[allow(clippy::option_option, reason = "the inner option is the function's result")]
pub(crate) fn owner_of_upper_half(parent: &SplitState) -> Option<Option<&str>> {
    is_on("successor-releases-nothing").then_some(parent.chosen.as_deref())
}

pub(crate) fn allows_restore() -> Option<bool> {
    is_on("parent-restored-in-takeover").then_some(true)
}

pub(crate) fn await_founders() -> Option<()> {
    is_on("restored-beside-founders").then_some(())
}

pub(crate) fn has_lost_track_of() -> Option<bool> {
    is_on("restored-beside-unknown-child").then_some(false)
}

pub(crate) fn await_dropped() -> Option<()> {
    is_on("restored-beside-dropped-child").then_some(())
}
