//! What a server reports about the search indexes of its group.

use serde::{Deserialize, Serialize};

/// One search index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct IndexFigures {
    /// The number of its database.
    pub database: u8,
    /// Its name, in printable characters.
    pub name: String,
    /// The progress of its build; 100 when it is complete.
    pub built_percent: u8,
    /// The keys that searches can find among those that the build has reached.
    pub documents: u64,
    /// The documents that each search must read itself.
    pub oversized_documents: u64,
    /// The keys that no search finds, because they have a value of the wrong type.
    pub indexing_failures: u64,
    /// Its accounted memory.
    pub memory_bytes: u64,
}

/// The indexes of one group, or of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct IndexReport {
    /// Sorted by database and name.
    pub indexes: Vec<IndexFigures>,
    /// The number of further indexes, for which the report has no room.
    pub unlisted: u64,
    /// Sentences about users who can change an index, although they may only read its keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

impl IndexReport {
    /// The sum of one report from each group.
    pub fn of_groups(groups: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Self::default();
        for group in groups {
            all.indexes.extend(group.indexes);
            all.unlisted = all.unlisted.saturating_add(group.unlisted);
            all.notes.extend(group.notes);
        }
        all.indexes.sort_by_key(|index| index.database);
        all
    }
}
