//! Builds the state at a point in time: loads the preceding snapshot, and applies the log since that
//! snapshot.

use std::sync::mpsc::sync_channel;
use std::thread;

use anyhow::{Context as _, anyhow, bail};
use quorate_basis::progress::Progress;
use quorate_raft::{Entry, Index, Payload};
use quorate_replica::Machine;
use quorate_replica::machine::entry::{self, EntryPayload, Item};
use quorate_replica::machine::{ApplyObserver, NoObserver};
use quorate_storage::{ClusterId, SnapshotFile, WritePlace};

use super::filter::Filter;
use super::log_reader::{LogReader, Piece};
use super::name::{LogName, SnapshotName};
use super::part::Part;
use super::{Archive, Contents, time_of, ttls};
use crate::{Target, backup_file, complain};

/// The point in time to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointInTime {
    /// The state after all entries up to this replicated time in milliseconds.
    At(u64),
    /// The state before this write.
    Before(WritePlace),
    /// The end of the archive.
    Latest,
}

/// Observes each entry of a replay before and after the entry is applied.
pub trait Watcher: ApplyObserver {
    /// Called before the entry is applied.
    fn begins(&mut self, _entry: &Entry, _before: &Machine) {}
    /// Called after the entry is applied.
    fn ended(&mut self, _entry: &Entry, _after: &Machine) {}
    /// Whether the replay should continue.
    fn goes_on(&self) -> bool {
        true
    }
}

/// A state that was built from an archive, and to which later entries can be applied.
pub struct Replay<'a> {
    place: &'a Archive,
    contents: Contents,
    /// The state that the replay has reached.
    pub machine: Machine,
    /// Every write that was acknowledged before this time is in the parts that were read.
    until_ms: u64,
    /// The replay ends with the split that creates this group, whose keys are removed afterwards.
    pub(super) heir: Option<u8>,
}

impl<'a> Replay<'a> {
    /// Begins with the newest snapshot that is not later than `point`. Fails if the archive begins later.
    pub fn begin(place: &'a Archive, point: PointInTime) -> anyhow::Result<Self> {
        let replay = Self::near(place, point)?;
        if !replay.is_before(point) {
            bail!("{place} begins at {}: choose a later point in time", describe(&replay.machine));
        }
        Ok(replay)
    }

    /// Begins with the newest snapshot that is not later than `point`, or at the beginning of the archive if
    /// that is later.
    pub(crate) fn near(place: &'a Archive, point: PointInTime) -> anyhow::Result<Self> {
        let contents = Contents::of(&place.place)?;
        if contents.is_empty() {
            bail!("{place} is not an archive: `quorate backup --continuous --to {place}` makes one");
        }
        let is_before = |snapshot: &&SnapshotName| match point {
            PointInTime::At(ms) => u64::try_from(snapshot.taken_s).is_ok_and(|taken_s| taken_s * 1_000 <= ms),
            PointInTime::Before(place) => snapshot.index.0 < place.index.0,
            PointInTime::Latest => true,
        };
        let mut damage = None;
        for snapshot in contents.snapshots.iter().rev().filter(is_before) {
            let machine = match load(place, snapshot) {
                Ok(machine) => machine,
                // An older snapshot works too, with more of the log.
                Err(error) => {
                    damage.get_or_insert(error);
                    continue;
                }
            };
            let until_ms = machine.now_ms();
            let replay = Self { place, contents: contents.clone(), machine, until_ms, heir: None };
            // The state in a snapshot is a little older than the time in the snapshot's name, unless the
            // clocks differ.
            if replay.is_before(point) {
                complain_of(damage);
                return Ok(replay);
            }
        }
        match (Self::oldest(place), damage) {
            (Err(_), Some(damage)) => Err(damage),
            (oldest, damage) => {
                complain_of(damage);
                oldest
            }
        }
    }

    pub(super) fn is_before(&self, point: PointInTime) -> bool {
        match point {
            PointInTime::At(ms) => self.machine.now_ms() <= ms,
            PointInTime::Before(place) => self.machine.applied().0 < place.index.0,
            PointInTime::Latest => true,
        }
    }

