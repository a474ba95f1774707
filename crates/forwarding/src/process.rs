//! The process around a [`Forwarder`](crate::Forwarder): its clock, its health checks and its sockets.

use std::task::Poll;

use bytes::{Bytes, BytesMut};
use quorate_client::failover::{Aftermath, Choice, Uplink};
use quorate_client::relay::{Leave, Output, RawReply, Relay};
use quorate_keyspace::Sharding;
use quorate_multiplex::Ending;
use quorate_routing::Router;

use crate::{Doubts, GroupConnection};

/// A new connection to a server.
#[derive(Debug)]
pub struct Connected {
    /// The index of the server's address.
    pub server: usize,
    /// Commands that must precede those of the client. Each gets one reply.
    pub first: Vec<Bytes>,
}

/// A proxy, as one of its clients sees it. No method waits. After a method has returned `Pending`, or has
/// found nothing to read or no room to write, the process [wakes](crate::Forwarder::wake) the group
/// connection as soon as that changes.
pub trait Process {
    /// The sockets and timers of one group connection. It has at most one connection to a server.
    type Wiring;

    /// Milliseconds of a monotonic clock.
    fn now_ms(&self) -> u64;

    /// The clock by which sessions age.
    fn session_time_ms(&self, now_ms: u64) -> u64 {
        now_ms
    }

    /// The table that all clients of the proxy share.
    fn doubts(&self) -> &Doubts;

    // ---- groups ----

    /// Tells a router which groups exist, and which of them serve.
    fn tell_router(&self, router: &mut Router, out: &mut quorate_routing::Output);

    /// The sharding before any split, if a group has reported it.
    fn founding_sharding(&self) -> Option<Sharding>;

    /// Creates a connection to the group with this index, for a router that knows this number of splits.
    fn open(&mut self, at: usize, splits: u8) -> GroupConnection<Self::Wiring>;

    /// Ends a group connection, and releases its session. With `finishes`, its last commands run first.
    fn close(&mut self, connection: GroupConnection<Self::Wiring>, finishes: bool);

    // ---- health ----

    /// The result of the latest health checks of the connection's group.
    fn choice(&self, wiring: &Self::Wiring) -> Choice;

    /// In a sharded cluster: the time since which no server of the connection's group has answered.
    fn down_since_ms(&self, wiring: &Self::Wiring) -> Option<u64>;

    /// Why the connection's group cannot serve.
    fn trouble(&self, wiring: &Self::Wiring) -> String;

    /// Whether the proxy knows that a split after the opening of the group connection has led to this number
    /// of groups. If it knows fewer groups, it asks the servers.
    fn is_known_split(&mut self, wiring: &Self::Wiring, groups: u8) -> bool;

    /// Finds out what has become of the server whose connection has ended.
    fn inquire(&mut self, wiring: &mut Self::Wiring, ending: Ending) -> Poll<Aftermath>;

    // ---- the connection to a server ----

    /// Begins or continues an attempt to connect to a healthy server, after the uplink's pause. The error
    /// says why the attempt has failed.
    fn connect(
        &mut self,
        wiring: &mut Self::Wiring,
        relay: &Relay,
        uplink: &mut Uplink,
    ) -> Poll<Result<Connected, String>>;

    /// Closes the connection, or ends the attempt.
    fn disconnect(&mut self, wiring: &mut Self::Wiring);

    /// The address of the connection's server.
    fn server_name(&self, wiring: &Self::Wiring) -> String;

    /// Whether the connection is a virtual connection.
    fn is_virtual(&self, wiring: &Self::Wiring) -> bool;

    /// Reads once. Returns whether the caller must read again without being woken.
    ///
    /// # Errors
    /// If the connection has ended.
    fn read(&mut self, wiring: &mut Self::Wiring) -> Result<bool, Ending>;

    /// The next complete reply that was read.
    ///
    /// # Errors
    /// If the bytes are not of the Redis protocol.
    fn next_reply(&mut self, wiring: &mut Self::Wiring) -> Result<Option<RawReply>, Ending>;

    /// Shows the process a reply before the relay gets it.
    ///
    /// # Errors
    /// If the connection must be replaced instead.
    fn inspect(&mut self, _: &mut Self::Wiring, _: &Relay, _: &RawReply) -> Result<(), Leave> {
        Ok(())
    }

    /// Writes as much as possible, and removes it from `bytes`.
    ///
    /// # Errors
    /// If the connection has ended.
    fn write(&mut self, wiring: &mut Self::Wiring, bytes: &mut BytesMut) -> Result<(), Ending>;

    /// Tells the server that the client has left, as early as the connection can. `has_sent_all` means that
    /// no further command follows.
    fn say_farewell(&mut self, wiring: &mut Self::Wiring, has_sent_all: bool);

    /// Gives the relay a spare session if it needs one, and takes the sessions that it has released.
    fn exchange_sessions(&mut self, wiring: &mut Self::Wiring, relay: &mut Relay, out: &mut Output<RawReply>);

    /// Wakes the group connection at this time, in place of an earlier wish. Returns true if the time has
    /// come already.
    fn wake_at(&mut self, wiring: &mut Self::Wiring, time_ms: Option<u64>) -> bool;

    /// Whether `CLIENT KILL` has named the client.
    fn is_killed(&self, _: &Self::Wiring) -> bool {
        false
    }

    /// The memory of replies that are not complete. `with_unread` also counts those that were not read yet.
    fn memory_bytes(&self, _: &Self::Wiring, _with_unread: bool) -> usize {
        0
    }

    /// Counts a failed attempt or a lost connection.
    fn count_failure(&mut self) {}

    /// Counts a command that no server has answered in time.
    fn count_unanswered(&mut self) {}

    /// Counts a write that was refused because it may be a retry.
    fn count_refused_retry(&mut self) {}
}
