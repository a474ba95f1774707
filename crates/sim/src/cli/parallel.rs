//! Runs independent simulations on several threads.

use std::io;
use std::ops::ControlFlow;
use std::sync::{Mutex, mpsc};

/// The default number of threads.
pub(crate) const JOBS: u64 = 2;

/// Calls `work` for each item on one of `jobs` threads, and `report` for each result on this thread, in the
/// order in which the results are ready. After `report` has failed or asked to stop, each thread only
/// finishes its current item.
#[expect(clippy::disallowed_methods, reason = "each run stays on one thread")]
pub(crate) fn run<T, R: Send>(
    items: impl Iterator<Item = T> + Send,
    jobs: u64,
    work: impl Fn(T) -> R + Sync,
    mut report: impl FnMut(R) -> io::Result<ControlFlow<()>>,
) -> io::Result<()> {
    let items = Mutex::new(items);
    let next = || items.lock().expect("no thread panics while it takes an item").next();
    std::thread::scope(|scope| {
        let (sender, results) = mpsc::sync_channel(0);
        for _ in 0..jobs.max(1) {
            let (sender, work) = (sender.clone(), &work);
            scope
                .spawn(move || std::iter::from_fn(next).try_for_each(|item| sender.send(work(item))).is_ok());
        }
        drop(sender);
        for result in results {
            if report(result)?.is_break() {
                break;
            }
        }
        Ok(())
    })
}
