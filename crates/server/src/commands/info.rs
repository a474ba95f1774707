//! `INFO`: this server and its view of the cluster, as lines of text.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;
use std::time::Instant;

use quorate_basis::address::Address;
use quorate_basis::index_figures::IndexReport;
use quorate_basis::wording::Bytes;
use quorate_keyspace::levels::LEVEL_MIN;
use quorate_raft::{NodeId, Role};
use quorate_replica::{DatabaseStatus, Standing, Status};
use quorate_storage::WritePlace;

use super::server::last_save_seconds;
use super::{Call, CommandError, Outcome, cluster, is_word, watcher};
use crate::clients::client::Client;
use crate::config::PortKind;
use crate::figures::failures::Failed;
use crate::problem::Kind;
use crate::server::{REDIS_VERSION, Server};
use crate::system_memory::resident_bytes;
use crate::watch::diagnosis::diagnose;
use crate::watch::indexes::{self, notes_on_readers};
use crate::watch::reach::Reach;

type Section = fn(&Server, &Status, &mut String);

const SECTIONS: [(&str, Section); 16] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    (COMMAND_STATS, command_stats),
    ("Errorstats", error_stats),
    ("Cluster", cluster),
    ("Keyspace", keyspace),
    ("Databases", databases),
    ("Raft", raft),
    ("Quorate", quorate),
    (MACHINES, machines),
    (INDEXES, indexes),
];

/// The variant of a section for this client, which depends on the client's port.
fn for_client(name: &str, section: Section, server: &Server, client: &Client) -> Section {
    match (client.port, name) {
        (PortKind::Plain, "Replication") => watcher::replication(server, client).unwrap_or(section),
        (PortKind::Cluster, "Server") => cluster::server,
        (PortKind::Cluster, "Replication") => cluster::replication,
        (PortKind::Cluster, "Cluster") => cluster::enabled,
        _ => section,
    }
}

/// This section is not among the default sections, as in Redis.
const COMMAND_STATS: &str = "Commandstats";
/// These sections must be asked for by their names, because the parsers of client libraries may fail on JSON.
const MACHINES: &str = "Machines";
const INDEXES: &str = "Indexes";

/// `INFO [section …]`.
pub(super) fn info(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let wanted = &call.arguments[1..];
    let status = call.server.replica.status();
    let mut text = String::with_capacity(4 << 10);
    for (name, section) in SECTIONS {
        let has_json = name == MACHINES || name == INDEXES;
        let is_default = name != COMMAND_STATS && !has_json;
        let is_wanted = |word: &bytes::Bytes| {
            is_word(word, &name.to_ascii_lowercase())
                || ["all", "everything"].iter().any(|all| is_word(word, all)) && !has_json
                || is_word(word, "default") && is_default
        };
        if !wanted.iter().any(is_wanted) && (!wanted.is_empty() || !is_default) {
            continue;
        }
        // Applications may run `INFO`, and must not learn the names of each other's indexes and users.
        if name == INDEXES && !may_see_servers(call) {
            continue;
        }
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        // Writing to a string does not fail.
        let _ = write!(text, "# {name}\r\n");
        for_client(name, section, call.server, call.client)(call.server, &status, &mut text);
    }
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Outcome::Answered)
}

fn may_see_servers(call: &mut Call<'_>) -> bool {
    let servers = super::table::command(b"servers").expect("the table has this command");
    super::identity::still_allows(call, servers.spec, &[])
}

pub(super) fn line(text: &mut String, field: &str, value: impl std::fmt::Display) {
    // Writing to a string does not fail.
    let _ = write!(text, "{field}:{value}\r\n");
}

fn server(server: &Server, status: &Status, text: &mut String) {
    describe_server(server, status, text, ("standalone", server.config.listen.port));
}

