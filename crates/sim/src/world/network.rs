//! The network between servers. Each direction of a link can lose, delay, duplicate, reorder, corrupt or
//! block messages. The network carries bytes and never looks into them.

use bytes::{Bytes, BytesMut};

use crate::run::options::NetworkOptions;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros};

/// A server, counted from 0. Server `i` has the node id `i + 1`.
pub type HostIndex = usize;

/// One direction of a link.
#[derive(Clone, Debug, Default)]
struct Link {
    cut: bool,
    /// Counts breaks: messages from before the latest break never arrive.
    generation: u32,
    /// The latest arrival so far. A message that keeps the order does not arrive earlier.
    latest: Micros,
}

#[derive(Clone, Debug)]
pub struct Flight {
    pub from: HostIndex,
    pub to: HostIndex,
    pub bytes: Bytes,
    pub is_corrupted: bool,
    generation: u32,
}

#[derive(Debug)]
pub struct Network {
    options: NetworkOptions,
    prng: Prng,
    hosts: usize,
    links: Vec<Link>,
    /// Messages to and from this server take [`FAR`] longer.
    far: Option<HostIndex>,
}

/// The one-way delay to a server on another continent.
const FAR: Micros = 100 * MS;

impl Network {
    pub fn new(hosts: usize, options: NetworkOptions, prng: Prng) -> Self {
        Self { options, prng, hosts, links: vec![Link::default(); hosts * hosts], far: None }
    }

    fn link(&mut self, from: HostIndex, to: HostIndex) -> &mut Link {
        &mut self.links[from * self.hosts + to]
    }

    /// Sends a message. Returns each copy that is on its way with its time of arrival; none if it is lost.
    pub fn send(
        &mut self,
        now: Micros,
        from: HostIndex,
        to: HostIndex,
        bytes: &Bytes,
    ) -> Vec<(Micros, Flight)> {
        let mut sent = Vec::new();
        if self.link(from, to).cut || self.prng.chance(self.options.loss) {
            return sent;
        }
        let copies = if self.prng.chance(self.options.duplication) { 2 } else { 1 };
        for _ in 0..copies {
            let at = self.arrival(now, from, to);
            let corrupted = self.corrupted(bytes);
            let is_corrupted = corrupted.is_some();
            let bytes = corrupted.unwrap_or_else(|| bytes.clone());
            let generation = self.link(from, to).generation;
            sent.push((at, Flight { from, to, bytes, is_corrupted, generation }));
        }
        sent
    }

    fn arrival(&mut self, now: Micros, from: HostIndex, to: HostIndex) -> Micros {
        let mut delay = self.prng.between(self.options.delay_min, self.options.delay_max);
        while self.prng.chance(self.options.tail) && delay < self.options.delay_cap {
            delay = (delay * 4).min(self.options.delay_cap);
        }
        if [from, to].map(Some).contains(&self.far) {
            delay += FAR;
        }
        let overtakes = self.prng.chance(self.options.reorder);
        let link = self.link(from, to);
        if overtakes {
            return now + delay;
        }
        link.latest = link.latest.max(now + delay);
        link.latest
    }

    fn corrupted(&mut self, bytes: &Bytes) -> Option<Bytes> {
        if bytes.is_empty() || !self.prng.chance(self.options.corruption) {
            return None;
        }
        let mut corrupted = BytesMut::from(bytes.as_ref());
        let at = self.prng.index(corrupted.len());
        corrupted[at] ^= 1 << self.prng.below(8);
        Some(corrupted.freeze())
    }

    pub fn arrives(&mut self, flight: &Flight) -> bool {
        let link = self.link(flight.from, flight.to);
        !link.cut && link.generation == flight.generation
    }

    /// Blocks the links for which `cut` returns true and opens all others. Returns the links that were
    /// opened.
    pub fn cut(&mut self, cut: impl Fn(HostIndex, HostIndex) -> bool) -> Vec<(HostIndex, HostIndex)> {
        let mut opened = Vec::new();
        for from in 0..self.hosts {
            for to in 0..self.hosts {
                let link = &mut self.links[from * self.hosts + to];
                let cut = from != to && cut(from, to);
                if link.cut && !cut {
                    opened.push((from, to));
                }
                link.cut = cut;
            }
        }
        opened
    }

    /// Breaks the link in both directions. Messages on the way are lost.
    pub fn reset(&mut self, a: HostIndex, b: HostIndex) {
        for (from, to) in [(a, b), (b, a)] {
            let link = self.link(from, to);
            link.generation += 1;
            link.latest = 0;
        }
    }

    /// Moves a server far away from all other servers. `None` removes the additional delay.
    pub fn move_away(&mut self, host: Option<HostIndex>) {
        self.far = host;
    }

    pub fn is_open(&mut self, from: HostIndex, to: HostIndex) -> bool {
        !self.link(from, to).cut
    }

    /// Whether all servers can reach each other.
    pub fn is_whole(&self) -> bool {
        self.links.iter().all(|link| !link.cut)
    }

    /// Ends all network faults. Returns the links that were opened.
    pub fn heal(&mut self) -> Vec<(HostIndex, HostIndex)> {
        self.options = self.options.without_faults();
        for link in &mut self.links {
            // A long delay of the fault phase must not hold back new messages.
            link.latest = 0;
        }
        self.cut(|_, _| false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::options::Options;

    fn quiet() -> NetworkOptions {
        Options::swarm(&mut Prng::new(1)).network.without_faults()
    }

    #[test]
    fn a_link_without_faults_delivers_everything_in_order() {
        let mut network = Network::new(3, quiet(), Prng::new(1));
        let mut last = 0;
        for now in 0..1_000 {
            let sent = network.send(now, 0, 1, &Bytes::from_static(b"x"));
            assert_eq!(sent.len(), 1);
            assert!(sent[0].0 >= last);
            last = sent[0].0;
        }
    }

    #[test]
    fn messages_on_a_link_that_breaks_are_lost() {
        let mut network = Network::new(3, quiet(), Prng::new(1));
        let flight = network.send(0, 0, 1, &Bytes::from_static(b"x")).remove(0).1;
        assert!(network.arrives(&flight));
        network.cut(|from, _| from == 0);
        assert!(!network.arrives(&flight));
        assert!(network.send(0, 0, 1, &Bytes::new()).is_empty());
        assert!(network.is_open(1, 0), "a cut may be one-directional");
        assert_eq!(network.heal(), [(0, 1), (0, 2)]);
        assert!(network.arrives(&flight), "a message that is due after the cut arrives");
        network.reset(1, 0);
        assert!(!network.arrives(&flight));
    }

    #[test]
    fn faulty_links_lose_duplicate_corrupt_and_reorder() {
        let wild = NetworkOptions {
            loss: 0.2,
            duplication: 0.2,
            corruption: 0.2,
            reorder: 0.5,
            tail: 0.2,
            ..quiet()
        };
        let mut network = Network::new(2, wild, Prng::new(3));
        let sent: Vec<_> =
            (0..1_000).map(|now| network.send(now, 0, 1, &Bytes::from_static(b"abc"))).collect();
        assert!(sent.iter().any(Vec::is_empty));
        assert!(sent.iter().any(|s| s.len() == 2));
        let flights: Vec<_> = sent.iter().flatten().collect();
        assert!(flights.iter().any(|f| f.1.bytes != "abc"));
        assert!(flights.windows(2).any(|w| w[0].0 > w[1].0), "no message was reordered");
    }
}
