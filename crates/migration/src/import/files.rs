//! `quorate import FILE…`: checks RDB files, and then loads them into the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_keyspace::slots::slot_of;
use quorate_keyspace::{DATABASES, Placement};
use quorate_rdb::{Item, Key, Reader};
use quorate_resp::Frame;

use super::args::{ImportArgs, ONE_SERVER, each_group};
use crate::cluster::file_summary::Found;
use crate::cluster::load::{self, Items};
use crate::cluster::writer::Writer;
use crate::keys::error_in;
use crate::source::server::{SCHEME, Source};
use crate::steps::live_migration::ask_any;
use crate::{Failed, Target, ask_info, complain, feed, print, wait};

/// For how long no client may write before `--empty-first` deletes anything.
const QUIET: Duration = Duration::from_secs(2);

/// What the check has found in one file.
#[derive(Default)]
struct Survey {
    found: Found,
    /// For each database and slot, the smallest name of a key. The files of a master and of its replica have
    /// the same samples, and finding that out needs no memory for all names.
    samples: BTreeMap<(u64, u16), Vec<u8>>,
}

/// Runs the command for files.
pub(super) fn import(args: &ImportArgs) -> Result<(), Failed> {
    let paths: Vec<&Path> = [&args.source].into_iter().chain(&args.files.more).map(|path| &**path).collect();
    check_arguments(args, &paths)?;
    if args.check {
        let found = survey_all(&paths)?;
        let line = |(path, found): (&&Path, &Found)| match paths.len() {
            1 => found.to_string(),
            _ => format!("{}: {found}", name_of(path)),
        };
        return Ok(print(paths.iter().zip(&found).map(line).collect::<String>())?);
    }
    args.target.read_secrets()?;
    let groups = each_group(&args.target)?;
    if !args.replace && !args.files.empty_first {
        refuse_data(&groups)?;
    }
    if !is_stdin(paths[0]) {
        survey_all(&paths)?;
    }
    let (items, bytes) = items_of(&paths)?;
    if args.files.empty_first {
        empty(&args.target, &groups, args.files.yes)?;
    }
    let name = if let [path] = paths[..] { name_of(path) } else { plural(paths.len() as u64, "file") };
    let mut progress = Progress::new(format!("importing {name}"), &complain);
    let (found, ended) = load::load(items, &groups, None, args.replace, &mut |done| progress.at(done, bytes));
    drop(progress);
    let (whose, flag) = (
        if paths.len() == 1 { "its" } else { "their" },
        if args.files.empty_first { "" } else { " with --replace" },
    );
    match ended.and_then(|()| args.target.confirm_coverage(&groups)) {
        Ok(()) if found.reasons().is_empty() => Ok(print(format!("imported {found}"))?),
        Ok(()) => Err(Failed::not_executed(format!("imported {found}").trim_end())),
        Err(error) if found.keys == 0 => Err(Failed::not_executed(format!("{name}: {error:#}"))),
        Err(error) => Err(Failed::not_executed(format!(
            "{name}: {error:#}. The import is incomplete: {} of {whose} keys are in the cluster. To continue, \
             run the same command{flag}",
            found.keys
        ))),
    }
}

/// Makes sure that the cluster is empty, unless keys may be replaced.
pub(super) fn make_room(args: &ImportArgs, groups: &[Target]) -> anyhow::Result<()> {
    match () {
        () if args.files.empty_first => empty(&args.target, groups, args.files.yes),
        () if args.replace => Ok(()),
        () => refuse_data(groups),
    }
}

fn check_arguments(args: &ImportArgs, paths: &[&Path]) -> anyhow::Result<()> {
    if args.switch || args.abort || args.status || args.users || args.scan {
        bail!(
            "--switch, --abort, --status, --users and --scan need a running server, such as {SCHEME}old-host:6379"
        );
    }
    // The URL is not shown, because it can contain a password.
    if paths.iter().any(|path| path.to_str().is_some_and(Source::is_url)) {
        bail!(ONE_SERVER);
    }
    let is_pipe =
        |path: &&&Path| is_stdin(path) || path.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir());
    if let Some(pipe) = paths.iter().find(is_pipe)
        && (paths.len() > 1 || args.files.empty_first)
    {
        bail!(
            "{} can be read only once, so it cannot be checked first. Several sources and --empty-first need \
             regular files",
            name_of(pipe)
        );
    }
    Ok(())
}

fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

fn name_of(path: &Path) -> String {
    if is_stdin(path) { "standard input".to_owned() } else { path.display().to_string() }
}

/// Opens a file. Also returns its size in bytes, which is 0 for standard input.
fn open(path: &Path) -> anyhow::Result<(Box<dyn Read + Send>, u64)> {
    if is_stdin(path) {
        return Ok((Box::new(io::stdin()), 0));
    }
    let file = File::open(path).with_context(|| name_of(path))?;
    let bytes = file.metadata().with_context(|| name_of(path))?.len();
    Ok((Box::new(file), bytes))
}

/// The items of all files as one sequence, and the size of all files in bytes.
fn items_of(paths: &[&Path]) -> anyhow::Result<(Items, u64)> {
    let (mut files, mut bytes) = (Vec::new(), 0);
    for path in paths {
        let (input, size) = open(path)?;
        files.push((load::items_of(input), bytes));
        bytes += size;
    }
    files.reverse();
    let mut libraries = BTreeSet::new();
    let next = move || {
        while let Some((items, before)) = files.last_mut() {
            match items()? {
                // Every master of a Redis Cluster has the same libraries.
                Some((Item::Library(text), _)) if !libraries.insert(text.clone()) => {}
                Some((item, position)) => return Ok(Some((item, *before + position))),
                None => drop(files.pop()),
            }
        }
        Ok(None)
    };
    Ok((Box::new(next), bytes))
}

