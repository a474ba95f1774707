//! The answers to one client, in the order of its commands.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use quorate_keyspace::Reply as Data;
use quorate_replica::command::Reply;
use quorate_resp::{Encoder, Protocol};

use crate::asked::Asked;
use crate::client::OK;
use crate::members_reply;
use crate::message::Message;
use crate::messages::Then;
use crate::page::Part;
use crate::sizes::{SLOT_BYTES, data_bytes, items_bytes, shared_bytes, shared_value_bytes};

/// The answer to a command that is queued between `MULTI` and `EXEC`.
pub(crate) const QUEUED: &[u8] = b"+QUEUED\r\n";
/// Up to this total size, the `QUEUED` answers of a transaction wait for the answer to `EXEC`. Then one write
/// to the socket sends all of them.
const QUEUED_BYTES_MAX: usize = 4 << 10;
/// The most slots (places for answers, see `Outbox`) for which an idle connection keeps memory.
const SLOTS_KEPT_MAX: usize = 1_024;
/// Memory of an answer to `MEMBERS`. Its size is bounded by the number of members.
const MEMBERS_COST_BYTES: usize = 8 << 10;

/// The answers that one client is waiting for.
///
/// Every command gets a slot when it is read. The running number of a slot is its *tag*. Slots are sent from
/// the front, each as soon as it has its answer. So the answers keep the order of the commands, even if they
/// arrive in another order.
#[derive(Debug, Default)]
pub struct Outbox {
    slots: VecDeque<Slot>,
    /// The tag of the first slot.
    first_tag: u64,
    /// The number of slots without an answer.
    waiting: usize,
    /// The number of unanswered slots whose commands go through the log.
    writes: usize,
    /// The bytes of the commands of all slots without an answer.
    waiting_bytes: usize,
    /// Memory of the answers in slots, and of messages.
    held_bytes: usize,
    /// Messages that answer no command, each with the tag of the first answer that must follow the message.
    messages: VecDeque<(u64, Message)>,
    /// No slot with this or a higher tag has an answer.
    answered: u64,
}

/// The answer to one command, or the place for it.
#[derive(Debug)]
struct Slot {
    /// The protocol that the client used when it sent the command.
    protocol: Protocol,
    /// The client wants no answer (`CLIENT REPLY`).
    is_silent: bool,
    content: Content,
}

#[derive(Debug)]
pub(crate) enum Content {
    /// There is no answer yet.
    Expected(Expected),
    /// The answer of this server.
    Encoded(Bytes),
    /// An answer of this server whose bytes many clients share.
    Shared(Message),
    Reply(Reply),
    /// The answers to a transaction. The first list has the answers of this server, with `None` for each
    /// answer of the replica. The second list has the answers of the replica.
    Transaction(Vec<Option<Bytes>>, Vec<Data>),
}

/// A command that the replica has to answer.
#[derive(Debug, Default)]
pub(crate) struct Expected {
    /// The size of the command in bytes.
    pub(crate) bytes: usize,
    /// The action to take when the answer arrives.
    pub(crate) then: Then,
    pub(crate) asked: Option<Asked>,
}

impl Expected {
    /// Whether the command goes through the log.
    fn is_write(&self) -> bool {
        self.asked.as_ref().is_some_and(|asked| asked.is_write)
    }
}

impl Outbox {
    /// Adds a slot for a later answer, and returns its tag.
    pub(crate) fn expect(&mut self, protocol: Protocol, is_silent: bool, expected: Expected) -> u64 {
        let tag = self.next_tag();
        self.waiting_bytes += expected.bytes;
        self.writes += usize::from(expected.is_write());
        self.slots.push_back(Slot { protocol, is_silent, content: Content::Expected(expected) });
        self.waiting += 1;
        tag
    }

    /// Adds an answer that is known already.
    pub(crate) fn push(&mut self, answer: Bytes) {
        self.push_content(Content::Encoded(answer));
    }

    /// Adds a known answer whose bytes many clients share.
    pub(crate) fn push_shared(&mut self, answer: Message) {
        self.push_content(Content::Shared(answer));
    }

    fn push_content(&mut self, content: Content) {
        self.held_bytes += content.cost();
        self.slots.push_back(Slot { protocol: Protocol::Resp2, is_silent: false, content });
        self.answered = self.next_tag();
    }

