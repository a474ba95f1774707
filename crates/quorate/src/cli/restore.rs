//! `quorate restore`: turns a backup into the data directory of one founding server of a new cluster. From an
//! archive, it restores a point in time: as a backup file, or as single keys in a running cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use clap::Args;
use jiff::Timestamp;
use quorate_backup::groups;
use quorate_basis::address::parse_id;
use quorate_basis::file_disk::FileDisk;
use quorate_basis::groups::{directory_of, file_of};
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_raft::NodeId;
use quorate_replica::Machine;
use quorate_storage::restore::{self as storage, RestoreDirectoryError};
use quorate_storage::{Disk, Incarnation, WritePlace};

use super::archive::replay::{PointInTime, Replay};
use super::archive::{Archive, time_of};
use super::groups::for_each;
use super::history::{LatestWrite, first_write, parse_position, parse_time};
use super::restore_keys::RestoreKeys;
use super::{
    EXIT_NOT_EXECUTED, EXIT_UNKNOWN, Failed, Target, archive, backup_file, complain, old_backup, print,
};

/// The arguments of `quorate restore`.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// The backup to read: a path, or `s3://BUCKET/FILE`. With --out or --only, the archive: the directory of
    /// `quorate backup --continuous`
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// The data directory to create from the backup. It must be missing or empty
    #[arg(long, value_name = "DIR", required_unless_present_any = ["out", "only"], requires = "id")]
    data: Option<PathBuf>,
    /// Node id of the server that will use the data directory: 1 or more
    #[arg(long, value_name = "N", value_parser = parse_id)]
    id: Option<NodeId>,
    /// Point-in-time recovery: restores the state at this time, such as "2026-12-22 10:15:03". The time is in
    /// UTC unless a zone follows. Needs --out or --only
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["before", "data"])]
    at: Option<u64>,
    /// Point-in-time recovery: restores the state just before the command at this position, as
    /// `quorate history` shows it. Needs --out or --only
    #[arg(long, value_name = "POSITION", value_parser = parse_position, conflicts_with = "data")]
    before: Option<WritePlace>,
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
    /// With --only: really changes the keys in the cluster
    #[arg(long, requires = "only")]
    yes: bool,
    /// With --only: restores only the keys that are missing, and leaves existing keys alone
    #[arg(long, requires = "only", conflicts_with = "delete")]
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

pub(crate) fn restore(args: &RestoreArgs) -> Result<(), Failed> {
    if args.has_servers || args.only.is_some() {
        args.target.read_secrets()?;
    }
    let access = &args.target.access;
    let count = access.groups.unwrap_or_else(|| groups::count_in(&args.from));
    let chosen = match access.group {
        None if count == 1 => return Part { args, target: args.target.clone(), group: None }.restore(),
        None if args.before.is_some() => {
            return Err(Failed::not_executed(
                "each group has positions of its own: go back to a time with --at, or add --group",
            ));
        }
        None => 1..=count,
        Some(group) => group..=group,
    };
    let of_group = |group| {
        let access = if access.group.is_some() { access.clone() } else { access.of_group(group)? };
        let access = if args.has_servers || args.only.is_some() { access.located() } else { access };
        let target = Target { access, timeout: args.target.timeout };
        // With --group, the path may also name the backup of that group directly.
        Part { args, target, group: (count > 1).then_some((group, count)) }.restore()
    };
    if access.group.is_none() && args.at.is_none() && args.data.is_none() {
        // A missing archive is reported below, with the name of its group.
        if let Ok(Some(gap)) = groups::gap_between(&args.from.to_string_lossy(), count) {
            complain(&format!("{gap}. Without --at, each group is restored to its own end"));
        }
    }
    for_each(chosen, of_group)?;
    let Some(out) = args.out.as_deref().filter(|_| access.group.is_none()).map(Path::display) else {
        return Ok(());
    };
    Ok(print(format!(
        "All groups have their backup. To restore the cluster from it: `quorate machines restore --from {out}`\n"
    ))?)
}

/// The part of the cluster to restore: the whole cluster, or one of its groups.
struct Part<'a> {
    args: &'a RestoreArgs,
    target: Target,
    /// The number of this group, and the number of groups.
    group: Option<(u8, u8)>,
}

