//! Reads the bytes, lengths and strings of an RDB file, and keeps its checksum.

use std::io::{ErrorKind, Read};

use quorate_keyspace::dump::checksum_after;
use quorate_keyspace::long_strings::STRING_BYTES_MAX;

use crate::RdbError;

/// The most bytes to read from the file at once.
const READ_BYTES: usize = 256 << 10;
/// The most bytes of a string, or of one part of a collection. A larger one is read and dropped. The longest
/// string that Quorate stores fits, with its type and length.
pub(crate) const VALUE_BYTES_MAX: u64 = STRING_BYTES_MAX + (1 << 10);

/// The code that stands in place of a string's length if the string is compressed with LZF.
const COMPRESSED: u8 = 3;

pub(crate) struct Source<R> {
    input: R,
    buffer: Box<[u8]>,
    /// The bytes of the buffer from `start` to `end` are still to be read.
    start: usize,
    end: usize,
    /// Bytes of the file before the buffer, and their checksum.
    before: u64,
    sum: u64,
    /// All bytes since [`Self::begin_value`]. Above `VALUE_BYTES_MAX`, the bytes are dropped, and only
    /// `value_bytes` counts them.
    value: Vec<u8>,
    value_bytes: u64,
}

impl<R: Read> Source<R> {
    pub(crate) fn new(input: R) -> Self {
        let buffer = vec![0; READ_BYTES].into_boxed_slice();
        Self { input, buffer, start: 0, end: 0, before: 0, sum: 0, value: Vec::new(), value_bytes: 0 }
    }

    /// How many bytes were read.
    pub(crate) fn position(&self) -> u64 {
        self.before + self.start as u64
    }

    /// The checksum of all bytes that were read.
    pub(crate) fn checksum(&self) -> u64 {
        checksum_after(self.sum, &self.buffer[..self.start])
    }

    pub(crate) fn damaged(&self, why: &'static str) -> RdbError {
        RdbError::Damaged { at: self.position(), why }
    }

    /// Begins a value of this type. Everything that is read afterwards is collected as a part of the value.
    pub(crate) fn begin_value(&mut self, kind: u8) {
        self.value = vec![kind];
        self.value_bytes = 1;
    }

    /// The bytes since [`Self::begin_value`].
    pub(crate) fn value_bytes(&self) -> u64 {
        self.value_bytes
    }

    /// Returns the collected value, or only its length if it is too large.
    pub(crate) fn end_value(&mut self) -> Result<Vec<u8>, u64> {
        let value = std::mem::take(&mut self.value);
        if self.value_bytes > VALUE_BYTES_MAX { Err(self.value_bytes) } else { Ok(value) }
    }

    /// Reads the next `count` bytes, and adds them to the collected value.
    pub(crate) fn pass(&mut self, mut count: u64) -> Result<(), RdbError> {
        while count > 0 {
            self.fill()?;
            let length = count.min((self.end - self.start) as u64) as usize;
            self.value_bytes += length as u64;
            if self.value_bytes > VALUE_BYTES_MAX {
                self.value = Vec::new();
            } else {
                self.value.extend_from_slice(&self.buffer[self.start..self.start + length]);
            }
            self.start += length;
            count -= length as u64;
        }
        Ok(())
    }

    /// Refills the buffer if it is empty.
    fn fill(&mut self) -> Result<(), RdbError> {
        if self.start < self.end {
            return Ok(());
        }
        self.sum = self.checksum();
        self.before = self.position();
        (self.start, self.end) = (0, 0);
        loop {
            match self.input.read(&mut self.buffer) {
                Ok(0) => return Err(RdbError::Incomplete { at: self.before }),
                Ok(count) => {
                    self.end = count;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(RdbError::Unreadable(error)),
            }
        }
    }

    /// Reads the next `most` bytes, or fewer at the end of the file.
    pub(crate) fn rest(&mut self, most: usize) -> Result<Vec<u8>, RdbError> {
        let mut rest = Vec::new();
        while rest.len() < most {
            match self.byte() {
                Ok(byte) => rest.push(byte),
                Err(RdbError::Incomplete { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(rest)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, RdbError> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        let mut bytes = [0; N];
        for byte in &mut bytes {
            self.fill()?;
            *byte = self.buffer[self.start];
            self.start += 1;
        }
        self.value_bytes += N as u64;
        self.value.extend_from_slice(&bytes);
        Ok(bytes)
    }

    /// Reads a length, or returns the inner `Err` with the special encoding of a string.
    fn length_or_kind(&mut self) -> Result<Result<u64, u8>, RdbError> {
        let first = self.byte()?;
        Ok(Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u64::from(first & 0x3f) << 8 | u64::from(self.byte()?),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            0xc0.. => return Ok(Err(first & 0x3f)),
            _ => return Err(self.damaged("a length has an impossible form")),
        }))
    }

    pub(crate) fn length(&mut self) -> Result<u64, RdbError> {
        self.length_or_kind()?.map_err(|_| self.damaged("there is a text in place of a length"))
    }

    /// Reads a string of any length as a part of the value.
    pub(crate) fn pass_text(&mut self) -> Result<(), RdbError> {
        let length = match self.length_or_kind()? {
            Ok(length) => length,
            Err(kind @ 0..=2) => 1 << kind,
            Err(COMPRESSED) => {
                let compressed = self.length()?;
                self.length()?;
                compressed
            }
            Err(_) => return Err(self.damaged("a text has an impossible form")),
        };
        self.pass(length)
    }

    /// Reads and decodes a string that is no part of a value.
    pub(crate) fn text(&mut self) -> Result<Vec<u8>, RdbError> {
        self.begin_value(0);
        self.pass_text()?;
        let text = self.end_value().ok().and_then(|text| quorate_keyspace::dump::text(&text[1..]));
        text.ok_or_else(|| self.damaged("a text cannot be decompressed"))
    }
}
