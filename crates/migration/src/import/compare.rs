//! Compares the source with the cluster, key by key, while applications write to the source.
//!
//! A key is first read from the source. It is read from the cluster once the cluster has applied all changes
//! up to that read. A key that has changed in between is compared again later. So only the most recently
//! changed keys remain to be compared while the cutover pauses writes.
//!
//! A *position* is an offset in the source's stream of changes. In names, `old` is the source, and `new` is
//! the cluster.

mod large;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::bail;
use quorate_basis::progress::Progress;
use quorate_resp::Frame;

use super::follow::{Follower, Touched, databases_in};
use super::source::{Questions, Source};
use super::values::{are_equal, has_groups, parts};
use super::writer::{ClusterScan, Writer};
use crate::keys::{self, Name, PIECE_BYTES, Scan, Value};
use large::Large;

/// The most keys, and bytes of values, that are compared at once. Their `DUMP` takes a few milliseconds.
const KEYS_MAX: usize = 1_000;
const BYTES: u64 = 1 << 20;
/// How long the last comparison may take, which runs while writes are paused.
const LAST_MAX: Duration = Duration::from_millis(300);
/// The most rounds of comparing the changed keys. The rounds end earlier if a round takes less than
/// [`LAST_MAX`].
const ROUNDS_MAX: usize = 50;
/// The most milliseconds by which the expiry times of a key may differ. Redis 6.2 does not report expiry
/// times exactly.
const DEADLINE_MS: u64 = 1_000;
/// The most key names in a message.
const NAMES_SHOWN: usize = 5;

