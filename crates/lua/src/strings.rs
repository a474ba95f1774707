//! All strings of a script, in one buffer. Each access to their bytes is charged to the script's data budget,
//! in *cost units*.
//!
//! **These charges are part of the log format**, because they decide whether a script is stopped and undone.

use std::cmp::Ordering;
use std::ops::Range;

use crate::data_budget::{Charged, DataBudget};
use crate::value::Text;

/// The number of bytes that are copied or compared for one cost unit.
const COPIED_BYTES: usize = 64;
/// The number of bytes that are examined one by one for one cost unit.
const READ_BYTES: usize = 8;

#[derive(Clone, Copy, Debug)]
struct Slot {
    start: u32,
    length: u32,
    /// Set when the string is first used as a key.
    hash: Option<u32>,
}

/// The storage of all strings of a script.
#[derive(Debug, Default)]
pub(crate) struct Strings {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
    /// The budget of the script. Tables charge it, too.
    pub(crate) data_budget: DataBudget,
}

/// Strings with their hashes, which [`Strings::add_hashed`] adds together.
#[derive(Debug, Default)]
pub(crate) struct HashedTexts {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

impl HashedTexts {
    /// The cost units for adding and hashing a string of this length.
    pub(crate) fn cost_units(length: usize) -> u64 {
        (length / COPIED_BYTES + length / READ_BYTES) as u64
    }

    /// Returns the index of the string among these strings.
    pub(crate) fn push(&mut self, text: &[u8]) -> Text {
        let start = self.bytes.len() as u32;
        self.slots.push(Slot { start, length: text.len() as u32, hash: Some(hash_of(text)) });
        self.bytes.extend_from_slice(text);
        Text(self.slots.len() as u32 - 1)
    }

    pub(crate) fn lengths(&self) -> impl Iterator<Item = usize> {
        self.slots.iter().map(|slot| slot.length as usize)
    }
}

/// The size of the storage at one time, to which [`Strings::truncate`] returns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    bytes: usize,
    slots: usize,
}

impl Strings {
    pub(crate) fn add(&mut self, text: &[u8]) -> Charged<Text> {
        self.data_budget.burn((text.len() / COPIED_BYTES) as u64)?;
        let start = self.bytes.len();
        grow(&mut self.bytes, text.len());
        self.bytes.extend_from_slice(text);
        Ok(self.slot(start))
    }

    /// Adds strings in their order, and returns the first. The caller has charged
    /// [`HashedTexts::cost_units`] for each.
    pub(crate) fn add_hashed(&mut self, texts: &HashedTexts) -> Text {
        let first = Text(self.slots.len() as u32);
        let offset = self.bytes.len() as u32;
        grow(&mut self.bytes, texts.bytes.len());
        self.bytes.extend_from_slice(&texts.bytes);
        grow(&mut self.slots, texts.slots.len());
        self.slots.extend(texts.slots.iter().map(|slot| Slot { start: offset + slot.start, ..*slot }));
        first
    }

    /// Registers the bytes from `start` to the end of the buffer as a string.
    fn slot(&mut self, start: usize) -> Text {
        let slot = Slot { start: start as u32, length: (self.bytes.len() - start) as u32, hash: None };
        grow(&mut self.slots, 1);
        self.slots.push(slot);
        Text(self.slots.len() as u32 - 1)
    }

    /// Joins strings, and also returns how many bytes were added. If the first part is at the end of the
    /// buffer, it is extended without a copy, so a loop can append to it cheaply.
    pub(crate) fn join(&mut self, parts: &[Text]) -> Charged<(Text, usize)> {
        let had = self.bytes.len();
        let Some((first, rest)) = parts.split_first() else { return Ok((self.add(b"")?, 0)) };
        let first = self.slots[first.0 as usize];
        let is_last = (first.start + first.length) as usize == had;
        let start = if is_last { first.start as usize } else { had };
        let copied = if is_last { &[][..] } else { &parts[..1] };
        for part in copied.iter().chain(rest) {
            let part = self.slots[part.0 as usize];
            self.data_budget.burn((part.length as usize / COPIED_BYTES) as u64)?;
            grow(&mut self.bytes, part.length as usize);
            self.bytes.extend_from_within(part.start as usize..(part.start + part.length) as usize);
        }
        Ok((self.slot(start), self.bytes.len() - had))
    }

    /// A part of a string. It shares the bytes.
    pub(crate) fn part(&mut self, text: Text, from: usize, to: usize) -> Text {
        let slot = self.slots[text.0 as usize];
        debug_assert!(from <= to && to <= slot.length as usize);
        self.slots.push(Slot { start: slot.start + from as u32, length: (to - from) as u32, hash: None });
        Text(self.slots.len() as u32 - 1)
    }

    /// The bytes, for functions that look at each of them once.
    pub(crate) fn get(&self, text: Text) -> Charged<&[u8]> {
        self.data_budget.burn((self.length(text) / READ_BYTES) as u64)?;
        Ok(self.uncharged(text))
    }

