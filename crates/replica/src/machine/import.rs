//! Imports below format level 11. From that format level on, [`super::migrations`] replaces this module.
//!
//! The replicated state knows which sessions belong to the import. Only their commands can change the
//! databases into which the import copies data. A new import closes the sessions of the previous import,
//! which fences off all of its commands that are still in flight.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_keyspace::keyspace::Imported;
use quorate_keyspace::mix;

use super::Machine;
use crate::bytes_read::{Malformed, Reader};
use crate::command::{Reply, ReplyError, SessionKey};

/// The error for a `quorate import` of an older version. Such an import does not know the phases of a
/// migration, and would have to guess its steps.
pub(crate) const OLD_PROGRAM: &str = "this import could lose writes, because its program is older than the servers: use the one of their version";
/// The most sessions that can write at the same time. Above this limit, the oldest session is closed.
const WRITERS_MAX: usize = 64;
/// The most bytes of an encoded `Import`.
pub(crate) const IMPORT_BYTES_MAX: u64 = 2 + 8 + 4 + (WRITERS_MAX as u64) * 12;

/// An open import: its databases, and the sessions that may write to them.
///
/// Encoding, little-endian: databases, one bit for each (2), number (8), number of sessions (4), their keys
/// (8 and 4 each).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Import {
    databases: Imported,
    /// The number that identifies the import, chosen by the importing process.
    number: u64,
    writers: BTreeSet<SessionKey>,
}

impl Import {
    pub(crate) fn databases(&self) -> Imported {
        self.databases
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u16_le(self.databases.0);
        out.put_u64_le(self.number);
        out.put_u32_le(u32::try_from(self.writers.len()).expect("there are few"));
        for writer in &self.writers {
            out.put_u64_le(writer.index);
            out.put_u32_le(writer.ordinal);
        }
        out.freeze()
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
        let (databases, number) = (Imported(reader.u16()?), reader.u64()?);
        let mut writers = BTreeSet::new();
        for _ in 0..reader.u32()? {
            writers.insert(SessionKey { index: reader.u64()?, ordinal: reader.u32()? });
        }
        reader.end()?;
        Ok(Self { databases, number, writers })
    }

    pub(crate) fn digest(&self) -> u64 {
        self.to_bytes().iter().fold(1, |sum, byte| mix(sum ^ u64::from(*byte)))
    }
}

impl Machine {
    /// Whether this session may write into imported databases.
    pub(super) fn is_import(&self, session: SessionKey) -> bool {
        self.import.as_ref().is_some_and(|import| import.writers.contains(&session))
    }

    /// Lets this session write for the import with this number. Any other import ends, and this import takes
    /// over its databases.
    pub(super) fn join_import(&mut self, session: SessionKey, number: u64, databases: u16) -> Reply {
        if self.knows_migrations() {
            return Reply::Error(ReplyError::ImportRefused(OLD_PROGRAM.to_owned()));
        }
        if self.sessions.ttl_ms(session).is_none() {
            return Reply::Error(ReplyError::SessionExpired);
        }
        let mut import = match self.import.take() {
            Some(import) if import.number == number => import,
            old => {
                let databases = old.as_ref().map(Import::databases).unwrap_or_default();
                self.close_writers(old);
                Import { databases, number, writers: BTreeSet::new() }
            }
        };
        import.databases.0 |= databases;
        import.writers.insert(session);
        if import.writers.len() > WRITERS_MAX
            && let Some(oldest) = import.writers.pop_first()
        {
            self.sessions.close_client(oldest);
        }
        self.set_import(Some(import));
        Reply::OK
    }

    /// Ends this import. A late duplicate of the command must not end the next import.
    pub(super) fn end_import(&mut self, number: u64) -> Reply {
        let ended = self.import.take_if(|import| import.number == number);
        if ended.is_some() {
            self.set_import(None);
            self.close_writers(ended);
        }
        Reply::OK
    }

    /// Closes the sessions of an import, so that none of its commands can run any more.
    pub(super) fn close_writers(&mut self, import: Option<Import>) {
        for writer in import.into_iter().flat_map(|import| import.writers) {
            self.sessions.close_client(writer);
        }
    }

    pub(crate) fn set_import(&mut self, import: Option<Import>) {
        sabotage!(set_import(self, &import));
        self.import = import;
        self.close_databases();
    }

    /// Closes the databases of imports and migrations to all other writers.
    pub(super) fn close_databases(&mut self) {
        let of_import = self.import.as_ref().map(Import::databases).unwrap_or_default();
        self.keyspace.set_imported(Imported(of_import.0 | self.moves.closed().0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_survives_a_round_trip() {
        let writers = [(3, 0), (3, 7), (9, 1)].map(|(index, ordinal)| SessionKey { index, ordinal });
        let import = Import { databases: Imported(0x8001), number: u64::MAX, writers: writers.into() };
        assert!(import.to_bytes().len() as u64 <= IMPORT_BYTES_MAX);
        assert_eq!(Import::parse(&import.to_bytes()), Ok(import));
    }
}
