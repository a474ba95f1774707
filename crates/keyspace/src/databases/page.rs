//! A page: a few keys with their values in one allocation, and one bucket of a key table. With one allocation
//! per key, the reference count, the pointer and the allocator's rounding would need more memory than a short
//! key and its value. Clones of a page share its memory.
//!
//! A page begins with an index, so that a search rarely reads a wrong key. A long key or value lies *outside*
//! the page, in an allocation of its own. The index has for each key:
//!
//! | bits | index |
//! |---|---|
//! | 8 | a part of the hash |
//! | 14 | bytes of the record |
//! | 2 | how many of key and value lie outside of the page |
//!
//! The records follow in the same order:
//!
//! | bytes | record |
//! |---|---|
//! | 1 | from the lowest bit: the type (3), bytes of the version minus 1 (3), form of the deadline (2) |
//! | 1 | bytes of the key; [`OUTSIDE`] if it lies outside |
//! | 3 to 8 | version |
//! | 0, 6 or 8 | deadline |
//! | | key and value, unless they lie outside |
//!
//! No other server and no file sees this layout.

use std::ops::Range;

use smallvec::SmallVec;
use triomphe::{Arc, HeaderSliceWithLengthProtected, ThinArc};

use crate::values::collection::Kind;
use crate::values::record::{Held, Record};
use crate::values::value::{Body, Meta, More};

/// The most bytes of a key or value inside the page. A longer key or value lies outside. The limit is low
/// because each change of a length copies the page, and so does the first change during a snapshot.
const INSIDE_BYTES_MAX: usize = 200;
const OUTSIDE: u8 = u8::MAX;
const INDEX_BYTES: usize = 3;
const KIND_BITS: u8 = 7;
const LENGTH_BITS: u32 = 14;
/// Bytes of a deadline in each of its forms. Six are enough until the year 10889.
const DEADLINE_BYTES: [usize; 4] = [0, 6, 8, 8];
/// The fewest bytes of a version. Shorter versions last only for a moment, and a page is copied when a
/// version grows.
const VERSION_BYTES_MIN: usize = 3;
/// The weight of a key besides its bytes, see [`Page::weight`].
const KEY_WEIGHT: usize = 64;

const _: () = assert!(INSIDE_BYTES_MAX < OUTSIDE as usize && 18 + 2 * INSIDE_BYTES_MAX < 1 << LENGTH_BITS);

/// A buffer that is large enough for nearly every page.
type PageBytes = SmallVec<[u8; 2_048]>;

/// A few keys with their values in one allocation. Clones share the memory.
#[derive(Clone)]
pub(crate) struct Page(ThinArc<Head, u8>);

#[derive(Clone, Default)]
struct Head {
    keys: usize,
    /// Long keys and values, in the order of the records.
    outside: Box<[Body]>,
}

/// The location of a record in a page. It is valid until the page changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Place {
    number: usize,
    /// The offset of the record in bytes, counted from the end of the index.
    at: usize,
    outside: usize,
}

/// Collects the records of a page.
#[derive(Default)]
pub(crate) struct PageBuilder {
    index: Vec<u8>,
    records: Vec<u8>,
    outside: Vec<Body>,
}

/// The parts of a page or a builder.
#[derive(Clone, Copy)]
pub(crate) struct Records<'a> {
    index: &'a [[u8; INDEX_BYTES]],
    records: &'a [u8],
    outside: &'a [Body],
}

/// The part of a hash that the index of a page stores. The choice of key table and page uses other bits.
pub(crate) fn tag_of(hash: u64) -> u8 {
    (hash >> 56) as u8
}

fn index_item(tag: u8, bytes: usize, outside: usize) -> [u8; INDEX_BYTES] {
    let [low, high] = ((outside << LENGTH_BITS | bytes) as u16).to_le_bytes();
    [tag, low, high]
}

/// Bytes of a record, and how many of its parts lie outside.
#[inline]
fn lengths([_, low, high]: [u8; INDEX_BYTES]) -> (usize, usize) {
    let both = usize::from(u16::from_le_bytes([low, high]));
    (both % (1 << LENGTH_BITS), both >> LENGTH_BITS)
}

/// The little-endian number in the first `count` bytes. `count` is 1 to 8.
#[inline]
fn number(bytes: &[u8], count: usize) -> u64 {
    match bytes.first_chunk() {
        Some(eight) => u64::from_le_bytes(*eight) & u64::MAX >> (64 - 8 * count),
        None => bytes[..count].iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)),
    }
}

