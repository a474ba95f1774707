//! The subscriptions of a client. A subscriber listens in all available groups, because transactions, scripts
//! and keyspace notifications publish their messages in their own group.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use crate::GroupSet;
use crate::replies::first_text;
use crate::subscriber_counts::NodeCounts;

/// Memory of a subscription besides its name.
const NAME_BYTES: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Channel,
    Pattern,
    Shard,
}

impl Kind {
    /// For a command name in lower case, returns the kind of subscription, and whether the command subscribes
    /// or unsubscribes.
    pub(crate) fn of_command(name: &[u8]) -> Option<(Self, bool)> {
        Some(match name {
            b"subscribe" => (Self::Channel, true),
            b"psubscribe" => (Self::Pattern, true),
            b"ssubscribe" => (Self::Shard, true),
            b"unsubscribe" => (Self::Channel, false),
            b"punsubscribe" => (Self::Pattern, false),
            b"sunsubscribe" => (Self::Shard, false),
            _ => return None,
        })
    }
}

/// The subscriptions of one client, and the groups in which they exist.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    names: [BTreeSet<Bytes>; 3],
    name_bytes: usize,
    /// The groups in which the client listens, or is about to.
    groups: GroupSet,
    /// The kind of the command in flight, and whether that command subscribes.
    changing: Option<(Kind, bool)>,
    /// Messages that must not come before the confirmation of their subscription.
    held: BytesMut,
    /// The subscriber counts of the client's node, if the proxy has ports for clients of Redis Cluster.
    pub(crate) counts: Option<NodeCounts>,
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        let Some(counts) = &self.counts else { return };
        for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
            self.names[kind as usize].iter().for_each(|name| counts.remove(kind, name));
        }
    }
}

impl Subscriptions {
    pub(crate) fn groups(&self) -> GroupSet {
        self.groups
    }

    pub(crate) fn bytes(&self) -> usize {
        self.name_bytes + self.held.len()
    }

    /// Records that a command with `names` channels or patterns goes to `groups`. Returns how many
    /// confirmations each group sends.
    pub(crate) fn begin_change(
        &mut self,
        (kind, begins): (Kind, bool),
        names: usize,
        groups: GroupSet,
    ) -> usize {
        (self.changing, self.groups) = (Some((kind, begins)), groups);
        if names > 0 || begins { names } else { self.names[kind as usize].len() }.max(1)
    }

    /// Records that all groups have answered the command in flight. Returns the messages that were held back
    /// meanwhile.
    pub(crate) fn end_change(&mut self, names: &[Bytes], is_accepted: bool) -> BytesMut {
        if let Some((kind, begins)) = self.changing.take().filter(|_| is_accepted) {
            let own = &mut self.names[kind as usize];
            let all: Vec<Bytes> = if names.is_empty() { own.iter().cloned().collect() } else { Vec::new() };
            for name in names.iter().chain(&all) {
                // A copy, because the name shares a buffer with other commands.
                if begins && own.insert(Bytes::copy_from_slice(name)) {
                    self.name_bytes += NAME_BYTES + name.len();
                    self.counts.iter().for_each(|counts| counts.add(kind, name));
                } else if !begins && own.remove(name) {
                    self.name_bytes -= NAME_BYTES + name.len();
                    self.counts.iter().for_each(|counts| counts.remove(kind, name));
                }
            }
        }
        if self.name_bytes == 0 {
            self.groups = GroupSet::default();
        }
        std::mem::take(&mut self.held)
    }

    /// Lets the client's first subscription, which is in flight, continue without this group. Returns false
    /// if the client already has subscriptions, or would listen in no group.
    pub(crate) fn leave(&mut self, group: u8) -> bool {
        let others = self.groups.without([group].into_iter().collect());
        let is_possible = self.name_bytes == 0 && !others.is_empty();
        if is_possible {
            self.groups = others;
        }
        is_possible
    }

    /// Whether `reply` is a pushed message, and not the reply to a command. In RESP2, a subscriber can send
    /// no command whose reply looks like a message.
    pub(crate) fn is_message(&self, reply: &[u8], group: u8, is_resp3: impl FnOnce() -> bool) -> bool {
        let kind = || first_text(reply).map_or(&[][..], |(kind, _)| kind);
        match reply.first() {
            Some(b'>') => Kind::of_command(kind()).is_none(),
            Some(b'*') if self.groups.contains(group) => {
                !is_resp3() && matches!(kind(), b"message" | b"pmessage" | b"smessage")
            }
            Some(_) | None => false,
        }
    }

    pub(crate) fn pass_on(&mut self, message: &[u8], client: &mut BytesMut) {
        let must_wait = self.changing.is_some_and(|(_, begins)| begins);
        if must_wait { &mut self.held } else { client }.extend_from_slice(message);
    }

    /// Whether the client can miss messages, because it does not listen in every available group.
    pub(crate) fn has_gap(&self, serving: GroupSet) -> bool {
        sabotage!(has_gap());
        !self.groups.is_empty() && !serving.without(self.groups).is_empty()
    }
}
