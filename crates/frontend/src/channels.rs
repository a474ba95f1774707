//! Which clients of this server receive the messages of which channels.
//!
//! Messages are part of the log. So every server sees all of them, in the same order, and passes them on to
//! its own clients. A server needs the subscriptions of the other servers only to count receivers. Here, a
//! *step* is a unit of work in pattern matching, and an *input* is one `Input::Published`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_keyspace::commands::messages::CHANNEL_BYTES_MAX;
use quorate_keyspace::{Message as Sent, Published, Route, Value, steps_max};
use quorate_replica::event::Heard;
use quorate_replica::replica::ConnectionId;
use quorate_resp::{Encoder, Protocol};

use crate::clients::ById;
use crate::elsewhere::Elsewhere;
use crate::message::{MESSAGE_BYTES, Message, Shared};
use crate::messages::{Closed, Output};
use crate::patterns::Patterns;

/// The most channels and patterns of one client.
const SUBSCRIPTIONS_MAX: usize = 10_000;
/// The most steps that all patterns of this server may cost together, see [`steps`]. Every message is
/// compared with the patterns.
const PATTERN_STEPS_MAX: usize = 10_000_000;
/// The most steps for matching the messages of one input against patterns. Beyond this, the clients with the
/// most expensive patterns are disconnected. A step takes about a nanosecond.
pub(crate) const SEARCH_STEPS_MAX: usize = 50_000_000;
/// The most batches that one input delivers, summed over all clients. Further receivers are disconnected.
const DELIVERED_MAX: usize = 500_000;
/// The most bytes of messages that are delivered as one batch. A longer message has its own batch.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// The prefix of the channels of key events. A pattern without this prefix gets no key events.
const KEY_EVENTS: &[u8] = b"__key";

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The messages of a channel.
    Channel,
    /// The messages of a sharded channel. Sharded channels have their own namespace.
    Shard,
    /// The messages of all channels whose names match a pattern.
    Pattern,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Shard, Self::Pattern];

    /// The commands that begin and end such subscriptions.
    pub fn commands(self) -> [&'static str; 2] {
        match self {
            Self::Channel => ["subscribe", "unsubscribe"],
            Self::Shard => ["ssubscribe", "sunsubscribe"],
            Self::Pattern => ["psubscribe", "punsubscribe"],
        }
    }
}

/// The servers whose subscribers are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// Only the clients of this server.
    ThisServer,
    /// The clients of all servers that this server can reach.
    AllServers,
}

/// Memory of a subscription besides its name.
const SUBSCRIPTION_BYTES: usize = 200;
/// Additional memory of a subscription to a pattern.
const PATTERN_BYTES: usize = 600;

pub(crate) type Name = (Kind, Bytes);

/// The subscriptions of this server's clients, and the numbers of subscribers on the other servers.
#[derive(Debug, Default)]
pub struct Channels {
    subscribers: BTreeMap<Name, BTreeSet<ConnectionId>>,
    by_client: BTreeMap<ConnectionId, Subscriptions>,
    patterns: Patterns,
    /// The cost of all patterns, limited by [`PATTERN_STEPS_MAX`].
    pattern_steps: usize,
    elsewhere: Elsewhere,
    /// Subscriptions that begin when the other servers know of them, oldest first.
    pending: VecDeque<Pending>,
    /// The clients that wait for each pending subscription.
    awaited: BTreeMap<Name, BTreeSet<ConnectionId>>,
}

#[derive(Debug)]
struct Pending {
    client: ConnectionId,
    /// The tag that identifies the subscribing command in the client's outbox.
    tag: u64,
    names: Vec<Name>,
    /// The number of the announcement, see [`Elsewhere::knows`].
    number: u64,
}

/// The channels and patterns of one client.
#[derive(Debug, Default)]
pub struct Subscriptions {
    names: BTreeSet<Name>,
    /// How many of the names are sharded channels.
    shards: usize,
    /// How many of the names are patterns.
    patterns: usize,
    /// Bytes of all names.
    bytes: usize,
    /// The cost of the client's patterns, see [`steps`].
    pattern_steps: usize,
}

