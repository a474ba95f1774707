//! What the reports of the machines say about a split that needs an operator.

use std::collections::BTreeSet;

use quorate_basis::wording::list;
use quorate_layout::splits::Split;
use quorate_layout::splits::takeover::Phase;

use crate::view::View;

impl View {
    /// The splits that are under way.
    pub fn phases(&self) -> impl Iterator<Item = (&Split, Phase)> {
        let led = move |group: u8, cluster: &str| {
            let reports = self.servers(group).map(|(_, it)| &it.report);
            let current = reports.filter(|it| it.has_caught_up && it.cluster.as_deref() == Some(cluster));
            current.map(|report| &report.splitting).max_by_key(|state| state.applied)
        };
        self.attempts().map(move |(split, parent)| (split, split.phase(parent, &self.map, led)))
    }

    /// The splits that a parent or a founder reports. A founder still knows its split if the parent is lost.
    pub fn known_splits(&self) -> impl Iterator<Item = &Split> {
        let of_founders = self.machines.iter().filter_map(|it| Some(&it.splits.child.as_ref()?.split));
        self.attempts().map(|(split, _)| split).chain(of_founders)
    }

    /// What makes the child of this committed split serve.
    pub fn advice_for_takeover(&self, split: &Split) -> String {
        let Split { parent, child, .. } = *split;
        let members = self.map.groups.get(&child).map(|known| known.members.keys().copied().collect());
        let ids: BTreeSet<u64> = members.unwrap_or_else(|| split.founders.iter().copied().collect());
        let hosts = if ids.is_empty() {
            "its machines".to_owned()
        } else {
            list(ids.iter().map(|id| self.name(*id)))
        };
        let latest = self.map.cluster_of(child).and_then(|cluster| self.split_state(child, cluster));
        let otherwise = match self.leader(parent) {
            _ if latest.is_some_and(|state| split.may_release(state)) => {
                format!("recover group {child}, as `quorate recover --help` describes")
            }
            None => format!(
                "first recover group {parent}, which keeps these keys, as `quorate recover --help` describes"
            ),
            Some(_) => format!("found group {child} again with {}", found_again(parent, child)),
        };
        format!("start or restart {hosts}. If that is impossible or does not help, {otherwise}")
    }

    /// Whether this group exists only as a child that follows, although its parent no longer keeps a log for
    /// it.
    pub(crate) fn is_stranded(&self, group: u8) -> bool {
        let parent = self.sharding().and_then(|sharding| sharding.parent_of(group));
        let has_ended = parent.and_then(|parent| self.leader(parent)).is_some_and(|leader| {
            let state = &leader.report.splitting;
            state.groups >= group && state.split.as_ref().is_none_or(|split| split.child != group)
        });
        // After a restart, a child follows again until it has replayed its takeover.
        let replayed = self.leader(group).filter(|it| it.report.splitting.applied >= it.members.commit);
        let follows = replayed.is_some_and(|leader| leader.report.splitting.followed.is_some());
        has_ended && (follows || self.map.has_lost_track_of(group, self.founding))
    }

    /// The parent and the child of a split that the parent has lost in a restore or a recovery. The child's
    /// machines were off then, so that command could not end the child.
    pub fn surplus_group(&self) -> Option<(u8, u8)> {
        let child = Some(self.groups + 1).filter(|child| self.map.groups.contains_key(child))?;
        let parent = self.sharding()?.parent_of(child)?;
        let state = &self.leader(parent)?.report.splitting;
        (self.map.successions.contains_key(&parent) && state.groups < child && state.split.is_none())
            .then_some((parent, child))
    }
}

/// The commands that restore a child from the keys which its parent still keeps.
pub fn found_again(parent: u8, child: u8) -> String {
    format!(
        "`quorate backup --group {parent} --out parent.snap`, and then \
         `quorate machines restore --from parent.snap --group {child}`"
    )
}
