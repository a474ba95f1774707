//! The metrics of this server, in the text format of Prometheus.

use std::collections::BTreeSet;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use quorate_cutover::Migration;
use quorate_raft::Role;
use quorate_replica::{DatabaseStatus, Status};

use crate::figures::latencies::{LIMITS_US, Latency};
use crate::problem::Kind;
use crate::server::Server;
use crate::watch::diagnosis::diagnose;

/// The content type of `OpenMetrics`, the successor of the classic text format. A scraper that supports it
/// names it in its `Accept` header.
const OPEN_METRICS: &str = "application/openmetrics-text";

/// The name of a label and its value.
type Label = (&'static str, String);

/// The values of all metrics at one point in time.
#[derive(Debug)]
struct Page {
    metrics: Vec<Metric>,
    histograms: Vec<Histogram>,
}

#[derive(Debug)]
struct Histogram {
    name: &'static str,
    help: &'static str,
    values: Vec<(Vec<Label>, Latency)>,
}

#[derive(Debug)]
struct Metric {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    values: Vec<(Vec<Label>, u64)>,
}

/// Returns the content type and the text of all metrics. The format is `OpenMetrics` if the scraper accepts
/// it, and otherwise the classic format of Prometheus.
pub(crate) fn page(server: &Server, accepted: &str) -> (&'static str, String) {
    let text = encode(server);
    match accepted.contains(OPEN_METRICS) {
        true => ("application/openmetrics-text; version=1.0.0; charset=utf-8", text),
        false => ("text/plain; version=0.0.4; charset=utf-8", to_classic(&text)),
    }
}

/// Converts `OpenMetrics` to the classic format: the `# HELP` and `# TYPE` lines of a counter get the suffix
/// `_total`, and the line `# EOF` is removed.
pub fn to_classic(text: &str) -> String {
    let counters: BTreeSet<&str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
    let mut classic = String::with_capacity(text.len());
    for line in text.lines().filter(|line| *line != "# EOF") {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some(kind), Some(name), Some(rest)) if counters.contains(name) => {
                classic.push_str(&format!("# {kind} {name}_total {rest}"));
            }
            _ => classic.push_str(line),
        }
        classic.push('\n');
    }
    classic
}

fn encode(server: &Server) -> String {
    let placement = Some(server.config.placement()).filter(|placement| !placement.is_alone());
    let group = placement.map(|placement| ("group".into(), placement.group().to_string().into()));
    let mut registry = Registry::with_prefix_and_labels("quorate", group.into_iter());
    registry.register_collector(Box::new(Page { metrics: metrics(server), histograms: histograms(server) }));
    let mut out = String::new();
    text::encode(&mut out, &registry).expect("writing to a string does not fail");
    out
}

fn metrics(server: &Server) -> Vec<Metric> {
    let status = server.replica.status();
    let mut metrics = state(server, &status);
    metrics.extend(memory_and_disk(server, &status));
    metrics.extend(databases(&status));
    metrics.extend(counters(server, &status));
    metrics
}

fn histograms(server: &Server) -> Vec<Histogram> {
    let by_command = server.figures.latencies.all().into_iter();
    vec![
        Histogram {
            name: "command_seconds",
            help: "Time from the arrival of a command until its reply, including replication",
            values: by_command.map(|(name, took)| (vec![("command", name.to_owned())], took)).collect(),
        },
        Histogram {
            name: "sync_seconds",
            help: "Time that the disk needs for one sync of the log",
            values: vec![(Vec::new(), server.figures.disk.all())],
        },
        Histogram {
            name: "commit_seconds",
            help: "Time on the leader from appending an entry until its commit, for a sample of the entries",
            values: vec![(Vec::new(), server.figures.log_times.commits())],
        },
    ]
}

