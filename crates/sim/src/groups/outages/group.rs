//! One group: a [`World`] of the main simulation, with its disks and invariants, and the sockets through
//! which its servers talk to this network.

use std::collections::BTreeMap;

use bytes::BytesMut;
use quorate_frontend::Backlog;
use quorate_keyspace::Placement;
use quorate_replica::command::{Reply, ReplyError};
use quorate_replica::config::LOG_MEMORY_BYTES;
use quorate_replica::replica::TICK_MS;
use quorate_replica::{ConnectionId, Machine};
use quorate_resp::{CommandDecoder, CommandLimits, Incoming};

use super::Settings;
use super::network::{Happening, Network, Process, Socket};
use crate::report::trace::Trace;
use crate::run::options::{
    FaultOptions, HostOptions, NO_SNAPSHOTS, NetworkOptions, Options, WorkloadOptions,
};
use crate::world::World;
use crate::world::network::HostIndex;
use crate::world::outside::{Outgoing, Outside, TICK_FACTOR};
use crate::world::schedule::{MS, Micros, SECOND};

/// The number of servers in a group.
pub(super) const GROUP_SIZE: usize = 3;
/// The time between two ticks of this simulation.
pub(super) const TICK: Micros = TICK_FACTOR * TICK_MS * MS;

/// The servers of this group. Groups count from 1.
pub(super) fn servers_of(group: u8) -> [Process; GROUP_SIZE] {
    std::array::from_fn(|host| Process::Server(group, host))
}

pub(super) struct Group {
    pub(super) number: u8,
    pub(super) world: World,
    /// The connections of clients, by their numbers in the world.
    connections: BTreeMap<u64, Connection>,
    /// The answers to the operator, with their tags.
    pub(super) answers: Vec<(u64, Reply)>,
}

struct Connection {
    host: HostIndex,
    socket: Socket,
    input: BytesMut,
    decoder: CommandDecoder,
    /// Answers that wait for the flow control of a virtual connection.
    output: BytesMut,
}

impl Group {
    /// A group with empty directories. Its servers start at once.
    pub(super) fn new(placement: Placement, settings: Settings, network: &mut Network) -> Self {
        let (now, latency, prng) = (network.now(), network.latency_max, &mut network.prng);
        let host = HostOptions {
            sync_max: latency,
            sync_slow: SECOND,
            wake_max: 20,
            segment_bytes: 8 << 10,
            log_bytes_max: if settings.splits > 0 { 1_000 << prng.below(5) } else { NO_SNAPSHOTS },
            log_tail_bytes: prng.below(1_000),
            log_memory_bytes: LOG_MEMORY_BYTES,
            snapshot_chunk_bytes: 64 << 10,
            snapshot_chunks_per_second: 1_000,
            check_interval_ms: 60_000,
            gateway_ttl_ms: 60_000,
            ..HostOptions::default()
        };
        let delay = latency / 2;
        let options = Options {
            variation: 0,
            nodes: GROUP_SIZE as u64,
            spares: 0,
            faults_last: Micros::MAX,
            network: NetworkOptions { delay_min: delay, delay_max: delay, ..NetworkOptions::default() },
            host,
            faults: FaultOptions { lasts_min: 10 * MS, lasts_max: 3 * SECOND, ..FaultOptions::default() },
            workload: WorkloadOptions::default(),
        };
        let Settings { has_searches, is_calm, .. } = settings;
        let outside = Outside { placement, has_searches, is_calm, origin: None, outgoing: Vec::new() };
        let world = World::of_group(options, outside, now, prng, Trace::default());
        Self { number: placement.group(), world, connections: BTreeMap::new(), answers: Vec::new() }
    }

    pub(super) fn machine(&self, host: HostIndex) -> Option<&Machine> {
        self.world.hosts[host].process.as_ref()?.replica.machine()
    }

    pub(super) fn machines(&self) -> impl Iterator<Item = &Machine> + Clone {
        (0..GROUP_SIZE).filter_map(|host| self.machine(host))
    }

