//! Puts the replies of several groups into the order of the client's commands. Each group replies in the
//! order of its own commands, so the oldest reply that is held for a group belongs to the oldest command that
//! went there.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::GroupSet;
use crate::command_name::SentCommand;
use crate::divided_command::DividedCommand;

/// The most commands of one client that are in flight to several groups, or whose replies are held. Further
/// commands wait. This is enough for the 1,000 commands that a relay sends at once, in each of 16 groups.
const COMMANDS_MAX: usize = 16_384;
/// No further command of a client begins while its held replies need more memory than this.
pub const HELD_BYTES_MAX: usize = 16 << 20;

/// A command of the client that has no answer yet.
#[derive(Debug)]
pub(crate) struct Unanswered {
    pub(crate) groups: GroupSet,
    /// `None` if the command has gone to one group as a whole.
    pub(crate) divided: Option<DividedCommand>,
    pub(crate) command: SentCommand,
    pub(crate) is_silent: bool,
}

impl Unanswered {
    fn bytes(&self) -> usize {
        // The copy of a whole command shares its memory with the command that a relay holds.
        size_of::<Self>()
            + self.divided.as_ref().map_or(0, |divided| divided.bytes() + self.command.copy.len())
    }
}

/// Why the router has sent a command to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It is the client's command, or the group's part of that command.
    Answer,
    /// `SESSION USE` or `SESSION AT`, which decides the sequence number of the next command.
    Number,
    /// `CLIENT CACHING`.
    Caching,
}

/// A reply that waits for the replies of other groups.
#[derive(Debug)]
struct HeldReply {
    reply: Bytes,
    /// The messages that the group has pushed after the reply.
    messages: BytesMut,
}

impl HeldReply {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.reply.len() + self.messages.len()
    }
}

#[derive(Debug, Default)]
struct OfGroup {
    in_flight: VecDeque<Purpose>,
    held: VecDeque<HeldReply>,
}

/// A command with the replies of all its groups.
pub(crate) struct Answered {
    pub(crate) command: Unanswered,
    pub(crate) replies: Vec<(u8, Bytes)>,
    /// The messages that the client gets after the answer.
    pub(crate) messages: BytesMut,
}

/// The commands of one client that were sent without waiting for other groups.
#[derive(Debug, Default)]
pub(crate) struct ReplyOrder {
    commands: VecDeque<Unanswered>,
    command_bytes: usize,
    /// By the number of the group, up to the highest group in use.
    groups: Vec<OfGroup>,
    held_bytes: usize,
}

