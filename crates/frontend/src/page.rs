//! The output that a client has not read yet. It is encoded only as fast as the socket takes it.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_keyspace::encoded_list::{EncodedList, ListKind};
use quorate_keyspace::{Reply as Data, Value};
use quorate_resp::{Encoder, Protocol};

use crate::message::Message;
use crate::sizes::{SLOT_BYTES, data_bytes, items_bytes, shared_bytes, shared_value_bytes};

/// Encoding pauses while this number of encoded bytes waits for the socket.
const ENCODED_BYTES_MAX: usize = 64 << 10;
/// The most bytes of answers that a client may leave unread. At this limit, the client's commands pause, as
/// long as the client is still reading its answers.
const UNSENT_BYTES_MAX: usize = 16 << 20;
/// The limit for the unread answers and messages of a client, in bytes. A client above this limit is
/// disconnected when another push message comes.
pub const MESSAGES_UNREAD_BYTES_MAX: usize = 32 << 20;
/// Values and encoded lists up to this size are copied into the encoded bytes. Larger ones are written to the
/// socket without a copy.
const VALUE_COPIED_BYTES_MAX: usize = 16 << 10;

/// One piece of a client's output.
#[derive(Debug)]
pub enum Part {
    /// An encoded answer, or a piece of an encoded answer.
    Encoded(Bytes),
    /// An answer to encode, in the protocol that the client used when it sent the command.
    Data(Protocol, Data),
    /// An encoded answer whose bytes many clients share.
    Shared(Message),
    /// A message that answers no command.
    Message(Message),
}

impl Part {
    /// The memory of this part in bytes, if no value is shared.
    pub fn cost(&self) -> usize {
        match self {
            Self::Encoded(bytes) => SLOT_BYTES + bytes.len(),
            Self::Data(_, data) => SLOT_BYTES + data_bytes(data),
            Self::Shared(text) | Self::Message(text) => SLOT_BYTES + text.cost(),
        }
    }

    /// The memory that is attributed to other holders of the same values, such as the keyspace.
    fn shared_bytes(&self) -> usize {
        match self {
            Self::Encoded(_) => 0,
            Self::Data(_, data) => shared_bytes(data),
            Self::Shared(message) | Self::Message(message) => shared_value_bytes(&message.text),
        }
    }
}

/// Bytes that are written to the socket without a copy.
#[derive(Debug)]
enum Large {
    /// A line end must follow.
    Value(Value),
    /// The encoded items of a list.
    Items(Bytes),
}

impl Large {
    fn len(&self) -> usize {
        match self {
            Self::Value(value) => value.len(),
            Self::Items(items) => items.len(),
        }
    }

    fn piece_at(&self, offset: usize) -> &[u8] {
        match self {
            Self::Value(value) => value.piece_at(offset),
            Self::Items(items) => &items[offset..],
        }
    }

    fn shared_bytes(&self) -> usize {
        match self {
            Self::Value(value) => shared_value_bytes(value),
            Self::Items(_) => 0,
        }
    }
}

/// The output of one client that was not written to its socket yet. It is written in the order `encoded`,
/// `large`, `scored`, `lists`, `later`.
#[derive(Debug, Default)]
pub struct Page {
    /// Bytes that are already encoded.
    encoded: BytesMut,
    /// Written from the given offset on.
    large: Option<(Large, usize)>,
    /// The members that are not converted to RESP3 yet, and the memory of their whole list.
    scored: Option<(EncodedList, usize)>,
    /// The remaining items of the nested lists that are being encoded. The innermost list is last, and is
    /// written first.
    lists: Vec<std::vec::IntoIter<Data>>,
    /// The parts whose encoding has not begun.
    later: VecDeque<Part>,
    /// Memory of `lists` and `later`.
    held_bytes: usize,
    /// The protocol of the answer that is being encoded.
    protocol: Protocol,
}

impl Page {
    /// Appends a part to the output.
    pub fn put(&mut self, part: Part) {
        if self.is_within_answer() || !self.later.is_empty() || self.encoded.len() >= ENCODED_BYTES_MAX {
            self.held_bytes += part.cost();
            self.later.push_back(part);
        } else {
            self.encode(part);
        }
    }

    /// Bytes that were not written to the socket yet.
    pub fn unsent_bytes(&self) -> usize {
        let large = self.large.as_ref().map_or(0, |(large, written)| large.len() - written);
        let scored = self.scored.as_ref().map_or(0, |(list, _)| list.encoded_bytes());
        self.held_bytes + self.encoded.len() + large + scored
    }

