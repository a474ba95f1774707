//! The latest changes of all keys in the order of the log, for clients that follow a
//! [`Feed`](crate::execution::feed::Feed).
//!
//! Each server keeps its own history, and snapshots contain it. The history is not part of the replicated
//! state: nothing in the log may depend on it. A change takes only a few bytes, because it omits the new
//! value. A reader gets that value from the key itself, unless the key has changed again.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::structures::tree::{put_length, take_length};
use crate::values::collection::Id;

/// The default size of the history in bytes, see [`History::limit`]. Most changes need 15 bytes plus the
/// length of the key.
pub const HISTORY_BYTES_MAX: usize = 16 << 20;
/// The size of a chunk in bytes. The history forgets a whole chunk at once, and a reader scans one chunk to
/// find the change at which it starts.
const CHUNK_BYTES: usize = 4 << 10;
/// A chunk with less room than this gets no further change. Most changes are smaller.
const CHANGE_BYTES: usize = 128;

/// The flag that says that the key no longer exists. It shares a byte with the number of the database.
const IS_REMOVED: u8 = 1 << 7;

/// The place of a change: the index of its log entry, and its number in the entry.
type Place = Id;

/// The highest number that a change can have within a log entry.
const LAST: u64 = u32::MAX as u64;

/// A change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    pub(crate) place: Place,
    /// The version that the key has received, see
    /// [`Keyspace::version`](crate::databases::keyspace::Keyspace::version).
    pub(crate) version: u64,
    /// The number of the database.
    pub database: u8,
    /// The key. `None` if all keys of the database were deleted.
    pub key: Option<&'a [u8]>,
    /// Whether the key no longer exists.
    pub is_removed: bool,
    /// The name of the keyspace notification, such as `set`.
    pub event: &'a [u8],
}

/// A sequence of encoded changes. Each change consists of: the index of its log entry and its version, both
/// relative to the previous change; the database (1 byte); the length and name of the event; the length of
/// the key plus 1, and the key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// Distinguishes the places of this cluster from those of other clusters.
    cluster: u32,
    /// The place of the change before the first change of this chunk.
    before: Place,
    /// The version of that previous change.
    version: u64,
    bytes: Vec<u8>,
}

/// The latest changes of all keys, in the order of the log.
#[derive(Clone, Debug)]
pub struct History {
    bytes_max: usize,
    /// Distinguishes the places of this cluster from those of other clusters.
    cluster: u32,
    chunks: VecDeque<Arc<Chunk>>,
    bytes: usize,
    /// How many chunks were forgotten.
    forgotten: u64,
    /// The changes up to this place are not known.
    start: Place,
    /// The place of the last change.
    last: Place,
    version: u64,
    /// The log entry that is being applied.
    entry: u64,
}

/// The end of the history at one time, to which [`History::reverse_to`] returns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    chunks: u64,
    bytes: usize,
    last: Place,
    version: u64,
}

impl Chunk {
    fn changes(&self) -> impl Iterator<Item = Change<'_>> {
        let (mut place, mut version, mut rest) = (self.before, self.version, &self.bytes[..]);
        std::iter::from_fn(move || {
            let change = take(&mut rest, place, version)?;
            (place, version) = (change.place, change.version);
            Some(change)
        })
    }

    /// Appends the chunk as a snapshot stores it: the cluster, then the index, number and version of the
    /// change before the chunk, then the changes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.cluster.into(), self.before.ms, self.before.seq, self.version] {
            put_length(out, number as usize);
        }
        out.extend_from_slice(&self.bytes);
    }

    /// The inverse of [`Chunk::encode`]. `None` if the bytes are malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut number = || take_length(&mut bytes).map(|number| number as u64);
        let cluster = u32::try_from(number()?).ok()?;
        let (before, version) = (Id { ms: number()?, seq: number()? }, number()?);
        let mut rest = bytes;
        let (mut last, mut last_version) = (before, version);
        while !rest.is_empty() {
            let change = take(&mut rest, last, last_version)?;
            (last, last_version) = (change.place, change.version);
        }
        Some(Self { cluster, before, version, bytes: bytes.to_vec() })
    }
}

