//! An *uplink* is the real [`Relay`] and the real [`TimeLimit`] with their connection. Proxies and client
//! libraries both use an uplink. They differ in how they choose the *peer*, the process at the other end.

use bytes::{Bytes, BytesMut};
use quorate_client::relay::{Answer, Output, RawReplies, RawReply, Relay, UNSENT};
use quorate_client::time_limit::TimeLimit;
use quorate_client::upstream::IDLE_AFTER;
use quorate_keyspace::Sharding;
use quorate_multiplex::{Ending, VirtualId};
use quorate_resp::encode_command;
use quorate_routing::groups_in_refusal;

use super::dispatch::SESSION_FACTOR;
use super::network::{Network, Process, Socket};
use crate::world::schedule::{MS, Micros, SECOND};

/// The pause between attempts doubles from `PAUSE_MIN` to `PAUSE_MAX`.
const PAUSE_MIN: Micros = 20 * MS;
const PAUSE_MAX: Micros = 500 * MS;
/// The relay suspects its unanswered commands of crashing a server. A blocking command is suspected only if
/// the crash comes within this time after the connection began. The same time applies if a server closes a
/// virtual connection.
const CRASHED_SOON: Micros = SECOND;

pub(super) struct Uplink {
    pub(super) relay: Relay,
    pub(super) out: Output<RawReply>,
    pub(super) limit: TimeLimit,
    /// For a group connection in a cluster that splits.
    pub(super) fence: Option<Fence>,
    owner: Process,
    link: Option<Link>,
    /// The peer of the latest connection.
    last_peer: Option<Process>,
    pause: Micros,
    /// The next attempt begins at this time, or later.
    paused_until: Micros,
    /// When the client sent its last commands.
    used_at: Micros,
}

/// The numbers of groups that decide whether a reply is the refusal after a split.
pub(super) struct Fence {
    /// The sharding by which the router routed when it opened the group connection.
    pub(super) routed: Sharding,
    /// The number of groups that the proxy knows.
    pub(super) known: u8,
    /// A refusal has named more groups than that.
    pub(super) is_outdated: bool,
}

struct Link {
    socket: Socket,
    input: BytesMut,
    replies: RawReplies,
    peer: Process,
    since: Micros,
    /// The server has closed this virtual connection, perhaps because of a command.
    is_rejected: bool,
}

/// The result of [`Uplink::read`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    Nothing,
    Replies,
    /// The relay wants another server.
    Unusable,
    /// The other side has closed the connection.
    Closed,
}

/// Why a connection ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The peer has failed a health check, or another peer is better.
    Left,
    /// The peer has answered with a temporary error.
    Refused,
    /// The peer has closed the connection. If it also refuses a new connection, it has crashed.
    Closed,
}

impl Uplink {
    pub(super) fn new(owner: Process, limit: Micros, network: &mut Network) -> Self {
        Self {
            relay: Relay::new(network.prng.between(3, 100)),
            out: Output::default(),
            limit: TimeLimit::new(limit / MS),
            fence: None,
            owner,
            link: None,
            last_peer: None,
            pause: 0,
            paused_until: 0,
            used_at: network.now(),
        }
    }

    /// Gives the relay the commands that the client has sent.
    pub(super) fn commands(&mut self, commands: impl IntoIterator<Item = Bytes>, network: &Network) {
        self.relay.set_time(network.now() / MS * SESSION_FACTOR);
        let idle_since = std::mem::replace(&mut self.used_at, network.now());
        if u128::from(network.now() - idle_since) > IDLE_AFTER.as_micros() {
            self.relay.was_idle();
        }
        self.relay.pipeline(commands, &mut self.out);
    }

    /// The answers of the relay, as the client of a proxy reads them.
    pub(super) fn take_replies(&mut self) -> Vec<Bytes> {
        let line = |kind: &[u8], text: &[u8]| Bytes::from([kind, text, b"\r\n"].concat());
        let encoded = |answer| match answer {
            Answer::Reply(RawReply(bytes)) => bytes,
            Answer::Status(text) => line(b"+", text.as_bytes()),
            Answer::Refused(text) => line(b"-", &text),
            Answer::Unknown => line(b"-", b"INDOUBT the command may have run, or may still run"),
            Answer::Unsent => line(b"-", UNSENT.as_bytes()),
            Answer::Forget => unreachable!("no application of this scenario caches keys"),
        };
        self.out.client.drain(..).map(encoded).collect()
    }

    pub(super) fn peer(&self) -> Option<Process> {
        self.link.as_ref().map(|link| link.peer)
    }

    /// The shared connection and the id, if the link is a virtual connection.
    pub(super) fn virtual_link(&self) -> Option<(usize, VirtualId)> {
        if let Socket::Virtual(at, id) = self.link.as_ref()?.socket { Some((at, id)) } else { None }
    }

    pub(super) fn link_age(&self, network: &Network) -> Option<Micros> {
        self.link.as_ref().map(|link| network.now() - link.since)
    }

