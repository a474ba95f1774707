//! The arguments of `quorate import`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_basis::units::parse_duration;

use crate::source::server::{Connecting, Source};
use crate::{Failed, Target};

pub(super) const ONE_SERVER: &str =
    "a running server must be the only source: give one server, or only files";

/// The arguments of `quorate import`.
#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The source: a running Redis, Valkey or Quorate, or any node of such a cluster, such as
    /// `redis://old-host:6379`, or an RDB file, such as dump.rdb. `-` reads an RDB file from standard input
    pub(super) source: PathBuf,
    #[command(flatten)]
    pub(super) files: FileArgs,
    /// Shows what the source has that a cluster cannot hold, and what the migration needs. Changes no data. A
    /// running source is asked to store its current settings (CONFIG REWRITE), because the cutover needs that
    /// command to work
    #[arg(long)]
    pub(super) check: bool,
    /// Allows an import into a cluster that already has keys. A file replaces the keys with the same names,
    /// which also continues an interrupted import. For a running source, the databases that it needs are
    /// emptied first, unless applications may have written to them after an earlier migration
    #[arg(long)]
    pub(super) replace: bool,
    /// Performs the cutover: the source stops accepting writes, and the cluster takes over
    #[arg(long, conflicts_with_all = ["check", "replace"])]
    pub(super) switch: bool,
    /// Ends the migration: the source stays in use as before, and the copy in the cluster is deleted
    #[arg(long, conflicts_with_all = ["check", "replace", "switch"])]
    pub(super) abort: bool,
    /// Shows the phase and the progress of the migration
    #[arg(long, conflicts_with_all = ["check", "replace", "switch", "abort"])]
    pub(super) status: bool,
    /// Only for a source that will not come back. With --switch, the cluster takes over with the last copy.
    /// With --abort, the copy is deleted
    #[arg(long)]
    pub(super) source_lost: bool,
    /// A node of a Redis Cluster that cannot be reached and will never come back. Without this flag, such a
    /// node stops the cutover, because it could accept writes later. Can be repeated
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "source_lost")]
    pub(super) node_lost: Vec<String>,
    /// Confirms that you have stopped all applications. With --switch: for a source that cannot pause its
    /// writes. With --scan alone: copies the source once and compares it, for a source that reports no
    /// changes, such as Kvrocks
    #[arg(long, conflicts_with_all = ["source_lost", "abort", "status", "check"])]
    pub(super) writes_stopped: bool,
    /// With --abort, after a rehearsal: also deletes what applications have written to the cluster since the
    /// cutover
    #[arg(long, requires = "abort", conflicts_with = "source_lost")]
    pub(super) discard_writes: bool,
    /// For managed services that allow no replica: reads all keys with SCAN, and follows changes through
    /// keyspace notifications
    #[arg(long)]
    pub(super) scan: bool,
    /// With --switch: performs the cutover even if some keys differ between the source and the cluster, for
    /// example because they belong to a module
    #[arg(long, requires = "switch")]
    pub(super) accept_differences: bool,
    /// With --switch: the longest pause of the writes that you accept for comparing the last changes. With
    /// --scan, a large key that changes is copied again during that pause [default: 300ms, and more for many
    /// shards]
    #[arg(long, value_name = "DURATION", requires = "switch", value_parser = parse_duration)]
    pub(super) pause_max: Option<Duration>,
    /// With --switch: one of the Redis Sentinels through which applications find the source, such as
    /// `redis://old-host:26379`. After the cutover, all Sentinels name the cluster
    #[arg(long, value_name = "URL", requires = "switch")]
    pub(super) sentinel: Option<Source>,
    /// Also copies the users of the source, with their permissions and password hashes. The cutover brings
    /// the copied users up to date
    #[arg(long, conflicts_with_all = ["check", "abort"])]
    pub(super) users: bool,
    #[command(flatten)]
    pub(super) connecting: Connecting,
    /// Directory that buffers the data of the source until it is in the cluster [default: the directory for
    /// temporary files]
    #[arg(long, value_name = "DIR")]
    pub(super) spool: Option<PathBuf>,
    #[command(flatten)]
    pub(super) target: Target,
}

/// The arguments of `quorate import` that concern no live migration.
#[derive(Args, Debug)]
pub(super) struct FileArgs {
    /// Further RDB files, such as one from each master of a Redis Cluster. All files are checked before
    /// anything is written
    #[arg(value_name = "FILE")]
    pub(super) more: Vec<PathBuf>,
    /// With files or with --scan --writes-stopped, after a rehearsal: deletes all keys and functions of the
    /// cluster once the source has been checked. Needs --yes, and refuses while applications write to the
    /// cluster
    #[arg(long, conflicts_with_all = ["check", "replace"])]
    pub(super) empty_first: bool,
    /// With --empty-first: really deletes the data of the cluster
    #[arg(long, requires = "empty_first", conflicts_with_all = ["check", "replace"])]
    pub(super) yes: bool,
}

impl FileArgs {
    /// Fails if one of these arguments is given, although the source is a running server. `copies_once` means
    /// that the server is treated like a file.
    pub(super) fn refuse_for_server(&self, copies_once: bool) -> Result<(), Failed> {
        if self.empty_first && !copies_once {
            return Err(Failed::not_executed(
                "--empty-first needs files. For a running server, use --replace",
            ));
        }
        if !self.more.is_empty() {
            return Err(Failed::not_executed(ONE_SERVER));
        }
        Ok(())
    }
}

/// The targets for all groups. An import cannot be limited to one group.
pub(super) fn each_group(target: &Target) -> Result<Vec<Target>, Failed> {
    if target.access.group.is_some() {
        return Err(Failed::not_executed("an import concerns all groups: leave out --group"));
    }
    Ok(target.coverage()?.targets)
}
