//! What causes the work of the servers: the reply to `LATENCY TOP`, which `quorate top` and the console show.
//!
//! Each server counts only the commands of its own clients, so a replicated write counts once.

mod causes;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

/// The commands of one second that have something in common, such as their user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Row {
    /// What the commands have in common, as text without control characters.
    pub name: String,
    /// Their database, except in the rows of users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<u8>,
    /// Their estimated work, in microseconds.
    pub work_us: u64,
    /// Their number.
    pub commands: u64,
    /// The size of their arguments and replies.
    pub bytes: u64,
    /// The sum of the times from their arrival to their reply, in microseconds.
    pub latency_us: u64,
    /// Between servers only: the first bytes of a key, for the check of permissions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key: Vec<u8>,
}

impl Row {
    /// Adds the figures of another row.
    pub fn add(&mut self, other: &Self) {
        self.work_us = self.work_us.saturating_add(other.work_us);
        self.commands = self.commands.saturating_add(other.commands);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.latency_us = self.latency_us.saturating_add(other.latency_us);
    }

    /// The part of one of this row's sums that belongs to one command.
    pub fn mean(&self, sum: u64) -> u64 {
        sum / self.commands.max(1)
    }
}

/// One server in the last second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct ServerLoad {
    /// Its address for clients.
    pub address: String,
    /// The processor time of its process, as a percentage of one core.
    pub processor_percent: u64,
    /// The median time of a sync of its log, in microseconds.
    pub sync_us: u64,
    /// Its open connections.
    pub connections: u64,
    /// The connections that were opened.
    pub new_connections: u64,
    /// The host with the most open and closed connections.
    pub busiest_host: String,
    /// The commands that wait for their turn.
    pub waiting: u64,
}

/// The last second of one server, one group or the cluster. Each table begins with the most work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the names of the tables say what their rows are")]
pub struct Top {
    /// Sentences about what stands out.
    pub causes: Vec<String>,
    pub servers: Vec<ServerLoad>,
    /// The members without figures: they are down, or have only begun to measure.
    pub missing: Vec<String>,
    pub databases: Vec<Row>,
    pub users: Vec<Row>,
    pub clients: Vec<Row>,
    pub commands: Vec<Row>,
    pub scripts: Vec<Row>,
    pub keys: Vec<Row>,
}

impl Top {
    /// The tables of databases, users, clients, commands, scripts and keys.
    pub fn tables(&mut self) -> [&mut Vec<Row>; 6] {
        [
            &mut self.databases,
            &mut self.users,
            &mut self.clients,
            &mut self.commands,
            &mut self.scripts,
            &mut self.keys,
        ]
    }

    /// Adds the figures of another server or group.
    pub fn add(&mut self, mut other: Self) {
        for (own, more) in self.tables().into_iter().zip(other.tables()) {
            for row in more.drain(..) {
                match own.iter_mut().find(|it| it.name == row.name && it.database == row.database) {
                    Some(same) => same.add(&row),
                    None => own.push(row),
                }
            }
            own.sort_by_key(|row| Reverse(row.work_us));
        }
        self.causes.append(&mut other.causes);
        self.servers.append(&mut other.servers);
        self.missing.append(&mut other.missing);
    }

    /// Keeps this many rows of each table, and all databases.
    pub fn truncate(&mut self, rows_max: usize) {
        self.tables().into_iter().skip(1).for_each(|table| table.truncate(rows_max));
    }

    /// The row's percentage of all work.
    pub fn percent(&self, row: &Row) -> u64 {
        let all_us = self.databases.iter().map(|it| it.work_us).fold(0, u64::saturating_add).max(1);
        (row.work_us.saturating_mul(100).saturating_add(all_us / 2) / all_us).min(100)
    }
}

/// A name that may contain any bytes, as text that no terminal interprets.
pub fn as_text(name: &[u8]) -> String {
    name.utf8_chunks()
        .map(|it| format!("{}{}", it.valid().escape_debug(), it.invalid().escape_ascii()))
        .collect()
}

/// A time such as `0.25 ms`, `31 ms` or `2.4 s`.
pub fn time(us: u64) -> String {
    match us {
        ..10_000 => format!("{:.2} ms", us as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", us / 1_000),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}