    /// Begins at the start of the archive. That is the empty state if the archive has the log from its first
    /// entry.
    pub(crate) fn oldest(place: &'a Archive) -> anyhow::Result<Self> {
        let contents = Contents::of(&place.place)?;
        let machine = match contents.logs.first().filter(|log| log.after == Index::ZERO) {
            Some(first) => {
                // If the first part is damaged, take the cluster id from the last part.
                let cluster = cluster_of(place, first).or_else(|error| {
                    contents.logs.last().and_then(|last| cluster_of(place, last).ok()).ok_or(error)
                });
                Machine::new(cluster?)
            }
            None => {
                let first = contents.snapshots.first();
                load(place, first.context("it has no snapshot yet: wait until there is one")?)?
            }
        };
        let until_ms = machine.now_ms();
        Ok(Self { place, contents, machine, until_ms, heir: None })
    }

    /// Begins with this state, which comes from another archive.
    pub(super) fn of(place: &'a Archive, machine: Machine) -> anyhow::Result<Self> {
        Ok(Self {
            place,
            contents: Contents::of(&place.place)?,
            until_ms: machine.now_ms(),
            machine,
            heir: None,
        })
    }

    /// Whether this is the archive of a parent, and the later writes to the wanted keys are in that of its
    /// child.
    pub fn has_reached_heir(&self) -> bool {
        self.heir.is_some_and(|child| self.machine.keyspace().placement().groups() >= child)
    }

    /// Every write that was acknowledged before this replicated time was read.
    pub(crate) fn until_ms(&self) -> u64 {
        self.until_ms
    }

