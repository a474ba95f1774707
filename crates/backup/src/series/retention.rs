//! Which files `--keep` deletes. The files with one name are a *set*, which is complete if it has all groups.
//! Once a complete set exists, one always does.
//!
//! Runs overlap without a lock, and can die at any point. So a run can see a set as incomplete and delete one
//! of its files, while another run has just completed that set. Two rules keep anyone from relying on such a
//! set:
//!
//! - A run deletes incomplete sets only if they are older than its own, and it looks only after it has
//!   written.
//! - Complete sets are deleted only if the newest set is complete. By the first rule, no run has seen that
//!   set as an older, incomplete one.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use quorate_keyspace::Placement;

/// The directory of the series itself, or that of this group inside it.
pub(super) type Subdirectory = Option<u8>;
/// The files of each set, by the set's name. Names sort by time.
pub(super) type Sets = BTreeMap<String, BTreeMap<Subdirectory, Content>>;

/// What the beginning of a file shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Group(Placement),
    /// The file is damaged, or has a newer format.
    Unknown,
    /// The file may not be read, or the store has failed.
    Unreadable,
}

/// What a run has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    Complete,
    /// Some groups have failed.
    Partial,
    /// The user has asked for one group. Such a run deletes only in the subdirectory of its file.
    OneGroup(Subdirectory),
}

/// One execution of `quorate backup --keep`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run<'a> {
    pub(crate) name: &'a str,
    pub(crate) extent: Extent,
    pub(crate) keep: usize,
}

fn placement(content: Option<&Content>) -> Option<Placement> {
    if let Some(Content::Group(placement)) = content { Some(*placement) } else { None }
}

/// Each file can name further groups, because only the parent and the child know of a split.
fn is_complete(files: &BTreeMap<Subdirectory, Content>) -> bool {
    let of_group = |group| placement(files.get(&Some(group))).filter(|it| it.group() == group);
    let plain = placement(files.get(&None)).filter(|it| it.began_alone());
    let Some(first) = plain.or(of_group(1).filter(|it| !it.began_alone() || it.groups() == 1)) else {
        return false;
    };
    let mut sharding = first.sharding();
    let mut group = 1;
    while group < sharding.groups() {
        group += 1;
        let Some(next) = of_group(group).filter(|it| it.sharding().agrees_with(sharding)) else {
            return false;
        };
        sharding = sharding.or_later(next.sharding());
    }
    true
}

/// The name of the newest set, unless that set is complete.
pub(super) fn unfinished(sets: &Sets) -> Option<&str> {
    sets.last_key_value().filter(|(_, files)| !is_complete(files)).map(|(name, _)| name.as_str())
}

/// Whether an overlapping run has deleted a file of this complete run, and has left no complete set in its
/// place.
pub(super) fn is_overtaken(sets: &Sets, run: &Run<'_>) -> bool {
    let may_be_complete = |files: &BTreeMap<Subdirectory, Content>| {
        is_complete(files) || files.values().any(|it| placement(Some(it)).is_none())
    };
    run.extent == Extent::Complete
        && !sets.range(run.name.to_owned()..).any(|(_, files)| may_be_complete(files))
}

/// The files to delete. The run's own set always stays, even if the clock was set back.
pub(super) fn outdated<'a>(sets: &'a Sets, run: &Run<'_>) -> Vec<(&'a str, Subdirectory)> {
    let is_known_complete = |name: &str| name == run.name && run.extent == Extent::Complete;
    // The set of a failed run looks complete if only the reading back has failed.
    let is_safe = run.extent != Extent::Partial && unfinished(sets).is_none_or(is_known_complete);
    let mut newer_sets = 0;
    let mut newer_files: Vec<(Subdirectory, Option<u8>)> = Vec::new();
    let mut outdated = Vec::new();
    for (name, files) in sets.iter().rev() {
        let is_complete = is_complete(files);
        let has = |content: Content| files.values().any(|it| *it == content);
        for (subdirectory, content) in files {
            let group = placement(Some(content)).map(Placement::group);
            let is_successor = |newer: &&(Subdirectory, Option<u8>)| {
                newer.0 == *subdirectory && (group.is_none() || newer.1 == group)
            };
            let has_successors = newer_files.iter().filter(is_successor).count() >= run.keep;
            let is_outdated = match run.extent {
                _ if name == run.name || has(Content::Unreadable) => false,
                Extent::OneGroup(own) if own != *subdirectory => false,
                _ if is_safe && newer_sets >= run.keep => true,
                _ if is_complete || name.as_str() > run.name => false,
                // A set with an unknown file may be complete.
                Extent::Complete | Extent::Partial | Extent::OneGroup(_) => {
                    has_successors && (is_safe || !has(Content::Unknown))
                }
            };
            outdated.extend(is_outdated.then_some((name.as_str(), *subdirectory)));
            newer_files.push((*subdirectory, group));
        }
        newer_sets += usize::from(is_complete);
    }
    outdated
}
