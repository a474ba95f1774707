//! Checks that a server wakes the clients that wait in `XREADGROUP … CLAIM` when an entry has become idle. No
//! log entry marks that moment, so the server needs a timer.

use std::collections::BTreeSet;

use quorate_frontend::Clients;
use quorate_keyspace::{Keyspace, Reply};
use quorate_replica::replica::ConnectionId;

use super::network::HostIndex;
use super::schedule::{MS, Micros};
use crate::checks::extensions::{CLAIM_MS_MAX, GROUP, QUEUE};
use crate::checks::jobs::read;
use crate::invariants::{Violation, violation};

/// The connections of one server whose current command is `XREADGROUP … CLAIM`.
#[derive(Debug, Default)]
pub(super) struct Claimers {
    pub(super) connections: BTreeSet<ConnectionId>,
    /// Since when all of them wait, although each could claim an entry.
    neglected_since: Option<Micros>,
}

impl Claimers {
    /// Call this after the frontend has looked at the keys.
    pub(super) fn check(
        &mut self,
        host: HostIndex,
        (clients, keyspace): (&Clients, Option<&Keyspace>),
        now: Micros,
    ) -> Result<(), Violation> {
        let has_idle_entry = |keyspace: &Keyspace| {
            let words = ["xpending", QUEUE, GROUP, "idle", &CLAIM_MS_MAX.to_string(), "-", "+", "1"];
            matches!(read(keyspace, &words), Reply::Array(found) if !found.is_empty())
        };
        let is_neglected = !self.connections.is_empty()
            && self.connections.iter().all(|connection| clients.is_waiting(*connection))
            && keyspace.is_some_and(has_idle_entry);
        self.neglected_since = is_neglected.then(|| self.neglected_since.unwrap_or(now));
        // The replicated time of a server that catches up runs faster than its timers. But no timer is longer
        // than the longest idle time.
        match self.neglected_since.filter(|since| now > since + CLAIM_MS_MAX * MS) {
            None => Ok(()),
            Some(since) => {
                let details =
                    format!("an entry is idle since {since} µs, but n{} wakes no consumer", host + 1);
                violation("redelivery", details)
            }
        }
    }
}
