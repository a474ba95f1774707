//! The settings of a whole machine. Its supervisor reads the same settings as a server, and gives each
//! process that it starts an [`Assignment`] with the few facts that differ from machine to machine.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_basis::certificates::AUTHORITIES_FILE;
use quorate_basis::groups::SUPERVISOR_PORT_DISTANCE;
use quorate_keyspace::Sharding;
use quorate_layout::MACHINES_MAX;
use quorate_layout::holding::Room;
use quorate_raft::NodeId;
use quorate_replica::replica::{OwnLimit, Raise};
use serde::{Deserialize, Serialize};

use super::{JOIN_MAX, ServeConfig, memory, threads};

/// The address for other servers, if the settings of a machine name none.
const PEER_LISTEN: (&str, u16) = ("0.0.0.0", 7379);

/// What a supervisor tells one process of its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Assignment {
    /// The group that the process serves; 0 for the proxy.
    pub group: u8,
    /// The node id of the machine.
    pub id: u64,
    /// The host name by which the other machines reach this machine.
    pub name: String,
    /// The number of groups on the machine, among which its memory and cores are divided.
    pub groups_here: u8,
    /// The servers that found the group, each with its address in that group. If this is empty, the server
    /// founds nothing, whatever `--peers` says.
    pub founders: BTreeMap<u64, String>,
    /// Addresses of the group's members.
    pub join: Vec<String>,
}

pub(super) fn parse_assignment(json: &str) -> Result<Assignment, String> {
    serde_json::from_str(json).map_err(|error| error.to_string())
}

/// The settings that a supervisor and its proxy need. No port has the offset of a group.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the fields without a comment are the settings of the same name")]
pub struct MachineSettings {
    pub id: Option<u64>,
    pub data: PathBuf,
    pub groups: u8,
    /// `--groups` together with `--whole-database-0`.
    pub sharding: Sharding,
    /// The port for clients belongs to a proxy.
    pub is_sharded: bool,
    pub memory_max: Option<u64>,
    pub machines: Vec<String>,
    /// The machine's host name, if a setting decides it.
    pub name: Option<String>,
    pub listen: Address,
    pub advertise: Option<Address>,
    pub cluster_listen: Option<Address>,
    pub peer_listen: Address,
    /// The port at which other machines reach `peer_listen`.
    pub peer_port: u16,
    pub peers: BTreeMap<u64, Address>,
    pub join: Vec<Address>,
    pub http_listen: Option<Address>,
    pub metrics_listen: Option<Address>,
    pub tls_names: Vec<String>,
    pub config: Option<PathBuf>,
    /// The file in which clients probably find the authority of the servers' certificates.
    pub authority: Option<PathBuf>,
    pub admin_password_file: Option<PathBuf>,
    pub cluster_key: Option<PathBuf>,
    /// Clients must use TLS.
    pub requires_tls: bool,
    /// Clients must have a certificate.
    pub requires_certificate: bool,
    pub plain_clients: bool,
    pub spread_leaders: bool,
    /// Empty without `--zone`.
    pub zone: String,
    /// The machine is in the zone of `--leader-zone`.
    pub is_preferred_leader: bool,
    pub parallel_groups: bool,
    pub proxy_threads: Option<usize>,
    pub stop_delay: Duration,
    pub max_connections: usize,
    pub client_memory_max: Option<u64>,
    pub disk_reserve: u64,
    pub exit_on_stdin_close: bool,
    /// The memory of the machine or container, in bytes; 0 if it is unknown.
    pub memory_bytes: u64,
    /// The part of that memory which is for data.
    room: Room,
    /// What `room` gains once an upgrade is finished.
    room_raise: Raise,
}

impl MachineSettings {
    /// The highest value of `--proxy-threads`.
    pub const PROXY_THREADS_MAX: usize = 64;

    /// The memory for the data of all groups, if they have this format level.
    pub fn room_at(&self, level: u16) -> Room {
        let limit = OwnLimit { bytes: self.room.bytes, raise: self.room_raise };
        Room { bytes: limit.at(level), ..self.room }
    }
}

