//! Tells the task of a client why it was woken. A client has a connection to each of up to 16 groups, and
//! polling them all for each reply would cost more than the command itself.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Poll, Wake, Waker};

/// The reasons for which one task was woken, each as a bit.
pub(crate) struct Wakeups {
    reasons: AtomicU32,
    task: Waker,
}

struct Reason {
    all: Arc<Wakeups>,
    bit: u32,
}

impl Wake for Reason {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.all.reasons.fetch_or(self.bit, Ordering::AcqRel);
        self.all.task.wake_by_ref();
    }
}

impl Wakeups {
    /// The wakeups of the calling task.
    pub(crate) async fn new() -> Arc<Self> {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        Arc::new(Self { reasons: AtomicU32::new(0), task })
    }

    /// A waker that sets this bit, and wakes the task.
    pub(crate) fn waker(self: &Arc<Self>, bit: u32) -> Waker {
        Waker::from(Arc::new(Reason { all: Arc::clone(self), bit }))
    }

    /// The bits that were set since the last call.
    pub(crate) fn take(&self) -> u32 {
        self.reasons.swap(0, Ordering::AcqRel)
    }
}
