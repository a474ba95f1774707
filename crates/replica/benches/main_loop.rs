//! Measures what the main loop of a leader needs for one command, without sockets, parsing, disks and other
//! threads: three replicas in one process, to which clients at all servers send commands that are parsed
//! already. On the machine of `docs/guides/performance.md`, that is 0.9 µs for a `SET` and 0.2 µs for a
//! `GET`. The rest of a server's time goes to sockets, encryption between the servers, parsing and writing
//! answers.
//!
//! `cargo bench -p quorate-replica --bench main_loop`

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a measurement that cannot go on panics, and prints its result"
)]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "it measures time")]

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_keyspace::Command;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_raft::{NodeId, Restored, Role};
use quorate_replica::cluster::versions::Greeted;
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{DiskWrite, Now};
use quorate_replica::wire::{self, PeerEnvelope};
use quorate_replica::{Actions, Config, ConnectionId, Event, Replica, Request};
use quorate_storage::{Identity, Incarnation, KnownBoots};

const SERVERS: u64 = 3;
const KEYS: u64 = 10_000;
const VALUE: [u8; 100] = [b'v'; 100];
/// Commands of one measurement.
const COMMANDS: u64 = 200_000;
const MEASUREMENTS: usize = 5;
const TICK_MS: u64 = 10;

struct Server {
    replica: Replica,
    disk: VecDeque<DiskWrite>,
    /// Messages since its last loop iteration.
    frames: Vec<Bytes>,
    requests: Vec<Event>,
    answers: u64,
    /// How long its main loop was busy.
    busy: Duration,
}

