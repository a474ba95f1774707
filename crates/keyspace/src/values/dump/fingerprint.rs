//! Compares the values of two keyspaces, of which only one is in memory at a time.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::{Dialect, write_in_pieces};
use crate::values::collection::Kind;
use crate::values::record::Record;

/// A summary of a value. It depends neither on the hash seed, nor on the commands that have built the value.
/// It can differ between versions, so it must not be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// A hash of the type and the elements. The deadlines of fields count relative to the earliest one.
    pub content: u64,
    /// The earliest deadline of a hash's fields; 0 if none has a TTL.
    pub field_deadline_ms: u64,
}

impl Fingerprint {
    /// `seed` is the hash seed of the value's keyspace.
    pub fn of(value: Record<'_>, seed: u64) -> Self {
        let is_unordered = matches!(value.kind(), Some(Kind::Set | Kind::Hash));
        let Some(collection) = is_unordered.then(|| value.collection(seed)).flatten() else {
            let mut hasher = DefaultHasher::new();
            write_in_pieces(Dialect::Redis, value, seed, |piece| hasher.write(piece));
            return Self { content: hasher.finish(), field_deadline_ms: 0 };
        };
        let field_deadline_ms = collection.next_deadline().unwrap_or(0);
        let hashes = collection.names(0..collection.len()).map(|(name, value)| {
            let mut hasher = DefaultHasher::new();
            let deadline_ms = (field_deadline_ms > 0).then(|| collection.deadline(name)).flatten();
            (name, value, deadline_ms.map(|ms| ms - field_deadline_ms)).hash(&mut hasher);
            hasher.finish()
        });
        Self { content: hashes.fold(collection.kind() as u64, u64::wrapping_add), field_deadline_ms }
    }
}
