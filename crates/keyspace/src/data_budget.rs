//! The second count of work and memory. Commands estimate their own work ([`Context::charge`](crate::Context)), and one of them will forget
//! something. So everything through which they reach data pays here, too, and no command can avoid it: keys, collections and values pay
//! themselves, into the fuse of the command that runs on this thread. If it has blown, iterators end and lookups find nothing, so that the
//! command returns soon. What it has changed is undone, and its reply is an error.
//!
//! **A price is a formula over the log entry and the replicated state.** It must not depend on what this server really copies, allocates or
//! compiles, nor on the shape of a tree: that differs while one of the servers writes a snapshot, and then their data would differ.

use std::cell::Cell;

use crate::view::{WORK_MAX, WORK_NS};

/// The work of one command or transaction. What people really send needs up to two thirds of this (`tests/everyday`).
const WORK_NS_MAX: u64 = 600_000_000;
/// The same in logs below [`LEVEL_OF_REAL_WORK`](crate::view::LEVEL_OF_REAL_WORK): as much as commands may estimate for themselves.
const OLD_WORK_NS_MAX: u64 = WORK_MAX * WORK_NS;
/// A read outside of the log may do this many times as much work, because it runs on a thread of its own.
const OF_READS: u64 = 2;
/// Bytes that one command or transaction may ask for besides those that it leaves in the data: copies, replies, and what undoing it needs.
const BYTES_MAX: u64 = 256 << 20;
/// The main thread does this much work for a read in any case, before another one continues.
const QUICK_NS_MIN: u64 = 2_000_000;

thread_local! {
    /// What the command that runs on this thread has paid. Nothing of it is left for the next one, so it is no state.
    static PAID: Count = const { Count::endless() };
}

/// The rest goes below zero when the fuse blows. So each payment is one subtraction and one comparison.
struct Count {
    work_ns_left: Cell<i64>,
    work_ns_max: Cell<i64>,
    bytes_left: Cell<i64>,
    bytes_max: Cell<i64>,
    /// How often something was paid, and when that blows the fuse.
    #[cfg(test)]
    payments: [Cell<u64>; 2],
}

/// More than anything that a command can pay for, …
const ENDLESS: i64 = 1 << 62;
/// … and more than a fuse with a limit has. Millions of such payments fit into the numbers.
const PAYMENT_MAX: u64 = 1 << 40;

impl Count {
    const fn endless() -> Self {
        Self {
            work_ns_left: Cell::new(ENDLESS),
            work_ns_max: Cell::new(ENDLESS),
            bytes_left: Cell::new(ENDLESS),
            bytes_max: Cell::new(ENDLESS),
            #[cfg(test)]
            payments: [Cell::new(0), Cell::new(u64::MAX)],
        }
    }

    #[inline]
    fn pay_ns(&self, work_ns: u64) -> bool {
        let left = self.work_ns_left.get().wrapping_sub(work_ns.min(PAYMENT_MAX) as i64);
        self.work_ns_left.set(left);
        self.note_payment();
        !self.is_blown()
    }

    #[inline]
    fn pay_bytes(&self, bytes: usize) -> bool {
        let left = self.bytes_left.get().wrapping_sub((bytes as u64).min(PAYMENT_MAX) as i64);
        self.bytes_left.set(left);
        if left < 0 {
            // Without memory, no work is possible either.
            self.work_ns_left.set(self.work_ns_left.get().min(-1));
        }
        self.note_payment();
        !self.is_blown()
    }

    /// Tests let the fuse blow at each payment.
    #[inline]
    fn note_payment(&self) {
        #[cfg(test)]
        if self.work_ns_max.get() < ENDLESS {
            let [count, max] = &self.payments;
            count.set(count.get() + 1);
            if count.get() > max.get() {
                self.work_ns_left.set(-1);
            }
        }
    }

    #[inline]
    fn is_blown(&self) -> bool {
        self.work_ns_left.get() < 0
    }

    /// Work and bytes.
    #[inline]
    fn paid(&self) -> [u64; 2] {
        let paid = |max: &Cell<i64>, left: &Cell<i64>| max.get().wrapping_sub(left.get()) as u64;
        [paid(&self.work_ns_max, &self.work_ns_left), paid(&self.bytes_max, &self.bytes_left)]
    }

    /// Begins to count, with this many nanoseconds and bytes.
    #[inline]
    fn set(&self, [work_ns, bytes]: [i64; 2]) {
        self.work_ns_left.set(work_ns);
        self.work_ns_max.set(work_ns);
        self.bytes_left.set(bytes);
        self.bytes_max.set(bytes);
    }

