//! `add`, `replace`, `rebuild`, `remove` and `balance`: shows the plan, and then takes one step after the
//! other. Each step is planned from a fresh look at the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_basis::wording::{Bytes, list, plural};
use quorate_layout::holding::Room;
use quorate_layout::plan::{Change, Goal, Health, Layout, Next, NoMachine, Obstacle, Step, Wish};
use quorate_supervisor::own::in_group;
use quorate_supervisor::protocol::{MachineReport, ProcessState, Request};
use quorate_supervisor::view::View;
use tokio::time::Instant;

use super::MachinesArgs;
use super::cluster::{Cluster, Setback};
use super::founding::describe_zones;
use super::inspection::{Holders, inspect, lacking_disk, lacking_proxy, refusal};
use super::patience::{Patience, unseen_work};
use super::split::repairs::{check_move, check_rebuild};
use crate::cli::{Failed, print};

/// A machine may be down for this long, for example for a restart, before the command stops counting on it.
const GRACE: Duration = Duration::from_secs(10);
/// The command gives up after this many times the steps of its plan, because another command must be undoing
/// them.
const STEPS_FACTOR: usize = 8;

pub(super) async fn add(cluster: &mut Cluster, args: &MachinesArgs, hosts: &[String]) -> Result<(), Failed> {
    let (view, ids) = cluster.wait_for(hosts, &mut Patience::new(args.timeout)).await?;
    Move::new(cluster, args, Goal::Add(ids.iter().copied().collect()), ids).run(&view).await
}

pub(super) async fn replace(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    old: &String,
    new: &String,
) -> Result<(), Failed> {
    let (view, ids) = cluster.wait_for(std::slice::from_ref(new), &mut Patience::new(args.timeout)).await?;
    let has_groups = view.rows().iter().any(|row| row.id == ids[0] && !row.groups.is_empty());
    match cluster.find(&view, old)? {
        Some(id) if id == ids[0] => {
            let host = old;
            Err(Failed::not_executed(format!(
                "{host} cannot replace itself: run `quorate machines rebuild {host}`"
            )))
        }
        Some(old) => Move::new(cluster, args, Goal::Replace { old, new: ids[0] }, ids).run(&view).await,
        // This command has probably run before.
        None if has_groups => {
            Ok(print(format!("done: nothing to change. No machine named {old} holds a group\n"))?)
        }
        None => Err(unknown(&view, old)),
    }
}

pub(super) async fn rebuild(cluster: &mut Cluster, args: &MachinesArgs, host: &String) -> Result<(), Failed> {
    let (view, ids) = cluster.wait_for(std::slice::from_ref(host), &mut Patience::new(args.timeout)).await?;
    check_rebuild(&view).map_err(Failed::not_executed)?;
    Move::new(cluster, args, Goal::Rebuild(ids[0]), ids).run(&view).await
}

pub(super) async fn remove(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    hosts: &[String],
) -> Result<(), Failed> {
    let view = cluster.look_at_some().await?;
    let ids = hosts.iter().map(|host| cluster.find(&view, host)?.ok_or_else(|| unknown(&view, host)));
    let goal = Goal::Remove(ids.collect::<Result<_, _>>()?);
    Move::new(cluster, args, goal, Vec::new()).run(&view).await
}

pub(super) async fn balance(cluster: &mut Cluster, args: &MachinesArgs) -> Result<(), Failed> {
    let view = cluster.look_at_some().await?;
    Move::new(cluster, args, Goal::Balance, Vec::new()).run(&view).await
}

fn unknown(view: &View, host: &str) -> Failed {
    let names = list(view.rows().iter().map(|row| &row.name));
    Failed::not_executed(format!("the cluster has no machine {host}. Its machines are {names}"))
}

/// One run of a command that moves groups.
pub(super) struct Move<'a> {
    cluster: &'a mut Cluster,
    args: &'a MachinesArgs,
    wish: Wish,
    /// The machines that the operator has named, or the plan of `balance` has chosen, to get groups.
    named: Vec<u64>,
    /// The machines that have received a group from this command.
    receivers: BTreeSet<u64>,
    patience: Patience,
    /// Since when a machine has been missing that the command needs.
    in_trouble: Option<Instant>,
    /// For each group and each member that joins it: the bytes of the snapshot, and the log index, that the
    /// member has reached so far.
    furthest: BTreeMap<(u8, u64), (u64, u64)>,
    /// For each group and machine: the highest percentage of the log that its server has applied.
    replayed: BTreeMap<(u8, u64), u64>,
    /// The steps that this command may still take.
    steps_left: usize,
    /// The latest step that a leader has accepted, and the index of the membership from which it was planned.
    taken: Option<(Step, u64)>,
}

