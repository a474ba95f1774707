//! `quorate import`: copies the data of an RDB file, or of a running Redis, Valkey or Quorate (the source),
//! into the cluster.
//!
//! For a running source, `quorate_cutover` decides the steps, and these modules perform them:
//!
//! | module | contents |
//! |---|---|
//! | `live_migration`, `status`, `preflight` | the commands and their messages, `--status` and `--check` |
//! | `executor`, `copying`, `catching_up`, `closing`, `migrate_back` | perform each step of a run |
//! | `topology`, `share` | find the shards of the source, and say which keys each shard has |
//! | `source`, `source_control`, `source_nodes`, `sentinels` | query the source, close and open it, and redirect its Sentinels |
//! | `replication_spool`, `stream` | receive and parse the replication stream |
//! | `scan`, `events` | read the keys and their changes without replication (`--scan`) |
//! | `copy_once` | copies a source whose changes cannot be followed |
//! | `files`, `load`, `file_summary` | check files, write all keys of a snapshot or file, and summarise the result |
//! | `follow`, `transaction`, `record`, `recopy` | apply each change exactly once |
//! | `compare`, `values`, `key_counts` | compare both sides before the cutover, and before a new copy |
//! | `writer`, `route`, `steps`, `groups` | send data and steps to the groups of the cluster |
//! | `users` | copy the users |

mod acts;
mod args;
mod at_once;
mod catching_up;
mod changed;
mod closing;
mod compare;
mod copy_once;
mod copying;
mod databases;
mod discovery;
mod events;
mod executor;
mod file_summary;
mod files;
mod follow;
mod follower;
mod groups;
mod keepalive;
mod key_counts;
mod large_collection;
mod live_migration;
mod load;
mod migrate_back;
mod overwrite;
pub mod preflight;
mod receiving;
mod recopy;
mod record;
mod replication_spool;
mod route;
mod runs;
mod scan;
mod sentinels;
mod share;
mod source;
mod source_control;
mod source_nodes;
mod status;
mod steps;
mod stream;
mod topology;
mod transaction;
mod units;
mod users;
mod values;
mod writer;

use quorate_basis::log_output;
use quorate_cutover::Command;

use crate::Failed;
pub use args::ImportArgs;
use args::each_group;
pub(super) use live_migration::Exporter;
use live_migration::LiveMigration;
pub(super) use overwrite::{delete, put};
use preflight::KnownCommands;
pub(super) use runs::give_back;
pub(super) use source::{Connecting, Questions, Source, text, time_ms};
pub(super) use topology::redis_cluster::View;
pub(super) use values::{are_equal, differ_by_rounding, has_expired_fields_only, parts};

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
        groups,
        is_quorate,
        spool,
        copies_users,
        replaces,
        accepts_differences,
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
