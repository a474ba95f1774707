//! Multiplexes the commands of several callers over one [`Relay`]. Each caller adds a batch of commands, and
//! gets all answers to the batch together, even if connections end in between. This module uses no clock and
//! no sockets.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::Frame;

use crate::relay::{Answer, Leave, Output, Relay, ReleasedSession, take_number};

/// How long a server may take to answer. A server answers within 4 seconds, if only with an error.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Commands that configure the connection, which other callers share.
const PREPARING: [&[u8]; 4] = [b"auth", b"client", b"hello", b"select"];
/// Commands that get more than one reply.
const LISTENING: [&[u8]; 4] = [b"subscribe", b"psubscribe", b"ssubscribe", b"monitor"];

/// Why commands cannot be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unsendable {
    /// The bytes are not commands of the Redis protocol.
    #[error("these bytes are not commands of the Redis protocol")]
    Malformed,
    /// The batch contains only a part of a transaction. If the connection ended, the rest of the transaction
    /// would run without this part.
    #[error("send a transaction as one pipeline, from MULTI to EXEC")]
    PartOfTransaction,
    /// A transaction contains a command such as `SELECT`. After a lost connection, it would be unknown
    /// whether that command has taken effect.
    #[error("AUTH, CLIENT, HELLO and SELECT concern the connection, so they cannot be part of a transaction")]
    PreparesInTransaction,
    /// A command subscribes or monitors, so it would get more than one answer.
    #[error("SUBSCRIBE and MONITOR need a connection of their own: use a subscription")]
    Listens,
}

/// The result of handling a reply.
#[derive(Debug, Clone, PartialEq)]
pub enum Received {
    /// No batch is complete yet.
    Nothing,
    /// All commands of a batch have their answers.
    Answers {
        /// The number of the batch.
        batch: u64,
        /// One answer for each command.
        answers: Vec<Frame>,
    },
    /// This server cannot answer. The caller ends the connection, and continues on another server.
    Unavailable(Bytes),
    /// The cluster refuses the session, with this error. Nothing was sent.
    Refused(Bytes),
}

/// Commands of one caller.
#[derive(Debug)]
struct Batch {
    id: u64,
    commands: usize,
    answers: Vec<Frame>,
}

/// The batches of several callers on one relay.
#[derive(Debug, Default)]
pub struct Conversation {
    relay: Relay,
    batches: VecDeque<Batch>,
    last_batch: u64,
    /// Commands that were added, but not yet given to the relay.
    added: Vec<Bytes>,
}

impl Conversation {
    /// Adds commands, and returns the number of their batch. The next [`Self::send`] sends the commands.
    ///
    /// # Errors
    /// If the commands could not be retried unchanged.
    #[allow(clippy::needless_pass_by_value, reason = "programs call it so")]
    pub fn add(&mut self, bytes: Bytes) -> Result<u64, Unsendable> {
        let commands = split(&bytes)?;
        self.last_batch += 1;
        let batch = Batch { id: self.last_batch, commands: commands.len(), answers: Vec::new() };
        self.batches.push_back(batch);
        self.added.extend(commands);
        Ok(self.last_batch)
    }

