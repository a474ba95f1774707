//! `quorate import`: copies the data of an RDB file, or of a running Redis, Valkey or Quorate (the source),
//! into the cluster.
//!
//! Each module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `preflight` | `--check` |
//! | `cross_slots` | the warning of `--check` about commands with keys of several slots |
//! | `database_limits` | whether the data fits the memory limit of each database, for `--check` |
//! | `search_indexes` | whether the cluster can create the search indexes, for `--check` |
//! | `status` | `--status` |
//! | `copy_once` | copies a source whose changes cannot be followed |
//! | `files` | checks RDB files, and loads them |
//! | `args` | the arguments |

mod args;
mod copy_once;
mod cross_slots;
mod database_limits;
mod files;
pub mod preflight;
mod search_indexes;
mod status;

use quorate_basis::log_output;
use quorate_cutover::Command;

use crate::Failed;
use crate::source::server::{Questions, Source};
use crate::steps::live_migration::LiveMigration;
pub use args::ImportArgs;
use args::each_group;
use preflight::KnownCommands;

/// Runs the command.
pub fn import(args: &ImportArgs, known: &KnownCommands) -> Result<(), Failed> {
    if let Some(url) = args.source.to_str().filter(|source| Source::is_url(source)) {
        args.files.refuse_for_server(args.writes_stopped && args.scan && !args.switch)?;
        log_output::write_aside();
        return import_server(url, args, known);
    }
    files::import(args)
}

fn import_server(url: &str, args: &ImportArgs, known: &KnownCommands) -> Result<(), Failed> {
    args.target.read_secrets()?;
    let spool = args.spool.clone().unwrap_or_else(std::env::temp_dir);
    let mut source = args.connecting.source(url)?;
    source.timeout = args.target.timeout;
    let (copies_users, accepts_differences) = (args.users, args.accept_differences);
    let mut sentinel =
        args.sentinel.as_ref().map(|sentinel| args.connecting.sentinel(sentinel)).transpose()?;
    sentinel.iter_mut().for_each(|sentinel| sentinel.timeout = args.target.timeout);
    let groups = &each_group(&args.target)?;
    if groups.len() > 1 && sentinel.is_some() {
        return Err(Failed::not_executed(
            "Redis Sentinels cannot watch a sharded cluster: give the applications the addresses of the \
             proxies",
        ));
    }
    // An error is ignored here. A command that needs the source reports the error later.
    let is_quorate = !args.source_lost && Questions::open_to_any(&source).is_ok_and(|old| old.is_quorate);
    let (scans, replaces, is_stopped) = (args.scan || is_quorate, args.replace, args.writes_stopped);
    let live = LiveMigration {
        source,
        check_rule: known.check_rule,
        groups,
        is_quorate,
        spool,
        copies_users,
        replaces,
        accepts_differences,
        pause_max: args.pause_max,
        scans,
        is_stopped,
        lost: args.node_lost.clone(),
        sentinel,
        exporter: None,
    };
    let (source_is_lost, discards_writes) = (args.source_lost, args.discard_writes);
    match () {
        () if args.check => preflight::examine(&live, known),
        () if args.status => live.status(),
        () if args.switch => live.run(Command::Switch { source_is_lost }),
        () if args.abort => live.run(Command::Abort { source_is_lost, discards_writes }),
        () if is_stopped && args.scan && !args.users => live.copy_once(args),
        () if is_stopped => {
            Err(Failed::not_executed("--writes-stopped needs --switch, or --scan without --users"))
        }
        () if source_is_lost => Err(Failed::not_executed("--source-lost needs --switch or --abort")),
        () => live.run(Command::Import),
    }
}
