//! Data that is no longer needed. Freeing it can take seconds, so the caller does that on another thread.

use std::fmt;
use std::sync::Arc;

use crate::databases::database::Database;
use crate::databases::indexes::Indexes;
use crate::databases::keyspace::Keyspace;
use crate::values::value::Value;

/// An emptied database, a large collection, a replaced list of indexes, or a frozen keyspace. Dropping it
/// frees its memory.
#[derive(Clone)]
pub struct Discarded(Content);

#[derive(Clone)]
enum Content {
    Database(Arc<Database>),
    Collection(Value),
    Indexes(Arc<Indexes>),
    Frozen(Arc<Keyspace>),
}

impl Discarded {
    /// A result of [`Keyspace::frozen`], which may be the last holder of old values.
    pub fn frozen(keyspace: Keyspace) -> Self {
        Self(Content::Frozen(Arc::new(keyspace)))
    }

    pub(crate) fn database(database: Database) -> Self {
        Self(Content::Database(Arc::new(database)))
    }

    pub(crate) fn indexes(indexes: Arc<Indexes>) -> Self {
        Self(Content::Indexes(indexes))
    }

    pub(crate) fn collection(value: Value) -> Self {
        Self(Content::Collection(value))
    }
}

impl fmt::Debug for Discarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Content::Database(database) => write!(f, "{} discarded keys", database.keys),
            Content::Indexes(indexes) => write!(f, "discarded indexes of {} bytes", indexes.bytes),
            Content::Frozen(keyspace) => {
                write!(f, "a discarded view of {} keys", keyspace.keys_with_foreign())
            }
            Content::Collection(value) => write!(f, "a discarded collection of {} bytes", value.len()),
        }
    }
}