    /// Whether every command has its answer.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.batches.is_empty()
    }

    /// Begins on a new connection.
    pub fn connected(&mut self, out: &mut BytesMut) {
        self.with_relay(out, |relay, output| relay.connected(&[], output));
        self.send(out);
    }

    /// Reports that the connection has ended.
    pub fn disconnected(&mut self) {
        self.with_relay(&mut BytesMut::new(), |relay, output| relay.lost(false, output));
    }

    /// Reports that the connection has ended because its server has crashed. `is_soon` means that the
    /// connection had just begun, as in [`Relay::crashed`].
    pub fn crashed(&mut self, is_soon: bool) {
        self.with_relay(&mut BytesMut::new(), |relay, output| relay.crashed(is_soon, output));
    }

    /// Gives up all unanswered commands. Returns the number of each batch, and whether the batch was sent. A
    /// batch that was sent may have run, or may still run.
    pub fn give_up(&mut self) -> Vec<(u64, bool)> {
        let mut output = Output::<Frame>::default();
        self.relay.give_up(&mut output);
        self.added.clear();
        let mut answers = output.client.into_iter();
        let batches = self.batches.drain(..).map(|batch| {
            let missing = batch.commands - batch.answers.len();
            let was_sent = answers.by_ref().take(missing).any(|answer| answer == Answer::Unknown);
            (batch.id, was_sent || !batch.answers.is_empty())
        });
        batches.collect()
    }

    /// Gives the added commands to the relay, and appends the bytes for the server to `out`.
    pub fn send(&mut self, out: &mut BytesMut) {
        let added = std::mem::take(&mut self.added);
        if !added.is_empty() {
            self.with_relay(out, |relay, output| relay.pipeline(added, output));
        }
    }

    /// How long the next reply may take, unless its command blocks. `None` if no reply is expected.
    #[must_use]
    pub fn patience(&self) -> Option<Duration> {
        self.relay.is_waiting().then_some(ANSWER_TIMEOUT)
    }

    /// Whether this error is temporary: a retry can succeed, on another server or later.
    #[must_use]
    pub fn is_temporary(error: &[u8]) -> bool {
        Relay::is_temporary(error)
    }

    /// Handles a reply. Appends to `out` the bytes that must be sent next.
    pub fn received(&mut self, answer: Frame, out: &mut BytesMut) -> Received {
        let result = self.with_relay(out, |relay, output| relay.received(answer, output));
        match result {
            Err(Leave(reason)) => Received::Unavailable(reason),
            Ok(()) => self.next_answers().unwrap_or(Received::Nothing),
        }
    }

    /// Whether the oldest unanswered command is a blocking command.
    pub(crate) fn is_blocked(&self) -> bool {
        self.relay.is_blocked()
    }

    /// The connection was idle for a while, so the server must confirm the session before the next command is
    /// sent.
    pub(crate) fn was_idle(&mut self) {
        self.relay.was_idle();
    }

    /// Tells the relay the time of a monotonic clock, so that a session is replaced before it can expire.
    pub(crate) fn set_time(&mut self, now_ms: u64) {
        self.relay.set_time(now_ms);
    }

    /// Makes sessions live long enough for a caller that retries for this many milliseconds.
    pub(crate) fn retry_for(&mut self, retry_ms: u64) {
        self.relay.retry_for(retry_ms);
    }

    /// Ends the session, because no caller is left, see [`Relay::close_session`].
    pub(crate) fn close_session(&mut self, out: &mut BytesMut) {
        self.with_relay(out, Relay::close_session);
    }

    /// Takes a session that must be closed on another connection.
    pub(crate) fn take_released_session(&mut self) -> Option<ReleasedSession> {
        self.relay.take_released_session()
    }

    /// Whether the relay uses a connection. `RESET` ends the connection.
    pub(crate) fn is_connected(&self) -> bool {
        self.relay.is_connected()
    }

    /// The answers of the oldest batch, if that batch is complete.
    pub(crate) fn next_answers(&mut self) -> Option<Received> {
        let batch = self.batches.pop_front_if(|batch| batch.answers.len() == batch.commands)?;
        Some(Received::Answers { batch: batch.id, answers: batch.answers })
    }

    /// Calls the relay, and distributes its answers to the batches.
    fn with_relay<T>(
        &mut self,
        out: &mut BytesMut,
        act: impl FnOnce(&mut Relay, &mut Output<Frame>) -> T,
    ) -> T {
        let mut output = Output { server: std::mem::take(out), client: Vec::new() };
        let result = act(&mut self.relay, &mut output);
        *out = output.server;
        for answer in output.client {
            let frame = match answer {
                Answer::Reply(Frame::Push(_)) | Answer::Forget | Answer::Unknown | Answer::Unsent => continue,
                Answer::Reply(frame) => frame,
                Answer::Status(text) => Frame::simple(text),
                Answer::Refused(text) => Frame::Error(text),
            };
            let batch = self.batches.iter_mut().find(|batch| batch.answers.len() < batch.commands);
            if let Some(batch) = batch {
                batch.answers.push(frame);
            }
        }
        result
    }
}

