//! After `MONITOR` or its own `SESSION USE`, a client *listens*: its commands and the server's replies pass
//! unchanged for the rest of the connection. The relay no longer matches replies to commands, so it cannot
//! retry, and disconnects the client when the server fails.

use super::reply::Reply;
use super::request::Role;
use super::state::ConnectionState;
use super::{Answer, Output, Relay};

impl Relay {
    /// Whether the server has begun to answer a client that listens.
    pub(super) fn is_listening(&self) -> bool {
        self.state == ConnectionState::AwaitingMessages { has_first_reply: true }
    }

    /// How many commands at the beginning of the queue make the client listen.
    pub(super) fn listening_commands(&self) -> usize {
        self.commands.iter().take_while(|command| command.request.role == Role::Listen).count()
    }

    /// Sends these commands. They stay in the queue until the first reply, so that they can be retried.
    pub(super) fn begin_listening<R>(&mut self, out: &mut Output<R>) {
        for command in self.commands.range(..self.listening_commands()) {
            out.server.extend_from_slice(&command.request.bytes);
        }
        self.state = ConnectionState::AwaitingMessages { has_first_reply: false };
    }

    /// Handles a reply or a message for a client that listens.
    pub(super) fn on_message<R: Reply>(&mut self, reply: R, has_first_reply: bool, out: &mut Output<R>) {
        if !has_first_reply {
            let count = self.listening_commands();
            self.commands.drain(..count);
            self.is_counted = false;
            if count == 1 && reply.error().is_some() {
                self.state = ConnectionState::AwaitingReplies;
            } else {
                self.commands
                    .drain(..)
                    .for_each(|command| out.server.extend_from_slice(&command.request.bytes));
                self.state = ConnectionState::AwaitingMessages { has_first_reply: true };
            }
        }
        out.client.push(Answer::Reply(reply));
    }
}
