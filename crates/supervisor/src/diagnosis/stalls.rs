//! The problems that one look cannot tell from a normal delay: a split that makes no progress, and a proxy
//! that reaches no group. Each supervisor measures how long they last, and reports that to the others.

use std::time::Duration;

use quorate_basis::wording::list;
use quorate_layout::splits::Split;
use quorate_layout::splits::takeover::Phase;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::MachineProblem;
use super::findings::Finding;
use crate::splits::progress::SplitReached;
use crate::view::View;

/// A split is stuck after this time without progress, plus the time to write or load a snapshot.
const SPLIT_STALL_MAX: Duration = Duration::from_secs(30);
/// A slow speed of writing or loading a snapshot, during which no report changes.
const SNAPSHOT_BYTES_PER_S: u64 = 10 << 20;
/// The reports of two machines differ in age by less than this.
const REPORTS_APART_MAX: Duration = Duration::from_secs(6);
/// A proxy needs at most this long to find a group that has a leader.
const PROXY_STALL_MAX: Duration = Duration::from_secs(10);

/// The delays that have lasted too long in the view of one supervisor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Stalls {
    /// The attempt of a split that makes no progress.
    split: Option<u64>,
    /// Parent and child disagree on whether their split has happened.
    is_split_broken: bool,
    /// The machine's proxy runs, but reaches none of the groups that have a leader.
    is_proxy_cut_off: bool,
}

/// When this supervisor has last seen progress.
#[derive(Default)]
pub(super) struct StallTimers {
    split: Option<SplitTimer>,
    broken_split: Option<Instant>,
    proxy: Option<Instant>,
}

struct SplitTimer {
    split: Split,
    /// The furthest state. A step that fails again and again is no progress.
    reached: SplitReached,
    since: Instant,
}

impl StallTimers {
    /// `own` is the node id of this machine.
    pub(super) fn observe(&mut self, view: &View, own: u64, now: Instant) -> Stalls {
        let reached = view.split_reached();
        self.split = view.split().map(|(split, _)| {
            let running = self.split.take().filter(|it| it.split == *split && it.reached >= reached);
            running.unwrap_or_else(|| SplitTimer { split: split.clone(), reached, since: now })
        });
        let is_stuck = |timer: &&SplitTimer| {
            let bytes = view.servers(timer.split.parent).map(|(_, it)| it.report.memory_bytes).max();
            now - timer.since
                >= SPLIT_STALL_MAX + Duration::from_secs(bytes.unwrap_or(0) / SNAPSHOT_BYTES_PER_S)
        };
        let reaches_none = view
            .machine(own)
            .is_some_and(|it| it.is_sharded && !it.is_proxy_down && it.proxy_serves.is_empty());
        let is_cut_off = reaches_none && (1..=view.groups).any(|group| view.leader(group).is_some());
        self.proxy = is_cut_off.then(|| self.proxy.unwrap_or(now));
        self.broken_split = view.broken_split().map(|_| self.broken_split.unwrap_or(now));
        Stalls {
            is_split_broken: self.broken_split.is_some_and(|since| now - since >= REPORTS_APART_MAX),
            split: self.split.as_ref().filter(is_stuck).map(|timer| timer.split.attempt),
            is_proxy_cut_off: self.proxy.is_some_and(|since| now - since >= PROXY_STALL_MAX),
        }
    }
}

impl View {
    pub(super) fn of_stalls(&self) -> impl Iterator<Item = Finding> {
        let cut_off =
            self.machines.iter().filter(|it| it.stalls.is_proxy_cut_off && it.proxy_serves.is_empty());
        let of_proxies = cut_off.map(|machine| {
            MachineProblem::ProxyCutOff.says(&format!(
                "The proxy at {} reaches no group: open the groups' ports for clients between all machines, and see \
                 the log of that machine",
                machine.client
            ))
        });
        let is_lasting = self.machines.iter().any(|machine| machine.stalls.is_split_broken);
        of_proxies.chain(self.stuck_split()).chain(self.broken_split().filter(|_| is_lasting))
    }

    fn stuck_split(&self) -> Option<Finding> {
        let (split @ Split { parent, child, .. }, phase) =
            self.phases().min_by_key(|(split, _)| split.child)?;
        self.machines.iter().find(|machine| machine.stalls.split == Some(split.attempt))?;
        let advice = match phase {
            Phase::Copying | Phase::InDoubt => {
                return Some(MachineProblem::SplitStuck.says(&format!(
                    "The split of group {parent} makes no progress: see the logs of {}, or give it up with `quorate \
                     machines split --cancel`",
                    list(split.founders.iter().map(|id| self.name(*id)))
                )));
            }
            Phase::Takeover => self.advice_for_takeover(split),
            Phase::Served => format!("it deletes them when it has a leader, because group {child} serves"),
        };
        Some(MachineProblem::SplitUnreleased.says(&format!(
            "Group {parent} still keeps the keys and the log for group {child}, so its disks fill: {advice}"
        )))
    }

    /// A child that is left over from a split which has ended in its parent.
    fn broken_split(&self) -> Option<Finding> {
        let stranded = (self.founding + 1..=self.groups).find(|group| self.is_stranded(*group)).map(|group| {
            format!(
                "Group {group} has not taken over, and its parent no longer has its keys: start its machines. If that does \
                 not help, restore a backup of it. Or stop one of its servers, and run `quorate recover --data DIR --out \
                 child.snap` and `quorate machines restore --from child.snap --group {group}`"
            )
        });
        let surplus = self.surplus_group().and_then(|(parent, child)| {
            let host = &self.leader(parent)?.machine.name;
            Some(format!(
                "No client uses group {child}, because a restore or a recovery has given its keys back to group {parent}: \
                 to set its data aside, run `quorate machines accept {host} --group {parent}`"
            ))
        });
        stranded.or(surplus).map(|text| MachineProblem::SplitStuck.says(&text))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// One machine that leads a parent whose child has not taken over, and whose proxy reaches no group.
    fn view() -> View {
        let split = json!({ "parent": 1, "cluster": "a", "attempt": 7, "child": 2, "founders": [2] });
        let report = json!({ "cluster": "a", "splitting": { "split": split, "chosen": "b" } });
        let machine =
            json!({ "id": 1, "is_sharded": true, "servers": { "1": { "report": report, "members": {} } } });
        let mut view = View::new(1, vec![serde_json::from_value(machine).unwrap()]);
        "a".clone_into(&mut view.map.groups.entry(1).or_default().cluster);
        view
    }

    #[test]
    fn a_delay_becomes_a_problem_only_if_it_lasts() {
        let mut timers = StallTimers::default();
        let begun = Instant::now();
        let mut problems_after = |seconds: u64, mut view: View| {
            view.machines[0].stalls = timers.observe(&view, 1, begun + Duration::from_secs(seconds));
            list(view.of_stalls().map(|it| it.line.split(':').next().unwrap().to_owned()))
        };
        assert_eq!(problems_after(0, view()), "");
        assert_eq!(problems_after(10, view()), "proxy-cut-off");
        assert_eq!(problems_after(30, view()), "proxy-cut-off, split-unreleased");
        let mut advanced = View { groups: 2, ..view() };
        advanced.machines[0].proxy_serves.push(1);
        assert_eq!(problems_after(31, advanced), "");
    }
}
