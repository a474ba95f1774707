//! The progress of the shutdown, after the server was told to stop.

use std::cell::{Cell, RefCell};
use std::task::{Context, Waker};

use quorate_replica::replica::Shutdown;

/// How far the replica's shutdown is. The main loop updates it after every step.
#[derive(Default)]
pub(crate) struct Leaving {
    has_begun: Cell<bool>,
    left: Cell<Option<Shutdown>>,
    waker: RefCell<Option<Waker>>,
}

impl Leaving {
    pub(crate) fn begin(&self) {
        self.has_begun.set(true);
    }

    /// Whether the server was told to stop.
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.get()
    }

    pub(crate) fn tell(&self, left: Option<Shutdown>) {
        self.left.set(left);
        if left.is_some()
            && let Some(waker) = self.waker.take()
        {
            waker.wake();
        }
    }

    /// How the replica has shut down; `None` until then. The task is woken when the replica has finished.
    pub(crate) fn look(&self, context: &Context<'_>) -> Option<Shutdown> {
        *self.waker.borrow_mut() = Some(context.waker().clone());
        self.left.get()
    }
}