    /// Whether too many answers are unread.
    pub fn is_long(&self) -> bool {
        self.unsent_bytes() >= UNSENT_BYTES_MAX
    }

    /// Memory in bytes, if no value is shared.
    pub fn memory_bytes_max(&self) -> usize {
        let encoded = if self.encoded.is_empty() { 0 } else { self.encoded.capacity() };
        let large = self.large.as_ref().map_or(0, |(large, _)| large.len());
        let scored = self.scored.as_ref().map_or(0, |(_, bytes)| *bytes);
        self.held_bytes + encoded + large + scored
    }

    /// Memory in bytes. The size of a value that the database or other clients also hold is divided by the
    /// number of holders.
    pub fn memory_bytes(&self) -> usize {
        let in_lists = self.lists.iter().flat_map(std::vec::IntoIter::as_slice).map(shared_bytes);
        let later = self.later.iter().map(Part::shared_bytes);
        let large = self.large.as_ref().map_or(0, |(large, _)| large.shared_bytes());
        self.memory_bytes_max() - in_lists.chain(later).sum::<usize>() - large
    }

    /// Whether everything was written.
    pub fn is_empty(&self) -> bool {
        self.encoded.is_empty() && !self.is_within_answer() && self.later.is_empty()
    }

    /// Whether the rest of an answer is still to be encoded.
    fn is_within_answer(&self) -> bool {
        self.large.is_some() || self.scored.is_some() || !self.lists.is_empty()
    }

