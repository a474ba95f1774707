//! The simulated world: one virtual clock, one event queue, and all servers, disks, links and clients. This
//! file dispatches events; the other files handle them. A *host* is a simulated server, a *link* is a
//! connection between two servers, and a *step* is one loop iteration of a server.
//!
//! | files | content |
//! |---|---|
//! | `schedule`, `prng` | the virtual clock with its event queue, and the random numbers |
//! | `host`, `settings`, `shell` | the state of a server, its settings, and the loop that runs its replica |
//! | `disk`, `snapshots` | a server's log writes and snapshot work |
//! | `neighbours` | a busy application, and the checks of admission control |
//! | `network`, `links`, `slow_links` | messages and connections between servers |
//! | `client_links`, `client_side`, `socket_thread` | connections of clients, and a server's frontend |
//! | `dispatch` | turns the words of a command into a request |
//! | `outside` | a world as one group of a sharded cluster, whose clients are proxies and client libraries |
//! | `faults`, `damage`, `bad_memory`, `corruption` | crashes, partitions, lost data and wrong values |
//! | `long_write`, `poison` | writes that take long, or that crash servers |
//! | `operator`, `shutdown` | membership changes, leadership transfers and clean shutdowns |
//! | `old_level` | the upgrade of a cluster whose data has an old format level |
//! | `inspection`, `subscribers` | the checks after each step of a server |

mod bad_memory;
mod claimers;
pub mod client_links;
pub mod client_side;
pub mod corruption;
pub mod damage;
pub mod disk;
mod dispatch;
pub mod faults;
pub mod host;
mod inspection;
mod links;
mod long_write;
mod neighbours;
pub mod network;
mod old_level;
pub mod operator;
pub(crate) mod outside;
pub mod poison;
pub mod prng;
pub mod schedule;
mod settings;
pub mod shell;
mod shutdown;
mod slow_links;
pub mod snapshots;
mod socket_thread;
pub(crate) mod subscribers;

use std::collections::VecDeque;

use quorate_raft::Entry;
use quorate_replica::sabotage::take_read_work;
use quorate_replica::wire::PeerEnvelope;

use crate::checks::effects::Effects;
use crate::checks::events::Events;
use crate::checks::extensions::ExtensionReplies;
use crate::checks::history::History;
use crate::checks::jobs::Jobs;
use crate::checks::leases::Leases;
use crate::clients::Client;
use crate::clients::workload::Workload;
use crate::invariants::steady::Steady;
use crate::invariants::{Invariants, View, Violation};
use crate::report::explain::Explanation;
use crate::report::timeline::Timeline;
use crate::report::trace::Trace;
use crate::run::options::Options;
use crate::world::client_links::{ClientLinks, Received, Sent};
use crate::world::faults::Fault;
use crate::world::host::{Host, WallClock};
use crate::world::network::{Flight, HostIndex, Network};
use crate::world::operator::Operator;
use crate::world::outside::{Outside, TICK_FACTOR};
use crate::world::poison::Poison;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, Schedule};
use crate::world::slow_links::{LARGE_WRITE_EVERY, SlowLinks};
use crate::world::socket_thread::Report;

pub type ClientIndex = usize;

/// Everything that can be scheduled.
#[derive(Debug)]
pub enum SimEvent {
    /// A server starts if it is down.
    Start {
        host: HostIndex,
    },
    /// An event inside a process.
    Process {
        host: HostIndex,
        /// The number of the process (`Host::life`). Later processes ignore the event.
        life: u64,
        what: ProcessEvent,
    },
    /// While this process works on a long write, a second thread of the process sends these messages.
    Keepalive {
        host: HostIndex,
        life: u64,
        messages: Vec<PeerEnvelope>,
    },
    /// A message between servers arrives.
    Arrival(Flight),
    /// A part of a message arrives over a slow link.
    Arriving {
        from: HostIndex,
        to: HostIndex,
        message_ms: u64,
    },
    /// A client may begin a large write.
    LargeWrite,
    /// The busy application sends many writes at once.
    Burst,
    /// A server notices that its link to a peer works.
    LinkUp {
        host: HostIndex,
        peer: HostIndex,
    },
    /// A server notices that a peer has closed the link.
    LinkDown {
        host: HostIndex,
        peer: HostIndex,
        /// The peer's `Host::life` right after its crash. The event is ignored if that number has changed,
        /// because a later process may have restored the link.
        life: u64,
    },
    Fault(Fault),
    /// A partition ends, unless a newer one has replaced it.
    Heal {
        partition: u64,
    },
    ClientWakes {
        client: ClientIndex,
    },
    /// A client's connection attempt reaches the server.
    Dialled {
        connection: u64,
    },
    /// The client learns whether it is connected.
    DialAnswered {
        connection: u64,
        /// The process that accepted the connection; `None` if it was refused.
        life: Option<u64>,
    },
    ToServer {
        sent: Sent,
    },
    ToClient {
        connection: u64,
        received: Received,
    },
    /// The server notices that a connection is closed.
    ServerSeesEnd {
        connection: u64,
    },
    /// The client notices that a connection is closed.
    ClientSeesEnd {
        connection: u64,
    },
}