pub(super) fn describe_server(
    server: &Server,
    status: &Status,
    text: &mut String,
    (mode, port): (&str, u16),
) {
    let uptime = Instant::now().saturating_duration_since(server.process.started).as_secs();
    line(text, "redis_version", REDIS_VERSION);
    line(text, "redis_mode", mode);
    line(text, "quorate_version", env!("CARGO_PKG_VERSION"));
    line(text, "quorate_group", server.config.placement().group());
    line(text, "quorate_groups", server.placement().groups());
    line(text, "quorate_founding_groups", server.placement().sharding().founding_groups());
    let is_whole = server.placement().sharding().has_whole_database_0();
    line(text, "quorate_whole_database_0", u8::from(is_whole));
    line(text, "os", format_args!("{} {}", std::env::consts::OS, std::env::consts::ARCH));
    line(text, "arch_bits", usize::BITS);
    line(text, "process_id", std::process::id());
    line(text, "run_id", format_args!("{:024x}{}", server.process.number, status.incarnation));
    line(text, "tcp_port", port);
    line(text, "uptime_in_seconds", uptime);
    line(text, "uptime_in_days", uptime / 86_400);
    line(text, "availability_zone", server.config.zone.as_deref().unwrap_or_default());
}

fn machines(server: &Server, _: &Status, text: &mut String) {
    if let Some((at, json)) = &*server.process.diagnosis.borrow() {
        line(text, "quorate_diagnosis", json);
        line(text, "quorate_diagnosis_age_ms", at.elapsed().as_millis());
    }
}

fn clients(server: &Server, _: &Status, text: &mut String) {
    line(text, "connected_clients", server.clients.connections.count());
    line(text, "quorate_encrypted_clients", server.clients.connections.encrypted());
    line(text, "quorate_socket_threads", server.config.socket_threads);
    line(text, "maxclients", server.config.max_connections);
    line(text, "blocked_clients", server.clients.states().waiting());
    line(text, "tracking_clients", server.clients.states().tracking().count().0);
    line(text, "pubsub_clients", server.clients.states().channels().clients());
}

fn memory(server: &Server, status: &Status, text: &mut String) {
    let memory = &status.memory;
    let client_bytes = server.clients.connections.memory_bytes(&server.clients.states()) as u64;
    let (used, resident) = (server.used_bytes(status), resident_bytes());
    let peak = server.figures.counters.peak_bytes.get();
    line(text, "used_memory", used);
    line(text, "used_memory_human", Bytes(used));
    line(text, "used_memory_rss", resident);
    line(text, "used_memory_rss_human", Bytes(resident));
    line(text, "used_memory_peak", peak);
    line(text, "used_memory_peak_human", Bytes(peak));
    line(text, "used_memory_peak_perc", format_args!("{:.2}%", used as f64 * 100.0 / peak.max(1) as f64));
    line(text, "used_memory_overhead", used - memory.data_bytes);
    line(text, "used_memory_dataset", memory.data_bytes);
    line(text, "maxmemory", status.memory_bytes_max);
    line(text, "maxmemory_human", Bytes(status.memory_bytes_max));
    line(text, "maxmemory_policy", server.settings.policy.get());
    // Include the memory that the process needs without data. Otherwise, the ratio of an empty server would
    // be huge.
    let expected = used + status.log_memory_bytes + server.process.resident_at_start;
    line(text, "mem_fragmentation_ratio", format_args!("{:.2}", resident as f64 / expected.max(1) as f64));
    line(text, "mem_clients_normal", client_bytes);
    // The memory of the Raft log does not count towards eviction, because deleting keys does not shrink the
    // log.
    line(text, "mem_not_counted_for_evict", status.log_memory_bytes);
    line(text, "quorate_memory_keys_overhead", memory.overhead_bytes);
    line(text, "quorate_memory_sessions", memory.session_bytes);
    line(text, "quorate_memory_log", status.log_memory_bytes);
}