impl ServeConfig {
    /// Whether this process is a machine's supervisor or proxy, and not just one server.
    pub fn is_whole_machine(&self) -> bool {
        let is_one_server = self.group.is_some() || self.assignment.as_ref().is_some_and(|it| it.group > 0);
        !is_one_server && (self.is_sharded() || !self.machines.is_empty())
    }

    /// The settings for the supervisor and the proxy.
    pub fn of_machine(&self) -> MachineSettings {
        let own = self.given_id.and_then(|id| self.peers.get(&id));
        let advertised = self.peer_advertise.as_ref().or(own).or(self.peer_listen.as_ref());
        let peer_listen = self.machine_peer_listen();
        let named = advertised.filter(|address| !address.is_unspecified()).map(|address| &address.host);
        let memory_bytes = *memory::AVAILABLE_BYTES;
        let is_shared = self.memory_max.is_none();
        let bytes = if is_shared { memory::Defaults::of(memory_bytes).data } else { Self::memory_room().0 };
        let beside_key = || self.cluster_key.as_deref()?.parent();
        let directory = self.client_certs.as_deref().or(self.peer_certs.as_deref()).or_else(beside_key);
        MachineSettings {
            id: self.given_id.map(NodeId::get),
            data: self.data.clone(),
            groups: self.groups,
            sharding: self.sharding(),
            is_sharded: self.is_sharded(),
            memory_max: self.memory_max,
            machines: self.machines.clone(),
            name: self.machine_name.as_ref().or(named).cloned(),
            listen: self.listen.clone(),
            advertise: self.advertise.clone(),
            cluster_listen: self.cluster_listen.clone(),
            peer_port: advertised.map_or(peer_listen.port, |address| address.port),
            peer_listen,
            peers: self.peers.iter().map(|(id, address)| (id.get(), address.clone())).collect(),
            join: self.join.clone(),
            http_listen: self.http_listen.clone(),
            metrics_listen: self.metrics_listen.clone(),
            tls_names: self.tls_names.clone(),
            config: self.config.clone(),
            authority: directory.map(|directory| directory.join(AUTHORITIES_FILE)),
            admin_password_file: self.admin_password_file.clone(),
            cluster_key: self.cluster_key.clone(),
            requires_tls: self.requires_tls(),
            requires_certificate: self.requires_certificate(),
            plain_clients: self.plain_clients,
            spread_leaders: self.spread_leaders,
            zone: self.zone.clone().unwrap_or_default(),
            is_preferred_leader: self.is_preferred_leader(),
            parallel_groups: self.parallel_groups,
            proxy_threads: self.proxy_threads,
            stop_delay: self.stop_delay,
            max_connections: self.max_connections,
            client_memory_max: self.client_memory_max,
            disk_reserve: self.disk_reserve,
            exit_on_stdin_close: self.exit_on_stdin_close,
            memory_bytes,
            room: Room { bytes, is_shared },
            room_raise: if is_shared { self.memory_raise_of_machine() } else { Raise::default() },
        }
    }

    /// The settings of the server with this assignment.
    ///
    /// # Errors
    /// If the settings do not fit together.
    pub fn assigned(&self, assignment: Assignment) -> Result<Self, String> {
        let mut server = Self { assignment: Some(assignment), ..self.clone() };
        server.check()?;
        Ok(server)
    }

    /// Checks the settings of a machine, by checking those of its last group, which has the highest ports.
    pub(super) fn check_machine(&self) -> Result<(), String> {
        if self.machines.is_empty() && self.peers.is_empty() && self.join.is_empty() {
            return Err(
                "--machines is missing: `quorate init host1 host2 host3` writes settings with it".to_owned()
            );
        }
        if self.machines.len() > MACHINES_MAX {
            return Err(format!("--machines names more than {MACHINES_MAX} machines: a few are enough"));
        }
        let MachineSettings { name, peer_port, .. } = self.of_machine();
        if peer_port.checked_add(SUPERVISOR_PORT_DISTANCE).is_none() {
            return Err(
                "--peer-listen needs a lower port, because the supervisor uses the next port".to_owned()
            );
        }
        let name = name.unwrap_or_else(|| "localhost".to_owned());
        let id = self.given_id.map_or(1, NodeId::get);
        self.assigned(Assignment { group: self.groups, id, name, ..Assignment::default() }).map(drop)
    }

