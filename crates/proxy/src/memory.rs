//! The memory that the proxy needs for its clients, and the limit for all clients together. Above the limit,
//! the clients that use the most memory are *evicted*: the proxy disconnects them.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

/// The least time between two lines about evictions in the proxy's log output.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The memory of a client is rounded down to a multiple of this size. So a small command does not change the
/// sum, for which all threads would compete.
const UNIT_BYTES: usize = 4 << 10;

/// The memory of one client, as other threads see it.
#[derive(Debug, Default)]
struct Account {
    bytes: AtomicUsize,
    /// The client uses the most memory, and must be disconnected.
    is_evicted: AtomicBool,
}

impl Account {
    fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::Relaxed)
    }
}

/// The memory of one client.
#[derive(Debug, Default)]
pub(crate) struct Share {
    account: Arc<Account>,
    /// A copy of [`Account::bytes`]. Reading the account for each command would often miss the cache.
    bytes: usize,
}

impl Share {
    pub(crate) fn is_evicted(&self) -> bool {
        self.account.is_evicted()
    }
}

/// The memory of all clients.
#[derive(Debug)]
pub(crate) struct Memory {
    bytes_max: usize,
    bytes: AtomicUsize,
    shares: Mutex<Vec<Weak<Account>>>,
    /// When an eviction was last logged.
    logged_at: Mutex<Option<Instant>>,
    /// Signals that clients were evicted, and must be disconnected.
    pub(crate) has_evicted: Notify,
}

impl Memory {
    /// A `bytes_max` of 0 means no limit.
    pub(crate) fn new(bytes_max: u64) -> Self {
        let bytes_max = usize::try_from(bytes_max).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
            shares: Mutex::default(),
            logged_at: Mutex::default(),
            has_evicted: Notify::new(),
        }
    }

    /// Registers a new client.
    pub(crate) fn share(&self) -> Share {
        let share = Share::default();
        let mut shares = self.shares.lock().unwrap_or_else(PoisonError::into_inner);
        if shares.len() == shares.capacity() {
            shares.retain(|share| share.strong_count() > 0);
        }
        shares.push(Arc::downgrade(&share.account));
        share
    }

    /// Records that a client uses `bytes`, and evicts clients if all together use too much. Returns whether
    /// any were evicted.
    pub(crate) fn count(&self, share: &mut Share, bytes: usize) -> bool {
        let bytes = bytes & !(UNIT_BYTES - 1);
        let before = std::mem::replace(&mut share.bytes, bytes);
        if bytes == before {
            // The usual case.
            return false;
        }
        share.account.bytes.store(bytes, Ordering::Relaxed);
        if bytes < before {
            self.bytes.fetch_sub(before - bytes, Ordering::Relaxed);
            return false;
        }
        let total = self.bytes.fetch_add(bytes - before, Ordering::Relaxed) + bytes - before;
        let must_leave = total > self.bytes_max && self.evict();
        if must_leave {
            self.has_evicted.notify_one();
        }
        must_leave
    }

    /// Whether more than half of the limit is in use. The proxy then reads from a client only while that
    /// client has no commands pending.
    pub(crate) fn is_scarce(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.bytes_max / 2
    }

    /// Marks the largest clients as evicted until the remaining clients are within the limit.
    fn evict(&self) -> bool {
        let shares = self.shares.lock().unwrap_or_else(PoisonError::into_inner);
        let mut others: Vec<(usize, Arc<Account>)> = shares
            .iter()
            .filter_map(Weak::upgrade)
            // Clients that are already evicted free their memory soon.
            .filter(|share| !share.is_evicted())
            .map(|share| (share.bytes.load(Ordering::Relaxed), share))
            .collect();
        let mut total: usize = others.iter().map(|(bytes, _)| bytes).sum();
        let must_leave = total > self.bytes_max;
        others.sort_unstable_by_key(|(bytes, _)| *bytes);
        while total > self.bytes_max
            && let Some((bytes, largest)) = others.pop()
        {
            if self.must_log() {
                warn!(
                    "disconnected a client, which used {bytes} bytes: all clients together used {total} bytes, more than \
                     --client-memory-max {} bytes. The metric evicted_clients counts all of them",
                    self.bytes_max
                );
            }
            largest.is_evicted.store(true, Ordering::Relaxed);
            total -= bytes;
        }
        must_leave
    }

    /// Whether an eviction may be reported in the log output now. The rate is limited, because many clients
    /// may be evicted at once.
    fn must_log(&self) -> bool {
        let mut logged_at = self.logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = logged_at.is_none_or(|at| at.elapsed() > LOG_EVERY);
        if is_due {
            *logged_at = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_clients_leave() {
        let memory = Memory::new(100 * UNIT_BYTES as u64);
        let mut shares: Vec<_> = (0..4).map(|_| memory.share()).collect();
        let mut evicted_after = |at: usize, units: usize| {
            memory.count(&mut shares[at], units * UNIT_BYTES);
            Vec::from_iter((0..4).filter(|at| shares[*at].is_evicted()))
        };
        assert_eq!((evicted_after(0, 20), memory.is_scarce()), (vec![], false));
        assert_eq!((evicted_after(1, 50), memory.is_scarce()), (vec![], true));
        assert!(evicted_after(2, 30).is_empty());
        assert_eq!(evicted_after(3, 10), [1]);
        // The evicted client has not left yet, but no other client is evicted in its place.
        assert_eq!(evicted_after(3, 40), [1]);
        (0..3).for_each(|at| drop(evicted_after(at, 0)));
        assert!(!memory.is_scarce());
    }
}