impl<'a> Move<'a> {
    pub(super) fn new(cluster: &'a mut Cluster, args: &'a MachinesArgs, goal: Goal, named: Vec<u64>) -> Self {
        let (wish, patience) = (Wish { goal, copies: args.copies }, Patience::new(args.timeout));
        Self {
            cluster,
            args,
            wish,
            named,
            receivers: BTreeSet::new(),
            patience,
            in_trouble: None,
            furthest: BTreeMap::new(),
            replayed: BTreeMap::new(),
            steps_left: 0,
            taken: None,
        }
    }

    fn layout(&self, view: &View) -> Layout {
        let mut layout = view.layout();
        layout.machines.retain(|id, _| !view.is_stranger(*id));
        if self.args.ignore_size {
            layout.machines.values_mut().for_each(|host| host.room = Room::default());
        }
        layout
    }

    /// Shows the plan, asks, and carries the plan out.
    async fn run(mut self, view: &View) -> Result<(), Failed> {
        if view.map.groups.is_empty() {
            return Err(Failed::not_executed(
                "the cluster does not exist yet: run `quorate machines bootstrap`",
            ));
        }
        if let Some(id) = self.named.iter().find(|id| view.is_stranger(**id)) {
            return Err(Failed::not_executed(format!(
                "{} belongs to another cluster, such as that of a trial restore. If that cluster is not needed, \
                 stop the service there, empty the data directory, and start the service again",
                view.name(*id)
            )));
        }
        let mut layout = self.layout(view);
        layout.machines.iter_mut().for_each(|(id, host)| host.is_leaving &= !self.named.contains(id));
        let steps = self.wish.steps(&layout).map_err(|why| Failed::not_executed(no_machine(view, why)))?;
        if !steps.is_empty() {
            check_move(view).map_err(Failed::not_executed)?;
            self.test(view, &layout, &steps).await?;
            let size = |step: &Step| Bytes(layout.groups[&step.group].bytes);
            let lines: String =
                steps.iter().map(|step| format!("  {} ({})\n", describe(view, *step), size(step))).collect();
            print(format!("The plan has {}:\n{lines}", plural(steps.len() as u64, "step")))?;
            print(describe_zones(view, voters_after(&layout, &steps).into_iter()))?;
            self.args.confirm()?;
        }
        self.patience = Patience::new(self.args.timeout);
        for id in self.named.clone() {
            while let Err(setback) = self.cluster.ask(view, id, &Request::Leave(false)).await {
                self.patience.bear(setback).await?;
                self.cluster.look().await?;
            }
        }
        // With one group, a machine restarts to take it. A plan without that machine would be done at once.
        if matches!(self.wish.goal, Goal::Balance) {
            self.named.extend(steps.iter().filter_map(|step| step.change.joiner()));
        }
        self.carry_out(steps.len()).await
    }

    /// Fails unless the machines that get a group can store it, and can talk to its other members.
    async fn test(&mut self, view: &View, layout: &Layout, steps: &[Step]) -> Result<(), Failed> {
        let mut groups: BTreeMap<u8, Holders> = BTreeMap::new();
        for (group, new) in steps.iter().filter_map(|step| Some((step.group, step.change.joiner()?))) {
            let members = layout.groups[&group].members.iter();
            let staying = members.filter(|(id, it)| it.health == Health::Up && !self.wish.empties(**id));
            let holders = groups.entry(group).or_default();
            holders.new.insert(new);
            holders.present = staying.map(|(id, _)| *id).filter(|id| view.machine(*id).is_some()).collect();
        }
        let new = groups.values().flat_map(|it| &it.new).filter_map(|id| view.machine(*id));
        if let Some(fault) = new.filter(|_| view.groups > 1).find_map(lacking_proxy) {
            return Err(refusal([fault]));
        }
        let inspections = inspect(self.cluster, &groups).await?;
        let lacking = inspections.iter().filter_map(|(id, inspection)| {
            let sizes = || inspection.data_bytes.keys().filter_map(|it| Some(layout.groups.get(it)?.bytes));
            // One group at a time writes its next snapshot.
            lacking_disk(view, *id, inspection, sizes().sum::<u64>() + sizes().max().unwrap_or(0))
        });
        let lacking: Vec<String> = lacking.filter(|_| !self.args.ignore_size).collect();
        if lacking.is_empty() { Ok(()) } else { Err(refusal(lacking)) }
    }

