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

mod catching_up;
mod closing;
mod compare;
mod copy_once;
mod copying;
mod events;
mod executor;
mod file_summary;
mod files;
mod follow;
mod groups;
mod key_counts;
mod large_collection;
mod live_migration;
mod load;
mod migrate_back;
pub mod preflight;
mod recopy;
mod record;
mod replication_spool;
mod route;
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
mod users;
mod values;
mod writer;

use std::fs::File;
use std::path::PathBuf;

use anyhow::bail;
use bytes::Bytes;
use clap::Args;
use quorate_basis::log_output;
use quorate_cutover::Command;

use super::keys::{Name, error_in, select};
use super::{Failed, Target};
use file_summary::Found;
use live_migration::LiveMigration;
pub(super) use migrate_back::Exporter;
use preflight::KnownCommands;
pub(super) use source::{Connecting, Questions, Source, text, time_ms};
pub(super) use topology::redis_cluster::View;
pub(super) use values::{are_equal, differ_by_rounding, has_expired_fields_only, parts};
use writer::Writer;

/// The most keys that one command deletes.
const DELETED_MAX: usize = 1_000;

/// The arguments of `quorate import`.
#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The source: a running Redis, Valkey or Quorate, or any node of such a cluster, such as
    /// `redis://old-host:6379`, or an RDB file, such as dump.rdb. `-` reads an RDB file from standard input
    source: PathBuf,
    #[command(flatten)]
    files: files::FileArgs,
    /// Shows what the source has that a cluster cannot hold, and what the migration needs. Changes no data. A
    /// running source is asked to store its current settings (CONFIG REWRITE), because the cutover needs that
    /// command to work
    #[arg(long)]
    check: bool,
    /// Allows an import into a cluster that already has keys. A file replaces the keys with the same names,
    /// which also continues an interrupted import. For a running source, the databases that it needs are
    /// emptied first, unless applications may have written to them after an earlier migration
    #[arg(long, conflicts_with = "check")]
    replace: bool,
    /// Performs the cutover: the source stops accepting writes, and the cluster takes over
    #[arg(long, conflicts_with_all = ["check", "replace"])]
    switch: bool,
    /// Ends the migration: the source stays in use as before, and the copy in the cluster is deleted
    #[arg(long, conflicts_with_all = ["check", "replace", "switch"])]
    abort: bool,
    /// Shows the phase and the progress of the migration
    #[arg(long, conflicts_with_all = ["check", "replace", "switch", "abort"])]
    status: bool,
    /// Only for a source that will not come back. With --switch, the cluster takes over with the last copy.
    /// With --abort, the copy is deleted
    #[arg(long)]
    source_lost: bool,
    /// A node of a Redis Cluster that cannot be reached and will never come back. Without this flag, such a
    /// node stops the cutover, because it could accept writes later. Can be repeated
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "source_lost")]
    node_lost: Vec<String>,
    /// Confirms that you have stopped all applications. With --switch: for a source that cannot pause its
    /// writes. With --scan alone: copies the source once and compares it, for a source that reports no
    /// changes, such as Kvrocks
    #[arg(long, conflicts_with_all = ["source_lost", "abort", "status", "check"])]
    writes_stopped: bool,
    /// With --abort, after a rehearsal: also deletes what applications have written to the cluster since the
    /// cutover
    #[arg(long, requires = "abort", conflicts_with = "source_lost")]
    discard_writes: bool,
    /// For managed services that allow no replica: reads all keys with SCAN, and follows changes through
    /// keyspace notifications
    #[arg(long)]
    scan: bool,
    /// With --switch: performs the cutover even if some keys differ between the source and the cluster, for
    /// example because they belong to a module
    #[arg(long, requires = "switch")]
    accept_differences: bool,
    /// With --switch: one of the Redis Sentinels through which applications find the source, such as
    /// `redis://old-host:26379`. After the cutover, all Sentinels name the cluster
    #[arg(long, value_name = "URL", requires = "switch")]
    sentinel: Option<Source>,
    /// Also copies the users of the source, with their permissions and password hashes. The cutover brings
    /// the copied users up to date
    #[arg(long, conflicts_with_all = ["check", "abort"])]
    users: bool,
    #[command(flatten)]
    connecting: Connecting,
    /// Directory that buffers the data of the source until it is in the cluster [default: the directory for
    /// temporary files]
    #[arg(long, value_name = "DIR")]
    spool: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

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

/// `export --switch`: migrates back, so that the source takes over from the cluster. `exporter` serves the
/// data if the source does not replicate the cluster yet.
pub(super) fn give_back(
    url: &str,
    connecting: &Connecting,
    target: &Target,
    (exporter, sentinel): (Option<Exporter>, Option<&Source>),
) -> Result<(), Failed> {
    let mut source = connecting.source(url)?;
    source.timeout = target.timeout;
    let live = LiveMigration {
        source,
        groups: std::slice::from_ref(target),
        is_quorate: false,
        spool: std::env::temp_dir(),
        copies_users: false,
        replaces: false,
        accepts_differences: false,
        // The source may be a managed service, which allows no replica.
        scans: true,
        is_stopped: false,
        lost: Vec::new(),
        sentinel: sentinel.map(|sentinel| connecting.sentinel(sentinel)).transpose()?,
        exporter,
    };
    live.run(Command::GiveBack)
}

/// Writes the keys of an RDB file into the cluster. Existing keys are replaced if `replaces` is set, and are
/// otherwise left alone.
pub(super) fn put(file: File, target: &Target, replaces: bool) -> Result<(), Failed> {
    let (found, ended) =
        load::load(load::items_of(file), std::slice::from_ref(target), None, replaces, &mut |_| {});
    match ended {
        Ok(()) if found.left_out.is_empty() => Ok(()),
        Ok(()) => Err(Failed::not_executed(found.to_string().trim_end())),
        Err(error) => Err(Failed::not_executed(format!(
            "{error:#}; {} keys are done. Run the same command again",
            found.keys
        ))),
    }
}

/// Deletes keys of the cluster. `is_alone` means that the cluster is not sharded, so one command can name any
/// keys.
pub(super) fn delete(names: &[Name], target: &Target, is_alone: bool) -> anyhow::Result<()> {
    let writer = Writer::open(std::slice::from_ref(target), target.timeout)?;
    let of_one_database = names.chunk_by(|(one, _), (other, _)| one == other);
    for names in of_one_database.flat_map(|names| names.chunks(DELETED_MAX)) {
        let delete = |names: &[Name]| {
            let keys = names.iter().map(|(_, key)| Bytes::copy_from_slice(key));
            [Bytes::from_static(b"UNLINK")].into_iter().chain(keys).collect()
        };
        let deletes = names.chunks(if is_alone { DELETED_MAX } else { 1 }).map(delete);
        let commands: Vec<_> = [select(names[0].0)].into_iter().chain(deletes).collect();
        if let Some(text) = error_in(&writer.send(&commands)?) {
            bail!("{text}");
        }
    }
    Ok(())
}

/// The targets for all groups. An import cannot be limited to one group.
fn each_group(target: &Target) -> Result<Vec<Target>, Failed> {
    if target.access.group.is_some() {
        return Err(Failed::not_executed("an import concerns all groups: leave out --group"));
    }
    Ok(target.each_group()?)
}
