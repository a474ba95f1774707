//! While a client is subscribed, its commands and the server's replies pass unchanged. The relay only watches
//! for the end of the last subscription, because from then on the relay numbers the commands again.

use memchr::memmem;
use quorate_resp::encode_command;

use super::reply::Reply;
use super::request::{Request, Role};
use super::state::ConnectionState;
use super::{Answer, Output, Relay, UNSENT};

/// The relay sends this text with `PING` after the last subscription has ended. No Pub/Sub message can follow
/// the reply to that `PING`.
const MARK: &[u8] = b"no more messages";
/// A server that has accepted `SESSION USE` goes on numbering the commands of a subscriber, and stores the
/// replies to its writes. A later write with one of these numbers would count as a duplicate, and would not
/// run. So the relay leaves out this many numbers, which is more than a subscriber can use before its session
/// is old.
const NUMBERS_OF_SUBSCRIBER: u64 = 1 << 32;

/// The state of a subscriber on the server, as far as the relay knows it.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(super) struct Listener {
    /// The client is subscribed to channels or patterns.
    has_channels: bool,
    /// The client is subscribed to sharded channels, which a server counts separately.
    has_shards: bool,
    /// The subscriber has changed the connection, for example with `SELECT`. The relay does not know whether
    /// the server has accepted the change. So the client cannot move to another connection, even after the
    /// last subscription.
    is_pinned: bool,
    /// The client has listened at some time.
    pub(super) has_begun: bool,
    /// The subscriber has sent a command that may write.
    has_written: bool,
}

impl Listener {
    /// Updates the subscriptions if this reply confirms that a subscription begins or ends.
    pub(super) fn note(&mut self, reply: &impl Reply) {
        match reply.subscriptions() {
            Some((true, count)) => self.has_shards = count > 0,
            Some((false, count)) => self.has_channels = count > 0,
            None => {}
        }
    }

    fn is_subscribed(&self) -> bool {
        sabotage!(is_subscribed());
        self.has_channels || self.has_shards
    }
}

impl Relay {
    /// Sends a command without a sequence number. Returns whether the command ends a subscription.
    pub(super) fn pass<R>(&mut self, request: &Request, out: &mut Output<R>) -> bool {
        out.server.extend_from_slice(&request.bytes);
        self.listener.is_pinned |= request.changes_settings()
            || matches!(request.role, Role::Multi | Role::Watch | Role::ClientReply(_));
        if request.effect.writes() && !std::mem::replace(&mut self.listener.has_written, true) {
            self.skip_numbers_of_subscriber();
        }
        request.ends_subscription()
    }

    fn skip_numbers_of_subscriber(&mut self) {
        sabotage!(skip_numbers_of_subscriber());
        self.latest += NUMBERS_OF_SUBSCRIBER;
    }

    /// How many commands at the beginning of the queue are subscriptions.
    pub(super) fn subscriptions(&self) -> usize {
        self.commands.iter().take_while(|command| command.request.role == Role::Listen).count()
    }

    /// Sends the subscriptions at the beginning of the queue. They stay in the queue until the first reply,
    /// so that they can be retried.
    pub(super) fn send_subscriptions<R>(&mut self, out: &mut Output<R>) {
        self.listener = Listener { has_begun: true, ..Listener::default() };
        let mut is_unsubscribing = false;
        for at in 0..self.subscriptions() {
            is_unsubscribing = self.pass(&self.commands[at].request.clone(), out);
        }
        self.state = ConnectionState::AwaitingMessages { has_first_reply: false, is_unsubscribing };
    }

    /// Sends the rest of the queue without sequence numbers, and waits for messages.
    fn keep_listening<R>(&mut self, mut is_unsubscribing: bool, out: &mut Output<R>) {
        while let Some(command) = self.commands.pop_front() {
            is_unsubscribing = self.pass(&command.request, out);
        }
        self.state = ConnectionState::AwaitingMessages { has_first_reply: true, is_unsubscribing };
    }

    /// Handles a reply or a message for a subscriber.
    pub(super) fn on_message<R: Reply>(
        &mut self,
        reply: R,
        has_first_reply: bool,
        is_unsubscribing: bool,
        out: &mut Output<R>,
    ) {
        self.listener.note(&reply);
        let mut is_refused = false;
        if !has_first_reply {
            let count = self.subscriptions();
            is_refused = count == 1 && reply.error().is_some();
            self.commands.drain(..count);
            self.is_counted = false;
        }
        let is_free = !self.listener.is_subscribed() && !self.listener.is_pinned;
        if is_refused {
            self.state = ConnectionState::AwaitingReplies;
        } else if is_unsubscribing && is_free && reply.ends_listening() {
            // Several commands may have unsubscribed, and each gets confirmations. The reply to `PING` marks
            // the end of the confirmations.
            encode_command(&mut out.server, &[b"PING", MARK]);
            self.state = ConnectionState::AwaitingPong;
        } else {
            self.keep_listening(is_unsubscribing, out);
        }
        out.client.push(Answer::Reply(reply));
    }

    /// Handles what arrives while the relay waits for the reply to its `PING`.
    pub(super) fn on_pong_or_message<R: Reply>(&mut self, reply: R, out: &mut Output<R>) {
        if !is_answer_to_mark(&reply) {
            self.listener.note(&reply);
            // These errors can answer either the `PING` or a command of the client, so later replies could be
            // matched to the wrong commands.
            let is_unclear = |error: &[u8]| {
                Self::is_temporary(error)
                    || error.starts_with(b"NOAUTH")
                    || error.starts_with(UNSENT.as_bytes())
            };
            self.is_over |= reply.error().is_some_and(is_unclear);
            out.client.push(Answer::Reply(reply));
        } else if self.listener.is_subscribed() {
            // A command that was already in flight has subscribed again.
            self.keep_listening(false, out);
        } else {
            self.state = ConnectionState::AwaitingReplies;
        }
    }
}

fn is_answer_to_mark(reply: &impl Reply) -> bool {
    sabotage!(is_answer_to_mark(reply));
    if let Some(error) = reply.error() {
        return error.starts_with(b"NOPERM") && memmem::find(error, b"'ping' command").is_some();
    }
    // In RESP2, a subscriber gets a list of `pong` and the text.
    let text = if reply.length() == Some(2) { reply.second_text() } else { reply.text() };
    text.is_some_and(|text| text == MARK)
}