    /// Adds a message that answers no command. The message is sent before the answer with the tag `before`.
    pub(crate) fn push_message(&mut self, before: u64, message: Message) {
        sabotage!(push_message(self));
        self.held_bytes += message.cost();
        // A message that waits for a pending answer must not delay the other messages.
        let at = self.messages.partition_point(|(other, _)| *other <= before);
        self.messages.insert(at, (before, message));
    }

    /// The tag of the next command.
    pub(crate) fn next_tag(&self) -> u64 {
        self.first_tag + self.slots.len() as u64
    }

    /// The first tag after the last command that has an answer.
    pub(crate) fn answered(&self) -> u64 {
        self.answered
    }

    /// Whether the command with this tag has no answer and goes through the log.
    pub(crate) fn awaits_write(&self, tag: u64) -> bool {
        self.asked(tag).is_some_and(|asked| asked.is_write)
    }

    /// The command with this tag, if it has no answer yet and does not block.
    pub fn asked(&self, tag: u64) -> Option<&Asked> {
        let slot = self.slots.get(usize::try_from(tag.checked_sub(self.first_tag)?).ok()?)?;
        if let Content::Expected(expected) = &slot.content { expected.asked.as_ref() } else { None }
    }

    /// The tag of the first unanswered command that goes through the log.
    pub(crate) fn first_write(&self) -> Option<u64> {
        let end = if self.writes > 0 { self.next_tag() } else { 0 };
        (self.first_tag..end).find(|tag| self.awaits_write(*tag))
    }

    /// Removes and returns the `Expected` record of the command with this tag. [`Outbox::answer`] must
    /// follow.
    pub(crate) fn take(&mut self, tag: u64) -> Expected {
        let expected = std::mem::take(self.expected(tag).1);
        self.waiting_bytes -= expected.bytes;
        self.writes -= usize::from(expected.is_write());
        self.waiting -= 1;
        expected
    }

    /// Undoes [`Outbox::take`], because the command with this tag still has no answer.
    pub(crate) fn put_back(&mut self, tag: u64, expected: Expected) {
        self.waiting_bytes += expected.bytes;
        self.writes += usize::from(expected.is_write());
        self.waiting += 1;
        *self.expected(tag).1 = expected;
    }

    /// Fills the slot with this tag.
    pub(crate) fn answer(&mut self, tag: u64, content: Content) {
        let (is_silent, _) = self.expected(tag);
        let content = if is_silent { Content::Encoded(Bytes::new()) } else { content };
        self.held_bytes += content.cost();
        let at = (tag - self.first_tag) as usize;
        self.slots[at].content = content;
        self.answered = self.answered.max(tag + 1);
    }

    /// Whether the command with this tag gets no answer, and the command's `Expected` record.
    ///
    /// # Panics
    /// If there is no such slot, or it has an answer. The replica answers each request once.
    fn expected(&mut self, tag: u64) -> (bool, &mut Expected) {
        let at = tag.checked_sub(self.first_tag).and_then(|at| usize::try_from(at).ok());
        let slot = at.and_then(|at| self.slots.get_mut(at)).expect("an answer to an unknown request");
        let Content::Expected(expected) = &mut slot.content else { panic!("a request was answered twice") };
        (slot.is_silent, expected)
    }

    /// The number of commands without an answer.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Bytes of the commands without an answer.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Bytes of the answers and messages that must wait for an earlier answer.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Memory of waiting commands and of answers, in bytes, if no value is shared.
    pub fn memory_bytes_max(&self) -> usize {
        self.waiting_bytes + self.held_bytes + self.slots.capacity() * size_of::<Slot>()
    }

    /// Memory of waiting commands and of answers, in bytes. The size of a value that the database or other
    /// clients also hold is divided by the number of holders.
    pub fn memory_bytes(&self) -> usize {
        let answers = self.slots.iter().flat_map(|slot| slot.content.answers()).map(shared_bytes);
        let shared = self.slots.iter().filter_map(|slot| slot.content.shared());
        let messages = self.messages.iter().map(|(_, message)| message).chain(shared);
        let messages = messages.map(|message| shared_value_bytes(&message.text));
        self.memory_bytes_max() - answers.chain(messages).sum::<usize>()
    }