/// Decodes the change that follows the change with this place and version. `None` at the end, or if the bytes
/// are malformed.
fn take<'a>(rest: &mut &'a [u8], before: Place, version: u64) -> Option<Change<'a>> {
    let entries = take_length(rest)? as u64;
    let version = version.checked_add(take_length(rest)? as u64)?;
    let place = match entries {
        0 => Id { seq: before.seq.checked_add(1)?, ..before },
        _ => Id { ms: before.ms.checked_add(entries)?, seq: 0 },
    };
    let (flags, after) = rest.split_first()?;
    *rest = after;
    let mut part = |length: usize| {
        let (part, after) = rest.split_at_checked(length)?;
        *rest = after;
        Some(part)
    };
    let length = part(1)?[0];
    let event = part(length.into())?;
    let key = match take_length(rest)?.checked_sub(1) {
        Some(length) => {
            let (key, after) = rest.split_at_checked(length)?;
            *rest = after;
            Some(key)
        }
        None => None,
    };
    let is_removed = flags & IS_REMOVED != 0;
    Some(Change { place, version, database: flags & !IS_REMOVED, key, is_removed, event })
}

impl History {
    /// An empty history that begins after this log entry.
    pub fn new(cluster: u32, entry: u64) -> Self {
        let start = if entry == 0 { Id::default() } else { Id { ms: entry, seq: LAST } };
        Self {
            bytes_max: HISTORY_BYTES_MAX,
            cluster,
            chunks: VecDeque::new(),
            bytes: 0,
            forgotten: 0,
            start,
            last: start,
            version: 0,
            entry,
        }
    }

    /// The history that a snapshot contains, at the end of this log entry. Empty if it belongs to another
    /// cluster.
    #[must_use]
    pub fn loaded(cluster: u32, entry: u64, chunks: Vec<Chunk>) -> Self {
        let mut loaded = Self::new(cluster, entry);
        let is_own = chunks.iter().all(|chunk| chunk.cluster == cluster);
        let last = chunks.last().and_then(|chunk| chunk.changes().last()).filter(|_| is_own);
        if let (Some(first), Some(last)) = (chunks.first(), last.filter(|last| last.place.ms <= entry)) {
            (loaded.start, loaded.last, loaded.version) = (first.before, last.place, last.version);
            loaded.bytes = chunks.iter().map(|chunk| chunk.bytes.len()).sum();
            loaded.chunks = chunks.into_iter().map(Arc::new).collect();
        }
        loaded
    }

