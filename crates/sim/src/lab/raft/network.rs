//! The network of the MIT course. Servers are connected or not. An unreliable network delays and drops
//! messages. *Long reordering* delays most replies by seconds.

use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros};

/// The normal delay of a message.
const WAY: Micros = MS;

/// The longest additional delay of a request on an unreliable network.
const REQUEST_DELAY_MAX: Micros = 26 * MS;

/// The share of requests and replies that an unreliable network drops.
const DROPPED: f64 = 0.1;

/// The share of replies that long reordering delays.
const REORDERED: f64 = 2.0 / 3.0;

/// The least delay of a reordered reply.
const REORDER_DELAY: Micros = 200 * MS;

/// The most that is added to the delay of a reordered reply. As in the course, a random bound up to this
/// value is drawn first, and then the delay below that bound. So most delays are short.
const REORDER_SPREAD_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Dropped,
    /// The message arrives after this time if both servers are still connected.
    Arrives(Micros),
    /// The message arrives after this time in any case.
    ArrivesLate(Micros),
}

#[derive(Debug)]
pub(crate) struct Network {
    prng: Prng,
    connected: Vec<bool>,
    pub(crate) is_unreliable: bool,
    pub(crate) is_reordering: bool,
}

impl Network {
    pub(crate) fn new(servers: usize, prng: Prng) -> Self {
        Self { prng, connected: vec![true; servers], is_unreliable: false, is_reordering: false }
    }

    pub(crate) fn is_connected(&self, server: usize) -> bool {
        self.connected[server]
    }

    pub(crate) fn connect(&mut self, server: usize) {
        self.connected[server] = true;
    }

    pub(crate) fn disconnect(&mut self, server: usize) {
        self.connected[server] = false;
    }

    pub(crate) fn is_open(&self, from: usize, to: usize) -> bool {
        self.connected[from] && self.connected[to]
    }

    pub(crate) fn send(&mut self, from: usize, to: usize, is_request: bool) -> Fate {
        if !self.is_open(from, to) || (self.is_unreliable && self.prng.chance(DROPPED)) {
            return Fate::Dropped;
        }
        if is_request {
            let delay = if self.is_unreliable { self.prng.between(0, REQUEST_DELAY_MAX) } else { 0 };
            return Fate::Arrives(WAY + delay);
        }
        if self.is_reordering && self.prng.chance(REORDERED) {
            let spread = self.prng.between(0, REORDER_SPREAD_MS);
            return Fate::ArrivesLate(REORDER_DELAY + self.prng.between(0, spread) * MS);
        }
        Fate::Arrives(WAY)
    }
}
