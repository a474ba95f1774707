//! Corrupts the state of servers, each in a different way, as if applying the log were not deterministic. The
//! replicas must find this out by comparing their states.
//!
//! No seed draws this fault: a corrupted server may return wrong values until it is found, and no checker
//! could accept those values. So the corruption affects a key that no client uses, and the rest of the run is
//! checked as usual.

use quorate_raft::Role;
use quorate_replica::Agreement;
use quorate_replica::replica::Event;

use crate::invariants::Violation;
use crate::report::trace::Trace;
use crate::run::options::{NO_SNAPSHOTS, Options};
use crate::world::network::HostIndex;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};
use crate::world::{SimEvent, World};

const KEY: &[u8] = b"\0altered";

/// Time limit for a new cluster to serve a request and to compare its states.
const STARTS_WITHIN: Micros = 20 * SECOND;
/// The extra time that servers get to ask again for digests that the network has lost.
const REPORTS_WITHIN: Micros = 5 * SECOND;
/// Time limit for the other servers to serve, and for a restarted server to rejoin them.
const RECOVERS_WITHIN: Micros = 15 * SECOND;

pub struct Corruption {
    world: World,
    interval: Micros,
}

impl Corruption {
    /// A cluster of `nodes` servers that serves requests and has compared its states. Messages are delayed
    /// and lost as the seed says; nothing else fails.
    pub fn begin(seed: u64, nodes: u64, has_snapshots: bool) -> Result<Self, Violation> {
        let mut prng = Prng::new(seed);
        let swarm = Options::swarm(&mut prng);
        let mut options = Options { nodes, ..swarm.without_faults() };
        options.network = swarm.network;
        options.network.delay_cap = options.network.delay_cap.min(200 * MS);
        options.network.corruption = 0.0;
        // A corrupted server also gives wrong versions to `WATCH`, so an update could be lost before the
        // states are compared. So the clients that use `WATCH` are off.
        options.workload.transactions = 0;
        options.workload.regulars = 0;
        options.workload.relayed = 0;
        options.workload.known_replies = 0;
        if !has_snapshots {
            options.host.log_bytes_max = NO_SNAPSHOTS;
        }
        let interval = options.host.check_interval_ms * MS;
        let mut begun = Self { world: World::new(options, &mut prng, Trace::default()), interval };
        begun.until(STARTS_WITHIN, "the servers did not compare their states", |world| {
            (0..world.hosts.len()).all(|host| agreed_on(world, host) > 0) && world.has_served_since(0)
        })?;
        Ok(begun)
    }

    pub fn leader(&self) -> Option<HostIndex> {
        let leads = |host: &HostIndex| {
            let process = self.world.hosts[*host].process.as_ref();
            process.and_then(|process| process.replica.raft()).is_some_and(|raft| raft.role() == Role::Leader)
        };
        (0..self.world.hosts.len()).find(leads)
    }

    pub fn corrupt(&mut self, host: HostIndex) {
        let process = self.world.hosts[host].process.as_mut();
        if let Some(machine) = process.and_then(|process| process.replica.machine_mut()) {
            machine.alter(KEY, &[host as u8]);
            self.world.hosts[host].is_corrupted = true;
        }
    }

    /// The server writes a snapshot of its current state.
    pub fn take_snapshot(&mut self, host: HostIndex) -> Result<(), Violation> {
        let before = snapshots_taken(&self.world, host);
        self.world.give(host, Event::TakeSnapshot);
        self.until(RECOVERS_WITHIN, "took no snapshot", |world| snapshots_taken(world, host) > before)
    }

    /// Waits until exactly these servers have found that their state differs from the majority.
    pub fn found(&mut self, corrupted: &[HostIndex]) -> Result<(), Violation> {
        self.until(2 * self.interval + REPORTS_WITHIN, "the corrupted servers were not found", |world| {
            (0..world.hosts.len()).all(|host| corrupted.contains(&host) == has_diverged(world, host))
        })
    }

    /// Waits until every server has found that no majority agrees.
    pub fn no_majority(&mut self) -> Result<(), Violation> {
        self.until(
            2 * self.interval + REPORTS_WITHIN,
            "a server still serves although no majority agrees",
            |world| {
                (0..world.hosts.len())
                    .all(|host| matches!(agreement(world, host), Some(Agreement::Undecided { .. })))
            },
        )
    }

    pub fn nothing_is_served(&mut self, time: Micros) -> Result<(), Violation> {
        // Replies may still be in flight.
        self.world.run_until(self.world.now() + SECOND, |_| false)?;
        let before = self.world.history().completed();
        self.world.run_until(self.world.now() + time, |_| false)?;
        let served = self.world.history().completed() - before;
        if served == 0 { Ok(()) } else { self.failed(&format!("{served} operations were served")) }
    }

    /// Waits until clients are served by a leader with a correct state.
    pub fn others_serve(&mut self) -> Result<(), Violation> {
        let operations = self.world.history().operations().len();
        self.until(RECOVERS_WITHIN, "no client is served", |world| world.has_served_since(operations))?;
        match self.leader() {
            Some(leader) if has_diverged(&self.world, leader) => self.failed("a corrupted server leads"),
            Some(_) | None => Ok(()),
        }
    }

    pub fn restart(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.world.crash(host, false);
        self.world.schedule.after(10 * MS, SimEvent::Start { host });
        self.until(RECOVERS_WITHIN, "did not start again", |world| agreement(world, host).is_some())
    }

    /// Waits until the server agrees with a majority. From now on its state is checked again.
    pub fn is_sound(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.until(RECOVERS_WITHIN, "does not agree with a majority", |world| {
            agreement(world, host) == Some(&Agreement::Sound) && agreed_on(world, host) > 0
        })?;
        self.world.hosts[host].is_corrupted = false;
        Ok(())
    }

    pub fn snapshots_taken(&self, host: HostIndex) -> u64 {
        snapshots_taken(&self.world, host)
    }

    /// Ends the run like any other: recovery, and a check of what the clients saw.
    pub fn finish(mut self) -> Result<(), Violation> {
        self.world.recover().map(|_| ())
    }

    fn until(&mut self, time: Micros, what: &str, done: impl Fn(&World) -> bool) -> Result<(), Violation> {
        if done(&self.world) || self.world.run_until(self.world.now() + time, done)? {
            return Ok(());
        }
        self.failed(what)
    }

    fn failed(&self, what: &str) -> Result<(), Violation> {
        let hosts = 0..self.world.hosts.len();
        let each: Vec<String> =
            hosts.map(|host| format!("n{}: {:?}", host + 1, agreement(&self.world, host))).collect();
        Err(Violation { invariant: "comparison", details: format!("{what}; {}", each.join("; ")) })
    }
}

fn agreement(world: &World, host: HostIndex) -> Option<&Agreement> {
    world.hosts[host].process.as_ref()?.replica.agreement()
}

fn has_diverged(world: &World, host: HostIndex) -> bool {
    matches!(agreement(world, host), Some(Agreement::Diverged { .. }))
}

fn agreed_on(world: &World, host: HostIndex) -> u64 {
    world.hosts[host].process.as_ref().map_or(0, |process| process.replica.status().checks.agreed)
}

fn snapshots_taken(world: &World, host: HostIndex) -> u64 {
    world.hosts[host].process.as_ref().map_or(0, |process| process.replica.status().snapshots.taken)
}