    /// Sets the size of the history in bytes, rounded up to 4 KiB. With 0, no changes are kept.
    pub fn limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        if bytes_max == 0 {
            (self.chunks, self.bytes, self.start) = (VecDeque::new(), 0, self.last);
        }
    }

    /// The size of the history in bytes, as [`History::limit`] has set it.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// The chunks, for a snapshot.
    pub fn chunks(&self) -> Vec<Arc<Chunk>> {
        self.chunks.iter().cloned().collect()
    }

    /// Notes that the next changes come from this log entry.
    pub fn begin(&mut self, entry: u64) {
        self.entry = entry;
    }

    /// Records a change of a key. Without a key, all keys of the database have changed.
    pub(crate) fn add(
        &mut self,
        version: u64,
        database: u8,
        key: Option<&[u8]>,
        event: &str,
        is_removed: bool,
    ) {
        if self.bytes_max == 0 {
            self.last = self.next();
            self.start = self.last;
            return;
        }
        if self.chunks.back().is_none_or(|chunk| chunk.bytes.len() > CHUNK_BYTES - CHANGE_BYTES) {
            self.add_chunk();
        }
        let entries = self.entry.saturating_sub(self.last.ms);
        self.last = self.next();
        let Some(chunk) = self.chunks.back_mut().map(Arc::make_mut) else { return };
        let before = chunk.bytes.len();
        put_length(&mut chunk.bytes, entries as usize);
        put_length(&mut chunk.bytes, version.saturating_sub(self.version) as usize);
        let event = &event.as_bytes()[..event.len().min(u8::MAX.into())];
        chunk
            .bytes
            .extend_from_slice(&[database | if is_removed { IS_REMOVED } else { 0 }, event.len() as u8]);
        chunk.bytes.extend_from_slice(event);
        put_length(&mut chunk.bytes, key.map_or(0, |key| key.len() + 1));
        chunk.bytes.extend_from_slice(key.unwrap_or_default());
        self.bytes += chunk.bytes.len() - before;
        self.version = self.version.max(version);
    }

    /// The place of the next change.
    fn next(&self) -> Place {
        match self.entry > self.last.ms {
            true => Id { ms: self.entry, seq: 0 },
            false => Id { seq: self.last.seq + 1, ..self.last },
        }
    }

    #[cold]
    fn add_chunk(&mut self) {
        while self.bytes > self.bytes_max
            && self.chunks.len() > 1
            && let Some(first) = self.chunks.pop_front()
        {
            self.bytes -= first.bytes.len();
            self.forgotten += 1;
            self.start = self.chunks.front().map_or(self.last, |next| next.before);
        }
        let bytes = Vec::with_capacity(CHUNK_BYTES);
        self.chunks.push_back(Arc::new(Chunk {
            cluster: self.cluster,
            before: self.last,
            version: self.version,
            bytes,
        }));
    }

    /// Forgets all changes, because two databases were swapped and the changes no longer describe their keys.
    pub(crate) fn forget(&mut self) {
        self.forgotten += self.chunks.len() as u64;
        (self.chunks, self.bytes) = (VecDeque::new(), 0);
        self.last = self.next();
        self.start = self.last;
    }

    /// Marks the current end of the history, for `reverse_to`.
    pub(crate) fn mark(&self) -> Mark {
        let (bytes, last, version) =
            (self.chunks.back().map_or(0, |chunk| chunk.bytes.len()), self.last, self.version);
        Mark { chunks: self.forgotten + self.chunks.len() as u64, bytes, last, version }
    }

    /// Removes the changes since this mark, because they were undone.
    pub(crate) fn reverse_to(&mut self, mark: &Mark) {
        if self.last == mark.last {
            return;
        }
        self.chunks.truncate(mark.chunks.saturating_sub(self.forgotten) as usize);
        match self.chunks.back_mut() {
            Some(chunk) => Arc::make_mut(chunk).bytes.truncate(mark.bytes),
            None => self.start = mark.last,
        }
        (self.last, self.version) = (mark.last, mark.version);
        self.bytes = self.chunks.iter().map(|chunk| chunk.bytes.len()).sum();
    }

    // --- reading ---

    /// The id of the last change, as clients see it.
    pub fn last(&self) -> Id {
        self.id(self.last)
    }

    /// Converts a place to the id that clients see. The upper 32 bits of the id's `seq` identify the cluster.
    pub(crate) fn id(&self, place: Place) -> Id {
        Id { seq: place.seq | u64::from(self.cluster) << 32, ..place }
    }

    /// The place of an id. `None` if the changes after it are not all known.
    fn place(&self, id: Id) -> Option<Place> {
        let place = Id { seq: id.seq & LAST, ..id };
        let is_own = id == Id::default() || id == self.id(place);
        (is_own && (self.start..=self.last).contains(&place)).then_some(place)
    }

    /// Whether all changes after this id are known.
    pub(crate) fn knows(&self, id: Id) -> bool {
        self.place(id).is_some()
    }

    /// The changes after this id. `None` if they are not all known, or the id belongs to another cluster.
    pub fn after(&self, id: Id) -> Option<impl Iterator<Item = Change<'_>>> {
        let after = self.place(id)?;
        let first = self.chunks.partition_point(|chunk| chunk.before <= after).saturating_sub(1);
        let changes = self.chunks.iter().skip(first).flat_map(|chunk| chunk.changes());
        Some(changes.skip_while(move |change| change.place <= after))
    }

    /// Whether more than half of the history is newer than the change with this id. A reader that is still at
    /// this id should get a newer id before the history forgets the change.
    pub(crate) fn is_old(&self, id: Id) -> bool {
        self.place(id).is_none_or(|place| {
            let later = self.chunks.len() - self.chunks.partition_point(|chunk| chunk.before < place);
            later * CHUNK_BYTES > self.bytes_max / 2
        })
    }
}

