//! Backups and archives of several groups. Each has its folder `group-N` in the place that the user names, or beside the file.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use quorate_basis::groups::{file_of, folder_of};
use quorate_keyspace::Placement;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_replica::Machine;

use crate::s3::Location;

/// The folder of this group in a folder or a bucket.
pub fn place_of(group: u8, place: &str) -> String {
    format!("{}/{}", place.trim_end_matches('/'), folder_of(group))
}

/// The same, which is created if the place exists.
pub(crate) fn create_place_of(group: u8, place: &str) -> anyhow::Result<String> {
    let own = place_of(group, place);
    if !Location::is_meant(place) && Path::new(place).is_dir() {
        create(Path::new(&own))?;
    }
    Ok(own)
}

/// The path for this group's part of a file. Its folder is created.
pub fn create_file_of(group: u8, file: &Path) -> anyhow::Result<PathBuf> {
    let own = file_of(group, file);
    own.parent().map(create).transpose()?;
    Ok(own)
}

fn create(folder: &Path) -> anyhow::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.with_context(|| folder.display().to_string()),
    }
}

/// The number of groups that have their part of this backup or archive on this machine; 1 if it is that of one group. The last ones may be
/// missing, so [`check`] must follow.
pub fn count_in(path: &Path) -> u8 {
    let is_there = |group: &u8| {
        if path.exists() { path.join(folder_of(*group)).is_dir() } else { file_of(*group, path).is_file() }
    };
    // A folder with only the first one is incomplete.
    (1..=GROUPS_MAX).rfind(is_there).map_or(1, |last| last.max(2))
}

/// Fails unless this is the state of this group, with this number of groups.
pub fn check(machine: &Machine, (group, groups): (u8, u8)) -> anyhow::Result<()> {
    let found = machine.keyspace().placement();
    if Placement::new(group, groups) != Some(found) {
        bail!(
            "it is the state of {found}, not of group {group} of {groups}: a group is missing, or --groups is wrong"
        );
    }
    Ok(())
}
