//! The simulated clients of a run. Each file has one workload, often with checks of its own.
//!
//! | file | workload |
//! |---|---|
//! | `workload` | draws the operations of Clerks and pipelines |
//! | `clerks` | reads and writes through a Clerk, with sessions and retries |
//! | `pipelines` | pipelined commands on a plain connection, without retries |
//! | `transactions` | transactions, scripts, `WATCH` and keys with a TTL |
//! | `mirrors` | transactions that keep four collections equal |
//! | `followers` | a copy of all keys, built from the change feed |
//! | `guests` | a user whose permissions are granted and revoked |
//! | `applications` | two administrators who add applications to the same database |
//! | `tenants` | applications whose databases have their own limits and eviction policies |
//! | `hoarder` | a client whose stored replies use up the share of its user |
//! | `searches` | an application that searches while its index is built again and again |
//! | `visitors` | a Redis client without a session: blocking reads, subscriptions, caching and streams |
//! | `regulars` | a Redis client with a session, which retries on other servers |
//! | `extensions` | JSON, a Bloom filter and the other commands of Redis 8, in the sessions of `regulars` |
//! | `relayed`, `relayed_connection` | an application behind the proxy, and its connection |
//! | `known_replies` | applications behind the proxy that lose replies on purpose: a case for each guarantee |
//! | `passers_by` | short connections through a proxy, which share sessions, subscribe, block, and use `ONCE` |
//! | `messages` | the check of the messages that a subscriber receives |
//! | `backups` | downloads of backups |
//! | `archivers` | an archiver that fetches the log |
//! | `movers` | an import, and an application that writes too early |
//! | `probes` | repeated writes that show whether a server serves |

pub mod applications;
pub mod archivers;
pub mod backups;
pub mod clerks;
mod extensions;
mod followers;
pub mod guests;
pub mod hoarder;
pub mod known_replies;
mod messages;
mod mirrors;
pub mod movers;
pub mod passers_by;
pub mod pipelines;
pub mod probes;
pub mod regulars;
pub mod relayed;
mod relayed_connection;
pub mod searches;
pub mod tenants;
pub mod transactions;
pub mod visitors;
pub mod workload;

use quorate_replica::command::Reply;

use crate::clients::applications::Administrators;
use crate::clients::archivers::Archiver;
use crate::clients::backups::BackupTaker;
use crate::clients::clerks::ClerkClient;
use crate::clients::guests::GuestClient;
use crate::clients::hoarder::Hoarder;
use crate::clients::known_replies::KnownReplies;
use crate::clients::movers::Mover;
use crate::clients::passers_by::PassersBy;
use crate::clients::pipelines::PipelinedClient;
use crate::clients::probes::ProbeClient;
use crate::clients::regulars::Regular;
use crate::clients::relayed::Relayed;
use crate::clients::searches::Searcher;
use crate::clients::tenants::Tenants;
use crate::clients::transactions::TransactionClient;
use crate::clients::visitors::Visitor;
use crate::invariants::Violation;
use crate::run::options::Options;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};
use crate::world::{ClientIndex, Phase, SimEvent, World};

/// How long a client waits for a reply; longer than a server keeps a request open.
const PATIENCE: Micros = 12 * SECOND;

#[derive(Debug)]
pub enum Client {
    Clerk(Box<ClerkClient>),
    Pipelined(PipelinedClient),
    Backups(BackupTaker),
    Transactions(TransactionClient),
    Guests(GuestClient),
    Visitor(Box<Visitor>),
    Regular(Box<Regular>),
    Relayed(Box<Relayed>),
    KnownReplies(Box<KnownReplies>),
    PassersBy(Box<PassersBy>),
    Mover(Mover),
    Archiver(Archiver),
    Tenants(Box<Tenants>),
    Administrators(Box<Administrators>),
    Hoarder(Box<Hoarder>),
    Searcher(Box<Searcher>),
    Probe(ProbeClient),
    /// A placeholder while the client acts on the world.
    Acting,
}

