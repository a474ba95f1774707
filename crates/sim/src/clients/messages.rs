//! Checks that each subscriber receives a contiguous part of all published messages, without gaps.

use quorate_resp::Frame;

use crate::invariants::{Violation, violation};
use crate::world::{ClientIndex, World};

/// What a connection receives.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Messages {
    None,
    /// The next message is not known yet. Its place in the order of all messages is at most this one, so that
    /// no message since the subscription is missed.
    FromAtMost(usize),
    /// The next message is the one at this place.
    From(usize),
}

impl Messages {
    /// A subscription was confirmed.
    pub(super) fn from_now(world: &World) -> Self {
        Self::FromAtMost(world.effects().map_or(0, |effects| effects.published().len()))
    }

    /// A message has come.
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
