//! Ends the link of a group connection, and tells the relay whether one of its commands may be the cause.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quorate_client::upstream::SILENCE;
use quorate_multiplex::Ending;

use super::GroupConnection;

/// If a command makes a server close the connection or crash, that happens within this time after the proxy
/// has connected.
const CLOSED_SOON: Duration = Duration::from_secs(1);

/// Why a link has ended.
#[derive(Clone, Copy)]
pub(super) enum End {
    /// The server has failed a health check, or the proxy has chosen another server.
    Left,
    /// The server runs, but has answered with a temporary error, or the connection to it has ended.
    Refused,
    /// The server is healthy, and has closed the connection instead of answering a command.
    ClosedByCommand,
    /// The server has crashed. `is_soon` means within `CLOSED_SOON` after the proxy has connected.
    Crashed { is_soon: bool },
}

/// Checks the server of a link that has ended.
pub(super) type Inquiry = Pin<Box<dyn Future<Output = End> + Send>>;

impl GroupConnection {
    /// Handles the end of the link. Finds out whether the server is healthy before the client's commands are
    /// retried.
    pub(super) fn lose(&mut self, ending: Ending) {
        let Some(link) = &self.link else { return };
        let (group, server) = (self.group.clone(), link.server);
        self.reason = match ending {
            Ending::Closed => format!("{} has closed the connection", group.servers.name(server)),
            Ending::Lost => format!("the connection to {} was lost", group.servers.name(server)),
        };
        if !self.relay.is_waiting() || self.is_ending {
            return self.end_link(End::Left);
        }
        let is_soon = link.since.elapsed() < CLOSED_SOON;
        let shared = link.shared().filter(|_| ending == Ending::Lost).cloned();
        self.inquiry = Some(Box::pin(async move {
            let has_ended =
                || Box::pin(async { group.servers.upstream().has_ended(&group.servers.name(server)).await });
            let has_crashed = match shared {
                Some(shared) => *shared.has_crashed.get_or_init(has_ended).await,
                None => has_ended().await,
            };
            let is_alive = group.health.is_well(server).await;
            match ending {
                _ if has_crashed => End::Crashed { is_soon },
                _ if !is_alive => End::Left,
                Ending::Closed if is_soon => End::ClosedByCommand,
                Ending::Closed | Ending::Lost => End::Refused,
            }
        }));
    }

    pub(super) fn poll_inquiry(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(inquiry) = &mut self.inquiry {
            let end = ready!(inquiry.as_mut().poll(context));
            self.inquiry = None;
            self.end_link(end);
        }
        Poll::Ready(())
    }

    /// Reacts to a health check that has chosen another server, or found none.
    pub(super) fn follow_choice(&mut self) {
        let choice = self.group.health.chosen();
        match self.link.as_ref().map(|link| link.server) {
            None => {}
            Some(server) if choice.is_well() && server != choice.server => self.end_link(End::Left),
            Some(_) if choice.is_well() && self.is_down => self.limit.server_is_well(),
            Some(_) if choice.is_well() => {}
            // The servers may keep running although this proxy cannot reach them, and a caching client would
            // then miss invalidations.
            Some(_) if self.may_cache => self.end_link(End::Left),
            Some(_) => self.credit_link(),
        }
        self.is_down = !choice.is_well();
    }

    /// Records in the client's `TimeLimit` that the server is healthy, if this connection has lasted long
    /// enough for the server to pass a health check.
    fn credit_link(&mut self) {
        if !self.is_down && self.link.as_ref().is_some_and(|link| link.since.elapsed() > SILENCE) {
            self.limit.server_is_well();
        }
    }

    pub(super) fn end_link(&mut self, end: End) {
        self.credit_link();
        let now_ms = self.group.clock.now_ms();
        match end {
            End::Left | End::Crashed { .. } => self.limit.server_failed(now_ms),
            End::Refused | End::ClosedByCommand => self.limit.server_refused(now_ms),
        }
        // A caching client reconnects at once, even without a command. So it must also back off if it is
        // refused repeatedly.
        if !self.relay.is_idle() || matches!(end, End::Refused) {
            self.count_failure();
        }
        self.link = None;
        self.out.server.clear();
        match end {
            End::Left | End::Refused => self.relay.lost(false, &mut self.out),
            End::ClosedByCommand => self.relay.lost(true, &mut self.out),
            End::Crashed { is_soon } => self.relay.crashed(is_soon, &mut self.out),
        }
    }

    pub(super) fn count_failure(&mut self) {
        self.group.metrics.lost_connections.inc();
        self.failures = self.failures.saturating_add(1);
    }
}
