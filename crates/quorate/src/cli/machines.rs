//! `quorate machines …`: decides which machines hold which groups. The command talks to the supervisors of
//! the machines, and proves with the cluster key that it may. It stores nothing, so it can be interrupted,
//! and repeated on any machine.
//!
//! | module | task |
//! |---|---|
//! | `cluster` | the connections to the supervisors |
//! | `moves` | shows a plan, and takes its steps |
//! | `founding` | `bootstrap` |
//! | `restore` | `restore`, and its undoing |
//! | `split` | `split` |
//! | `inspection` | tests the ports and disks of the machines that will get data |
//! | `clean` | `clean` |
//! | `repair` | `accept`, `stop` and `start` |
//! | `list` | `list` |
//! | `patience` | reports what a command waits for, and gives up without progress |

mod clean;
mod cluster;
mod founding;
mod inspection;
mod list;
mod moves;
mod patience;
mod repair;
mod restore;
mod split;

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::builder::RangedU64ValueParser;
use clap::{Args, Subcommand};
use quorate_basis::units::parse_duration;
use quorate_replica::cluster::members::VOTERS_MAX;
use tokio::runtime::LocalRuntime;

use super::init::parse_host;
use super::installation::SETTINGS_PATH;
use super::{Failed, groups};
use cluster::Cluster;
pub(super) use list::diagnose;

/// The arguments of `quorate machines`.
#[derive(Args, Debug)]
pub(crate) struct MachinesArgs {
    /// The settings of this machine, which name the other machines and the cluster key
    #[arg(long = "config", value_name = "FILE", env = "QUORATE_CONFIG", default_value = SETTINGS_PATH, global = true)]
    settings: PathBuf,
    /// Number of machines that hold each group [default: as many as now, but at least 3 and an odd number, if
    /// there are enough machines]
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(1..=VOTERS_MAX as u64), global = true)]
    copies: Option<usize>,
    /// Carries the plan out without asking
    #[arg(long, global = true)]
    yes: bool,
    /// Moves a group even to a machine whose memory or disk seems too small for it
    #[arg(long, global = true)]
    ignore_size: bool,
    /// How long the command may make no progress, such as 5m
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration, global = true)]
    timeout: Duration,
    #[command(subcommand)]
    command: MachinesCommand,
}

#[derive(Debug, Subcommand)]
enum MachinesCommand {
    /// Creates the groups of a new cluster on the machines in the settings. Does nothing if they exist
    Bootstrap {
        /// Further machines that hold groups from the beginning
        #[arg(value_name = "HOST", value_parser = parse_host)]
        hosts: Vec<String>,
    },
    /// Lists the machines and their groups
    List {
        /// Prints one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Moves groups to new machines, until all machines hold about the same number of groups
    Add {
        /// The new machines, whose service must be running
        #[arg(value_name = "HOST", value_parser = parse_host, required = true)]
        hosts: Vec<String>,
    },
    /// Moves all groups of a machine, dead or alive, to another machine
    Replace {
        /// The machine to empty
        #[arg(value_parser = parse_host)]
        old: String,
        /// The machine that gets the groups, whose service must be running
        #[arg(value_parser = parse_host)]
        new: String,
    },
    /// Gives a machine its groups again, after it has lost its disk or its data was damaged
    Rebuild {
        /// The machine, whose service must be running
        #[arg(value_parser = parse_host)]
        host: String,
    },
    /// Moves all groups of machines to the remaining machines
    Remove {
        /// The machines to empty
        #[arg(value_name = "HOST", value_parser = parse_host, required = true)]
        hosts: Vec<String>,
    },
    /// Spreads the groups evenly over all running machines, including empty machines
    Balance,
    /// Raises the number of groups while clients keep working, by splitting one group after the other
    Split(split::SplitArgs),
    /// Replaces the data of the cluster by a backup. The present data is set aside on each machine
    Restore(restore::RestoreArgs),
    /// Deletes the files of an unfinished restore. If there is none, deletes the data that was set aside,
    /// which needs a healthy cluster
    Clean,
    /// After `quorate recover --data DIR` on a machine: makes all machines use the recovered group, and gives
    /// that group its copies again
    Accept(OneServer),
    /// Stops the server of one group on one machine, until that machine's service restarts
    Stop(OneServer),
    /// Starts a server that `quorate machines stop --group 1` has stopped
    Start(OneServer),
}

/// The server of one group on one machine.
#[derive(Args, Debug)]
struct OneServer {
    /// The machine [default: this machine]
    #[arg(value_parser = parse_host)]
    host: Option<String>,
    /// The group
    #[arg(long, value_name = "N", value_parser = groups::parser())]
    group: u8,
}

pub(crate) fn machines(args: &MachinesArgs) -> Result<(), Failed> {
    let runtime = LocalRuntime::new().context("the runtime")?;
    let result = runtime.block_on(async {
        let cluster = &mut Cluster::new(&args.settings)?;
        match &args.command {
            MachinesCommand::Bootstrap { hosts } => founding::bootstrap(cluster, args, hosts).await,
            MachinesCommand::Restore(own) => restore::restore(cluster, args, own).await,
            MachinesCommand::Split(own) => split::split(cluster, args, own).await,
            MachinesCommand::Clean => clean::clean(cluster, args).await,
            MachinesCommand::List { json } => list::list(cluster, *json).await,
            MachinesCommand::Add { hosts } => moves::add(cluster, args, hosts).await,
            MachinesCommand::Replace { old, new } => moves::replace(cluster, args, old, new).await,
            MachinesCommand::Rebuild { host } => moves::rebuild(cluster, args, host).await,
            MachinesCommand::Remove { hosts } => moves::remove(cluster, args, hosts).await,
            MachinesCommand::Balance => moves::balance(cluster, args).await,
            MachinesCommand::Accept(server) => repair::accept(cluster, args, server).await,
            MachinesCommand::Stop(server) => repair::pause(cluster, args, server, true).await,
            MachinesCommand::Start(server) => repair::pause(cluster, args, server, false).await,
        }
    });
    // This shutdown does not wait for a DNS lookup in progress.
    runtime.shutdown_background();
    result
}

impl MachinesArgs {
    /// Asks the operator whether the plan that was just printed may be carried out.
    fn confirm(&self) -> Result<(), Failed> {
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(Failed::not_executed("nothing was changed: confirm on a terminal, or with --yes"));
        }
        quorate_tool::ask_to_continue()
    }
}
