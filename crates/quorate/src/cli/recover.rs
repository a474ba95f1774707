//! `quorate recover`: starts a new cluster with the data of one server, after a majority of its cluster was
//! permanently lost.

use std::io::{self, BufRead, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use quorate::machine_start;
use quorate_basis::file_disk::FileDisk;
use quorate_basis::groups::directory_of;
use quorate_basis::progress::Progress;
use quorate_basis::wording::{servers, shell_word, utc};
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_replica::Machine;
use quorate_replica::cluster::force_recover::{self, Found, Survivor};
use quorate_replica::machine::splits::{Attempt, Following};
use quorate_storage::force_recover::{RECOVERING_FILE, Recovered};
use quorate_storage::{Disk, Incarnation, Outcome};
use quorate_supervisor::splits::repairs::found_again;

use super::{Failed, backup_file, complain, print};

/// The words that the operator can type to confirm the recovery, instead of the cluster's id.
const CONFIRMATION: &str = "lose data";

const WARNING: &str = "\
This can lose acknowledged writes: those that have not reached this server. This server cannot know whether
there are any.
The recovery can also apply writes that were never committed; clients were told INDOUBT or nothing.
Sessions of the old cluster expire, so the outcome of a command that was under way in a session stays unknown.
Do this only if a majority is lost for good. If a server can still come back with its disk, start it: then
nothing is lost.
If several servers are left, compare them with `quorate recover --data DIR --show`, and use the server whose
last entry has the highest term and, within that term, the highest index. The other servers join the new
cluster with empty data directories.";

/// The arguments of `quorate recover`.
#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// The data directory of a surviving server. The server must be stopped
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Does not ask for confirmation. The recovery can lose acknowledged writes
    #[arg(long, conflicts_with = "show")]
    yes_lose_data: bool,
    /// Only shows what the data directory contains, and changes nothing
    #[arg(long)]
    show: bool,
    /// Writes the data to a new backup file, and changes nothing in the directory
    #[arg(long, value_name = "FILE", conflicts_with_all = ["show", "yes_lose_data"])]
    out: Option<PathBuf>,
    /// Prints JSON, one object on each line
    #[arg(long)]
    json: bool,
}

pub(crate) fn recover(args: &RecoverArgs) -> Result<(), Failed> {
    let directory = || format!("the data directory {}", args.data.display());
    if !args.data.is_dir() {
        return Err(anyhow!("no such directory").context(directory()).into());
    }
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open_existing(&args.data).with_context(directory)?);
    let mut progress = Progress::new(format!("reading {}", args.data.display()), &complain);
    let found = force_recover::open(&disk, machine_start(), &mut |done, all| progress.at(done, all));
    drop(progress);
    let survivor = match found.with_context(directory)? {
        Found::Survivor(survivor) => survivor,
        Found::Unfinished(_) if args.show || args.out.is_some() => {
            let error =
                anyhow!("a recovery was confirmed but not finished: run this again without --show or --out");
            return Err(error.context(directory()).into());
        }
        Found::Unfinished(unfinished) => {
            complain("a recovery of this data directory was confirmed earlier: finishing it");
            return print_recovered(args, &unfinished.finish().with_context(directory)?);
        }
    };
    if let Some(out) = &args.out {
        return Ok(write_backup(args, *survivor, out).with_context(|| out.display().to_string())?);
    }
    if !args.show && !survivor.machine().is_recoverable() {
        let why = describe_split(args, survivor.machine());
        return Err(Failed::not_executed(format!("nothing was changed. {}", why.trim_end())));
    }
    print(if args.json { in_json(&survivor) } else { in_words(args, &survivor) }).with_context(directory)?;
    if args.show {
        return Ok(());
    }
    confirm(args, &survivor).with_context(directory)?;
    match survivor.found_again(Incarnation(random()?), &mut |_| {}) {
        Ok(recovered) => print_recovered(args, &recovered),
        // The file that marks a confirmed recovery may exist, so the recovery may have begun. A second run
        // finishes it.
        Err(error) if !matches!(disk.exists(RECOVERING_FILE), Ok(false)) => {
            Err(Failed::unknown(format!("{}: not finished, run this again: {error}", directory())))
        }
        Err(error) => Err(anyhow::Error::from(error).context(directory()).into()),
    }
}

