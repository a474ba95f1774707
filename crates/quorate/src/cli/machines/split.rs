//! `quorate machines split`: begins one split after the other, and waits while the supervisors carry it out.

mod database_0;
mod plan;
pub(super) mod repairs;

use std::collections::BTreeSet;

use clap::Args;

use quorate_basis::wording::plural;
use quorate_layout::splits::Split;
use quorate_resp::Frame;
use quorate_supervisor::view::View;
use quorate_tool::groups;

use self::database_0::Database0;
use self::plan::Step;
use super::cluster::{Cluster, Setback};
use super::founding::wait_until_serving;
use super::patience::{Patience, unseen_work};
use super::{MachinesArgs, parse_host};
use crate::cli::{Failed, print};

const ADVICE: &str = "The machines continue a split that has begun. Run the command again, or give up with \
                      `quorate machines split --cancel`";
const NO_MERGING: &str = " already, and groups cannot be merged. For fewer groups, create a second cluster, and \
                          migrate with `quorate import SOURCE`";

/// The arguments of `quorate machines split`.
#[derive(Args, Debug)]
pub(super) struct SplitArgs {
    /// The number of groups afterwards. A cluster that has this number or more stays as it is
    #[arg(long, value_name = "N", value_parser = groups::parser(), required_unless_present_any = ["cancel", "trial"])]
    to: Option<u8>,
    /// For the first split of a cluster with one group: whether database 0 stays in group 1, or is spread
    /// over all groups. The choice is final
    #[arg(long, value_name = "CHOICE")]
    database_0: Option<Database0>,
    /// Splits nothing, but makes the only group refuse the commands that would get CROSSSLOT with this choice
    /// for database 0
    #[arg(long = "try", value_name = "CHOICE", conflicts_with_all = ["to", "database_0", "hosts"])]
    trial: Option<Database0>,
    /// Cancels the split that is under way, unless the new group is taking over. With one group, also ends
    /// --try
    #[arg(long, conflicts_with_all = ["to", "trial", "database_0", "hosts"])]
    cancel: bool,
    /// The machines that get the new groups [default: the running machines with the fewest groups]
    #[arg(value_name = "HOST", value_parser = parse_host)]
    hosts: Vec<String>,
}

pub(super) async fn split(cluster: &mut Cluster, args: &MachinesArgs, own: &SplitArgs) -> Result<(), Failed> {
    let mut patience = Patience::new(args.timeout);
    if cluster.look_at_some().await?.map.groups.is_empty() {
        return Err(Failed::not_executed("the cluster does not exist yet: run `quorate machines bootstrap`"));
    }
    let to = match (own.to, own.trial) {
        (Some(to), _) => to,
        (None, Some(choice)) => return database_0::begin_trial(cluster, args, choice).await,
        (None, None) => return cancel(cluster, &mut patience).await,
    };
    patience.advise(ADVICE.to_owned());
    let (_, named) = cluster.wait_for(&own.hosts, &mut patience).await?;
    let view = wait_for_end(cluster, None, &mut patience).await?;
    // More groups are no failure, because the job of the Helm chart repeats this command at each upgrade.
    if view.groups >= to {
        database_0::check_final(&view, own.database_0)?;
        let remark = if view.groups > to { NO_MERGING } else { "" };
        return Ok(print(format!(
            "done: the cluster has {}{remark}\n",
            plural(view.groups.into(), "group")
        ))?);
    }
    let (view, present) = plan::wait_until_fit(cluster, &mut patience).await?;
    let sharding = database_0::decide(&view, present, own.database_0)?;
    let steps = plan::make(cluster, args, &view, (sharding, to), &named).await?;
    print(plan::describe(&view, &steps))?;
    if view.groups == 1 {
        print(database_0::describe_final(&view, sharding))?;
    }
    args.confirm()?;
    patience.advance();
    for step in &steps {
        take(cluster, args, step, &mut patience).await?;
    }
    wait_until_serving(cluster, &Vec::from_iter(view.groups + 1..=to), &BTreeSet::new(), &mut patience).await
}

