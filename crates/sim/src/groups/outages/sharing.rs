//! Shared connections between proxies and servers, with the real [`Multiplexer`] at both ends. Their windows
//! are tiny, so that ordinary commands meet the flow control. This is a model of `shared_connection.rs` and
//! `connector.rs` in `quorate-proxy`, and of `shared.rs` in `quorate-sockets`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf as _, BytesMut};
use quorate_multiplex::{Multiplexer, Side, TICK, Violation, VirtualId};

use super::network::{Happening, Network, Process, Socket};
use super::proxy::Health;
use crate::world::schedule::{MS, Micros, SECOND};

/// A shared connection without virtual connections is closed after this time.
const UNUSED_MAX: Micros = SECOND;
/// How long the answer to a ping may still take after the server has passed a later health check.
const LAST_CHANCE: Micros = 100 * MS;

/// All shared connections of a run.
#[derive(Default)]
pub(super) struct Sharing {
    /// The window and the most output of each multiplexer, in bytes. `None` if no connection is shared in
    /// this run.
    pub(super) limits: Option<(usize, usize)>,
    /// The servers that treat the greeting as an unknown command.
    pub(super) unshared: BTreeSet<Process>,
    /// The multiplexers by the index of their TCP socket. One that is lost stays for its virtual connections.
    multiplexers: BTreeMap<usize, Multiplexer>,
    /// The open TCP sockets of each process.
    open: BTreeSet<(Process, usize)>,
    /// What each proxy knows about each server.
    by_peers: BTreeMap<(Process, Process), Use>,
    /// The proxies whose shared connections break when they carry a write: how often, and until when.
    pub(super) breaks: BTreeMap<Process, (u64, Micros)>,
}

#[derive(Clone, Copy)]
enum Use {
    Shared { at: usize, ticked_at: Micros, used_at: Micros, suspected_at: Option<Micros> },
    Refused,
}

impl Sharing {
    pub(super) fn multiplexer(&mut self, at: usize) -> &mut Multiplexer {
        self.multiplexers.get_mut(&at).expect("a shared connection")
    }

    /// Whether the other end of a virtual connection has left.
    pub(super) fn has_left(&self, at: usize, id: VirtualId) -> bool {
        self.multiplexers[&at].has_left(id)
    }

    fn sockets_of(&self, process: Process) -> Vec<usize> {
        self.open.range((process, 0)..=(process, usize::MAX)).map(|(_, at)| *at).collect()
    }

    /// Forgets the connections of a process that has died.
    pub(super) fn forget(&mut self, process: Process) {
        self.open.retain(|(owner, _)| *owner != process);
        self.by_peers.retain(|(proxy, _), _| *proxy != process);
    }
}

impl Network {
    /// Whether this proxy can connect a client to this server at once. If not, a shared connection is being
    /// opened.
    pub(super) fn can_connect(&mut self, proxy: Process, server: Process) -> bool {
        let Some((window, output)) = self.sharing.limits else { return true };
        match self.sharing.by_peers.get(&(proxy, server)) {
            Some(Use::Refused) => return true,
            Some(Use::Shared { at, .. }) => return self.sharing.multiplexers[at].is_greeted(),
            None => {}
        }
        let Some(Socket::Tcp(at)) = self.connect(proxy, server, false) else { return true };
        let mut ends = vec![(proxy, at, Side::Proxy)];
        if !self.sharing.unshared.contains(&server) {
            self.withdraw(server);
            ends.push((server, at + 1, Side::Server));
        }
        for (owner, at, side) in ends {
            self.sharing.multiplexers.insert(at, Multiplexer::with_limits(side, window, output));
            self.sharing.open.insert((owner, at));
        }
        let now = self.now();
        let shared = Use::Shared { at, ticked_at: now, used_at: now, suspected_at: None };
        self.sharing.by_peers.insert((proxy, server), shared);
        false
    }

    /// Opens a virtual connection, if there is a shared connection between these processes.
    pub(super) fn open_virtual(&mut self, from: Process, to: Process) -> Option<Socket> {
        let Some(Use::Shared { at, .. }) = self.sharing.by_peers.get(&(from, to)).copied() else {
            return None;
        };
        Some(Socket::Virtual(at, self.sharing.multiplexer(at).open()?))
    }