fn write_backup(args: &RecoverArgs, survivor: Survivor, out: &Path) -> anyhow::Result<()> {
    ensure!(!out.exists(), "the file exists already: name another one");
    let json = in_json(&survivor);
    let mut machine = survivor.into_machine();
    if !machine.is_recoverable() {
        machine.narrow_to(machine.own_placement()).map_err(anyhow::Error::msg)?;
    }
    let file = backup_file::temporary(|directory| backup_file::write(&machine, directory))?;
    backup_file::copy(&file, &std::path::absolute(out)?)?;
    let text = format!(
        "{}: {}\nIt lacks the writes that have not reached this server, and may have some that were never committed.\n",
        out.display(),
        backup_file::describe(&machine)
    );
    print(if args.json { json } else { text })?;
    Ok(())
}

/// What a recovery means for a split that is under way; empty if there is none.
fn describe_split(args: &RecoverArgs, machine: &Machine) -> String {
    let parent = machine.keyspace().placement().group();
    let data = shell_word(&args.data);
    match (machine.following(), machine.split_attempt()) {
        (Some(Following { child, .. }), _) => format!(
            "This server of group {child} has not taken over its keys from group {parent}, so it cannot be recovered. Use \
             the first of these ways that is possible:\n  \
             1. Give the split up with `quorate machines split --cancel`.\n  \
             2. Recover another server of group {child}, which has taken over.\n  \
             3. Use the keys that group {parent} still keeps, with {}.\n  \
             4. Use the older keys of this server, with `quorate recover --data {data} --out child.snap`, and then \
             `quorate machines restore --from child.snap --group {child}`.\n",
            found_again(parent, child)
        ),
        (None, Some(Attempt { child, commit: Some(_), .. })) => format!(
            "This group keeps the keys of group {child} until that group serves, also after the recovery. If group {child} \
             has not taken over yet, it must then be founded again: `quorate status` says how.\n"
        ),
        (None, Some(Attempt { child, .. })) => {
            format!(
                "The recovery cancels the split for group {child}, unless a running machine knows that it was committed.\n"
            )
        }
        (None, None) => String::new(),
    }
}

/// Describes what the data directory contains, and the risks of continuing with it.
fn in_words(args: &RecoverArgs, survivor: &Survivor) -> String {
    let (directory, machine) = (survivor.directory(), survivor.machine());
    let snapshot = match directory.snapshot.index.0 {
        0 => "no snapshot".to_owned(),
        _ => format!("a snapshot at {}", directory.snapshot),
    };
    let torn = match directory.outcome {
        Outcome::Clean => String::new(),
        Outcome::Torn(cut) => {
            format!(
                "the log ends at {} in an incomplete write that was never acknowledged; it is removed\n",
                cut.at
            )
        }
    };
    let left_out: String = survivor
        .left_out()
        .iter()
        .map(|write| format!("without {write}: it has crashed or blocked servers, so it does not run\n"))
        .collect();
    format!(
        "{}: server {} of cluster {}, founded by {}\nterm {}, last entry {}, {snapshot}, {} entries after it\n{}\n\
         time of the last entry {}\n{torn}{left_out}{}\n{WARNING}\n\n",
        args.data.display(),
        directory.identity.node.get(),
        machine.cluster(),
        servers(directory.identity.founding.iter().map(|founder| founder.id.get())),
        directory.hard_state.term.0,
        directory.last(),
        directory.entry_count(),
        backup_file::describe(machine),
        utc(machine.now_ms()),
        describe_split(args, machine),
    )
}

