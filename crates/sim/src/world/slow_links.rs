//! Slow links between servers, and a client that sends large writes over them until the faults end.
//!
//! Each direction of a link transmits one message after the other. In a run without other faults, each
//! large write must succeed, and cross each link at most once. The invariant `steady` forbids elections.

use std::collections::BTreeMap;

use quorate_keyspace::Command;
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::ARRIVING_EVERY_MS;
use quorate_replica::{ConnectionId, Event, Request};

use crate::invariants::Violation;
use crate::world::host::node_id;
use crate::world::network::HostIndex;
use crate::world::schedule::{MS, Micros, SECOND};
use crate::world::{Phase, SimEvent, World};

/// The connection of the large writes. No other client gets this number.
pub(super) const LARGE_WRITER: ConnectionId = ConnectionId(u64::MAX);
/// The time between two attempts to begin a large write. The first leader has settled by then.
pub(super) const LARGE_WRITE_EVERY: Micros = 4 * SECOND;
/// How long a large write occupies a link: from above an election timeout to above a request's time limit.
const OCCUPIES: (Micros, Micros) = (SECOND, 7 * SECOND);
const ARRIVING_EVERY: Micros = ARRIVING_EVERY_MS * MS;

/// The links that are transmitting, and the large write in progress.
#[derive(Debug, Default)]
pub(super) struct SlowLinks {
    links: BTreeMap<(HostIndex, HostIndex), Transmission>,
    write: Option<LargeWrite>,
}

#[derive(Debug, Default)]
struct Transmission {
    /// When the last queued message has left.
    ends_at: Micros,
    /// When the receiver next notices that bytes arrive.
    noticed_at: Micros,
}

#[derive(Debug)]
struct LargeWrite {
    /// The server of the client, and its `Host::life`.
    process: (HostIndex, u64),
    bytes: usize,
    /// `Counts::received` when the write began.
    snapshots: u64,
    /// The links that the write has crossed.
    links: Vec<(HostIndex, HostIndex)>,
}

impl World {
    fn link_bytes_per_second(&self) -> Option<u64> {
        self.options.faults.flags.link_bytes_per_second.filter(|_| self.phase == Phase::Faulty)
    }

    /// Queues a message of this size on a link. Returns when its last byte leaves.
    pub(super) fn transmit(&mut self, from: HostIndex, to: HostIndex, bytes: usize) -> Micros {
        let now = self.now();
        let Some(bytes_per_second) = self.link_bytes_per_second() else { return now };
        if let Some(write) = self.slow_links.write.as_mut().filter(|write| bytes >= write.bytes) {
            write.links.push((from, to));
        }
        let link = self.slow_links.links.entry((from, to)).or_default();
        if link.ends_at <= now {
            *link = Transmission { ends_at: now, noticed_at: now + ARRIVING_EVERY };
        }
        let begins_at = link.ends_at;
        link.ends_at += bytes as u64 * SECOND / bytes_per_second;
        while link.noticed_at < link.ends_at {
            let message_ms = (link.noticed_at - begins_at) / MS;
            self.schedule.at(link.noticed_at, SimEvent::Arriving { from, to, message_ms });
            link.noticed_at += ARRIVING_EVERY;
        }
        link.ends_at
    }

    /// A server notices that bytes arrive.
    pub(super) fn bytes_arrive(&mut self, from: HostIndex, to: HostIndex, message_ms: u64) {
        if self.phase == Phase::Faulty && self.network.is_open(from, to) {
            self.give(to, Event::Arriving { from: node_id(from), message_ms });
        }
    }

    /// Sends a large write to any member, unless the last one is still in progress.
    pub(super) fn write_large(&mut self) {
        let Some(bytes_per_second) = self.link_bytes_per_second() else { return };
        self.schedule.after(LARGE_WRITE_EVERY, SimEvent::LargeWrite);
        let process = self.slow_links.write.as_ref().map(|write| write.process);
        let members: Vec<HostIndex> = self.living_members().map(|(host, _)| host).collect();
        if members.is_empty() || process.is_some_and(|(host, life)| self.hosts[host].alive(life).is_some()) {
            return;
        }
        let host = members[self.random.links.index(members.len())];
        let bytes = (self.random.links.between(OCCUPIES.0, OCCUPIES.1) * bytes_per_second / SECOND) as usize;
        // The key does not exist, so the state and its snapshots stay small.
        let command = Command::of(&[b"set", b"large", &vec![b'x'; bytes], b"xx"]).expect("a valid command");
        let operation = Operation::Write(LoggedWrite::Plain(command));
        self.line(format_args!("n{} gets a write of {bytes} bytes", host + 1));
        let process = (host, self.hosts[host].life);
        let snapshots = self.counts.received;
        self.slow_links.write = Some(LargeWrite { process, bytes, snapshots, links: Vec::new() });
        let caller = Caller::default();
        self.give_request(host, Request { connection: LARGE_WRITER, tag: 1, caller, operation });
    }

    /// Checks the reply to a large write, and how often the write was sent.
    pub(super) fn large_write_answered(&mut self, reply: &Reply) -> Result<(), Violation> {
        let Some(LargeWrite { bytes, snapshots, mut links, .. }) = self.slow_links.write.take() else {
            return Ok(());
        };
        let mut calm = self.options.without_faults();
        calm.faults.flags.link_bytes_per_second = self.link_bytes_per_second();
        // The simulated logs are short. A server that needs a snapshot cannot know the replies of its writes.
        if self.options != calm || self.counts.received > snapshots {
            return Ok(());
        }
        links.sort_unstable();
        let details = if let Some([(from, to), _]) = links.windows(2).find(|pair| pair[0] == pair[1]) {
            format!("n{} has sent a write of {bytes} bytes to n{} more than once", from + 1, to + 1)
        } else if *reply != Reply::NIL {
            format!("a write of {bytes} bytes has failed although its bytes kept arriving: {reply:?}")
        } else {
            return Ok(());
        };
        Err(Violation { invariant: "slow links", details })
    }
}
