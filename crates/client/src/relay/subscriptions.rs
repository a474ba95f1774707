//! The commands of a subscriber pass through the queue like all others, so its writes run exactly once. A
//! command such as `SUBSCRIBE` is answered when the server has confirmed each of its channels. Messages
//! answer no command, and go to the client at once.
//!
//! A subscriber that loses its server may have missed messages. It gets the answers to its writes, and is
//! then disconnected, so that its Redis library subscribes again.

use super::reply::Reply;
use super::request::{Role, words};
use super::state::ConnectionState;
use super::{Answer, Command, Output, Relay};

/// The subscriptions of the client on this connection.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    channels: i64,
    patterns: i64,
    sharded_channels: i64,
    /// How many confirmations the oldest command in flight has.
    confirmations: usize,
}

impl Subscriptions {
    fn sharded_channels(&self) -> i64 {
        sabotage!(sharded_channels());
        self.sharded_channels
    }
}

impl Relay {
    /// Whether the client has a subscription, so that messages can arrive at any time.
    #[must_use]
    pub fn is_subscribed(&self) -> bool {
        let own = &self.subscriptions;
        own.channels + own.patterns + own.sharded_channels() > 0
    }

    /// Whether the client is a subscriber in RESP2. A server refuses its commands, except for `PING` and
    /// those about subscriptions. So they need no session.
    pub(super) fn is_restricted(&self) -> bool {
        sabotage!(is_restricted(self.is_subscribed()));
        self.is_subscribed() && !self.knows_messages()
    }

    /// Whether this is a message, which answers no command. In RESP2, a message is an array, and no reply to
    /// a subscriber has as many items.
    pub(super) fn is_message(&self, reply: &impl Reply) -> bool {
        reply.is_push() || self.is_restricted() && reply.length().is_some_and(|length| length >= 3)
    }

    /// Whether the next reply belongs to a command that begins or ends subscriptions.
    pub(super) fn awaits_confirmation(&self) -> bool {
        self.state == ConnectionState::AwaitingReplies
            && self.answered < self.sent
            && self.commands[self.answered].request.role == Role::Subscription
            && !self.is_queueing
    }

    /// Handles a confirmation, which says that the client has `count` subscriptions now. Channels and
    /// patterns are counted together, and sharded channels by themselves.
    pub(super) fn on_confirmation<R>(&mut self, reply: R, count: i64, out: &mut Output<R>) {
        sabotage!(on_confirmation(&mut self.is_counted));
        let mut words = words(&self.commands[self.answered].request.bytes);
        let name = words.next().unwrap_or_default().to_ascii_lowercase();
        let (names, own) = (words.count(), &mut self.subscriptions);
        let (left, others) = match &*name {
            b"subscribe" | b"unsubscribe" => (&mut own.channels, own.patterns),
            b"psubscribe" | b"punsubscribe" => (&mut own.patterns, own.channels),
            _ => (&mut own.sharded_channels, 0),
        };
        *left = count.saturating_sub(others).clamp(0, i64::from(u32::MAX));
        own.confirmations += 1;
        // A command without names ends all subscriptions of its kind.
        let is_complete = if names == 0 { *left == 0 } else { own.confirmations == names };
        out.client.push(Answer::Reply(reply));
        if is_complete {
            self.subscriptions.confirmations = 0;
            self.answered += 1;
            self.retire_answered(true);
        }
    }

    /// Forgets the subscriptions of a connection that has ended. The queue of a subscriber keeps its writes
    /// up to the next subscription, whose messages would hide the gap.
    pub(super) fn lose_subscriptions(&mut self) {
        if self.is_subscribed() {
            let subscribes = |it: &Command| it.request.role == Role::Subscription && !it.is_answered;
            let end = self.commands.iter().position(subscribes).unwrap_or(self.commands.len());
            let last_write = self.commands.range(..end).rposition(|it| it.request.effect.writes());
            // On the next connection, the commands of a restricted client would run.
            self.commands.truncate(last_write.filter(|_| !self.is_restricted()).map_or(0, |last| last + 1));
            self.has_missed_messages = true;
            self.is_over |= self.commands.is_empty();
        }
        self.subscriptions = Subscriptions::default();
    }
}