/// An event inside a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessEvent {
    Tick,
    /// The replica processes what has arrived.
    Wake,
    /// Reports of a socket thread reach the main loop.
    Batch,
    /// A long write has run.
    Finished,
    Synced,
    /// Checks whether the disk has stayed idle: `Process::disk_turns` must still equal `turn`.
    Idle {
        turn: u64,
    },
    /// The identity is written.
    IdentityDue,
    /// The known boots of other servers are written.
    BootsDue,
    /// The data directory is reinitialized.
    ReinitDue,
    /// The next piece of snapshot work is done.
    SnapshotWork,
    /// Writes that had no disk space are tried again.
    RetryWrites,
    /// The list of quarantined writes is stored.
    HeldDue,
    /// The process crashes in a write.
    Watchdog,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Faults happen.
    Faulty,
    /// No new faults; clients continue.
    Healed,
    /// Clients start nothing new.
    Draining,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub events: u64,
    /// Messages between servers.
    pub messages: u64,
    /// Crashes, with and without a power loss.
    pub crashes: u64,
    /// Servers that shut down cleanly.
    pub left: u64,
    /// Error replies such as `CLUSTERDOWN` and `INDOUBT`, counted after all servers have joined.
    pub errors: u64,
    pub partitions: u64,
    pub faults: u64,
    /// How often a disk had no space for a write.
    pub held: u64,
    /// Snapshot operations.
    pub snapshots: u64,
    /// Membership changes that a leader accepted.
    pub changes: u64,
    /// Complete backups.
    pub backups: u64,
    /// Entries of the log that an archiver has received.
    pub archived: u64,
    /// Snapshots received from other servers.
    pub received: u64,
    /// Servers that refused to start on a damaged directory.
    pub refusals: u64,
    /// Starts that have deleted a damaged segment, because the snapshot covers it.
    pub dropped_segments: u64,
    /// Messages that their checksum rejected.
    pub garbage: u64,
}

pub struct World {
    pub options: Options,
    pub(crate) schedule: Schedule<SimEvent>,
    pub(crate) trace: Trace,
    pub(crate) phase: Phase,
    pub hosts: Vec<Host>,
    pub network: Network,
    slow_links: SlowLinks,
    pub(crate) client_links: ClientLinks,
    pub(crate) clients: Vec<Client>,
    pub(crate) workload: Workload,
    pub(crate) history: History,
    pub(crate) timeline: Timeline,
    pub(crate) explanation: Option<Explanation>,
    /// The number of operations when the faults ended.
    pub(crate) healed_at: usize,
    /// A client was refused because of full memory since the faults ended.
    pub is_short_of_memory: bool,
    pub invariants: Invariants,
    pub(crate) effects: Option<Effects>,
    /// Committed entries that are not in [`Self::effects`] yet. The first entry may have a write that the
    /// servers skip, so these entries wait until a server has applied it.
    pub(crate) undecided: VecDeque<Entry>,
    pub(crate) leases: Leases,
    pub(crate) jobs: Jobs,
    pub(crate) extensions: ExtensionReplies,
    pub(crate) events: Events,
    pub(crate) shown: Vec<Option<View>>,
    pub(crate) counts: Counts,
    pub(crate) partition: u64,
    pub(crate) starts: u64,
    pub(crate) operator: Operator,
    pub(crate) random: RandomStreams,
    /// Set if this world is one group of a sharded cluster.
    pub(crate) outside: Option<Outside>,
}

