//! One operation of a key, prepared for the search.

use crate::checks::history::Condition;
use bytes::Bytes;

use super::values::{State, Values};
use crate::checks::history::{Action, Outcome, Stamp};

#[derive(Clone, Debug)]
pub(super) enum Effect {
    Put { value: State, condition: Condition, get: bool },
    Append { suffix: Bytes },
    Delete,
    Get,
    Length,
}

/// The reply of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Ok,
    Nil,
    Integer(usize),
    /// The index of the value in `Values`; `None` if no reply of the history contains the value.
    Value(Option<usize>),
    /// A reply that no operation gives.
    Absurd,
}

impl Effect {
    pub(super) fn of(action: &Action, values: &Values) -> Self {
        match action {
            Action::Put { value, condition, get } => {
                Self::Put { value: values.holding(value), condition: *condition, get: *get }
            }
            Action::Append { value } => Self::Append { suffix: value.clone() },
            Action::Delete { .. } => Self::Delete,
            Action::Get => Self::Get,
            Action::Length => Self::Length,
        }
    }

    /// The state after the operation, and its reply.
    pub(super) fn apply(&self, state: State, values: &Values) -> (State, Answer) {
        let is_there = state != State::Absent;
        let value = || if is_there { Answer::Value(values.exactly(state)) } else { Answer::Nil };
        match self {
            Self::Put { value: new, condition, get } => {
                let holds = match condition {
                    Condition::Always => true,
                    Condition::IfAbsent => !is_there,
                    Condition::IfPresent => is_there,
                };
                let after = if holds { *new } else { state };
                let plain = if holds { Answer::Ok } else { Answer::Nil };
                (after, if *get { value() } else { plain })
            }
            Self::Append { suffix } => {
                let after = values.appended(state, suffix);
                (after, Answer::Integer(after.bytes()))
            }
            Self::Delete => (State::Absent, Answer::Integer(usize::from(is_there))),
            Self::Get => (state, value()),
            Self::Length => (state, Answer::Integer(state.bytes())),
        }
    }

    /// Whether the operation, with this reply, changes nothing in **any** state. (A `Put` of the present
    /// value does not count, because it would change other states.)
    pub(super) fn is_observation(&self, answer: Answer) -> bool {
        match self {
            Self::Put { condition: Condition::Always, .. } | Self::Append { .. } => false,
            Self::Put { condition: Condition::IfAbsent, get, .. } => (answer == Answer::Nil) != *get,
            Self::Put { condition: Condition::IfPresent, .. } => answer == Answer::Nil,
            Self::Delete => answer == Answer::Integer(0),
            Self::Get | Self::Length => true,
        }
    }

    /// The state after this operation, if the key did not exist before; `None` for a read.
    pub(super) fn begins(&self, values: &Values) -> Option<State> {
        match self {
            Self::Put { value, .. } => Some(*value),
            Self::Append { suffix } => Some(values.holding(suffix)),
            Self::Delete => Some(State::Absent),
            Self::Get | Self::Length => None,
        }
    }

    /// Whether the reply is the whole value, and so shows in which state the operation ran.
    pub(super) fn shows_value(&self) -> bool {
        match self {
            Self::Get | Self::Put { get: true, .. } => true,
            Self::Put { get: false, .. } | Self::Append { .. } | Self::Delete | Self::Length => false,
        }
    }
}

/// The reply in `outcome`; `None` if the outcome is unknown or the operation was not executed.
pub(super) fn answer_of(outcome: &Outcome, values: &Values) -> Option<Answer> {
    match outcome {
        Outcome::Ok => Some(Answer::Ok),
        Outcome::Nil => Some(Answer::Nil),
        Outcome::Integer(number) => Some(usize::try_from(*number).map_or(Answer::Absurd, Answer::Integer)),
        Outcome::Value(bytes) => Some(Answer::Value(Some(values.place(bytes)))),
        Outcome::NotExecuted | Outcome::Unknown => None,
    }
}

/// An operation that the search adds to its order, as an index into the completed (`Known`) or the `Open`
/// operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Placed {
    Known(usize),
    Open(usize),
}

#[derive(Debug)]
pub(super) struct Known {
    /// The operation's index in the input.
    pub(super) input: usize,
    pub(super) call: Stamp,
    pub(super) returned: Stamp,
    pub(super) effect: Effect,
    pub(super) answer: Answer,
    /// The suggested position.
    pub(super) rank: Option<u64>,
    /// A random number. The XOR of the marks of a set of operations identifies that set.
    pub(super) mark: u128,
}

/// A write with an unknown outcome: it may take effect at any time after its call, or never.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) call: Stamp,
    pub(super) effect: Effect,
    /// The suggested position.
    pub(super) rank: Option<u64>,
    /// Operations of one class are interchangeable.
    pub(super) class: Class,
}

/// The effect of an open operation, as far as any reply can show it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Put {
        value: State,
        if_absent: bool,
        if_present: bool,
    },
    Append {
        suffix: Bytes,
    },
    /// An append of bytes that no reply contains.
    Lengthen {
        bytes: usize,
    },
    Delete,
}

impl Class {
    /// The class of `effect`; `None` for a read.
    pub(super) fn of(effect: &Effect, values: &Values) -> Option<Self> {
        match effect {
            Effect::Put { value, condition, .. } => Some(Self::Put {
                value: *value,
                if_absent: *condition == Condition::IfAbsent,
                if_present: *condition == Condition::IfPresent,
            }),
            Effect::Append { suffix } if values.hold(suffix) => Some(Self::Append { suffix: suffix.clone() }),
            Effect::Append { suffix } => Some(Self::Lengthen { bytes: suffix.len() }),
            Effect::Delete => Some(Self::Delete),
            Effect::Get | Effect::Length => None,
        }
    }
}