impl Subscriptions {
    /// The number of subscriptions to report to the client. Sharded channels are counted separately.
    fn count(&self, kind: Kind) -> usize {
        if kind == Kind::Shard { self.shards } else { self.names.len() - self.shards }
    }

    fn memory_bytes(&self) -> usize {
        self.bytes + self.names.len() * SUBSCRIPTION_BYTES + self.patterns * PATTERN_BYTES
    }

    /// The number of subscriptions of one kind.
    pub fn count_of(&self, kind: Kind) -> usize {
        match kind {
            Kind::Channel => self.names.len() - self.shards - self.patterns,
            Kind::Shard => self.shards,
            Kind::Pattern => self.patterns,
        }
    }

    /// The names of one kind.
    pub fn names(&self, kind: Kind) -> impl Iterator<Item = &Bytes> {
        self.names.iter().filter(move |(other, _)| *other == kind).map(|(_, name)| name)
    }
}

/// The cost of comparing a pattern with the longest name of a channel. A pattern whose only star is at its
/// end costs one step for each byte.
fn steps(pattern: &[u8]) -> usize {
    steps_max(pattern, CHANNEL_BYTES_MAX)
}

impl Channels {
    /// All subscribers.
    pub fn subscribers(&self) -> impl Iterator<Item = (ConnectionId, &Subscriptions)> {
        self.by_client.iter().map(|(client, all)| (*client, all))
    }

    /// The subscriptions of a client, if it has any.
    pub fn of_client(&self, client: ConnectionId) -> Option<&Subscriptions> {
        self.by_client.get(&client)
    }

    /// The number of channels and patterns of a client.
    pub fn count(&self, client: ConnectionId) -> usize {
        self.by_client.get(&client).map_or(0, |all| all.names.len())
    }

    /// How many clients have subscriptions.
    pub fn clients(&self) -> usize {
        self.by_client.len()
    }

    /// Memory of the subscriptions of a client.
    pub fn bytes(&self, client: ConnectionId) -> usize {
        self.by_client.get(&client).map_or(0, Subscriptions::memory_bytes)
    }

    /// The different names to which clients of all servers have subscribed.
    pub fn all(&self, kind: Kind) -> BTreeSet<&Bytes> {
        self.names(kind, Counted::AllServers)
    }

    /// The different names to which the clients of the `counted` servers have subscribed.
    pub fn names(&self, kind: Kind, counted: Counted) -> BTreeSet<&Bytes> {
        let elsewhere = self.elsewhere.counts().filter(|_| counted == Counted::AllServers);
        let all = self.subscribers.keys().chain(elsewhere.flat_map(BTreeMap::keys));
        all.filter(|(other, _)| *other == kind).map(|(_, name)| name).collect()
    }

    /// How many clients of all servers have this subscription.
    pub fn subscribed(&self, kind: Kind, name: &[u8]) -> usize {
        self.subscribers_of(kind, name, Counted::AllServers)
    }

    /// How many clients of the `counted` servers have this subscription.
    pub fn subscribers_of(&self, kind: Kind, name: &[u8], counted: Counted) -> usize {
        let name = (kind, Bytes::copy_from_slice(name));
        let elsewhere = self.elsewhere.counts().filter(|_| counted == Counted::AllServers);
        let elsewhere: usize =
            elsewhere.filter_map(|counts| counts.get(&name)).map(|count| *count as usize).sum();
        self.subscribers.get(&name).map_or(0, BTreeSet::len) + elsewhere
    }

    /// How many times the clients of all servers receive a message. Patterns are no longer counted once the
    /// messages of a transaction have used [`SEARCH_STEPS_MAX`].
    pub(crate) fn receivers(&self, route: Route, channel: &[u8], left: &mut usize) -> usize {
        if route == Route::Shard {
            return self.subscribed(Kind::Shard, channel);
        }
        let mut count = self.subscribed(Kind::Channel, channel);
        if channel.len() <= CHANNEL_BYTES_MAX {
            let own = |pattern: &Bytes| self.subscribers.get(&(Kind::Pattern, pattern.clone()));
            let count_own = |pattern| count += own(pattern).map_or(0, BTreeSet::len);
            if self.patterns.find(channel, left, count_own).is_some() {
                count += self.elsewhere.matching(channel, left);
            }
        }
        count
    }