/// Constants from which further random streams are derived.
const OPERATOR: u64 = 0x6f70_6572_6174;
const LINKS: u64 = 0x6c69_6e6b_7321;

/// One random stream per purpose, so that a new draw for one purpose does not change the others.
pub(crate) struct RandomStreams {
    pub(crate) hosts: Prng,
    pub(crate) faults: Prng,
    pub(crate) client_links: Prng,
    pub(crate) disks: Prng,
    pub(crate) operator: Prng,
    pub(crate) links: Prng,
}

impl RandomStreams {
    fn new(prng: &mut Prng) -> Self {
        // These two streams are derived from a copy of `prng`, so that they do not change the other streams.
        let operator = Prng::new(prng.clone().draw() ^ OPERATOR);
        let links = Prng::new(prng.clone().draw() ^ LINKS);
        Self {
            hosts: prng.fork(),
            faults: prng.fork(),
            client_links: prng.fork(),
            disks: prng.fork(),
            operator,
            links,
        }
    }
}

impl World {
    /// A cluster with empty directories, in which no server runs yet.
    pub fn new(options: Options, prng: &mut Prng, trace: Trace) -> Self {
        Poison::begin(options.faults.flags.poison);
        // The reads of an earlier run in this thread must not delay a server of this run.
        take_read_work();
        let count = (options.nodes + options.spares) as usize;
        let network = Network::new(count, options.network.clone(), prng.fork());
        let mut random = RandomStreams::new(prng);
        let hosts = (0..count).map(|_| Host { clock: clock(&options, &mut random.hosts), ..Host::default() });
        let hosts = hosts.collect();
        let workload = Workload::new(options.workload.clone(), prng.fork());
        let clients = Client::all(&options, prng);
        let mut world = Self {
            schedule: Schedule::default(),
            trace,
            phase: Phase::Faulty,
            hosts,
            network,
            slow_links: SlowLinks::default(),
            client_links: ClientLinks::default(),
            clients,
            workload,
            history: History::default(),
            timeline: Timeline::default(),
            explanation: None,
            healed_at: 0,
            is_short_of_memory: false,
            invariants: Invariants::founded_by(options.nodes as usize, count),
            effects: None,
            undecided: VecDeque::new(),
            leases: Leases::default(),
            jobs: Jobs::default(),
            extensions: ExtensionReplies::default(),
            events: Events::default(),
            shown: vec![None; count],
            counts: Counts::default(),
            partition: 0,
            starts: 0,
            operator: Operator::default(),
            random,
            outside: None,
            options,
        };
        world.invariants.steady = Steady::of(&world.options);
        world.invariants.replicated_time.drifts_by(world.options.host.clock_drift_ppm);
        world.apply_disk_bug();
        for host in 0..count {
            let delay = world.random.hosts.between(0, 500 * MS);
            world.schedule.after(delay, SimEvent::Start { host });
        }
        for client in 0..world.clients.len() {
            let delay = world.random.client_links.between(0, 1_000 * MS);
            world.schedule.after(delay, SimEvent::ClientWakes { client });
        }
        if world.options.faults.flags.link_bytes_per_second.is_some() {
            world.schedule.after(LARGE_WRITE_EVERY, SimEvent::LargeWrite);
        }
        if world.options.workload.neighbours {
            world.schedule.after(neighbours::BURST_EVERY, SimEvent::Burst);
        }
        world.schedule_faults();
        world
    }

    /// A group whose servers start at the time `now`.
    pub(crate) fn of_group(
        options: Options,
        outside: Outside,
        now: Micros,
        prng: &mut Prng,
        trace: Trace,
    ) -> Self {
        let mut world = Self::new(options, prng, trace);
        (world.schedule, world.outside) = (Schedule::default(), Some(outside));
        (0..world.hosts.len()).for_each(|host| world.schedule.at(now, SimEvent::Start { host }));
        // Frozen servers cause elections.
        world.invariants.steady.disturbed();
        world
    }