    /// The archive that is read.
    pub fn archive(&self) -> &'a Archive {
        self.place
    }

    /// Continues with the next snapshot, after a missing or damaged part of the log. Returns whether there is
    /// such a snapshot.
    pub(crate) fn skip_gap(&mut self) -> anyhow::Result<bool> {
        let applied = self.machine.applied();
        let next = self.contents.snapshots.iter().find(|snapshot| snapshot.index > applied);
        let Some(next) = next else { return Ok(false) };
        self.machine = load(self.place, next)?;
        self.until_ms = self.machine.now_ms();
        Ok(true)
    }

    /// Applies the log up to `point`. Returns the first entry that was not applied, if there is one.
    pub fn go_to(&mut self, point: PointInTime, watcher: &mut impl Watcher) -> anyhow::Result<Option<Entry>> {
        let step = format!("applying the log in {}", self.place);
        let mut progress = Progress::new(step.clone(), &complain);
        let logs = self.next_logs();
        let place = self.place;
        let later = thread::scope(|scope| {
            // While a part of the log is applied, another thread reads the next part.
            let (ahead, parts) = sync_channel(0);
            let names = &logs;
            scope.spawn(move || names.iter().all(|log| ahead.send(read(place, log)).is_ok()));
            for (done, (log, part)) in logs.iter().zip(parts).enumerate() {
                progress.step(&step, Some((done as u64, logs.len() as u64)));
                let (part, entries) = part.map_err(|error| {
                    anyhow!("{error:#}. The latest point in time before it is {}", describe(&self.machine))
                })?;
                let later = self.apply(&part, entries, point, watcher).with_context(|| log.name.clone())?;
                if later.is_some() {
                    return Ok(later);
                }
            }
            anyhow::Ok(None)
        })?;
        if later.is_some() {
            return Ok(later);
        }
        let is_there = match point {
            PointInTime::At(ms) => ms <= self.until_ms,
            PointInTime::Before(_) => false,
            PointInTime::Latest => self.gap().is_none(),
        };
        if is_there { Ok(None) } else { Err(self.too_late()) }
    }

    /// Continues with entries that are not in the archive yet, if the servers still have them.
    pub fn go_on(
        &mut self,
        target: &Target,
        point: PointInTime,
        watcher: &mut impl Watcher,
    ) -> anyhow::Result<Option<Entry>> {
        let mut reader = LogReader::new(&target.access, target.timeout);
        loop {
            let after = self.machine.applied_position();
            // The second argument tells the server up to which time the log is archived. Pass 0, because
            // these entries are not written to the archive.
            let piece = reader.read(after, 0)?;
            let (Piece::Entries { cluster, .. } | Piece::Gone { cluster, .. }) = piece;
            let archived = self.machine.cluster();
            if cluster != archived {
                bail!("{} is the archive of cluster {archived}, and this is cluster {cluster}", self.place);
            }
            let part = match piece {
                Piece::Entries { last, until_ms, digest, entries, .. } => {
                    Part { cluster, after, last, until_ms, digest, entries }
                }
                Piece::Gone { .. } => bail!("the servers have no entries after {after} any more"),
            };
            let is_complete = part.digest.is_some();
            if let Some(later) = self.apply(&part, part.parse_entries()?, point, watcher)? {
                return Ok(Some(later));
            }
            if is_complete {
                let is_there = matches!(point, PointInTime::At(ms) if ms <= self.until_ms);
                return if is_there { Ok(None) } else { Err(self.too_late()) };
            }
        }
    }

    /// Applies entries up to `point`. Returns the first entry that was not applied, if there is one.
    fn apply(
        &mut self,
        part: &Part,
        entries: Vec<Entry>,
        point: PointInTime,
        watcher: &mut impl Watcher,
    ) -> anyhow::Result<Option<Entry>> {
        if part.cluster != self.machine.cluster() {
            let (cluster, before) = (part.cluster, self.machine.cluster());
            bail!("it is of cluster {cluster}, and the state before it of cluster {before}");
        }
        let applied = self.machine.applied();
        if part.after.index > applied {
            bail!("it begins after {}, and the state before it ends at {applied}", part.after);
        }
        for entry in entries.into_iter().filter(|entry| entry.position.index > applied) {
            if !watcher.goes_on() || self.has_reached_heir() {
                return Ok(Some(entry));
            }
            match point {
                PointInTime::At(ms) if stamp_ms(&entry).is_some_and(|stamp_ms| stamp_ms > ms) => {
                    return Ok(Some(entry));
                }
                PointInTime::Before(place) if entry.position.index == place.index => {
                    let before = Entry { position: entry.position, payload: until(&entry.payload, place) };
                    self.apply_entry(&before, watcher)?;
                    return Ok(Some(entry));
                }
                PointInTime::At(_) | PointInTime::Before(_) | PointInTime::Latest => {
                    self.apply_entry(&entry, watcher)?;
                }
            }
        }
        let is_same = part.digest.is_none_or(|digest| digest == self.machine.digest());
        if !is_same && self.machine.applied_position() == part.last {
            bail!("the state at its end is not the one that the cluster had");
        }
        // A server sends the digest only if it has no later entries. So a part without a digest is complete
        // only up to the time of its last entry.
        let until_ms = if part.digest.is_some() { part.until_ms } else { self.machine.now_ms() };
        self.until_ms = self.until_ms.max(until_ms);
        Ok(None)
    }

    /// The parts to apply next, up to the first gap in the log: those with unapplied entries, and empty
    /// parts, which only advance the time.
    fn next_logs(&self) -> Vec<LogName> {
        let (mut applied, mut next) = (self.machine.applied(), Vec::new());
        let is_new =
            |log: &LogName, applied| log.last > applied || log.last == applied && log.after == applied;
        for log in &self.contents.logs {
            if is_new(log, applied) {
                if log.after > applied {
                    break;
                }
                applied = log.last;
                next.push(log.clone());
            }
        }
        next
    }

    /// Whether everything in the archive is applied.
    pub fn is_at_end(&self) -> bool {
        self.contents.logs.iter().all(|log| log.last <= self.machine.applied())
    }

    /// The first file after missing entries.
    fn gap(&self) -> Option<&LogName> {
        let applied = self.machine.applied();
        self.contents.logs.iter().find(|log| log.after > applied)
    }

    fn too_late(&self) -> anyhow::Error {
        let applied = self.machine.applied();
        let state = describe(&self.machine);
        match self.gap() {
            Some(next) => anyhow!(
                "{}: the entries after {applied} up to {} are missing. The latest point in time before the \
                 gap is {state}. The name of the last missing file ends in -{:012}.log, and {} follows it",
                self.place,
                next.after,
                next.after.0,
                next.name
            ),
            None => {
                anyhow!(
                    "{} ends at {}. The latest point in time is {state}",
                    self.place,
                    time_of(self.until_ms)
                )
            }
        }
    }

    fn apply_entry(&mut self, entry: &Entry, watcher: &mut impl Watcher) -> anyhow::Result<()> {
        watcher.begins(entry, &self.machine);
        let applied = self.machine.apply(entry, watcher);
        drop(self.machine.take_discarded());
        applied.map_err(|error| {
            anyhow!("entry {}: {}; a newer version of Quorate may read it", error.position, error.why)
        })?;
        watcher.ended(entry, &self.machine);
        Ok(())
    }

    /// Returns the state for a new cluster. Each TTL is extended, so that a key has as much time left as it
    /// had at the restored point in time.
    pub fn finish(self, now_ms: u64) -> anyhow::Result<Machine> {
        ttls::extend_to(self.into_state()?, now_ms)
    }

    /// Returns the state with the keys of the wanted group, and with their original deadlines.
    pub fn into_state(mut self) -> anyhow::Result<Machine> {
        if self.machine.now_ms() == 0 {
            bail!("there was no cluster yet at that time: choose a later point in time");
        }
        // A parent refuses commands for the keys of its child, even while it still has them.
        let own = self.machine.keyspace().placement();
        let wanted = self.heir.and_then(|child| own.sharding().placement(child)).unwrap_or(own);
        self.machine.narrow_to(wanted).map_err(anyhow::Error::msg)?;
        Ok(self.machine)
    }
}

