//! Buffers that all client connections share. Only one connection reads or writes at a time.

use std::cell::{RefCell, RefMut};

use bytes::BytesMut;

/// Size of the buffer that connections read into, one after the other.
const READING_BYTES: usize = 64 << 10;
/// The largest write buffer that is kept.
const WRITING_BYTES_MAX: usize = 256 << 10;
/// The maximum number of unwritten bytes that a connection copies, so that it can give the shared write
/// buffer back.
const REST_COPIED_BYTES_MAX: usize = 4 << 10;

/// One buffer to read into, and one to write from. Idle connections use no memory, and these buffers stay in
/// the CPU cache.
#[derive(Debug)]
pub(crate) struct Buffers {
    reading: RefCell<BytesMut>,
    writing: RefCell<BytesMut>,
    /// For the frames of shared connections, which are read while a command is still in `reading`.
    frames: RefCell<BytesMut>,
}

impl Default for Buffers {
    fn default() -> Self {
        let reading = RefCell::new(BytesMut::with_capacity(READING_BYTES));
        Self { reading, writing: RefCell::default(), frames: RefCell::default() }
    }
}

impl Buffers {
    /// An empty buffer with room for `room` bytes. The caller must split off what it has read.
    pub(crate) fn reading(&self, room: usize) -> RefMut<'_, BytesMut> {
        let mut reading = self.reading.borrow_mut();
        debug_assert!(reading.is_empty(), "a connection left bytes in the shared buffer");
        // Reuses the memory if no connection holds a part of it, and allocates otherwise.
        reading.reserve(room);
        reading
    }

    /// An empty buffer with room for `room` bytes of a shared connection.
    pub(crate) fn frames(&self, room: usize) -> RefMut<'_, BytesMut> {
        let mut frames = self.frames.borrow_mut();
        frames.clear();
        frames.reserve(room);
        frames
    }

    /// Gives the connection the shared write buffer, if the connection has no buffer of its own.
    pub(crate) fn lend(&self, writing: &mut BytesMut) {
        if writing.capacity() == 0 {
            std::mem::swap(writing, &mut self.writing.borrow_mut());
        }
    }

    /// Takes the write buffer back if nearly all of it was written. The connection keeps a copy of the rest.
    pub(crate) fn give_back(&self, writing: &mut BytesMut) {
        if writing.len() > REST_COPIED_BYTES_MAX {
            return;
        }
        let mut kept = self.writing.borrow_mut();
        let rest = BytesMut::from(&writing[..]);
        let mut given = std::mem::replace(writing, rest);
        given.clear();
        if (kept.capacity()..=WRITING_BYTES_MAX).contains(&given.capacity()) {
            *kept = given;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_not_overwritten_while_a_connection_holds_them() {
        let buffers = Buffers::default();
        let mut held = Vec::new();
        for byte in 0..=255 {
            let mut reading = buffers.reading(1_000);
            reading.resize(1_000, byte);
            held.push((byte, reading.split().freeze()));
        }
        assert!(held.iter().all(|(byte, bytes)| bytes.iter().all(|read| read == byte)));
    }

    #[test]
    fn the_read_buffer_is_reused_when_no_connection_holds_a_part_of_it() {
        let buffers = Buffers::default();
        let mut places = Vec::new();
        for _ in 0..1_000 {
            let mut reading = buffers.reading(READING_BYTES / 2);
            reading.resize(READING_BYTES / 4, 0);
            places.push(reading.split().as_ptr() as usize);
        }
        let reach = places.iter().max().unwrap() - places.iter().min().unwrap();
        assert!(reach < READING_BYTES, "more than one buffer was allocated");
    }

    #[test]
    fn the_write_buffer_is_lent_to_one_connection_at_a_time() {
        let buffers = Buffers::default();
        let mut first = BytesMut::with_capacity(100);
        buffers.give_back(&mut first);
        buffers.lend(&mut first);
        assert_eq!(first.capacity(), 100);
        first.extend_from_slice(b"not written");
        buffers.give_back(&mut first);
        let mut second = BytesMut::new();
        buffers.lend(&mut second);
        assert_eq!((&first[..], second.capacity()), (&b"not written"[..], 100));
        second.extend_from_slice(&[b'x'; REST_COPIED_BYTES_MAX + 1]);
        buffers.give_back(&mut second);
        let mut third = BytesMut::new();
        buffers.lend(&mut third);
        assert_eq!((second.len(), third.capacity()), (REST_COPIED_BYTES_MAX + 1, 0));
    }
}
