//! Decodes bytes from a disk or another server. Every read is checked; nothing panics.

use bytes::{Buf, Bytes};
use quorate_keyspace::Command;

/// The bytes are too short or violate the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed(
    /// The problem, for the server's log output.
    pub &'static str,
);

/// Reads little-endian numbers and byte strings. Byte strings are shared, not copied.
pub(crate) struct Reader(Bytes);

impl Reader {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self(bytes)
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of remaining bytes.
    pub(crate) fn rest(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Malformed> {
        self.0.try_get_u8().map_err(|_| Malformed("ends within a byte"))
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Malformed> {
        self.0.try_get_u16_le().map_err(|_| Malformed("ends within a number"))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        self.0.try_get_u32_le().map_err(|_| Malformed("ends within a number"))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Malformed> {
        self.0.try_get_u64_le().map_err(|_| Malformed("ends within a number"))
    }

    pub(crate) fn u128(&mut self) -> Result<u128, Malformed> {
        self.0.try_get_u128_le().map_err(|_| Malformed("ends within a number"))
    }

    pub(crate) fn take(&mut self, length: usize) -> Result<Bytes, Malformed> {
        if self.0.len() < length {
            return Err(Malformed("a length runs past the end"));
        }
        Ok(self.0.split_to(length))
    }

    /// A byte string: 4 bytes for its length, then its content.
    pub(crate) fn bytes(&mut self) -> Result<Bytes, Malformed> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    pub(crate) fn command(&mut self) -> Result<Command, Malformed> {
        Command::decode(&mut self.0).map_err(|malformed| Malformed(malformed.0))
    }

    /// Fails if there are more bytes.
    pub(crate) fn end(self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed("bytes are left over")) }
    }
}