    /// Whether the client has received every answer.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.messages.is_empty()
    }

    /// Whether to hold back the ready answers: they are only the `OK` of `MULTI` and `QUEUED`, and the answer
    /// to `EXEC` is pending.
    fn waits_for_exec(&self) -> bool {
        let has_message = self.messages.front().is_some_and(|(before, _)| *before <= self.first_tag);
        let mut bytes = 0;
        for slot in &self.slots {
            match &slot.content {
                Content::Encoded(answer) if answer == QUEUED || bytes == 0 && answer == OK => {
                    bytes += answer.len();
                }
                Content::Expected(expected) => {
                    return matches!(expected.then, Then::Exec(_)) && !has_message;
                }
                Content::Encoded(_) | Content::Shared(_) | Content::Reply(_) | Content::Transaction(..) => {
                    return false;
                }
            }
            if bytes > QUEUED_BYTES_MAX {
                return false;
            }
        }
        false
    }

    /// Gives the client everything that it can get now.
    pub(crate) fn send(&mut self, mut give: impl FnMut(Part)) {
        if self.waits_for_exec() {
            return;
        }
        loop {
            let first_tag = self.first_tag;
            if let Some((_, message)) = self.messages.pop_front_if(|(before, _)| *before <= first_tag) {
                self.held_bytes -= message.cost();
                give(Part::Message(message));
                continue;
            }
            let is_answered = |slot: &mut Slot| !matches!(slot.content, Content::Expected(_));
            let Some(slot) = self.slots.pop_front_if(is_answered) else { return };
            self.first_tag += 1;
            if self.slots.is_empty() && self.slots.capacity() > SLOTS_KEPT_MAX {
                self.slots = VecDeque::new();
            }
            self.held_bytes -= slot.content.cost();
            slot.send(&mut give);
        }
    }
}

impl Slot {
    fn send(self, give: &mut impl FnMut(Part)) {
        let Self { protocol, content, .. } = self;
        let encoded = |put: &dyn Fn(&mut Encoder<'_>)| {
            let mut bytes = BytesMut::new();
            put(&mut Encoder::new(&mut bytes, protocol));
            Part::Encoded(bytes.freeze())
        };
        match content {
            Content::Expected(_) => unreachable!("only answers are sent"),
            // The answer is empty after `CLIENT REPLY OFF`, for example.
            Content::Encoded(bytes) if bytes.is_empty() => {}
            Content::Encoded(bytes) => give(Part::Encoded(bytes)),
            Content::Shared(answer) => give(Part::Shared(answer)),
            Content::Reply(Reply::Data(data)) => give(Part::Data(protocol, data)),
            Content::Reply(Reply::Session(session)) => {
                give(encoded(&|encoder| encoder.bulk(session.to_string().as_bytes())));
            }
            Content::Reply(Reply::Error(error)) => {
                give(encoded(&|encoder| encoder.error(&error.to_string())));
            }
            Content::Reply(Reply::Members(members)) => {
                give(encoded(&|encoder| members_reply::put(encoder, &members)));
            }
            Content::Transaction(own, replica) => {
                give(encoded(&|encoder| encoder.array(own.len())));
                let mut replica = replica.into_iter();
                for answer in own {
                    give(match answer {
                        Some(answer) => Part::Encoded(answer),
                        None => Part::Data(protocol, replica.next().unwrap_or(Data::Nil)),
                    });
                }
            }
        }
    }
}

impl Content {
    fn answers(&self) -> &[Data] {
        match self {
            Self::Reply(Reply::Data(data)) => std::slice::from_ref(data),
            Self::Transaction(_, answers) => answers,
            Self::Expected(_) | Self::Encoded(_) | Self::Shared(_) | Self::Reply(_) => &[],
        }
    }

    fn shared(&self) -> Option<&Message> {
        if let Self::Shared(answer) = self { Some(answer) } else { None }
    }