    /// Whether this client receives the messages of this channel by its name.
    pub(crate) fn has(&self, client: ConnectionId, channel: &[u8]) -> bool {
        let names = self.by_client.get(&client).map(|all| &all.names);
        names.is_some_and(|names| names.contains(&(Kind::Channel, Bytes::copy_from_slice(channel))))
    }

    /// Whether any client of this server has subscribed to key events.
    pub(crate) fn want_events(&self) -> bool {
        let first = |kind| self.subscribers.range((kind, Bytes::from_static(KEY_EVENTS))..).next();
        let mut names = [Kind::Channel, Kind::Pattern].into_iter().filter_map(first);
        names.any(|((_, name), _)| name.starts_with(KEY_EVENTS))
    }

    /// Whether there is room for these subscriptions.
    pub(crate) fn check(&self, client: ConnectionId, kind: Kind, names: &[Bytes]) -> Result<(), String> {
        if let Some(long) = names.iter().find(|name| name.len() > CHANNEL_BYTES_MAX) {
            return Err(format!(
                "the name of a channel has {} bytes, the limit is {CHANNEL_BYTES_MAX}",
                long.len()
            ));
        }
        if self.count(client) + names.len() > SUBSCRIPTIONS_MAX {
            return Err(format!("a client can have {SUBSCRIPTIONS_MAX} subscriptions"));
        }
        let new: usize = names.iter().map(|name| steps(name)).sum();
        if kind == Kind::Pattern && self.pattern_steps + new > PATTERN_STEPS_MAX {
            return Err(
                "this server has too many long patterns with text after a *: use other patterns".to_owned()
            );
        }
        Ok(())
    }

    /// Lets the other servers know of these subscriptions before they begin.
    pub(crate) fn announce(&mut self, (client, tag): (ConnectionId, u64), kind: Kind, names: &[Bytes]) {
        let names: Vec<Name> = names.iter().map(|name| (kind, name.clone())).collect();
        for name in &names {
            self.elsewhere.changes(name);
            self.awaited.entry(name.clone()).or_default().insert(client);
        }
        self.pending.push_back(Pending { client, tag, names, number: self.elsewhere.announce() });
    }

    /// The client and the tag of a command whose subscriptions can begin.
    pub(crate) fn take_ready(&mut self) -> Option<(ConnectionId, u64)> {
        let ready = self.pending.pop_front_if(|pending| self.elsewhere.knows(pending.number))?;
        ready.names.iter().for_each(|name| withdraw(&mut self.awaited, name, ready.client));
        Some((ready.client, ready.tag))
    }

    /// Whether another server has not yet confirmed a message about this server's subscriptions.
    pub(crate) fn is_waiting(&self) -> bool {
        self.elsewhere.is_waiting()
    }

    pub(crate) fn heard(&mut self, heard: Heard, out: &mut Output) {
        let own = self.subscribers.keys().chain(self.awaited.keys()).cloned();
        self.elsewhere.heard(heard, own, out);
        self.tell_others(None, out);
    }

    /// Tells the other servers what has changed. If `now` is given, also resends the messages that they have
    /// not confirmed.
    pub(crate) fn tell_others(&mut self, now: Option<Duration>, out: &mut Output) {
        let Self { subscribers, awaited, elsewhere, .. } = self;
        let count = |name: &Name| {
            let begun = subscribers.get(name);
            let new = awaited.get(name).into_iter().flatten();
            let new = new.filter(|client| !begun.is_some_and(|all| all.contains(*client))).count();
            u32::try_from(begun.map_or(0, BTreeSet::len) + new).unwrap_or(u32::MAX)
        };
        elsewhere.send(count, out);
        if let Some(now) = now {
            elsewhere.tick(now, count, out);
        }
    }