    /// Describes a client that still occupies a server. A real server notices a stalled connection with TCP
    /// keepalive, which is not simulated.
    pub(super) fn leftover_client(&self, network: &Network) -> Option<&'static str> {
        let mut open = self.connections.iter().filter(|(_, it)| !network.is_stalled(it.socket));
        open.find_map(|(number, Connection { host, .. })| {
            let (clients, id) =
                (&self.world.hosts[*host].process.as_ref()?.client_side.clients, ConnectionId(*number));
            [
                (clients.channels().count(id) > 0, "a subscriber"),
                (clients.is_waiting(id), "a blocked client"),
                (clients.get(id).is_some_and(|it| it.session().is_some()), "a connection in a session"),
            ]
            .into_iter()
            .find_map(|(is_left, leftover)| is_left.then_some(leftover))
        })
    }

    /// Forgets the connections of a server that has died.
    pub(super) fn forget(&mut self, host: HostIndex) {
        self.connections.retain(|_, connection| connection.host != host);
    }

    /// Gives a server what has arrived on its sockets. Commands run even if their client left long ago, for
    /// example while the server was frozen.
    pub(super) fn read(&mut self, host: HostIndex, network: &mut Network) -> Result<(), String> {
        let (own, world) = (Process::Server(self.number, host), &mut self.world);
        world.schedule.advance(network.now());
        for socket in [network.accept(own), network.receive_frames(own)].into_iter().flatten() {
            let (input, decoder) = (BytesMut::new(), CommandDecoder::new(CommandLimits::default()));
            let connection = Connection { host, socket, input, decoder, output: BytesMut::new() };
            self.connections.insert(world.accept(host), connection);
        }
        for (number, it) in self.connections.iter_mut().filter(|(_, it)| it.host == host) {
            let (id, mut has_ended) = (ConnectionId(*number), false);
            let Some(process) = &mut world.hosts[host].process else { break };
            // A virtual connection is not read while commands of its client are queued.
            if matches!(it.socket, Socket::Tcp(_))
                || process.client_side.clients.end_turn(id) == Backlog::None
            {
                has_ended = network.receive(it.socket, &mut it.input).is_err();
            }
            if has_ended || matches!(it.socket, Socket::Virtual(at, id) if network.sharing.has_left(at, id)) {
                world.client_has_left(*number);
            }
            while !it.input.is_empty()
                && let Some(Incoming::Command(command)) =
                    it.decoder.decode(&mut it.input).expect("relays send valid commands")
            {
                world.words_arrive(host, id, command.into_arguments()).map_err(|it| it.to_string())?;
            }
            if has_ended {
                world.end_input(host, id);
            }
            network.send(it.socket, &mut it.output);
        }
        self.send(network)?;
        network.send_frames(own);
        Ok(())
    }

    /// Sends the output of the servers.
    pub(super) fn send(&mut self, network: &mut Network) -> Result<(), String> {
        let outside = self.world.outside.as_mut().expect("a group has an outside");
        let mut senders = [false; GROUP_SIZE];
        for outgoing in outside.outgoing.drain(..) {
            match outgoing {
                Outgoing::Bytes(_, bytes) if outside.is_calm && bytes.ends_with(b"after a start\r\n") => {
                    return Err(format!(
                        "group {} refuses a command, although it has caught up",
                        self.number
                    ));
                }
                Outgoing::Answer(_, Reply::Error(ReplyError::Loading(why)))
                    if outside.is_calm && why.contains("after a start") =>
                {
                    return Err(format!(
                        "group {} refuses a request, although it has caught up",
                        self.number
                    ));
                }
                Outgoing::Bytes(number, bytes) => {
                    let Some(connection) = self.connections.get_mut(&number) else { continue };
                    connection.output.extend_from_slice(&bytes);
                    network.send(connection.socket, &mut connection.output);
                    senders[connection.host] |= matches!(connection.socket, Socket::Virtual(..));
                }
                Outgoing::Closed(number) => {
                    let Some(connection) = self.connections.remove(&number) else { continue };
                    network.close(connection.socket);
                    senders[connection.host] |= matches!(connection.socket, Socket::Virtual(..));
                }
                Outgoing::Answer(tag, reply) => {
                    self.answers.push((tag, reply));
                    network.schedule.after(network.latency_max / 2, Happening::Split);
                }
            }
        }
        // The server sends its frames, and reads the connections whose commands have run.
        for host in (0..GROUP_SIZE).filter(|host| senders[*host]) {
            network.schedule.after(0, Happening::Wake(Process::Server(self.number, host)));
        }
        Ok(())
    }
}
