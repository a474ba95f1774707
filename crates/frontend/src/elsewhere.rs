//! The subscriptions on the other servers, which are needed to count the receivers of a message.
//!
//! Each server tells every other server how many of its clients have each subscription. Only one message at a
//! time is in flight to each server, and later changes go into the next message. A new subscription is
//! answered when all connected servers know of it.
//!
//! A message has these fields, with all numbers in little-endian:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | flags: 1 = forget the sender's earlier counts; 2 = send all your counts; 3 = both |
//! | 8 | the number of the message; 0 = the message only confirms |
//! | 8 | the number of the last message that came from the recipient |
//! | 1, 4, 2, … | for each subscription: its kind, its number of clients, the length of its name, the name |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::NodeId;
use quorate_replica::event::Heard;
use quorate_replica::wire::CLIENTS_BYTES_MAX;

use crate::channels::{Kind, Name};
use crate::messages::Output;
use crate::patterns::Patterns;

/// After this time without a confirmation, a message is sent again.
const RESEND_AFTER: Duration = Duration::from_millis(200);
/// The most attempts to send a message without a confirmation. After that, the silent server no longer delays
/// new subscriptions, and its clients are not counted.
const TRIES_MAX: u32 = 5;

/// A message with a higher number is invalid.
const NUMBER_MAX: u64 = 1 << 60;
/// The size of the range of message numbers for one process. After a restart, the server uses a higher range.
const NUMBERS: u64 = 1 << 32;

const STARTS_OVER: u8 = 1;
const ASKS: u8 = 2;
/// Bytes of a subscription besides its name.
const ITEM_BYTES: usize = 1 + 4 + 2;

/// The exchange of subscription counts with all connected servers.
#[derive(Debug, Default)]
pub(crate) struct Elsewhere {
    servers: BTreeMap<NodeId, Server>,
    /// The number of the last message to any server.
    number: u64,
    /// Counts the calls of [`Elsewhere::announce`].
    announced: u64,
}

/// The state of the exchange with one connected server.
#[derive(Debug, Default)]
struct Server {
    counts: BTreeMap<Name, u32>,
    /// The patterns among the names in `counts`.
    patterns: Patterns,
    /// The number of the last message from that server.
    heard: u64,
    /// The subscriptions whose counts that server must still be told.
    untold: BTreeSet<Name>,
    /// That server knows everything that was announced up to this number.
    known: u64,
    /// The last message to that server.
    last: Message,
}

#[derive(Debug, Default)]
struct Message {
    number: u64,
    state: State,
    flags: u8,
    /// The subscriptions in the message.
    names: BTreeSet<Name>,
    /// The value of [`Server::known`] once this message is confirmed.
    known: u64,
    /// How many times the message was sent.
    tries: u32,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Confirmed,
    /// The message must be sent, even if it names no subscription.
    IsDue,
    /// The message is in flight. The time is that of the first tick after it was sent.
    IsSent(Option<Duration>),
}

impl Server {
    fn forget(&mut self) {
        self.counts.clear();
        self.patterns.clear();
    }

    /// Stores how many clients of that server have this subscription.
    fn note(&mut self, name: Name, count: u32) {
        if name.0 == Kind::Pattern {
            if count > 0 { self.patterns.add(&name.1) } else { self.patterns.remove(&name.1) }
        }
        if count > 0 {
            self.counts.insert(name, count);
        } else {
            self.counts.remove(&name);
        }
    }

    /// Restarts the exchange: that server must be told all subscriptions again.
    fn start_over(&mut self, own: impl Iterator<Item = Name>, flags: u8) {
        self.untold = own.collect();
        self.known = 0;
        self.last = Message { number: self.last.number, state: State::IsDue, flags, ..Message::default() };
    }

    /// Builds the next message, which also repeats the subscriptions of an unconfirmed message.
    fn next(&mut self, number: &mut u64, announced: u64, count: impl Fn(&Name) -> u32) -> Bytes {
        *number += 1;
        let last = &mut self.last;
        last.number = *number;
        last.tries += 1;
        last.state = State::IsSent(None);
        self.untold.append(&mut last.names);
        let mut bytes = BytesMut::new();
        bytes.put_u8(last.flags);
        bytes.put_u64_le(last.number);
        bytes.put_u64_le(self.heard);
        while let Some(name) = self.untold.pop_first() {
            if bytes.len() + ITEM_BYTES + name.1.len() > CLIENTS_BYTES_MAX {
                self.untold.insert(name);
                break;
            }
            bytes.put_u8(name.0 as u8);
            bytes.put_u32_le(count(&name));
            bytes.put_u16_le(u16::try_from(name.1.len()).expect("names are limited"));
            bytes.put_slice(&name.1);
            last.names.insert(name);
        }
        last.known = if self.untold.is_empty() { announced } else { self.known };
        bytes.freeze()
    }