impl Default for History {
    fn default() -> Self {
        Self::new(0, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(history: &History, after: Id) -> Option<Vec<String>> {
        let changes = history.after(after)?;
        Some(changes.map(|change| String::from_utf8_lossy(change.key.unwrap_or(b"*")).into_owned()).collect())
    }

    #[test]
    fn changes_follow_each_other() {
        let mut history = History::new(7, 0);
        let mut ids = vec![Id::default()];
        for entry in 1..4_000u64 {
            history.begin(entry * 3);
            for number in 0..entry % 3 {
                history.add(entry, 2, Some(format!("{entry}.{number}").as_bytes()), "set", false);
                ids.push(history.last());
            }
        }
        assert!(history.chunks.len() > 2 && ids.is_sorted());
        for (place, id) in ids.iter().enumerate().step_by(97) {
            assert_eq!(keys(&history, *id).unwrap().len(), ids.len() - 1 - place);
        }
        let change = history.after(ids[1]).unwrap().next().unwrap();
        assert_eq!((history.id(change.place), change.version, change.database), (ids[2], 2, 2));
        // Ids from another cluster and ids from the future are unknown.
        assert!(history.after(Id { seq: 0, ..ids[9] }).is_none());
        assert!(history.after(Id { ms: 99_999, ..ids[9] }).is_none());
    }

    #[test]
    fn a_snapshot_keeps_the_history() {
        let mut history = History::new(7, 5);
        history.begin(6);
        history.add(1, 0, Some(b"a"), "set", false);
        history.add(2, 0, None, "flushdb", true);
        let reloaded = |cluster, entry| {
            let mut chunks = Vec::new();
            for chunk in history.chunks() {
                let mut bytes = Vec::new();
                chunk.encode(&mut bytes);
                chunks.push(Chunk::decode(&bytes).unwrap());
                assert!(Chunk::decode(&bytes[..bytes.len() - 1]).is_none());
            }
            History::loaded(cluster, entry, chunks)
        };
        let start = history.id(Id { ms: 5, seq: LAST });
        assert_eq!(keys(&reloaded(7, 8), start).unwrap(), ["a", "*"]);
        assert_eq!(keys(&reloaded(7, 8), Id::default()), None);
        assert_eq!(keys(&reloaded(8, 8), start), None);
    }

    #[test]
    fn what_is_undone_was_never_there() {
        let mut history = History::new(7, 0);
        history.begin(1);
        history.add(1, 0, Some(b"a"), "set", false);
        let mark = history.mark();
        for number in 0..HISTORY_BYTES_MAX / 1_000 * 3 {
            history.add(2, 0, Some(&[b'x'; 1_000]), "set", false);
            if number == 100 {
                let mut other = history.clone();
                other.reverse_to(&mark);
                assert_eq!(keys(&other, Id::default()).unwrap(), ["a"]);
            }
        }
        assert!(
            history.bytes < HISTORY_BYTES_MAX + 2 * CHUNK_BYTES && history.after(Id::default()).is_none()
        );
        history.reverse_to(&mark);
        assert_eq!(keys(&history, history.last()).unwrap().len(), 0);
        history.add(3, 0, Some(b"b"), "set", false);
        assert_eq!(keys(&history, history.id(mark.last)).unwrap(), ["b"]);
    }

    #[test]
    fn a_reader_learns_that_it_falls_behind() {
        let mut history = History::new(7, 0);
        history.begin(1);
        let first = history.last();
        while !history.is_old(first) {
            history.add(1, 0, Some(&[b'x'; 1_000]), "set", false);
        }
        assert!(history.after(first).is_some() && !history.is_old(history.last()));
        assert!(history.bytes > HISTORY_BYTES_MAX / 3);
    }
}
