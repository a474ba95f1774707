//! Backups and archives of a sharded cluster. Each group has a directory `group-N`, inside the directory that
//! the user names or beside the named file. If the cluster began with one group, group 1 keeps using the
//! named directory or file itself.
//!
//! The states decide how many groups a backup has, because the files of further groups can be from another
//! time.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_basis::groups::{directory_of, file_of};
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_keyspace::{Placement, Sharding};
use quorate_replica::Machine;

use crate::archive::{end_s, is_archive, time_of};
use crate::head::placement_at;
use crate::s3::Location;

/// The most seconds by which the ends of two groups' archives may differ. An archiver stores something for
/// each group at least once a minute.
const ENDS_APART_S_MAX: i64 = 3 * 60;

/// The directory of this group in a directory or a bucket.
pub fn place_of(group: u8, place: &str) -> String {
    format!("{}/{}", place.trim_end_matches('/'), directory_of(group))
}

/// The directory of this group, which is created if `place` is an existing local directory.
pub(crate) fn create_place_of(group: u8, place: &str) -> anyhow::Result<String> {
    let own = place_of(group, place);
    if !Location::is_meant(place) && Path::new(place).is_dir() {
        create(Path::new(&own))?;
    }
    Ok(own)
}

/// The path of this group's share of a backup file. The directory of the group is created.
pub fn create_file_of(group: u8, file: &Path) -> anyhow::Result<PathBuf> {
    let own = file_of(group, file);
    own.parent().map(create).transpose()?;
    Ok(own)
}

fn create(directory: &Path) -> anyhow::Result<()> {
    match DirBuilder::new().mode(0o700).create(directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.with_context(|| directory.display().to_string()),
    }
}

/// The number of groups for which this backup or archive has files; 1 without sharding. If
/// the files of the last groups are missing, the result is too low, so the caller must also call [`narrow`].
pub fn count_in(path: &Path) -> u8 {
    let address = path.to_str().filter(|text| Location::is_meant(text) && !text.ends_with(".snap"));
    let in_bucket =
        address.map(|text| Location::open(text).and_then(|it| it.list("group-")).unwrap_or_default());
    let is_there = |group: &u8| {
        if let Some(names) = &in_bucket {
            let directory = directory_of(*group);
            return names.iter().any(|name| Path::new(name).starts_with(&directory));
        }
        if path.exists() { path.join(directory_of(*group)).is_dir() } else { file_of(*group, path).is_file() }
    };
    // A directory with only `group-1` is an incomplete backup of at least two groups.
    (1..=GROUPS_MAX).rfind(is_there).map_or(1, |last| last.max(2))
}

/// The file with this group's share of a backup.
pub fn file_in(sharding: Sharding, group: u8, file: &Path) -> PathBuf {
    if sharding.founding_groups() == 1 && group == 1 { file.to_owned() } else { file_of(group, file) }
}

/// The latest sharding in the files of a backup. `None` if the file of group 1 cannot be read, or if `file`
/// is that of a single group.
pub fn sharding_in(file: &Path) -> Option<Sharding> {
    let first = match placement_at(file) {
        Ok(plain) => plain.filter(|it| it.began_alone()),
        Err(_) if file.exists() => None,
        Err(_) => placement_in(&file_of(1, file)).filter(|it| it.group() == 1 && !it.began_alone()),
    };
    first.map(|it| if it.groups() == 1 { it.sharding() } else { later_sharding_in(it.sharding(), file) })
}

/// The file of a backup whose group is accepted by `has_keys`. A parent comes before its children, whose
/// files can be from another time. If no file fits, the result is `file` itself.
pub fn file_with(file: &Path, has_keys: impl Fn(Placement) -> bool) -> PathBuf {
    let mut all = [file.to_owned()].into_iter().chain((1..=GROUPS_MAX).map(|group| file_of(group, file)));
    all.find(|path| placement_in(path).is_some_and(&has_keys)).unwrap_or_else(|| file.to_owned())
}

/// Like [`sharding_in`], for a backup of a cluster that has at least this sharding.
pub fn later_sharding_in(sharding: Sharding, file: &Path) -> Sharding {
    (1..=GROUPS_MAX).fold(sharding, |known, group| {
        let found = (group <= known.groups()).then(|| placement_in(&file_in(known, group, file))).flatten();
        found
            .map(Placement::sharding)
            .filter(|it| it.agrees_with(known))
            .map_or(known, |it| it.or_later(known))
    })
}

fn placement_in(file: &Path) -> Option<Placement> {
    placement_at(file).ok()?
}

/// Makes this the state of the `expected` group and number of groups, by applying the splits that it lacks.
/// Returns whether it has lacked one. A restored server ends a split that is under way by itself.
pub fn narrow(machine: &mut Machine, expected: (u8, u8)) -> anyhow::Result<bool> {
    let wanted = check_placement(machine.keyspace().placement(), expected)?;
    let has_lacked = !wanted.contains(machine.keyspace().placement());
    machine.narrow_to(wanted).map_err(anyhow::Error::msg)?;
    Ok(has_lacked)
}

/// Fails unless this placement becomes that of the `expected` group and number of groups, which it returns.
pub(crate) fn check_placement(found: Placement, (group, groups): (u8, u8)) -> anyhow::Result<Placement> {
    let grown =
        found.sharding().grown_to(groups).filter(|it| it.groups() == groups && found.group() == group);
    grown.and_then(|it| it.placement(group)).with_context(|| format!(
"it is the state of {found}, not of group {group} of {groups}: a group is missing, or --groups is wrong"))
}

/// The directory with the archive of this group.
pub fn archive_of(group: u8, place: &str) -> String {
    if group == 1 && is_archive(place) { place.to_owned() } else { place_of(group, place) }
}

/// Describes which groups' archives end long before the archive of another group, and until when all groups
/// can be restored together. `None` if all archives end at about the same time, or if `place` is not an
/// archive.
pub fn gap_between(place: &str, groups: u8) -> anyhow::Result<Option<String>> {
    let mut ends = Vec::new();
    for group in 1..=groups {
        ends.extend(end_s(&archive_of(group, place))?.map(|end_s| (end_s, group)));
    }
    let (Some(&(first_s, _)), Some(&(last_s, newest))) = (ends.iter().min(), ends.iter().max()) else {
        return Ok(None);
    };
    let time = |time_s: i64| time_of(time_s.unsigned_abs().saturating_mul(1_000));
    let early = ends.iter().filter(|(end_s, _)| last_s - end_s > ENDS_APART_S_MAX);
    let early: Vec<String> = early
        .map(|(end_s, group)| {
            format!(
                "group {group} ends at {}, {} minutes before group {newest}",
                time(*end_s),
                (last_s - end_s) / 60
            )
        })
        .collect();
    Ok((!early.is_empty()).then(|| {
        format!(
            "gap between the groups: {}. No point in time after {} can be restored in all groups",
            early.join("; "),
            time(first_s)
        )
    }))
}

/// Whether this directory or bucket has an archive, of one group or of several.
pub fn has_archive(place: &str) -> bool {
    !place.ends_with(".snap") && (is_archive(place) || is_archive(&place_of(1, place)))
}