    /// The buffer for encoded bytes. Several sockets share one buffer.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.encoded
    }

    /// The next bytes to write, in up to two pieces. Both are empty if there is nothing to write.
    pub fn pieces(&mut self) -> (&[u8], &[u8]) {
        self.fill();
        let large = self.large.as_ref().map_or(&[][..], |(large, written)| large.piece_at(*written));
        (&self.encoded, large)
    }

    /// Records that the first `bytes` bytes of [`Page::pieces`] were written.
    pub fn written(&mut self, bytes: usize) {
        let encoded = bytes.min(self.encoded.len());
        self.encoded.advance(encoded);
        if let Some((large, written)) = &mut self.large {
            *written += bytes - encoded;
            assert!(*written <= large.len(), "wrote more bytes than there were");
            if *written == large.len() {
                if matches!(large, Large::Value(_)) {
                    self.encoded.put_slice(b"\r\n");
                }
                self.large = None;
            }
        } else {
            assert!(encoded == bytes, "wrote more bytes than there were");
        }
    }

    /// Removes and returns the whole output, as a client that never stops reading would get it.
    pub fn read(&mut self) -> Vec<u8> {
        let mut all = Vec::new();
        loop {
            let (first, second) = self.pieces();
            let bytes = first.len() + second.len();
            if bytes == 0 {
                return all;
            }
            all.extend_from_slice(first);
            all.extend_from_slice(second);
            self.written(bytes);
        }
    }

    /// Encodes until there are enough bytes to write.
    fn fill(&mut self) {
        while self.encoded.len() < ENCODED_BYTES_MAX && self.large.is_none() {
            if let Some((list, bytes)) = self.scored.take() {
                self.put_scored(list, bytes);
                continue;
            }
            if let Some(list) = self.lists.last_mut() {
                match list.next() {
                    Some(item) => {
                        self.held_bytes -= SLOT_BYTES + data_bytes(&item);
                        self.put_data(item);
                    }
                    None => drop(self.lists.pop()),
                }
                continue;
            }
            let Some(part) = self.later.pop_front() else { return };
            self.held_bytes -= part.cost();
            self.encode(part);
        }
    }

    fn encode(&mut self, part: Part) {
        match part {
            Part::Encoded(bytes) => self.encoded.put_slice(&bytes),
            Part::Data(protocol, data) => {
                self.protocol = protocol;
                self.put_data(data);
            }
            Part::Shared(Message { head, text }) | Part::Message(Message { head, text }) => {
                self.encoded.put_slice(&head);
                self.put_text(text);
            }
        }
    }

    /// Encodes a text with the line end after it.
    fn put_text(&mut self, text: Value) {
        if text.len() > VALUE_COPIED_BYTES_MAX {
            self.large = Some((Large::Value(text), 0));
        } else {
            self.encoded.put_slice(&text.to_bytes());
            self.encoded.put_slice(b"\r\n");
        }
    }

    fn put_data(&mut self, data: Data) {
        let mut encoder = Encoder::new(&mut self.encoded, self.protocol);
        match data {
            Data::Ok => encoder.ok(),
            Data::Nil => encoder.null(),
            Data::NilArray => encoder.null_array(),
            Data::Integer(number) => encoder.integer(number),
            Data::Status(text) => encoder.simple(text),
            Data::Error(error) => encoder.error(&error.to_string()),
            Data::OtherStatus(text) => encoder.simple_bytes(&text),
            Data::OtherError(text) => encoder.error_bytes(&text),
            Data::Bool(bit) => encoder.boolean(bit),
            Data::Hits(hits) if self.protocol == Protocol::Resp3 => self.put_data(hits.in_resp3()),
            Data::Hits(hits) => self.put_data(hits.in_resp2()),
            Data::ByProtocol(both) => {
                let [in_resp2, in_resp3] = *both;
                self.put_data(if self.protocol == Protocol::Resp3 { in_resp3 } else { in_resp2 });
            }
            Data::Value(value) if value.len() > VALUE_COPIED_BYTES_MAX => {
                self.encoded.put_slice(format!("${}\r\n", value.len()).as_bytes());
                self.put_text(value);
            }
            Data::Value(value) => encoder.bulk(&value.to_bytes()),
            Data::Encoded(list) => self.put_encoded_list(*list),
            Data::Double(bits) => encoder.double(f64::from_bits(bits)),
            Data::Array(items) => {
                encoder.array(items.len());
                self.put_list(items);
            }
            Data::Set(items) => {
                encoder.set(items.len());
                self.put_list(items);
            }
            Data::Couples(items) if self.protocol == Protocol::Resp3 => {
                encoder.array(items.len() / 2);
                let mut items = items.into_iter();
                let couples = std::iter::from_fn(|| Some(Data::Array(vec![items.next()?, items.next()?])));
                self.put_list(couples.collect());
            }
            Data::Keyed(items) if self.protocol == Protocol::Resp3 => self.put_data(Data::Pairs(items)),
            Data::Keyed(items) => {
                encoder.array(items.len() / 2);
                let mut items = items.into_iter();
                let couples = std::iter::from_fn(|| Some(Data::Array(vec![items.next()?, items.next()?])));
                self.put_list(couples.collect());
            }
            Data::Couples(items) => self.put_data(Data::Array(items)),
            Data::Pairs(items) => {
                encoder.map(items.len() / 2);
                self.put_list(items);
            }
            Data::Map(pairs) => {
                encoder.map(pairs.len());
                let items = pairs.into_iter().flat_map(|(name, item)| [Data::bytes(name.as_bytes()), item]);
                self.put_list(items.collect());
            }
        }
    }

    fn put_encoded_list(&mut self, list: EncodedList) {
        let mut encoder = Encoder::new(&mut self.encoded, self.protocol);
        match list.kind() {
            ListKind::Scored if self.protocol == Protocol::Resp3 => {
                encoder.array(list.count() / 2);
                let bytes = list.encoded_bytes();
                return self.put_scored(list, bytes);
            }
            ListKind::Array | ListKind::Scored => encoder.array(list.count()),
            ListKind::Set => encoder.set(list.count()),
            ListKind::Pairs => encoder.map(list.count() / 2),
        }
        self.put_items(list.into_items());
    }

    /// Converts the next members of a list to RESP3. `bytes` is the memory of the whole list.
    fn put_scored(&mut self, mut list: EncodedList, bytes: usize) {
        self.put_items(list.take_scored(ENCODED_BYTES_MAX));
        self.scored = (list.encoded_bytes() > 0).then_some((list, bytes));
    }

    fn put_items(&mut self, items: Bytes) {
        if items.len() > VALUE_COPIED_BYTES_MAX {
            self.large = Some((Large::Items(items), 0));
        } else {
            self.encoded.put_slice(&items);
        }
    }

    /// Encodes the items that fit at once, so that only the others have to be measured.
    fn put_list(&mut self, items: Vec<Data>) {
        let depth = self.lists.len();
        let mut items = items.into_iter();
        // Pauses as soon as an item is not completely encoded.
        while self.encoded.len() < ENCODED_BYTES_MAX
            && self.large.is_none()
            && self.scored.is_none()
            && self.lists.len() == depth
        {
            let Some(item) = items.next() else { return };
            self.put_data(item);
        }
        // The items use memory until they are written. The rest of an inner list comes before them.
        self.held_bytes += items_bytes(items.as_slice());
        self.lists.insert(depth, items);
    }
}

