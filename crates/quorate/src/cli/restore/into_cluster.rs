//! `quorate restore --database` and `--only`: finds the groups of the running cluster, and their earlier
//! states in an archive or a backup.

use std::path::Path;

use anyhow::Context as _;
use quorate_backup::groups;
use quorate_basis::progress::Progress;
use quorate_basis::wording::{plural, shell_word, utc};
use quorate_keyspace::Placement;
use quorate_replica::Machine;
use quorate_tool::groups::Coverage;

use super::RestoreArgs;
use super::from_archive::Recovery;
use crate::cli::restore_keys::{OneDatabase, RestoreKeys, RunningGroup, Selection, Undo};
use crate::cli::{Failed, backup_file, complain, old_backup, print};

/// The flags that the command for an undo repeats. Each has a value, and none has a secret.
const CONNECTION_FLAGS: [&str; 6] = ["--servers", "--groups", "--ca", "--cert", "--user", "--password-file"];

/// `count` is the number of groups that the flags or the directories show.
pub(super) fn restore(args: &RestoreArgs, count: u8) -> Result<(), Failed> {
    let selection = Selection {
        database: args.database.map(|from| OneDatabase { from, into: args.into.unwrap_or(from) }),
        pattern: args.only.as_deref(),
        replaces: !args.missing,
        deletes: args.delete || args.only.is_none() && !args.missing,
    };
    let from = args.from.to_string_lossy();
    let has_point = args.at.is_some() || args.before.is_some();
    let is_archive = has_point || args.from.is_dir() || groups::has_archive(&from);
    if args.into.is_some() && args.into == args.database {
        return Err(Failed::not_executed(
            "--into names the restored database itself: name an empty one, or leave --into out",
        ));
    }
    if is_archive && !has_point && args.only.is_none() && args.into.is_none() {
        return Err(Failed::not_executed(format!(
            "{from} is a directory: name a point in time of the archive with --before or --at, or name a backup in it"
        )));
    }
    let recovery = is_archive.then(|| Recovery::new(args, &from, count)).transpose()?;
    let coverage = args.coverage(count)?;
    let groups = running_groups(&coverage)?;
    let sources =
        groups.iter().filter(|it| args.database.is_none_or(|database| it.placement.has_database(database)));
    if let Some(recovery) = recovery.as_ref().filter(|_| sources.count() > 1) {
        recovery.refuse_position()?;
    }
    let load = |group: Placement| match &recovery {
        // For one group, the path may name the archive of that group directly.
        Some(recovery) if groups.len() == 1 && !recovery.has_groups => recovery.state_of(1),
        Some(recovery) => recovery.state_of(group.group()),
        None => load_backup(&groups::file_with(&args.from, |earlier| selection.is_covered(earlier, group))),
    };
    let undo = Undo { directory: args.undo_dir.clone(), flags: connection_flags() };
    RestoreKeys { selection, load: &load, undo, is_confirmed: args.yes }.run(&groups)?;
    args.target.confirm_coverage(&coverage.targets).map_err(|error| Failed::unknown(format!("{error:#}")))
}

fn running_groups(coverage: &Coverage) -> anyhow::Result<Vec<RunningGroup>> {
    let placements = match coverage.targets.len() {
        1 => vec![coverage.placement.unwrap_or(Placement::ALONE)],
        _ => coverage
            .sharding()
            .context("no server of any group answers: check --servers")?
            .placements()
            .collect(),
    };
    let group = |(target, placement)| RunningGroup { target, placement };
    Ok(coverage.targets.iter().cloned().zip(placements).map(group).collect())
}

fn load_backup(path: &Path) -> Result<Machine, Failed> {
    let name = || path.display().to_string();
    let file = backup_file::open(path).with_context(name)?;
    let (_, mut machine) =
        old_backup::load(file, &mut Progress::new(format!("reading {}", name()), &complain))
            .with_context(name)?;
    machine.narrow_to(machine.keyspace().placement()).map_err(Failed::not_executed)?;
    print(format!(
        "{} at {}: {}\n",
        name(),
        utc(machine.now_ms()),
        plural(machine.keyspace().keys_with_foreign(), "key")
    ))?;
    Ok(machine)
}

/// The flags that the user has typed. The defaults from the settings of a machine apply only without
/// `--servers`.
fn connection_flags() -> String {
    let words = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
    let flags = words.iter().enumerate().filter_map(|(at, word)| {
        let (flag, value) = word.split_once('=').or_else(|| Some((word, words.get(at + 1)?)))?;
        CONNECTION_FLAGS.contains(&flag).then(|| format!(" {flag} {}", shell_word(Path::new(value))))
    });
    flags.collect()
}