fn persistence(server: &Server, status: &Status, text: &mut String) {
    let snapshots = &status.snapshots;
    let (receiving, received_bytes) = snapshots.receiving.unwrap_or_default();
    loading(server, text);
    line(text, "aof_enabled", 1);
    line(text, "rdb_bgsave_in_progress", u8::from(snapshots.taking.is_some()));
    line(text, "rdb_last_save_time", last_save_seconds(server, snapshots.time_ms));
    line(text, "rdb_last_bgsave_status", if snapshots.failure.is_empty() { "ok" } else { "err" });
    line(text, "quorate_snapshot_index", status.snapshot);
    line(text, "quorate_snapshot_time_ms", snapshots.time_ms);
    line(text, "quorate_snapshot_taking", snapshots.taking.unwrap_or(0));
    line(text, "quorate_snapshot_written_bytes", server.replica.snapshot_written.load(Ordering::Relaxed));
    line(text, "quorate_snapshot_paused_ms", server.figures.counters.snapshot_paused_us.get() / 1_000);
    line(text, "quorate_snapshot_receiving", receiving);
    line(text, "quorate_snapshot_received_bytes", received_bytes);
    line(text, "quorate_snapshots_taken", snapshots.taken);
    line(text, "quorate_snapshots_installed", snapshots.installed);
    line(text, "quorate_snapshots_failed", snapshots.failed);
    line(text, "quorate_snapshot_failure", snapshots.failure.replace(['\r', '\n'], " "));
    line(text, "quorate_log_bytes", snapshots.log_bytes);
    line(text, "quorate_log_bytes_max", server.config.log_max());
    line(text, "quorate_log_disk_bytes", status.log_disk_bytes);
    line(text, "quorate_log_start_index", status.log_start);
    line(text, "quorate_disk_folder", server.config.data.display());
    if let Some(disk) = &status.disk {
        line(text, "quorate_disk_free_bytes", disk.free_bytes);
        line(text, "quorate_disk_free_human", Bytes(disk.free_bytes));
        line(text, "quorate_disk_reserve_bytes", disk.reserve_bytes);
        line(text, "quorate_disk_full", u8::from(disk.is_short));
        line(text, "quorate_disk_held_bytes", status.disk_held_bytes);
    }
}

fn loading(server: &Server, text: &mut String) {
    let Some(progress) = server.replica.loading() else {
        line(text, "loading", 0);
        line(text, "async_loading", 0);
        return;
    };
    line(text, "loading", 1);
    line(text, "async_loading", 0);
    line(text, "loading_start_time", progress.begun_s());
    line(text, "loading_total_bytes", progress.total());
    line(text, "loading_loaded_bytes", progress.done());
    line(text, "loading_loaded_perc", format_args!("{}.00", progress.percent()));
    line(text, "loading_eta_seconds", progress.left().as_secs());
}

fn stats(server: &Server, status: &Status, text: &mut String) {
    let counters = &server.figures.counters;
    line(text, "total_connections_received", counters.connections.get());
    line(text, "total_commands_processed", counters.commands.get());
    line(text, "rejected_connections", counters.rejected_connections.get());
    line(text, "evicted_clients", counters.evicted_clients.get());
    line(text, "total_error_replies", counters.errors.get());
    line(text, "instantaneous_ops_per_sec", counters.commands_per_s.get());
    let (received_bytes, sent_bytes) = server.clients.sockets.counts();
    line(text, "total_net_input_bytes", received_bytes);
    line(text, "total_net_output_bytes", sent_bytes);
    line(text, "keyspace_hits", counters.hits.get());
    line(text, "keyspace_misses", counters.misses.get());
    line(
        text,
        "pubsub_channels",
        server.clients.states().channels().all(quorate_frontend::Kind::Channel).len(),
    );
    line(
        text,
        "pubsub_patterns",
        server.clients.states().channels().all(quorate_frontend::Kind::Pattern).len(),
    );
    line(text, "tracking_total_keys", server.clients.states().tracking().count().1);
    let [logins, commands, keys, channels, databases] = server.users.denials.counts();
    line(text, "acl_access_denied_auth", logins);
    line(text, "acl_access_denied_cmd", commands);
    line(text, "acl_access_denied_key", keys);
    line(text, "acl_access_denied_channel", channels);
    line(text, "acl_access_denied_db", databases);
    line(text, "expired_keys", status.removed_keys.0);
    line(text, "evicted_keys", status.removed_keys.1);
    line(text, "quorate_peer_connections_refused", counters.peers_refused.get());
    line(text, "quorate_peer_messages_unsent", counters.peer_messages_unsent.get());
    line(text, "quorate_longest_turn_us", counters.longest_turn_us.get());
    line(text, "quorate_latest_tick_us", counters.latest_tick_us.get());
}

