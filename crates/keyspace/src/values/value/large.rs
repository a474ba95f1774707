//! A long string in chunks, so that a change copies and checksums only the chunks that it touches.

use std::cell::Cell;
use std::ops::Range;
use std::sync::{Arc, LazyLock, OnceLock};

use crate::basics::hashing::mix;
use crate::values::sizes::allocated;

/// The size of a chunk in bytes. All chunks of a value are full except the last. **The digest of the state
/// depends on this size**, so it is not free to change.
pub(crate) const CHUNK_BYTES: usize = 32 << 10;

/// If a write replaces at most this many bytes, updating the checksum for each of them is faster than reading
/// the whole chunk.
const FLIPPED_BYTES_MAX: usize = 64;

thread_local! {
    static COPIED_BYTES: Cell<u64> = const { Cell::new(0) };
}

/// The bytes of shared chunks that writes on this thread have copied since the last call. A change of one
/// bit is charged little, but copies a whole chunk. **This differs between servers.**
pub fn take_copied_chunk_bytes() -> u64 {
    COPIED_BYTES.take()
}

/// A chunk of zeros, shared by all values that `SETRANGE` or `SETBIT` has extended.
static ZEROS: LazyLock<Chunk> = LazyLock::new(|| Chunk::new(vec![0; CHUNK_BYTES]));

/// For each number of bytes that follow a byte in its chunk: how the checksum changes if the highest bit of
/// that byte flips. A CRC is linear, so the change does not depend on the content of the chunk.
static CHECKSUM_CHANGES: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let after_byte = |change: u32| (0..8).fold(change, |change, _| after_bit(change));
    std::iter::successors(Some(after_byte(0x80)), |change| Some(after_byte(*change)))
        .take(CHUNK_BYTES)
        .collect()
});

/// The state of CRC-32C after one more zero bit.
fn after_bit(state: u32) -> u32 {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    state >> 1 ^ if state & 1 == 1 { POLYNOMIAL } else { 0 }
}

#[derive(Clone, Default)]
pub(crate) struct Large {
    chunks: Vec<Chunk>,
    length: usize,
    /// The sum of the digests of all chunks.
    digest: u64,
    /// The result of `PFCOUNT`, which is not part of the replicated state. Each change must clear it.
    distinct_count: OnceLock<u64>,
}

#[derive(Clone)]
struct Chunk {
    bytes: Arc<Vec<u8>>,
    checksum: u32,
}

pub(crate) fn chunk_digest(number: usize, checksum: u32) -> u64 {
    mix((number as u64) << 32 | u64::from(checksum))
}

