//! Closes a group connection: its session goes to the [`sessions`] of its group, and its TCP connection is
//! kept for a later client.

use std::future::poll_fn;
use std::task::Waker;
use std::time::Duration;

use quorate_client::relay::Relay;
use quorate_forwarding::{CLOSED_WAIT_MS, GroupConnection};
use tokio::time::{Instant, timeout};

use super::{Surroundings, Wiring};
use crate::sessions;
use crate::spare_sockets::SpareSocket;
use crate::wakeups::Alarm;

impl Wiring {
    pub(super) fn take_released_sessions(&self, relay: &mut Relay) {
        while let Some(session) = relay.take_released_session() {
            sessions::release(&self.group, &self.user, session);
        }
    }

    /// Makes the sockets and timers wake another task than that of its client.
    fn follow_task(&mut self, waker: &Waker) {
        if !self.waker.will_wake(waker) {
            (self.waker, self.alarm) = (waker.clone(), Alarm::default());
        }
        self.link.iter().for_each(|link| link.follow_task(waker));
    }
}

pub(super) fn close(surroundings: &Surroundings, mut connection: GroupConnection<Wiring>, finishes: bool) {
    if !finishes && !connection.relay.is_opening_session() {
        return release(connection);
    }
    let mut surroundings = surroundings.clone();
    tokio::spawn(async move {
        let ending = poll_fn(|context| {
            connection.wiring.follow_task(context.waker());
            connection.poll_end(finishes, &mut surroundings)
        });
        let _ = timeout(Duration::from_millis(CLOSED_WAIT_MS), ending).await;
        release(connection);
    });
}

fn release(mut connection: GroupConnection<Wiring>) {
    if let Some(link) = connection.wiring.link.take().filter(|_| connection.is_clean())
        && let server = link.server
        && let Some(socket) = link.into_spare()
    {
        let has_library_name = connection.relay.has_library_name();
        let spare = SpareSocket { socket, server, has_library_name, since: Instant::now() };
        connection.wiring.group.spare_sockets.own().keep(spare);
    }
    connection.relay.release_session();
    connection.wiring.take_released_sessions(&mut connection.relay);
}
