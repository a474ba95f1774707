//! Sessions: each command runs once, however often it is sent. Sessions are part of the replicated state, so
//! they use the replicated time, never a clock. Sessions know nothing of keys and values.
//!
//! There are two kinds:
//!
//! - A **client** numbers its own commands. The commands may arrive in any order within a window above the
//!   last sequence number that the client has acknowledged. Their replies are stored, so that a retry gets
//!   the same reply.
//! - A **gateway** numbers all writes that one server sends to the leader. The writes run without gaps, so
//!   the writes of a connection keep their order even when they are sent again.
//!
//! The methods `admit_*` only decide whether a command may run. The methods `record_*` change the table, and
//! assert that the command was admitted.

mod of_clients;
mod of_gateways;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use quorate_keyspace::mix;
use quorate_raft::NodeId;

use crate::command::SessionKey;
use crate::machine::clients::{Clients, ReplyBytes};
pub(crate) use of_clients::{Admission, check_ttl};
pub(crate) use of_gateways::{GatewayAdmission, GatewaySession};

/// All open sessions of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    clients: Clients,
    gateways: BTreeMap<SessionKey, GatewaySession>,
    gateway_of: BTreeMap<NodeId, SessionKey>,
    deadlines: BTreeSet<(u64, SessionKey)>,
    reply_bytes: ReplyBytes,
    /// Bytes of the small stored replies.
    small_reply_bytes: u64,
    digest: u64,
}

impl Sessions {
    /// The wrapping sum of the digests of all sessions, so their order does not matter.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// When the next session expires, in replicated time.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    // --- snapshots ---

    /// The sessions as a snapshot contains them; the other fields can be computed from these. The call is
    /// cheap, because clients are shared and gateways are few.
    pub(crate) fn parts(&self) -> (Clients, BTreeMap<SessionKey, GatewaySession>) {
        (self.clients.clone(), self.gateways.clone())
    }

    fn check_is_new(&self, key: SessionKey) -> Result<(), &'static str> {
        let is_new = self.clients.get(key).is_none() && !self.gateways.contains_key(&key);
        if is_new { Ok(()) } else { Err("a session exists twice") }
    }

    // --- time ---

    /// Removes at most `count_max` expired sessions, the oldest deadline first. Expired sessions that remain
    /// cannot be used either, because admission checks the deadline.
    pub(crate) fn expire(&mut self, now_ms: u64, count_max: usize) {
        for _ in 0..count_max {
            let Some((_, key)) = self.deadlines.first().copied().filter(|(deadline, _)| *deadline <= now_ms)
            else {
                return;
            };
            if let Some(gateway) = self.gateways.get(&key) {
                self.gateway_of.remove(&gateway.node);
                self.close_gateway(key);
            } else {
                self.close_client(key);
            }
        }
    }
}

fn key_digest(key: SessionKey) -> u64 {
    mix(key.index ^ mix(u64::from(key.ordinal)))
}