    /// Restarts the time limit. The next command gets the whole time, and its first attempt begins at once.
    pub(super) fn restart(&mut self) {
        self.limit.restart();
        (self.pause, self.paused_until) = (0, 0);
    }

    pub(super) fn give_up(&mut self, network: &mut Network) {
        self.close(network);
        self.relay.give_up(&mut self.out);
        self.restart();
    }

    fn pause(&mut self, network: &mut Network) {
        self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        self.paused_until = network.now() + network.prng.between(self.pause / 2, self.pause);
    }

    pub(super) fn may_connect(&self, network: &Network) -> bool {
        self.relay.needs_connection() && network.now() >= self.paused_until
    }

    /// Returns false if the connection is refused.
    pub(super) fn connect(&mut self, peer: Process, network: &mut Network) -> bool {
        let socket = network.open_virtual(self.owner, peer);
        let Some(socket) = socket.or_else(|| network.connect(self.owner, peer, true)) else {
            self.limit.server_failed(network.now() / MS);
            self.pause(network);
            return false;
        };
        let (input, replies) = (BytesMut::new(), RawReplies::default());
        self.link = Some(Link { socket, input, replies, peer, since: network.now(), is_rejected: false });
        self.last_peer = Some(peer);
        self.limit.connected(network.now() / MS);
        let expect = self.fence.as_ref().map(|fence| {
            let mut bytes = BytesMut::new();
            encode_command(&mut bytes, &["GROUP", "EXPECT", &fence.routed.splits().to_string()]);
            bytes.freeze()
        });
        self.relay.set_time(network.now() / MS * SESSION_FACTOR);
        self.relay.connected(expect.as_slice(), &mut self.out);
        true
    }

    /// Sends what the relay wants to send, or closes a connection that it no longer uses.
    pub(super) fn flush(&mut self, network: &mut Network) {
        self.report_sessions(network);
        match &self.link {
            Some(link) if self.relay.is_connected() => network.send(link.socket, &mut self.out.server),
            Some(_) | None => self.close(network),
        }
    }

    fn report_sessions(&mut self, network: &mut Network) {
        let Some(peer) = self.last_peer else { return };
        let (ends, now) = ((self.owner, peer), network.now());
        self.relay.session().into_iter().for_each(|id| network.sessions.note(id, ends, now));
        while let Some(session) = self.relay.take_released_session() {
            network.sessions.release(&session.id, ends, now);
        }
    }

    /// Closes the connection for good, and releases the session.
    pub(super) fn finish(&mut self, network: &mut Network) {
        self.relay.release_session();
        self.report_sessions(network);
        self.close(network);
    }

    /// Gives the relay what has arrived.
    pub(super) fn read(&mut self, network: &mut Network) -> Reading {
        let Some(Link { socket, input, replies, is_rejected, .. }) = &mut self.link else {
            return Reading::Nothing;
        };
        let (received, mut reading) = (network.receive(*socket, input), Reading::Nothing);
        self.relay.set_time(network.now() / MS * SESSION_FACTOR);
        *is_rejected = received == Err(Ending::Closed) && matches!(socket, Socket::Virtual(..));
        while let Some(reply) = replies.decode(input).expect("servers and proxies send valid replies") {
            let is_final =
                self.fence.as_mut().zip(groups_in_refusal(&reply.0)).is_some_and(|(fence, groups)| {
                    fence.is_outdated |= groups > fence.known;
                    groups > fence.routed.groups() && groups <= fence.known
                });
            // The client libraries do this, but not the proxy, whose router handles the refusal.
            if let (None, Some(text)) = (&self.fence, reply.0.strip_prefix(b"-")) {
                self.limit.note_error(text);
            }
            let received = match is_final {
                true => self.relay.refused_after_split(reply, &mut self.out),
                false => self.relay.received(reply, &mut self.out),
            };
            if received.is_err() {
                return Reading::Unusable;
            }
            reading = Reading::Replies;
        }
        if received.is_ok() { reading } else { Reading::Closed }
    }

    pub(super) fn close(&mut self, network: &mut Network) {
        self.link.take().into_iter().for_each(|link| network.close(link.socket));
        self.out.server.clear();
    }

    pub(super) fn end_link(&mut self, end: End, network: &mut Network) {
        let Some(Link { peer, since, is_rejected, .. }) = self.link else { return };
        let (now, has_crashed) = (network.now(), end == End::Closed && !network.is_listening(peer));
        self.close(network);
        if end == End::Left || has_crashed {
            self.limit.server_failed(now / MS);
        } else {
            self.limit.server_refused(now / MS);
        }
        if !self.relay.is_idle() {
            self.pause(network);
        }
        if has_crashed && self.relay.is_waiting() {
            self.relay.crashed(now - since < CRASHED_SOON, &mut self.out);
        } else {
            self.relay.lost(end == End::Closed && is_rejected && now - since < CRASHED_SOON, &mut self.out);
        }
    }
}