impl ReplyOrder {
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.command_bytes + self.held_bytes
    }

    pub(crate) fn has_room(&self) -> bool {
        self.commands.len() < COMMANDS_MAX && self.held_bytes <= HELD_BYTES_MAX
    }

    /// Whether further replies of this group should be read. While the held replies need more than
    /// `bytes_max`, only the groups without a held reply are read, because the oldest command may wait for
    /// one of those.
    pub(crate) fn takes_replies(&self, group: u8, bytes_max: usize) -> bool {
        sabotage!(takes_replies(self.held_bytes <= bytes_max));
        self.held_bytes <= bytes_max || self.of_group(group).is_none_or(|it| it.held.is_empty())
    }

    fn of_group(&self, group: u8) -> Option<&OfGroup> {
        self.groups.get(usize::from(group - 1))
    }

    /// Whether this group owes a reply.
    pub(crate) fn expects(&self, group: u8) -> bool {
        self.of_group(group).is_some_and(|it| !it.in_flight.is_empty())
    }

    /// The groups that have received a command which the client has no answer to.
    pub(crate) fn groups(&self) -> GroupSet {
        let used = (1..).zip(&self.groups).filter(|(_, it)| !it.in_flight.is_empty() || !it.held.is_empty());
        used.map(|(group, _)| group).collect()
    }

    /// Records that a command was sent to this group.
    pub(crate) fn sent(&mut self, group: u8, purpose: Purpose) {
        if self.groups.len() < group.into() {
            self.groups.resize_with(group.into(), OfGroup::default);
        }
        self.groups[usize::from(group - 1)].in_flight.push_back(purpose);
    }

    /// Adds a command of the client. Each of its groups must have received one [`Purpose::Answer`].
    pub(crate) fn push(&mut self, command: Unanswered) {
        self.command_bytes += command.bytes();
        self.commands.push_back(command);
    }

    /// Takes the next reply of this group, and returns the purpose of its command.
    pub(crate) fn received(&mut self, group: u8, reply: Bytes) -> Option<Purpose> {
        let OfGroup { in_flight, held } = self.groups.get_mut(usize::from(group - 1))?;
        let purpose = in_flight.pop_front()?;
        if purpose == Purpose::Answer {
            let reply = HeldReply { reply, messages: BytesMut::new() };
            self.held_bytes += reply.bytes();
            held.push_back(reply);
        }
        Some(purpose)
    }

    /// Holds a pushed message if an earlier reply of its group is held, and returns whether that is so. If an
    /// invalidation overtook the reply with the old value, the client would cache that value for good.
    pub(crate) fn hold_message(&mut self, group: u8, message: &[u8]) -> bool {
        sabotage!(hold_message());
        let last = self.groups.get_mut(usize::from(group - 1)).and_then(|it| it.held.back_mut());
        let Some(HeldReply { messages, .. }) = last else { return false };
        messages.extend_from_slice(message);
        self.held_bytes += message.len();
        true
    }

    fn has_replies(&self, command: &Unanswered) -> bool {
        command.groups.iter().all(|group| self.of_group(group).is_some_and(|it| !it.held.is_empty()))
    }

    /// How many of the oldest commands may be the next to get an answer.
    fn candidates() -> usize {
        sabotage!(candidates());
        1
    }

    /// Removes the oldest command, if all its groups have replied.
    pub(crate) fn take_answered(&mut self) -> Option<Answered> {
        let at = self.commands.iter().take(Self::candidates()).position(|it| self.has_replies(it))?;
        let command = self.commands.remove(at)?;
        self.command_bytes -= command.bytes();
        let (mut replies, mut messages) = (Vec::new(), BytesMut::new());
        for group in command.groups.iter() {
            let held = self.groups[usize::from(group - 1)].held.pop_front()?;
            self.held_bytes -= held.bytes();
            messages.extend_from_slice(&held.messages);
            replies.push((group, held.reply));
        }
        if self.is_empty() && self.groups().is_empty() {
            // An idle client must not keep the memory of its longest pipeline.
            *self = Self::default();
        }
        Some(Answered { command, replies, messages })
    }

    /// Drops the first command whose reply from this group has not arrived, and all later commands. The
    /// connection to the group has ended, and the client would take a later answer for the missing one.
    pub(crate) fn abandon_from(&mut self, group: u8) {
        let arrived = self.of_group(group).map_or(0, |it| it.held.len());
        let mut of_group = (0..).zip(&self.commands).filter(|(_, command)| command.groups.contains(group));
        if let Some((at, _)) = of_group.nth(arrived) {
            self.commands.truncate(at);
        }
    }

    /// Drops all commands, because an earlier command will never get its answer.
    pub(crate) fn abandon_all(&mut self) {
        sabotage!(abandon_all());
        self.commands.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(order: &mut ReplyOrder, group: u8) {
        order.sent(group, Purpose::Answer);
        let (groups, command) = (GroupSet::of(group), SentCommand::default());
        order.push(Unanswered { groups, divided: None, command, is_silent: false });
    }

    #[test]
    fn a_slow_group_limits_the_commands_and_replies_behind_it() {
        let mut order = ReplyOrder::default();
        (0..COMMANDS_MAX).for_each(|_| send(&mut order, 1));
        assert!(!order.has_room());

        let mut order = ReplyOrder::default();
        [1, 2].into_iter().for_each(|group| send(&mut order, group));
        order.received(2, vec![0; HELD_BYTES_MAX].into());
        assert!(order.take_answered().is_none() && !order.has_room());
        order.received(1, Bytes::new());
        assert_eq!(std::iter::from_fn(|| order.take_answered()).count(), 2);
        assert!(order.has_room() && order.bytes() == 0);
    }
}
