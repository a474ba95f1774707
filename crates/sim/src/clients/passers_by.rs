//! Simulates short connections through a proxy, one after the other, which share their sessions. Each
//! connection increments the same counter: also while it has a subscription, and in a session of its own.
//! Some leave before their last reply. No other client writes that counter, so each acknowledged increment
//! must show in the next reply.
//!
//! The servers refuse some retries of these increments, as if a permission had been revoked.

use std::collections::VecDeque;

use quorate_client::relay::Answer;
use quorate_resp::Frame;

use super::relayed::{Counter, has_not_run};
use super::relayed_connection::RelayedConnection;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::{ClientIndex, Phase, World};

/// The beginning of the name of each counter.
pub(crate) const COUNTERS: &str = "passed.";
/// A channel without messages.
const CHANNEL: &str = "quiet";

/// The commands of one connection.
const VISITS: [&[Step]; 5] = [
    &[Step::Increment],
    &[Step::Hello, Step::Increment, Step::Subscribe, Step::Increment],
    &[Step::Hello, Step::Subscribe, Step::Increment, Step::Unsubscribe, Step::Increment, Step::Increment],
    &[Step::Push, Step::Pop],
    &[Step::OpenSession, Step::Increment, Step::IncrementOnce, Step::Increment, Step::IncrementOnce],
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Hello,
    Increment,
    Subscribe,
    Unsubscribe,
    /// Adds an element to a list that only this connection uses.
    Push,
    /// Takes that element with a timeout, which each retry shortens.
    Pop,
    OpenSession,
    /// An increment in the connection's own session. It is sent together with the step before it.
    IncrementOnce,
}

/// A series of short connections.
#[derive(Debug)]
pub struct PassersBy {
    client: ClientIndex,
    prng: Prng,
    connection: RelayedConnection,
    visits: u64,
    /// The commands that this connection has not sent yet.
    steps: VecDeque<Step>,
    /// The commands that have no answer yet.
    awaited: VecDeque<Step>,
    /// The session that this connection has opened for `ONCE`.
    session: String,
    counter: Counter,
}

impl PassersBy {
    pub fn new(client: ClientIndex, mut prng: Prng) -> Self {
        Self {
            client,
            connection: RelayedConnection::new(client, prng.fork()),
            prng,
            visits: 0,
            steps: VecDeque::new(),
            awaited: VecDeque::new(),
            session: String::new(),
            counter: Counter::default(),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.awaited.is_empty()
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
            self.awaited.extend(self.steps.pop_front());
            self.awaited.extend(self.steps.pop_front_if(|step| *step == Step::IncrementOnce));
            let commands: Vec<String> = self.awaited.iter().map(|step| self.command(*step)).collect();
            let commands: Vec<Vec<&str>> = commands.iter().map(|it| it.split(' ').collect()).collect();
            self.connection.say_together(world, &commands);
        }
    }

    fn command(&self, step: Step) -> String {
        let Self { client, visits, session, .. } = self;
        match step {
            Step::Hello => "hello 3".to_owned(),
            Step::Increment => format!("incr {COUNTERS}{client}"),
            Step::Subscribe => format!("subscribe {CHANNEL}"),
            Step::Unsubscribe => format!("unsubscribe {CHANNEL}"),
            Step::Push => format!("rpush parcel.{client}.{visits} x"),
            Step::Pop => format!("blpop parcel.{client}.{visits} 60"),
            Step::OpenSession => "session open ttl 600000".to_owned(),
            Step::IncrementOnce => {
                // Each step of a visit has another number.
                let number = 10 - self.steps.len();
                format!("once {session} {number} 0 incr {COUNTERS}{client}")
            }
        }
    }

    fn begin_visit(&mut self, world: &mut World) {
        let increments =
            self.awaited.drain(..).filter(|it| matches!(it, Step::Increment | Step::IncrementOnce));
        self.counter.unsure += increments.count() as i64;
        self.connection.begin_next_client(world);
        self.visits += 1;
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
        let Some(step) = self.awaited.pop_front() else { return Ok(()) };
        let before = self.counter;
        let is_in_doubt = match answer {
            Answer::Reply(Frame::Error(error)) => error.starts_with(b"SESSIONEXPIRED"),
            Answer::Refused(error) => error.starts_with(b"INDOUBT"),
            Answer::Unknown | Answer::Unsent => true,
            Answer::Reply(_) | Answer::Status(_) | Answer::Forget => false,
        };
        let is_refused = matches!(answer, Answer::Reply(Frame::Error(error)) if has_not_run(error) || error.starts_with(b"NOPERM"));
        let is_right = match (step, answer) {
            _ if is_in_doubt || is_refused => {
                self.counter.unsure +=
                    i64::from(is_in_doubt && matches!(step, Step::Increment | Step::IncrementOnce));
                // The later steps may depend on this step.
                self.steps.clear();
                true
            }
            (Step::Increment | Step::IncrementOnce, Answer::Reply(Frame::Integer(value))) => {
                self.counter.is_next(*value, 1)
            }
            (Step::OpenSession, Answer::Reply(Frame::Bulk(session))) => {
                self.session = String::from_utf8_lossy(session).into_owned();
                true
            }
            (Step::Pop, Answer::Reply(Frame::Array(_)))
            | (Step::Push, Answer::Reply(Frame::Integer(1)))
            | (Step::Hello | Step::Subscribe | Step::Unsubscribe, _) => true,
            _ => false,
        };
        if is_right {
            return Ok(());
        }
        violation(
            "relay",
            format!("c{} got {answer:?} for {step:?}, with the counter {before:?}", self.client),
        )
    }
}
