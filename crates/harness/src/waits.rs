//! Waiting for a condition.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The longest wait for a condition. The machine may be busy with other tests.
pub const SOON: Duration = Duration::from_secs(30);

/// The longest wait for something slow, such as the start of a server with much data.
pub(crate) const LATE: Duration = SOON.saturating_mul(4);

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Polls until the condition returns a value. The condition must last, because the looks become rarer.
#[track_caller]
pub fn wait_for<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_at_most(SOON, PAUSE_MAX, what, condition)
}

/// Like [`wait_for`], for a condition without a value.
#[track_caller]
pub fn eventually(what: &str, mut is_true: impl FnMut() -> bool) {
    wait_for(what, || is_true().then_some(()));
}

/// Like [`wait_for`], but looks every few milliseconds until the end. This is for a state that passes
/// quickly, and for a condition that also does the work which leads to it.
#[track_caller]
pub fn wait_closely<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_at_most(SOON, PAUSE_MIN, what, condition)
}

/// Like [`wait_for`], for something that the product itself delays by ten seconds or more, and may put off.
#[track_caller]
pub fn wait_long<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_at_most(LATE, PAUSE_MAX, what, condition)
}

#[track_caller]
fn wait_at_most<T>(
    limit: Duration,
    pause_max: Duration,
    what: &str,
    mut condition: impl FnMut() -> Option<T>,
) -> T {
    let Ok(value) = poll(limit, pause_max, || condition().ok_or(())) else {
        panic!("timeout while waiting for {what}")
    };
    value
}

/// Tries until `attempt` succeeds. After `limit`, returns its last error.
pub fn try_for<T, E>(limit: Duration, attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    poll(limit, PAUSE_MAX, attempt)
}

/// Like [`try_for`], but tries every few milliseconds until the end.
pub(crate) fn try_closely<T, E>(limit: Duration, attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    poll(limit, PAUSE_MIN, attempt)
}

/// Each attempt costs processor time, which other tests need. So the pause between two attempts grows with
/// the wait: it is a fifth of the time that has passed, within limits.
fn poll<T, E>(
    limit: Duration,
    pause_max: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < limit => {
                std::thread::sleep((begun.elapsed() / 5).clamp(PAUSE_MIN, pause_max));
            }
            result => return result,
        }
    }
}

/// Yields for a few milliseconds, such as between two writes of a steady load.
pub fn pause() {
    std::thread::sleep(PAUSE_MIN);
}

/// Waits for a time, which is right only if the test is about a timer of the product or of a client.
pub fn wait_until(time: Instant) {
    std::thread::sleep(time.saturating_duration_since(Instant::now()));
}

/// Sets the flag that stops the threads of a test when it is dropped. Otherwise their scope would never end
/// if the test fails.
pub struct Over<'a>(pub &'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}
