//! Failed logins and refused commands on this server: for `ACL LOG`, and for the log output.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;

use quorate_basis::clock::now_ms;
use quorate_basis::log_throttle::LogThrottle;

/// The most denials that are kept. This is the default of Redis.
const DENIALS_MAX: usize = 128;
/// Equal denials within this time are counted as one.
const SAME_WITHIN_MS: u64 = 60_000;
/// The most bytes that are kept of the name of a command, key, channel or user.
const OBJECT_BYTES_MAX: usize = 256;

/// The kind of a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Login,
    Command,
    Key,
    Channel,
    Database,
}

/// One entry of `ACL LOG`.
#[derive(Clone, Debug)]
pub(crate) struct Denial {
    pub(crate) id: u64,
    pub(crate) count: u64,
    pub(crate) reason: Reason,
    pub(crate) is_in_transaction: bool,
    /// The command, key or channel that was refused.
    pub(crate) object: Vec<u8>,
    pub(crate) user: Vec<u8>,
    /// The line of `CLIENT LIST` about the client.
    pub(crate) client: String,
    /// In milliseconds since 1970.
    pub(crate) first_ms: u64,
    pub(crate) last_ms: u64,
    address: String,
}

impl Denial {
    /// `address` and `client`: the client, and its line of `CLIENT LIST`.
    pub(crate) fn new(
        (reason, mut object): (Reason, Vec<u8>),
        user: &[u8],
        (address, client): (SocketAddr, String),
        is_in_transaction: bool,
    ) -> Self {
        object.truncate(OBJECT_BYTES_MAX);
        let mut user = user.to_vec();
        user.truncate(OBJECT_BYTES_MAX);
        let now_ms = now_ms();
        let (address, first_ms, last_ms) = (address.to_string(), now_ms, now_ms);
        Self { id: 0, count: 1, reason, is_in_transaction, object, user, client, first_ms, last_ms, address }
    }

    fn is_like(&self, other: &Self) -> bool {
        (self.reason, self.is_in_transaction) == (other.reason, other.is_in_transaction)
            && (&self.object, &self.user) == (&other.object, &other.user)
            && other.last_ms.saturating_sub(self.last_ms) <= SAME_WITHIN_MS
    }
}

/// The latest denials, the newest first.
#[derive(Debug, Default)]
pub(crate) struct Denials {
    latest: RefCell<VecDeque<Denial>>,
    last_id: Cell<u64>,
    /// The number of denials since the start, by [`Reason`].
    counts: Cell<[u64; 5]>,
    log: LogThrottle,
}

impl Denials {
    /// The number of denials since the start, for each reason: login, command, key, channel and database.
    pub(crate) fn counts(&self) -> [u64; 5] {
        self.counts.get()
    }

    /// Writes a line into the log output.
    pub(crate) fn warn(&self, denial: &Denial) {
        let (user, object) = (denial.user.escape_ascii(), denial.object.escape_ascii());
        let address = &denial.address;
        match denial.reason {
            Reason::Login => self.log.warn(format_args!("client {address} could not log in as user {user}")),
            Reason::Command => {
                self.log.warn(format_args!("refused client {address}: user {user} may not run {object}"));
            }
            Reason::Key => {
                self.log
                    .warn(format_args!("refused client {address}: user {user} may not use the key {object}"));
            }
            Reason::Database => {
                self.log.warn(format_args!(
                    "refused client {address}: user {user} may not use database {object}"
                ));
            }
            Reason::Channel => {
                self.log.warn(format_args!(
                    "refused client {address}: user {user} may not use the channel {object}"
                ));
            }
        }
    }

    /// Counts a denial, and keeps it for `ACL LOG`.
    pub(crate) fn note(&self, denial: Denial) {
        let mut counts = self.counts.get();
        counts[denial.reason as usize] += 1;
        self.counts.set(counts);
        let mut latest = self.latest.borrow_mut();
        let same = latest.iter().position(|known| known.is_like(&denial)).and_then(|at| latest.remove(at));
        let denial = match same {
            Some(Denial { id, count, first_ms, .. }) => Denial { id, count: count + 1, first_ms, ..denial },
            None => {
                self.last_id.set(self.last_id.get() + 1);
                Denial { id: self.last_id.get() - 1, ..denial }
            }
        };
        latest.push_front(denial);
        latest.truncate(DENIALS_MAX);
    }

    pub(crate) fn latest(&self, count: usize) -> Vec<Denial> {
        self.latest.borrow().iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        self.latest.borrow_mut().clear();
    }
}