fn cpu(_: &Server, _: &Status, text: &mut String) {
    let [user, system] = processor_seconds("/proc/self/stat");
    line(text, "used_cpu_sys", format_args!("{system:.6}"));
    line(text, "used_cpu_user", format_args!("{user:.6}"));
    line(text, "used_cpu_sys_children", "0.000000");
    line(text, "used_cpu_user_children", "0.000000");
    let [user, system] = processor_seconds("/proc/thread-self/stat");
    line(text, "used_cpu_sys_main_thread", format_args!("{system:.6}"));
    line(text, "used_cpu_user_main_thread", format_args!("{user:.6}"));
}

/// User and system time, from fields 14 and 15 of a `stat` file in `/proc`; 0 on systems other than Linux.
fn processor_seconds(path: &str) -> [f64; 2] {
    let stat = std::fs::read_to_string(path).unwrap_or_default();
    // The name of the process, in parentheses, may contain spaces.
    let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11);
    std::array::from_fn(|_| {
        let ticks: f64 = fields.next().and_then(|ticks| ticks.parse().ok()).unwrap_or(0.0);
        ticks / rustix::param::clock_ticks_per_second() as f64
    })
}

/// Writes the section `Commandstats`. The time of a command includes replication.
fn command_stats(server: &Server, _: &Status, text: &mut String) {
    let (mut latencies, failed) = (server.figures.latencies.latest(), server.figures.failures.commands());
    for name in failed.keys() {
        latencies.entry(name).or_default();
    }
    for (name, latency) in latencies {
        let Failed { rejected, failed } = failed.get(name).copied().unwrap_or_default();
        let (calls, took_us) = (latency.count(), latency.sum_us);
        let each = took_us as f64 / calls.max(1) as f64;
        line(
            text,
            &format!("cmdstat_{name}"),
            format_args!(
                "calls={calls},usec={took_us},usec_per_call={each:.2},rejected_calls={rejected},failed_calls={failed}"
            ),
        );
    }
}

fn error_stats(server: &Server, _: &Status, text: &mut String) {
    for (class, count) in server.figures.failures.classes() {
        line(text, &format!("errorstat_{class}"), format_args!("count={count}"));
    }
}

fn replication(server: &Server, status: &Status, text: &mut String) {
    // Clients can write on every server, so each server claims to be a master.
    line(text, "role", "master");
    line(text, "connected_slaves", 0);
    line(text, "master_replid", format_args!("{:024x}{}", server.process.number, status.incarnation));
    line(text, "master_repl_offset", status.applied);
}

fn cluster(_: &Server, _: &Status, text: &mut String) {
    line(text, "cluster_enabled", 0);
}

fn keyspace(_: &Server, status: &Status, text: &mut String) {
    for DatabaseStatus { number, keys, expiring_keys, .. } in status.databases.iter().filter(|it| it.keys > 0)
    {
        line(text, &format!("db{number}"), format_args!("keys={keys},expires={expiring_keys},avg_ttl=0"));
    }
}

fn databases(server: &Server, status: &Status, text: &mut String) {
    for figures in server.figures.databases.figures(status) {
        line(text, &format!("database{}", figures.number), figures.to_info());
    }
}

fn indexes(server: &Server, _: &Status, text: &mut String) {
    let report = IndexReport { notes: notes_on_readers(server), ..indexes::report(server) };
    line(text, "quorate_indexes", serde_json::json!(report));
}

fn raft(_: &Server, status: &Status, text: &mut String) {
    let members: Vec<String> = status.members.iter().map(|member| member.get().to_string()).collect();
    line(text, "raft_id", status.id.get());
    line(text, "raft_role", role(status.role));
    line(text, "raft_term", status.term);
    line(text, "raft_leader", status.leader.map_or(0, NodeId::get));
    line(text, "raft_commit", status.commit);
    line(text, "raft_applied", status.applied);
    line(text, "raft_last", status.last);
    line(text, "raft_snapshot", status.snapshot);
    line(text, "raft_members", members.join(","));
}