impl Part<'_> {
    fn restore(&self) -> Result<(), Failed> {
        let (args, group) = (self.args, self.group.map(|(group, _)| group));
        match (&args.data, args.id, &args.out, &args.only) {
            (Some(data), Some(id), _, _) => match group {
                Some(group) if !args.from.is_dir() => {
                    create(self, &file_of(group, &args.from), &data.join(directory_of(group)), id)
                }
                Some(group) => create(self, &args.from.join(directory_of(group)), data, id),
                None => create(self, &args.from, data, id),
            },
            (_, _, Some(out), _) => {
                let machine = go_back(self)?;
                let own = group.map(|group| groups::create_file_of(group, out)).transpose()?;
                write(&machine, own.as_deref().unwrap_or(out), group.is_none())
            }
            (_, _, None, Some(pattern)) => {
                let (target, replaces, deletes, is_confirmed) =
                    (&self.target, !args.missing, args.delete, args.yes);
                RestoreKeys { target, pattern, replaces, deletes, is_confirmed }.run(&go_back(self)?)
            }
            (_, _, None, None) => {
                Err(Failed::not_executed("--data and --id say which data directory to create"))
            }
        }
    }

    fn check(&self, machine: &Machine) -> anyhow::Result<()> {
        self.group.map_or(Ok(()), |group| groups::check(machine, group))
    }
}

/// Builds the state at the chosen point in time from the archive.
fn go_back(part: &Part<'_>) -> Result<Machine, Failed> {
    let (args, from) = (part.args, part.args.from.to_string_lossy());
    let from = part.group.map_or_else(|| from.to_string(), |(group, _)| groups::place_of(group, &from));
    let point =
        args.at.map(PointInTime::At).or(args.before.map(PointInTime::Before)).unwrap_or(PointInTime::Latest);
    let place = Archive::open(&from, args.decrypt.as_ref())?;
    let mut replay = Replay::begin(&place, point)?;
    let mut latest = LatestWrite::default();
    let next = match replay.go_to(point, &mut latest) {
        Err(error) if args.has_servers && replay.is_at_end() => {
            complain(&format!("{error:#}. The rest comes from the cluster"));
            replay.go_on(&part.target, point, &mut latest)?
        }
        reached => reached?,
    };
    let (now_ms, reached_ms) = (u64::try_from(Timestamp::now().as_millisecond())?, replay.machine.now_ms());
    let machine = replay.finish(now_ms)?;
    part.check(&machine)?;
    let keys = plural(machine.keyspace().keys(), "key");
    let mut text = format!("{place} at {}: {keys}\n", time_of(reached_ms));
    if let Some(write) = latest.describe() {
        text.push_str(&format!("last command: {write}\n"));
    }
    if let Some(write) = next.as_ref().and_then(|entry| first_write(entry, point)) {
        text.push_str(&format!("not included: {write}\n"));
    }
    print(text)?;
    Ok(machine)
}

/// Writes a state to a backup file. `is_all` means that the cluster is not sharded.
fn write(machine: &Machine, out: &Path, is_all: bool) -> Result<(), Failed> {
    let directory =
        out.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let context = || format!("{}; nothing was written", out.display());
    let file = backup_file::write(machine, directory).with_context(context)?;
    std::fs::rename(directory.join(file.name()), out).with_context(context)?;
    let out = out.display();
    if !is_all {
        return Ok(print(format!("{out} is a backup\n"))?);
    }
    Ok(print(format!(
        "{out} is a backup: create the data directory of each server from it, such as `quorate restore \
         --from {out} --data DIR --id 1`\n"
    ))?)
}

fn create(part: &Part<'_>, from: &Path, data: &Path, id: NodeId) -> Result<(), Failed> {
    let backup = || from.display().to_string();
    let directory = || format!("the data directory {}", data.display());
    let archive = part.args.from.display();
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
    let (file, machine) = old_backup::load(file, &mut progress).with_context(backup)?;
    drop(progress);
    part.check(&machine).with_context(backup)?;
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
