//! Checks that each subscriber receives a contiguous part of all published messages, without gaps.

use quorate_resp::Frame;

use crate::invariants::{Violation, violation};
use crate::world::{ClientIndex, World};

/// The position of a subscriber in the order of all published messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Messages {
    None,
    /// The position of the next message is not known yet, but must be at most this number. Otherwise, the
    /// subscriber would miss a message that was published after it subscribed.
    FromAtMost(usize),
    /// The next message must be the message at this position.
    From(usize),
}

impl Messages {
    /// The state right after a subscription was confirmed.
    pub(super) fn from_now(world: &World) -> Self {
        Self::FromAtMost(world.effects().map_or(0, |effects| effects.published().len()))
    }

    /// Checks that a received message is the next expected message.
    pub(super) fn heard(
        &mut self,
        world: &World,
        client: ClientIndex,
        text: &Frame,
    ) -> Result<(), Violation> {
        let text = text.as_text().cloned().unwrap_or_default();
        let all = world.effects().map_or(&[][..], |effects| effects.published());
        let is_it = |at: &usize| all.get(*at).is_some_and(|message| message.text == text);
        // Every message is unique, so its content identifies its place.
        let at = match self {
            Self::From(next) => Some(*next).filter(is_it),
            Self::FromAtMost(last) => (0..=*last).rev().find(is_it),
            Self::None => None,
        };
        let Some(at) = at else {
            let details = format!("c{client} got {} and expected {self:?}", text.escape_ascii());
            return violation("messages", details);
        };
        *self = Self::From(at + 1);
        Ok(())
    }
}