    /// Begins these subscriptions, and returns the answer: one message for each.
    pub(crate) fn begin(
        &mut self,
        client: ConnectionId,
        protocol: Protocol,
        kind: Kind,
        names: &[Bytes],
    ) -> Bytes {
        let [word, _] = kind.commands();
        let mut answer = BytesMut::new();
        for name in names {
            let count = self.subscribe(client, (kind, Bytes::copy_from_slice(name)));
            put(&mut answer, protocol, word, Some(name), count);
        }
        answer.freeze()
    }

    /// Ends these subscriptions, or all of this kind, and returns the answer.
    pub(crate) fn end(
        &mut self,
        client: ConnectionId,
        protocol: Protocol,
        kind: Kind,
        names: &[Bytes],
    ) -> Bytes {
        let [_, word] = kind.commands();
        let names: Vec<Bytes> = match names {
            [] => self.of_client(client).into_iter().flat_map(|all| all.names(kind)).cloned().collect(),
            names => names.to_vec(),
        };
        let mut answer = BytesMut::new();
        if names.is_empty() {
            let count = self.by_client.get(&client).map_or(0, |all| all.count(kind));
            put(&mut answer, protocol, word, None, count);
        }
        for name in names {
            let count = self.unsubscribe(client, &(kind, name.clone()));
            put(&mut answer, protocol, word, Some(&name), count);
        }
        answer.freeze()
    }

    /// Adds a subscription, and returns how many subscriptions the client then has.
    fn subscribe(&mut self, client: ConnectionId, name: Name) -> usize {
        let subscribers = self.subscribers.entry(name.clone()).or_default();
        let steps = if name.0 == Kind::Pattern { steps(&name.1) } else { 0 };
        if subscribers.is_empty() && steps > 0 {
            self.pattern_steps += steps;
            self.patterns.add(&name.1);
        }
        subscribers.insert(client);
        let all = self.by_client.entry(client).or_default();
        let (kind, bytes) = (name.0, name.1.len());
        if all.names.insert(name) {
            all.bytes += bytes;
            all.pattern_steps += steps;
            all.shards += usize::from(kind == Kind::Shard);
            all.patterns += usize::from(kind == Kind::Pattern);
        }
        all.count(kind)
    }

    /// Removes a subscription, and returns how many subscriptions are left.
    fn unsubscribe(&mut self, client: ConnectionId, name: &Name) -> usize {
        self.remove(client, name);
        let Some(all) = self.by_client.get_mut(&client) else { return 0 };
        if all.names.remove(name) {
            all.bytes -= name.1.len();
            all.pattern_steps -= if name.0 == Kind::Pattern { steps(&name.1) } else { 0 };
            all.shards -= usize::from(name.0 == Kind::Shard);
            all.patterns -= usize::from(name.0 == Kind::Pattern);
        }
        let left = all.count(name.0);
        if all.names.is_empty() {
            self.by_client.remove(&client);
        }
        left
    }

    /// Removes all subscriptions of a client whose connection has ended or was reset.
    pub(crate) fn forget(&mut self, client: ConnectionId) {
        for name in self.by_client.remove(&client).unwrap_or_default().names {
            self.remove(client, &name);
        }
        let Self { pending, awaited, elsewhere, .. } = self;
        pending.retain(|pending| {
            let stays = pending.client != client;
            for name in pending.names.iter().filter(|_| !stays) {
                elsewhere.changes(name);
                withdraw(awaited, name, client);
            }
            stays
        });
    }

    fn remove(&mut self, client: ConnectionId, name: &Name) {
        let Some(subscribers) = self.subscribers.get_mut(name) else { return };
        subscribers.remove(&client);
        self.elsewhere.changes(name);
        if subscribers.is_empty() {
            self.subscribers.remove(name);
            if name.0 == Kind::Pattern {
                self.pattern_steps -= steps(&name.1);
                self.patterns.remove(&name.1);
            }
        }
    }