    pub fn now(&self) -> Micros {
        self.schedule.now()
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    /// The order in which commands took effect, once anything was committed.
    pub fn effects(&self) -> Option<&Effects> {
        self.effects.as_ref()
    }

    /// Whether the founding entry is committed.
    pub(crate) fn is_founded(&self) -> bool {
        self.effects.as_ref().is_some_and(|effects| effects.machine().is_founded())
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Runs until this time, or until `done` holds after an event. Returns whether `done` held.
    pub fn run_until(&mut self, until: Micros, done: impl Fn(&Self) -> bool) -> Result<bool, Violation> {
        while let Some(event) = self.schedule.next() {
            self.counts.events += 1;
            self.dispatch(event)?;
            if done(self) {
                return Ok(true);
            }
            if self.now() >= until {
                break;
            }
        }
        Ok(false)
    }

    fn dispatch(&mut self, event: SimEvent) -> Result<(), Violation> {
        match event {
            SimEvent::Start { host } => self.start(host)?,
            SimEvent::Process { host, life, what } => self.dispatch_in_process(host, life, what)?,
            SimEvent::Arrival(flight) => self.arrival(&flight)?,
            SimEvent::Arriving { from, to, message_ms } => self.bytes_arrive(from, to, message_ms),
            SimEvent::Burst => self.send_burst(),
            SimEvent::LargeWrite => self.write_large(),
            SimEvent::LinkUp { host, peer } => self.link_up(host, peer),
            SimEvent::LinkDown { host, peer, life } if self.hosts[peer].life == life => {
                self.link_down(host, peer);
            }
            SimEvent::LinkDown { .. } => {}
            SimEvent::Keepalive { host, life, messages } => {
                if self.hosts[host].alive(life).is_some() {
                    self.send_all(host, messages)?;
                }
            }
            SimEvent::Fault(fault) => self.strike(fault)?,
            SimEvent::Heal { partition } => self.end_partition(partition),
            SimEvent::ClientWakes { client } => self.client_wakes(client),
            SimEvent::Dialled { connection } => self.dialled(connection),
            SimEvent::DialAnswered { connection, life } => self.dial_answered(connection, life),
            SimEvent::ToServer { sent } => self.socket_hears(Report::Sent(sent))?,
            SimEvent::ToClient { connection, received } => self.answer_arrives(connection, &received)?,
            SimEvent::ServerSeesEnd { connection } => self.socket_hears(Report::Closed(connection))?,
            SimEvent::ClientSeesEnd { connection } => self.client_sees_end(connection),
        }
        Ok(())
    }

    /// A paused process handles the event later; a dead process ignores the event.
    fn dispatch_in_process(
        &mut self,
        host: HostIndex,
        life: u64,
        what: ProcessEvent,
    ) -> Result<(), Violation> {
        let now = self.now();
        let asleep_until = self.hosts[host].asleep_until;
        if self.hosts[host].alive(life).is_none() {
            return Ok(());
        }
        let process = self.hosts[host].process.as_ref();
        if process.is_some_and(|process| process.lives.is_blocked) && what != ProcessEvent::Watchdog {
            return Ok(());
        }
        if now < asleep_until {
            self.schedule.at(asleep_until, SimEvent::Process { host, life, what });
            return Ok(());
        }
        match what {
            ProcessEvent::Tick => {
                let factor = if self.outside.is_some() { TICK_FACTOR } else { 1 };
                let interval =
                    self.hosts[host].clock.stretched(factor * quorate_replica::replica::TICK_MS * MS);
                self.schedule.after(interval + self.tick_delay(host), SimEvent::Process { host, life, what });
                self.ticks(host)
            }
            ProcessEvent::Wake => self.wake(host),
            ProcessEvent::Batch => self.take_batch(host),
            ProcessEvent::Finished => self.finish_step(host),
            ProcessEvent::Synced => self.synced(host),
            ProcessEvent::Idle { turn } => self.idle(host, turn),
            ProcessEvent::ReinitDue => self.reinit_due(host),
            ProcessEvent::BootsDue => self.boots_due(host),
            ProcessEvent::IdentityDue => self.identity_due(host),
            ProcessEvent::SnapshotWork => self.do_snapshot_work(host),
            ProcessEvent::RetryWrites => self.retry_writes(host),
            ProcessEvent::HeldDue => self.held_due(host),
            ProcessEvent::Watchdog => self.ended_in_write(host),
        }
    }
}

fn clock(options: &Options, prng: &mut Prng) -> WallClock {
    let around_zero = |prng: &mut Prng, most: u64| prng.between(0, 2 * most) as i64 - most as i64;
    WallClock {
        offset_ms: around_zero(prng, options.host.clock_offset_ms),
        drift_ppm: around_zero(prng, options.host.clock_drift_ppm),
        jumps: false,
    }
}
