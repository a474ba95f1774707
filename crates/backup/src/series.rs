//! The backups that `quorate backup --to` has written into a directory or a bucket.

mod retention;

use std::path::PathBuf;
use std::{fmt, io};

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use quorate_basis::groups::directory_of;
use quorate_keyspace::slots::GROUPS_MAX;

use crate::archive::name::parse_time;
use crate::complain;
use crate::head::placement_in;
use crate::place::Place;
use crate::s3::Location;
use retention::{Content, Sets, Subdirectory, is_overtaken, outdated, unfinished};
pub(crate) use retention::{Extent, Run};

const PREFIX: &str = "quorate-";
const SUFFIX: &str = ".snap";
/// The length of `20261220T073000Z`.
const TIME_BYTES: usize = 16;

/// The name for a backup that begins at the current time, such as `quorate-20261220T073000Z.snap`. Names sort
/// by time.
pub(crate) fn new_name() -> String {
    format!("{PREFIX}{}{SUFFIX}", Timestamp::now().strftime("%Y%m%dT%H%M%SZ"))
}

/// Whether this is the name of a backup. Only such files are deleted when they are old, because no other
/// program uses these names.
pub(crate) fn is_name(name: &str) -> bool {
    let time = name.strip_prefix(PREFIX).and_then(|rest| rest.strip_suffix(SUFFIX));
    time.is_some_and(|time| {
        time.len() == TIME_BYTES
            && time.bytes().enumerate().all(|(at, byte)| match at {
                8 => byte == b'T',
                15 => byte == b'Z',
                _ => byte.is_ascii_digit(),
            })
    })
}

/// The time at which the backup of this name has begun, by the clock of the machine that took it.
pub(crate) fn begun_ms(name: &str) -> Option<u64> {
    parse_time(name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?)?.as_millisecond().try_into().ok()
}

/// The path of a file below the directory of the series.
fn path_of(subdirectory: Subdirectory, name: &str) -> String {
    subdirectory.map_or_else(|| name.to_owned(), |group| format!("{}/{name}", directory_of(group)))
}

fn subdirectories() -> impl Iterator<Item = Subdirectory> {
    [None].into_iter().chain((1..=GROUPS_MAX).map(Some))
}

/// The name and the subdirectory of each file.
fn list(root: &Place) -> anyhow::Result<Vec<(String, Subdirectory)>> {
    let mut files = Vec::new();
    match root {
        Place::Directory(directory) => {
            for subdirectory in subdirectories() {
                let path = directory.join(path_of(subdirectory, ""));
                if path.is_dir() {
                    files
                        .extend(Place::Directory(path).names()?.into_iter().map(|name| (name, subdirectory)));
                }
            }
        }
        Place::Bucket(location) => {
            let paths = [location.list(PREFIX)?, location.list("group-")?].concat();
            for subdirectory in subdirectories() {
                let prefix = path_of(subdirectory, "");
                let names = paths.iter().filter_map(|path| path.strip_prefix(&prefix));
                files.extend(names.map(|name| (name.to_owned(), subdirectory)));
            }
        }
    }
    files.retain(|(name, _)| is_name(name));
    Ok(files)
}

/// The path of the newest backup in this directory or bucket, whether or not it is complete.
pub(crate) fn newest(place: &str) -> anyhow::Result<PathBuf> {
    let root = Place::open(place)?;
    let (name, _) =
        list(&root)?.into_iter().max().with_context(|| format!("{root} has no backup and no archive"))?;
    Ok(root.path(&name))
}

fn read_sets(root: &Place) -> anyhow::Result<Sets> {
    let mut sets = Sets::new();
    for (name, subdirectory) in list(root)? {
        let path = path_of(subdirectory, &name);
        let content = match root.reader(&path).and_then(|file| Ok(placement_in(file)?)) {
            Ok(placement) => placement.map_or(Content::Unknown, Content::Group),
            Err(error) if is_gone(&error) => continue,
            Err(error) => {
                complain(&format!(
                    "{} is kept, because it cannot be read: {error:#}",
                    root.path(&path).display()
                ));
                Content::Unreadable
            }
        };
        sets.entry(name).or_default().insert(subdirectory, content);
    }
    Ok(sets)
}

/// Whether another run has deleted the file.
fn is_gone(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// If this is the subdirectory of one group: the directory above it, and the group.
pub(crate) fn above(place: &str) -> Option<(String, u8)> {
    let path =
        if Location::is_meant(place) { PathBuf::from(place) } else { std::path::absolute(place).ok()? };
    let group = (1..=GROUPS_MAX).find(|group| path.ends_with(directory_of(*group)))?;
    Some((path.parent()?.to_str()?.to_owned(), group))
}

/// The error of [`prune`] if the new backup is no longer complete.
#[derive(Debug)]
pub(crate) struct Overtaken;

impl fmt::Display for Overtaken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "a later run has deleted a file of this backup before it was complete: run the command again",
        )
    }
}

/// Deletes what `--keep` allows. The run must have stored all files that it will store, and at least one.
pub(crate) fn prune(place: &str, mut run: Run<'_>) -> anyhow::Result<()> {
    let mut root = Place::open(place)?;
    // The files in this subdirectory may belong to complete sets of the directory above it.
    if let Some((parent, group)) = above(place).filter(|_| run.extent == Extent::OneGroup(None)) {
        root = Place::open(&parent)?;
        run.extent = Extent::OneGroup(Some(group));
        if let Err(error) = list(&root) {
            complain(&format!(
                "older backups are kept, because they may belong to backups of all groups: {error:#}"
            ));
            return Ok(());
        }
    }
    let sets = read_sets(&root)?;
    ensure!(!is_overtaken(&sets, &run), Overtaken);
    if let Some(name) = unfinished(&sets).filter(|name| *name != run.name && run.extent == Extent::Complete) {
        complain(&format!("older backups are kept, because the newer {name} is not complete"));
    }
    for (name, subdirectory) in outdated(&sets, &run) {
        match root.delete(&path_of(subdirectory, name)) {
            Err(error) if is_gone(&error) => {}
            other => other?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_this_module_are_recognised() {
        assert!(is_name(&new_name()));
        for other in [
            "quorate-20261220T073000Z.snap.part",
            "quorate-20261220.snap",
            "quorate-20261220T073000Z-before-the-move.snap",
            "quorate-2026122007300000.snap",
            "quorate-2026122é073000Z.snap",
            "backup.snap",
            "",
        ] {
            assert!(!is_name(other), "{other}");
        }
    }
}