/// Encodes the part of a record that precedes its key. Returns a buffer, and how many of its bytes are used.
#[inline]
fn head_of(kind: u8, key_bytes: u8, Meta { version, deadline_ms }: Meta) -> ([u8; 18], usize) {
    let version_bytes = ((version | 1).ilog2() as usize / 8 + 1).max(VERSION_BYTES_MIN);
    let form = usize::from(deadline_ms != 0) + usize::from(deadline_ms >> (8 * DEADLINE_BYTES[1]) != 0);
    let mut head = [0; 18];
    head[0] = kind | (version_bytes as u8 - 1) << 3 | (form as u8) << 6;
    head[1] = key_bytes;
    head[2..10].copy_from_slice(&version.to_le_bytes());
    head[2 + version_bytes..][..8].copy_from_slice(&deadline_ms.to_le_bytes());
    (head, 2 + version_bytes + DEADLINE_BYTES[form])
}

/// A record in the form that it has in a page.
struct Encoded<'a> {
    head: [u8; 18],
    head_bytes: usize,
    inside: [&'a [u8]; 2],
    outside: [Option<Body>; 2],
}

impl<'a> Encoded<'a> {
    #[inline]
    fn of(Record { key, meta, kind, held }: Record<'a>) -> Self {
        let split = |held: Held<'a>| match held.block() {
            Ok(block) if block.len() <= INSIDE_BYTES_MAX => (block, None),
            Ok(_) | Err(_) => (&[][..], Some(held.to_body())),
        };
        let ((key, long_key), (value, long_value)) = (split(Held::Borrowed(key)), split(held));
        let key_bytes = if long_key.is_some() { OUTSIDE } else { key.len() as u8 };
        let (head, head_bytes) = head_of(kind.map_or(0, |kind| kind as u8), key_bytes, meta);
        Self { head, head_bytes, inside: [key, value], outside: [long_key, long_value] }
    }

    #[inline]
    fn parts(&self) -> [&[u8]; 3] {
        [&self.head[..self.head_bytes], self.inside[0], self.inside[1]]
    }

    #[inline]
    fn lengths(&self) -> (usize, usize) {
        (self.parts().iter().map(|part| part.len()).sum(), self.outside.iter().flatten().count())
    }
}

impl Place {
    #[inline]
    fn next(self, item: [u8; INDEX_BYTES]) -> Self {
        let (bytes, outside) = lengths(item);
        Self { number: self.number + 1, at: self.at + bytes, outside: self.outside + outside }
    }
}

impl<'a> Records<'a> {
    /// The places of all records, with the parts of their hashes.
    #[inline]
    pub(crate) fn places(self) -> impl Iterator<Item = (u8, Place)> + 'a {
        let mut next = Place::default();
        self.index.iter().map(move |item| {
            let place = next;
            next = place.next(*item);
            (item[0], place)
        })
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Record<'a>> {
        self.places().map(move |(_, place)| self.get(place))
    }

    /// The first record whose partial hash in the index is `tag`, and for which `is_it` holds.
    #[inline(always)]
    pub(crate) fn find(self, tag: u8, is_it: impl Fn(Record<'a>) -> bool) -> Option<(Place, Record<'a>)> {
        let mut place = Place::default();
        for item in self.index {
            if item[0] == tag {
                let record = self.get(place);
                if is_it(record) {
                    return Some((place, record));
                }
            }
            place = place.next(*item);
        }
        None
    }

    /// Decodes a record. The function is inlined, so it computes only what the caller uses.
    #[inline(always)]
    pub(crate) fn get(self, place: Place) -> Record<'a> {
        let (bytes, outside) = lengths(self.index[place.number]);
        let all = &self.records[place.at..];
        let (flags, key_bytes) = (all[0], all[1]);
        let version_bytes = usize::from(flags >> 3 & 7) + 1;
        let deadline_bytes = DEADLINE_BYTES[usize::from(flags >> 6)];
        let deadline_ms =
            if deadline_bytes == 0 { 0 } else { number(&all[2 + version_bytes..], deadline_bytes) };
        let meta = Meta { version: number(&all[2..], version_bytes), deadline_ms };
        let inside = &all[2 + version_bytes + deadline_bytes..bytes];
        let (key, held) = if key_bytes == OUTSIDE {
            let (key, value) = self.with_long_key(place);
            (key, value.map_or(Held::Borrowed(inside), Held::Shared))
        } else {
            let (key, value) = inside.split_at(usize::from(key_bytes));
            let long_value = || Held::Shared(&self.outside[place.outside]);
            (key, if outside == 0 { Held::Borrowed(value) } else { long_value() })
        };
        Record { key, meta, kind: Kind::from_number(flags & KIND_BITS), held }
    }

    /// The key of a record whose key lies outside, and the value if that lies outside, too.
    #[cold]
    fn with_long_key(self, place: Place) -> (&'a [u8], Option<&'a Body>) {
        let outside = self.outside_of(place);
        (Held::Shared(&outside[0]).block().ok().expect("a long key is a block"), outside.get(1))
    }

    /// The bytes of a record. Only the index is read, so the record causes no cache miss.
    #[inline]
    pub(crate) fn bytes_of(self, place: Place) -> &'a [u8] {
        &self.records[place.at..place.next(self.index[place.number]).at]
    }

    /// The parts of a record that lie outside. They are not read, so they cause no cache miss.
    #[inline]
    pub(crate) fn outside_of(self, place: Place) -> &'a [Body] {
        &self.outside[place.outside..place.next(self.index[place.number]).outside]
    }

    /// The weight of these records, see [`Page::weight`].
    pub(crate) fn weight(self) -> usize {
        self.records.len() + self.index.len() * KEY_WEIGHT
    }
}