    /// Handles a message from that server, and returns the confirmation.
    fn hears(
        &mut self,
        mut message: Bytes,
        sent: &mut u64,
        own: impl Iterator<Item = Name>,
    ) -> Option<Bytes> {
        let flags = message.try_get_u8().ok()?;
        let (number, confirmed) = (message.try_get_u64_le().ok()?, message.try_get_u64_le().ok()?);
        if number.max(confirmed) > NUMBER_MAX {
            return None;
        }
        // Never use a number below one that the other server has confirmed. This server may have sent higher
        // numbers before its data directory was replaced.
        *sent = confirmed.max(*sent);
        if confirmed == self.last.number && matches!(self.last.state, State::IsSent(_)) {
            self.known = self.last.known;
            self.last = Message { number: confirmed, ..Message::default() };
        }
        if number == 0 {
            return None;
        }
        if number > self.heard {
            self.heard = number;
            if flags & STARTS_OVER != 0 {
                self.forget();
            }
            while let Some((name, count)) = take(&mut message) {
                self.note(name, count);
            }
            if flags & ASKS != 0 {
                self.start_over(own, STARTS_OVER);
            }
        }
        let mut answer = BytesMut::new();
        answer.put_u8(0);
        answer.put_u64_le(0);
        answer.put_u64_le(self.heard);
        Some(answer.freeze())
    }
}

/// Reads a subscription and removes it from the front.
fn take(bytes: &mut Bytes) -> Option<(Name, u32)> {
    let kind = Kind::ALL.into_iter().find(|kind| bytes.first() == Some(&(*kind as u8)))?;
    bytes.advance(1);
    let (count, length) = (bytes.try_get_u32_le().ok()?, bytes.try_get_u16_le().ok()?);
    let length = usize::from(length);
    (length <= bytes.len()).then(|| ((kind, Bytes::copy_from_slice(&bytes.split_to(length))), count))
}

impl Elsewhere {
    /// The subscriptions of the clients of each other server.
    pub(crate) fn counts(&self) -> impl Iterator<Item = &BTreeMap<Name, u32>> {
        self.servers.values().map(|server| &server.counts)
    }

    /// How many clients of other servers have patterns that match this channel. See [`Patterns::find`].
    pub(crate) fn matching(&self, channel: &[u8], left: &mut usize) -> usize {
        let mut count = 0;
        for Server { counts, patterns, .. } in self.servers.values() {
            let all = |pattern: &Bytes| counts.get(&(Kind::Pattern, pattern.clone())).copied();
            let found = patterns.find(channel, left, |pattern| count += all(pattern).unwrap_or(0) as usize);
            if found.is_none() {
                break;
            }
        }
        count
    }

    /// Notes that the number of clients with this subscription has changed.
    pub(crate) fn changes(&mut self, name: &Name) {
        sabotage!(changes(name));
        for server in self.servers.values_mut() {
            server.untold.insert(name.clone());
        }
    }

    /// Returns a number that stands for all changes up to this call, see [`Elsewhere::knows`].
    pub(crate) fn announce(&mut self) -> u64 {
        self.announced += 1;
        self.announced
    }

    /// Whether all connected servers know the changes up to this number.
    pub(crate) fn knows(&self, number: u64) -> bool {
        let mut listening = self.servers.values().filter(|server| server.last.tries < TRIES_MAX);
        listening.all(|server| server.known >= number)
    }

    /// Whether [`Elsewhere::tick`] has an effect.
    pub(crate) fn is_waiting(&self) -> bool {
        self.servers.values().any(|server| matches!(server.last.state, State::IsSent(_)))
    }

    /// Handles news about another server. `own` lists the subscriptions of this server's clients.
    pub(crate) fn heard(&mut self, heard: Heard, own: impl Iterator<Item = Name>, out: &mut Output) {
        match heard {
            Heard::Connected(node, boot) => {
                self.number = self.number.max(boot.min(NUMBER_MAX / NUMBERS / 2) * NUMBERS);
                let server = self.servers.entry(node).or_default();
                server.start_over(own, STARTS_OVER | ASKS);
            }
            Heard::Disconnected(node) => drop(self.servers.remove(&node)),
            Heard::Message(node, message) => {
                // Ignore a late message from a server that has disconnected. A message that arrives before
                // `Heard::Connected` is ignored too, and its sender repeats it.
                let Some(server) = self.servers.get_mut(&node) else { return };
                // An invalid message is ignored.
                out.told.extend(server.hears(message, &mut self.number, own).map(|answer| (node, answer)));
            }
        }
    }

    /// Sends what the other servers must know. `count` returns how many clients have a subscription.
    pub(crate) fn send(&mut self, count: impl Fn(&Name) -> u32, out: &mut Output) {
        let Self { servers, number, announced } = self;
        for (node, server) in servers {
            let has_news = !server.untold.is_empty() || server.known < *announced;
            let is_needed = server.last.state == State::Confirmed && has_news;
            if is_needed || server.last.state == State::IsDue {
                out.told.push((*node, server.next(number, *announced, &count)));
            }
        }
    }

    /// Sends messages again that were not confirmed.
    pub(crate) fn tick(&mut self, now: Duration, count: impl Fn(&Name) -> u32, out: &mut Output) {
        let Self { servers, number, announced } = self;
        for (node, server) in servers {
            if let State::IsSent(sent) = &mut server.last.state
                && now.saturating_sub(*sent.get_or_insert(now)) >= RESEND_AFTER
            {
                if server.last.tries == TRIES_MAX {
                    server.forget();
                    server.last.flags |= ASKS;
                }
                out.told.push((*node, server.next(number, *announced, &count)));
            }
        }
    }
}