    /// Keeps the sums that were paid.
    #[inline]
    fn seal(&self) {
        let [work_ns, bytes] = self.paid();
        self.work_ns_max.set(ENDLESS);
        self.work_ns_left.set(ENDLESS - work_ns as i64);
        self.bytes_max.set(ENDLESS);
        self.bytes_left.set(ENDLESS - bytes as i64);
    }
}

/// Pays for work before it is done. Returns whether there was enough. Nothing is paid outside of a command.
#[inline]
pub(crate) fn pay_ns(work_ns: u64) -> bool {
    PAID.with(|paid| paid.pay_ns(work_ns))
}

/// The same for memory.
#[inline]
pub(crate) fn pay_bytes(bytes: usize) -> bool {
    PAID.with(|paid| paid.pay_bytes(bytes))
}

/// The work that the command on this thread has paid for.
#[inline]
pub(crate) fn paid_ns() -> u64 {
    PAID.with(|paid| paid.paid()[0])
}

/// The work that it can still pay for.
pub(crate) fn left_ns() -> u64 {
    PAID.with(|paid| paid.work_ns_left.get().max(0) as u64)
}

/// Whether the command that runs on this thread must end.
#[inline]
pub(crate) fn is_blown() -> bool {
    PAID.with(Count::is_blown)
}

/// From now on, the command runs to its end, because what it has changed cannot be undone.
#[inline]
pub(crate) fn seal() {
    PAID.with(Count::seal);
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct DataBudget {
    work_ns_max: i64,
    bytes_max: i64,
    /// Work and bytes of the last command.
    paid: Cell<[u64; 2]>,
    is_blown: Cell<bool>,
}

/// While this exists, the thread pays into a fuse.
pub(crate) struct Lit<'a>(&'a DataBudget);

impl DataBudget {
    pub(crate) fn of_write() -> Self {
        Self::of(WORK_NS_MAX, BYTES_MAX)
    }

    pub(crate) fn of_old_write() -> Self {
        Self::of(OLD_WORK_NS_MAX, BYTES_MAX)
    }

    /// For a read outside of the log.
    pub(crate) fn of_read() -> Self {
        Self::of(OF_READS * WORK_NS_MAX, BYTES_MAX)
    }

    /// For the log of an older level, in which every command has run to its end.
    pub(crate) fn endless() -> Self {
        Self::of(ENDLESS as u64, ENDLESS as u64)
    }

    /// For a read that another thread does if it needs more work than this.
    pub(crate) fn within(self, work_max: u64) -> Self {
        let quick_ns = work_max.saturating_mul(WORK_NS).saturating_add(QUICK_NS_MIN);
        Self { work_ns_max: self.work_ns_max.min(quick_ns.min(ENDLESS as u64) as i64), ..self }
    }

    fn of(work_ns_max: u64, bytes_max: u64) -> Self {
        let [work_ns_max, bytes_max] = [work_ns_max, bytes_max].map(|max| max as i64);
        Self { work_ns_max, bytes_max, paid: Cell::default(), is_blown: Cell::new(false) }
    }

    /// Begins a command.
    #[inline]
    pub(crate) fn light(&self) -> Lit<'_> {
        PAID.with(|paid| paid.set([self.work_ns_max, self.bytes_max]));
        Lit(self)
    }

    /// Pays for work, in the units of [`WORK_MAX`], and for memory, before they are used. Returns whether there was enough. If not, the
    /// command ends, and has changed nothing.
    #[inline]
    #[allow(clippy::unused_self, reason = "only a command has a fuse")]
    pub(crate) fn pay(&self, work: u64, bytes: u64) -> bool {
        pay_ns(work.saturating_mul(WORK_NS)) && pay_bytes(bytes as usize)
    }

    pub(crate) fn is_blown(&self) -> bool {
        self.is_blown.get() || is_blown()
    }

    /// The work that is still allowed, in the units of [`WORK_MAX`].
    #[allow(clippy::unused_self, reason = "only a command has a fuse")]
    pub(crate) fn work_left(&self) -> u64 {
        left_ns() / WORK_NS
    }

    /// The most work that a command can do, in the units of [`WORK_MAX`], even if nothing is refused.
    pub(crate) fn work_max(&self) -> u64 {
        (self.work_ns_max as u64 / WORK_NS).min(WORK_NS_MAX / WORK_NS)
    }

    /// The work, in the units of [`WORK_MAX`], and the bytes that a command has paid for.
    pub(crate) fn paid(&self) -> (u64, u64) {
        let [work_ns, bytes] = self.paid.get();
        (work_ns / WORK_NS, bytes)
    }
}

impl Drop for Lit<'_> {
    #[inline]
    fn drop(&mut self) {
        PAID.with(|paid| {
            self.0.paid.set(paid.paid());
            self.0.is_blown.set(paid.is_blown());
            paid.set([ENDLESS; 2]);
        });
    }
}

#[cfg(test)]
mod tests;
