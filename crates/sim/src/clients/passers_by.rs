//! Simulates short connections through a proxy, one after the other, which share their sessions. Each
//! connection increments the same counter, also while it has a subscription, and some leave before their last
//! reply. No other client writes that counter, so each acknowledged increment must show in the next reply.

use std::collections::VecDeque;

use quorate_client::relay::{Answer, Relay};
use quorate_resp::Frame;

use super::relayed::{Counter, has_not_run};
use super::relayed_connection::RelayedConnection;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::{ClientIndex, Phase, World};

/// A channel without messages.
const CHANNEL: &str = "quiet";

/// The commands of one connection.
const VISITS: [&[Step]; 3] = [
    &[Step::Increment],
    &[Step::Increment, Step::Subscribe, Step::Increment],
    &[Step::Increment, Step::Subscribe, Step::Increment, Step::Unsubscribe, Step::Increment, Step::Increment],
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Increment,
    Subscribe,
    Unsubscribe,
}

/// A series of short connections.
#[derive(Debug)]
pub struct PassersBy {
    client: ClientIndex,
    prng: Prng,
    connection: RelayedConnection,
    /// The commands that this connection has not sent yet.
    steps: VecDeque<Step>,
    /// The command that has no answer yet.
    awaited: Option<Step>,
    counter: Counter,
}

impl PassersBy {
    pub fn new(client: ClientIndex, mut prng: Prng) -> Self {
        Self {
            client,
            connection: RelayedConnection::new(client, prng.fork()),
            prng,
            steps: VecDeque::new(),
            awaited: None,
            counter: Counter::default(),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.awaited.is_none()
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        // The relay answers none of these commands without a server, so only `reads` gets answers.
        self.connection.tend(world, !self.is_idle());
        let is_done = self.is_idle() && self.steps.is_empty();
        if is_done || self.connection.relay().is_over() || self.prng.chance(0.02) {
            self.begin_visit(world);
        }
        if self.is_idle() && world.phase != Phase::Draining {
            self.awaited = self.steps.pop_front();
            let key = format!("passed.{}", self.client);
            let words = match self.awaited.expect("a visit has steps") {
                Step::Increment => ["incr", &key],
                Step::Subscribe => ["subscribe", CHANNEL],
                Step::Unsubscribe => ["unsubscribe", CHANNEL],
            };
            self.connection.say(world, &words);
        }
    }

    fn begin_visit(&mut self, world: &mut World) {
        if self.awaited.take() == Some(Step::Increment) {
            self.counter.unsure += 1;
        }
        self.connection.begin_next_client(world);
        self.steps = VISITS[self.prng.index(VISITS.len())].iter().copied().collect();
    }

    pub(crate) fn reads(
        &mut self,
        world: &mut World,
        connection: u64,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        let answers = self.connection.reads(world, connection, bytes)?;
        answers.iter().try_for_each(|answer| self.check(answer))
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        self.connection.lost(connection);
    }

    fn check(&mut self, answer: &Answer<Frame>) -> Result<(), Violation> {
        if self.awaited.take() != Some(Step::Increment) {
            return Ok(());
        }
        let before = self.counter;
        let is_right = match answer {
            Answer::Reply(Frame::Integer(value)) => self.counter.is_next(*value, 1),
            Answer::Reply(Frame::Error(error)) if has_not_run(error) => true,
            // The relay retries no command of a subscriber, so a subscriber gets temporary errors.
            Answer::Reply(Frame::Error(error)) => {
                self.counter.unsure += 1;
                Relay::is_temporary(error) || error.starts_with(b"SESSIONEXPIRED")
            }
            Answer::Unknown | Answer::Unsent => {
                self.counter.unsure += 1;
                true
            }
            Answer::Reply(_) | Answer::Status(_) | Answer::Refused(_) | Answer::Forget => false,
        };
        if is_right {
            return Ok(());
        }
        violation("relay", format!("c{} has incremented {before:?}, and got {answer:?}", self.client))
    }
}
