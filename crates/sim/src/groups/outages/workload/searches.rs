//! An application's counter in a search index. A search or an aggregation must find it with every increment
//! that was confirmed before, and with none that was sent later, also while its database moves in a split.

use quorate_resp::Frame;

use crate::groups::text;
use crate::world::prng::Prng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Step {
    Create,
    Increment,
    /// A search that follows this many increments.
    Find(i64),
}

pub(super) struct Document {
    /// The name of the key and of its index.
    name: String,
    has_index: bool,
    sent: i64,
    /// The highest value in any answer.
    seen: i64,
}

impl Document {
    pub(super) fn of(application: usize) -> Self {
        Self { name: format!("document{application}"), has_index: false, sent: 0, seen: 0 }
    }

    /// The commands of the next pipeline.
    pub(super) fn next(&mut self, prng: &mut Prng) -> Vec<(String, Step)> {
        let name = &self.name;
        if !self.has_index {
            return vec![(format!("FT.CREATE {name} PREFIX 1 {name} SCHEMA n NUMERIC"), Step::Create)];
        }
        let count = prng.between(1, 5);
        let command = |_| match prng.below(4) {
            0 => (format!("FT.SEARCH {name} @n>={} RETURN 1 n", self.seen), Step::Find(self.sent)),
            1 => (format!("FT.AGGREGATE {name} * LOAD 1 @n"), Step::Find(self.sent)),
            _ => {
                self.sent += 1;
                (format!("HINCRBY {name} n 1"), Step::Increment)
            }
        };
        (0..count).map(command).collect()
    }

    /// Whether this answer is right. Answers come in the order of their commands.
    pub(super) fn accepts(&mut self, step: Step, answer: &Frame) -> bool {
        let value = match (step, answer) {
            (Step::Create, _) => {
                let exists = matches!(answer, Frame::Error(error) if text(error) == "Index already exists");
                self.has_index = exists || *answer == Frame::simple("OK");
                return self.has_index;
            }
            (Step::Increment, Frame::Integer(value)) => Some(*value).filter(|it| *it > self.seen),
            (Step::Find(most), Frame::Array(reply)) => {
                value_in(reply).filter(|it| (self.seen..=most).contains(it))
            }
            _ => None,
        };
        self.seen = value.unwrap_or(self.seen);
        value.is_some()
    }
}

/// The counter in the reply to a search or an aggregation; 0 if there is no hit.
fn value_in(reply: &[Frame]) -> Option<i64> {
    match reply {
        [Frame::Integer(0)] => Some(0),
        [Frame::Integer(1), .., Frame::Array(fields)] => text(fields.last()?.as_text()?).parse().ok(),
        _ => None,
    }
}
