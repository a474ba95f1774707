//! Ends the connection to a server, and tells the relay whether one of its commands may be the cause.

use std::task::{Poll, ready};

use quorate_client::failover::End;
use quorate_multiplex::Ending;

use super::GroupConnection;
use crate::Process;

impl<W> GroupConnection<W> {
    /// Handles the end of the connection. Finds out whether the server is healthy before the client's
    /// commands are retried.
    #[cold]
    pub(super) fn lose(&mut self, ending: Ending, process: &mut impl Process<Wiring = W>) {
        let server = process.server_name(&self.wiring);
        self.reason = match ending {
            Ending::Closed => format!("{server} has closed the connection"),
            Ending::Lost => format!("the connection to {server} was lost"),
        };
        if !self.relay.is_waiting() || self.is_ending {
            return self.end_link(End::Left, process);
        }
        self.inquiry = Some((ending, process.now_ms()));
    }

    pub(super) fn poll_inquiry(&mut self, process: &mut impl Process<Wiring = W>) -> Poll<()> {
        if let Some((ending, ended_ms)) = self.inquiry {
            let aftermath = ready!(process.inquire(&mut self.wiring, ending));
            self.inquiry = None;
            self.end_link(self.uplink.cause(aftermath, ended_ms), process);
        }
        Poll::Ready(())
    }

    /// Reacts to a health check that has chosen another server, or found none.
    pub(super) fn follow_choice(&mut self, process: &mut impl Process<Wiring = W>) {
        if self.uplink.must_follow(process.choice(&self.wiring), self.may_cache, process.now_ms()) {
            self.end_link(End::Left, process);
        }
    }

    #[cold]
    pub(super) fn end_link(&mut self, end: End, process: &mut impl Process<Wiring = W>) {
        let now_ms = process.now_ms();
        self.uplink.credit(now_ms);
        if self.uplink.ended(end, self.relay.is_idle(), now_ms) {
            process.count_failure();
        }
        process.disconnect(&mut self.wiring);
        self.out.server.clear();
        end.tell(&mut self.relay, &mut self.out);
    }
}
