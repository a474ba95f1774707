//! Keeps sockets from delaying the main loop, which runs only after all ready tasks have been polled. If the
//! main loop waits too long, its messages to other servers are late.

use std::cell::{Cell, RefCell};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

/// If the last loop iteration ended longer ago than this, sockets wait for the next iteration.
const OVERDUE_AFTER: Duration = Duration::from_millis(20);
/// The number of socket polls between two readings of the clock. Reading the clock at each poll would slow
/// down small commands by some percent.
const TURNS_PER_LOOK: u32 = 8;

/// Decides whether sockets may be polled, or must wait for the next loop iteration.
#[derive(Debug, Default)]
pub(crate) struct PollBudget {
    /// When the last loop iteration ended; `None` before the first.
    ended: Cell<Option<Instant>>,
    is_overdue: Cell<bool>,
    /// The number of polls of sockets.
    count: Cell<u32>,
    waiting: RefCell<Vec<Waker>>,
}

impl PollBudget {
    /// Whether this socket must wait. If so, its task is woken after the next loop iteration.
    pub(crate) fn must_wait(&self, context: &Context<'_>) -> bool {
        self.count.set(self.count.get().wrapping_add(1));
        if self.count.get().is_multiple_of(TURNS_PER_LOOK) {
            self.look();
        }
        if self.is_overdue.get() {
            self.waiting.borrow_mut().push(context.waker().clone());
        }
        self.is_overdue.get()
    }

    /// Whether a loop iteration was overdue when the clock was last read.
    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue.get()
    }

    /// Reads the clock, and notes whether the next loop iteration is overdue.
    pub(crate) fn look(&self) {
        if !self.is_overdue.get() {
            self.is_overdue.set(self.ended.get().is_some_and(|ended| ended.elapsed() >= OVERDUE_AFTER));
        }
    }

    /// A loop iteration has ended, so sockets may continue.
    pub(crate) fn ended(&self, now: Instant) {
        self.ended.set(Some(now));
        self.go_on();
    }

    /// All sockets wait until [`PollBudget::go_on`].
    pub(crate) fn pause(&self) {
        self.is_overdue.set(true);
    }

    pub(crate) fn go_on(&self) {
        self.is_overdue.set(false);
        self.waiting.borrow_mut().drain(..).for_each(Waker::wake);
    }
}
