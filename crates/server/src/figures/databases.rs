//! The figures of each database.

use std::cell::Cell;

use quorate_basis::database_figures::DatabaseFigures;
use quorate_keyspace::DATABASES;
use quorate_replica::{DatabaseStatus, Status};

/// The commands of each database in the last second.
#[derive(Default)]
pub(crate) struct DatabaseRates {
    counted: [Cell<u64>; DATABASES],
    per_s: [Cell<u64>; DATABASES],
}

impl DatabaseRates {
    /// Must be called once a second.
    pub(crate) fn tick(&self, status: &Status) {
        for DatabaseStatus { number, commands, .. } in &status.databases {
            let at = usize::from(*number);
            // The count begins again if the server joins its cluster again.
            self.per_s[at].set(commands.saturating_sub(self.counted[at].replace(*commands)));
        }
    }

    /// The figures of the databases in this status.
    pub(crate) fn figures(&self, status: &Status) -> Vec<DatabaseFigures> {
        let figures = |database: &DatabaseStatus| DatabaseFigures {
            number: database.number,
            keys: database.keys,
            memory_bytes: database.used_bytes,
            memory_bytes_max: database.limits.bytes_max,
            share_bytes: database.share_bytes,
            policy: database.policy.to_string(),
            has_own_policy: database.limits.policy.is_some(),
            evicted_keys: database.evicted_keys,
            commands_per_s: self.per_s[usize::from(database.number)].get(),
        };
        status.databases.iter().map(figures).collect()
    }
}