    /// Takes steps until the goal is reached. `planned` is the expected number of steps.
    pub(super) async fn carry_out(mut self, planned: usize) -> Result<(), Failed> {
        self.steps_left = STEPS_FACTOR * (planned + 1);
        loop {
            let view = self.cluster.look().await?;
            self.follow_replays(&view);
            match self.advance(&view).await {
                Ok(true) => return Ok(print(self.summary(&view))?),
                Ok(false) => self.patience.progress(),
                Err(setback) => self.patience.bear(setback).await?,
            }
        }
    }

    /// Counts it as progress if a server has applied more of its log. A server that loses ground, or starts
    /// again and again, reaches no higher percentage.
    fn follow_replays(&mut self, view: &View) {
        for machine in &view.machines {
            for (group, server) in &machine.servers {
                let highest = self.replayed.entry((*group, machine.id)).or_default();
                if let Some(percent) = server.report.replay_percent.filter(|percent| percent > highest) {
                    *highest = percent;
                    self.patience.advance();
                }
            }
        }
    }

    /// Does the next thing that is possible. Returns whether the goal is reached.
    async fn advance(&mut self, view: &View) -> Result<bool, Setback> {
        if let Some(machine) = view.machines.iter().find(|it| self.wish.empties(it.id) && !it.is_leaving) {
            return self.cluster.ask(view, machine.id, &Request::Leave(true)).await.map(|()| false);
        }
        let layout = self.layout(view);
        let next = self.wish.next(&layout);
        let silent = self.named.iter().find(|id| !layout.machines.contains_key(id));
        let trouble = match (next, silent) {
            (Ok(Next::Take(Step { change: Change::Cancel(id), .. }, _)), _) => {
                Some(format!("{} does not answer", view.name(id)))
                    .filter(|_| !layout.machines.contains_key(&id))
            }
            (_, Some(id)) => Some(self.cluster.why_silent(&self.cluster.host_of(*id))),
            (Err(why), None) => Some(no_machine(view, why)),
            (Ok(_), None) => None,
        };
        self.in_trouble = trouble.as_ref().map(|_| self.in_trouble.unwrap_or_else(Instant::now));
        let is_over = self.in_trouble.is_some_and(|since| since.elapsed() >= GRACE);
        match (next, trouble) {
            (_, Some(trouble)) if !is_over => Err(Setback::NotYet(trouble)),
            (Ok(Next::Take(step @ Step { change: Change::Cancel(_), .. }, index)), _)
            | (Ok(Next::Take(step, index)), None) => {
                self.take(view, &layout, step, index).await.map(|()| false)
            }
            (Ok(Next::Wait(group, obstacle)), None) => Err(self.explain(view, &layout, group, obstacle)),
            (Ok(Next::Done), None) => {
                self.clear_emptied(view).await?;
                self.unfinished(view, &layout).map_or(Ok(true), |why| Err(Setback::NotYet(why)))
            }
            (_, trouble) => Err(Setback::Refused(trouble.unwrap_or_default())),
        }
    }

    /// A server that cannot start does not learn that its group has removed it, so its machine must be told.
    async fn clear_emptied(&mut self, view: &View) -> Result<(), Setback> {
        let emptied: Vec<_> = view.machines.iter().filter(|machine| self.wish.empties(machine.id)).collect();
        for machine in emptied {
            for (group, _) in machine.servers.iter().filter(|(_, it)| it.state == ProcessState::Failing) {
                self.cluster.ask(view, machine.id, &Request::Clear(*group)).await?;
            }
        }
        Ok(())
    }

