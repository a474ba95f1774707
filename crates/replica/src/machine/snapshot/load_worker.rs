//! Loads the keys of a snapshot in parallel: each [`LoadWorker`] takes the keys out of some of the blocks.
//! The caller provides the threads.

use quorate_keyspace::Keyspace;
use quorate_keyspace::load::{DatabaseHead, KeyLoader};

use super::cursor::{Cursor, KeyRecord};
use super::parser::Keys;
use crate::machine::entry::StateLimits;

/// Collects the keys of some of the blocks.
#[derive(Default)]
pub struct LoadWorker {
    keys: KeyLoader,
    /// Whether the content of a key was malformed.
    is_malformed: bool,
}

impl LoadWorker {
    /// A worker that only counts the keys. Its keyspace has the right digest, but is useless otherwise.
    pub(crate) fn without_keys() -> Self {
        Self { keys: KeyLoader::without_keys(), is_malformed: false }
    }

    pub(super) fn keeps_keys(&self) -> bool {
        self.keys.keeps_keys()
    }

    /// Loads the keys of a block. Each block must be given to exactly one worker, no matter which.
    pub fn load(&mut self, keys: &Keys, content: &[u8]) {
        if let Some(((database, key, meta), built)) = keys.built.as_deref() {
            self.keys.add_built(keys.seed, (*database, key, *meta), built);
        }
        self.records(keys.seed, &keys.first);
        self.records(keys.seed, &content[keys.rest.clone()]);
    }

    fn records(&mut self, seed: u64, bytes: &[u8]) {
        // The parser has already checked the limits.
        let limits =
            StateLimits { key_bytes_max: u64::MAX, value_bytes_max: u64::MAX, ..StateLimits::default() };
        let mut cursor = Cursor { rest: bytes };
        while !cursor.rest.is_empty() {
            let Ok(KeyRecord { database, kind, meta, key, value }) = cursor.key_and_value(&limits) else {
                unreachable!("the parser has read these keys");
            };
            self.is_malformed |= !self.keys.add(seed, (database, key, meta), kind, value);
        }
    }
}

/// Combines the keys of all workers, or says what is wrong with them. `numbers` are the seed of the key
/// hashes, the number of write commands so far, and the replicated time.
pub(super) fn join(
    workers: Vec<LoadWorker>,
    numbers: (u64, u64, u64),
    heads: Vec<DatabaseHead>,
) -> Result<Keyspace, &'static str> {
    if workers.iter().any(|worker| worker.is_malformed) {
        return Err("a value does not have the form of its type, in this block or before");
    }
    let keys = workers.into_iter().map(|worker| worker.keys).collect();
    KeyLoader::join(keys, numbers, heads).ok_or("a key exists twice, in this block or before")
}