impl Large {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        let mut large =
            Self { chunks: Vec::with_capacity(bytes.len().div_ceil(CHUNK_BYTES)), ..Self::default() };
        large.write(0, bytes);
        large
    }

    pub(crate) fn len(&self) -> usize {
        self.length
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// The cache for the result of `PFCOUNT`. It is empty after each change of the string.
    pub(crate) fn distinct_count(&self) -> &OnceLock<u64> {
        &self.distinct_count
    }

    /// The bytes from `offset` to the end of its chunk.
    pub(crate) fn piece_at(&self, offset: usize) -> Option<&[u8]> {
        self.chunks.get(offset / CHUNK_BYTES)?.bytes.get(offset % CHUNK_BYTES..)
    }

    /// Overwrites the bytes from `offset` on, and fills a gap before them with zeros.
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.distinct_count.take();
        while self.length < offset {
            self.extend_with_zeros(offset);
        }
        let mut rest = bytes;
        let mut at = offset;
        while !rest.is_empty() {
            let place = at % CHUNK_BYTES;
            let (now, later) = rest.split_at(rest.len().min(CHUNK_BYTES - place));
            self.change_chunk(at / CHUNK_BYTES, |chunk| chunk.write(place, now));
            at += now.len();
            rest = later;
        }
        self.length = self.length.max(at);
    }

    /// Takes the `length` bytes of `parts` as its content. They must equal the present content outside of the
    /// chunks with these numbers, which are the only chunks that are built and checksummed.
    pub(crate) fn rewrite<'a>(
        &mut self,
        length: usize,
        numbers: Range<usize>,
        mut parts: impl Iterator<Item = &'a [u8]>,
    ) {
        self.distinct_count.take();
        let (mut part, mut skipped) = (&[][..], numbers.start * CHUNK_BYTES);
        for number in numbers {
            let size = CHUNK_BYTES.min(length - number * CHUNK_BYTES);
            let mut bytes = Vec::with_capacity(allocated(size));
            while bytes.len() < size {
                while part.len() <= skipped {
                    skipped -= part.len();
                    part = parts.next().expect("the parts have the given length");
                }
                let rest = &part[std::mem::take(&mut skipped)..];
                let (now, later) = rest.split_at(rest.len().min(size - bytes.len()));
                bytes.extend_from_slice(now);
                part = later;
            }
            self.change_chunk(number, |chunk| *chunk = Chunk::new(bytes));
        }
        let count = length.div_ceil(CHUNK_BYTES);
        for (number, chunk) in (count..).zip(self.chunks.drain(count..)) {
            self.digest = self.digest.wrapping_sub(chunk_digest(number, chunk.checksum));
        }
        self.chunks.shrink_to(2 * count);
        self.length = length;
    }

    /// Flips the bits of `mask` in an existing byte. Unlike [`Large::write`], this reads no other byte.
    pub(crate) fn flip(&mut self, offset: usize, mask: u8) {
        self.distinct_count.take();
        self.change_chunk(offset / CHUNK_BYTES, |chunk| chunk.flip(offset % CHUNK_BYTES, mask));
    }

    /// Adds zeros up to `end` or to the end of the next chunk.
    fn extend_with_zeros(&mut self, end: usize) {
        let place = self.length % CHUNK_BYTES;
        let count = (end - self.length).min(CHUNK_BYTES - place);
        let number = self.length / CHUNK_BYTES;
        if count == CHUNK_BYTES {
            self.digest = self.digest.wrapping_add(chunk_digest(number, ZEROS.checksum));
            self.chunks.push(ZEROS.clone());
        } else {
            self.change_chunk(number, |chunk| chunk.write(place, &ZEROS.bytes[..count]));
        }
        self.length += count;
    }

    fn change_chunk(&mut self, number: usize, change: impl FnOnce(&mut Chunk)) {
        if number == self.chunks.len() {
            self.chunks.push(Chunk::new(Vec::new()));
        } else {
            let old = chunk_digest(number, self.chunks[number].checksum);
            self.digest = self.digest.wrapping_sub(old);
        }
        let chunk = &mut self.chunks[number];
        change(chunk);
        self.digest = self.digest.wrapping_add(chunk_digest(number, chunk.checksum));
    }
}

/// Builds a long string from pieces of any length, without a second copy of its bytes.
pub(crate) struct LargeBuilder {
    /// The complete chunks.
    large: Large,
    /// Without this, only the length and the digest of `large` are computed.
    keeps_chunks: bool,
    /// The beginning of the next chunk.
    open: Vec<u8>,
}

impl LargeBuilder {
    pub(crate) fn new(keeps_chunks: bool) -> Self {
        Self { large: Large::default(), keeps_chunks, open: Vec::new() }
    }

    pub(crate) fn add(&mut self, mut piece: &[u8]) {
        while !piece.is_empty() {
            let (now, later) = piece.split_at(piece.len().min(CHUNK_BYTES - self.open.len()));
            self.open.reserve_exact(now.len());
            self.open.extend_from_slice(now);
            if self.open.len() == CHUNK_BYTES {
                self.close_chunk();
            }
            piece = later;
        }
    }

    fn close_chunk(&mut self) {
        let (large, chunk) = (&mut self.large, Chunk::new(std::mem::take(&mut self.open)));
        large.digest = large.digest.wrapping_add(chunk_digest(large.length / CHUNK_BYTES, chunk.checksum));
        large.length += chunk.bytes.len();
        large.chunks.extend(self.keeps_chunks.then_some(chunk));
    }

    /// The digest, the length, and the string if its chunks were kept.
    pub(crate) fn finish(mut self) -> (u64, usize, Option<Large>) {
        if !self.open.is_empty() {
            self.close_chunk();
        }
        self.large.chunks.shrink_to_fit();
        (self.large.digest, self.large.length, self.keeps_chunks.then_some(self.large))
    }
}

