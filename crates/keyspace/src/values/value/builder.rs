//! Builds a long value of any type while its bytes arrive from a snapshot, so that they are never in memory
//! twice.

use super::large::LargeBuilder;
use super::{Body, More, SMALL_BYTES_MAX, Value};
use crate::values::collection::{BuiltCollection, CollectionBuilder, Kind};

/// Checks and collects the bytes of one value. Cannot be used after a method has returned `None`.
pub struct ValueBuilder(Form);

enum Form {
    Collection(Box<CollectionBuilder>),
    /// A string, a JSON document or a Bloom filter.
    Bytes(Option<Kind>, LargeBuilder),
}

/// The result of a [`ValueBuilder`].
#[derive(Debug)]
pub struct BuiltValue {
    /// `None` if the builder has kept no content.
    pub(crate) value: Option<Value>,
    /// The digest of the content, and its length in a snapshot.
    pub(crate) digest: u64,
    pub(crate) bytes: usize,
}

impl ValueBuilder {
    /// A builder for a value of `bytes` bytes, or `None` if the value is so short that it is stored in one
    /// block. `kind` is `None` for a string, and `seed` is the hash seed of the keyspace. Without
    /// `keeps_content`, only the digest is computed.
    pub fn new(kind: Option<Kind>, bytes: usize, seed: u64, keeps_content: bool) -> Option<Self> {
        Some(Self(match kind.filter(|kind| kind.is_collection()) {
            Some(kind) => Form::Collection(Box::new(CollectionBuilder::new(kind, seed, keeps_content))),
            None if bytes > SMALL_BYTES_MAX => Form::Bytes(kind, LargeBuilder::new(keeps_content)),
            None => return None,
        }))
    }

    /// Adds the next bytes. `None` if they are malformed.
    #[must_use]
    pub fn add(&mut self, piece: &[u8]) -> Option<()> {
        match &mut self.0 {
            Form::Collection(builder) => builder.add(piece)?,
            Form::Bytes(_, builder) => builder.add(piece),
        }
        Some(())
    }

    /// Call this after the last piece. `None` if the value is incomplete.
    pub fn finish(self) -> Option<BuiltValue> {
        Some(match self.0 {
            Form::Collection(builder) => {
                let BuiltCollection { collection, digest, bytes } = builder.finish()?;
                BuiltValue { value: collection.map(Value::of_collection), digest, bytes }
            }
            Form::Bytes(kind, builder) => {
                let (digest, bytes, large) = builder.finish();
                let value = |large| Value { body: Body::of_more(More::Large(large)), kind, is_of_key: false };
                // The type is part of the digest, as in `Record::digest`.
                BuiltValue {
                    value: large.map(value),
                    digest: digest ^ kind.map_or(0, |kind| kind as u64),
                    bytes,
                }
            }
        })
    }
}
