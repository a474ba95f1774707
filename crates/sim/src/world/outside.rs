//! Makes a world one group of a sharded cluster. The proxies and applications of `groups::outages` are then
//! *outside* of the world: they have their own network, and its sockets end at the servers of this world.

use std::sync::Arc;

use bytes::Bytes;
use quorate_keyspace::Placement;
use quorate_raft::Limits;
use quorate_replica::Machine;
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{Config, ConnectionId, Request};
use quorate_replica::transfer::snapshot_worker;
use quorate_storage::{Disk, Incarnation, SimDisk, SnapshotFile, SnapshotWriter, restore};

use super::World;
use super::host::node_id;
use super::network::HostIndex;

/// The factor by which a tick of a group is longer than in a real server, because idle ticks would be most of
/// the work of a run. The timeouts that count ticks are shortened to match.
pub(crate) const TICK_FACTOR: u64 = 10;
/// The TTL of a session in a group is divided by this factor, so that an outage which is longer than the TTL
/// needs few ticks.
pub(crate) const SESSION_FACTOR: u64 = 20;
/// The connection of the operator who splits groups.
pub(super) const SPLITTER: ConnectionId = ConnectionId(u64::MAX - 100);
/// A bound for the work in flight at which most pipelines wait for turns.
const FEW_REQUESTS_NS: u64 = 20_000;

/// What a server sends to the outside.
pub(crate) enum Outgoing {
    /// Replies on this connection.
    Bytes(u64, Vec<u8>),
    /// The server has closed this connection.
    Closed(u64),
    /// The answer to the operator's request with this tag.
    Answer(u64, Reply),
}

/// The settings and the output of a world that is a group.
pub(crate) struct Outside {
    pub(crate) placement: Placement,
    /// Each search counts as a long read, and little work may be in flight.
    pub(crate) has_searches: bool,
    /// Nothing fails in this run.
    pub(crate) is_calm: bool,
    /// The state from which the child of a split was founded.
    pub(crate) origin: Option<Machine>,
    pub(crate) outgoing: Vec<Outgoing>,
}

impl Outside {
    pub(super) fn configure(&self, config: &mut Config) {
        config.placement = self.placement;
        config.election_hold_ms /= TICK_FACTOR;
        config.request_timeout_ms /= TICK_FACTOR;
        config.raft = Limits {
            heartbeat_ticks: 2,
            election_ticks_min: 4,
            election_ticks_max: 7,
            retry_ticks_min: 3,
            retry_ticks_max: 4,
            notice_ticks: 3,
            ..config.raft
        };
        if self.has_searches {
            config.quick_read_work_max = 0;
            config.work_in_flight_ns = FEW_REQUESTS_NS..=FEW_REQUESTS_NS;
        }
        if self.is_calm && self.origin.is_some() {
            // A child needs several steps for one piece of its parent's log, as it does under real load.
            (config.apply_bytes_max, config.raft.apply_bytes_max) = (128, 128);
        }
    }
}

/// Writes a backup of this state.
pub(crate) fn backup_of(machine: &Machine) -> SnapshotFile {
    let (state, disk) = (machine.snapshot(), Arc::new(SimDisk::new()));
    let write = || {
        let (mut writer, digest) =
            (SnapshotWriter::create(disk, state.cluster(), state.position())?, state.digest());
        state.blocks().try_for_each(|block| writer.block(&block))?;
        writer.finish(digest)
    };
    write().expect("this disk has no faults")
}

impl World {
    /// Founds the child of a split: restores this state into the directories of all servers.
    pub(crate) fn restore(&mut self, parent: &Machine) -> Result<(), String> {
        let backup = backup_of(parent);
        for (host, own) in self.hosts.iter().enumerate() {
            let disk: Arc<dyn Disk> = Arc::new(own.disk.clone());
            let identity = (node_id(host), Incarnation(self.random.hosts.draw()));
            restore::restore(&disk, &backup, identity, &mut |_, _| {}).map_err(|error| error.to_string())?;
        }
        let origin = *snapshot_worker::load(&backup).map_err(|error| error.to_string())?;
        self.invariants.begin_behind(backup.position());
        self.outside.iter_mut().for_each(|outside| outside.origin = Some(origin.clone()));
        Ok(())
    }

    /// Gives a server a request of the operator, who is its owner.
    pub(crate) fn operator_asks(&mut self, host: HostIndex, tag: u64, operation: Operation) {
        self.give_request(host, Request { connection: SPLITTER, tag, caller: Caller::owner(), operation });
    }

    /// Answers `GROUP EXPECT <splits>` or `GROUP`, with only the number of groups.
    pub(super) fn answer_group(&mut self, host: HostIndex, from: ConnectionId, words: &[Bytes]) -> Vec<u8> {
        let Some(process) = &mut self.hosts[host].process else { return Vec::new() };
        if let Some(client) = process.client_side.clients.get_mut(from) {
            client.splits = words.get(2).and_then(|splits| String::from_utf8_lossy(splits).parse().ok());
        }
        let groups = process.replica.machine().map_or(0, |machine| machine.keyspace().placement().groups());
        format!(":{groups}\r\n").into_bytes()
    }
}