/// One value for each server: `1=…,2=…`.
fn list<T: std::fmt::Display>(of_servers: impl IntoIterator<Item = (NodeId, T)>) -> String {
    let items: Vec<String> =
        of_servers.into_iter().map(|(id, what)| format!("{}={what}", id.get())).collect();
    items.join(",")
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::PreCandidate | Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}

/// Problems that `quorate_notice` leaves out, because other fields show them.
const HAVE_FIELDS: [Kind; 6] = [
    Kind::ServersMissing,
    Kind::DiskSlow,
    Kind::MemoryFull,
    Kind::ConnectionsFull,
    Kind::ClockWrong,
    Kind::SnapshotFailed,
];

fn quorate(server: &Server, status: &Status, text: &mut String) {
    let standing = match &status.standing {
        Standing::Founding { .. } if server.replica.loading().is_some() => "loading",
        Standing::Member => "member",
        Standing::Founding { .. } => "founding",
        Standing::InDoubt { .. } => "in-doubt",
        Standing::Holding { .. } => "holding",
        Standing::Joining { .. } => "joining",
        Standing::Refused { .. } | Standing::Removed { .. } => "refused",
    };
    if let Some(WritePlace { index, ordinal }) = status.held {
        line(text, "quorate_held_write", format_args!("{index}.{ordinal}"));
    }
    let problems = diagnose(server, status);
    let names: Vec<&str> = problems.iter().map(|problem| problem.kind.name()).collect();
    let notice = problems.iter().find(|problem| !HAVE_FIELDS.contains(&problem.kind));
    let addresses: Vec<String> = server.peers.client_addresses().iter().map(Address::to_string).collect();
    line(text, "quorate_cluster", status.cluster.as_deref().unwrap_or("none"));
    line(text, "quorate_incarnation", status.incarnation);
    line(text, "quorate_standing", standing);
    line(text, "quorate_notice", notice.map_or("", |problem| &problem.text));
    line(text, "quorate_problems", names.join(","));
    line(text, "quorate_servers_may_fail", Reach::of(server, status).may_fail());
    for problem in &problems {
        line(text, &format!("quorate_problem_{}", problem.kind.name()), &problem.text);
    }
    line(text, "quorate_digest", format_args!("{:016x}", status.digest));
    line(text, "quorate_data_digest", format_args!("{:016x}", status.data_digest));
    line(text, "quorate_check_index", status.checks.last);
    line(text, "quorate_check_digest", format_args!("{:016x}", status.checks.digest));
    line(text, "quorate_check_agreed_index", status.checks.agreed);
    line(text, "quorate_keys", status.keys);
    line(text, "quorate_sessions", status.sessions);
    line(text, "quorate_backups", status.backups);
    let moves = status.moves.iter().map(|it| format!("{}={}", it.address(), it.phase.name()));
    line(text, "quorate_moves", moves.collect::<Vec<_>>().join(","));
    line(text, "quorate_archive_expected", u8::from(status.archive.is_some()));
    line(text, "quorate_archive_age_ms", status.archive_age_ms());
    let [backup, verification] = status.backup_records;
    line(text, "quorate_backup_time_ms", backup.time_ms);
    line(text, "quorate_backup_age_max_ms", backup.age_ms_max);
    line(text, "quorate_verification_time_ms", verification.time_ms);
    line(text, "quorate_verification_age_max_ms", verification.age_ms_max);
    line(text, "quorate_gateway_waiting", status.gateway_waiting);
    line(text, "quorate_admission_waiting", status.admission_waiting);
    line(text, "quorate_time_ms", status.time_ms);
    line(text, "quorate_dropped_messages", status.dropped_messages);
    line(text, "quorate_peers_connected", server.peers.connected());
    line(text, "quorate_client_addresses", addresses.join(","));
    line(text, "quorate_peer_addresses", list(server.peers.addresses()));
    line(text, "quorate_peer_addresses_overridden", list(server.peers.overridden()));
    line(text, "quorate_peer_versions", list(status.programs.iter().map(|it| (it.node, &it.program))));
    line(text, "quorate_level", status.level.unwrap_or(LEVEL_MIN));
}