/// The state of a comparison between the source and the cluster.
pub(super) struct Comparison<'a> {
    old: Questions,
    writer: &'a Writer,
    /// The average size of the latest values: an estimate for sources that do not report sizes.
    usual_bytes: u64,
    compared: u64,
    /// The number of keys that were different, and became equal when they were copied again.
    pub(super) repaired: u64,
    /// Keys that still differ after they were copied again.
    different: BTreeSet<Name>,
    /// With `--scan`: the streams that have consumer groups. No notification reports what consumers read and
    /// acknowledge, so these keys are always compared again.
    silent: BTreeSet<Name>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(source: &Source, writer: &'a Writer) -> anyhow::Result<Self> {
        let (old, different, silent) = (Questions::open(source)?, BTreeSet::new(), BTreeSet::new());
        Ok(Self { old, writer, usual_bytes: 0, compared: 0, repaired: 0, different, silent })
    }

    /// Compares everything, and returns when few keys are left for [`Self::finish`].
    pub(super) fn begin(&mut self, follower: &mut Follower<'_>) -> anyhow::Result<()> {
        let mut progress = Progress::new("comparing".to_owned(), &|_| {});
        follower.changed = Some(Changed::default());
        loop {
            for database in databases_in(follower.record.databases) {
                self.compare_database(database, follower, &mut progress)?;
            }
            // After `SWAPDB`, keys may have moved into a database that was already compared, so start again.
            if !follower.changed.as_mut().is_some_and(|changed| std::mem::take(&mut changed.is_swapped)) {
                break;
            }
        }
        for _ in 0..ROUNDS_MAX {
            let begun = Instant::now();
            self.finish(follower)?;
            if begun.elapsed() < LAST_MAX {
                return Ok(());
            }
        }
        bail!(
            "too many keys are changing to compare the two sides in a short pause. Try again when there are \
             fewer writes"
        )
    }

    /// Compares the keys that have changed since their last comparison.
    pub(super) fn finish(&mut self, follower: &mut Follower<'_>) -> anyhow::Result<()> {
        let mut changed = follower.changed.as_mut().map(Changed::take).unwrap_or_default();
        changed.extend(std::mem::take(&mut self.silent));
        self.compare(&changed.into_iter().collect::<Vec<_>>(), follower)
    }

    /// Describes the keys that differ. `None` if there are none.
    pub(super) fn differences(&self) -> Option<String> {
        let count = self.different.len();
        let names: Vec<String> = self
            .different
            .iter()
            .take(NAMES_SHOWN)
            .map(|(database, name)| format!("{} (database {database})", name.escape_ascii()))
            .collect();
        let more = if count > names.len() { ", …" } else { "" };
        let keys = if count == 1 { "1 key differs".to_owned() } else { format!("{count} keys differ") };
        (count > 0).then(|| format!("{keys}: {}{more}", names.join(", ")))
    }

    fn compare_database(
        &mut self,
        database: u8,
        follower: &mut Follower<'_>,
        progress: &mut Progress<'_>,
    ) -> anyhow::Result<()> {
        if !self.old.has_database(database)? {
            return Ok(());
        }
        let mut scan = Scan::new(database);
        while let Some(question) = scan.question() {
            let names = scan.names(self.old.ask_all(&question)?)?;
            self.compare(&names, follower)?;
            progress.step(&format!("comparing database {database}: {} keys", self.compared), None);
        }
        // Find the keys that only the cluster has. All other keys were compared above, or have changed since.
        let mut scan = self.writer.scan(database);
        while let Some(names) = only_in_cluster(&mut scan, self.writer, &mut self.old)? {
            self.compare(&names, follower)?;
        }
        Ok(())
    }

    /// Compares keys, and copies again those that differ. Keys can differ because, in some commands, the
    /// cluster rounds numbers differently from the source.
    fn compare(&mut self, names: &[Name], follower: &mut Follower<'_>) -> anyhow::Result<()> {
        for names in names.chunks(KEYS_MAX) {
            follower.keep_sessions()?;
            let mut different = self.different(names, follower)?;
            if !different.is_empty() {
                let count = different.len();
                follower.read_again(different.clone(), (follower.record.to, follower.selected))?;
                different = self.different(&different, follower)?;
                self.repaired += (count - different.len()) as u64;
            }
            for name in names {
                self.different.remove(name);
            }
            self.different.extend(different);
            self.compared += names.len() as u64;
        }
        Ok(())
    }

    /// Returns the keys among `names` that differ. A key that changes during the comparison is not returned,
    /// but compared again later.
    fn different(&mut self, names: &[Name], follower: &mut Follower<'_>) -> anyhow::Result<Vec<Name>> {
        let (mut different, mut some, mut some_bytes) = (Vec::new(), Vec::new(), 0);
        for (name, bytes) in names.iter().zip(self.old.sizes(names)?) {
            let bytes = match bytes {
                Some(bytes) if bytes > BYTES => {
                    if self.is_large_different(name, bytes, follower)? {
                        different.push(name.clone());
                    }
                    continue;
                }
                bytes => bytes.unwrap_or(self.usual_bytes),
            };
            if some_bytes + bytes > BYTES && !some.is_empty() {
                different.extend(self.different_of(&std::mem::take(&mut some), follower)?);
                some_bytes = 0;
            }
            some.push(name.clone());
            some_bytes += bytes;
        }
        if !some.is_empty() {
            different.extend(self.different_of(&some, follower)?);
        }
        Ok(different)
    }

    /// Whether a large value differs. The value is read in parts.
    fn is_large_different(
        &mut self,
        name: &Name,
        bytes: u64,
        follower: &mut Follower<'_>,
    ) -> anyhow::Result<bool> {
        let (begin, end) = follower.read(&mut self.old, &[])?;
        follow_until(end, follower)?;
        let compared = Large::compare(&mut self.old, self.writer, name, bytes)?;
        if follower.events.is_some() && compared.has_groups {
            self.silent.insert(name.clone());
        }
        // The result is valid only if the key has not changed meanwhile.
        let (_, end) = follower.read(&mut self.old, &[])?;
        follow_until(end, follower)?;
        let ahead = follower.ahead.get(name).copied();
        let changed = follower.changed.get_or_insert_default();
        Ok(changed.is_settled(name, begin.offset, ahead) && !compared.is_same)
    }

    /// Returns the keys among `names` that differ. All values are read at once.
    fn different_of(&mut self, names: &[Name], follower: &mut Follower<'_>) -> anyhow::Result<Vec<Name>> {
        let (old, end) = follower.read(&mut self.old, names)?;
        let bytes: usize = old.keys.iter().flatten().map(|value| value.payload.len()).sum();
        self.usual_bytes = (bytes / names.len()) as u64;
        let offsets = follower.offsets(&old);
        follow_until(end, follower)?;
        let is_small =
            |value: &Option<Value>| value.as_ref().is_none_or(|it| it.payload.len() <= PIECE_BYTES);
        let questions =
            keys::read(names.iter().zip(&old.keys).filter(|(_, value)| is_small(value)).map(|it| it.0));
        let new = keys::values(&questions, self.writer.send_elsewhere(&questions)?)?;
        let (mut new, mut different) = (new.into_iter(), Vec::new());
        for ((name, value), offset) in names.iter().zip(&old.keys).zip(offsets) {
            let is_equal = match value {
                Some(value) if value.payload.len() > PIECE_BYTES => self.has(name, value)?,
                value => match new.next() {
                    Some(Ok(new)) => is_same(value.as_ref(), new.as_ref(), old.now_ms),
                    // The cluster's value is too large to read, so it differs from the small value of the
                    // source.
                    Some(Err(_)) | None => false,
                },
            };
            if follower.events.is_some() && value.as_ref().is_some_and(|value| has_groups(&value.payload)) {
                self.silent.insert(name.clone());
            }
            let ahead = follower.ahead.get(name).copied();
            let changed = follower.changed.get_or_insert_default();
            if changed.is_settled(name, offset, ahead) && !is_equal && !self.writer.is_record(name) {
                different.push(name.clone());
            }
        }
        Ok(different)
    }

    /// Whether the cluster has this large value, which is compared in parts.
    fn has(&self, (database, name): &Name, value: &Value) -> anyhow::Result<bool> {
        let Some(parts) = parts(name, &value.payload) else { return Ok(false) };
        self.writer.select(*database)?;
        let due = self.writer.send(&[[&b"PEXPIRETIME"[..], name].to_vec()])?;
        let due_ms =
            if let [Frame::Integer(due_ms)] = due[..] { u64::try_from(due_ms).unwrap_or(0) } else { 0 };
        let mut is_equal = has_same_deadline(value.due_ms, due_ms);
        for (questions, answers) in parts {
            is_equal = is_equal && self.writer.send(&questions)? == answers;
        }
        self.writer.select(self.writer.home())?;
        Ok(is_equal)
    }
}

