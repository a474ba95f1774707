//! `quorate verify`: reads every byte of a data directory, a backup or an archive, and changes nothing.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use quorate_basis::file_disk::FileDisk;
use quorate_basis::groups::file_of;
use quorate_basis::progress::Progress;
use quorate_keyspace::{Placement, Sharding};
use quorate_replica::Machine;
use quorate_replica::machine::backup_records::BackupEvent;
use quorate_replica::transfer::snapshot_worker;
use quorate_storage::identity::IDENTITY_FILE;
use quorate_storage::snapshot::file_name;
use quorate_storage::{ClusterId, Outcome, SnapshotFile, verify as storage};
use serde_json::json;

use crate::archive::replay;
use crate::notes::{Achievement, parse_age};
use crate::s3::Location;
use crate::{Failed, Target, archive, backup_file, complain, groups, old_backup, print, series};

/// The arguments of `quorate verify`.
#[derive(Args, Debug)]
pub struct VerifyArgs {
    /// What to check: the data directory of a stopped server, a backup (a path, or `s3://BUCKET/FILE`), or
    /// the archive of `quorate backup --continuous`
    #[arg(required_unless_present = "data", conflicts_with = "data")]
    path: Option<PathBuf>,
    /// The data directory of a stopped server to check, instead of PATH
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// The command that decrypts the archive, such as "age --decrypt --identity backup.key"
    #[arg(long, value_name = "COMMAND")]
    decrypt: Option<String>,
    /// Checks only what the next restore would need: the newest backup in the directory PATH, or the newest
    /// snapshot of an archive and the log after it
    #[arg(long, conflicts_with = "data")]
    latest: bool,
    /// Afterwards, tells the cluster of --servers how new the verified data is, for `quorate status` and the
    /// alerts
    #[arg(long, conflicts_with_all = ["data", "group"])]
    record: bool,
    /// For scheduled verifications: the age, such as 8d, from which the cluster reports its verified data as
    /// late. It holds until another value is given. 0: the schedule has ended
    #[arg(long, value_name = "DURATION", requires = "record", value_parser = parse_age)]
    max_age: Option<Duration>,
    /// Prints one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// The result of a successful verification.
#[derive(Default)]
struct Findings {
    text: String,
    /// The state of each group. Data directories have none, because a machine need not have all groups.
    states: Vec<VerifiedState>,
}

#[derive(Clone, Copy)]
struct VerifiedState {
    placement: Placement,
    cluster: ClusterId,
    /// The files have every write before this time.
    until_ms: u64,
}

/// Runs `quorate verify`.
pub fn verify(args: &VerifyArgs) -> Result<(), Failed> {
    if args.target.access.group.is_some() {
        return Err(Failed::not_executed(
            "to verify one group, name its file or directory, and leave out --group",
        ));
    }
    if args.record {
        args.target.read_secrets()?;
    }
    let given = args.data.as_ref().or(args.path.as_ref()).expect("clap requires one of them");
    let text = given.to_string_lossy();
    let path = if args.latest && !groups::has_archive(&text) { &series::newest(&text)? } else { given };
    let found = verify_all(args, path)?;
    if path != given && !is_whole(&found.states) && series::above(&text).is_none() {
        return Err(Failed::not_executed(format!(
            "the newest backup, {}, has only one group. To verify just that file, name it without --latest",
            path.display()
        )));
    }
    if args.record {
        record(args, &found.states).map_err(|Failed { text, code }| Failed {
            text: format!("{} is intact, but that is not recorded: {text}", path.display()),
            code,
        })?;
    }
    if args.json {
        let lines: Vec<&str> = found.text.lines().collect();
        return Ok(print(format!("{}\n", json!({ "intact": true, "findings": lines })))?);
    }
    Ok(print(found.text)?)
}

fn is_whole(states: &[VerifiedState]) -> bool {
    states.iter().all(|it| usize::from(it.placement.groups()) <= states.len())
}

fn record(args: &VerifyArgs, states: &[VerifiedState]) -> Result<(), Failed> {
    let until_ms = states.iter().map(|it| it.until_ms).min().filter(|_| is_whole(states));
    let until_ms = until_ms.context("it is no backup or archive of all groups")?;
    let clusters = &Vec::from_iter(states.iter().map(|it| it.cluster));
    let verified = Achievement { event: BackupEvent::Verification, clusters, age_max: args.max_age };
    args.target.on_all_groups(|groups| verified.record(groups, |_| until_ms))
}

fn verify_all(args: &VerifyArgs, path: &Path) -> anyhow::Result<Findings> {
    let sharding = groups::sharding_in(path);
    let count = sharding.map_or_else(|| groups::count_in(path), Sharding::groups);
    if count > 1 {
        return verify_groups(args, path, sharding, count);
    }
    let found = verify_one(args, path)?;
    // This is the only sign that the files of all later groups are missing.
    if let Some(first) = found.states.first().filter(|it| it.placement.began_alone()) {
        groups::check_placement(first.placement, (1, 1))?;
    }
    Ok(found)
}

/// `sharding` is known if `path` is a backup whose first file can be read.
fn verify_groups(
    args: &VerifyArgs,
    path: &Path,
    sharding: Option<Sharding>,
    count: u8,
) -> anyhow::Result<Findings> {
    let text = path.to_string_lossy();
    let is_directory = sharding.is_none() && (path.is_dir() || Location::is_meant(&text));
    // Look for a gap before the groups are read, because an archiver may add files meanwhile. A missing
    // directory is reported below.
    let gap = is_directory.then(|| groups::gap_between(&text, count).ok()).flatten().flatten();
    let mut all = Findings::default();
    for group in 1..=count {
        let own = match sharding {
            Some(sharding) => groups::file_in(sharding, group, path),
            None if group == 1 && path.join(IDENTITY_FILE).exists() => path.to_owned(),
            None if is_directory => groups::archive_of(group, &text).into(),
            None => file_of(group, path),
        };
        let context = || format!("group {group}");
        let found = verify_one(args, &own).with_context(context)?;
        for VerifiedState { placement, .. } in &found.states {
            groups::check_placement(*placement, (group, count)).with_context(context)?;
            if let Some(other) =
                all.states.iter().find(|it| !it.placement.sharding().agrees_with(placement.sharding()))
            {
                bail!(
                    "{} is {placement:#}, and another file is {:#}: they are from different clusters",
                    own.display(),
                    other.placement
                );
            }
        }
        all.text.push_str(&format!("group {group}:\n{}", found.text));
        all.states.extend(found.states);
    }
    match gap {
        Some(gap) => bail!("{}{gap}", all.text),
        None => Ok(all),
    }
}

fn verify_one(args: &VerifyArgs, path: &Path) -> anyhow::Result<Findings> {
    let findings = |text, machine: &Machine, until_ms| {
        let state =
            VerifiedState { placement: machine.keyspace().placement(), cluster: machine.cluster(), until_ms };
        // Before its founding entry, a state does not know its group.
        Ok(Findings { text, states: Vec::from_iter(machine.limits().map(|_| state)) })
    };
    if args.data.is_none() && archive::is_archive(&path.to_string_lossy()) {
        let archive = archive::Archive::open(&path.to_string_lossy(), args.decrypt.as_ref())?;
        let (text, replay) =
            if args.latest { replay::verify_latest(&archive)? } else { replay::verify(&archive)? };
        findings(text, &replay.machine, replay.until_ms())
    } else if args.data.is_some() || path.is_dir() {
        let text =
            verify_directory(path).with_context(|| format!("the data directory {}", path.display()))?;
        Ok(Findings { text, states: Vec::new() })
    } else {
        let (text, machine) = verify_file(path).with_context(|| path.display().to_string())?;
        // In an idle cluster, the last entry can be much older than the backup.
        let begun_ms = path.file_name().and_then(|name| series::begun_ms(name.to_str()?));
        findings(text, &machine, machine.now_ms().max(begun_ms.unwrap_or(0)))
    }
}

fn verify_directory(data: &Path) -> anyhow::Result<String> {
    if !data.is_dir() {
        bail!("no such directory");
    }
    let disk = FileDisk::open(data)?;
    let mut progress = Progress::new(data.display().to_string(), &complain);
    let found = storage::directory(&disk, &mut |done, total| progress.at(done, total))?;
    let Some(found) = found else { bail!("it contains no data of a server") };
    let mut text = String::new();
    for (position, bytes) in &found.snapshots {
        text.push_str(&format!("{}: {bytes} bytes, intact\n", file_name(*position)));
    }
    if let Some((newest, _)) = found.snapshots.last() {
        let file = SnapshotFile::open_named(&disk, &file_name(*newest))?;
        // Builds the state and compares its digest with the recorded one.
        let machine = snapshot_worker::load(&file)?;
        text.push_str(&backup_file::describe(&machine));
        text.push('\n');
    }
    if let Some(file) = &found.dropped {
        text.push_str(&format!(
            "{file} is damaged, but the snapshot covers it, and the next start deletes it. Check the disk\n"
        ));
    }
    text.push_str(&match found.entries {
        None => "log: no entries, intact\n".to_owned(),
        Some((first, count)) => format!("log: {count} entries from {first} on, intact\n"),
    });
    if let Outcome::Torn(cut) = found.outcome {
        text.push_str(&format!(
            "the log ends at {} in an incomplete write that was never acknowledged; the next start removes it\n",
            cut.at
        ));
    }
    let cluster = found.identity.cluster().map_or("no cluster yet".to_owned(), |id| format!("cluster {id}"));
    let verdict = if found.dropped.is_some() { "usable" } else { "intact" };
    text.push_str(&format!("server {} of {cluster}: {verdict}\n", found.identity.node.get()));
    Ok(text)
}

fn verify_file(path: &Path) -> anyhow::Result<(String, Machine)> {
    let file = backup_file::open(path)?;
    let mut progress = Progress::new(file.name().to_owned(), &complain);
    let (name, position, cluster, bytes) =
        (file.name().to_owned(), file.position(), file.cluster(), file.bytes());
    let (_, machine) = old_backup::load(file, &mut progress)?;
    let state = backup_file::describe(&machine);
    Ok((
        format!("{state}\n{name}: {bytes} bytes, the state of cluster {cluster} at {position}: intact\n"),
        machine,
    ))
}