    /// Lets the new machine admit the group, and then asks the group's leader for the change.
    async fn take(&mut self, view: &View, layout: &Layout, step: Step, index: u64) -> Result<(), Setback> {
        let Step { group, change } = step;
        if self.steps_left == 0 {
            return Err(Setback::Refused(
                "the goal does not come nearer: another command may be undoing this one".to_owned(),
            ));
        }
        let address = |id| {
            let peer = view
                .machine(id)
                .and_then(|machine| in_group(&machine.peer.parse().ok()?, group, view.founding));
            peer.map(|peer| peer.to_string()).unwrap_or_default()
        };
        let new = change.joiner();
        let words = match change {
            Change::Replace { old, new } => format!("REPLACE {old} {new} {}", address(new)),
            Change::Add(id) => format!("ADD {id} {}", address(id)),
            Change::Rebuild(id) => format!("REBUILD {id}"),
            Change::Remove(id) | Change::Cancel(id) => format!("REMOVE {id}"),
        };
        if let Change::Rebuild(id) = change {
            self.cluster.ask(view, id, &Request::Clear(group)).await?;
        }
        if let Some(new) = new {
            let bytes = if self.args.ignore_size { 0 } else { layout.groups[&group].bytes };
            self.cluster.ask(view, new, &Request::Admit(group, bytes)).await?;
        }
        let words = format!("{words} IF-INDEX {index}").split(' ').map(str::to_owned).collect();
        let leader = view.leader(group).expect("only a leader reports an index").machine.id;
        self.cluster.ask(view, leader, &Request::Members(group, words)).await.map_err(|setback| match (setback, new) {
            // The leader's own advice is meant for servers that an operator starts by hand.
            (Setback::NotYet(why), Some(new)) if why.contains("waits to be") => Setback::NotYet(format!(
                "the leader of group {group} does not hear {}: check the log there, and that {} can be reached",
                view.name(new),
                address(new)
            )),
            (setback, _) => setback,
        })?;
        // A leader finds nothing to rebuild until the empty server has started, and then the members stay the
        // same.
        if self.taken.replace((step, index)) == Some((step, index)) {
            return Err(Setback::NotYet(format!(
                "{}, but that has not begun: see the log there",
                describe(view, step)
            )));
        }
        self.steps_left -= 1;
        self.receivers.extend(new);
        // The change goes on even if the output cannot be written.
        let _ = print(format!("{}\n", describe(view, step)));
        Ok(())
    }

    fn explain(&mut self, view: &View, layout: &Layout, group: u8, obstacle: Obstacle) -> Setback {
        Setback::NotYet(match obstacle {
            Obstacle::Unsettled if view.leader(group).is_some() => {
                format!("group {group} is changing its members")
            }
            Obstacle::Unsettled => {
                format!("group {group} has no leader on a machine that answers: see `quorate status`")
            }
            Obstacle::Missing(id) => {
                let host = view.name(id);
                format!("group {group} needs {host}, which is down or behind: start it, or replace it first")
            }
            Obstacle::Joining(id) => {
                let mut text = format!("group {group}: {}", view.move_of(group).unwrap_or_default());
                let list = view.leader(group).map(|leader| leader.members);
                let joiner =
                    list.and_then(|list| Some((list.commit, list.members.iter().find(|it| it.id == id)?)));
                // The lag also changes if only the leader advances, so that is no progress.
                let reached = joiner.map(|(commit, it)| (it.snapshot_sent, commit.saturating_sub(it.lag)));
                let (reached, before) =
                    (reached.unwrap_or_default(), self.furthest.get(&(group, id)).copied());
                let furthest = before.map_or(reached, |it| (it.0.max(reached.0), it.1.max(reached.1)));
                if self.furthest.insert((group, id), furthest) != Some(furthest) {
                    self.patience.allow(unseen_work(layout.groups[&group].bytes));
                }
                if joiner.is_some_and(|(_, joiner)| joiner.health == "down") {
                    let peer = view.map.groups.get(&group).and_then(|known| known.members.get(&id));
                    let peer = peer.map_or_else(|| view.name(id), |place| place.peer.clone());
                    text = format!("{text}, and the leader gets no answer from {peer}");
                }
                let problems = view.servers(group).flat_map(|(_, server)| &server.report.problems);
                let causes = problems.filter(|(name, _)| {
                    ["cannot-catch-up", "writes-paced", "snapshot-failed"].contains(&&**name)
                });
                causes.fold(text, |text, (_, cause)| format!("{text}; {cause}"))
            }
        })
    }

