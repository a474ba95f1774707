//! `quorate restore`: turns a backup into the data directory of one founding server of a new cluster. It also
//! writes a point in time of an archive to a backup file, and restores a database or single keys in a running
//! cluster.

mod from_archive;
mod into_cluster;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use clap::builder::RangedI64ValueParser;
use clap::{ArgGroup, Args};
use quorate_backup::groups;
use quorate_basis::address::parse_id;
use quorate_basis::file_disk::FileDisk;
use quorate_basis::groups::{directory_of, file_of};
use quorate_basis::progress::Progress;
use quorate_keyspace::{DATABASES, Sharding};
use quorate_raft::NodeId;
use quorate_storage::restore::{self as storage, RestoreDirectoryError};
use quorate_storage::{Disk, Incarnation, WritePlace};

use super::groups::{Coverage, for_each};
use super::history::{parse_position, parse_time};
use super::{
    EXIT_NOT_EXECUTED, EXIT_UNKNOWN, Failed, Target, archive, backup_file, complain, old_backup, print,
};

/// The arguments of `quorate restore`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("keys").args(["only", "database"]).multiple(true)))]
pub(crate) struct RestoreArgs {
    /// The backup to read: a path, or `s3://BUCKET/FILE`. With --out, it is an archive: the directory of
    /// `quorate backup --continuous`. --database and --only take either
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// The data directory to create from the backup. It must be missing or empty
    #[arg(long, value_name = "DIR", required_unless_present_any = ["out", "only", "database"], requires = "id")]
    data: Option<PathBuf>,
    /// Node id of the server that will use the data directory: 1 or more
    #[arg(long, value_name = "N", value_parser = parse_id)]
    id: Option<NodeId>,
    /// Point-in-time recovery: restores the state at this time, such as "2026-12-22 10:15:03". The time is in
    /// UTC unless a zone follows. Needs --out, --database or --only
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["before", "data"])]
    at: Option<u64>,
    /// Point-in-time recovery: restores the state just before the command at this position, as
    /// `quorate history` shows it. Needs --out, --database or --only
    #[arg(long, value_name = "POSITION", value_parser = parse_position, conflicts_with = "data")]
    before: Option<WritePlace>,
    /// If the archive of a group ends before the point in time, or a group from a split has no archive:
    /// restores as much of that group as there is, and says which writes are left out
    #[arg(long, conflicts_with_all = ["before", "data"])]
    incomplete: bool,
    /// The command that decrypts the archive, such as "age --decrypt --identity backup.key"
    #[arg(long, value_name = "COMMAND")]
    decrypt: Option<String>,
    /// Writes the restored state to this backup file, from which you then create the data directory of each
    /// server
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    out: Option<PathBuf>,
    /// Restores only the keys that match this pattern, such as `user:*`, into the running cluster. Without
    /// --yes, it only shows what would change
    #[arg(long, value_name = "PATTERN", conflicts_with_all = ["data", "out"])]
    only: Option<String>,
    /// Restores only this database, with its search indexes, into the running cluster. Without --only or
    /// --missing, newer keys are deleted. Without --yes, it only shows what would change
    #[arg(long, value_name = "N", value_parser = database_parser(), conflicts_with_all = ["data", "out", "group"])]
    database: Option<u8>,
    /// With --database: puts the keys into this empty database instead, for a look
    #[arg(long, value_name = "N", value_parser = database_parser(), requires = "database", conflicts_with_all = ["missing", "only"])]
    into: Option<u8>,
    /// With --database: the directory for a backup of the present data, from which the restore can be undone
    #[arg(long, value_name = "DIR", requires = "database", default_value = ".")]
    undo_dir: PathBuf,
    /// With --database or --only: really changes the keys in the cluster
    #[arg(long, requires = "keys")]
    yes: bool,
    /// With --database or --only: restores only the keys that are missing, and leaves existing keys alone
    #[arg(long, requires = "keys", conflicts_with = "delete")]
    missing: bool,
    /// With --only: also deletes the matching keys that did not exist at the restored point in time
    #[arg(long, requires = "only")]
    delete: bool,
    #[command(flatten)]
    target: Target,
    /// Whether `--servers` was given. If so, entries that are not in the archive yet are read from the
    /// servers
    #[arg(skip)]
    pub(crate) has_servers: bool,
}

