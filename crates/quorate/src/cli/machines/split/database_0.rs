//! The choice that a cluster with one group makes before its first split.

use std::collections::BTreeMap;

use clap::ValueEnum;
use quorate_basis::wording::list;
use quorate_keyspace::Sharding;
use quorate_supervisor::splits::SplitReport;
use quorate_supervisor::view::View;

use super::super::MachinesArgs;
use super::super::cluster::Cluster;
use super::super::patience::Patience;
use super::plan;
use crate::cli::{Failed, print};

/// The groups that have the keys of database 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Database0 {
    /// All in group 1. Only the databases 1 to 15 move
    Whole,
    /// In all groups, by their slots. The keys of one command need a common hash tag
    Spread,
}

impl Database0 {
    fn sharding(self) -> Sharding {
        Sharding::chosen(self == Self::Whole)
    }
}

fn word(sharding: Sharding) -> &'static str {
    if sharding.has_whole_database_0() { "whole" } else { "spread" }
}

/// Fails if a cluster with several groups has made another choice.
pub(super) fn check_final(view: &View, choice: Option<Database0>) -> Result<(), Failed> {
    match view
        .sharding()
        .zip(choice)
        .filter(|(made, choice)| view.groups > 1 && word(*made) != word(choice.sharding()))
    {
        Some((made, _)) => Err(Failed::not_executed(format!(
            "database 0 is {}, and that is final: leave out --database-0",
            word(made)
        ))),
        None => Ok(()),
    }
}

/// The sharding from which the splits begin.
pub(super) fn decide(view: &View, present: Sharding, choice: Option<Database0>) -> Result<Sharding, Failed> {
    check_final(view, choice)?;
    match choice {
        _ if view.groups > 1 => Ok(present),
        Some(choice) => Ok(choice.sharding()),
        None => Err(Failed::not_executed(format!(
            "nothing was changed. The first split needs a final choice: with --database-0 whole, only the databases 1 to \
             15 move. With --database-0 spread, the keys of database 0 move too, and need hash tags.\n{}{}To see how the \
             applications cope, run `quorate machines split --try spread`",
            forecast(view, Database0::Whole.sharding()),
            forecast(view, Database0::Spread.sharding())
        ))),
    }
}

/// The commands that the proxies have seen, and that this choice refuses.
fn forecast(view: &View, sharding: Sharding) -> String {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for SplitReport { several_slots, several_databases, .. } in
        view.machines.iter().map(|machine| &machine.splits)
    {
        for (name, count) in several_slots.iter().filter(|_| sharding.spreads(0)).chain(several_databases) {
            *counts.entry(name).or_default() += count;
        }
    }
    let names = list(counts.iter().map(|(name, count)| format!("{name} ({count})")));
    format!(
        "Commands since the start of the proxies that get CROSSSLOT if database 0 is {}: {}.\n",
        word(sharding),
        if counts.is_empty() { "none" } else { &names }
    )
}

/// The lines of the plan about the choice.
pub(super) fn describe_final(view: &View, sharding: Sharding) -> String {
    format!(
        "{}Database 0 will be {}. This choice is FINAL, and groups cannot be merged again.\n",
        forecast(view, sharding),
        word(sharding)
    )
}

/// `--try`.
pub(super) async fn begin_trial(
    cluster: &mut Cluster,
    args: &MachinesArgs,
    choice: Database0,
) -> Result<(), Failed> {
    let mut patience = Patience::new(args.timeout);
    let (mut view, present) = plan::wait_until_fit(cluster, &mut patience).await?;
    if view.groups > 1 {
        return Err(Failed::not_executed(format!("database 0 is {}, and that is final", word(present))));
    }
    print(
        forecast(&view, choice.sharding())
            + "The trial refuses such commands, and scripts that break the same rules.\n",
    )?;
    args.confirm()?;
    patience.advance();
    while let Err(setback) =
        cluster.take_split_step(&view, 1, &format!("CHOOSE {}", choice.sharding().code())).await
    {
        patience.bear(setback).await?;
        view = cluster.look().await?;
    }
    Ok(print("done: the rules of sharding apply. To withdraw them, run `quorate machines split --cancel`\n")?)
}
