//! `CLIENT KILL ID` through the proxy of an unsharded cluster. The server closes only the link, and the proxy
//! would take that for a failover. So the proxy notes the id that a server tells a client, and disconnects
//! that client when the server confirms the kill. With sharding, the routers assign the ids and do this
//! themselves.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use quorate_client::relay::{RawReply, Relay};
use quorate_keyspace::commands::is_word;
use quorate_resp::parse_integer;

use super::Wiring;
use crate::Group;

struct Target {
    is_killed: AtomicBool,
    waker: Waker,
}

/// The clients that know their ids. After a failover, an id belongs to the client that has received it last.
#[derive(Default)]
pub(crate) struct KnownIds(Mutex<HashMap<i64, Arc<Target>>>);

impl KnownIds {
    fn lock(&self) -> MutexGuard<'_, HashMap<i64, Arc<Target>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn kill(&self, id: i64) {
        let Some(target) = self.lock().remove(&id) else { return };
        target.is_killed.store(true, Ordering::Release);
        target.waker.wake_by_ref();
    }
}

/// A client's entry in [`KnownIds`].
pub(super) struct KnownId {
    group: Arc<Group>,
    id: i64,
    target: Arc<Target>,
}

impl KnownId {
    fn new(group: Arc<Group>, id: i64, waker: &Waker) -> Self {
        let target = Arc::new(Target { is_killed: AtomicBool::new(false), waker: waker.clone() });
        group.known_ids.lock().insert(id, target.clone());
        Self { group, id, target }
    }

    pub(super) fn is_killed(&self) -> bool {
        self.target.is_killed.load(Ordering::Acquire)
    }
}

impl Drop for KnownId {
    fn drop(&mut self) {
        let mut ids = self.group.known_ids.lock();
        if ids.get(&self.id).is_some_and(|target| Arc::ptr_eq(target, &self.target)) {
            ids.remove(&self.id);
        }
    }
}

impl Wiring {
    /// Looks at a reply that the relay has not received yet, if it answers `CLIENT` or `HELLO`.
    pub(super) fn note_ids(&mut self, relay: &Relay, RawReply(reply): &RawReply) {
        let mut words = relay.awaited_command_without_data().into_iter().flatten().peekable();
        if !words.peek().is_some_and(|name| is_word(name, "client") || is_word(name, "hello")) {
            return;
        }
        let words: Vec<&[u8]> = words.collect();
        let mark: &[u8] = match words[..] {
            _ if self.group.servers.is_of_group() || self.is_killed() => return,
            [name, ..] if is_word(name, "hello") => b"$2\r\nid\r\n:",
            [_, verb] if is_word(verb, "id") => b":",
            [_, verb] if is_word(verb, "info") => b"\r\nid=",
            [_, verb, ref filters @ ..] if is_word(verb, "kill") && reply.starts_with(b":1\r") => {
                let id = filters.chunks_exact(2).rfind(|filter| is_word(filter[0], "id"));
                return id
                    .and_then(|id| parse_integer(id[1]))
                    .into_iter()
                    .for_each(|id| self.group.known_ids.kill(id));
            }
            _ => return,
        };
        // In RESP3, the text of `CLIENT INFO` begins with its format.
        let id = number_after(mark, reply).or_else(|| number_after(b"\r\ntxt:id=", reply));
        if let Some(id) = id.filter(|_| !matches!(reply.first(), Some(b'-' | b'>'))) {
            self.known_id = Some(Box::new(KnownId::new(self.group.clone(), id, &self.waker)));
        }
    }

    pub(super) fn is_killed(&self) -> bool {
        self.known_id.as_ref().is_some_and(|id| id.is_killed())
    }
}

fn number_after(mark: &[u8], text: &[u8]) -> Option<i64> {
    let rest = &text[text.windows(mark.len()).position(|it| it == mark)? + mark.len()..];
    parse_integer(&rest[..rest.iter().take_while(|byte| byte.is_ascii_digit()).count()])
}