/// Reads and applies the whole archive, and describes which points in time can be restored. Also returns the
/// latest state.
pub fn verify(place: &Archive) -> anyhow::Result<(String, Replay<'_>)> {
    let mut replay = Replay::oldest(place)?;
    let (mut text, mut is_intact) = (String::new(), true);
    for snapshot in &replay.contents.snapshots {
        if let Err(error) = check(place, snapshot) {
            is_intact = false;
            text.push_str(&format!("{error:#}\n"));
        }
    }
    loop {
        let from = describe(&replay.machine);
        let ended = replay.go_to(PointInTime::Latest, &mut NoObserver);
        let to = describe(&replay.machine);
        let points = if from == to { to } else { format!("every point in time from {from}, to {to}") };
        text.push_str(&format!("{place}: {points} can be restored\n"));
        if let Err(error) = &ended {
            // A gap does not count as damage, and was reported when it arose. Any other error means that a
            // file cannot be applied.
            let applied = replay.machine.applied();
            is_intact &= replay.gap().is_some()
                && !replay.contents.logs.iter().any(|log| log.after <= applied && log.last > applied);
            text.push_str(&format!("{error:#}\n"));
        }
        match replay.skip_gap() {
            Ok(true) => {}
            Ok(false) if is_intact && ended.is_ok() => return Ok((text, replay)),
            Ok(false) => bail!("{}", text.trim_end()),
            Err(error) => bail!("{text}{error:#}"),
        }
    }
}

/// Like [`verify`], for the newest snapshot and the log after it. Unlike a restore, it does not fall back on
/// an older snapshot.
pub(crate) fn verify_latest(place: &Archive) -> anyhow::Result<(String, Replay<'_>)> {
    let mut replay = match Contents::of(&place.place)?.snapshots.last() {
        Some(newest) => Replay::of(place, load(place, newest)?)?,
        None => Replay::oldest(place)?,
    };
    replay.go_to(PointInTime::Latest, &mut NoObserver)?;
    Ok((format!("{place}: {} can be restored\n", describe(&replay.machine)), replay))
}

