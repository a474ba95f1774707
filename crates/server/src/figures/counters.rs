//! Counters for operators.

use std::cell::Cell;
use std::time::Duration;

/// Counters of `INFO`. `CONFIG RESETSTAT` sets them to zero, except `leader_changes`, `commands_per_s` and
/// `peak_bytes`.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Accepted client connections.
    pub(crate) connections: Cell<u64>,
    /// Client connections above `--max-connections` or the limit of open files.
    pub(crate) rejected_connections: Cell<u64>,
    /// Client connections that were closed because of `--client-memory-max`.
    pub(crate) evicted_clients: Cell<u64>,
    /// Commands from clients.
    pub(crate) commands: Cell<u64>,
    /// Commands that were answered with an error.
    pub(crate) errors: Cell<u64>,
    /// Reads that have found something, and those that have not.
    pub(crate) hits: Cell<u64>,
    pub(crate) misses: Cell<u64>,
    /// Connections to the peer port that were closed because of an error of the other side.
    pub(crate) peers_refused: Cell<u64>,
    /// Messages to other servers that were dropped, because the connection was down or its queue was full.
    pub(crate) peer_messages_unsent: Cell<u64>,
    /// Changes of the leader that this server has noticed.
    pub(crate) leader_changes: Cell<u64>,
    /// The microseconds for which the server has not applied its log because of old versions.
    pub(crate) snapshot_paused_us: Cell<u64>,
    /// The longest loop iteration, in microseconds.
    pub(crate) longest_turn_us: Cell<u64>,
    /// The longest delay of a tick, in microseconds.
    pub(crate) latest_tick_us: Cell<u64>,
    /// Commands of the last second.
    pub(crate) commands_per_s: Cell<u64>,
    /// The peak of the memory that `INFO` reports as used.
    pub(crate) peak_bytes: Cell<u64>,
}

impl Counters {
    pub(crate) fn count(counter: &Cell<u64>) {
        counter.set(counter.get().saturating_add(1));
    }

    pub(crate) fn note_longest(longest_us: &Cell<u64>, took: Duration) {
        longest_us.set(longest_us.get().max(u64::try_from(took.as_micros()).unwrap_or(u64::MAX)));
    }

    pub(crate) fn reset(&self) {
        let Self { connections, rejected_connections, evicted_clients, commands, errors, .. } = self;
        let Self { peers_refused, peer_messages_unsent, longest_turn_us, latest_tick_us, .. } = self;
        let clients = [connections, rejected_connections, evicted_clients, commands, errors];
        let others = [peers_refused, peer_messages_unsent, longest_turn_us, latest_tick_us];
        let reads = [&self.hits, &self.misses];
        clients.into_iter().chain(others).chain(reads).for_each(|counter| counter.set(0));
    }
}
