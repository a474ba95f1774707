//! Streams: entries in the order of their ids.
//!
//! The pairs of the collection are the entries. Everything else is in the second tree, whose numbers are
//! encoded by [`encode_numbers`]:
//!
//! | key | value |
//! |---|---|
//! | | [`State`] |
//! | `s`, number (1) | names of fields |
//! | `c`, `g`, `n`, `p` | see [`groups`](super::groups) |
//! | `i`, `m`, `o`, `t` | see [`producers`](super::producers) |
//!
//! A *shape* is a list of field names that the stream stores once. An entry with these field names contains
//! only the number of the shape. The time in the id of an entry is stored relative to [`State::origin_ms`],
//! so that it is short. Texts are [`compact`](super::compact).
//!
//! **The encoding and its limits are part of the log format:** the digest, the accounted memory and snapshots
//! all depend on the encoded bytes.

use std::borrow::Cow;
use std::ops::Range;

use smallvec::SmallVec;

use super::compact::{put_text, take_text};
use super::{Collection, Kind, digest_of};
use crate::basics::costs::{CHANGED_ITEM_NS, CHANGED_SCORE_NS, FIELD_NS, FOUND_NS, charge_for};
use crate::basics::data_budget::charge_ns;
use crate::structures::tree::{Tree, put_length, take_length};
use crate::values::collection::charged::Charged;

/// The most shapes of one stream. An entry without a shape contains its own field names.
const SHAPES_MAX: usize = 16;
/// The most bytes of one shape.
const SHAPE_BYTES_MAX: usize = 1_000;
/// In place of the number of a shape: the entry contains its own field names.
const NO_SHAPE: u8 = 0;
/// This bit is set in the first byte of every entry. The bit says that the texts are compact, which they were
/// not in an earlier encoding.
const COMPACT: u8 = 0x80;

const SHAPE: u8 = b's';

pub(super) type Bytes = SmallVec<[u8; 32]>;

/// The id of an entry: a time in milliseconds, and a number for entries with the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// Milliseconds since 1970, unless a client has chosen something else.
    pub ms: u64,
    /// Counts entries with the same time.
    pub seq: u64,
}

impl Id {
    pub(crate) const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// The next higher id.
    pub(crate) fn next(self) -> Option<Self> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => self.ms.checked_add(1).map(|ms| Self { ms, seq: 0 }),
        }
    }

    /// The next lower id.
    pub(crate) fn previous(self) -> Option<Self> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Self { seq, ..self }),
            None => self.ms.checked_sub(1).map(|ms| Self { ms, seq: u64::MAX }),
        }
    }

    /// Encodes both numbers, each preceded by its length. The bytes then sort like the ids, and most ids are
    /// short.
    pub(super) fn encode(self) -> Bytes {
        let mut bytes = Bytes::new();
        for number in [self.ms, self.seq] {
            let length = (u64::BITS - number.leading_zeros()).div_ceil(8) as usize;
            bytes.push(length as u8);
            bytes.extend_from_slice(&number.to_be_bytes()[8 - length..]);
        }
        bytes
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut number = || {
            let (length, rest) = bytes.split_first()?;
            let (digits, rest) = rest.split_at_checked(usize::from(*length))?;
            let mut number = [0; 8];
            number.get_mut(8usize.checked_sub(digits.len())?..)?.copy_from_slice(digits);
            bytes = rest;
            Some(u64::from_be_bytes(number))
        };
        let id = Self { ms: number()?, seq: number()? };
        bytes.is_empty().then_some(id)
    }
}

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// The counters and ids that a stream keeps besides its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// The highest id that an entry has had.
    pub last: Id,
    /// How many entries were added.
    pub added: u64,
    /// The highest id that `XDEL` has removed.
    pub deleted: Id,
    /// How many groups were created.
    pub(super) groups: u64,
    /// The times of the entries are stored relative to this time. No entry is earlier.
    pub origin_ms: u64,
}

/// Encodes numbers with seven bits in each byte, lowest first. The eighth bit says that more bytes follow.
pub(super) fn encode_numbers(numbers: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(32);
    numbers.iter().for_each(|number| put_length(&mut bytes, *number as usize));
    bytes
}