impl Client {
    pub fn all(options: &Options, prng: &mut Prng) -> Vec<Self> {
        let mut clients = Vec::new();
        for _ in 0..options.workload.clerks {
            clients.push(Self::Clerk(Box::new(ClerkClient::new(clients.len(), options, prng.fork()))));
        }
        for _ in 0..options.workload.pipelined_clients {
            clients.push(Self::Pipelined(PipelinedClient::new(clients.len(), options, prng.fork())));
        }
        for _ in 0..options.workload.backups {
            clients.push(Self::Backups(BackupTaker::new(clients.len(), prng.fork())));
        }
        for _ in 0..options.workload.transactions {
            clients.push(Self::Transactions(TransactionClient::new(clients.len(), prng.fork())));
        }
        for _ in 0..options.workload.guests {
            clients.push(Self::Guests(GuestClient::new(clients.len(), prng.fork())));
        }
        for _ in 0..options.workload.visitors {
            clients.push(Self::Visitor(Box::new(Visitor::new(clients.len(), prng.fork()))));
        }
        for _ in 0..options.workload.regulars {
            clients.push(Self::Regular(Box::new(Regular::new(clients.len(), prng.fork()))));
        }
        for _ in 0..options.workload.relayed {
            clients.push(Self::Relayed(Box::new(Relayed::new(clients.len(), prng.fork()))));
        }
        for _ in 0..options.workload.known_replies {
            clients.push(Self::KnownReplies(Box::new(KnownReplies::new(clients.len(), prng.fork()))));
        }
        for _ in 0..options.workload.passers_by {
            clients.push(Self::PassersBy(Box::new(PassersBy::new(clients.len(), prng.fork()))));
        }
        if options.workload.moves {
            clients.push(Self::Mover(Mover::new(clients.len(), prng.fork())));
        }
        if options.workload.archives {
            clients.push(Self::Archiver(Archiver::new(clients.len(), prng.fork())));
        }
        if options.workload.tenants {
            clients.push(Self::Tenants(Box::new(Tenants::new(clients.len(), prng.fork()))));
        }
        if options.workload.applications {
            clients.push(Self::Administrators(Box::new(Administrators::new(clients.len(), prng.fork()))));
        }
        if options.workload.hoarder {
            clients.push(Self::Hoarder(Box::new(Hoarder::new(clients.len(), prng.fork()))));
        }
        if options.workload.searches {
            clients.push(Self::Searcher(Box::new(Searcher::new(clients.len(), prng.fork()))));
        }
        if options.faults.ailment.is_some() {
            clients.push(Self::Probe(ProbeClient::new(clients.len())));
        }
        clients
    }

    fn wake(&mut self, world: &mut World) {
        match self {
            Self::Clerk(clerk) => clerk.wake(world),
            Self::Pipelined(pipelined) => pipelined.wake(world),
            Self::Backups(taker) => taker.wake(world),
            Self::Transactions(client) => client.wake(world),
            Self::Guests(client) => client.wake(world),
            Self::Visitor(client) => client.wake(world),
            Self::Regular(client) => client.wake(world),
            Self::Relayed(client) => client.wake(world),
            Self::KnownReplies(client) => client.wake(world),
            Self::PassersBy(client) => client.wake(world),
            Self::Mover(client) => client.wake(world),
            Self::Archiver(client) => client.wake(world),
            Self::Tenants(client) => client.wake(world),
            Self::Administrators(client) => client.wake(world),
            Self::Hoarder(client) => client.wake(world),
            Self::Searcher(client) => client.wake(world),
            Self::Probe(client) => client.wake(world),
            Self::Acting => {}
        }
    }

