//! Adds up samples of the work of this server's clients, while an operator is looking.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use quorate_basis::top::{Row, Top, as_text};
use quorate_keyspace::Call;
use quorate_keyspace::scripts::sha_of;
use quorate_replica::WorkSample;
use rustix::time::{ClockId, clock_gettime};

use super::latencies::Latency;

/// Longer names are cut.
pub(crate) const NAME_BYTES_MAX: usize = 100;
/// The most rows of a table during one period. At this limit, the half with less work is dropped.
const COUNTED_ROWS_MAX: usize = 4_096;
/// The rows of a table at the end of a period. That is enough for all databases.
pub(crate) const ROWS_MAX: usize = 16;

/// The processor time of this process.
pub(crate) fn processor_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// The counters of the server at one moment.
pub(crate) struct Totals {
    pub(crate) at: Instant,
    pub(crate) processor: Duration,
    pub(crate) syncs: Latency,
    pub(crate) connections: u64,
}

/// What the server knows about a sampled command.
pub(crate) struct Origin<'a> {
    pub(crate) user: &'a [u8],
    pub(crate) client: &'a str,
    pub(crate) command: &'static str,
    /// For a transaction, its first command.
    pub(crate) call: Option<&'a Call>,
    pub(crate) latency: Duration,
}

/// Rows by database and name.
#[derive(Default)]
struct Table(BTreeMap<(Option<u8>, Vec<u8>), Row>);

impl Table {
    fn add(&mut self, database: Option<u8>, name: &[u8], figures: &Row) {
        if self.0.len() >= COUNTED_ROWS_MAX {
            let mut work_us = Vec::from_iter(self.0.values().map(|row| row.work_us));
            let median_us = *work_us.select_nth_unstable(COUNTED_ROWS_MAX / 2).1;
            self.0.retain(|_, row| row.work_us > median_us);
        }
        self.0.entry((database, name[..name.len().min(NAME_BYTES_MAX)].to_vec())).or_default().add(figures);
    }

    /// The rows with the most work, scaled to one second.
    fn into_rows(self, period: Duration, has_keys: bool) -> Vec<Row> {
        let mut all = Vec::from_iter(self.0);
        all.sort_by_key(|(_, row)| Reverse(row.work_us));
        let scaled = |sum: u64| (sum as f64 / period.as_secs_f64()).round() as u64;
        let rows = all.into_iter().take(ROWS_MAX).map(|((database, name), row)| Row {
            name: as_text(&name) + if name.len() == NAME_BYTES_MAX { "…" } else { "" },
            database,
            work_us: scaled(row.work_us),
            commands: scaled(row.commands),
            bytes: scaled(row.bytes),
            latency_us: scaled(row.latency_us),
            key: if has_keys { name } else { Vec::new() },
        });
        rows.collect()
    }
}

/// The samples since one moment.
pub(crate) struct Period {
    pub(crate) began: Totals,
    /// In the order of [`Top::tables`].
    tables: [Table; 6],
    hosts: BTreeMap<IpAddr, u64>,
}

impl Period {
    pub(crate) fn new(began: Totals) -> Self {
        Self { began, tables: Default::default(), hosts: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, sample: &WorkSample, origin: &Origin<'_>) {
        let weight = u64::from(sample.weight);
        let figures = &Row {
            work_us: (weight * sample.work_ns).div_ceil(1_000),
            commands: weight,
            bytes: weight * (origin.call.map_or(0, Call::bytes) + sample.reply_bytes) as u64,
            latency_us: weight * origin.latency.as_micros() as u64,
            ..Row::default()
        };
        let [databases, users, clients, commands, scripts, keys] = &mut self.tables;
        let database = Some(sample.database);
        databases.add(database, sample.database.to_string().as_bytes(), figures);
        users.add(None, origin.user, figures);
        clients.add(database, origin.client.as_bytes(), figures);
        commands.add(database, origin.command.as_bytes(), figures);
        let Some(call) = origin.call else { return };
        match call.first_argument().filter(|_| call.spec.runs_script()) {
            // The text of a script may contain values. Its name reveals none.
            Some(text) if call.spec.name.starts_with("eval") && !call.spec.name.starts_with("evalsha") => {
                scripts.add(database, sha_of(text).as_bytes(), figures);
            }
            Some(name) => scripts.add(database, name, figures),
            None => {}
        }
        call.spec.keys_in(&call.arguments()).take(1).for_each(|key| keys.add(database, key, figures));
    }

    pub(crate) fn count_connection(&mut self, host: IpAddr) {
        if self.hosts.len() < COUNTED_ROWS_MAX || self.hosts.contains_key(&host) {
            *self.hosts.entry(host).or_default() += 1;
        }
    }

    pub(crate) fn busiest_host(&self) -> String {
        self.hosts
            .iter()
            .max_by_key(|(_, count)| **count)
            .map(|(host, _)| host.to_string())
            .unwrap_or_default()
    }

    pub(crate) fn into_top(self, length: Duration) -> Top {
        let [others @ .., keys] = self.tables;
        let [databases, users, clients, commands, scripts] =
            others.map(|table| table.into_rows(length, false));
        Top {
            databases,
            users,
            clients,
            commands,
            scripts,
            keys: keys.into_rows(length, true),
            ..Top::default()
        }
    }
}

/// The state of the sampling. Without an operator, it costs nothing.
#[derive(Default)]
pub(crate) struct WorkFigures {
    /// When a client last sent `LATENCY TOP` to this server.
    pub(crate) asked_at: Cell<Option<Instant>>,
    pub(crate) period: RefCell<Option<Period>>,
    /// The latest complete period.
    pub(crate) latest: RefCell<Option<Top>>,
}
