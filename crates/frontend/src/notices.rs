//! Collects and sends the invalidation messages of client-side caching.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_replica::ConnectionId;
use quorate_resp::Protocol;

use crate::channels::Channels;
use crate::clients::ById;
use crate::message::Message;
use crate::messages::Output;

/// The channel of changed keys for clients that use RESP2.
pub(crate) const INVALIDATE: &[u8] = b"__redis__:invalidate";
/// The memory that each key needs in an invalidation message, in addition to the key's name.
pub(crate) const TOLD_KEY_BYTES: usize = 100;

/// The invalidations of one step.
pub(crate) struct Notices<'a> {
    pub(crate) clients: &'a mut ById,
    pub(crate) channels: &'a Channels,
    /// Keys that clients have changed themselves, each with the tag of the command after the write. A tag is
    /// the running number of a command's answer on its connection.
    pub(crate) written: BTreeMap<(ConnectionId, Bytes), u64>,
    /// The invalidated keys, by client and by the tag of the first answer that must follow the message.
    /// `None`: any key may have changed.
    pub(crate) single: BTreeMap<(ConnectionId, u64), Option<BTreeSet<Bytes>>>,
    /// The memory that messages may still use in this step, see
    /// [`Clients::limit_messages`](crate::Clients::limit_messages).
    bytes_left: usize,
    /// The clients that have received a message.
    pub(crate) told: BTreeSet<ConnectionId>,
    pub(crate) out: &'a mut Output,
}

impl<'a> Notices<'a> {
    pub(crate) fn new(
        clients: &'a mut ById,
        channels: &'a Channels,
        bytes_left: usize,
        out: &'a mut Output,
    ) -> Self {
        let (written, single, told) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { clients, channels, written, single, bytes_left, told, out }
    }

    /// Whether this client waits for answers, or has answers that it has not read.
    pub(crate) fn waits(&self, client: ConnectionId) -> bool {
        self.clients.get(&client).is_some_and(|client| !client.outbox.is_empty())
    }

    /// Takes this number of bytes from `bytes_left`. Returns false if too few are left.
    pub(crate) fn takes(&mut self, bytes: usize) -> bool {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.unwrap_or(self.bytes_left);
        left.is_some()
    }

    /// Adds an invalidation of this key for this client; `None` invalidates all keys. The message is sent
    /// before the answer with the tag `after`, and before all later answers.
    pub(crate) fn add(&mut self, client: ConnectionId, after: u64, key: Option<&Bytes>) {
        let has_room = key.is_some_and(|key| self.takes(TOLD_KEY_BYTES + key.len()));
        let keys = self.single.entry((client, after)).or_insert_with(|| Some(BTreeSet::new()));
        match (&mut *keys, key.filter(|_| has_room)) {
            (Some(keys), Some(key)) => drop(keys.insert(key.clone())),
            _ => *keys = None,
        }
    }

    pub(crate) fn push(&mut self, id: ConnectionId, after: u64, message: Message) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        match client.tell(after, message) {
            Ok(()) => drop(self.told.insert(id)),
            Err(why) => self.out.closed.push((id, why)),
        }
    }
}

/// Builds the message that these keys have changed. `None` means that any key may have changed.
pub(crate) fn invalidation(protocol: Protocol, keys: Option<&BTreeSet<&Bytes>>) -> Message {
    Message::new(protocol, |reply| {
        if protocol == Protocol::Resp3 {
            reply.push(2);
            reply.bulk(b"invalidate");
        } else {
            reply.push(3);
            reply.bulk(b"message");
            reply.bulk(INVALIDATE);
        }
        match keys {
            None => reply.null_array(),
            Some(keys) => {
                reply.array(keys.len());
                keys.iter().for_each(|key| reply.bulk(key));
            }
        }
    })
}
