//! Checks that no two clients hold a lease at once. The lease is a key with a TTL, which each client sets to
//! a token of its own if the key is missing. As soon as one server no longer shows a token, no other server
//! may show that token.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::invariants::{Violation, violation};
use crate::world::schedule::Micros;

/// When a request was sent, and when its reply came.
type Times = (Micros, Micros);

/// What the clients know about all tokens.
#[derive(Debug, Default)]
pub struct Leases {
    /// When the client learned that it had acquired the lease.
    acquired: BTreeMap<Bytes, Micros>,
    /// When a client first learned that this token was gone.
    gone: BTreeMap<Bytes, Micros>,
}

impl Leases {
    pub fn acquired(&mut self, token: Bytes, times: Times) {
        self.others_are_gone(Some(&token), times);
        self.acquired.insert(token, times.1);
    }

    /// Records that a client has read the lease. Fails if the token was known to be gone before the read
    /// began.
    pub fn seen(&mut self, token: Option<&[u8]>, times: Times) -> Result<(), Violation> {
        if let Some(token) = token
            && let Some(gone) = self.gone.get(token).filter(|gone| **gone < times.0)
        {
            let token = token.escape_ascii();
            return violation(
                "expiry",
                format!("the lease {token} was shown again, but was gone at {gone} µs"),
            );
        }
        self.others_are_gone(token, times);
        Ok(())
    }

    /// Records that every token that was acquired before this request, except `token`, has expired.
    fn others_are_gone(&mut self, token: Option<&[u8]>, (called, returned): Times) {
        for (other, acquired) in &self.acquired {
            if token != Some(&**other) && *acquired < called {
                self.gone.entry(other.clone()).or_insert(returned);
            }
        }
        self.acquired.retain(|other, _| !self.gone.contains_key(other));
    }
}
