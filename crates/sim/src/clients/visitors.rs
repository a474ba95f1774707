//! Simulates a Redis client without a session, to check the server's frontend: blocking reads, subscriptions,
//! `WATCH`, client-side caching and idempotent stream writes.
//!
//! The client waits for list elements, receives messages, runs transactions that watch a key, caches a value
//! until the server invalidates it, or retries a stream entry until it gets a reply.

use std::collections::VecDeque;

use bytes::BytesMut;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits};

use super::messages::Messages;
use super::transactions::SUMS;
use crate::checks::events::EVENTS;
use crate::checks::jobs::LISTS;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::{Micros, SECOND};
use crate::world::subscribers::NEWS;
use crate::world::{ClientIndex, Phase, World};

/// How long the client waits for a reply; longer than a server keeps a request open, and than a blocking read
/// waits.
const PATIENCE: Micros = 14 * SECOND;
/// The duration of this client's `CLIENT PAUSE … WRITE`, in milliseconds.
const PAUSE_MS: &str = "50";
/// The longest timeout of a blocking read, in milliseconds.
const WAIT_MS_MAX: u64 = 2_000;

/// A Redis client without a session.
#[derive(Debug)]
pub struct Visitor {
    client: ClientIndex,
    prng: Prng,
    connection: Option<u64>,
    decoder: ReplyDecoder,
    input: BytesMut,
    /// Commands without an answer, and when each was sent.
    asked: VecDeque<(Question, Micros)>,
    jobs: u64,
    /// How many stream entries the client has sent.
    events: u64,
    /// The last stream entry got no reply, so the client retries it.
    sends_again: bool,
    messages: Messages,
    /// The cached value. `None` if this client does not cache, and `Some(None)` while its cache is empty.
    cache: Option<Option<i64>>,
    /// The last number to which the client set its own key.
    own: i64,
}

#[derive(Debug)]
enum Question {
    /// The answer needs no check and no further request.
    Other,
    /// Adds these elements.
    Push(Vec<String>),
    /// Waits for an element.
    Take,
    /// Adds this entry.
    Send(String),
    /// The watched counter.
    Watched,
    Subscribe,
    /// Reads a counter, to cache it.
    Keep,
    /// Sets the client's own key to this number.
    Set(i64),
    /// Reads the client's own key.
    Own,
    /// Any reply. The counter had at least this value when the command was sent, so the invalidation of an
    /// older cached value must arrive first.
    Refresh(i64),
}

pub(super) fn number(text: &[u8]) -> i64 {
    String::from_utf8_lossy(text).parse().unwrap_or(-1)
}

impl Visitor {
    pub fn new(client: ClientIndex, prng: Prng) -> Self {
        Self {
            client,
            prng,
            connection: None,
            decoder: ReplyDecoder::new(ReplyLimits::default()),
            input: BytesMut::new(),
            asked: VecDeque::new(),
            jobs: 0,
            events: 0,
            sends_again: false,
            messages: Messages::None,
            cache: None,
            own: 0,
        }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        if let (Some(connection), Some((_, at))) = (self.connection, self.asked.front()) {
            if world.now() > at + PATIENCE {
                world.hang_up(connection);
                self.forget();
            }
            return;
        }
        if world.phase == Phase::Draining {
            return;
        }
        let leaves = self.prng.chance(0.03);
        match self.connection {
            Some(connection) if leaves => {
                world.hang_up(connection);
                self.forget();
            }
            // A subscriber only listens.
            Some(_) if self.messages != Messages::None => {}
            Some(_) if self.cache.is_some() => self.use_cache(world),
            Some(_) => self.begin(world),
            None => {
                world.connect(&mut self.connection, self.client, &mut self.prng);
                match self.prng.below(10) {
                    0..3 => self.say(world, Question::Subscribe, &["subscribe", NEWS]),
                    way @ 3..5 => {
                        self.cache = Some(None);
                        let words = ["client", "tracking", "on", "bcast"];
                        self.say(world, Question::Other, if way == 3 { &words } else { &words[..3] });
                        self.use_cache(world);
                    }
                    _ => self.begin(world),
                }
            }
        }
    }

    fn use_cache(&mut self, world: &mut World) {
        let counter = SUMS[1].0;
        let reads = self.prng.chance(0.5);
        if reads {
            self.say(world, Question::Keep, &["get", counter]);
        }
        if !reads || self.prng.chance(0.5) {
            let state = world.effects().map(|effects| effects.machine().keyspace());
            let value = state.and_then(|state| state.get(0, counter.as_bytes()));
            let least = value.map_or(0, |value| number(&value.to_bytes()));
            self.say(world, Question::Refresh(least), &["exists", LISTS[0]]);
        }
    }

