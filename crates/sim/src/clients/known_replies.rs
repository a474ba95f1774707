//! Simulates applications whose replies are known in advance, and whose relay must retry all the time.
//!
//! An application sends one case after the other, each on keys of its own, and in pipelines of random
//! lengths. It often loses the replies on purpose. The relay's retries must give the replies that a single
//! Redis server gives without any failure.

mod cases;

use quorate_client::relay::Answer;
use quorate_resp::Frame;

use self::cases::{CASES, Case, Extra};
use super::relayed_connection::RelayedConnection;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::{ClientIndex, Phase, World};

/// The beginnings of the errors that a failure explains. The later replies of a case are unknown then.
const EXCUSES: [&str; 6] =
    ["OOM", "EXECABORT", "SESSIONEXPIRED", "INDOUBT", "CHANGESLOST", "ERR not executed: two servers"];
/// A server's error for a retried read that would see a later write.
const READ_LOST: &str = "ERR the reply to this read was lost";

/// An application that sends the cases of `known_replies/cases.rs`.
#[derive(Debug)]
pub struct KnownReplies {
    client: ClientIndex,
    prng: Prng,
    line: RelayedConnection,
    library: Library,
    /// The connection of another application, for [`Extra::Intruder`].
    intruder: RelayedConnection,
    /// The number of cases that have begun.
    cases: u64,
    current: Option<Current>,
    /// The replies on `line` are lost, until the connection ends.
    is_deaf: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Library {
    Plain,
    /// The application has switched on client-side caching.
    Caching,
    /// Like a client that uses `SESSION USE` without `STORED`, the relay sends writes behind reads that are
    /// not stored.
    Released,
}

/// The case in progress.
#[derive(Debug)]
struct Current {
    case: &'static Case,
    key: String,
    /// The commands, each with the pattern of its reply.
    steps: Vec<(String, String)>,
    sent: usize,
    /// The replies so far. `None` stands for a failure that is excused.
    replies: Vec<Option<String>>,
    /// How many replies had arrived at each invalidation of the key.
    invalidations: Vec<usize>,
    has_intruded: bool,
}

impl KnownReplies {
    pub fn new(client: ClientIndex, mut prng: Prng) -> Self {
        Self {
            client,
            line: RelayedConnection::new(client, prng.fork()),
            library: Library::Plain,
            intruder: RelayedConnection::new(client, prng.fork()),
            prng,
            cases: 0,
            current: None,
            is_deaf: false,
        }
    }

    /// Whether the application has all replies.
    pub(crate) fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        self.intrude(world);
        self.intruder.tend(world, true);
        // The retry waits for the intruder, whose write it must not see.
        if self.is_deaf && !self.intruder.relay().is_idle() && world.phase != Phase::Draining {
            return;
        }
        if std::mem::take(&mut self.is_deaf) {
            let answers = self.line.cut(world);
            self.note(answers);
        }
        let answers = self.line.tend(world, !self.is_idle());
        self.note(answers);
        if self.is_idle() && world.phase != Phase::Draining {
            self.begin_case(world);
        }
        self.send_more(world);
    }

    fn begin_case(&mut self, world: &mut World) {
        let key_of = |case: u64| format!("case.{}.{case}", self.client);
        let (previous, key) = (key_of(self.cases), key_of(self.cases + 1));
        let mut steps = vec![(format!("del {previous} {previous}.b"), "*".to_owned())];
        self.cases += 1;
        // Each connection opens a session, and under a memory limit there is no room for many.
        let is_limited = world.options.faults.flags.memory_bytes_max.is_some();
        if self.cases == 1 || !is_limited && self.prng.chance(0.2) {
            self.line.cut(world);
            self.line = RelayedConnection::new(self.client, self.prng.fork());
            let libraries = [Library::Plain, Library::Plain, Library::Caching, Library::Released];
            self.library = libraries[self.prng.index(libraries.len())];
            self.line.leaves_out_stored = self.library == Library::Released;
            if self.library == Library::Caching {
                steps.push(("client tracking on".to_owned(), "OK".to_owned()));
            }
        }
        let evicts = world.options.faults.flags.evicts;
        let cases: Vec<&Case> = CASES.iter().filter(|case| !(evicts && case.extra == Extra::Ttl)).collect();
        let case = cases[self.prng.index(cases.len())];
        let position = world.effects().map_or(0, |effects| effects.machine().applied().0);
        let fill = |text: &str| text.replace("{key}", &key).replace("{position}", &position.to_string());
        steps.extend(case.steps.iter().map(|(command, reply)| (fill(command), fill(reply))));
        let (replies, invalidations) = (Vec::new(), Vec::new());
        self.current =
            Some(Current { case, key, steps, sent: 0, replies, invalidations, has_intruded: false });
    }

    /// Sends some of the remaining commands, often while earlier ones have no reply.
    fn send_more(&mut self, world: &mut World) {
        let Some(current) = &mut self.current else { return };
        let rest = &current.steps[current.sent..];
        if rest.is_empty() || current.replies.len() < current.sent && self.prng.chance(0.5) {
            return;
        }
        let count = if self.prng.chance(0.5) { rest.len() } else { 1 + self.prng.index(rest.len()) };
        let commands: Vec<Vec<&str>> = rest[..count].iter().map(|(it, _)| it.split(' ').collect()).collect();
        let answers = self.line.say_together(world, &commands);
        current.sent += count;
        self.is_deaf = world.phase != Phase::Draining && self.prng.chance(0.4);
        self.note(answers);
    }

