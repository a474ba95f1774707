//! A session does not expire while its client waits in a blocking command: this server extends it from time
//! to time.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_replica::command::{Operation, SessionId};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::replica::{ConnectionId, Request};

use super::{Look, Waiting};
use crate::messages::Output;

/// A session is extended this many times per TTL, so it survives two failed attempts.
const EXTEND_PART: u32 = 3;
/// No client has this id, so the answer is dropped.
const NO_CLIENT: ConnectionId = ConnectionId(0);

/// When the session of each waiting client was last extended. Many clients repeat their blocking command
/// every few seconds, which must not cost a log entry each time.
#[derive(Debug, Default)]
pub(super) struct Extended(BTreeMap<ConnectionId, (SessionId, Duration)>);

impl Extended {
    pub(super) fn forget(&mut self, client: ConnectionId) {
        self.0.remove(&client);
    }
}

impl Waiting {
    /// Extends the session of a client that waits, if it is time.
    pub(super) fn extend_session(&mut self, number: u64, look: &Look<'_>, out: &mut Output) {
        let Some(waiter) = self.waiters.get(&number) else { return };
        let Some(session) = waiter.block.session else { return };
        let Some(ttl_ms) = look.sessions.and_then(|sessions| sessions.ttl_ms(session.key)) else { return };
        let (client, caller) = (waiter.request.connection, waiter.request.caller.clone());
        let is_due = |at: Duration| look.now >= at + Duration::from_millis(ttl_ms) / EXTEND_PART;
        if self.extended.0.get(&client).is_some_and(|(known, at)| *known == session && !is_due(*at)) {
            return;
        }
        self.extended.0.insert(client, (session, look.now));
        let operation =
            Operation::InSession(session.cluster, LoggedWrite::ExtendSession { session: session.key });
        out.requests.push(Request { connection: NO_CLIENT, tag: 0, caller, operation });
    }
}