/// Decodes `N` numbers. Missing and malformed numbers count as 0.
pub(super) fn decode_numbers<const N: usize>(mut bytes: &[u8]) -> [u64; N] {
    std::array::from_fn(|_| take_length(&mut bytes).unwrap_or(0) as u64)
}

/// The names of these fields, as a shape contains them.
fn names_of(fields: &[&[u8]]) -> Vec<u8> {
    let mut names = Vec::new();
    for name in fields.iter().step_by(2) {
        put_length(&mut names, name.len());
        names.extend_from_slice(name);
    }
    names
}

/// Whether a shape has the names of these fields.
fn is_shape_of(mut names: &[u8], fields: &[&[u8]]) -> bool {
    let mut names_of_fields = fields.iter().step_by(2);
    names_of_fields.all(|name| take_bytes(&mut names) == Some(name)) && names.is_empty()
}

pub(super) fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_length(bytes)?;
    let (taken, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(taken)
}

impl Collection {
    /// An empty stream.
    pub(super) fn stream(seed: u64) -> Self {
        let mut new = Self { more: Some(Box::default()), ..Self::new(Kind::Hash, seed) };
        new.kind = Kind::Stream;
        new.set_state(State::default());
        new
    }

    pub(super) fn more(&self) -> &Tree {
        self.more.as_deref().expect("a stream has a second tree")
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) {
        if !charge_for(CHANGED_SCORE_NS, key.len() + value.len()) {
            return;
        }
        let Some(more) = &mut self.more else { return };
        match more.find(key) {
            Ok(at) => {
                let old = more.get(at).map_or(&[][..], |(_, old)| old);
                self.digest = self.digest.wrapping_sub(digest_of(key, old));
                more.replace(at, (key, value));
            }
            Err(at) => more.insert(at, (key, value)),
        }
        self.digest = self.digest.wrapping_add(digest_of(key, value));
    }

    pub(super) fn take(&mut self, key: &[u8]) {
        if !charge_for(CHANGED_SCORE_NS, key.len()) {
            return;
        }
        let Some(more) = &mut self.more else { return };
        let Ok(at) = more.find(key) else { return };
        let old = more.get(at).map_or(&[][..], |(_, old)| old);
        self.digest = self.digest.wrapping_sub(digest_of(key, old));
        more.remove(at);
    }

    /// The value of this key in the second tree.
    pub(super) fn known(&self, key: &[u8]) -> Option<&[u8]> {
        if charge_for(FOUND_NS, key.len()) { self.more().value(key) } else { None }
    }