    /// Passes messages on to the clients.
    pub(crate) fn deliver(
        &mut self,
        published: &Published,
        (clients, bytes_left): (&mut ById, usize),
        out: &mut Output,
    ) {
        if published.has_gap {
            // The subscribers would miss messages without noticing it, so they are disconnected.
            out.closed.extend(self.by_client.keys().map(|id| (*id, Closed::MissesMessages)));
            return;
        }
        if self.by_client.is_empty() {
            return;
        }
        let mut steps_left = SEARCH_STEPS_MAX;
        let mut delivery =
            Delivery { clients, messages_left: DELIVERED_MAX, bytes_left, told: BTreeSet::new() };
        let mut batch = Batch::default();
        for message in &published.messages {
            let receivers = loop {
                if let Some(receivers) = self.receivers_of(message.route, &message.channel, &mut steps_left) {
                    break receivers;
                }
                steps_left = SEARCH_STEPS_MAX / 8;
                self.close_most_expensive(out);
            };
            if receivers.is_empty() {
                continue;
            }
            if !batch.takes(&receivers, message) {
                self.pass_on(&std::mem::take(&mut batch), &mut delivery, out);
                batch.receivers = receivers;
            }
            batch.bytes += bytes_of(message);
            batch.messages.push(message);
        }
        self.pass_on(&batch, &mut delivery, out);
        if published.lacks_events {
            let wants = |(_, all): &(&ConnectionId, &Subscriptions)| {
                all.names.iter().any(|(kind, name)| *kind != Kind::Shard && name.starts_with(KEY_EVENTS))
            };
            let clients = self.by_client.iter().filter(wants);
            out.closed.extend(clients.map(|(id, _)| (*id, Closed::MissesMessages)));
        }
        out.answered.extend(delivery.told);
    }

    /// Gives these messages to their receivers, who share the bytes.
    fn pass_on(&mut self, batch: &Batch<'_>, delivery: &mut Delivery<'_>, out: &mut Output) {
        let Batch { receivers, messages, bytes } = batch;
        let groups = || receivers.chunk_by(|(_, one), (_, other)| one == other);
        let text = if let [message] = messages[..] { Some(Value::copy_from(&message.text)) } else { None };
        let copied = bytes - text.as_ref().map_or(0, Value::len);
        let pattern = |group: &[Receiver]| group[0].1.as_ref().map_or(0, Bytes::len);
        let copied: usize = groups().map(|group| copied + pattern(group) * messages.len()).sum();
        let bytes = MESSAGE_BYTES * receivers.len() + copied;
        let left =
            delivery.messages_left.checked_sub(receivers.len()).zip(delivery.bytes_left.checked_sub(bytes));
        let Some(left) = left else {
            receivers.iter().for_each(|(id, _)| self.close(*id, out));
            return;
        };
        (delivery.messages_left, delivery.bytes_left) = left;
        for group in groups() {
            let mut shared = Shared::default();
            for (id, pattern) in group {
                let Some(client) = delivery.clients.get_mut(id) else { continue };
                let protocol = client.protocol;
                let message =
                    shared.of(protocol, || encode(protocol, pattern.as_ref(), messages, text.as_ref()));
                match client.tell(client.outbox.answered(), message) {
                    Ok(()) => drop(delivery.told.insert(*id)),
                    Err(why) => out.closed.push((*id, why)),
                }
            }
        }
    }

    /// Disconnects a subscriber that would otherwise miss messages without noticing it.
    fn close(&mut self, client: ConnectionId, out: &mut Output) {
        if self.by_client.contains_key(&client) {
            self.forget(client);
            out.closed.push((client, Closed::MissesMessages));
        }
    }

    /// Called when matching takes too long. Closes the connections whose patterns cause nearly all of the
    /// cost.
    fn close_most_expensive(&mut self, out: &mut Output) {
        let mut clients: Vec<(usize, ConnectionId)> =
            self.by_client.iter().map(|(id, all)| (all.pattern_steps, *id)).collect();
        clients.sort_unstable();
        let mut left: usize = clients.iter().map(|(steps, _)| steps).sum();
        let stays = left / 8;
        while left > stays
            && let Some((steps, client)) = clients.pop()
        {
            left -= steps;
            self.close(client, out);
        }
    }