#[cfg(test)]
mod tests {
    use quorate_keyspace::{Command, Context, Keyspace, Limits};

    use super::*;

    /// Writes everything, at most `step` bytes at a time.
    fn drain(page: &mut Page, step: usize) -> Vec<u8> {
        let mut all = Vec::new();
        loop {
            let (first, second) = page.pieces();
            let joined: Vec<u8> = first.iter().chain(second).copied().take(step).collect();
            if joined.is_empty() {
                assert!(page.is_empty() && page.unsent_bytes() == 0 && page.memory_bytes() == 0);
                return all;
            }
            page.written(joined.len());
            all.extend_from_slice(&joined);
        }
    }

    #[test]
    fn large_values_are_written_completely_in_steps_of_any_size() {
        let large = Value::copy_from(&[b'x'; 100_000]);
        let small = Value::copy_from(b"small");
        for step in [1, 7, 4_096, usize::MAX] {
            let mut page = Page::default();
            let inner = Data::Array(vec![Data::Value(small.clone()), Data::Value(large.clone())]);
            let values = vec![Data::Value(large.clone()), Data::Nil, inner];
            page.put(Part::Data(Protocol::Resp2, Data::Array(values)));
            page.put(Part::Data(Protocol::Resp3, Data::Nil));
            page.put(Part::Data(Protocol::Resp2, Data::Value(large.clone())));
            assert!(page.unsent_bytes() > 300_000);
            let text = "x".repeat(100_000);
            let expected = format!(
                "*3\r\n$100000\r\n{text}\r\n$-1\r\n*2\r\n$5\r\nsmall\r\n$100000\r\n{text}\r\n_\r\n$100000\r\n{text}\r\n"
            );
            assert!(drain(&mut page, step) == expected.as_bytes(), "in steps of {step}");
        }
    }

    #[test]
    fn encoded_lists_have_the_bytes_of_their_trees() {
        let limits = Limits { key_bytes_max: 99, value_bytes_max: 99, memory_bytes_max: 0, other_bytes: 0 };
        let mut keyspace = Keyspace::new(1);
        let mut run = |line: &str| {
            let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
            keyspace.write(&Command::of(&words).unwrap(), &Context::new(limits, 1, 1))
        };
        for number in 0..3_000 {
            run(&format!("zadd z {number}.5 {number:040}"));
            run(&format!("hset h {} {number:040}", number % 500));
            run(&format!("sadd s {}", number % 5));
        }
        let reads = [
            "zrange z 0 -1 withscores",
            "smembers s",
            "hgetall h",
            "zrange z 0 2 withscores",
            "zrange z 0 -1",
        ];
        let lists = reads.map(run).to_vec();
        assert!(lists.iter().all(|list| matches!(list, Data::Encoded(_))));
        let inner = Data::Array([&lists[..], &[Data::Nil]].concat());
        let reply = Data::Array(vec![Data::Ok, inner.clone(), Data::Integer(1), inner, Data::Integer(2)]);
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let output = |reply: Data, step| {
                let mut page = Page::default();
                page.put(Part::Data(protocol, reply));
                page.put(Part::Data(protocol, Data::Ok));
                assert!(page.unsent_bytes() > 500_000 && page.memory_bytes() > 500_000);
                drain(&mut page, step)
            };
            let expected = output(reply.clone().expanded(), usize::MAX);
            assert!(expected.starts_with(b"*5\r\n+OK\r\n*6\r\n") && expected.ends_with(b":2\r\n+OK\r\n"));
            for step in [7, 4_096, usize::MAX] {
                assert!(output(reply.clone(), step) == expected, "{protocol:?} in steps of {step}");
            }
        }
    }

    #[test]
    fn encoded_bytes_are_limited_and_unsent_bytes_are_counted() {
        let mut page = Page::default();
        let value = Value::copy_from(&[b'x'; 10_000]);
        for _ in 0..1_000 {
            page.put(Part::Data(Protocol::Resp2, Data::Value(value.clone())));
        }
        assert!(page.pieces().0.len() < ENCODED_BYTES_MAX + 10_100);
        assert!(page.unsent_bytes() >= 10_000_000 && page.memory_bytes() < 1_000_000);
        assert_eq!(drain(&mut page, 3_000).len(), 1_000 * 10_010);
    }
}
