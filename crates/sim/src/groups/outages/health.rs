//! Sends the health checks of a real [`Chooser`]. Each is a single command on a separate connection.

use bytes::BytesMut;
use quorate_client::failover::{Chooser, Decision, Finding, Question};
use quorate_client::relay::Reply as _;
use quorate_raft::sabotage::is_on;

use super::network::{Network, Process, Wire};

pub(super) struct Prober {
    pub(super) chooser: Chooser,
    pub(super) own: Process,
    /// The servers or proxies, by their indexes in the chooser.
    pub(super) peers: Vec<Process>,
    /// The connection of each check in progress; `None` if it was refused.
    probes: Vec<(u64, Option<Wire>)>,
}

impl Prober {
    pub(super) fn new(chooser: Chooser, own: Process, peers: Vec<Process>) -> Self {
        Self { chooser, own, peers, probes: Vec::new() }
    }

    pub(super) fn chosen(&self) -> Process {
        self.peers[self.chooser.choice().server]
    }

    /// Makes the connections match the checks that the chooser wants, and reports what has arrived.
    pub(super) fn work(&mut self, network: &mut Network) -> Option<Decision> {
        let now_ms = network.now_ms();
        for (id, wire) in &mut self.probes {
            let is_open = wire.as_mut().is_some_and(|wire| wire.read(network).is_ok());
            match wire.as_mut().and_then(Wire::next_reply) {
                Some(reply) => self.chooser.checked(
                    *id,
                    reply.error().map_or(Finding::Passed, Finding::of_error),
                    now_ms,
                ),
                None if is_open => {}
                None => self.chooser.checked(*id, Finding::Failed(String::new()), now_ms),
            }
        }
        let decision = self.chooser.advance(now_ms);
        let checks = self.chooser.checks();
        let ended = self.probes.extract_if(.., |(id, _)| checks.iter().all(|check| check.id != *id));
        ended.filter_map(|(_, wire)| wire).for_each(|wire| network.close(wire.socket));
        let (known, names_key) =
            (self.probes.iter().map(|(id, _)| *id).max(), is_on("health-check-names-key"));
        // The servers of this simulation give no verdict.
        for check in
            checks.iter().filter(|check| Some(check.id) > known && check.question != Question::Verdict)
        {
            let wire = network.connect(self.own, self.peers[check.server], false).map(Wire::new);
            let question: &[u8] =
                if names_key { b"*2\r\n$6\r\nEXISTS\r\n$6\r\nhealth\r\n" } else { b"*1\r\n$6\r\nDBSIZE\r\n" };
            match &wire {
                Some(wire) => network.send(wire.socket, &mut BytesMut::from(question)),
                None => network.wake_soon(self.own),
            }
            self.probes.push((check.id, wire));
        }
        decision
    }
}