fn state(server: &Server, status: &Status) -> Vec<Metric> {
    let problems = diagnose(server, status);
    let problem = |kind: &Kind| {
        let count = problems.iter().filter(|problem| problem.kind == *kind).count() as u64;
        (vec![("kind", kind.name().to_owned())], count)
    };
    vec![
        gauge(
            "problem",
            "1 while this server has the problem, otherwise 0. docs/reference/problems.md explains each kind",
            Kind::ALL.iter().map(problem).collect(),
        ),
        one("leader", "1 if this server is the leader, otherwise 0", u64::from(status.role == Role::Leader)),
        one("term", "The Raft term of this server. The term grows with each election", status.term.0),
        one("commit_index", "Index of the last entry that this server knows to be committed", status.commit),
        one("applied_index", "Index of the last entry that this server has applied", status.applied),
        gauge(
            "follower_lag_entries",
            "Committed entries that a follower lacks. Only the leader has samples",
            server
                .replica
                .lags()
                .into_iter()
                .map(|(id, lag)| of("server", &id.get().to_string(), lag))
                .collect(),
        ),
        one(
            "certificate_expires_seconds",
            "Earliest expiry among the certificates of this server, in seconds since 1970",
            server.tls.expires_s().unwrap_or(0),
        ),
        one(
            "archive_expected",
            "1 if the cluster expects a running archiver, otherwise 0",
            status.archive.is_some().into(),
        ),
        one(
            "archive_age_seconds",
            "Age of the newest point in time that the archive can restore; 0 without an archive",
            status.archive_age_ms() / 1_000,
        ),
        one(
            "peers_connected",
            "Other servers to which this server is connected",
            server.peers.connected() as u64,
        ),
        one("keys", "Keys in all databases of this group", status.keys),
        one("sessions", "Open sessions of clients", status.sessions),
        one("clients", "Connected clients", server.clients.connections.count() as u64),
        one(
            "clients_encrypted",
            "Connected clients that use TLS",
            server.clients.connections.encrypted() as u64,
        ),
    ]
}

/// For each migration, the time since its last write.
fn moves(status: &Status) -> Metric {
    let silence = |it: &Migration| {
        let labels = vec![("source", it.address().to_owned()), ("phase", it.phase.name().to_owned())];
        (labels, status.time_ms.saturating_sub(it.heard_ms))
    };
    let values = status.moves.iter().map(silence).collect();
    gauge(
        "move_silence_ms",
        "Milliseconds since the import or export of a migration last wrote. Exists only while the cluster knows a migration",
        values,
    )
}

fn memory_and_disk(server: &Server, status: &Status) -> Vec<Metric> {
    let memory = &status.memory;
    let uses = vec![
        of("use", "data", memory.data_bytes),
        of("use", "overhead", memory.overhead_bytes),
        of("use", "sessions", memory.session_bytes),
        of("use", "log", status.log_memory_bytes),
        of("use", "clients", server.clients.connections.memory_bytes(&server.clients.states()) as u64),
    ];
    let mut metrics = vec![
        gauge("memory_bytes", "Memory of this server, by use", uses),
        one(
            "memory_max_bytes",
            "Limit for the accounted memory: data, overhead and sessions (--memory-max); 0 means no limit",
            status.memory_bytes_max,
        ),
        one("log_bytes", "Bytes of the log after the latest snapshot", status.snapshots.log_bytes),
        one(
            "log_max_bytes",
            "Size of the log at which the server takes a snapshot (--log-max). Without that setting, the log can grow further, to the size of the data",
            server.config.log_max(),
        ),
        one("snapshot_index", "Index of the last entry that the latest snapshot contains", status.snapshot),
    ];
    metrics.extend(backups(status));
    if !status.moves.is_empty() {
        metrics.push(moves(status));
    }
    if let Some(disk) = &status.disk {
        metrics.push(one(
            "disk_free_bytes",
            "Free space on the disk of the data directory. Exists only while the server is a member",
            disk.free_bytes,
        ));
        metrics.push(one(
            "disk_reserve_bytes",
            "Free disk space below which commands that add data fail. Exists only while the server is a member",
            disk.reserve_bytes,
        ));
    }
    metrics
}

fn databases(status: &Status) -> Vec<Metric> {
    let gauge = |name, help, value: fn(&DatabaseStatus) -> u64| {
        let sample =
            |database: &DatabaseStatus| of("database", &database.number.to_string(), value(database));
        gauge(name, help, status.databases.iter().map(sample).collect())
    };
    let counter = |metric| Metric { kind: MetricType::Counter, ..metric };
    vec![
        gauge("database_keys", "Keys of the database in this group", |it| it.keys),
        gauge("database_memory_bytes", "Accounted memory of the database in this group", |it| it.used_bytes),
        gauge(
            "database_memory_max_bytes",
            "The part of the database's limit that applies in this group; 0 means no limit",
            |it| it.share_bytes,
        ),
        gauge("database_evicts", "1 if the policy of the database evicts keys, otherwise 0", |it| {
            it.policy.evicts().into()
        }),
        counter(gauge("database_evicted_keys", "Keys of the database that were evicted", |it| {
            it.evicted_keys
        })),
        counter(gauge(
            "database_commands",
            "Commands with keys that the clients of this server have sent to the database",
            |it| it.commands,
        )),
    ]
}

