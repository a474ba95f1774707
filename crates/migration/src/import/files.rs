//! `quorate import FILE`: checks an RDB file, and loads it into the cluster.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::Context as _;
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_rdb::{Item, Key, Reader};

use super::live_migration::ask_any;
use super::source::SCHEME;
use super::{Found, ImportArgs, each_group, load};
use crate::{Failed, Target, ask_info, complain, print};

/// Runs the command for a file.
pub(super) fn import(args: &ImportArgs) -> Result<(), Failed> {
    if args.switch || args.abort || args.status || args.users || args.scan {
        return Err(Failed::not_executed(format!(
            "--switch, --abort, --status, --users and --scan need a running server, such as {SCHEME}old-host:6379"
        )));
    }
    let is_stdin = args.source == Path::new("-");
    let name = if is_stdin { "standard input".to_owned() } else { args.source.display().to_string() };
    if args.check {
        let found =
            if is_stdin { survey(io::stdin().lock(), 0, &name)? } else { survey_file(&args.source, &name)? };
        return Ok(print(found.to_string())?);
    }
    args.target.read_secrets()?;
    let groups = each_group(&args.target)?;
    if !args.replace {
        refuse_data(&groups)?;
    }
    let (input, bytes): (Box<dyn Read + Send>, u64) = if is_stdin {
        (Box::new(io::stdin()), 0)
    } else {
        // The whole file is checked before anything is written.
        survey_file(&args.source, &name)?;
        let (file, bytes) = open(&args.source)?;
        (Box::new(file), bytes)
    };
    let mut progress = Progress::new(format!("importing {name}"), &complain);
    let (found, ended) = load::load(load::items_of(input), &groups, None, args.replace, &mut |done| {
        progress.at(done, bytes);
    });
    drop(progress);
    match ended {
        Ok(()) if found.left_out.is_empty() => Ok(print(format!("imported {found}"))?),
        Ok(()) => Err(Failed::not_executed(format!("imported {found}").trim_end())),
        Err(error) if found.keys == 0 => Err(Failed::not_executed(format!("{name}: {error:#}"))),
        Err(error) => Err(Failed::not_executed(format!(
            "{name}: {error:#}. The import is incomplete: {} of its keys are in the cluster. To continue, run the same command with \
             --replace",
            found.keys
        ))),
    }
}

fn open(path: &Path) -> anyhow::Result<(File, u64)> {
    let file = File::open(path).with_context(|| path.display().to_string())?;
    let bytes = file.metadata().with_context(|| path.display().to_string())?.len();
    Ok((file, bytes))
}

fn survey_file(path: &Path, name: &str) -> anyhow::Result<Found> {
    let (file, bytes) = open(path)?;
    survey(file, bytes, name)
}

/// Reads a whole RDB file, and notes what a cluster cannot hold.
fn survey(input: impl Read, bytes: u64, name: &str) -> anyhow::Result<Found> {
    let mut progress = Progress::new(format!("checking {name}"), &complain);
    let mut found = Found::default();
    let read = || -> Result<(), quorate_rdb::RdbError> {
        let mut reader = Reader::new(input)?;
        while let Some(item) = reader.read()? {
            match item {
                Item::Part { key: Key { value: Ok(_), .. }, is_last: false, .. }
                | Item::Script(_)
                | Item::Count(_) => {}
                Item::Key(key) | Item::Part { key, .. } => match key.value {
                    Ok(_) => found.note_key(key.deadline_ms),
                    Err(foreign) => found.leave_out(&key.name, foreign),
                },
                Item::Library(_) => found.libraries += 1,
                Item::Note(name, value) => found.note(&name, &value),
            }
            progress.at(reader.position(), bytes);
        }
        Ok(())
    };
    read().with_context(|| name.to_owned())?;
    Ok(found)
}

/// Fails if the cluster has keys, because the file could have keys with the same names.
fn refuse_data(groups: &[Target]) -> Result<(), Failed> {
    let keys =
        groups.iter().map(|group| Ok(ask_any(group, |server| ask_info(server, group.timeout))?.keys()));
    match keys.sum::<anyhow::Result<u64>>()? {
        0 => Ok(()),
        keys => Err(Failed::not_executed(format!(
            "the cluster has {} already. With --replace, keys with the same names are replaced, and the \
             other keys stay",
            plural(keys, "key")
        ))),
    }
}
