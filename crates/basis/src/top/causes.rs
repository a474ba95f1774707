//! Puts into words what stands out in the figures of one group.

use super::{Row, ServerLoad, Top, time};
use crate::wording::{Bytes, plural};

/// A row stands out from this percentage of all work on.
const PERCENT_MIN: u64 = 25;
/// The means from which commands count as slow or large.
const SLOW_US: u64 = 500;
const LARGE_BYTES: u64 = 64 << 10;
/// The commands in a second from which a key is hot.
const HOT_COMMANDS: u64 = 200;
/// The median time of a sync from which a disk is slow.
const SLOW_SYNC_US: u64 = 15_000;
/// The open connections, or the new ones in a second, from which they are a flood.
const MANY_CONNECTIONS: u64 = 1_000;
const MANY_NEW_CONNECTIONS: u64 = 200;

impl Top {
    /// Sentences for [`Top::causes`].
    pub fn find_causes(&self) -> Vec<String> {
        let slowest = self.servers.iter().max_by_key(|it| it.sync_us);
        let flooded = self.servers.iter().find_map(flood);
        [self.costly_commands(), slowest.and_then(slow_disk), flooded, self.overload()]
            .into_iter()
            .flatten()
            .collect()
    }

    fn costly_commands(&self) -> Option<String> {
        let stands_out = |row: &&Row| self.percent(row) >= PERCENT_MIN;
        let [script, command, key] =
            [&self.scripts, &self.commands, &self.keys].map(|it| it.first().filter(stands_out));
        let is_slow = |row: &&Row| row.mean(row.work_us) >= SLOW_US;
        let is_large = |row: &&Row| row.mean(row.bytes) >= LARGE_BYTES;
        let size = |row: &Row| format!("{} for each command", Bytes(row.mean(row.bytes)));
        let work = |row: &Row| format!("{} for each call", time(row.mean(row.work_us)));
        let (what, row, detail) = if let Some(row) = key.filter(is_large) {
            ("A large value: the key", row, size(row))
        } else if let Some(row) = command.filter(is_large) {
            ("Large values: the command", row, size(row))
        } else if let Some(row) = script.filter(is_slow) {
            ("A slow script:", row, work(row))
        } else if let Some(row) = command.filter(is_slow) {
            ("A slow command:", row, work(row))
        } else {
            let row = key.filter(|row| row.commands >= HOT_COMMANDS)?;
            ("A hot key:", row, format!("{} commands a second", row.commands))
        };
        let database = row.database.unwrap_or_default();
        Some(format!(
            "{what} {} in database {database} causes {} % of the work, with {detail}.",
            row.name,
            self.percent(row)
        ))
    }

    fn overload(&self) -> Option<String> {
        let waiting = self.servers.iter().map(|it| it.waiting).fold(0, u64::saturating_add);
        let busiest = self.databases.first().filter(|_| waiting > 0)?;
        Some(format!(
            "More work than the servers can do: {} must wait for a turn. Database {} gets {} % of the work.",
            plural(waiting, "command"),
            busiest.name,
            self.percent(busiest)
        ))
    }
}

fn slow_disk(server: &ServerLoad) -> Option<String> {
    (server.sync_us >= SLOW_SYNC_US)
        .then(|| format!("A slow disk: {} needs {} to sync its log.", server.address, time(server.sync_us)))
}

fn flood(server: &ServerLoad) -> Option<String> {
    let ServerLoad { address, connections, new_connections, busiest_host, .. } = server;
    (*connections >= MANY_CONNECTIONS || *new_connections >= MANY_NEW_CONNECTIONS).then(|| {
        format!(
            "Many connections: {address} has {connections}, and gets {new_connections} new ones a second. The \
             host with the most is {busiest_host}."
        )
    })
}
