//! Carries items from one thread to another, in order.
//!
//! Waking a thread costs as much as the system call for a command. So the items of many clients travel in one
//! batch, and the receiver is woken only if it has found the mailbox empty.
//!
//! The mailbox has no limit of its own: each sender pauses after a number of bytes.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::mem::{replace, swap};
use std::sync::PoisonError;
use std::task::{Poll, Waker};

// The test `mailbox` provides the `Arc` and `Mutex` of `loom` instead.
use super::sync::{Arc, Mutex};

/// A batch with this many items leaves at the next opportunity, so that both threads work at the same time.
const BATCH_ITEMS: usize = 256;
/// The most items for which a batch keeps memory after it was processed.
const KEPT_ITEMS_MAX: usize = 16 * BATCH_ITEMS;

/// The side of the thread that sends.
pub(crate) struct Mailbox<T> {
    items: RefCell<Vec<T>>,
    shared: Arc<Mutex<Shared<T>>>,
    /// Wakes the task of [`Mailbox::run`].
    waker: Cell<Option<Waker>>,
}

/// The side of the thread that receives.
pub(crate) struct Batches<T>(Arc<Mutex<Shared<T>>>);

/// Invariant: there is a waker only if there are no items, and the mailbox is not closed.
struct Shared<T> {
    /// This list is swapped with the lists of both threads, so that no thread frees what the other has
    /// allocated.
    items: Vec<T>,
    is_closed: bool,
    receiver: Option<Waker>,
}

impl<T> Mailbox<T> {
    pub(crate) fn new() -> (Self, Batches<T>) {
        let shared = Arc::new(Mutex::new(Shared { items: Vec::new(), is_closed: false, receiver: None }));
        (
            Self { items: RefCell::default(), shared: Arc::clone(&shared), waker: Cell::default() },
            Batches(shared),
        )
    }

    /// Adds an item. It is sent at the latest after all tasks that are ready now have been polled.
    pub(crate) fn push(&self, item: T) {
        self.items.borrow_mut().push(item);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Sends the items at once.
    pub(crate) fn send(&self) {
        let items = &mut *self.items.borrow_mut();
        if !items.is_empty() {
            self.tell(|shared| match shared.items.is_empty() {
                true => swap(&mut shared.items, items),
                false => shared.items.append(items),
            });
        }
    }

    /// Sends the items if they fill a batch. Must not be called in the middle of one client's items, because
    /// the other thread would see only half of them.
    pub(crate) fn send_if_many(&self) {
        if self.items.borrow().len() >= BATCH_ITEMS {
            self.send();
        }
    }

    /// Sends the items whenever some were pushed. This future never ends, and needs a task of its own.
    pub(crate) async fn run(&self) {
        poll_fn(|context| {
            self.send();
            self.waker.set(Some(context.waker().clone()));
            Poll::<()>::Pending
        })
        .await;
    }

    fn tell(&self, change: impl FnOnce(&mut Shared<T>)) {
        let receiver = {
            let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
            change(&mut shared);
            shared.receiver.take()
        };
        // Wake the receiver after releasing the lock, because the receiver needs the lock next.
        receiver.into_iter().for_each(Waker::wake);
    }
}

impl<T> Drop for Mailbox<T> {
    fn drop(&mut self) {
        self.tell(|shared| shared.is_closed = true);
    }
}

impl<T> Batches<T> {
    /// Waits for items, and puts all of them into an empty list. Returns false if none can come any more.
    ///
    /// The call first yields, so that the other tasks of this thread can finish the previous batch. A sender
    /// that adds items meanwhile needs no system call to wake this thread.
    pub(crate) async fn take(&self, batch: &mut Vec<T>) -> bool {
        assert!(batch.is_empty(), "items of the last batch are left");
        batch.shrink_to(KEPT_ITEMS_MAX);
        let mut has_waited = false;
        poll_fn(|context| {
            if !replace(&mut has_waited, true) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let mut shared = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if shared.items.is_empty() && !shared.is_closed {
                shared.receiver = Some(context.waker().clone());
                return Poll::Pending;
            }
            swap(&mut shared.items, batch);
            Poll::Ready(!batch.is_empty())
        })
        .await
    }
}
