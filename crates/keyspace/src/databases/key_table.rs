//! A key table: one of the hash tables over which a database spreads its keys. Its buckets are
//! [pages](crate::databases::page). The table grows and shrinks by one page at a time (linear hashing), so
//! its memory always follows the number of its keys.

use std::fmt;
use std::hint::black_box;

use crate::basics::hashing::Hasher;
use crate::databases::page::{Page, PageBuilder, Place, Records, tag_of};
use crate::databases::slot::Slot;
use crate::values::record::Record;

/// If the average [`Page::weight`] (a measure of size) exceeds this, a page is split. A page of this weight
/// holds a dozen counters, or four values of 200 bytes. Larger pages would save little memory.
const PAGE_WEIGHT: usize = 1_024;
/// The pages that an iterator fetches from memory together.
const TOUCHED_PAGES: usize = 16;
/// If the average weight falls below this, two pages are joined.
const JOINED_WEIGHT: usize = PAGE_WEIGHT * 7 / 8;
/// The number of *positions* in a key table. The position of a key is the lowest bits of its hash in reverse
/// order, so the keys of a page are one range of positions, however many pages there are.
///
/// **Part of the log format**, because of the cursor of `SCAN`. With more positions, the cursor of a sharded
/// cluster would soon be too long for the numbers of Lua.
pub(crate) const POSITIONS: u64 = 1 << POSITION_BITS;
const POSITION_BITS: u32 = 24;

/// A hash table with a part of the keys of a database.
#[derive(Default)]
pub(crate) struct KeyTable {
    pages: Vec<Page>,
    keys: usize,
    /// The sum of the weights of all pages.
    weight: usize,
    /// The highest version of a key that was removed from this key table. A transaction that watches a
    /// missing key fails if this version is newer than its `WATCH`, because the key may have existed in
    /// between.
    pub(crate) removed: u64,
}

/// Cloning increments the reference count of each page, and each increment causes a cache miss. Reading all
/// pages first is faster, because the processor fetches several at once. Writers wait for this clone while a
/// snapshot is taken.
impl Clone for KeyTable {
    fn clone(&self) -> Self {
        black_box(self.pages.iter().fold(0, |all, page| all ^ page.keys()));
        Self { pages: self.pages.clone(), ..*self }
    }
}

impl fmt::Debug for KeyTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.keys)
    }
}

/// The page of a hash, from its lowest bits. If that page does not exist yet, the key is in the page that
/// will be split to create it.
#[inline]
fn page_of(hash: u64, pages: usize) -> usize {
    let all = pages.next_power_of_two();
    let number = hash as usize & (all - 1);
    if number < pages { number } else { number - all / 2 }
}

/// Converts a hash to its position, and a position to the lowest bits of its hashes.
pub(crate) fn reversed(bits: u64) -> u64 {
    bits.reverse_bits() >> (u64::BITS - POSITION_BITS)
}

impl KeyTable {
    /// Builds a key table from the records at these places, which have these hashes. `None` if a key occurs
    /// twice.
    pub(crate) fn of(
        records: Records<'_>,
        places: &mut [(u64, Place)],
        page: &mut PageBuilder,
    ) -> Option<Self> {
        let weight = records.weight();
        let count = weight.div_ceil(PAGE_WEIGHT);
        places.sort_unstable_by_key(|(hash, _)| (page_of(*hash, count), *hash));
        for alike in places.chunk_by(|(one, _), (other, _)| one == other).filter(|alike| alike.len() > 1) {
            let mut keys: Vec<&[u8]> = alike.iter().map(|(_, place)| records.get(*place).key).collect();
            keys.sort_unstable();
            keys.windows(2).all(|pair| pair[0] != pair[1]).then_some(())?;
        }
        let mut rest = places.iter().peekable();
        let pages = (0..count).map(|number| {
            while let Some((_, place)) = rest.next_if(|(hash, _)| page_of(*hash, count) == number) {
                page.copy(records, *place);
            }
            page.finish()
        });
        Some(Self { pages: pages.collect(), keys: places.len(), weight, removed: 0 })
    }

    /// The number of keys.
    pub(crate) fn len(&self) -> usize {
        self.keys
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys == 0
    }

