//! The clients of a run. Each records what it can know about the outcome of its operations. Only Quorate's
//! client library, and a client with `retries`, send a write again whose outcome is unknown.

mod etcd;
mod mixed;
mod redis;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quorate_client::blocking::Clerk;
use quorate_sim::checks::history::{Action, Outcome};
use quorate_sim::clients::clerks::{operation, outcome_of};
use quorate_sim::clients::workload::Vocabulary;
use quorate_sim::world::prng::Prng;

use crate::forwarders::Source;
use crate::network::address;
use crate::recorder::Recorder;
use crate::setup::{ClientKind, ClientSettings, Setup};

/// The number of clients during the faults, unless their kind is `mixed`.
const CLIENTS: u32 = 8;
/// The longest pause between two operations of a client. It limits a run to about 400 operations per second.
const PAUSE_US_MAX: u64 = 40_000;
/// The pause after a failed operation.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);
/// The share of operations before which a client that may use any server changes to the next server. Without
/// such changes, a restarted server would get no clients.
const CHANGE_SHARE: f64 = 0.02;

/// Sends one operation at a time.
pub(crate) struct Client {
    number: u32,
    protocol: Protocol,
    timeout: Duration,
}

enum Protocol {
    Redis(redis::RedisClient),
    Quorate(Clerk),
    Etcd(etcd::EtcdClient),
}

/// The addresses that a client knows, and the one that it uses.
struct Servers {
    addresses: Vec<SocketAddr>,
    at: usize,
}

impl Servers {
    fn current(&self) -> SocketAddr {
        self.addresses[self.at % self.addresses.len()]
    }

    fn advance(&mut self) {
        self.at += 1;
    }
}

pub(crate) fn http_agent(timeout: Duration) -> ureq::Agent {
    ureq::Agent::config_builder().timeout_global(Some(timeout)).proxy(None).max_redirects(0).build().into()
}

impl ClientSettings {
    /// The number of clients during the faults.
    pub(crate) fn count(&self) -> u32 {
        if self.kind == ClientKind::Mixed { mixed::CLIENTS } else { CLIENTS }
    }
}

/// Runs one client of the workload until the recorder ends it.
pub(crate) fn work(setup: &Setup, number: u32, recorder: &Arc<Recorder>, prng: Prng) -> Result<()> {
    let forwarder = |machine| Source::Client(number).forwarder(machine);
    let servers = if setup.peer_port.is_some() { servers(setup, forwarder) } else { servers(setup, address) };
    if setup.client.kind == ClientKind::Mixed {
        return mixed::MixedClient { number, servers, recorder, prng }.work();
    }
    Client::new(setup, number, servers)?.work(recorder, prng);
    Ok(())
}

/// The addresses that a client knows, if it reaches each machine at `host`.
fn servers(setup: &Setup, host: impl Fn(usize) -> Ipv4Addr) -> Vec<SocketAddr> {
    let hosts = match setup.beside_clients {
        Some(_) => vec![Ipv4Addr::LOCALHOST],
        None => (1..=setup.machines).map(host).collect(),
    };
    hosts.into_iter().map(|host| (host, setup.client.port).into()).collect()
}

impl Client {
    /// The client for the reads before and after the workload. It uses no forwarder.
    pub(crate) fn reader(setup: &Setup) -> Result<Self> {
        Self::new(setup, setup.client.count(), servers(setup, address))
    }

    fn new(setup: &Setup, number: u32, addresses: Vec<SocketAddr>) -> Result<Self> {
        let mut servers = Servers { addresses, at: number as usize };
        let timeout = Duration::from_millis(setup.client.timeout_ms);
        let protocol = match setup.client.kind {
            ClientKind::Redis | ClientKind::Sentinel | ClientKind::Mixed => {
                Protocol::Redis(redis::RedisClient::new(servers, &setup.client))
            }
            ClientKind::Quorate => {
                let first = servers.at % servers.addresses.len();
                servers.addresses.rotate_left(first);
                Protocol::Quorate(Clerk::connect(servers.addresses.iter().map(ToString::to_string))?)
            }
            ClientKind::Etcd => Protocol::Etcd(etcd::EtcdClient::new(servers, timeout)),
        };
        Ok(Self { number, protocol, timeout })
    }

    pub(crate) fn change_server(&mut self) {
        match &mut self.protocol {
            Protocol::Redis(client) => client.change_server(),
            Protocol::Etcd(client) => client.servers.advance(),
            // The library chooses its servers itself.
            Protocol::Quorate(_) => {}
        }
    }

    fn work(mut self, recorder: &Recorder, mut prng: Prng) {
        while !recorder.is_over() {
            if prng.chance(CHANGE_SHARE) {
                self.change_server();
            }
            let (key, action) = recorder.next(self.number, Vocabulary::Clerk, &mut prng);
            let pause = Duration::from_micros(prng.below(PAUSE_US_MAX));
            let is_answered = self.record(recorder, &key, &action).is_ok();
            std::thread::sleep(if is_answered { pause } else { PAUSE_AFTER_FAILURE });
        }
    }

    /// Sends one operation and records it. Fails if the operation has no result.
    pub(crate) fn record(&mut self, recorder: &Recorder, key: &Bytes, action: &Action) -> Result<()> {
        // A write that was given up can run after later writes, so no operation belongs to a connection.
        let id = recorder.calls(self.number, 0, key.clone(), action.clone());
        let outcome = match &mut self.protocol {
            Protocol::Redis(client) => client.call(key, action, recorder),
            Protocol::Quorate(clerk) => outcome_of(clerk.call(operation(key, action), self.timeout)),
            Protocol::Etcd(client) => client.call(key, action),
        };
        recorder.returned(id, outcome.clone());
        let is_answered = !matches!(outcome, Outcome::NotExecuted | Outcome::Unknown);
        ensure!(is_answered, "a client gets no result for {action} {}", key.escape_ascii());
        Ok(())
    }
}