    /// The pairs of the second tree at these places. Each pair that is read is charged.
    pub(super) fn more_between(&self, places: Range<usize>) -> Charged<'_> {
        Charged::new(self.more().between(places), self.is_huge())
    }

    /// The places of the keys in the second tree that begin with this prefix.
    pub(super) fn places_of(&self, prefix: &[u8]) -> Range<usize> {
        let mut after = Bytes::from_slice(prefix);
        while after.last() == Some(&u8::MAX) {
            after.pop();
        }
        let (Ok(start) | Err(start)) = self.more().find(prefix);
        let end = match after.last_mut() {
            Some(last) => {
                *last += 1;
                let (Ok(end) | Err(end)) = self.more().find(&after);
                end
            }
            None => self.more().len(),
        };
        start..end
    }

    // --- entries ---

    pub(crate) fn state(&self) -> State {
        let value = self.more().value(b"").unwrap_or_default();
        let [ms, seq, added, deleted_ms, deleted_seq, groups, origin_ms] = decode_numbers(value);
        let (last, deleted) = (Id { ms, seq }, Id { ms: deleted_ms, seq: deleted_seq });
        State { last, added, deleted, groups, origin_ms }
    }

    pub(crate) fn set_state(&mut self, state: State) {
        let State { last, added, deleted, groups, origin_ms } = state;
        let numbers = [last.ms, last.seq, added, deleted.ms, deleted.seq, groups, origin_ms];
        // Missing numbers count as 0.
        let known = if origin_ms == 0 { &numbers[..6] } else { &numbers };
        self.put(b"", &encode_numbers(known));
    }

    /// If the stream has no entries, sets [`State::origin_ms`] to the time of the entry that is about to be
    /// added.
    pub(crate) fn begin_at(&mut self, origin_ms: u64) {
        if self.pairs.len() == 0 {
            self.set_state(State { origin_ms, ..self.state() });
        }
    }

    /// The place of an entry: `Ok` if it exists, otherwise `Err` with the place where it belongs.
    fn find_entry(&self, id: Id) -> Result<usize, usize> {
        charge_for(2 * FOUND_NS, 0);
        let ms = id.ms.checked_sub(self.state().origin_ms).ok_or(0usize)?;
        self.pairs.find(&Id { ms, ..id }.encode())
    }

    /// The place of the first entry whose id is at least `id`.
    pub(crate) fn place_from(&self, id: Id) -> usize {
        let (Ok(place) | Err(place)) = self.find_entry(id);
        place
    }

    /// The place of an entry.
    pub(crate) fn entry_place(&self, id: Id) -> Option<usize> {
        self.find_entry(id).ok()
    }

    /// The id of the entry at this place.
    pub(crate) fn id_at(&self, place: usize) -> Option<Id> {
        charge_for(2 * FOUND_NS, 0);
        self.pairs.get(place).map(|(key, _)| id_from(key, self.state().origin_ms))
    }

    /// The ids of the entries at these places.
    pub(crate) fn ids(&self, places: Range<usize>) -> impl Iterator<Item = Id> {
        let origin_ms = self.state().origin_ms;
        self.between(places).map(move |(key, _)| id_from(key, origin_ms))
    }

    /// The entries at these places, each with its fields and values alternating.
    pub(crate) fn entries(&self, places: Range<usize>) -> impl Iterator<Item = (Id, Vec<Cow<'_, [u8]>>)> {
        let (entries, origin_ms) = (self.between(places), self.state().origin_ms);
        let entries = entries.take_while(|(_, value)| charge_for(FOUND_NS, value.len()));
        entries.map(move |(key, value)| (id_from(key, origin_ms), self.fields(value)))
    }

    fn fields<'a>(&'a self, mut entry: &'a [u8]) -> Vec<Cow<'a, [u8]>> {
        let Some((&head, rest)) = entry.split_first() else { return Vec::new() };
        let shape = head & !COMPACT;
        let mut fields = Vec::new();
        entry = rest;
        let mut names = self.more().value(&[SHAPE, shape]).unwrap_or_default();
        while !entry.is_empty() && charge_ns(FIELD_NS) {
            let name = match shape {
                NO_SHAPE => take_text(&mut entry),
                _ => take_bytes(&mut names).map(Cow::Borrowed),
            };
            let (Some(name), Some(value)) = (name, take_text(&mut entry)) else { break };
            fields.extend([name, value]);
        }
        fields
    }

    /// Finds or creates the shape of these fields, and returns its number. `None` if the stream has too many
    /// shapes, or the names are too long.
    fn shape(&mut self, fields: &[&[u8]]) -> Option<u8> {
        let more = self.more();
        let (Ok(first) | Err(first)) = more.find(&[SHAPE]);
        let shapes = more.between(first..more.len()).take_while(|(key, _)| key.starts_with(&[SHAPE]));
        let mut number = 1;
        for (_, names) in shapes {
            if is_shape_of(names, fields) {
                return Some(number);
            }
            number += 1;
        }
        let names = names_of(fields);
        if usize::from(number) > SHAPES_MAX || names.len() > SHAPE_BYTES_MAX {
            return None;
        }
        self.put(&[SHAPE, number], &names);
        Some(number)
    }

    /// Appends an entry, whose id is higher than that of all others.
    pub(crate) fn add_entry(&mut self, id: Id, fields: &[&[u8]]) {
        let state = self.state();
        self.push_entry(id, fields, state.origin_ms);
        self.set_state(State { last: id, added: state.added + 1, ..state });
    }

    /// Appends an entry without updating the [`State`]. `origin_ms` must be that of the state.
    pub(crate) fn push_entry(&mut self, id: Id, fields: &[&[u8]], origin_ms: u64) {
        let bytes = fields.iter().map(|field| field.len()).sum();
        if !charge_for(CHANGED_ITEM_NS + fields.len() as u64 * FIELD_NS, bytes) {
            return;
        }
        let shape = self.shape(fields);
        let mut entry = Vec::with_capacity(64);
        entry.push(shape.unwrap_or(NO_SHAPE) | COMPACT);
        for (place, field) in fields.iter().enumerate() {
            if shape.is_none() || place % 2 == 1 {
                put_text(&mut entry, field);
            }
        }
        let key = Id { ms: id.ms.saturating_sub(origin_ms), ..id }.encode();
        self.digest = self.digest.wrapping_add(digest_of(&key, &entry));
        self.pairs.insert(self.pairs.len(), (&key, &entry));
    }

    pub(crate) fn remove_entry(&mut self, place: usize) {
        if !charge_for(CHANGED_ITEM_NS, 0) {
            return;
        }
        let Some((key, value)) = self.pairs.get(place) else { return };
        self.charge_for_old(value);
        self.digest = self.digest.wrapping_sub(digest_of(key, value));
        self.pairs.remove(place);
    }

    /// Removes the first entries.
    pub(crate) fn trim(&mut self, removed: usize) {
        let kept = removed.min(self.len())..self.len();
        if self.are_few_outside(&kept) {
            (0..kept.start).for_each(|_| self.remove_entry(0));
            return;
        }
        let digests = self.between(0..kept.start).map(|(key, value)| digest_of(key, value));
        self.digest = digests.fold(self.digest, u64::wrapping_sub);
        self.pairs = Tree::of(self.between(kept));
    }

    /// Whether `XDEL` has left a gap between the remaining entries, at this id or later.
    pub(super) fn has_gaps(&self, after: Id) -> bool {
        let deleted = self.state().deleted;
        let first = self.id_at(0);
        deleted != Id::default() && first.is_some_and(|first| first <= deleted) && after <= deleted
    }

    /// Whether an entry with this id or a later one was deleted, but not by trimming.
    pub(super) fn has_deleted_from(&self, id: Id) -> bool {
        let deleted = self.state().deleted;
        deleted != Id::default() && id <= deleted
    }

    /// Like `entries_up_to`, but `None` wherever Redis 7.4.2 does not know the number.
    pub(crate) fn counted_up_to(&self, id: Id) -> Option<u64> {
        let is_before_deleted = id != Id::default() && id < self.state().deleted;
        self.entries_up_to(id).filter(|_| !is_before_deleted || self.is_empty_stream())
    }

    fn is_empty_stream(&self) -> bool {
        self.pairs.len() == 0
    }

    /// How many entries were added up to this id, as far as it can be known.
    pub(crate) fn entries_up_to(&self, id: Id) -> Option<u64> {
        let State { last, added, deleted, .. } = self.state();
        let Some(first) = self.id_at(0) else {
            return (added == 0 || id <= last).then_some(added);
        };
        if id >= last {
            return (id == last).then_some(added);
        }
        let removed = added.saturating_sub(self.len() as u64);
        let is_whole = deleted == Id::default() || deleted < first;
        (is_whole && id <= first).then_some(removed + u64::from(id == first))
    }
}