    /// Lets the client die, so that the replies to its requests are never seen. A new client takes its place.
    pub fn replace(&mut self, world: &mut World) {
        match self {
            Self::Clerk(clerk) => clerk.replace(world),
            Self::Pipelined(pipelined) => pipelined.forget(),
            Self::Backups(taker) => taker.forget(),
            Self::Transactions(client) => client.forget(),
            Self::Guests(client) => client.forget(world),
            Self::Visitor(client) => client.forget(),
            // These clients are never replaced: their checks need to follow each command to its end.
            Self::Regular(_)
            | Self::Relayed(_)
            | Self::KnownReplies(_)
            | Self::PassersBy(_)
            | Self::Mover(_)
            | Self::Archiver(_)
            | Self::Tenants(_)
            | Self::Administrators(_)
            | Self::Hoarder(_)
            | Self::Searcher(_)
            | Self::Probe(_)
            | Self::Acting => {}
        }
    }

    pub fn answered(
        &mut self,
        world: &mut World,
        connection: u64,
        tag: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        match self {
            Self::Clerk(clerk) => {
                clerk.answered(world, connection, tag, reply);
                Ok(())
            }
            Self::Pipelined(pipelined) => pipelined.answered(world, connection, tag, reply),
            Self::Backups(taker) => taker.answered(world, connection, tag, reply),
            Self::Transactions(client) => client.answered(world, connection, tag, reply),
            Self::Guests(client) => client.answered(world, connection, tag, reply),
            Self::Mover(client) => client.answered(connection, tag, reply),
            Self::Archiver(client) => client.answered(world, connection, tag, reply),
            Self::Tenants(client) => client.answered(world, connection, tag, reply),
            Self::Administrators(client) => client.answered(world, connection, tag, reply),
            Self::Hoarder(client) => client.answered(connection, tag, reply),
            Self::Searcher(client) => client.answered(connection, tag, reply),
            Self::Probe(client) => {
                client.answered(world, connection, reply);
                Ok(())
            }
            // These clients receive bytes instead of replies.
            Self::Visitor(_)
            | Self::Regular(_)
            | Self::Relayed(_)
            | Self::KnownReplies(_)
            | Self::PassersBy(_)
            | Self::Acting => Ok(()),
        }
    }

    /// Gives the client the bytes that have arrived on a connection.
    pub fn reads(&mut self, world: &mut World, connection: u64, bytes: &[u8]) -> Result<(), Violation> {
        match self {
            Self::Visitor(client) => client.reads(world, connection, bytes),
            Self::Regular(client) => client.reads(world, connection, bytes),
            Self::Relayed(client) => client.reads(world, connection, bytes),
            Self::KnownReplies(client) => client.reads(world, connection, bytes),
            Self::PassersBy(client) => client.reads(world, connection, bytes),
            Self::Clerk(_)
            | Self::Pipelined(_)
            | Self::Backups(_)
            | Self::Transactions(_)
            | Self::Guests(_)
            | Self::Mover(_)
            | Self::Archiver(_)
            | Self::Tenants(_)
            | Self::Administrators(_)
            | Self::Hoarder(_)
            | Self::Searcher(_)
            | Self::Probe(_)
            | Self::Acting => Ok(()),
        }
    }

    /// Tells the client that the server refused the connection, so no request was sent.
    pub fn refused(&mut self, world: &mut World, connection: u64) {
        match self {
            Self::Clerk(clerk) => clerk.refused(world, connection),
            Self::Pipelined(pipelined) => pipelined.refused(world, connection),
            Self::Backups(taker) => taker.lost(connection),
            Self::Transactions(client) => client.lost(connection),
            Self::Guests(client) => client.lost(world, connection),
            Self::Visitor(client) => client.refused(world, connection),
            Self::Regular(client) => client.lost(connection),
            Self::Relayed(client) => client.lost(world, connection),
            Self::KnownReplies(client) => client.lost(connection),
            Self::PassersBy(client) => client.lost(connection),
            Self::Mover(client) => client.lost(connection),
            Self::Archiver(client) => client.lost(connection),
            Self::Tenants(client) => client.lost(connection),
            Self::Administrators(client) => client.lost(connection),
            Self::Hoarder(client) => client.lost(connection),
            Self::Searcher(client) => client.lost(connection),
            Self::Probe(client) => client.lost(connection),
            Self::Acting => {}
        }
    }