    fn begin(&mut self, world: &mut World) {
        match self.prng.below(8) {
            7 => {
                self.events += u64::from(!std::mem::replace(&mut self.sends_again, true));
                let (producer, number) = (self.client.to_string(), self.events.to_string());
                let event = format!("{producer}.{number}");
                let words = ["xadd", EVENTS, "idmp", &producer, &number, "*", "event", &event];
                self.say(world, Question::Send(event.clone()), &words);
            }
            3 if self.prng.chance(0.3) => {
                let (key, value) = (format!("own.{}", self.connection.unwrap_or_default()), world.now());
                self.say(world, Question::Other, &["client", "pause", PAUSE_MS, "write"]);
                let text = value.to_string();
                let script = ["eval", "return redis.call('set', KEYS[1], ARGV[1])", "1", &key, &text];
                let words = if self.prng.chance(0.5) { &script[..] } else { &["set", &key, &text] };
                self.say(world, Question::Set(value as i64), words);
                self.say(world, Question::Own, &["get", &key]);
            }
            0 | 1 => {
                let count = self.prng.between(1, 3);
                let jobs: Vec<String> =
                    (1..=count).map(|job| format!("{}.{}", self.client, self.jobs + job)).collect();
                self.jobs += count;
                let list = LISTS[self.prng.index(LISTS.len())];
                let words: Vec<&str> =
                    ["rpush", list].into_iter().chain(jobs.iter().map(String::as_str)).collect();
                self.say(world, Question::Push(jobs.clone()), &words);
            }
            2 => {
                self.say(world, Question::Other, &["watch", SUMS[1].0]);
                self.say(world, Question::Watched, &["get", SUMS[1].0]);
            }
            _ => {
                let wait_ms = self.prng.between(1, WAIT_MS_MAX);
                let seconds = format!("{}.{:03}", wait_ms / 1_000, wait_ms % 1_000);
                world.jobs.in_lists.asked();
                self.say(world, Question::Take, &["blpop", LISTS[0], LISTS[1], &seconds]);
            }
        }
    }

    fn say(&mut self, world: &mut World, question: Question, words: &[&str]) {
        let Some(connection) = self.connection else { return };
        self.asked.push_back((question, world.now()));
        world.say(self.client, connection, words);
    }

    pub(crate) fn reads(
        &mut self,
        world: &mut World,
        connection: u64,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        if self.connection != Some(connection) {
            return Ok(());
        }
        self.input.extend_from_slice(bytes);
        loop {
            match self.decoder.decode(&mut self.input) {
                Ok(Some(frame)) => self.received(world, &frame)?,
                Ok(None) => return Ok(()),
                Err(error) => return violation("protocol", format!("c{}: {error}", self.client)),
            }
        }
    }

    fn received(&mut self, world: &mut World, frame: &Frame) -> Result<(), Violation> {
        world.line(format_args!("c{} reads {frame:?}", self.client));
        if let (Frame::Array(parts), true) = (frame, self.messages != Messages::None) {
            return self.messages.heard(world, self.client, &parts[2]);
        }
        if let Frame::Push(_) = frame {
            self.cache = Some(None);
            return Ok(());
        }
        let Some((question, _)) = self.asked.pop_front() else {
            return violation("answers in order", format!("c{} has not asked for {frame:?}", self.client));
        };
        match (question, frame) {
            (Question::Push(jobs), Frame::Integer(_)) => {
                jobs.into_iter().for_each(|job| world.jobs.in_lists.pushed(job.into()));
            }
            (Question::Send(event), Frame::Bulk(id)) => {
                self.sends_again = false;
                world.events.added(event, String::from_utf8_lossy(id).into_owned());
            }
            (Question::Take, Frame::Null) => world.jobs.in_lists.has_nothing(),
            (Question::Take, Frame::Array(parts)) => {
                let job = parts.get(1).and_then(Frame::as_text).cloned().unwrap_or_default();
                world.jobs.in_lists.took(self.client, &job)?;
            }
            (Question::Watched, Frame::Null | Frame::Bulk(_)) => {
                let next = (frame.as_text().map_or(0, |text| number(text)) + 1).to_string();
                let (common, own) = SUMS[1];
                self.say(world, Question::Other, &["multi"]);
                self.say(world, Question::Other, &["set", common, &next]);
                self.say(world, Question::Other, &["incr", &format!("{own}{}", self.client)]);
                self.say(world, Question::Other, &["exec"]);
            }
            (Question::Subscribe, Frame::Array(_)) => {
                self.messages = Messages::from_now(world);
            }
            (Question::Keep, Frame::Null | Frame::Bulk(_)) => {
                self.cache = Some(Some(frame.as_text().map_or(0, |text| number(text))));
            }
            (Question::Set(value), Frame::Simple(_)) => self.own = value,
            (Question::Own, Frame::Bulk(value)) if number(value) < self.own => {
                let details = format!("c{} reads {value:?} after it has set {}", self.client, self.own);
                return violation("own writes", details);
            }
            (Question::Refresh(least), Frame::Integer(_)) => {
                if let Some(Some(kept)) = self.cache.filter(|kept| kept.is_some_and(|kept| kept < least)) {
                    let details =
                        format!("c{} keeps {kept} and was not told that it is {least} or more", self.client);
                    return violation("client-side caching", details);
                }
            }
            // The reply is an error, or there is nothing to check.
            _ => {}
        }
        Ok(())
    }

    /// Handles a refused connection. No command has reached the server, so no `BLPOP` has taken a list
    /// element.
    pub(crate) fn refused(&mut self, world: &mut World, connection: u64) {
        if self.connection == Some(connection) {
            let takes = self.asked.iter().filter(|(question, _)| matches!(question, Question::Take));
            takes.for_each(|_| world.jobs.in_lists.has_nothing());
            self.forget();
        }
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        if self.connection == Some(connection) {
            self.forget();
        }
    }

    pub(crate) fn forget(&mut self) {
        self.connection = None;
        self.asked.clear();
        self.messages = Messages::None;
        self.cache = None;
        self.own = 0;
        self.input.clear();
        self.decoder = ReplyDecoder::new(ReplyLimits::default());
    }
}
