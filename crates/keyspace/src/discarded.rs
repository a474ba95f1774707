//! Data that is no longer needed. Freeing it can take seconds, so the caller does that on another thread.

use std::fmt;
use std::sync::Arc;

use crate::database::Database;
use crate::value::Value;

/// An emptied database or a large collection. Dropping it frees its memory.
#[derive(Clone)]
pub struct Discarded(Content);

#[derive(Clone)]
enum Content {
    Database(Arc<Database>),
    Collection(Value),
}

impl Discarded {
    pub(crate) fn database(database: Database) -> Self {
        Self(Content::Database(Arc::new(database)))
    }

    pub(crate) fn collection(value: Value) -> Self {
        Self(Content::Collection(value))
    }
}

impl fmt::Debug for Discarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Content::Database(database) => write!(f, "{} discarded keys", database.keys),
            Content::Collection(value) => write!(f, "a discarded collection of {} bytes", value.len()),
        }
    }
}
