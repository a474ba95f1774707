//! Writes a file that Redis and Valkey load.

use std::io::{self, Write};

use quorate_keyspace::Record;
use quorate_keyspace::dump::{Dialect, FOOTER_BYTES, checksum_after, put_length, put_text, write_in_pieces};

use crate::types::VERSION_OF_VALKEY;
use crate::{Key, mark};

/// Writes an RDB file. Its version decides which servers load it:
///
/// - 9: Redis 5.0 and later.
/// - 10: Redis 7.0 and later. Needed for streams and functions.
/// - 12 (Redis 7.4) or 80 (Valkey 9): needed for hashes whose fields expire.
pub struct Writer<W> {
    out: W,
    sum: u64,
    database: Option<u64>,
    /// A buffer for the next bytes, kept so that its memory is reused.
    bytes: Vec<u8>,
}

impl<W: Write> Writer<W> {
    /// Begins a file.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn new(out: W, version: u16) -> io::Result<Self> {
        let mut writer = Self { out, sum: 0, database: None, bytes: Vec::new() };
        let header = if version < VERSION_OF_VALKEY {
            format!("REDIS{version:04}")
        } else {
            format!("VALKEY{version:03}")
        };
        writer.bytes.extend_from_slice(header.as_bytes());
        writer.flush()?;
        Ok(writer)
    }

    /// The underlying writer.
    pub fn get_mut(&mut self) -> &mut W {
        &mut self.out
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sum = checksum_after(self.sum, &self.bytes);
        self.out.write_all(&self.bytes)?;
        self.bytes.clear();
        Ok(())
    }

    /// Writes a metadata field, such as `ctime`.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn note(&mut self, name: &str, value: &str) -> io::Result<()> {
        self.bytes.push(mark::NOTE);
        put_text(&mut self.bytes, name.as_bytes());
        put_text(&mut self.bytes, value.as_bytes());
        self.flush()
    }

    /// Writes a function library.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn library(&mut self, text: &[u8]) -> io::Result<()> {
        self.bytes.push(mark::LIBRARY);
        put_text(&mut self.bytes, text);
        self.flush()
    }

    /// Writes a key. The databases can come in any order, and more than once.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn key(&mut self, key: &Key) -> io::Result<()> {
        let Ok(payload) = &key.value else { return Ok(()) };
        self.begin_key((key.database, key.deadline_ms), payload[0], &key.name);
        self.bytes.extend_from_slice(&payload[1..payload.len() - FOOTER_BYTES]);
        self.flush()
    }

    /// Writes a key of a cluster like [`Writer::key`], but in pieces. `seed` is that of its keyspace.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn record(
        &mut self,
        database: u8,
        record: Record<'_>,
        (dialect, seed): (Dialect, u64),
    ) -> io::Result<()> {
        let deadline_ms = Some(record.meta().deadline_ms).filter(|deadline_ms| *deadline_ms > 0);
        let (mut name, mut result) = (Some(record.key()), Ok(()));
        write_in_pieces(dialect, record, seed, |mut piece| {
            if let Some(name) = name.take() {
                self.begin_key((database.into(), deadline_ms), piece[0], name);
                piece = &piece[1..];
            }
            if result.is_ok() {
                self.bytes.extend_from_slice(piece);
                result = self.flush();
            }
        });
        result
    }

    fn begin_key(&mut self, (database, deadline_ms): (u64, Option<u64>), kind: u8, name: &[u8]) {
        if self.database.replace(database) != Some(database) {
            self.bytes.push(mark::DATABASE);
            put_length(&mut self.bytes, database);
        }
        if let Some(deadline_ms) = deadline_ms {
            self.bytes.push(mark::DEADLINE_MS);
            self.bytes.extend_from_slice(&deadline_ms.to_le_bytes());
        }
        self.bytes.push(kind);
        put_text(&mut self.bytes, name);
    }

    /// Ends the file.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn finish(mut self) -> io::Result<W> {
        self.bytes.push(mark::END);
        self.flush()?;
        self.out.write_all(&self.sum.to_le_bytes())?;
        self.out.flush()?;
        Ok(self.out)
    }
}
