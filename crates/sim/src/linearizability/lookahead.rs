//! Uses later replies to reject impossible states early.
//!
//! A value consists of a first write, its *beginning*, and of later appends. So a reply that shows a value
//! also shows which write began that value. Suppose that appends cannot turn the present state into that
//! value. Then the beginning must be a write that was called before the reply, and that the search has not
//! *placed* yet (added to the order that it builds). If no such write is left, the present state is wrong.
//! Without this check the search would only notice the contradiction at that reply, after trying everything
//! in between.

use std::collections::{BTreeMap, BTreeSet};

use super::operation::{Answer, Effect, Known, Open, Placed};
use super::ring::Ring;
use super::values::{State, Values};
use crate::checks::history::Stamp;

/// How many replies the search looks ahead.
const ANSWERS_AHEAD: usize = 32;

pub(super) struct Lookahead {
    /// The completed operations that show a value or its absence, and that the search has not placed yet.
    left: Ring,
    /// What each completed operation shows, if anything.
    shown: Vec<Option<Shown>>,
    /// For each beginning: the writes that produce it, and that the search has not placed yet.
    to_come: Vec<BTreeSet<(Stamp, Placed)>>,
    /// The beginning that each operation produces, if any: for completed operations, and for writes with an
    /// unknown outcome.
    known_beginnings: Vec<Option<Beginning>>,
    open_beginnings: Vec<Option<Beginning>>,
    /// For each value: all its possible beginnings.
    of_value: Vec<Vec<usize>>,
    /// The beginning of an absent value: a deletion.
    of_none: Option<usize>,
}

/// A value that was seen, or its absence, and when the operation that saw it returned.
#[derive(Clone, Copy)]
struct Shown {
    value: Option<usize>,
    until: Stamp,
}

#[derive(Clone, Copy)]
struct Beginning {
    number: usize,
    call: Stamp,
}

impl Lookahead {
    pub(super) fn new(values: &Values, known: &[Known], open: &[Open]) -> Self {
        let mut numbers: BTreeMap<State, usize> = BTreeMap::new();
        let mut to_come: Vec<BTreeSet<(Stamp, Placed)>> = Vec::new();
        let mut beginning = |write: Placed, effect: &Effect, call: Stamp| {
            let begun = effect.begins(values).filter(|state| !matches!(state, State::Unseen { .. }))?;
            let fresh = numbers.len();
            let number = *numbers.entry(begun).or_insert(fresh);
            if number == fresh {
                to_come.push(BTreeSet::new());
            }
            to_come[number].insert((call, write));
            Some(Beginning { number, call })
        };
        let known_beginnings = known
            .iter()
            .enumerate()
            .map(|(at, of)| beginning(Placed::Known(at), &of.effect, of.call))
            .collect();
        let open_beginnings = open
            .iter()
            .enumerate()
            .map(|(at, of)| beginning(Placed::Open(at), &of.effect, of.call))
            .collect();
        let mut of_value = vec![Vec::new(); values.count()];
        for (state, number) in &numbers {
            if let State::Seen { first, end, .. } = state {
                of_value[*first..*end].iter_mut().for_each(|beginnings| beginnings.push(*number));
            }
        }
        let shown: Vec<Option<Shown>> = known.iter().map(Shown::of).collect();
        Self {
            left: Ring::new(known.len(), (0..known.len()).filter(|at| shown[*at].is_some())),
            shown,
            of_none: numbers.get(&State::Absent).copied(),
            to_come,
            known_beginnings,
            open_beginnings,
            of_value,
        }
    }

    fn ahead(&self) -> impl Iterator<Item = Shown> {
        self.left.iter().take(ANSWERS_AHEAD).filter_map(|at| self.shown[at])
    }

    /// Whether appends can turn this state into a value that one of the next replies shows.
    pub(super) fn hints_at(&self, state: State) -> bool {
        self.ahead().any(|shown| shown.value.is_some_and(|value| state.leads_to(value)))
    }

    /// Whether a reply that comes soon is impossible from this state.
    pub(super) fn rules_out(&self, state: State) -> bool {
        self.ahead().any(|Shown { value, until }| {
            let is_to_come =
                |number: &usize| self.to_come[*number].first().is_some_and(|(call, _)| *call < until);
            match value {
                Some(value) => !state.leads_to(value) && !self.of_value[value].iter().any(is_to_come),
                None => state != State::Absent && !self.of_none.iter().any(is_to_come),
            }
        })
    }

    pub(super) fn place(&mut self, placed: Placed) {
        if let Some(Beginning { number, call }) = self.beginning(placed) {
            self.to_come[number].remove(&(call, placed));
        }
        if let Some(at) = self.shows(placed) {
            self.left.take_out(at);
        }
    }

    pub(super) fn take_back(&mut self, placed: Placed) {
        if let Some(Beginning { number, call }) = self.beginning(placed) {
            self.to_come[number].insert((call, placed));
        }
        if let Some(at) = self.shows(placed) {
            self.left.put_back(at);
        }
    }

    fn beginning(&self, placed: Placed) -> Option<Beginning> {
        match placed {
            Placed::Known(at) => self.known_beginnings[at],
            Placed::Open(at) => self.open_beginnings[at],
        }
    }

    fn shows(&self, placed: Placed) -> Option<usize> {
        match placed {
            Placed::Known(at) => self.shown[at].map(|_| at),
            Placed::Open(_) => None,
        }
    }
}

impl Shown {
    fn of(known: &Known) -> Option<Self> {
        let shown = |value| known.effect.shows_value().then_some(Self { value, until: known.returned });
        match known.answer {
            Answer::Value(value) => shown(value),
            Answer::Nil => shown(None),
            Answer::Ok | Answer::Integer(_) | Answer::Absurd => None,
        }
    }
}
