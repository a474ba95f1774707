//! The stored replies of one client's session, in the order of their sequence numbers. The module `session`
//! decides which replies are stored and forgotten.
//!
//! A cluster has many sessions, and nearly all of them store only the reply of their client's latest write.
//! So a single reply needs no allocation of its own.

use std::collections::VecDeque;

use quorate_keyspace::Reply;
use triomphe::Arc;

use crate::command::Seq;

/// The bytes of a stored reply besides its values, as counted against the limit of a session.
pub(crate) const REPLY_OVERHEAD_BYTES: u64 = 64;

/// The most bytes of values in a reply that counts as small.
const SMALL_BYTES: u64 = 1 << 10;

/// The reply of a command that has run.
#[derive(Clone, Debug)]
pub(crate) struct Recorded {
    /// The checksum of the command.
    pub(crate) checksum: u32,
    pub(crate) reply: Reply,
}

impl Recorded {
    /// The bytes that the reply counts against
    /// [`StateLimits::session_reply_bytes_max`](crate::machine::entry::StateLimits).
    fn bytes(&self) -> u64 {
        REPLY_OVERHEAD_BYTES + self.reply.value_bytes() as u64
    }

    /// The bytes of a small reply; 0 for a large reply.
    pub(crate) fn small_bytes(&self) -> u64 {
        Some(self.bytes()).filter(|bytes| *bytes <= REPLY_OVERHEAD_BYTES + SMALL_BYTES).unwrap_or(0)
    }
}

/// Replies by sequence number.
#[derive(Clone, Debug, Default)]
pub(crate) enum Replies {
    #[default]
    None,
    One(Seq, Recorded),
    /// Several replies, which are shared with snapshots until they change.
    Many(Arc<Many>),
}

/// Two or more replies, in order. A new reply nearly always belongs at the end.
#[derive(Clone, Debug)]
pub(crate) struct Many {
    replies: VecDeque<(Seq, Recorded)>,
    bytes: u64,
}

impl Many {
    /// The index of a reply, or the index at which the reply belongs.
    fn find(&self, seq: Seq) -> Result<usize, usize> {
        match self.replies.back() {
            Some((last, _)) if *last == seq => Ok(self.replies.len() - 1),
            Some((last, _)) if *last > seq => self.replies.binary_search_by_key(&seq, |(seq, _)| *seq),
            Some(_) | None => Err(self.replies.len()),
        }
    }
}

impl Replies {
    pub(crate) fn get(&self, seq: Seq) -> Option<&Recorded> {
        match self {
            Self::One(one, recorded) if *one == seq => Some(recorded),
            Self::None | Self::One(..) => None,
            Self::Many(many) => many.find(seq).ok().map(|at| &many.replies[at].1),
        }
    }

    /// Stores a reply under a sequence number that has no reply yet.
    ///
    /// # Panics
    /// If the number already has a reply, which means that a command was applied twice.
    pub(crate) fn insert(&mut self, seq: Seq, recorded: Recorded) {
        match self {
            Self::None => *self = Self::One(seq, recorded),
            Self::One(other, _) => {
                assert_ne!(*other, seq, "a command was applied twice");
                let Self::One(other, before) = std::mem::take(self) else { return };
                let bytes = before.bytes() + recorded.bytes();
                let mut replies = VecDeque::from([(other, before), (seq, recorded)]);
                if other > seq {
                    replies.swap(0, 1);
                }
                *self = Self::Many(Arc::new(Many { replies, bytes }));
            }
            Self::Many(shared) => {
                let many = Arc::make_mut(shared);
                let at = many.find(seq).expect_err("a command was applied twice");
                many.bytes += recorded.bytes();
                many.replies.insert(at, (seq, recorded));
            }
        }
    }

    /// Whether a command with a higher number has a reply.
    pub(crate) fn has_later(&self, seq: Seq) -> bool {
        match self {
            Self::None => false,
            Self::One(last, _) => *last > seq,
            Self::Many(many) => many.replies.back().is_some_and(|(last, _)| *last > seq),
        }
    }

    fn first(&self) -> Option<Seq> {
        match self {
            Self::None => None,
            Self::One(seq, _) => Some(*seq),
            Self::Many(many) => many.replies.front().map(|(seq, _)| *seq),
        }
    }

    /// Removes the reply with the lowest sequence number, unless that number is above `floor`.
    pub(crate) fn take_first(&mut self, floor: Seq) -> Option<(Seq, Recorded)> {
        if self.first().is_none_or(|first| first > floor) {
            return None;
        }
        let Self::Many(shared) = self else {
            let Self::One(seq, recorded) = std::mem::take(self) else { return None };
            return Some((seq, recorded));
        };
        let many = Arc::make_mut(shared);
        let first = many.replies.pop_front()?;
        many.bytes -= first.1.bytes();
        if many.replies.len() == 1 {
            let (seq, recorded) = many.replies.pop_front()?;
            *self = Self::One(seq, recorded);
        }
        Some(first)
    }

    /// All replies, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Seq, &Recorded)> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One(seq, recorded) => (Some((*seq, recorded)), None),
            Self::Many(many) => (None, Some(&many.replies)),
        };
        let many = many.into_iter().flatten().map(|(seq, recorded)| (*seq, recorded));
        one.into_iter().chain(many)
    }

    /// Bytes of all replies.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::None => 0,
            Self::One(_, recorded) => recorded.bytes(),
            Self::Many(many) => many.bytes,
        }
    }

    /// Bytes of the replies up to `floor`.
    pub(crate) fn bytes_upto(&self, floor: Seq) -> u64 {
        // An earlier command has nearly always removed these replies.
        if self.first().is_none_or(|first| first > floor) {
            return 0;
        }
        self.iter().take_while(|(seq, _)| *seq <= floor).map(|(_, recorded)| recorded.bytes()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn the_first_and_the_others_are_one_map(
            steps in proptest::collection::vec((0u64..16, any::<bool>()), 0..60)
        ) {
            let mut replies = Replies::default();
            let mut model = BTreeMap::new();
            for (number, is_insert) in steps {
                let seq = Seq(number);
                if is_insert && !model.contains_key(&seq) {
                    let reply = Reply::bytes(&vec![0; number as usize]);
                    replies.insert(seq, Recorded { checksum: number as u32, reply });
                    model.insert(seq, number as u32);
                } else if !is_insert {
                    let taken = replies.take_first(seq).map(|(seq, recorded)| (seq, recorded.checksum));
                    let is_due = model.first_key_value().is_some_and(|(first, _)| *first <= seq);
                    prop_assert_eq!(taken, if is_due { model.pop_first() } else { None });
                }
                let held: Vec<_> = replies.iter().map(|(seq, recorded)| (seq, recorded.checksum)).collect();
                prop_assert_eq!(held, model.clone().into_iter().collect::<Vec<_>>());
                let bytes = |upto: u64| {
                    let kept = model.keys().filter(|seq| seq.0 <= upto);
                    kept.map(|seq| REPLY_OVERHEAD_BYTES + seq.0).sum::<u64>()
                };
                prop_assert_eq!((replies.bytes(), replies.bytes_upto(Seq(7))), (bytes(16), bytes(7)));
                prop_assert!((0..16).all(|n| replies.get(Seq(n)).is_some() == model.contains_key(&Seq(n))));
            }
        }
    }
}