struct Cluster {
    servers: Vec<Server>,
    now_ms: u64,
    /// The key of the next command.
    next: u64,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self { servers: Vec::new(), now_ms: 1_000_000_000, next: 0 };
        let mut first = Vec::new();
        for number in 1..=SERVERS {
            let identity = Identity::new(id(number), Incarnation(number)).booted(number);
            let members = (1..=SERVERS).map(id).collect();
            let config = Config::new(id(number), members, number, number);
            let log = Restored::default();
            let (mut replica, actions) =
                Replica::new(config, identity, KnownBoots::default(), log, None, cluster.now());
            let greeting =
                |other| Event::Greeted(Greeted::simulated(id(other), Incarnation(other), LEVEL_MAX));
            // A greeting causes no actions before the founding.
            _ = replica.step(cluster.now(), &mut (1..=SERVERS).map(greeting).collect());
            let (disk, frames, requests) = (VecDeque::new(), Vec::new(), Vec::new());
            cluster.servers.push(Server {
                replica,
                disk,
                frames,
                requests,
                answers: 0,
                busy: Duration::ZERO,
            });
            first.push(actions);
        }
        for (place, actions) in first.into_iter().enumerate() {
            cluster.perform(place, actions);
        }
        while !cluster.is_ready() {
            cluster.turn(true);
        }
        cluster
    }

    fn now(&self) -> Now {
        Now { wall_ms: self.now_ms, steady_us: self.now_ms * 1_000 }
    }

    fn leader(&self) -> Option<usize> {
        let leads = |server: &Server| server.replica.raft().is_some_and(|raft| raft.role() == Role::Leader);
        self.servers.iter().position(leads)
    }

    /// Whether every server accepts commands.
    fn is_ready(&mut self) -> bool {
        if !self.now_ms.is_multiple_of(500) {
            return false;
        }
        for place in 0..self.servers.len() {
            self.ask(place, put);
        }
        let before: u64 = self.servers.iter().map(|server| server.answers).sum();
        for _ in 0..10 {
            self.turn(false);
        }
        self.leader().is_some()
            && self.servers.iter().map(|server| server.answers).sum::<u64>() == before + SERVERS
    }

    fn ask(&mut self, place: usize, operation: fn(u64) -> Operation) {
        self.next += 1;
        let (connection, tag, caller) = (ConnectionId(self.next % 1_000), self.next, Caller::default());
        let operation = operation(self.next.wrapping_mul(0x9e37_79b9_7f4a_7c15) % KEYS);
        self.servers[place].requests.push(Event::Request(Request { connection, tag, caller, operation }));
    }

    /// One iteration of every server's main loop, with everything that has arrived. Its disk is synced in the
    /// meantime.
    fn turn(&mut self, is_tick: bool) {
        self.now_ms += if is_tick { TICK_MS } else { 0 };
        let now = self.now();
        for place in 0..self.servers.len() {
            let server = &mut self.servers[place];
            let (frames, mut events) =
                (std::mem::take(&mut server.frames), std::mem::take(&mut server.requests));
            let written: Vec<DiskWrite> = server.disk.drain(..).collect();
            events.extend(is_tick.then_some(Event::Tick));
            events.extend(written.last().map(|last| Event::Persisted(last.write)));
            let begun = Instant::now();
            let mut synced = Vec::new();
            written
                .iter()
                .flat_map(|write| &write.send_after)
                .for_each(|envelope| encode(envelope, &mut synced));
            events.extend(frames.into_iter().map(|frame| Event::Peer(wire::decode(&frame).unwrap())));
            let actions = server.replica.step(now, &mut events);
            server.busy += begun.elapsed();
            self.deliver(synced);
            self.perform(place, actions);
        }
    }

    fn deliver(&mut self, frames: Vec<(NodeId, Bytes)>) {
        for (to, frame) in frames {
            self.servers[to.get() as usize - 1].frames.push(frame);
        }
    }

    fn perform(&mut self, place: usize, mut actions: Actions) {
        loop {
            let begun = Instant::now();
            let mut frames = Vec::new();
            actions.send.iter().for_each(|envelope| encode(envelope, &mut frames));
            let others = (1..=SERVERS).map(id).filter(|to| to.get() as usize != place + 1);
            for to in others {
                for envelope in &actions.announce {
                    encode(&PeerEnvelope { to, ..envelope.clone() }, &mut frames);
                }
            }
            let server = &mut self.servers[place];
            let refused = actions.answers.iter().find(|answer| matches!(answer.reply, Reply::Error(_)));
            assert!(refused.is_none() || server.busy.is_zero() || self.next < 1_000, "{refused:?}");
            server.answers += actions.answers.len() as u64;
            server.busy += begun.elapsed();
            server.disk.extend(actions.persist);
            let mut events = Vec::new();
            events.extend(actions.store_identity.map(|_| Event::IdentityStored));
            events.extend(actions.store_boots.map(|_| Event::BootsStored));
            let goes_on = actions.has_more_work || !events.is_empty();
            self.deliver(frames);
            if !goes_on {
                return;
            }
            let now = self.now();
            let begun = Instant::now();
            actions = self.servers[place].replica.step(now, &mut events);
            self.servers[place].busy += begun.elapsed();
        }
    }

    /// The time that the leader needs for each command if this many clients wait for their answers at each
    /// server.
    fn measure(&mut self, clients: u64, operation: fn(u64) -> Operation) -> f64 {
        let leader = self.leader().unwrap();
        let before: Vec<u64> = self.servers.iter().map(|server| server.answers).collect();
        let mut asked = vec![0; self.servers.len()];
        self.servers[leader].busy = Duration::ZERO;
        let mut turns = 0;
        loop {
            let answered = |place: usize| self.servers[place].answers - before[place];
            let done: Vec<u64> = (0..self.servers.len()).map(answered).collect();
            if done.iter().sum::<u64>() >= COMMANDS {
                return self.servers[leader].busy.as_secs_f64() * 1e6 / done.iter().sum::<u64>() as f64;
            }
            for place in 0..self.servers.len() {
                for _ in asked[place]..done[place] + clients {
                    self.ask(place, operation);
                }
                asked[place] = done[place] + clients;
            }
            turns += 1;
            self.turn(u64::is_multiple_of(turns, 16));
        }
    }
}

fn encode(envelope: &PeerEnvelope, frames: &mut Vec<(NodeId, Bytes)>) {
    let mut frame = BytesMut::new();
    wire::encode(envelope, &mut frame);
    frames.push((envelope.to, frame.freeze()));
}

fn id(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

fn put(number: u64) -> Operation {
    let key = format!("key:{number:012}");
    Operation::Write(LoggedWrite::Plain(Command::of(&[b"set", key.as_bytes(), &VALUE]).unwrap()))
}

fn get(number: u64) -> Operation {
    Operation::Read(Command::of(&[&b"get"[..], format!("key:{number:012}").as_bytes()]).unwrap())
}

fn main() {
    let mut cluster = Cluster::new();
    for clients in [21, 400] {
        for (name, operation) in [("SET", put as fn(u64) -> Operation), ("GET", get)] {
            let mut all: Vec<f64> = (0..MEASUREMENTS).map(|_| cluster.measure(clients, operation)).collect();
            all.sort_by(f64::total_cmp);
            let (median, least, most) = (all[MEASUREMENTS / 2], all[0], all[MEASUREMENTS - 1]);
            println!("{name}, {clients} clients at each server: {median:.2} µs ({least:.2}–{most:.2})");
        }
    }
}