    /// A part of the bytes, for functions that look at each of them once.
    pub(crate) fn get_part(&self, text: Text, part: Range<usize>) -> Charged<&[u8]> {
        self.data_budget.burn((part.len() / READ_BYTES) as u64)?;
        Ok(&self.uncharged(text)[part])
    }

    /// The bytes, for functions that only copy them.
    #[inline]
    pub(crate) fn copied(&self, text: Text) -> Charged<&[u8]> {
        self.copied_part(text, 0..self.length(text))
    }

    /// A part of the bytes, for functions that only copy them.
    #[inline]
    pub(crate) fn copied_part(&self, text: Text, part: Range<usize>) -> Charged<&[u8]> {
        self.data_budget.burn((part.len() / COPIED_BYTES) as u64)?;
        Ok(&self.uncharged(text)[part])
    }

    /// The bytes of a string of up to 15 bytes, without a charge. Empty for a longer string.
    pub(crate) fn uncharged_start(&self, text: Text) -> &[u8] {
        if self.length(text) <= 15 { self.uncharged(text) } else { &[] }
    }

    /// One byte.
    pub(crate) fn byte(&self, text: Text, at: usize) -> Option<u8> {
        self.uncharged(text).get(at).copied()
    }

    /// The bytes without a charge. Outside of this file, only the pattern matcher may call this, because it
    /// charges for each byte that it examines.
    pub(crate) fn uncharged(&self, text: Text) -> &[u8] {
        let slot = self.slots[text.0 as usize];
        &self.bytes[slot.start as usize..(slot.start + slot.length) as usize]
    }

    pub(crate) fn length(&self, text: Text) -> usize {
        self.slots[text.0 as usize].length as usize
    }

    pub(crate) fn is_hashed(&self, text: Text) -> bool {
        self.slots[text.0 as usize].hash.is_some()
    }

    /// Computes the hash of a string, so that it can be a key.
    pub(crate) fn hash(&mut self, text: Text) -> Charged<()> {
        if self.slots[text.0 as usize].hash.is_none() {
            self.slots[text.0 as usize].hash = Some(hash_of(self.get(text)?));
        }
        Ok(())
    }

    /// The hash of a string for which [`Strings::hash`] was called.
    pub(crate) fn hashed(&self, text: Text) -> u32 {
        self.slots[text.0 as usize].hash.expect("keys are hashed")
    }

    #[inline(always)]
    pub(crate) fn are_equal(&self, left: Text, right: Text) -> Charged<bool> {
        if left == right {
            return Ok(true);
        }
        let (one, other) = (&self.slots[left.0 as usize], &self.slots[right.0 as usize]);
        let may_be = one.hash.zip(other.hash).is_none_or(|(one, other)| one == other);
        if may_be && one.length == other.length { self.have_same_bytes(left, right) } else { Ok(false) }
    }

    #[inline(never)]
    fn have_same_bytes(&self, left: Text, right: Text) -> Charged<bool> {
        Ok(self.copied(left)? == self.uncharged(right))
    }

    pub(crate) fn order(&self, left: Text, right: Text) -> Charged<Ordering> {
        let length = self.length(left).min(self.length(right));
        self.data_budget.burn((length / COPIED_BYTES) as u64)?;
        Ok(self.uncharged(left).cmp(self.uncharged(right)))
    }

    pub(crate) fn mark(&self) -> Mark {
        Mark { bytes: self.bytes.len(), slots: self.slots.len() }
    }

    /// Forgets all strings since this mark, and gives back the memory of large ones.
    pub(crate) fn truncate(&mut self, mark: Mark) {
        self.bytes.truncate(mark.bytes);
        self.slots.truncate(mark.slots);
        self.bytes.shrink_to(1 << 16);
        self.slots.shrink_to(1 << 12);
    }
}

/// Makes room in a vector that can become large.
#[inline(always)]
pub(crate) fn grow<T>(vector: &mut Vec<T>, count: usize) {
    if vector.capacity() - vector.len() < count {
        grow_slowly(vector, count);
    }
}

/// Grows a vector. A large vector gets room for all bytes that a script may allocate. The operating system
/// provides memory only for the part that is used. Growing in steps would copy the vector each time. That
/// would need twice the memory, and would take most of the script's time.
#[cold]
fn grow_slowly<T>(vector: &mut Vec<T>, count: usize) {
    const SMALL_BYTES: usize = 4 << 20;
    const SCRIPT_BYTES: usize = 64 << 20;
    let length = vector.len();
    let is_small = (length + count) * size_of::<T>() < SMALL_BYTES;
    let room = if is_small { length + 16 } else { (SCRIPT_BYTES / size_of::<T>()).saturating_sub(length) };
    vector.reserve_exact(count.max(room).max(length / 4));
}

/// The hash function of Lua in Redis. The iteration order of tables depends on it.
fn hash_of(text: &[u8]) -> u32 {
    let mix =
        |hash: u32, byte: &u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add(u32::from(*byte));
    text.iter().rev().fold(text.len() as u32, mix)
}