    fn cost(&self) -> usize {
        match self {
            Self::Expected(_) => 0,
            Self::Encoded(bytes) => SLOT_BYTES + bytes.len(),
            Self::Shared(answer) => SLOT_BYTES + answer.cost(),
            Self::Reply(Reply::Data(data)) => SLOT_BYTES + data_bytes(data),
            Self::Reply(Reply::Members(_)) => SLOT_BYTES + MEMBERS_COST_BYTES,
            Self::Reply(Reply::Session(_) | Reply::Error(_)) => SLOT_BYTES,
            Self::Transaction(own, answers) => {
                let own = own.iter().flatten().map(|answer| SLOT_BYTES + answer.len());
                SLOT_BYTES + own.sum::<usize>() + items_bytes(answers)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::Page;

    fn waiting(bytes: usize) -> Expected {
        Expected { bytes, ..Expected::default() }
    }

    fn answer(outbox: &mut Outbox, tag: u64, reply: Reply) {
        outbox.take(tag);
        outbox.answer(tag, Content::Reply(reply));
    }

    /// Everything that the client can get now.
    fn sent(outbox: &mut Outbox) -> Vec<u8> {
        let mut page = Page::default();
        outbox.send(|part| page.put(part));
        page.read()
    }

    #[test]
    fn answers_keep_the_order_of_the_commands() {
        let mut outbox = Outbox::default();
        let one = outbox.expect(Protocol::Resp2, false, waiting(100));
        outbox.push(Bytes::from_static(b"+PONG\r\n"));
        let two = outbox.expect(Protocol::Resp3, false, waiting(20));
        let silent = outbox.expect(Protocol::Resp2, true, waiting(3));
        answer(&mut outbox, silent, Reply::OK);
        answer(&mut outbox, two, Reply::NIL);
        assert_eq!(sent(&mut outbox), b"");
        assert_eq!((outbox.waiting(), outbox.waiting_bytes()), (1, 100));
        answer(&mut outbox, one, Reply::integer(7));
        assert_eq!(sent(&mut outbox), b":7\r\n+PONG\r\n_\r\n");
        assert!(outbox.is_empty());
        assert_eq!((outbox.held_bytes(), outbox.waiting_bytes()), (0, 0));
    }

    #[test]
    fn small_answers_wait_for_that_of_exec() {
        let many = QUEUED.repeat(QUEUED_BYTES_MAX / QUEUED.len() + 1);
        let held: [(&[u8], bool); 4] =
            [(b"+OK\r\n+QUEUED\r\n+QUEUED\r\n", true), (&many, false), (b"+PONG\r\n", false), (b"", true)];
        for (queued, is_held) in held {
            let mut outbox = Outbox::default();
            queued
                .split_inclusive(|byte| *byte == b'\n')
                .for_each(|line| outbox.push(Bytes::copy_from_slice(line)));
            let tag =
                outbox.expect(Protocol::Resp2, false, Expected { then: Then::Exec(None), ..waiting(100) });
            let first = sent(&mut outbox);
            assert_eq!(first.is_empty(), is_held);
            answer(&mut outbox, tag, Reply::OK);
            assert_eq!([first, sent(&mut outbox)].concat(), [queued, b"+OK\r\n"].concat());
        }
    }

    #[test]
    fn the_answers_of_a_transaction_keep_their_places() {
        let mut outbox = Outbox::default();
        let own = vec![None, Some(Bytes::from_static(b"+PONG\r\n")), None];
        let tag = outbox.expect(Protocol::Resp2, false, waiting(100));
        let aborted = outbox.expect(Protocol::Resp2, false, waiting(100));
        let answers = vec![Data::Ok, Data::Array(vec![Data::Integer(2)])];
        outbox.take(tag);
        outbox.answer(tag, Content::Transaction(own, answers));
        answer(&mut outbox, aborted, Reply::Data(Data::NilArray));
        assert_eq!(sent(&mut outbox), b"*3\r\n+OK\r\n+PONG\r\n*1\r\n:2\r\n*-1\r\n");
        assert_eq!((outbox.is_empty(), outbox.held_bytes()), (true, 0));
    }

    #[test]
    #[should_panic(expected = "answered twice")]
    fn a_second_answer_panics() {
        let mut outbox = Outbox::default();
        outbox.expect(Protocol::Resp2, false, waiting(100));
        let tag = outbox.expect(Protocol::Resp2, false, waiting(100));
        answer(&mut outbox, tag, Reply::OK);
        answer(&mut outbox, tag, Reply::OK);
    }
}