impl Chunk {
    fn new(bytes: Vec<u8>) -> Self {
        let checksum = crc32c::crc32c(&bytes);
        Self { bytes: Arc::new(bytes), checksum }
    }

    fn bytes_mut(&mut self) -> &mut Vec<u8> {
        if Arc::strong_count(&self.bytes) > 1 {
            COPIED_BYTES.set(COPIED_BYTES.get().wrapping_add(self.bytes.len() as u64));
        }
        Arc::make_mut(&mut self.bytes)
    }

    fn flip(&mut self, place: usize, mask: u8) {
        self.bytes_mut()[place] ^= mask;
        self.note_flip(place, mask);
    }

    fn note_flip(&mut self, place: usize, mask: u8) {
        let mut change = CHECKSUM_CHANGES[self.bytes.len() - 1 - place];
        for bit in (0..8).rev() {
            self.checksum ^= if mask >> bit & 1 == 1 { change } else { 0 };
            change = after_bit(change);
        }
    }

    fn write(&mut self, place: usize, new: &[u8]) {
        let overwritten = new.len().min(self.bytes.len() - place);
        let is_short = overwritten <= FLIPPED_BYTES_MAX;
        if is_short {
            for (at, byte) in (place..).zip(&new[..overwritten]) {
                self.note_flip(at, self.bytes[at] ^ byte);
            }
        }
        let checksum = self.checksum;
        let bytes = self.bytes_mut();
        // Doubling the capacity would waste a third of the memory of strings that grow.
        bytes.reserve_exact(allocated(place + new.len()).saturating_sub(bytes.len()));
        bytes[place..place + overwritten].copy_from_slice(&new[..overwritten]);
        bytes.extend_from_slice(&new[overwritten..]);
        self.checksum = match is_short {
            true => crc32c::crc32c_append(checksum, &new[overwritten..]),
            false => crc32c::crc32c(bytes),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bits_give_the_digest_of_the_same_bytes() {
        let mut bytes: Vec<u8> = (0..2 * CHUNK_BYTES as u64 + 77).map(|number| mix(number) as u8).collect();
        let mut large = Large::of(&bytes);
        let edges = [0, CHUNK_BYTES - 1, CHUNK_BYTES, bytes.len() - 1];
        for at in edges.into_iter().chain((0..50).map(|number| mix(number) as usize % edges[3])) {
            let mask = mix(at as u64) as u8;
            bytes[at] ^= mask;
            large.flip(at, mask);
            assert_eq!(
                (large.digest(), large.piece_at(at).unwrap()[0]),
                (Large::of(&bytes).digest(), bytes[at])
            );
        }
    }

    #[test]
    fn short_and_long_writes_give_the_digest_of_the_same_bytes() {
        let mut bytes: Vec<u8> = (0..CHUNK_BYTES as u64 + 77).map(|number| mix(number) as u8).collect();
        let mut large = Large::of(&bytes);
        for length in [1, 9, FLIPPED_BYTES_MAX, FLIPPED_BYTES_MAX + 1, 200] {
            for at in [0, 500, CHUNK_BYTES - 3, bytes.len() - length / 2] {
                let new: Vec<u8> =
                    (0..length).map(|number| mix((at * length + number) as u64) as u8).collect();
                bytes.splice(at..bytes.len().min(at + length), new.iter().copied());
                large.write(at, &new);
                let chunks = large.chunks.iter().flat_map(|chunk| chunk.bytes.iter());
                assert!(
                    chunks.eq(&bytes) && large.digest() == Large::of(&bytes).digest(),
                    "{length} at {at}"
                );
            }
        }
    }

    /// If a change copied the whole value, a thousand readers of a growing value would hold a thousand
    /// copies.
    #[test]
    fn a_change_under_a_reader_copies_only_the_chunk_that_it_touches() {
        let mut new = Large::of(&vec![b'x'; 8 << 20]);
        let old = new.clone();
        new.write(5 << 20, b"y");
        let copied =
            old.chunks.iter().zip(&new.chunks).filter(|(old, new)| !Arc::ptr_eq(&old.bytes, &new.bytes));
        assert_eq!(copied.count(), 1);
        assert_eq!([&old, &new].map(|it| it.piece_at(5 << 20).unwrap()[0]), *b"xy");
    }
}
