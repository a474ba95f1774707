//! Builds the report that this server sends to the other servers.

use quorate_basis::clock::now_ms;
use quorate_raft::NodeId;
use quorate_replica::{Standing, Status};

use crate::config::PortKind;
use crate::peers::reports::{Report, ReportedProblem};
use crate::problem::Problem;
use crate::server::Server;

/// The most characters of a problem's text in a report.
const PROBLEM_CHARS_MAX: usize = 1_000;

pub(crate) fn of(server: &Server, status: &Status, problems: &[Problem]) -> Report {
    let disk = status.disk.as_ref();
    let reports = &server.peers.reports;
    let is_reached = |id: &&NodeId| {
        server.peers.is_connected(**id) && !reports.is_silent(**id) && reports.excluded(**id).is_none()
    };
    let reached = status.members.iter().filter(is_reached);
    let told = |problem: &Problem| ReportedProblem {
        name: problem.kind.name().to_owned(),
        text: problem.text.chars().take(PROBLEM_CHARS_MAX).collect(),
    };
    let address = |port| server.config.port_address(port).map_or_else(String::new, |it| it.to_string());
    let limit = server.settings.memory_limit.get();
    Report {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_s: server.process.started.elapsed().as_secs(),
        clock_ms: now_ms(),
        role: status.role.to_string(),
        term: status.term.0,
        leader: status.leader.map_or(0, NodeId::get),
        commit: status.commit,
        applied: status.applied,
        keys: status.keys,
        databases: server.figures.databases.figures(status),
        clients: server.clients.connections.count() as u64,
        memory_bytes: status.memory.total(),
        memory_bytes_max: status.memory_bytes_max,
        memory_limit_parts: Some((limit.bytes, limit.raise.bytes, limit.raise.bytes_max)),
        shares_memory: server.config.shares_memory(),
        memory_left_bytes: server.process.memory_left.get(),
        disk_free_bytes: disk.map_or(0, |disk| disk.free_bytes),
        disk_reserve_bytes: disk.map_or(0, |disk| disk.reserve_bytes),
        data: server.config.data.display().to_string(),
        address: server.config.client_address().to_string(),
        http_address: server.config.http_address().map(|address| address.to_string()).unwrap_or_default(),
        is_member: status.standing == Standing::Member,
        problems: problems.iter().map(told).collect(),
        snapshots_failed: status.snapshots.failed,
        is_replaying: status.replay_percent.is_some(),
        is_starting: !server.replica.has_caught_up(),
        lacks_supervisor: server.config.assignment.is_none(),
        is_sharded: server.config.is_sharded(),
        is_leaving: server.replica.leaving.has_begun(),
        cluster_address: address(PortKind::Cluster),
        sentinel_address: address(PortKind::Sentinel),
        has_replica_port: server.config.sentinel_listen.is_some(),
        zone: server.config.zone.clone().unwrap_or_default(),
        is_preferred_leader: server.config.is_preferred_leader(),
        clocks_ahead_ms: reports.clocks_ahead_ms(),
        wants_top: super::top::is_asked(server),
        top: None,
        reaches: reached.map(|id| id.get()).collect(),
    }
}