/// Waits until the cluster has everything up to this position.
fn follow_until(end: u64, follower: &mut Follower<'_>) -> anyhow::Result<()> {
    while follower.position() < end {
        follower.step()?;
    }
    Ok(())
}

/// Continues a scan of the cluster, and returns the keys that the source does not have. `None` at the end.
pub(super) fn only_in_cluster(
    scan: &mut ClusterScan,
    writer: &Writer,
    old: &mut Questions,
) -> anyhow::Result<Option<Vec<Name>>> {
    let Some(mut names) = writer.names(scan)? else { return Ok(None) };
    let questions = keys::about(&names, &["EXISTS"]);
    let mut answers = keys::answers(&questions, old.ask_all(&questions)?)?.into_iter();
    names.retain(|_| answers.next() == Some(Frame::Integer(0)));
    Ok(Some(names))
}

/// Whether two deadlines are equal within [`DEADLINE_MS`]. 0 means no deadline.
fn has_same_deadline(one_ms: u64, other_ms: u64) -> bool {
    (one_ms == 0) == (other_ms == 0) && one_ms.abs_diff(other_ms) <= DEADLINE_MS
}

fn is_same(old: Option<&Value>, new: Option<&Value>, now_ms: u64) -> bool {
    match (old, new) {
        (None, None) => true,
        (Some(old), Some(new)) => {
            has_same_deadline(old.due_ms, new.due_ms) && are_equal(&old.payload, &new.payload, now_ms)
        }
        // A key that is missing on one side may just have expired there.
        (Some(value), None) | (None, Some(value)) => (1..=now_ms + DEADLINE_MS).contains(&value.due_ms),
    }
}

/// The keys that the replication stream has changed since they were compared.
#[derive(Default)]
pub(super) struct Changed {
    /// The position of the last change of each key.
    names: BTreeMap<Name, u64>,
    /// The position of the last command that affected all keys.
    all: u64,
    is_swapped: bool,
}

impl Changed {
    pub(super) fn note(&mut self, touched: &Touched, end: u64) {
        self.names.extend(touched.names.iter().map(|name| (name.clone(), end)));
        if touched.concerns_all {
            self.all = end;
        }
        self.is_swapped |= touched.swapped != 0;
    }

    fn take(&mut self) -> BTreeSet<Name> {
        std::mem::take(&mut self.names).into_keys().collect()
    }

    /// Whether the cluster still has this key as the source had it at `position`. If not, the key is noted
    /// for another comparison. `ahead` is the position at which the key was last copied again.
    fn is_settled(&mut self, name: &Name, position: u64, ahead: Option<u64>) -> bool {
        let last = self.names.get(name).copied().max(ahead).unwrap_or(0).max(self.all);
        if last > position {
            self.names.insert(name.clone(), last);
        } else {
            self.names.remove(name);
        }
        last <= position
    }
}
