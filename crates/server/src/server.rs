//! A running server: puts together the parts that have state. No part knows the whole server; each gets only
//! the parts that it needs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use quorate_keyspace::Placement;
use quorate_replica::replica::{OwnLimit, Raise};
use quorate_replica::{EvictionPolicy, Status};

use crate::clients::ClientSide;
use crate::config::ServeConfig;
use crate::figures::Figures;
use crate::peers::Peers;
use crate::replica::OwnReplica;
use crate::replica::inbox::Inbox;
use crate::system_memory::{Shortage, resident_bytes};
use crate::tls::Tls;
use crate::topology::Topology;
use crate::topology::given_role::GivenRole;
use crate::users::KnownUsers;
use crate::users::passwords::PasswordThread;

/// The version of Redis that this server reports. Clients choose features by it.
pub(crate) use quorate_keyspace::REDIS_VERSION;
/// The name that `HELLO` reports. Some clients accept no other name.
pub(crate) const SERVER_NAME: &str = "redis";

/// The state that the tasks of the main thread share. Nothing may stay borrowed across an `await`.
pub(crate) struct Server {
    pub(crate) config: Rc<ServeConfig>,
    pub(crate) settings: Settings,
    pub(crate) process: Process,
    pub(crate) inbox: Rc<Inbox>,
    pub(crate) replica: Rc<OwnReplica>,
    pub(crate) clients: ClientSide,
    pub(crate) users: KnownUsers,
    pub(crate) peers: Rc<Peers>,
    pub(crate) topology: Topology,
    /// The role that Redis Sentinels have assigned to this server.
    pub(crate) given_role: GivenRole,
    pub(crate) tls: Rc<Tls>,
    pub(crate) figures: Rc<Figures>,
}

impl Server {
    /// The bytes of `--memory-max` at the current format level; 0 = no limit.
    pub(crate) fn memory_bytes_max(&self) -> u64 {
        let level = self.replica.get().as_ref().and_then(quorate_replica::Replica::level);
        self.settings.memory_limit.get().at(level.unwrap_or(0))
    }

    /// The placement of this group after its latest split. Until the server has a state, that of the
    /// settings.
    pub(crate) fn placement(&self) -> Placement {
        let replica = self.replica.get();
        let machine = replica.as_ref().and_then(|it| it.machine()).filter(|it| it.limits().is_some());
        machine.map_or_else(|| self.config.placement(), quorate_replica::Machine::own_placement)
    }

    /// The state of a server that has not read its data directory yet.
    pub(crate) fn new(config: ServeConfig, number: u64, tls: Tls, passwords: PasswordThread) -> Self {
        let started = Instant::now();
        let (config, tls, figures, inbox) = (Rc::new(config), Rc::new(tls), Rc::default(), Rc::default());
        let replica = Rc::new(OwnReplica::new(config.id));
        let peers = Rc::new(Peers::new(
            Rc::clone(&config),
            Rc::clone(&tls),
            Rc::clone(&figures),
            Rc::clone(&replica),
            Rc::clone(&inbox),
        ));
        Self {
            settings: Settings::new(&config),
            process: Process {
                number,
                started,
                resident_at_start: resident_bytes(),
                groups_here: Cell::new(config.groups_here()),
                memory_left: Cell::default(),
                memory_shortage: RefCell::default(),
                diagnosis: RefCell::default(),
                retired: RefCell::default(),
            },
            clients: ClientSide::new(config.client_memory_max(), started),
            users: KnownUsers::new(passwords),
            topology: Topology::new(Rc::clone(&config), Rc::clone(&replica), Rc::clone(&peers)),
            given_role: GivenRole::default(),
            config,
            tls,
            figures,
            inbox,
            replica,
            peers,
        }
    }

    /// Memory of data and clients.
    pub(crate) fn used_bytes(&self, status: &Status) -> u64 {
        let used =
            status.memory.total() + self.clients.connections.memory_bytes(&self.clients.states()) as u64;
        self.figures.counters.peak_bytes.set(self.figures.counters.peak_bytes.get().max(used));
        used
    }
}

/// Facts about this process.
pub(crate) struct Process {
    /// A random number that identifies this process.
    pub(crate) number: u64,
    pub(crate) started: Instant,
    /// Memory before there is any data, in bytes.
    pub(crate) resident_at_start: u64,
    /// The number of groups that share this machine's memory.
    pub(crate) groups_here: Cell<u8>,
    /// Bytes by which the process could grow at the last check; `None` if that is unknown, or `--memory-max`
    /// is 0.
    pub(crate) memory_left: Cell<Option<u64>>,
    /// The cause, if the process had nearly no memory left at the last check.
    pub(crate) memory_shortage: RefCell<Option<Shortage>>,
    /// The supervisor's latest diagnosis of the whole cluster, as one line of JSON, and when it has come.
    pub(crate) diagnosis: RefCell<Option<(Instant, String)>>,
    /// The cluster ids that the supervisor's map has retired. Clients of those clusters may continue here.
    pub(crate) retired: RefCell<BTreeMap<String, u8>>,
}

/// The settings that `CONFIG SET` can change until the server restarts.
#[derive(Debug)]
pub(crate) struct Settings {
    /// `--memory-max`.
    pub(crate) memory_limit: Cell<OwnLimit>,
    /// [`ServeConfig::memory_raise_of_machine`] at the start.
    pub(crate) memory_raise_of_machine: Raise,
    /// `--memory-policy`.
    pub(crate) policy: Cell<EvictionPolicy>,
    /// Settings of Redis that have no effect here.
    pub(crate) encodings: RefCell<BTreeMap<&'static str, String>>,
}

impl Settings {
    fn new(config: &ServeConfig) -> Self {
        let memory_raise_of_machine = config.memory_raise_of_machine();
        Self {
            memory_limit: Cell::new(config.memory_limit_among(config.groups_here(), memory_raise_of_machine)),
            memory_raise_of_machine,
            policy: Cell::new(config.memory_policy),
            encodings: RefCell::default(),
        }
    }
}
