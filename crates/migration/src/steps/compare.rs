//! Compares the source with the cluster, key by key, while applications write to the source.
//!
//! A key is first read from the source. It is read from the cluster once the cluster has applied all changes
//! up to that read. A key that has changed in between is compared again later. So only the most recently
//! changed keys remain to be compared while the cutover pauses writes.
//!
//! A *position* is an offset in the source's stream of changes. In names, `old` is the source, and `new` is
//! the cluster.

mod large;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::bail;
use large::Large;
use quorate_basis::progress::Progress;
use quorate_resp::Frame;

use super::changed::Changed;
use super::follower::Follower;
use crate::cluster::writer::Writer;
use crate::databases::databases_in;
use crate::keys::{self, Name, PIECE_BYTES, Scan, Value};
use crate::source::control::PAUSE;
use crate::source::server::Questions;
use crate::values::{DEADLINE_MS, are_equal, has_same_deadline, is_silent, parts};

/// The most keys, and bytes of values, that are compared at once. Their `DUMP` takes a few milliseconds.
const KEYS_MAX: usize = 1_000;
const BYTES: u64 = 1 << 20;
/// How long the last comparison may take, which runs while writes are paused.
const LAST_MAX: Duration = Duration::from_millis(300);
/// The shards are compared one after the other, so the last comparison may also take this long for each
/// shard.
const SHARD_MAX: Duration = Duration::from_millis(50);
/// Further rounds are compared while they take longer than this, and each takes half as long as the one
/// before.
const LAST_AIM: Duration = Duration::from_millis(30);
/// The most rounds of comparing the changed keys. [`is_last_round`] ends them earlier.
const ROUNDS_MAX: usize = 50;
/// The most key names in a message.
const NAMES_SHOWN: usize = 5;

