//! Tells the task of a client why it was woken. A client has a connection to each of up to 16 groups, and
//! polling them all for each reply would cost more than the command itself.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use quorate_client::prober::Clock;
use tokio::task::unconstrained;
use tokio::time::{Sleep, sleep_until};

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

/// A timer that is cheap while it is not needed.
#[derive(Default)]
pub(crate) struct Alarm(Option<(u64, Pin<Box<Sleep>>)>);

impl Alarm {
    /// Wakes the task at this time, or earlier. Returns true if the task must look at the time again. The
    /// task must be the same in all calls.
    #[inline]
    pub(crate) fn set(&mut self, time_ms: Option<u64>, clock: Clock, context: &mut Context<'_>) -> bool {
        // Most commands are answered long before their time, so an earlier timer is left running.
        let is_earlier = |time_ms: &u64| self.0.as_ref().is_none_or(|(set_ms, _)| time_ms < set_ms);
        match time_ms.filter(is_earlier).and_then(|time_ms| Some((time_ms, clock.at(time_ms)?))) {
            Some((time_ms, time)) => {
                let timer = &mut self.0.insert((time_ms, Box::pin(sleep_until(time)))).1;
                // If the task has used up its budget, the timer would not be registered.
                Pin::new(&mut unconstrained(timer)).poll(context).is_ready()
            }
            None => false,
        }
    }

    /// Whether the timer has ended since the last call.
    #[inline]
    pub(crate) fn has_rung(&mut self) -> bool {
        self.0.take_if(|(_, timer)| timer.is_elapsed()).is_some()
    }
}