/// Begins one split, and waits for its end.
async fn take(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    step: &Step,
    patience: &mut Patience,
) -> Result<(), Failed> {
    let (parent, child) = (step.parent, step.after.groups());
    let begun = loop {
        let (view, _) = plan::wait_until_fit(cluster, patience).await?;
        // Another command has been quicker.
        if view.groups >= child {
            break None;
        }
        match prepare(cluster, args, &view, step).await {
            Ok(split) => break Some(split),
            Err(setback) => patience.bear(setback).await?,
        }
    };
    patience.progress();
    let view = wait_for_end(cluster, begun.as_ref(), patience).await?;
    if view.groups < child {
        let why = begun
            .and_then(|split| view.split_trouble(&split))
            .map(|why| format!(". Its latest failure was on {why}"));
        let (why, groups) = (why.unwrap_or_default(), plural(view.groups.into(), "group"));
        return Err(Failed::unknown(format!(
            "the split of group {parent} was cancelled, so the cluster has {groups}{why}"
        )));
    }
    // The splits go on even if the output cannot be written.
    let _ = print(format!("group {parent} is split, and group {child} serves\n"));
    Ok(())
}

async fn prepare(cluster: &Cluster, args: &MachinesArgs, view: &View, step: &Step) -> Result<Split, Setback> {
    let (parent, child) = (step.parent, step.after.groups());
    // No group can check that the previous child exists.
    if view.groups + 1 != child {
        return Err(Setback::Refused("the cluster was restored meanwhile".to_owned()));
    }
    plan::check_again(args, view, step)?;
    if child == 2 {
        cluster.take_split_step(view, 1, &format!("CHOOSE {}", step.after.at_founding().code())).await?;
    }
    let founders = Vec::from_iter(step.founders.iter().map(u64::to_string)).join(" ");
    let attempt = attempt_in(
        &cluster.take_split_step(view, parent, &format!("PREPARE {} {founders}", step.after.code())).await?,
    );
    let cluster = view.map.cluster_of(parent).unwrap_or_default().to_owned();
    Ok(Split { parent, cluster, attempt, child, founders: step.founders.clone() })
}

fn attempt_in(reply: &Frame) -> u64 {
    if let Frame::Integer(attempt) = reply { attempt.cast_unsigned() } else { 0 }
}

/// Waits until no group is being split. The reports must not be older than the attempt `begun`.
async fn wait_for_end(
    cluster: &mut Cluster,
    begun: Option<&Split>,
    patience: &mut Patience,
) -> Result<View, Failed> {
    let mut furthest = None;
    loop {
        let view = cluster.look().await?;
        let is_unseen = |it: &&Split| {
            let state = view.split_state(it.parent, &it.cluster);
            !view.map.retired.contains_key(&it.cluster)
                && state.is_none_or(|state| state.applied < it.attempt)
        };
        let unseen =
            || begun.filter(is_unseen).map(|it| (it.parent, "no server reports its state".to_owned()));
        let busy = (1..=view.groups).find_map(|group| Some((group, view.split_progress(group)?)));
        let Some((group, progress)) = busy.or_else(unseen) else { return Ok(view) };
        let reached = Some(view.split_reached());
        if reached > furthest {
            furthest = reached;
            patience.allow(unseen_work(view.layout().groups.get(&group).map_or(0, |it| it.bytes)));
        }
        patience.wait(&format!("group {group}: {progress}")).await?;
    }
}

async fn cancel(cluster: &mut Cluster, patience: &mut Patience) -> Result<(), Failed> {
    loop {
        let view = cluster.look().await?;
        let next_parent = view.sharding().and_then(|it| it.parent_of(view.groups + 1)).unwrap_or(1);
        let step = match (view.split(), view.sharding()) {
            (Some((split, true)), _) => {
                return Err(Failed::not_executed(format!(
                    "it is too late to cancel: group {} is taking over its keys",
                    split.child
                )));
            }
            (Some((split, false)), _) => {
                cluster.take_split_step(&view, split.parent, &format!("CANCEL {}", split.attempt)).await
            }
            _ if view.leader(next_parent).is_none() => {
                Err(Setback::NotYet(format!("group {next_parent} has no leader")))
            }
            (None, Some(sharding)) if view.groups == 1 && !sharding.is_alone() => {
                cluster.take_split_step(&view, 1, "CHOOSE 1").await
            }
            _ if view.machines.iter().any(|it| it.splits.child.is_some()) => {
                Err(Setback::NotYet("the machines delete their copies".to_owned()))
            }
            _ if view.groups == 1 => {
                return Ok(print("done: the cluster has one group, and none of the rules of sharding\n")?);
            }
            _ => {
                return Ok(print(format!(
                    "done: no split is under way. The cluster has {} groups\n",
                    view.groups
                ))?);
            }
        };
        // After a refusal, the next look shows how the attempt has ended.
        match step {
            Ok(_) => patience.progress(),
            Err(Setback::NotYet(why) | Setback::Refused(why)) => patience.wait(&why).await?,
        }
    }
}
