//! Waiting for a condition.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The longest wait for a condition. The machine may be busy with other tests.
pub const SOON: Duration = Duration::from_secs(30);

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Polls until the condition returns a value.
#[track_caller]
pub fn wait_for<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_at_most(SOON, what, condition)
}

/// Like [`wait_for`], for something that the product itself delays by ten seconds or more, and may put off.
#[track_caller]
pub fn wait_long<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_at_most(4 * SOON, what, condition)
}

#[track_caller]
fn wait_at_most<T>(limit: Duration, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let Ok(value) = try_for(limit, || condition().ok_or(())) else {
        panic!("timeout while waiting for {what}")
    };
    value
}

/// Tries until `attempt` succeeds. After `limit`, returns its last error.
///
/// Each attempt costs processor time, which other tests need. So the pause between two attempts grows with
/// the wait: it is a fifth of the time that has passed, within limits.
pub fn try_for<T, E>(limit: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < limit => {
                std::thread::sleep((begun.elapsed() / 5).clamp(PAUSE_MIN, PAUSE_MAX));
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