/// The id of the entry with this key. A malformed key counts as 0.
pub(super) fn id_from(key: &[u8], origin_ms: u64) -> Id {
    let id = Id::decode(key).unwrap_or_default();
    Id { ms: id.ms.saturating_add(origin_ms), ..id }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::values::collection::tests::saved;

    /// A copy of the stream, as a snapshot restores it.
    fn reloaded(stream: &Collection) -> Collection {
        let bytes = saved(stream);
        assert_eq!(bytes.len(), stream.bytes());
        let loaded = Collection::load(Kind::Stream, 7, &bytes).unwrap();
        assert_eq!((loaded.digest(), loaded.len()), (stream.digest(), stream.len()));
        loaded
    }

    fn change(stream: &mut Collection, (kind, first, second): (u8, u8, u8)) {
        let name = [second % 3];
        let id = stream.state().last.next().unwrap();
        if kind < 5 && first % 2 == 0 {
            stream.begin_at(id.ms);
        }
        let value = if first % 3 == 0 { vec![first] } else { first.to_string().into_bytes() };
        match kind {
            0..=4 => stream
                .add_entry(Id { ms: id.ms + u64::from(first % 2), ..id }, &[&[b'f', second % 20], &value]),
            5 => stream.remove_entry(usize::from(first)),
            6 => stream.trim(usize::from(first) % 8),
            7 if stream.group(&name).is_none() => stream.create_group(&name, Id::default(), None),
            8 => stream.remove_group(&name, first % 2 == 0),
            9 => stream.remember(&name, &[first % 9], id, u64::from(second) * 1_000),
            _ => {
                let Some(mut group) = stream.group(&name) else { return };
                let consumer = [first % 3];
                match stream.consumer(&group, &consumer) {
                    Some(_) if second > 200 => {
                        stream.remove_consumer(&mut group, &consumer, first % 2 == 0);
                    }
                    Some(known) => stream.set_pending(&group, id, &known.gets(5, 1)),
                    None => drop(stream.create_consumer(&mut group, &consumer, 5)),
                }
                stream.set_group(&name, &group);
            }
        }
    }

    proptest! {
        #[test]
        fn a_snapshot_contains_everything(
            steps in proptest::collection::vec((0..14u8, any::<u8>(), any::<u8>()), 1..200),
        ) {
            let mut stream = Collection::new(Kind::Stream, 7);
            steps.into_iter().for_each(|step| change(&mut stream, step));
            let loaded = reloaded(&stream);
            prop_assert!(loaded.entries(0..loaded.len()).eq(stream.entries(0..stream.len())));
            prop_assert_eq!(loaded.state(), stream.state());
            prop_assert!(loaded.groups().eq(stream.groups()));
        }

        /// Damaged content is either refused, or loads as a different stream.
        #[test]
        fn damaged_content_does_not_panic(
            steps in proptest::collection::vec((0..14u8, any::<u8>(), any::<u8>()), 1..60),
            (at, bits) in (any::<usize>(), 1..=u8::MAX),
        ) {
            let mut stream = Collection::new(Kind::Stream, 7);
            steps.iter().for_each(|step| change(&mut stream, *step));
            let mut bytes = saved(&stream);
            let at = at % bytes.len();
            bytes[at] ^= bits;
            if let Some(mut damaged) = Collection::load(Kind::Stream, 7, &bytes) {
                steps.into_iter().for_each(|step| change(&mut damaged, step));
            }
        }
    }

    proptest! {
        #[test]
        fn short_ids_are_the_same(
            steps in proptest::collection::vec((0..300u64, 0..3u64, any::<bool>()), 1..100),
            asked in (0..20_000u64, 0..3u64),
        ) {
            let mut streams = [Collection::new(Kind::Stream, 7), Collection::new(Kind::Stream, 7)];
            let asked = Id { ms: asked.0, seq: asked.1 };
            for (ms, seq, is_new) in steps {
                let last = streams[0].state().last;
                let id = Id { ms: last.ms + ms + 1, seq };
                if is_new && ms < 30 {
                    streams.iter_mut().for_each(|stream| stream.trim(usize::MAX));
                    streams[0].begin_at(id.ms);
                }
                for stream in &mut streams {
                    stream.add_entry(id, &[b"f", id.to_string().as_bytes()]);
                }
            }
            let [short, long] = &streams;
            prop_assert!(short.bytes() <= long.bytes() + 9);
            prop_assert!(short.entries(0..short.len()).eq(long.entries(0..long.len())));
            prop_assert_eq!(short.id_at(0), long.id_at(0));
            let places = |stream: &Collection| (stream.place_from(asked), stream.entry_place(asked));
            prop_assert_eq!(places(short), places(long));
        }
    }

    #[test]
    fn ids_have_the_order_of_their_bytes() {
        let numbers = [0, 1, 255, 256, 1 << 40, u64::MAX - 1, u64::MAX];
        let ids: Vec<Id> = numbers.iter().flat_map(|ms| numbers.map(|seq| Id { ms: *ms, seq })).collect();
        assert!(ids.is_sorted_by_key(|id| id.encode()));
        assert!(ids.iter().all(|id| Id::decode(&id.encode()) == Some(*id)));
        assert_eq!((Id::MAX.next(), Id::default().previous()), (None, None));
    }
}