impl RestoreArgs {
    /// The groups of the running cluster. Without proxies, only `count` says how many there are: the number
    /// of groups in the files.
    fn coverage(&self, count: u8) -> anyhow::Result<Coverage> {
        let found = self.target.coverage()?;
        if found.placement.is_some() || usize::from(count) <= found.targets.len() {
            return Ok(found);
        }
        let mut target = self.target.clone();
        target.access.groups = Some(count);
        target.coverage()
    }
}

fn database_parser() -> RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(..DATABASES as i64)
}

pub(crate) fn restore(args: &RestoreArgs) -> Result<(), Failed> {
    let is_into_cluster = args.only.is_some() || args.database.is_some();
    if args.has_servers || is_into_cluster {
        args.target.read_secrets()?;
    }
    let access = &args.target.access;
    let count = access.groups.unwrap_or_else(|| groups::count_in(&args.from));
    if is_into_cluster {
        return into_cluster::restore(args, count);
    }
    let (Some(data), Some(id)) = (&args.data, args.id) else { return from_archive::restore(args, count) };
    let sharding = groups::sharding_in(&args.from);
    let count = sharding.map_or(count, Sharding::groups);
    let of_group = |group| {
        let expected = Some((group, count));
        match sharding.map(Sharding::founding_groups) {
            // With --group, the path may also name the backup of that group directly.
            _ if count == 1 => create(args, None, &args.from, data, id),
            Some(1) if group == 1 => create(args, expected, &args.from, data, id),
            _ if args.from.is_dir() => create(
                args,
                expected,
                groups::archive_of(group, &args.from.to_string_lossy()).as_ref(),
                data,
                id,
            ),
            _ => create(args, expected, &file_of(group, &args.from), &data.join(directory_of(group)), id),
        }
    };
    match access.group {
        None if count == 1 => of_group(1),
        None => for_each(1..=count, of_group),
        Some(group) => for_each([group], of_group),
    }
}

/// `expected` is the number of this group, and the number of groups.
fn create(
    args: &RestoreArgs,
    expected: Option<(u8, u8)>,
    from: &Path,
    data: &Path,
    id: NodeId,
) -> Result<(), Failed> {
    let backup = || from.display().to_string();
    let directory = || format!("the data directory {}", data.display());
    let archive = args.from.display();
    if archive::is_archive(&backup()) {
        return Err(Failed::not_executed(format!(
            "{archive} is an archive: write a backup of one point in time first, with `quorate restore \
             --from {archive} --out backup.snap`"
        )));
    }
    let file = backup_file::open(from).with_context(backup)?;
    // Check the data directory first, because reading the backup can take long.
    if data.exists() {
        let found = FileDisk::open_existing(data).map_err(Into::into);
        found.and_then(|disk| storage::check(&disk).map_err(anyhow::Error::from)).with_context(directory)?;
    }
    // The whole backup is verified before anything is written.
    let mut progress = Progress::new(format!("verifying {}", backup()), &complain);
    let (mut file, mut machine) = old_backup::load(file, &mut progress).with_context(backup)?;
    drop(progress);
    if let Some(expected) = expected
        && groups::narrow(&mut machine, expected).with_context(backup)?
    {
        file = backup_file::temporary(|directory| backup_file::write(&machine, directory))?;
    }
    let state = backup_file::describe(&machine);
    drop(machine);
    let incarnation = Incarnation(getrandom::u64().context("the operating system gives no random numbers")?);
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(data).with_context(directory)?);
    let mut progress = Progress::new(format!("writing {}", data.display()), &complain);
    let restored = storage::restore(&disk, &file, (id, incarnation), &mut |done, all| progress.at(done, all));
    drop(progress);
    let (origin, _lock) = restored.map_err(|error| {
        // The data directory is complete if only the last sync failed.
        let is_complete = matches!(storage::check(&*disk), Err(RestoreDirectoryError::NotEmpty { .. }));
        let code = if is_complete { EXIT_UNKNOWN } else { EXIT_NOT_EXECUTED };
        Failed { text: format!("{}: {error}", directory()), code }
    })?;
    let (data, id) = (data.display(), id.get());
    print(format!(
        "{state}\n{data}: server {id} of a new cluster, restored from {origin}\nStart all founding servers \
         of the new cluster, each with a data directory restored from this backup\n"
    ))
    .context("the data directory was restored, but standard output failed")?;
    Ok(())
}
