//! Estimates how long a write would take if nothing were queued. The bound for the work in flight follows
//! this time. The latency of real writes would not do, because it grows with the queue that the bound allows.

use quorate_raft::NodeId;
use quorate_replica::cluster::members::quorum;
use quorate_replica::{Event, Status};

use crate::figures::work::processor_time;
use crate::server::Server;

/// The quantile of all syncs, in thousandths, that stands for a sync of little data.
const QUICK_SYNCS: u64 = 50;

/// Tells the replica the current estimate, and the processor time, which shows how fast this machine is.
pub(super) fn update(server: &Server, status: &Status) {
    server.inbox.event(Event::ProcessorTime(processor_time().as_nanos().try_into().unwrap_or(u64::MAX)));
    let Some(leader) = status.leader else { return };
    let round_trip_ms = |id: NodeId| {
        if id == status.id { Some(0) } else { server.peers.reports.round_trip_ms(status.id, id) }
    };
    let mut to_voters = Vec::from_iter(status.members.iter().copied().filter_map(round_trip_ms));
    to_voters.sort_unstable();
    // The leader is assumed to be as far from its majority as this server is.
    to_voters.truncate(quorum(status.members.len()));
    let network_ms = to_voters.last().unwrap_or(&0).saturating_add(round_trip_ms(leader).unwrap_or(0));
    let sync_us = server.figures.disk.all().quantile_us(QUICK_SYNCS);
    server.inbox.event(Event::CommitTime(network_ms.saturating_mul(1_000).saturating_add(sync_us)));
}