fn counters(server: &Server, status: &Status) -> Vec<Metric> {
    let counters = &server.figures.counters;
    let [logins, commands, keys, channels, databases] = server.users.denials.counts();
    let refusals = vec![
        of("reason", "login", logins),
        of("reason", "command", commands),
        of("reason", "key", keys),
        of("reason", "channel", channels),
        of("reason", "database", databases),
        of("reason", "connections", counters.rejected_connections.get()),
        of("reason", "sessions", server.clients.session_shares.refused.get()),
        of("reason", "memory", counters.evicted_clients.get()),
        of("reason", "peer", counters.peers_refused.get()),
    ];
    let (expired, evicted) = status.removed_keys;
    let removed = vec![of("reason", "expired", expired), of("reason", "memory", evicted)];
    let metrics = [
        one("connections", "Accepted connections of clients", counters.connections.get()),
        one("commands", "Commands received from clients", counters.commands.get()),
        one(
            "leader_changes",
            "Changes of the leader that this server has noticed",
            counters.leader_changes.get(),
        ),
        one("errors", "Commands that were answered with an error", counters.errors.get()),
        one("keyspace_hits", "Read commands that found a key", counters.hits.get()),
        one("keyspace_misses", "Read commands that found no key", counters.misses.get()),
        gauge("refusals", "Logins, commands and connections that were refused", refusals),
        gauge("removed_keys", "Keys that expired or were evicted", removed),
        one("snapshots", "Snapshots that this server has taken", status.snapshots.taken),
        one("snapshots_failed", "Snapshots that could not be taken or downloaded", status.snapshots.failed),
    ];
    metrics.map(|metric| Metric { kind: MetricType::Counter, ..metric }).into()
}

/// A value with one label.
fn of(label: &'static str, value: &str, number: u64) -> (Vec<Label>, u64) {
    (vec![(label, value.to_owned())], number)
}

fn gauge(name: &'static str, help: &'static str, values: Vec<(Vec<Label>, u64)>) -> Metric {
    Metric { name, help, kind: MetricType::Gauge, values }
}

fn one(name: &'static str, help: &'static str, value: u64) -> Metric {
    gauge(name, help, vec![(Vec::new(), value)])
}

impl Collector for Page {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Metric { name, help, kind, values } in &self.metrics {
            let mut all = encoder.encode_descriptor(name, help, None, *kind)?;
            for (labels, value) in values {
                let mut of_labels = all.encode_family(labels)?;
                if *kind == MetricType::Counter {
                    of_labels.encode_counter::<NoLabelSet, _, u64>(value, None)?;
                } else {
                    of_labels.encode_gauge(value)?;
                }
            }
        }
        for Histogram { name, help, values } in &self.histograms {
            let mut all = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            for (labels, latency) in values {
                let limits = LIMITS_US.iter().map(|limit| *limit as f64 / 1e6).chain([f64::INFINITY]);
                let buckets: Vec<(f64, u64)> = limits.zip(latency.buckets).collect();
                let (sum, count) = (latency.sum_us as f64 / 1e6, latency.count());
                all.encode_family(labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
            }
        }
        Ok(())
    }
}

fn backups(status: &Status) -> [Metric; 4] {
    let ages = super::backups::ages(status);
    let [backup, verification] = [ages.backup, ages.verification].map(Option::unwrap_or_default);
    [
        one("backup_age_seconds", "Age of the latest complete backup; 0 if there is none", backup.age_s),
        one(
            "backup_age_max_seconds",
            "The --max-age of the scheduled backups; 0 without a schedule",
            backup.age_s_max,
        ),
        one(
            "verification_age_seconds",
            "Age of the newest data that was verified in a backup or archive; 0 if there is none",
            verification.age_s,
        ),
        one(
            "verification_age_max_seconds",
            "The --max-age of the scheduled verifications; 0 without a schedule",
            verification.age_s_max,
        ),
    ]
}
