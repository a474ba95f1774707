//! The position of an import in the replication stream of the source. The cluster keeps this record in a key,
//! which changes in the same transaction as the data. So every command of the source runs exactly once, and
//! an interrupted import can resume. If the source has several shards, the key is a hash with a record for
//! each shard.

use bytes::Bytes;
use quorate_cutover::Progress;
use quorate_keyspace::slots::IMPORT_PART;
use quorate_replica::machine::migrations;
use serde::{Deserialize, Serialize};

use crate::keys::Words;
use crate::source::control::Settings;
use crate::source::share::Share;

/// The key of the record, in the first database of the import. The cluster deletes the key at the cutover.
pub(crate) const RECORD: &str = migrations::RECORD;

/// A large value has this name until it is complete.
pub(crate) const PART: &str = IMPORT_PART;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The replication id of the source.
    pub(crate) id: String,
    /// Everything up to this position is in the cluster. `database` is selected at this position.
    pub(crate) from: u64,
    pub(crate) database: u8,
    /// Everything up to this position has run, perhaps with errors that are still to be repaired.
    pub(crate) to: u64,
    /// Some keys were copied again, and already contain changes up to this position.
    pub(crate) ahead: u64,
    /// The databases of the import, one bit for each.
    pub(crate) databases: u16,
    /// One of several shards was copied over an earlier copy, whose other keys are not deleted yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_leftovers: bool,
}

impl Record {
    /// The combined record of two groups. `None` if their replication ids differ.
    pub(crate) fn and(self, other: &Self) -> Option<Self> {
        let Progress { to, ahead } = self.progress().and(other.progress());
        let (from, database) = (self.from, self.database).min((other.from, other.database));
        let databases = self.databases | other.databases;
        let has_leftovers = self.has_leftovers || other.has_leftovers;
        (self.id == other.id).then_some(Self {
            id: self.id,
            from,
            database,
            to,
            ahead,
            databases,
            has_leftovers,
        })
    }

    pub(crate) fn progress(&self) -> Progress {
        Progress { to: self.to, ahead: self.ahead }
    }

    pub(crate) fn to_text(&self) -> String {
        serde_json::to_string(self).expect("it has only texts and numbers")
    }
}

/// The commands that read, write and delete the record of one shard.
#[derive(Clone, Debug)]
pub(crate) struct RecordPlace {
    field: Option<Bytes>,
}

impl RecordPlace {
    pub(crate) fn of(share: &Share) -> Self {
        Self { field: share.position_name().map(Bytes::from) }
    }

    fn command(&self, [of_string, of_hash]: [&'static str; 2]) -> Words {
        let name = if self.field.is_some() { of_hash } else { of_string };
        [name, RECORD].into_iter().map(Bytes::from).chain(self.field.clone()).collect()
    }

    pub(crate) fn get(&self) -> Words {
        self.command(["GET", "HGET"])
    }

    pub(crate) fn set(&self, record: &Record) -> Words {
        let mut command = self.command(["SET", "HSET"]);
        command.push(record.to_text().into());
        command
    }

    pub(crate) fn delete(&self) -> Words {
        self.command(["DEL", "HDEL"])
    }
}

/// The original settings of the source, from a record of version 0.2.0. That version kept them in the record
/// during the cutover, while the source might be refusing writes.
pub(crate) fn settings_of_older(record: &[u8]) -> Option<Settings> {
    let record: serde_json::Value = serde_json::from_slice(record).ok()?;
    serde_json::from_value(record.pointer("/stage/switches")?.clone()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_an_older_program_has_the_settings() {
        let record = br#"{"stage":{"switches":{"min_replicas_to_write":"1","min_replicas_max_lag":"5"}},"id":"a","from":1}"#;
        let settings = settings_of_older(record).unwrap();
        assert_eq!((&*settings.min_replicas_to_write, &*settings.min_replicas_max_lag), ("1", "5"));
        assert_eq!(settings_of_older(br#"{"stage":"follows","id":"a"}"#), None);
    }
}