/// Reads every byte of a snapshot.
fn check(place: &Archive, snapshot: &SnapshotName) -> anyhow::Result<()> {
    let path = place.place.path(&snapshot.name);
    let mut progress = Progress::new(format!("verifying {}", path.display()), &complain);
    let checked = open(place, snapshot)?.verify(&mut |done, all| progress.at(done, all));
    checked.map_err(backup_file::describe_damage).with_context(|| shown(place, snapshot))?;
    Ok(())
}

fn load(place: &Archive, snapshot: &SnapshotName) -> anyhow::Result<Machine> {
    let path = place.place.path(&snapshot.name);
    let mut progress = Progress::new(format!("reading {}", path.display()), &complain);
    backup_file::load(&open(place, snapshot)?, &mut progress).with_context(|| shown(place, snapshot))
}

pub(crate) fn open(place: &Archive, snapshot: &SnapshotName) -> anyhow::Result<SnapshotFile> {
    let path = place.place.path(&snapshot.name);
    let opened = match &place.decrypt {
        None => backup_file::open(&path),
        Some(decrypt) => backup_file::temporary(|directory| {
            let (encrypted, decrypted) = (directory.join("encrypted"), directory.join("decrypted"));
            std::fs::write(&encrypted, place.place.read(&snapshot.name)?)?;
            decrypt.run_on_file(&encrypted, &decrypted)?;
            backup_file::open(&decrypted)
        }),
    };
    opened.with_context(|| shown(place, snapshot))
}

/// Names a snapshot that cannot be read, with a hint, because an encrypted snapshot looks damaged.
fn shown(place: &Archive, snapshot: &SnapshotName) -> String {
    let path = place.place.path(&snapshot.name);
    match &place.decrypt {
        None => {
            format!("{} (if it is encrypted, --decrypt names the command that decrypts it)", path.display())
        }
        Some(Filter(command)) => format!("{} after `{command}`", path.display()),
    }
}

fn complain_of(damage: Option<anyhow::Error>) {
    if let Some(damage) = damage {
        complain(&format!("{damage:#}; an older state and the log are used"));
    }
}

fn cluster_of(place: &Archive, log: &LogName) -> anyhow::Result<ClusterId> {
    let part = Part::head(&place.place.read(&log.name)?);
    Ok(part.with_context(|| place.place.path(&log.name).display().to_string())?.cluster)
}

pub(super) fn read(place: &Archive, log: &LogName) -> anyhow::Result<(Part, Vec<Entry>)> {
    let file = place.place.read(&log.name)?;
    let part = Part::decode(&file, place.decrypt.as_ref()).and_then(|part| {
        let entries = part.parse_entries()?;
        Ok((part, entries))
    });
    part.with_context(|| place.place.path(&log.name).display().to_string())
}

/// Describes the time and the last entry of a state.
pub fn describe(machine: &Machine) -> String {
    if machine.now_ms() == 0 {
        return "the beginning of the cluster".to_owned();
    }
    format!("{}, at entry {}", time_of(machine.now_ms()), machine.applied())
}

/// The replicated time of an entry.
pub(crate) fn stamp_ms(entry: &Entry) -> Option<u64> {
    let Payload::Data(payload) = &entry.payload else { return None };
    Some(entry::batch_head(payload)?.0)
}

/// The payload, cut off before the write at `place`.
fn until(payload: &Payload, place: WritePlace) -> Payload {
    let Payload::Data(data) = payload else { return payload.clone() };
    let Ok(EntryPayload::Batch { items, .. }) = entry::parse(data) else { return payload.clone() };
    let writes = items.iter().map(|item| match item {
        Item::Bundle(bundle) => bundle.writes.len() as u32,
        Item::OpenGateway { .. } | Item::Evict(_) | Item::Check => 0,
    });
    let skipped = (place.ordinal..=writes.sum()).map(|ordinal| WritePlace { ordinal, ..place });
    Payload::Data(entry::without(data, skipped))
}

impl Watcher for NoObserver {}