    pub fn lost(&mut self, world: &mut World, connection: u64) {
        match self {
            Self::Clerk(clerk) => clerk.lost(world, connection),
            Self::Pipelined(pipelined) => pipelined.lost(world, connection),
            Self::Backups(taker) => taker.lost(connection),
            Self::Transactions(client) => client.lost(connection),
            Self::Guests(client) => client.lost(world, connection),
            Self::Visitor(client) => client.lost(connection),
            Self::Regular(client) => client.lost(connection),
            Self::Relayed(client) => client.lost(world, connection),
            Self::KnownReplies(client) => client.lost(connection),
            Self::PassersBy(client) => client.lost(connection),
            Self::Mover(client) => client.lost(connection),
            Self::Archiver(client) => client.lost(connection),
            Self::Tenants(client) => client.lost(connection),
            Self::Administrators(client) => client.lost(connection),
            Self::Hoarder(client) => client.lost(connection),
            Self::Searcher(client) => client.lost(connection),
            Self::Probe(client) => client.lost(connection),
            Self::Acting => {}
        }
    }

    /// Whether the client waits for no reply.
    pub fn is_idle(&self) -> bool {
        match self {
            Self::Clerk(clerk) => clerk.is_idle(),
            Self::Pipelined(pipelined) => pipelined.is_idle(),
            // No check needs the replies of these clients.
            Self::Backups(_)
            | Self::Transactions(_)
            | Self::Guests(_)
            | Self::Visitor(_)
            | Self::Mover(_)
            | Self::Archiver(_)
            | Self::Tenants(_)
            | Self::Administrators(_)
            | Self::Hoarder(_)
            | Self::Searcher(_)
            | Self::Probe(_) => true,
            Self::Regular(client) => client.is_idle(),
            Self::Relayed(client) => client.is_idle(),
            Self::KnownReplies(client) => client.is_idle(),
            Self::PassersBy(client) => client.is_idle(),
            Self::Acting => false,
        }
    }
}

impl World {
    /// The connection in `slot`. If there is none, `client` first connects to a random server.
    fn connect(&mut self, slot: &mut Option<u64>, client: ClientIndex, prng: &mut Prng) -> u64 {
        *slot.get_or_insert_with(|| self.dial(client, prng.index(self.hosts.len())))
    }

    /// Wakes `client` again after a random pause.
    fn think(&mut self, client: ClientIndex) {
        let pause = self.workload.think().max(MS);
        self.schedule.after(pause, SimEvent::ClientWakes { client });
    }

    pub(crate) fn client_wakes(&mut self, client: ClientIndex) {
        self.with_client(client, Client::wake);
    }

    /// Whether clients may start something new.
    pub(crate) fn has_work(&self) -> bool {
        match (self.phase, self.options.workload.operations_max) {
            (Phase::Draining, _) => false,
            (Phase::Faulty | Phase::Healed, None) => true,
            (Phase::Faulty, Some(most)) => (self.history.operations().len() as u64) < most,
            // The cluster must serve one more operation; more would only make the history longer.
            (Phase::Healed, Some(_)) => !self.has_served_since(self.healed_at),
        }
    }

    /// Wakes all Clerks, so that idle Clerks check again for work.
    pub(crate) fn wake_idle_clerks(&mut self) {
        for client in 0..self.clients.len() {
            if matches!(self.clients[client], Client::Clerk(_)) {
                self.schedule.after(0, SimEvent::ClientWakes { client });
            }
        }
    }

    /// Lets a client act on the world that contains it.
    pub(crate) fn with_client<R>(
        &mut self,
        client: ClientIndex,
        act: impl FnOnce(&mut Client, &mut Self) -> R,
    ) -> R {
        let mut acting = std::mem::replace(&mut self.clients[client], Client::Acting);
        let result = act(&mut acting, self);
        self.clients[client] = acting;
        result
    }
}