    fn machine_peer_listen(&self) -> Address {
        let own = self.peer_listen.as_ref().or_else(|| self.peers.get(&self.given_id?));
        own.cloned().unwrap_or_else(|| Address { host: PEER_LISTEN.0.to_owned(), port: PEER_LISTEN.1 })
    }

    /// Turns the settings of a machine into those of one of its servers.
    pub(super) fn enter_assignment(&mut self, assignment: &Assignment) -> Result<(), String> {
        let MachineSettings { peer_listen, peer_port, .. } = self.of_machine();
        let parse_id = |id: u64| NodeId::new(id).ok_or("a node id is 1 or more");
        let parse = |text: &String| text.parse::<Address>().map_err(|why| format!("'{text}': {why}"));
        self.id = parse_id(assignment.id)?;
        self.group = Some(assignment.group);
        self.peer_listen = Some(peer_listen);
        self.peer_advertise = Some(Address { host: assignment.name.clone(), port: peer_port });
        // Otherwise the other servers would send clients to an IP address, which is not in the certificate.
        if self.advertise.is_none() && self.listen.is_unspecified() {
            self.advertise = Some(Address { host: assignment.name.clone(), port: self.listen.port });
        }
        if self.is_sharded() {
            // These settings belong to the proxy and the supervisor.
            (self.cluster_listen, self.stop_delay, self.announce_stops) = (None, Duration::ZERO, false);
            (self.parallel_groups, self.exit_on_stdin_close) = (false, true);
        }
        if self.texts.iter().any(|(name, value)| name == "socket-threads" && value == "auto") {
            self.socket_threads = threads::auto_among(assignment.groups_here);
        }
        self.enter_group()?;
        if !assignment.founders.is_empty() {
            let founder = |(id, address)| Ok((parse_id(id)?, parse(address)?));
            let founders = assignment.founders.iter().map(|(id, address)| founder((*id, address)));
            (self.peers, self.join) = (founders.collect::<Result<_, String>>()?, Vec::new());
        } else if !assignment.join.is_empty() {
            self.join = assignment.join.iter().take(JOIN_MAX).map(parse).collect::<Result<_, _>>()?;
        }
        Ok(())
    }

    /// Whether this server waits for a cluster to accept it if its data directory is empty, instead of
    /// founding a cluster.
    pub(crate) fn joins(&self) -> bool {
        self.assignment.as_ref().map_or(!self.join.is_empty(), |it| it.founders.is_empty())
    }

    /// Whether a supervisor runs a proxy beside this server.
    pub(crate) fn has_proxy(&self) -> bool {
        self.assignment.is_some() && self.is_sharded()
    }

    /// Whether other machines can reach the proxy beside this server.
    pub(crate) fn is_behind_open_proxy(&self) -> bool {
        let listens_elsewhere = |(name, address): &(String, String)| {
            name == "cluster-listen" && !address.parse().is_ok_and(|address: Address| address.is_loopback())
        };
        self.has_proxy() && (!self.listen.is_loopback() || self.texts.iter().any(listens_elsewhere))
    }

    /// Whether the memory limit of this server follows the number of groups on its machine.
    pub(crate) fn shares_memory(&self) -> bool {
        self.has_proxy() && self.memory_max.is_none()
    }

    /// The number of groups on this machine at the start. Without a supervisor, all groups may run here.
    pub(crate) fn groups_here(&self) -> u8 {
        self.assignment.as_ref().map_or(self.groups, |it| it.groups_here.max(1))
    }

    /// The memory limit for the data of this server, if this number of groups shares the machine and its
    /// [`Self::memory_raise_of_machine`].
    pub(crate) fn memory_limit_among(&self, groups: u8, raise: Raise) -> OwnLimit {
        let bytes = memory::Defaults::of(*memory::AVAILABLE_BYTES / u64::from(groups)).data;
        let share = |bytes: u64| bytes / u64::from(groups);
        let raise = Raise { bytes: share(raise.bytes), bytes_max: share(raise.bytes_max) };
        self.memory_max.map_or(OwnLimit { bytes, raise }, OwnLimit::fixed)
    }
}