    /// All keys, in an order that differs from server to server.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Record<'_>> {
        self.iter_from(0)
    }

    /// All keys but the first `skipped`, in the order of `iter`.
    pub(crate) fn iter_from(&self, mut skipped: usize) -> impl Iterator<Item = Record<'_>> {
        let mut pages = &self.pages[..];
        while let [first, rest @ ..] = pages
            && first.keys() <= skipped
        {
            (pages, skipped) = (rest, skipped - first.keys());
        }
        // Pages lie anywhere in memory. If several are touched at once, the waits for them overlap.
        let touch = |pages: &&[Page]| _ = black_box(pages.iter().map(Page::keys).sum::<usize>());
        pages
            .chunks(TOUCHED_PAGES)
            .inspect(touch)
            .flatten()
            .flat_map(|page| page.records().iter())
            .skip(skipped)
    }

    /// The keys from this position on, with their positions. They are sorted by position and then by name, so
    /// their order is equal on all servers. Reads one page at a time.
    pub(crate) fn ordered_from(&self, hasher: Hasher, start: u64) -> impl Iterator<Item = (u64, Record<'_>)> {
        let (count, mut next) = (self.pages.len(), start);
        let pages = std::iter::from_fn(move || {
            (next < POSITIONS && self.keys > 0).then_some(())?;
            let (number, half) = (page_of(reversed(next), count), count.next_power_of_two() / 2);
            // A page that has not been split yet has twice as many positions as the others.
            let is_whole = number < half && number + half >= count;
            let width = POSITIONS / if is_whole { half } else { count.next_power_of_two() } as u64;
            next = next - next % width + width;
            Some(&self.pages[number])
        });
        pages.flat_map(move |page| {
            let keys = page.records().iter().map(|record| (reversed(hasher.hash(record.key)), record));
            let mut keys: Vec<_> = keys.filter(|(position, _)| *position >= start).collect();
            keys.sort_unstable_by_key(|(position, record)| (*position, record.key));
            keys
        })
    }

    /// A random key. Keys in pages with few other keys are chosen more often.
    pub(crate) fn sample(&self, random: u64) -> Option<Record<'_>> {
        let (before, after) = self.pages.split_at((random as usize).checked_rem(self.pages.len())?);
        let page = after.iter().chain(before).find(|page| page.keys() > 0)?;
        let (_, place) = page.records().places().nth((random >> 32) as usize % page.keys())?;
        Some(page.records().get(place))
    }

    /// The page in which a key with this hash would be.
    #[inline]
    pub(crate) fn page(&self, hash: u64) -> Option<&Page> {
        self.pages.get(page_of(hash, self.pages.len()))
    }

    /// The record for which `is_it` holds, among those that may have this hash.
    #[inline]
    pub(crate) fn find<'a>(&'a self, hash: u64, is_it: impl Fn(Record<'a>) -> bool) -> Option<Record<'a>> {
        Some(self.page(hash)?.records().find(tag_of(hash), is_it)?.1)
    }

    /// Adds, changes or removes a key.
    #[inline]
    pub(crate) fn change<R>(
        &mut self,
        (hasher, hash): (Hasher, u64),
        key: &[u8],
        change: impl FnOnce(&mut Slot<'_>) -> R,
    ) -> R {
        if self.pages.is_empty() {
            self.pages = vec![PageBuilder::default().finish()];
        }
        let number = page_of(hash, self.pages.len());
        let page = &mut self.pages[number];
        let (keys, weight) = (self.keys - page.keys(), self.weight - page.weight());
        let result = change(&mut Slot::new(page, tag_of(hash), key));
        (self.keys, self.weight) = (keys + page.keys(), weight + page.weight());
        if self.weight > self.pages.len() * PAGE_WEIGHT {
            self.split(hasher);
        } else if self.weight <= (self.pages.len() - 1) * JOINED_WEIGHT {
            self.join();
        }
        result
    }

    /// Adds a page, which takes about half of the keys of an existing page.
    fn split(&mut self, hasher: Hasher) {
        let new = self.pages.len();
        let old = page_of(new as u64, new);
        let records = self.pages[old].records();
        let mut halves = [PageBuilder::default(), PageBuilder::default()];
        for (_, place) in records.places() {
            let moves = page_of(hasher.hash(records.get(place).key), new + 1) == new;
            halves[usize::from(moves)].copy(records, place);
        }
        self.pages[old] = halves[0].finish();
        self.pages.push(halves[1].finish());
    }

    /// The reverse of [`KeyTable::split`]. A key table without keys has no page.
    fn join(&mut self) {
        let last = self.pages.pop().expect("a shard that has changed has a page");
        let count = self.pages.len();
        if let Some(other) = self.pages.get_mut(page_of(count as u64, count)) {
            let mut both = PageBuilder::default();
            for records in [other.records(), last.records()] {
                records.places().for_each(|(_, place)| both.copy(records, place));
            }
            *other = both.finish();
        }
        if count <= self.pages.capacity() / 4 {
            self.pages.shrink_to(2 * count);
        }
    }
}

#[cfg(test)]
mod tests;