/// Describes the data directory as JSON. No value needs to be escaped.
fn in_json(survivor: &Survivor) -> String {
    let (directory, machine) = (survivor.directory(), survivor.machine());
    let (last, snapshot) = (directory.last(), directory.snapshot);
    format!(
        "{{\"node\":{},\"cluster\":\"{}\",\"term\":{},\"last_term\":{},\"last_index\":{},\"snapshot_term\":{},\
         \"snapshot_index\":{},\"entries\":{},\"torn\":{},\"keys\":{},\"digest\":\"{:016x}\",\"data_digest\":\"{:016x}\",\
         \"time_ms\":{},\"time\":\"{}\",\"left_out\":{}}}\n",
        directory.identity.node.get(),
        machine.cluster(),
        directory.hard_state.term.0,
        last.term.0,
        last.index.0,
        snapshot.term.0,
        snapshot.index.0,
        directory.entry_count(),
        directory.outcome != Outcome::Clean,
        machine.keyspace().keys_with_foreign(),
        machine.digest(),
        machine.keyspace().data_digest(),
        machine.now_ms(),
        utc(machine.now_ms()),
        survivor.left_out().len(),
    )
}

/// Asks for words that no one types by accident.
fn confirm(args: &RecoverArgs, survivor: &Survivor) -> anyhow::Result<()> {
    if args.yes_lose_data {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        bail!("nothing was changed: confirm on a terminal, or with --yes-lose-data");
    }
    let cluster = survivor.machine().cluster().to_string();
    write!(io::stderr().lock(), "To continue, type the cluster's id or the words: {CONFIRMATION}\n> ")?;
    check_confirmation(&cluster, &mut io::stdin().lock())
}

fn check_confirmation(cluster: &str, input: &mut dyn BufRead) -> anyhow::Result<()> {
    let mut line = String::new();
    input.read_line(&mut line).context("nothing was changed: standard input")?;
    if ![cluster, CONFIRMATION].contains(&line.trim()) {
        bail!("nothing was changed: this is neither the cluster's id nor \"{CONFIRMATION}\"");
    }
    Ok(())
}

fn print_recovered(args: &RecoverArgs, recovered: &Recovered) -> Result<(), Failed> {
    let (data, node) = (shell_word(&args.data), recovered.identity.node.get());
    let cluster = recovered.identity.cluster().expect("a recovered directory belongs to a cluster");
    let old = &recovered.old_files;
    let group = (1..=GROUPS_MAX).find(|group| args.data.ends_with(directory_of(*group))).unwrap_or(1);
    print(if args.json {
        format!(
            "{{\"node\":{node},\"cluster\":\"{cluster}\",\"recovered\":true,\"old_files\":\"{old}*\"}}\n"
        )
    } else {
        format!(
            "{data}: server {node}, alone in the new cluster {cluster}\n\
             To start it: `quorate serve --id {node} --data {data} --peers {node}=127.0.0.1:7379`\n\
             If other machines need to reach it, give its address in --listen and --peers.\n\
             On a machine with the settings of quorate init, start the service or the group instead, and run \
             `quorate machines accept --group {group}`.\n\
             The old files are kept as {data}/{old}*; once the new cluster has what you need: rm {data}/{old}*\n"
        )
    })
    .context("the data directory was recovered, but standard output failed")?;
    Ok(())
}

fn random() -> anyhow::Result<u64> {
    getrandom::u64().context("the operating system gives no random numbers")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_words_confirm() {
        let cluster = "0123456789abcdef0123456789abcdef";
        let confirms = |typed: &str| check_confirmation(cluster, &mut typed.as_bytes()).is_ok();
        for typed in ["lose data\n", "lose data", "  0123456789abcdef0123456789abcdef\n"] {
            assert!(confirms(typed), "{typed}");
        }
        for typed in ["", "\n", "y\n", "yes\n", "lose\n", "LOSE DATA\n", "0123\n", "no\nlose data\n"] {
            assert!(!confirms(typed), "{typed}");
        }
    }
}