impl PageBuilder {
    pub(crate) fn records(&self) -> Records<'_> {
        Records { index: self.index.as_chunks().0, records: &self.records, outside: &self.outside }
    }

    /// Adds a record, and returns its place.
    pub(crate) fn add(&mut self, tag: u8, record: Record<'_>) -> Place {
        let (number, at) = (self.index.len() / INDEX_BYTES, self.records.len());
        let (place, new) = (Place { number, at, outside: self.outside.len() }, Encoded::of(record));
        let (bytes, outside) = new.lengths();
        self.index.extend(index_item(tag, bytes, outside));
        new.parts().into_iter().for_each(|part| self.records.extend_from_slice(part));
        self.outside.extend(new.outside.into_iter().flatten());
        place
    }

    /// Adds a record of another page.
    pub(crate) fn copy(&mut self, from: Records<'_>, place: Place) {
        let item = from.index[place.number];
        let end = place.next(item);
        self.index.extend(item);
        self.records.extend_from_slice(&from.records[place.at..end.at]);
        self.outside.extend_from_slice(&from.outside[place.outside..end.outside]);
    }

    /// Makes a page of the records. The builder is empty afterwards.
    pub(crate) fn finish(&mut self) -> Page {
        let head = Head { keys: self.index.len() / INDEX_BYTES, outside: self.outside.drain(..).collect() };
        self.index.extend_from_slice(&self.records);
        let page = Page(ThinArc::from_header_and_slice(head, &self.index));
        self.clear();
        page
    }

    pub(crate) fn clear(&mut self) {
        self.index.clear();
        self.records.clear();
        self.outside.clear();
    }
}

