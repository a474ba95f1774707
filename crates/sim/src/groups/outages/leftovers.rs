//! The promise that clients leave nothing behind. At the end of a run, all clients leave, and the sessions
//! that the relays have released are closed. Then no server may have a subscriber, a blocked client or a
//! connection in a session. A session may wait for its TTL only if its owner was killed, has never received
//! its id, or has closed it through a proxy while a group could not serve.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use quorate_client::relay::Relay;
use quorate_resp::encode_command;

use super::faults::{Needs, SETTLING, State};
use super::group::{Group, servers_of};
use super::network::{Network, Process};
use super::{APPLICATIONS, Scenario, Settings, proxies};
use crate::groups::text;
use crate::world::schedule::{MS, Micros};

/// The time in which a healthy cluster notices that a client has left, or closes a session.
const STEP: Micros = 500 * MS;

/// The sessions whose ids the relays of living processes have received.
#[derive(Default)]
pub(super) struct KnownSessions(BTreeMap<Bytes, Known>);

struct Known {
    owner: Process,
    /// The server or proxy that has opened the session.
    peer: Process,
    is_released: bool,
    /// When the relay was last seen to use the session.
    used_at: Micros,
}

impl Network {
    /// Notes the session of a relay, and takes the sessions that it has released.
    pub(super) fn report_sessions(&mut self, relay: &mut Relay, (owner, peer): (Process, Process)) {
        let used_at = self.now();
        let released = Vec::from_iter(std::iter::from_fn(|| relay.take_released_session()));
        let used = relay.session().map(|id| (id, false));
        for (id, is_released) in released.iter().map(|session| (&session.id, true)).chain(used) {
            let known =
                self.sessions.0.entry(id.clone()).or_insert(Known { owner, peer, is_released, used_at });
            (known.used_at, known.is_released) = (used_at, known.is_released || is_released);
        }
    }
}

impl KnownSessions {
    /// The sessions that were released since the last call, each with its peer.
    fn take_released(&mut self) -> Vec<(Bytes, Process)> {
        let take = |(id, known): (&Bytes, &mut Known)| {
            std::mem::take(&mut known.is_released).then(|| (id.clone(), known.peer))
        };
        self.0.iter_mut().filter_map(take).collect()
    }

    /// Forgets the sessions of a process that has died.
    pub(super) fn forget(&mut self, owner: Process) {
        self.0.retain(|_, known| known.owner != owner);
    }
}

impl Scenario {
    /// Makes all clients leave, and checks that nothing of them remains.
    pub(super) fn check_leftovers(&mut self) -> Result<(), String> {
        self.excuse_outages();
        self.deserter = None;
        self.couriers.clear();
        self.impatient.iter_mut().for_each(|it| it.disconnect(&mut self.network));
        self.applications.iter_mut().for_each(|application| application.leave(&mut self.network));
        // A proxy may open sessions of its own to close those of the client libraries, so there are two
        // rounds.
        for _ in 0..2 {
            self.network.close_all(Process::Application(APPLICATIONS));
            self.settle()?;
            self.close_released_sessions();
            self.settle()?;
        }
        if let Some(leftover) = self.groups.iter().find_map(|group| group.leftover_client(&self.network)) {
            return Err(format!("all clients have left, but a server still has {leftover}"));
        }
        let machines: Vec<_> = self.groups.iter().flat_map(Group::machines).collect();
        for (id, Known { owner, .. }) in &self.network.sessions.0 {
            // The id of a session through a proxy has a part for each group.
            let mut parts = id.split(|byte| *byte == b',').filter_map(|part| text(part).parse().ok());
            if parts.any(|part| machines.iter().any(|machine| machine.has_session(part))) {
                return Err(format!("{owner:?} leaves the session {} behind", text(id)));
            }
        }
        Ok(())
    }

    /// Forgets the sessions that client libraries have closed through a router before the last outage was
    /// over. A router leaves out a group that cannot serve, because commands for the other groups wait behind
    /// it.
    fn excuse_outages(&mut self) {
        let Settings { groups, is_calm, .. } = self.settings;
        let everything = Needs { groups: (1..=groups).collect(), peers: &proxies() };
        let healthy_at = self.record.last_change(everything) + SETTLING;
        let is_excused = |known: &Known| {
            matches!(known.peer, Process::Proxy(_)) && !known.is_released && known.used_at < healthy_at
        };
        self.network.sessions.0.retain(|_, known| groups == 1 || is_calm || !is_excused(known));
    }

    fn settle(&mut self) -> Result<(), String> {
        let end = self.network.now() + STEP;
        while self.network.now() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Stands for the closers of the proxies, and for the separate connection of a client library.
    fn close_released_sessions(&mut self) {
        for (id, peer) in self.network.sessions.take_released() {
            self.places_of(peer).into_iter().for_each(|place| send_close(place, &id, &mut self.network));
        }
    }

    /// The processes that close a session of this peer. The child of a split has copies of its parent's
    /// sessions.
    fn places_of(&self, peer: Process) -> Vec<Process> {
        let Process::Server(own, _) = peer else { return vec![peer] };
        let sharding = self.settings.sharding();
        let descends = |group: &u8| {
            std::iter::successors(Some(*group), |it| sharding.parent_of(*it)).any(|it| it == own)
        };
        let running =
            |group| servers_of(group).into_iter().find(|it| self.record.state(*it) == State::Running);
        (1..=self.settings.groups).filter(descends).filter_map(running).collect()
    }
}

fn send_close(peer: Process, id: &[u8], network: &mut Network) {
    let mut command = BytesMut::new();
    encode_command(&mut command, &[b"SESSION", &b"CLOSE"[..], id]);
    if let Some(socket) = network.connect(Process::Application(APPLICATIONS), peer, true) {
        network.send(socket, &mut command);
    }
}