/// The state of a comparison between the source and the cluster. Its methods take a follower for each shard,
/// always in the same order.
pub(super) struct Comparison<'a> {
    writer: &'a Writer,
    shards: Vec<ShardComparison<'a>>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(followers: &[Follower<'_>], writer: &'a Writer) -> anyhow::Result<Self> {
        let of_shard = |follower: &Follower<'_>| {
            let (old, different, silent) =
                (Questions::open(&follower.source)?, BTreeSet::new(), BTreeSet::new());
            Ok(ShardComparison { old, writer, usual_bytes: 0, compared: 0, different, silent })
        };
        Ok(Self { writer, shards: followers.iter().map(of_shard).collect::<anyhow::Result<_>>()? })
    }

    /// Compares everything, and returns when few keys are left for [`Self::finish`].
    pub(super) fn begin(&mut self, followers: &mut [Follower<'_>]) -> anyhow::Result<()> {
        let mut progress = Progress::new("comparing".to_owned(), &|_| {});
        followers.iter_mut().for_each(|follower| follower.changed = Some(Changed::default()));
        loop {
            for database in databases_in(followers.iter().fold(0, |all, it| all | it.record.databases)) {
                self.compare_database(database, followers, &mut progress)?;
            }
            // After `SWAPDB`, keys may have moved into a database that was already compared, so start again.
            let mut changed = followers.iter_mut().filter_map(|follower| follower.changed.as_mut());
            if !changed.any(|changed| std::mem::take(&mut changed.is_swapped)) {
                break;
            }
        }
        let mut before = Duration::MAX;
        for _ in 0..ROUNDS_MAX {
            let begun = Instant::now();
            self.finish(followers)?;
            let took = begun.elapsed();
            if is_last_round(took, before, self.shards.len()) {
                return Ok(());
            }
            before = took;
        }
        bail!(
            "too many keys are changing to compare the two sides in a short pause. Try again when there are \
             fewer writes"
        )
    }

    /// Compares the keys that have changed since their last comparison.
    pub(super) fn finish(&mut self, followers: &mut [Follower<'_>]) -> anyhow::Result<()> {
        for (shard, follower) in self.shards.iter_mut().zip(followers) {
            // Otherwise the stream of a shard without changed keys would never be read.
            follower.step_within(Duration::ZERO)?;
            let mut changed = follower.changed.as_mut().map(Changed::take).unwrap_or_default();
            changed.extend(std::mem::take(&mut shard.silent));
            shard.compare(&changed.into_iter().collect::<Vec<_>>(), follower)?;
        }
        Ok(())
    }

    /// Describes the keys that differ. `None` if there are none.
    pub(super) fn differences(&self) -> Option<String> {
        described(&self.shards.iter().flat_map(|shard| &shard.different).collect::<Vec<_>>())
    }

    fn compare_database(
        &mut self,
        database: u8,
        followers: &mut [Follower<'_>],
        progress: &mut Progress<'_>,
    ) -> anyhow::Result<()> {
        let mut holders = Vec::new();
        for place in 0..self.shards.len() {
            if !self.shards[place].old.has_database(database)? {
                continue;
            }
            holders.push(place);
            let mut scan = Scan::new(database);
            while let Some(question) = scan.question() {
                let shard = &mut self.shards[place];
                let (own, strays): (Vec<Name>, Vec<Name>) = scan
                    .names(shard.old.ask_all(&question)?)?
                    .into_iter()
                    .partition(|(database, key)| shard.old.source.share.has(*database, key));
                // No client can read a key in a slot of another master, but it is not dropped in silence.
                shard.different.extend(strays);
                shard.compare(&own, &mut followers[place])?;
                keep_up(followers)?;
                let compared: u64 = self.shards.iter().map(|shard| shard.compared).sum();
                progress.step(&format!("comparing database {database}: {compared} keys"), None);
            }
        }
        // Find the keys that only the cluster has. All other keys were compared above, or have changed since.
        let mut scan = self.writer.scan(database);
        while !holders.is_empty()
            && let Some(names) = self.writer.names(&mut scan)?
        {
            for place in &holders {
                let shard = &mut self.shards[*place];
                let names = only_in_cluster(&names, &mut shard.old)?;
                shard.compare(&names, &mut followers[*place])?;
            }
            keep_up(followers)?;
        }
        Ok(())
    }
}

/// Whether the writes may be paused after a round that has taken this long. A round compares what has changed
/// during the round `before`, so the rounds get shorter.
fn is_last_round(took: Duration, before: Duration, shards: usize) -> bool {
    let for_all = |each: Duration| LAST_MAX.max(each * shards as u32).min(PAUSE / 4);
    if took < for_all(SHARD_MAX) {
        return took < LAST_AIM || took > before / 2;
    }
    // Each shard needs several round trips even for a single key, so with slow disks or a long distance, no
    // further round would be shorter.
    took >= before && took < for_all(LAST_MAX)
}

/// Lets the other shards follow their streams while one shard is compared.
fn keep_up(followers: &mut [Follower<'_>]) -> anyhow::Result<()> {
    if followers.len() > 1 {
        for follower in followers {
            follower.step_within(Duration::ZERO)?;
        }
    }
    Ok(())
}

/// Names some keys that differ. `None` if there are none.
pub(crate) fn described(different: &[&Name]) -> Option<String> {
    let count = different.len();
    let names = different.iter().take(NAMES_SHOWN);
    let names: Vec<String> =
        names.map(|(database, name)| format!("{} (database {database})", name.escape_ascii())).collect();
    let more = if count > names.len() { ", …" } else { "" };
    let keys = if count == 1 { "1 key differs".to_owned() } else { format!("{count} keys differ") };
    (count > 0).then(|| format!("{keys}: {}{more}", names.join(", ")))
}

/// The state of the comparison of one shard.
struct ShardComparison<'a> {
    old: Questions,
    writer: &'a Writer,
    /// The average size of the latest values: an estimate for sources that do not report sizes.
    usual_bytes: u64,
    compared: u64,
    /// Keys that still differ after they were copied again.
    different: BTreeSet<Name>,
    /// With `--scan`: the Bloom filters, and the streams that have consumer groups. No notification reports
    /// new items, or what consumers read and acknowledge, so these keys are always compared again.
    silent: BTreeSet<Name>,
}

impl ShardComparison<'_> {
    /// Compares keys, and copies again those that differ. Keys can differ because, in some commands, the
    /// cluster rounds numbers differently from the source.
    fn compare(&mut self, names: &[Name], follower: &mut Follower<'_>) -> anyhow::Result<()> {
        for names in names.chunks(KEYS_MAX) {
            follower.keep_sessions()?;
            let mut different = self.different(names, follower)?;
            if !different.is_empty() {
                follower.read_again(different.clone(), (follower.record.to, follower.selected))?;
                different = self.different(&different, follower)?;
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
        if follower.events.is_some() && compared.is_silent {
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
        let (equal, mut different) =
            (equal_in_cluster(self.writer, names, &old.keys, old.now_ms)?, Vec::new());
        for (((name, value), offset), is_equal) in names.iter().zip(&old.keys).zip(offsets).zip(equal) {
            if follower.events.is_some() && value.as_ref().is_some_and(|value| is_silent(&value.payload)) {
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
}

/// For each key, whether the cluster has the value `values` that the source had at its time `now_ms`.
pub(crate) fn equal_in_cluster(
    writer: &Writer,
    names: &[Name],
    values: &[Option<Value>],
    now_ms: u64,
) -> anyhow::Result<Vec<bool>> {
    let is_small = |value: &Option<Value>| value.as_ref().is_none_or(|it| it.payload.len() <= PIECE_BYTES);
    let questions = keys::read(names.iter().zip(values).filter(|(_, value)| is_small(value)).map(|it| it.0));
    let mut new = keys::values(&questions, writer.send_elsewhere(&questions)?)?.into_iter();
    let is_equal = |(name, value): (&Name, &Option<Value>)| match value {
        Some(value) if value.payload.len() > PIECE_BYTES => has_large(writer, name, value),
        value => Ok(match new.next() {
            Some(Ok(new)) => is_same(value.as_ref(), new.as_ref(), now_ms),
            // The cluster's value is too large to read, so it differs from the small value of the source.
            Some(Err(_)) | None => false,
        }),
    };
    names.iter().zip(values).map(is_equal).collect()
}

/// Whether the cluster has this large value, which is compared in parts.
fn has_large(writer: &Writer, (database, name): &Name, value: &Value) -> anyhow::Result<bool> {
    let Some(parts) = parts(name, &value.payload) else { return Ok(false) };
    writer.select(*database)?;
    let due = writer.send(&[[&b"PEXPIRETIME"[..], name].to_vec()])?;
    let due_ms = if let [Frame::Integer(due_ms)] = due[..] { u64::try_from(due_ms).unwrap_or(0) } else { 0 };
    let mut is_equal = has_same_deadline(value.due_ms, due_ms);
    for (questions, answers) in parts {
        is_equal = is_equal && writer.send(&questions)? == answers;
    }
    writer.select(writer.home())?;
    Ok(is_equal)
}

/// Waits until the cluster has everything up to this position.
fn follow_until(end: u64, follower: &mut Follower<'_>) -> anyhow::Result<()> {
    while follower.position() < end {
        follower.step()?;
    }
    Ok(())
}

/// The keys of the cluster among `names` that belong to this shard, but that the shard does not have.
pub(crate) fn only_in_cluster(names: &[Name], old: &mut Questions) -> anyhow::Result<Vec<Name>> {
    let mut names = old.source.share.own(names);
    if names.is_empty() {
        return Ok(names);
    }
    let questions = keys::about(&names, &["EXISTS"]);
    let mut answers = keys::answers(&questions, old.ask_all(&questions)?)?.into_iter();
    names.retain(|_| answers.next() == Some(Frame::Integer(0)));
    Ok(names)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_round_trips_of_many_shards_do_not_prevent_a_cutover() {
        let is_last = |took_ms, before_ms, shards| {
            is_last_round(Duration::from_millis(took_ms), Duration::from_millis(before_ms), shards)
        };
        assert!(is_last(20, 900, 1) && is_last(200, 250, 1) && !is_last(200, 900, 1));
        assert!(!is_last(500, 490, 1));
        assert!(is_last(900, 890, 16) && is_last(700, 800, 16));
        // The next round may be shorter.
        assert!(!is_last(900, 1_000, 16));
        assert!(!is_last(5_100, 5_000, 100));
    }
}