impl Page {
    #[inline]
    pub(crate) fn records(&self) -> Records<'_> {
        let Head { keys, outside } = &self.0.header.header;
        let (index, records) = self.0.slice.split_at(keys * INDEX_BYTES);
        Records { index: index.as_chunks().0, records, outside }
    }

    /// Reads the head and the index, so that they are in the processor's cache.
    pub(crate) fn touch(&self) -> u8 {
        self.0.slice.get(12 * INDEX_BYTES).copied().unwrap_or(0)
    }

    pub(crate) fn keys(&self) -> usize {
        self.0.header.header.keys
    }

    /// A measure of the page's size that grows with the time of a search or a copy.
    #[inline]
    pub(crate) fn weight(&self) -> usize {
        self.records().weight()
    }

    /// The address of the page, without reading its memory.
    pub(crate) fn address(&self) -> usize {
        self.0.ptr().addr()
    }

    /// Changes the page in place, or a copy of it if a snapshot shares it.
    #[inline]
    fn change<R>(&mut self, change: impl FnOnce(&mut HeaderSliceWithLengthProtected<Head, u8>) -> R) -> R {
        if ThinArc::strong_count(&self.0) > 1 {
            self.0 = ThinArc::from_header_and_slice(self.0.header.header.clone(), &self.0.slice);
        }
        self.0.with_arc_mut(|page| change(Arc::get_mut(page).expect("nothing shares it")))
    }

    /// Replaces the record at the place `old`, or adds a record if `old` is `None`.
    #[inline]
    pub(crate) fn put(&mut self, old: Option<Place>, tag: u8, record: Record<'_>) -> Place {
        let new = Encoded::of(record);
        let Records { index, records, outside } = self.records();
        let Some(place) = old else {
            let end = Place { number: index.len(), at: records.len(), outside: outside.len() };
            self.splice(end..end, Some((tag, new)));
            return end;
        };
        let item = index[place.number];
        if lengths(item) != new.lengths() {
            self.splice(place..place.next(item), Some((tag, new)));
            return place;
        }
        let mut at = index.len() * INDEX_BYTES + place.at;
        self.change(|page| {
            for part in new.parts() {
                page.slice_mut()[at..][..part.len()].copy_from_slice(part);
                at += part.len();
            }
            let bodies = page.header_mut().outside[place.outside..].iter_mut();
            bodies.zip(new.outside.into_iter().flatten()).for_each(|(old, new)| *old = new);
        });
        place
    }

    pub(crate) fn remove(&mut self, place: Place) {
        self.splice(place..place.next(self.records().index[place.number]), None);
    }

    /// Rebuilds the page, with `new` in place of the records from `start` to `end`.
    fn splice(&mut self, Range { start, end }: Range<Place>, new: Option<(u8, Encoded<'_>)>) {
        let Records { index, records, .. } = self.records();
        let mut bytes = PageBytes::new();
        bytes.extend_from_slice(index[..start.number].as_flattened());
        if let Some((tag, new)) = &new {
            let (length, outside) = new.lengths();
            bytes.extend_from_slice(&index_item(*tag, length, outside));
        }
        bytes.extend_from_slice(index[end.number..].as_flattened());
        let keys = bytes.len() / INDEX_BYTES;
        bytes.extend_from_slice(&records[..start.at]);
        new.iter().flat_map(|(_, new)| new.parts()).for_each(|part| bytes.extend_from_slice(part));
        bytes.extend_from_slice(&records[end.at..]);
        let added = new.map_or([None, None], |(_, new)| new.outside);
        let mut outside = self.take_outside();
        if start.outside != end.outside || added.iter().any(Option::is_some) {
            let mut bodies = outside.into_vec();
            bodies.reserve_exact(added.iter().flatten().count().saturating_sub(end.outside - start.outside));
            bodies.splice(start.outside..end.outside, added.into_iter().flatten());
            outside = bodies.into_boxed_slice();
        }
        self.0 = ThinArc::from_header_and_slice(Head { keys, outside }, &bytes);
    }

    /// Takes the long keys and values for a page that replaces this page. Cloning them would cause a cache
    /// miss for each value.
    fn take_outside(&mut self) -> Box<[Body]> {
        if self.0.header.header.outside.is_empty() || ThinArc::strong_count(&self.0) > 1 {
            return self.0.header.header.outside.clone();
        }
        self.change(|page| std::mem::take(&mut page.header_mut().outside))
    }

    /// Gives a record another version and deadline.
    pub(crate) fn set_meta(&mut self, place: Place, meta: Meta) {
        let records = self.records();
        let old = &records.records[place.at..];
        let (head, head_bytes) = head_of(old[0] & KIND_BITS, old[1], meta);
        if head[0] != old[0] {
            // The lengths of version or deadline change, so the record is rewritten.
            let (tag, page) = (records.index[place.number][0], self.clone());
            self.put(Some(place), tag, Record { meta, ..page.records().get(place) });
            return;
        }
        let at = records.index.len() * INDEX_BYTES + place.at;
        self.change(|page| page.slice_mut()[at..][..head_bytes].copy_from_slice(&head[..head_bytes]));
    }

    /// Changes a string that is stored in chunks, or a collection that is not packed into one block. `None`
    /// if the value is neither.
    pub(crate) fn change_more<R>(&mut self, place: Place, change: impl FnOnce(&mut More) -> R) -> Option<R> {
        let end = place.next(self.records().index[place.number]);
        self.change(|page| match page.header_mut().outside[place.outside..end.outside].last_mut()? {
            Body::More(more) => Some(change(Arc::make_mut(more))),
            Body::Block(_) => None,
        })
    }
}
