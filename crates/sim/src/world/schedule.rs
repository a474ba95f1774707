//! The virtual clock and the event queue of a run.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Virtual time in microseconds since the start of the run.
pub type Micros = u64;

pub const MS: Micros = 1_000;

pub const SECOND: Micros = 1_000_000;

/// Events ordered by time, then by the order in which they were scheduled. So a run has exactly one order.
pub struct Schedule<T> {
    now: Micros,
    number: u64,
    /// For each event: its time, its serial number, and its index in `waiting`. The events stay outside the
    /// heap, because they are large and the heap moves its items.
    queue: BinaryHeap<Reverse<(Micros, u64, usize)>>,
    waiting: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> Default for Schedule<T> {
    fn default() -> Self {
        Self { now: 0, number: 0, queue: BinaryHeap::new(), waiting: Vec::new(), free: Vec::new() }
    }
}

impl<T> Schedule<T> {
    pub fn now(&self) -> Micros {
        self.now
    }

    pub fn after(&mut self, delay: Micros, what: T) {
        self.at(self.now + delay, what);
    }

    /// Schedules an event for `at`, or for now if that is past.
    pub fn at(&mut self, at: Micros, what: T) {
        self.number += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.waiting.push(None);
            self.waiting.len() - 1
        });
        self.waiting[place] = Some(what);
        self.queue.push(Reverse((at.max(self.now), self.number, place)));
    }

    pub fn next_at(&self) -> Option<Micros> {
        self.queue.peek().map(|Reverse((at, ..))| *at)
    }

    /// Moves the clock forward. No event may be due before `until`.
    pub fn advance(&mut self, until: Micros) {
        assert!(self.next_at().is_none_or(|at| at >= until), "the clock skips an event");
        self.now = self.now.max(until);
    }

    /// Moves the clock to the next event and returns it.
    #[expect(clippy::should_implement_trait, reason = "not an iterator: handlers add events while it runs")]
    pub fn next(&mut self) -> Option<T> {
        let Reverse((at, _, place)) = self.queue.pop()?;
        self.now = at;
        self.free.push(place);
        self.waiting[place].take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_of_the_same_time_happen_in_the_order_of_scheduling() {
        let mut schedule = Schedule::default();
        schedule.after(5, "c");
        schedule.after(1, "a");
        schedule.after(1, "b");
        assert_eq!(std::iter::from_fn(|| schedule.next()).collect::<Vec<_>>(), ["a", "b", "c"]);
        assert_eq!(schedule.now(), 5);
        schedule.at(2, "late");
        assert_eq!(schedule.next(), Some("late"));
        assert_eq!(schedule.now(), 5, "time never runs back");
    }
}
