//! Passes sessions between the relay of a group connection and the [`sessions`] of its group, and keeps a TCP
//! connection for a later client.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{GroupConnection, Room};
use crate::sessions;
use crate::spare_sockets::SpareSocket;

/// How long the reply to `SESSION OPEN` may take after the client has left. A server answers within 4
/// seconds.
const OPEN_WAIT: Duration = Duration::from_secs(10);

impl GroupConnection {
    /// Gives the relay a spare session if it needs one, and takes the sessions that it has released.
    pub(super) fn exchange_sessions(&mut self) {
        // The relay releases a spare session that is too old, and asks again.
        while self.relay.wants_session() {
            let spare = self.group.sessions.take_spare(&self.origin.user, &self.relay.login());
            self.relay.offer_session(spare, &mut self.out);
        }
        self.take_released_sessions();
    }

    fn take_released_sessions(&mut self) {
        while let Some(session) = self.relay.take_released_session() {
            sessions::release(&self.group, &self.origin.user, session);
        }
    }

    /// Closes the group connection, and sends no further command of the client.
    pub(crate) fn close(mut self) {
        if !self.relay.is_opening_session() {
            return self.release();
        }
        // Without the reply, the proxy would not know which session to close.
        tokio::spawn(async move {
            let _ = timeout(OPEN_WAIT, poll_fn(|context| self.poll_opening(context))).await;
            self.release();
        });
    }

    /// `Ready` when `SESSION OPEN` has its reply, or the link has ended.
    fn poll_opening(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.follow_task(context);
        while self.relay.is_opening_session() && self.inquiry.is_none() {
            let Some(link) = &mut self.link else { break };
            if link.write(&mut self.out.server, context).is_err() {
                break;
            }
            let has_more = self.read(Room { command_bytes: 0, takes_replies: true }, context);
            if !has_more && self.relay.is_opening_session() && self.inquiry.is_none() {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    fn release(mut self) {
        if let Some(link) = self.link.take().filter(|_| self.relay.is_clean() && self.out.server.is_empty())
            && let server = link.server
            && let Some(socket) = link.into_spare()
        {
            let has_library_name = self.relay.has_library_name();
            let spare = SpareSocket { socket, server, has_library_name, since: Instant::now() };
            self.group.spare_sockets.own().keep(spare);
        }
        self.relay.release_session();
        self.take_released_sessions();
    }
}
