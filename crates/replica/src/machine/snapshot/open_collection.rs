//! A collection that spans many blocks of a snapshot. It is built while the blocks arrive, so that its bytes
//! are never in memory twice.

use quorate_keyspace::Meta;
use quorate_keyspace::collection::{BuiltCollection, CollectionBuilder};

use super::cursor::{Cursor, KeyHead, Stop};
use crate::machine::entry::StateLimits;

/// A collection with more bytes than this number of blocks is built by the thread that reads the blocks. A
/// smaller collection is copied and given to a worker, so that several of them load in parallel.
const COPIED_BLOCKS_MAX: usize = 8;

const MALFORMED: Stop = Stop::Wrong("a value does not have the form of its type");

/// The database, the name and the version of a key.
pub(super) type Name = (u8, Vec<u8>, Meta);

pub(super) struct OpenCollection {
    name: Name,
    builder: CollectionBuilder,
    /// The bytes that have not arrived yet.
    left: usize,
}

impl OpenCollection {
    /// Takes over this incomplete key, if it is a collection that is long compared with a block.
    pub(super) fn begin(
        record: &[u8],
        (limits, block_bytes): (&StateLimits, usize),
        (seed, keeps_items): (u64, bool),
    ) -> Result<Option<Self>, Stop> {
        let mut cursor = Cursor { rest: record };
        match cursor.before_value(limits) {
            Ok(KeyHead { database, kind: Some(kind), meta, key, value_bytes })
                if kind.is_collection()
                    && value_bytes > COPIED_BLOCKS_MAX * block_bytes
                    && value_bytes > cursor.rest.len() =>
            {
                let builder = CollectionBuilder::new(kind, seed, keeps_items);
                let mut open = Self { name: (database, key.to_vec(), meta), builder, left: value_bytes };
                open.add(cursor.rest)?;
                Ok(Some(open))
            }
            Ok(_) | Err(Stop::More) => Ok(None),
            Err(stop) => Err(stop),
        }
    }

    /// Returns how many of these bytes belong to the collection.
    pub(super) fn add(&mut self, bytes: &[u8]) -> Result<usize, Stop> {
        let used = bytes.len().min(self.left);
        self.builder.add(&bytes[..used]).ok_or(MALFORMED)?;
        self.left -= used;
        Ok(used)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.left == 0
    }

    pub(super) fn finish(self) -> Result<(Name, BuiltCollection), Stop> {
        Ok((self.name, self.builder.finish().ok_or(MALFORMED)?))
    }
}