    /// Gives the multiplexers of this process what has arrived. Returns the new virtual connections.
    pub(super) fn receive_frames(&mut self, process: Process) -> Vec<Socket> {
        let mut accepted = Vec::new();
        for at in self.sharing.sockets_of(process) {
            let mut bytes = BytesMut::new();
            let is_open = self.receive(Socket::Tcp(at), &mut bytes).is_ok();
            let mut received = Ok(());
            while !bytes.is_empty() && received.is_ok() {
                // TCP may cut the bytes anywhere.
                let piece = bytes.split_to(1 + self.prng.index(bytes.len()));
                received = self.sharing.multiplexer(at).receive(&piece);
            }
            let multiplexer = self.sharing.multiplexer(at);
            accepted.extend(std::iter::from_fn(|| multiplexer.accept()).map(|id| Socket::Virtual(at, id)));
            if !is_open || received.is_err() {
                self.lose(at);
            }
            match received {
                Ok(()) => {}
                Err(Violation::Greeting) => drop(self.sharing.by_peers.insert(self.peers(at), Use::Refused)),
                Err(violation) => panic!("{process:?} ends a shared connection, because {violation}"),
            }
        }
        accepted
    }

    /// Sends the output of the multiplexers of this process.
    pub(super) fn send_frames(&mut self, process: Process) {
        for at in self.sharing.sockets_of(process) {
            let multiplexer = self.sharing.multiplexer(at);
            let (mut bytes, was_full) = (BytesMut::from(multiplexer.output()), multiplexer.is_output_full());
            multiplexer.sent(bytes.len());
            let now = self.now();
            let breaks =
                self.sharing.breaks.get_mut(&process).filter(|(count, until)| *count > 0 && now < *until);
            let breaks = breaks.filter(|_| bytes.windows(5).any(|word| word == b"RPUSH"));
            let is_broken = breaks.map(|(count, _)| *count -= 1).is_some();
            if is_broken {
                bytes.truncate(self.prng.index(2 * bytes.len()));
            }
            self.send(Socket::Tcp(at), &mut bytes);
            if is_broken {
                self.note(format_args!("the shared connection #{} breaks", at / 2));
                self.lose(at);
            }
            if was_full || is_broken {
                self.schedule.after(1, Happening::Wake(process));
            }
        }
    }

    pub(super) fn send_virtual(&mut self, at: usize, id: VirtualId, bytes: &mut BytesMut) {
        // As with TCP, sending succeeds even if the other end is closed.
        let count = self.sharing.multiplexer(at).write(id, bytes, &[]).unwrap_or(bytes.len());
        if count > 0 {
            self.note_bytes(at, format_args!("#{} {id:?}", at / 2), Some(&bytes[..count]));
        }
        bytes.advance(count);
    }

    fn lose(&mut self, at: usize) {
        let peers = self.peers(at);
        self.sharing.open.remove(&(peers.0, at));
        self.sharing.by_peers.retain(|_, it| !matches!(it, Use::Shared { at: used, .. } if *used == at));
        self.sharing.multiplexer(at).lose();
        self.close(Socket::Tcp(at));
    }

    /// Makes one shared connection of this proxy drop everything from now on, as a firewall does that has
    /// forgotten it.
    pub(super) fn stall(&mut self, proxy: Process) {
        let mut used = self.sharing.sockets_of(proxy);
        used.retain(|at| !self.sharing.multiplexers[at].is_unused());
        if let Some(at) = self.prng.pick(&used).copied() {
            self.note(format_args!("the shared connection #{} stalls", at / 2));
            self.drop_everything(at);
        }
    }

    /// Closes the shared connections of this proxy to one group that have stalled or are unused.
    pub(super) fn watch_shared(&mut self, proxy: Process, health: &mut Health) {
        let now = self.now();
        for server in &health.prober.peers.clone() {
            let Some(Use::Shared { at, ticked_at, used_at, suspected_at }) =
                self.sharing.by_peers.get_mut(&(proxy, *server))
            else {
                continue;
            };
            let (at, multiplexer) = (*at, self.sharing.multiplexers.get_mut(at).expect("it is open"));
            suspected_at.take_if(|_| !multiplexer.is_silent() || !health.is_well());
            let mut is_over = suspected_at.is_some_and(|since| {
                let (began_ms, ended_ms) = health.last_round_ms;
                health.prober.chosen() != *server
                    || since / MS <= began_ms && ended_ms * MS + LAST_CHANCE <= now
            });
            if multiplexer.is_greeted() && u128::from(now - *ticked_at) >= TICK.as_micros() {
                *ticked_at = now;
                if multiplexer.is_unused() {
                    is_over |= multiplexer.is_silent() || now - *used_at > UNUSED_MAX;
                } else {
                    *used_at = now;
                    if multiplexer.tick() && suspected_at.is_none() && health.is_well() {
                        *suspected_at = Some(now);
                        health.is_hurried = true;
                    }
                }
            }
            if is_over {
                self.note(format_args!("{proxy:?} closes the shared connection #{}", at / 2));
                self.lose(at);
            }
        }
    }
}
