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
    /// The main loop, while it sleeps.
    sleeper: RefCell<Option<Waker>>,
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
        if !self.is_overdue.get() && self.ended.get().is_some_and(|ended| ended.elapsed() >= OVERDUE_AFTER) {
            self.is_overdue.set(true);
            self.sleeper.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Whether the main loop may sleep. If so, it is woken as soon as sockets must wait for it. The loop of
    /// an idle group sleeps for longer than [`OVERDUE_AFTER`], and commands would otherwise wait for its
    /// timer.
    pub(crate) fn may_sleep(&self, context: &Context<'_>) -> bool {
        let mut sleeper = self.sleeper.borrow_mut();
        if !sleeper.as_ref().is_some_and(|sleeper| sleeper.will_wake(context.waker())) {
            *sleeper = Some(context.waker().clone());
        }
        !self.is_overdue.get()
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_socket_that_must_wait_wakes_the_sleeping_loop() {
        let (budget, woken) = (PollBudget::default(), Arc::new(Woken::default()));
        let waker = Waker::from(Arc::clone(&woken));
        budget.ended(Instant::now().checked_sub(OVERDUE_AFTER).unwrap());
        assert!(budget.may_sleep(&Context::from_waker(&waker)));
        assert!((0..TURNS_PER_LOOK).any(|_| budget.must_wait(&Context::from_waker(Waker::noop()))));
        assert!(woken.0.load(Ordering::Relaxed));
        assert!(!budget.may_sleep(&Context::from_waker(&waker)));
    }
}