/// Checks each file. Fails if the samples show that two files have the same key, because the order of the
/// files would then decide its value.
fn survey_all(paths: &[&Path]) -> anyhow::Result<Vec<Found>> {
    let (mut all, mut owners) = (Vec::new(), BTreeMap::new());
    for path in paths {
        let Survey { found, samples } = survey(path)?;
        for ((database, _), key) in samples {
            if let Some(other) = owners.insert((database, key.clone()), path) {
                bail!(
                    "{} and {} both have the key {}. Give one file of each master, and none of its replicas, \
                     and move no slots while you get the files",
                    name_of(other),
                    name_of(path),
                    key.escape_ascii()
                );
            }
        }
        all.push(found);
    }
    Ok(all)
}

/// Reads a whole RDB file, and notes what a cluster cannot hold.
fn survey(path: &Path) -> anyhow::Result<Survey> {
    let (input, bytes) = open(path)?;
    let mut progress = Progress::new(format!("checking {}", name_of(path)), &complain);
    let Survey { mut found, mut samples } = Survey::default();
    let read = || -> Result<(), quorate_rdb::RdbError> {
        let mut reader = Reader::new(input)?;
        while let Some(item) = reader.read()? {
            match item {
                Item::Part { key: Key { value: Ok(_), .. }, is_last: false, .. }
                | Item::Script(_)
                | Item::Count(_) => {}
                Item::Key(key) | Item::Part { key, .. } => {
                    match key.value {
                        Ok(_) => found.note_key(key.deadline_ms),
                        Err(foreign) => found.leave_out(&key.name, foreign),
                    }
                    let sample = samples.entry((key.database, slot_of(&key.name)));
                    let sample = sample.or_insert_with(|| key.name.clone());
                    if key.name < *sample {
                        *sample = key.name;
                    }
                }
                Item::Library(_) => found.libraries += 1,
                Item::Note(name, value) => found.note(&name, &value),
                Item::ModuleData(description) => drop(found.module_data.insert(description)),
            }
            progress.at(reader.position(), bytes);
        }
        Ok(())
    };
    read().with_context(|| name_of(path))?;
    Ok(Survey { found, samples })
}

fn count_keys(groups: &[Target]) -> anyhow::Result<u64> {
    groups.iter().map(|group| Ok(ask_any(group, |server| ask_info(server, group.timeout))?.keys())).sum()
}

/// Fails if the cluster has keys, because the source could have keys with the same names.
fn refuse_data(groups: &[Target]) -> anyhow::Result<()> {
    match count_keys(groups)? {
        0 => Ok(()),
        keys => bail!(
            "the cluster has {} already. With --replace, keys with the same names are replaced, and the \
             other keys stay. With --empty-first, all keys are deleted first",
            plural(keys, "key")
        ),
    }
}

/// Deletes all keys and functions of the cluster.
fn empty(target: &Target, groups: &[Target], is_confirmed: bool) -> anyhow::Result<()> {
    let servers: Vec<String> = target.access.servers.iter().map(ToString::to_string).collect();
    let (cluster, keys) =
        (format!("the cluster at {}", servers.join(",")), plural(count_keys(groups)?, "key"));
    if !is_confirmed {
        bail!(
            "{cluster} has {keys}, and nothing was changed. To delete all its keys and functions, and to \
             import, add --yes"
        );
    }
    let writer = Writer::open(groups, target.timeout)?;
    // The command of a rehearsal, with its --yes, is still in a script or in the history of a shell when the
    // cluster is in production.
    if is_written(&writer)? {
        bail!(
            "applications are writing to {cluster}, so nothing was deleted. If this is the right cluster, stop \
             them, and run the same command again"
        );
    }
    for group in 0..groups.len() {
        for command in [&["FLUSHALL"][..], &["FUNCTION", "FLUSH"]] {
            ask(&writer, group, command)
                .context("the cluster may be partly emptied, and nothing was imported")?;
        }
    }
    Ok(print(format!("deleted {keys}\n"))?)
}

/// Whether a client changes a key within [`QUIET`].
fn is_written(writer: &Writer) -> anyhow::Result<bool> {
    let end = |(group, placement): (usize, Placement)| {
        feed::end(ask(writer, group, &feed::question_for_end(placement.first_database()))?)
    };
    let groups = writer.sharding()?.placements().enumerate();
    let ends = groups.map(|group| Ok((group, end(group)?))).collect::<anyhow::Result<Vec<_>>>()?;
    wait(QUIET);
    for ((group, placement), end) in ends {
        for database in (0..DATABASES as u8).filter(|database| placement.has_database(*database)) {
            if feed::has_write(ask(writer, group, &feed::question_about(&[database], end, None))?) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Sends one command to a group, and turns an error reply into an error.
fn ask<A: AsRef<str>>(writer: &Writer, group: usize, command: &[A]) -> anyhow::Result<Frame> {
    let command: Vec<&str> = command.iter().map(AsRef::as_ref).collect();
    let mut answers = writer.send_to(group, std::slice::from_ref(&command))?;
    if let Some(text) = error_in(&answers) {
        bail!("the cluster refuses {}: {text}", command[0]);
    }
    answers.pop().with_context(|| format!("the cluster has not answered {}", command[0]))
}
