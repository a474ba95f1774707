//! Push messages, which answer no command, such as those of Pub/Sub. All receivers share the same bytes.

use bytes::{Bytes, BytesMut};
use quorate_keyspace::Value;
use quorate_replica::ConnectionId;
use quorate_resp::{Encoder, Protocol};

use crate::clients::ById;
use crate::messages::Output;

/// The memory that a message needs for each client, in addition to its bytes.
pub(crate) const MESSAGE_BYTES: usize = 64;
/// The end of every reply.
const LINE_END: &[u8] = b"\r\n";

/// One or more encoded replies.
#[derive(Clone, Debug)]
pub struct Message {
    /// The short beginning of the message.
    pub(crate) head: Bytes,
    /// The rest of the message, without the last line end.
    pub(crate) text: Value,
}

impl Message {
    /// Builds a message from the replies that `put` writes. `put` must write at least one reply.
    pub fn new(protocol: Protocol, put: impl FnOnce(&mut Encoder<'_>)) -> Self {
        let mut bytes = BytesMut::new();
        put(&mut Encoder::new(&mut bytes, protocol));
        Self::encoded(&bytes)
    }

    /// Copies the bytes of whole replies.
    pub fn encoded(bytes: &[u8]) -> Self {
        let text = bytes.strip_suffix(LINE_END).expect("every reply ends with a line");
        Self { head: Bytes::new(), text: Value::copy_from(text) }
    }

    /// Builds an array of `parts` followed by `text`. The bytes of `text` are not copied.
    pub(crate) fn with_text(protocol: Protocol, parts: &[Bytes], text: &Value) -> Self {
        let mut head = BytesMut::new();
        let mut encoder = Encoder::new(&mut head, protocol);
        encoder.push(parts.len() + 1);
        parts.iter().for_each(|part| encoder.bulk(part));
        head.extend_from_slice(format!("${}\r\n", text.len()).as_bytes());
        Self { head: head.freeze(), text: text.clone() }
    }

    /// The whole message in one buffer.
    pub fn to_bytes(&self) -> Bytes {
        [&self.head, &*self.text.to_bytes(), LINE_END].concat().into()
    }

    /// Gives the message to a client, before the answers that are still pending.
    pub(crate) fn push_to(self, id: ConnectionId, clients: &mut ById, out: &mut Output) {
        match clients.get_mut(&id).map(|client| client.tell(client.outbox.answered(), self)) {
            Some(Err(why)) => out.closed.push((id, why)),
            Some(Ok(())) => out.answered.push(id),
            None => {}
        }
    }

    /// The memory of the message, if no other client holds it.
    pub(crate) fn cost(&self) -> usize {
        MESSAGE_BYTES + self.head.len() + self.text.memory_bytes()
    }
}

/// One message for many clients, in each protocol. An encoding is made when the first client needs it.
#[derive(Default)]
pub(crate) struct Shared([Option<Message>; 2]);

impl Shared {
    pub(crate) fn of(&mut self, protocol: Protocol, make: impl FnOnce() -> Message) -> Message {
        self.0[usize::from(protocol == Protocol::Resp3)].get_or_insert_with(make).clone()
    }
}