    /// Changes the key as soon as the application has written its second key.
    fn intrude(&mut self, world: &mut World) {
        let Some(current) = self.current.as_mut().filter(|it| it.case.extra == Extra::Intruder) else {
            return;
        };
        let signal = format!("{}.b", current.key);
        let state = world.effects().map(|effects| effects.machine().keyspace());
        if !current.has_intruded && state.is_some_and(|state| state.get(0, signal.as_bytes()).is_some()) {
            current.has_intruded = true;
            self.intruder.say(world, &["set", &current.key, "new", "xx"]);
        }
    }

    pub(crate) fn reads(
        &mut self,
        world: &mut World,
        connection: u64,
        bytes: &[u8],
    ) -> Result<(), Violation> {
        self.intruder.reads(world, connection, bytes)?;
        if !self.is_deaf {
            let answers = self.line.reads(world, connection, bytes)?;
            self.note(answers);
        }
        let Some(ended) = self.current.take_if(|it| it.replies.len() == it.steps.len()) else {
            return Ok(());
        };
        match ended.fault(self.library, world) {
            Some(fault) => {
                violation("known replies", format!("c{}, {}: {fault}", self.client, ended.case.name))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        self.intruder.lost(connection);
        let answers = self.line.lost(connection);
        self.note(answers);
    }

    fn note(&mut self, answers: Vec<Answer<Frame>>) {
        let Some(current) = &mut self.current else { return };
        for answer in answers {
            let reply = match answer {
                Answer::Forget => {
                    current.invalidations.push(current.replies.len());
                    continue;
                }
                Answer::Reply(Frame::Push(parts)) => {
                    if text_of(&parts[1]).split(' ').any(|key| key == current.key || key == "nil") {
                        current.invalidations.push(current.replies.len());
                    }
                    continue;
                }
                Answer::Reply(frame) => Some(text_of(&frame)),
                Answer::Status(text) => Some(text.to_owned()),
                Answer::Refused(error) => Some(text_of(&Frame::Error(error))),
                Answer::Unknown | Answer::Unsent => None,
            };
            let reply = reply.filter(|reply| !EXCUSES.iter().any(|excuse| reply.starts_with(excuse)));
            if reply.is_none() && self.library == Library::Caching {
                // Perhaps `CLIENT TRACKING` has failed.
                self.library = Library::Plain;
            }
            current.replies.push(reply);
        }
    }
}

impl Current {
    /// The first fault in the replies, which are complete.
    fn fault(&self, library: Library, world: &World) -> Option<String> {
        let replies: Vec<&String> = self.replies.iter().map(Option::as_ref).collect::<Option<_>>()?;
        for ((command, pattern), reply) in self.steps.iter().zip(&replies) {
            let is_refused = library == Library::Released && reply.starts_with(READ_LOST);
            if !is_refused && !matches(pattern, reply) {
                return Some(format!("{command} got {reply:?} instead of {pattern:?}"));
            }
        }
        match self.case.extra {
            Extra::Message => {
                let published = world.effects().map_or(&[][..], |effects| effects.published());
                let count = published.iter().filter(|message| message.text == self.key).count();
                (count != 1).then(|| format!("the message was published {count} times"))
            }
            Extra::Invalidation if library == Library::Caching => {
                let read = self.steps.iter().position(|(command, _)| command.starts_with("get"))?;
                let is_in_time = |replies: &usize| (read + 1..self.steps.len()).contains(replies);
                (!self.invalidations.iter().any(is_in_time)).then(|| "no invalidation has come".to_owned())
            }
            Extra::None | Extra::Ttl | Extra::Intruder | Extra::Invalidation => None,
        }
    }
}

/// `|` separates alternatives, and one `*` stands for any text.
fn matches(pattern: &str, reply: &str) -> bool {
    pattern.split('|').any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => reply.starts_with(start) && reply.ends_with(end),
        None => reply == pattern,
    })
}

/// The values in a reply, separated by spaces. The text is the same for RESP2 and RESP3.
fn text_of(frame: &Frame) -> String {
    let joined = |texts: Vec<String>| texts.join(" ");
    match frame {
        Frame::Simple(text)
        | Frame::Error(text)
        | Frame::Bulk(text)
        | Frame::BigNumber(text)
        | Frame::Verbatim { text, .. } => String::from_utf8_lossy(text).into_owned(),
        Frame::Integer(number) => number.to_string(),
        Frame::Double(number) => number.to_string(),
        Frame::Boolean(is_true) => u8::from(*is_true).to_string(),
        Frame::Null => "nil".to_owned(),
        Frame::Array(items) | Frame::Set(items) | Frame::Push(items) => {
            joined(items.iter().map(text_of).collect())
        }
        Frame::Map(pairs) => {
            joined(pairs.iter().flat_map(|(name, value)| [name, value]).map(text_of).collect())
        }
    }
}
