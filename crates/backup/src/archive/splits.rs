//! The archives of all groups of a cluster, across their splits.
//!
//! The archive of a child begins with the entry in which it takes over. The state before that entry is in the
//! archive of its parent, and so are the child's keys at any earlier time.

use std::cell::OnceCell;

use anyhow::{Context as _, anyhow, ensure};
use quorate_keyspace::Sharding;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_raft::{Entry, Index, Payload};
use quorate_replica::Machine;
use quorate_replica::machine::entry::{self, EntryPayload};
use quorate_replica::machine::{ApplyObserver, NoObserver};
use quorate_storage::WritePlace;

use super::replay::{self, PointInTime, Replay, Watcher};
use super::{Archive, Contents, is_archive};
use crate::complain;
use crate::groups::{archive_of, place_of};

/// The archives in one directory or bucket.
pub struct Archives<'a> {
    place: &'a str,
    decrypt: Option<&'a String>,
    /// There may be directories of groups. If not, `place` is the only archive.
    has_groups: bool,
    opened: [OnceCell<Archive>; GROUPS_MAX as usize],
    sharding: OnceCell<Option<Sharding>>,
}

/// Ends a replay before the entry with this index.
struct Until {
    index: Index,
    applied: Index,
}

impl ApplyObserver for Until {}

impl Watcher for Until {
    fn ended(&mut self, _: &Entry, after: &Machine) {
        self.applied = after.applied();
    }

    fn goes_on(&self) -> bool {
        self.applied.next() < self.index
    }
}

fn before(index: Index) -> PointInTime {
    PointInTime::Before(WritePlace { index, ordinal: 1 })
}

impl<'a> Archives<'a> {
    /// `decrypt` is the command that decrypts the files.
    pub fn new(place: &'a str, decrypt: Option<&'a String>, has_groups: bool) -> Self {
        Self { place, decrypt, has_groups, opened: Default::default(), sharding: OnceCell::new() }
    }

    fn open(&self, group: u8) -> anyhow::Result<&Archive> {
        let cell = &self.opened[usize::from(group - 1)];
        if let Some(archive) = cell.get() {
            return Ok(archive);
        }
        let place = if group == 1 && !self.has_groups {
            self.place.to_owned()
        } else {
            archive_of(group, self.place)
        };
        let archive = Archive::open(&place, self.decrypt)?;
        Ok(cell.get_or_init(|| archive))
    }

    fn parent_of(&self, group: u8) -> Option<u8> {
        let of_first = || {
            let first = Replay::near(self.open(1).ok()?, PointInTime::Latest).ok()?.machine;
            first.limits().map(|_| first.keyspace().placement().sharding())
        };
        Some(group)
            .filter(|group| *group > 1)
            .and_then(|group| self.sharding.get_or_init(of_first).as_ref()?.parent_of(group))
    }

    /// Begins a replay that has the keys of this group, and is not later than `point`. If that is the replay
    /// of an ancestor, the second result says why the group's own archive cannot be used.
    pub fn begin(
        &self,
        group: u8,
        point: PointInTime,
    ) -> anyhow::Result<(Replay<'_>, Option<anyhow::Error>)> {
        let why = match self.begin_own(group, point) {
            Ok(replay) => return Ok((replay, None)),
            Err(why) => why,
        };
        // The indexes of a child continue those of its parent, so a position before the split is the
        // parent's.
        let Some(parent) = self.parent_of(group) else { return Err(why) };
        let inherited = self.begin(parent, point).and_then(|(mut replay, _)| {
            while replay.heir.is_none() && replay.machine.keyspace().placement().groups() >= group {
                let earlier = before(replay.machine.applied());
                drop(replay);
                replay = self.begin_own(parent, earlier)?;
            }
            replay.heir.get_or_insert(group);
            Ok(replay)
        });
        match inherited {
            Ok(replay) => Ok((replay, Some(why))),
            Err(_) => Err(why),
        }
    }

    /// Begins a replay of the group's own archive at or before `from_ms`, or else as early as possible. The
    /// first snapshot of a child can be later than its first writes, so such a replay begins at the takeover.
    pub(crate) fn begin_history(&self, group: u8, from_ms: Option<u64>) -> anyhow::Result<Replay<'_>> {
        let archive = self.open(group)?;
        let point = from_ms.map(PointInTime::At);
        if let Some(replay) = point.and_then(|point| Replay::begin(archive, point).ok()) {
            return Ok(replay);
        }
        match self.begin_at_takeover(group, archive) {
            Ok(Some(replay)) => return Ok(replay),
            Ok(None) => {}
            Err(why) => complain(&format!(
                "the writes before the first snapshot in {archive} are not shown, because they need the \
                 archive of its parent: {why:#}"
            )),
        }
        point.map_or_else(|| Replay::oldest(archive), |point| Replay::near(archive, point))
    }

    fn begin_own(&self, group: u8, point: PointInTime) -> anyhow::Result<Replay<'_>> {
        let archive = self.open(group)?;
        Replay::begin(archive, point).or_else(|why| match self.begin_at_takeover(group, archive) {
            Ok(replay) => replay.filter(|replay| replay.is_before(point)).ok_or(why),
            Err(other) => Err(anyhow!("{why:#}. Its beginning needs the archive of its parent: {other:#}")),
        })
    }

    /// Builds the state of a child just after its takeover. `None` if its archive begins with another entry.
    fn begin_at_takeover<'s>(
        &'s self,
        group: u8,
        archive: &'s Archive,
    ) -> anyhow::Result<Option<Replay<'s>>> {
        let logs = Contents::of(&archive.place)?.logs;
        let first = logs
            .iter()
            .find(|log| group > 1 && log.last > log.after)
            .and_then(|log| replay::read(archive, log).ok());
        let Some((part, entries)) = first else { return Ok(None) };
        let Some(first @ Entry { payload: Payload::Data(payload), .. }) = entries.first() else {
            return Ok(None);
        };
        let Ok(EntryPayload::Follow(followed)) = entry::parse(payload) else { return Ok(None) };
        let index = followed.position.index;
        let mut parent = self.begin_own(self.parent_of(group).context("that is missing")?, before(index))?;
        parent.go_to(PointInTime::Latest, &mut Until { index, applied: parent.machine.applied() })?;
        ensure!(parent.machine.applied().next() == index, "that ends before the split");
        let mut child =
            parent.machine.into_child_at(part.cluster, part.after).context("that has no such split")?;
        child
            .apply(first, &mut NoObserver)
            .map_err(|error| anyhow!("entry {}: {}", error.position, error.why))?;
        ensure!(child.following().is_none(), "that has another split");
        Replay::of(archive, child).map(Some)
    }

    /// The sharding that the archives of further groups show at this point in time. The archives of their
    /// parents may end before the splits.
    pub fn later_sharding(&self, known: Sharding, point: PointInTime) -> Sharding {
        let further =
            (known.groups() + 1..=GROUPS_MAX).rev().filter(|group| is_archive(&place_of(*group, self.place)));
        let mut found = further.filter_map(|group| {
            Some(self.begin_own(group, point).ok()?.machine.keyspace().placement().sharding())
        });
        found.find(|it| it.agrees_with(known)).map_or(known, |later| known.or_later(later))
    }
}
