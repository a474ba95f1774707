//! The links (connections) between servers: what a server notices when a link opens or closes.

use quorate_replica::Event;

use crate::world::host::node_id;
use crate::world::network::HostIndex;
use crate::world::schedule::MS;
use crate::world::{SimEvent, World};

impl World {
    /// Schedules the events that tell both ends of a link that the link works.
    pub(crate) fn announce_link(&mut self, a: HostIndex, b: HostIndex) {
        for (host, peer) in [(a, b), (b, a)] {
            if self.network.is_open(host, peer) {
                let delay = self.random.hosts.between(1, 200) * MS / 10;
                self.schedule.after(delay, SimEvent::LinkUp { host, peer });
            }
        }
    }

    pub(crate) fn link_up(&mut self, host: HostIndex, peer: HostIndex) {
        if self.hosts[host].process.is_some()
            && self.hosts[peer].process.is_some()
            && self.network.is_open(host, peer)
        {
            self.give(host, Event::Greeted(self.hosts[peer].greeting(node_id(peer))));
            self.give(host, Event::LinkUp(node_id(peer)));
        }
    }

    /// A process has died, so the operating system closes its connections. After a power loss nothing closes
    /// them.
    pub(crate) fn close_links(&mut self, host: HostIndex) {
        let life = self.hosts[host].life;
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            let delay = self.random.links.between(1, 50) * MS / 10;
            if self.network.is_open(host, other) {
                self.schedule.after(delay, SimEvent::LinkDown { host: other, peer: host, life });
            }
        }
    }

    pub(crate) fn link_down(&mut self, host: HostIndex, peer: HostIndex) {
        self.give(host, Event::LinkDown(node_id(peer)));
    }
}