    /// The reason why the command must still wait, although no step is left.
    fn unfinished(&self, view: &View, layout: &Layout) -> Option<String> {
        // A machine whose disk is broken cannot set its data aside, but its servers have no part any more.
        let is_busy = |machine: &&MachineReport| !machine.servers.is_empty() && !machine.is_disk_broken;
        if let Some(machine) = view.machines.iter().filter(is_busy).find(|it| self.wish.empties(it.id)) {
            return Some(format!(
                "{} still runs the servers of group {}",
                machine.name,
                list(machine.servers.keys())
            ));
        }
        // A server has the log before it has applied the log, and until then it answers no client.
        let is_behind = |id: &&u64| {
            let is_replaying = |group: u8| {
                view.servers(group)
                    .any(|(machine, server)| machine.id == **id && !server.report.has_caught_up)
            };
            layout.groups.iter().any(|(number, group)| {
                group.members.get(id).is_some_and(|member| match member.health {
                    Health::Up => is_replaying(*number),
                    Health::Missing => true,
                    Health::Lost => false,
                })
            })
        };
        let behind = self.named.iter().chain(&self.receivers).find(is_behind);
        behind.map(|id| {
            let servers = view.machine(*id).into_iter().flat_map(|machine| &machine.servers);
            let replays = servers.filter_map(|(group, it)| Some((group, it.report.replay_percent?)));
            let text = format!("{} has not caught up in all its groups", view.name(*id));
            replays.fold(text, |text, (group, percent)| {
                format!("{text}; it has applied {percent} % of the log of group {group}")
            })
        })
    }

    fn summary(&self, view: &View) -> String {
        let rows = view.rows();
        let mut text = String::new();
        for row in rows.iter().filter(|row| self.named.contains(&row.id) && row.groups.is_empty()) {
            let advice = "To use it, remove another machine or raise --copies";
            text += &format!(
                "{} stays empty, because moving a group there would not spread the load. {advice}\n",
                row.name
            );
        }
        for row in rows.iter().filter(|row| self.wish.empties(row.id)) {
            text += &format!("{} holds no group any more, and can be switched off\n", row.name);
        }
        let holders: BTreeSet<&str> =
            rows.iter().filter(|row| !row.groups.is_empty()).map(|row| &*row.name).collect();
        text + &format!("done: the groups are on {}\n", plural(holders.len() as u64, "machine"))
    }
}

fn describe(view: &View, Step { group, change }: Step) -> String {
    match change {
        Change::Replace { old, new } => {
            format!("group {group}: {} replaces {}", view.name(new), view.name(old))
        }
        Change::Add(id) => format!("group {group}: {} gets a copy", view.name(id)),
        Change::Remove(id) => format!("group {group}: {} gives up its copy", view.name(id)),
        Change::Rebuild(id) => format!("group {group}: {} receives the data again", view.name(id)),
        Change::Cancel(id) => format!("group {group}: the move to {} is cancelled", view.name(id)),
    }
}

/// The voters of each group that these steps change.
fn voters_after(layout: &Layout, steps: &[Step]) -> BTreeMap<u8, Vec<u64>> {
    let mut all = BTreeMap::new();
    for Step { group, change } in steps {
        let voters: &mut Vec<u64> =
            all.entry(*group).or_insert_with(|| layout.groups[group].voters().collect());
        voters.retain(|id| Some(*id) != change.leaver() && Some(*id) != change.joiner());
        voters.extend(change.joiner());
    }
    all
}

fn no_machine(view: &View, NoMachine { group, too_small }: NoMachine) -> String {
    match too_small.and_then(|id| view.machine(id)) {
        Some(machine) => format!(
            "no machine has room for group {group}: {} has only {} for the data of all its groups. Add a machine, \
             delete data, or use --ignore-size",
            machine.name,
            Bytes(machine.room.bytes)
        ),
        None => format!(
            "no machine is left for a copy of group {group}: start another machine first, or lower --copies"
        ),
    }
}