/// Splits a batch into commands. Refuses a batch that could not be retried unchanged.
fn split(bytes: &Bytes) -> Result<Vec<Bytes>, Unsendable> {
    let (mut rest, mut is_collecting, mut commands) = (&bytes[..], false, Vec::new());
    while !rest.is_empty() {
        let start = bytes.len() - rest.len();
        let name = take_command(&mut rest).ok_or(Unsendable::Malformed)?.to_ascii_lowercase();
        commands.push(bytes.slice(start..bytes.len() - rest.len()));
        match &*name {
            b"multi" => is_collecting = true,
            b"exec" | b"discard" if !is_collecting => return Err(Unsendable::PartOfTransaction),
            b"exec" | b"discard" => is_collecting = false,
            name if LISTENING.contains(&name) => return Err(Unsendable::Listens),
            name if PREPARING.contains(&name) && is_collecting => {
                return Err(Unsendable::PreparesInTransaction);
            }
            _ => {}
        }
    }
    if is_collecting { Err(Unsendable::PartOfTransaction) } else { Ok(commands) }
}

/// Removes a command from the beginning of the bytes, and returns its name.
fn take_command<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let count = take_number(rest, b'*')?;
    let mut name = None;
    for _ in 0..count {
        let length = take_number(rest, b'$')?;
        let (text, after) = rest.split_at_checked(length)?;
        *rest = after.strip_prefix(b"\r\n")?;
        name.get_or_insert(text);
    }
    name
}

#[cfg(test)]
mod tests {
    use quorate_resp::encode_command;

    use super::*;

    fn commands(lines: &[&str]) -> Bytes {
        let mut out = BytesMut::new();
        for line in lines {
            encode_command(&mut out, &line.split(' ').collect::<Vec<_>>());
        }
        out.freeze()
    }

    /// A conversation that has sent these batches, and their numbers.
    fn begin(batches: &[&[&str]]) -> (Conversation, Vec<u64>) {
        let (mut conversation, mut out) = (Conversation::default(), BytesMut::new());
        let batches = batches.iter().map(|lines| conversation.add(commands(lines)).unwrap()).collect();
        conversation.connected(&mut out);
        conversation.send(&mut out);
        assert_eq!(conversation.received(Frame::bulk("s"), &mut out), Received::Nothing);
        while !conversation.relay.has_sent_all() {
            assert_eq!(conversation.received(Frame::simple("OK"), &mut out), Received::Nothing);
        }
        (conversation, batches)
    }

    #[test]
    fn each_caller_gets_the_answers_to_its_commands() {
        let (mut conversation, batches) = begin(&[&["INCR a", "GET a"], &["INCR b"]]);
        let mut out = BytesMut::new();
        assert_eq!(conversation.received(Frame::Integer(1), &mut out), Received::Nothing);
        // The first answer is kept when the rest is sent again.
        conversation.disconnected();
        conversation.connected(&mut out);
        assert_eq!(out, commands(&["SESSION USE s 2 3 STORED"]));
        conversation.received(Frame::simple("OK"), &mut out);
        let answers = vec![Frame::Integer(1), Frame::bulk("1")];
        let received = conversation.received(Frame::bulk("1"), &mut out);
        assert_eq!(received, Received::Answers { batch: batches[0], answers });
        let received = conversation.received(Frame::Integer(7), &mut out);
        assert_eq!(received, Received::Answers { batch: batches[1], answers: vec![Frame::Integer(7)] });
        assert!(conversation.is_idle() && conversation.patience().is_none());
    }

    #[test]
    fn only_commands_that_were_never_sent_are_known_not_to_have_run() {
        let (mut conversation, batches) = begin(&[&["INCR a"]]);
        conversation.disconnected();
        let waiting = conversation.add(commands(&["INCR a"])).unwrap();
        assert_eq!(conversation.give_up(), [(batches[0], true), (waiting, false)]);
        assert!(conversation.is_idle());
    }

    #[test]
    fn what_cannot_be_repeated_is_refused() {
        let mut conversation = Conversation::default();
        for (lines, error) in [
            (&["MULTI"][..], Unsendable::PartOfTransaction),
            (&["EXEC"], Unsendable::PartOfTransaction),
            (&["SUBSCRIBE a"], Unsendable::Listens),
            (&["MULTI", "SELECT 1", "EXEC"], Unsendable::PreparesInTransaction),
        ] {
            assert_eq!(conversation.add(commands(lines)), Err(error));
        }
        for malformed in
            ["PING\r\n", "*1\r\n$4\r\nPI", "*-1\r\n", "*1\r\n$99999999999999999999\r\n", "*0\r\n"]
        {
            assert_eq!(conversation.add(Bytes::from(malformed)), Err(Unsendable::Malformed), "{malformed:?}");
        }
        assert!(conversation.is_idle());
    }
}
