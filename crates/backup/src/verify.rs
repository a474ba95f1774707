//! `quorate verify`: reads every byte of a data directory, a backup or an archive, and changes nothing.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use quorate_basis::file_disk::FileDisk;
use quorate_basis::groups::{directory_of, file_of};
use quorate_basis::progress::Progress;
use quorate_keyspace::{Placement, Sharding};
use quorate_replica::Machine;
use quorate_replica::transfer::snapshot_worker;
use quorate_storage::identity::IDENTITY_FILE;
use quorate_storage::snapshot::file_name;
use quorate_storage::{Outcome, SnapshotFile, verify as storage};
use serde_json::json;

use super::{Failed, archive, backup_file, complain, groups, old_backup, print};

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
    /// Prints one JSON object
    #[arg(long)]
    json: bool,
}

/// Runs `quorate verify`.
pub fn verify(args: &VerifyArgs) -> Result<(), Failed> {
    let path = args.data.as_ref().or(args.path.as_ref()).expect("clap requires one of them");
    let found = match groups::sharding_in(path).map_or_else(|| groups::count_in(path), Sharding::groups) {
        1 => {
            let (found, placement) = verify_one(args, path)?;
            // This is the only sign that the archives of all later groups are missing.
            if let Some(first) = placement
                .filter(|it| it.group() == 1 && it.sharding().founding_groups() == 1 && path.is_dir())
            {
                groups::check_placement(first, (1, 1))?;
            }
            found
        }
        count => verify_groups(args, path, count)?,
    };
    if args.json {
        let lines: Vec<&str> = found.lines().collect();
        return Ok(print(format!("{}\n", json!({ "intact": true, "findings": lines })))?);
    }
    Ok(print(found)?)
}

fn verify_groups(args: &VerifyArgs, path: &Path, count: u8) -> anyhow::Result<String> {
    // Look for a gap before the groups are read, because an archiver may add files meanwhile. A missing
    // directory is reported below.
    let gap = groups::gap_between(&path.to_string_lossy(), count).unwrap_or_default();
    let has_first = path.is_file()
        || path.join(IDENTITY_FILE).exists()
        || path.is_dir() && archive::is_archive(&path.to_string_lossy());
    let verify = |group| {
        let own = match path.is_dir() {
            _ if group == 1 && has_first => path.to_owned(),
            true => path.join(directory_of(group)),
            false => file_of(group, path),
        };
        let (found, placement) = verify_one(args, &own)?;
        placement.map(|placement| groups::check_placement(placement, (group, count))).transpose()?;
        anyhow::Ok(format!("group {group}:\n{found}"))
    };
    let found = (1..=count).map(|group| verify(group).with_context(|| format!("group {group}")));
    let found: String = found.collect::<anyhow::Result<_>>()?;
    match gap {
        Some(gap) => bail!("{found}{gap}"),
        None => Ok(found),
    }
}

/// Verifies one path. Also returns the group of a backup or an archive. Data directories return no group,
/// because a machine need not have the data directories of all groups.
fn verify_one(args: &VerifyArgs, path: &Path) -> anyhow::Result<(String, Option<Placement>)> {
    let text = path.to_string_lossy();
    let (found, machine) = if args.data.is_none() && archive::is_archive(&text) {
        archive::replay::verify(&archive::Archive::open(&text, args.decrypt.as_ref())?)?
    } else if args.data.is_some() || path.is_dir() {
        return Ok((
            verify_directory(path).with_context(|| format!("the data directory {}", path.display()))?,
            None,
        ));
    } else {
        verify_file(path).with_context(|| path.display().to_string())?
    };
    // Before its founding entry, a state does not know its group.
    Ok((found, machine.limits().map(|_| machine.keyspace().placement())))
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