    /// The clients that receive messages of this channel, each with the pattern that matches. `None` if
    /// finding them exceeds `steps_left`.
    fn receivers_of(&self, route: Route, channel: &[u8], steps_left: &mut usize) -> Option<Vec<Receiver>> {
        let kind = if route == Route::Shard { Kind::Shard } else { Kind::Channel };
        let direct = self.subscribers.get(&(kind, Bytes::copy_from_slice(channel)));
        let mut receivers: Vec<Receiver> = direct.into_iter().flatten().map(|id| (*id, None)).collect();
        if route == Route::Shard {
            return Some(receivers);
        }
        self.patterns.find(channel, steps_left, |pattern| {
            let is_meant = route == Route::Channel || pattern.starts_with(KEY_EVENTS);
            let clients = self.subscribers.get(&(Kind::Pattern, pattern.clone())).filter(|_| is_meant);
            receivers.extend(clients.into_iter().flatten().map(|id| (*id, Some(pattern.clone()))));
        })?;
        Some(receivers)
    }
}

/// A client that gets a message, and the matching pattern if the client has subscribed by pattern.
type Receiver = (ConnectionId, Option<Bytes>);

/// Consecutive messages with the same receivers. Each receiver gets them in one piece.
#[derive(Default)]
struct Batch<'a> {
    receivers: Vec<Receiver>,
    messages: Vec<&'a Sent>,
    bytes: usize,
}

impl Batch<'_> {
    /// Whether this message can join the batch. It cannot if the receivers match through different patterns:
    /// a batch is sent once for each subscription, so a client with two matching subscriptions would get the
    /// messages 1 and 2 in the order 1 2 1 2 instead of 1 1 2 2.
    fn takes(&self, receivers: &[Receiver], message: &Sent) -> bool {
        let pattern = |receiver: Option<&Receiver>| receiver.and_then(|(_, pattern)| pattern.clone());
        self.bytes + bytes_of(message) <= BATCH_BYTES_MAX
            && pattern(receivers.first()) == pattern(receivers.last())
            && self.receivers == receivers
    }
}

/// The bytes that a message needs in a batch.
fn bytes_of(message: &Sent) -> usize {
    MESSAGE_BYTES + message.channel.len() + message.text.len()
}

/// The budget for delivering all messages of one input.
struct Delivery<'a> {
    clients: &'a mut ById,
    messages_left: usize,
    bytes_left: usize,
    /// The clients that have received messages. The socket of each is written once, at the end.
    told: BTreeSet<ConnectionId>,
}

/// Encodes a batch. If the batch has only one message, `text` is its payload, which is shared and not copied.
fn encode(protocol: Protocol, pattern: Option<&Bytes>, messages: &[&Sent], text: Option<&Value>) -> Message {
    let parts = |message: &Sent| match (message.route, pattern) {
        (Route::Shard, _) => vec![Bytes::from_static(b"smessage"), message.channel.clone()],
        (_, None) => vec![Bytes::from_static(b"message"), message.channel.clone()],
        (_, Some(pattern)) => {
            vec![Bytes::from_static(b"pmessage"), pattern.clone(), message.channel.clone()]
        }
    };
    if let (Some(text), [message]) = (text, messages) {
        return Message::with_text(protocol, &parts(message), text);
    }
    Message::new(protocol, |reply| {
        for message in messages {
            let parts = parts(message);
            reply.push(parts.len() + 1);
            parts.iter().for_each(|part| reply.bulk(part));
            reply.bulk(&message.text);
        }
    })
}

/// Records that this client no longer waits for this subscription.
fn withdraw(awaited: &mut BTreeMap<Name, BTreeSet<ConnectionId>>, name: &Name, client: ConnectionId) {
    let Some(clients) = awaited.get_mut(name) else { return };
    clients.remove(&client);
    if clients.is_empty() {
        awaited.remove(name);
    }
}

fn put(out: &mut BytesMut, protocol: Protocol, word: &str, name: Option<&[u8]>, count: usize) {
    let mut encoder = Encoder::new(out, protocol);
    encoder.push(3);
    encoder.bulk(word.as_bytes());
    encoder.bulk_or_null(name);
    encoder.integer(count as i64);
}
