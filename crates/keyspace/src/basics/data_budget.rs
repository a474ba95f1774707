//! The budget for work and memory under which every command runs.
//!
//! Commands estimate their own work ([`Context::charge`](crate::execution::view::Context)), but an estimate
//! can miss something. So the data structures for keys, collections and values also charge the *data budget*
//! of the running command, and no command can avoid those charges. The budget is in a thread-local variable.
//!
//! Once the budget is exhausted (`is_exceeded`), iterators end and lookups find nothing, so that the command
//! returns soon. Its changes are undone, and its reply is an error.
//!
//! **A cost is a formula over the log entry and the replicated state.** It must not depend on what this
//! server really copies, allocates or compiles, nor on the shape of a tree. Those differ between servers, for
//! example while one server writes a snapshot. With such a cost, a command would fail on some servers only,
//! and their data would diverge.
//!
//! **The limits for writes are part of the log format**, because they decide whether a log entry takes
//! effect. Change them only for a new format level. `OF_READS` and `QUICK_NS_MIN` apply only outside of the
//! log.

mod portions;

use std::cell::Cell;

use crate::basics::limits::{WORK_MAX, WORK_NS};
pub(crate) use portions::in_portions;

/// The most work of one command or transaction. The largest commands in real use need up to two thirds of
/// this (`tests/everyday`).
const WORK_NS_MAX: u64 = 600_000_000;
/// The most work at format levels below [`LEVEL_OF_REAL_WORK`](crate::cluster::levels::LEVEL_OF_REAL_WORK).
/// It equals the limit for the commands' own estimates.
const OLD_WORK_NS_MAX: u64 = WORK_MAX * WORK_NS;
/// The factor by which a read outside of the log may do more work than a write. Such a read runs on a thread
/// of its own.
const OF_READS: u64 = 2;
/// The most bytes that one command or transaction may use for copies, replies and undo records. Bytes that
/// stay in the keyspace do not count.
pub(crate) const BYTES_MAX: u64 = 256 << 20;
/// The main thread does at least this much work for a read before another thread takes over.
const QUICK_NS_MIN: u64 = 2_000_000;

thread_local! {
    /// The charges of the command that runs on this thread. They are reset for each command, so they are not
    /// part of the replicated state.
    static CHARGED: Count = const { Count::endless() };
}

/// The remaining budget. It is exhausted when `work_ns_left` is negative, so each charge is one subtraction
/// and one comparison.
struct Count {
    work_ns_left: Cell<i64>,
    work_ns_max: Cell<i64>,
    /// The work that a long read gets later, if it may go on. Always 0 in the log.
    withheld_ns: Cell<i64>,
    bytes_left: Cell<i64>,
    bytes_max: Cell<i64>,
    /// For tests: the number of charges, and the number after which the budget counts as exhausted.
    #[cfg(test)]
    charges: [Cell<u64>; 2],
}

/// The value for "no limit": more than any command can be charged.
const ENDLESS: i64 = 1 << 62;
/// A single charge is capped at this value, which exceeds every real limit. The counters then cannot overflow
/// even after millions of such charges.
const CHARGE_MAX: u64 = 1 << 40;

impl Count {
    const fn endless() -> Self {
        Self {
            work_ns_left: Cell::new(ENDLESS),
            work_ns_max: Cell::new(ENDLESS),
            withheld_ns: Cell::new(0),
            bytes_left: Cell::new(ENDLESS),
            bytes_max: Cell::new(ENDLESS),
            #[cfg(test)]
            charges: [Cell::new(0), Cell::new(u64::MAX)],
        }
    }

    #[inline]
    fn charge_ns(&self, work_ns: u64) -> bool {
        let left = self.work_ns_left.get().wrapping_sub(work_ns.min(CHARGE_MAX) as i64);
        self.work_ns_left.set(left);
        self.note_charge();
        !self.is_exceeded() || portions::grant_next()
    }

    #[inline]
    fn charge_bytes(&self, bytes: usize) -> bool {
        let left = self.bytes_left.get().wrapping_sub((bytes as u64).min(CHARGE_MAX) as i64);
        self.bytes_left.set(left);
        if left < 0 {
            // Running out of memory exhausts the work, too, so that `is_exceeded` needs only one comparison.
            self.work_ns_left.set(self.work_ns_left.get().min(-1));
        }
        self.note_charge();
        !self.is_exceeded()
    }

    /// Counts a charge, so that tests can exhaust the budget at any chosen charge.
    #[inline]
    fn note_charge(&self) {
        #[cfg(test)]
        if self.work_ns_max.get() < ENDLESS {
            let [count, max] = &self.charges;
            count.set(count.get() + 1);
            if count.get() > max.get() {
                self.work_ns_left.set(-1);
            }
        }
    }

    #[inline]
    fn is_exceeded(&self) -> bool {
        self.work_ns_left.get() < 0
    }

    /// The nanoseconds and bytes that were charged.
    #[inline]
    fn charged(&self) -> [u64; 2] {
        let charged = |max: &Cell<i64>, left: &Cell<i64>| max.get().wrapping_sub(left.get()) as u64;
        [charged(&self.work_ns_max, &self.work_ns_left), charged(&self.bytes_max, &self.bytes_left)]
    }

    /// Starts a budget of `work_ns` nanoseconds and `bytes` bytes.
    #[inline]
    fn set(&self, [work_ns, bytes]: [i64; 2]) {
        self.work_ns_left.set(work_ns);
        self.work_ns_max.set(work_ns);
        self.bytes_left.set(bytes);
        self.bytes_max.set(bytes);
    }

    fn swap(&self, other: &Self) {
        self.work_ns_left.swap(&other.work_ns_left);
        self.work_ns_max.swap(&other.work_ns_max);
        self.withheld_ns.swap(&other.withheld_ns);
        self.bytes_left.swap(&other.bytes_left);
        self.bytes_max.swap(&other.bytes_max);
        #[cfg(test)]
        self.charges.iter().zip(&other.charges).for_each(|(own, other)| own.swap(other));
    }

    /// Lifts the limits, but keeps the sums of the charges.
    #[inline]
    fn seal(&self) {
        let [work_ns, bytes] = self.charged();
        self.work_ns_max.set(ENDLESS);
        self.work_ns_left.set(ENDLESS - work_ns as i64);
        self.bytes_max.set(ENDLESS);
        self.bytes_left.set(ENDLESS - bytes as i64);
    }
}

/// Charges for work before it is done. Returns whether the budget sufficed. Outside of a command, there is no
/// limit.
#[inline]
pub(crate) fn charge_ns(work_ns: u64) -> bool {
    CHARGED.with(|charged| charged.charge_ns(work_ns))
}

/// Charges for memory before it is used. Returns whether the budget sufficed.
#[inline]
pub(crate) fn charge_bytes(bytes: usize) -> bool {
    CHARGED.with(|charged| charged.charge_bytes(bytes))
}

/// The work that was charged to the command on this thread.
#[inline]
pub(crate) fn charged_ns() -> u64 {
    CHARGED.with(|charged| charged.charged()[0])
}

/// The work that is left for the command on this thread.
pub(crate) fn left_ns() -> u64 {
    CHARGED
        .with(|it| if it.is_exceeded() { 0 } else { (it.work_ns_left.get() + it.withheld_ns.get()) as u64 })
}

/// Whether the budget of the command on this thread is exhausted, so that the command must end.
#[inline]
pub(crate) fn is_exceeded() -> bool {
    CHARGED.with(Count::is_exceeded)
}

/// Lifts the limits for the rest of the command. The command must run to its end, because its changes cannot
/// be undone.
#[inline]
pub(crate) fn seal() {
    CHARGED.with(Count::seal);
}

/// Runs `work` under a budget of its own, in nanoseconds and bytes, whatever the running command has left.
/// Afterwards the command is charged for the time. Returns the result if that budget has sufficed, and the
/// charged bytes.
pub(crate) fn apart<R>(budget: [u64; 2], work: impl FnOnce() -> R) -> (Option<R>, u64) {
    let other = Count::endless();
    other.set(budget.map(u64::cast_signed));
    CHARGED.with(|charged| charged.swap(&other));
    let result = work();
    CHARGED.with(|charged| charged.swap(&other));
    let [work_ns, bytes] = other.charged();
    charge_ns(work_ns);
    ((!other.is_exceeded()).then_some(result), bytes)
}

/// The limits for the work and memory of a command, and what the last command was charged.
#[derive(Debug)]
pub(crate) struct DataBudget {
    work_ns_max: i64,
    bytes_max: i64,
    /// Work and bytes of the last command.
    charged: Cell<[u64; 2]>,
    is_exceeded: Cell<bool>,
}

/// While this guard exists, the charges on this thread go to a [`DataBudget`].
pub(crate) struct Lit<'a>(&'a DataBudget);

impl DataBudget {
    pub(crate) fn of_write() -> Self {
        Self::of(WORK_NS_MAX, BYTES_MAX)
    }

    pub(crate) fn of_old_write() -> Self {
        Self::of(OLD_WORK_NS_MAX, BYTES_MAX)
    }

    /// The budget of a read outside of the log.
    pub(crate) fn of_read() -> Self {
        Self::of(OF_READS * WORK_NS_MAX, BYTES_MAX)
    }

    /// No limit, for the lower format levels at which every command ran to its end.
    pub(crate) fn endless() -> Self {
        Self::of(ENDLESS as u64, ENDLESS as u64)
    }

    /// Lowers the limit to `work_max` units plus `QUICK_NS_MIN`, for a read that moves to another thread if
    /// it needs more.
    pub(crate) fn within(self, work_max: u64) -> Self {
        let quick_ns = work_max.saturating_mul(WORK_NS).saturating_add(QUICK_NS_MIN);
        Self { work_ns_max: self.work_ns_max.min(quick_ns.min(ENDLESS as u64) as i64), ..self }
    }

    fn of(work_ns_max: u64, bytes_max: u64) -> Self {
        let [work_ns_max, bytes_max] = [work_ns_max, bytes_max].map(|max| max as i64);
        Self { work_ns_max, bytes_max, charged: Cell::default(), is_exceeded: Cell::new(false) }
    }

    /// Activates the budget for one command, until the guard is dropped.
    #[inline]
    pub(crate) fn light(&self) -> Lit<'_> {
        CHARGED.with(|charged| charged.set([self.work_ns_max, self.bytes_max]));
        Lit(self)
    }

    /// Charges for work, in the units of [`WORK_MAX`], and for memory, before they are used. Returns whether
    /// the budget sufficed. If not, the command ends and changes nothing.
    #[inline]
    #[allow(clippy::unused_self, reason = "only a command has a budget")]
    pub(crate) fn charge(&self, work: u64, bytes: u64) -> bool {
        charge_ns(work.saturating_mul(WORK_NS)) && charge_bytes(bytes as usize)
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded.get() || is_exceeded()
    }

    /// The work that is still allowed, in the units of [`WORK_MAX`].
    #[allow(clippy::unused_self, reason = "only a command has a budget")]
    pub(crate) fn work_left(&self) -> u64 {
        left_ns() / WORK_NS
    }

    /// The most work that a command can do, in the units of [`WORK_MAX`]. Finite even for a budget without a
    /// limit.
    pub(crate) fn work_max(&self) -> u64 {
        (self.work_ns_max as u64 / WORK_NS).min(WORK_NS_MAX / WORK_NS)
    }

    /// The work, in the units of [`WORK_MAX`], and the bytes that the last command was charged.
    pub(crate) fn charged(&self) -> (u64, u64) {
        let [work_ns, bytes] = self.charged.get();
        (work_ns / WORK_NS, bytes)
    }
}

impl Drop for Lit<'_> {
    #[inline]
    fn drop(&mut self) {
        CHARGED.with(|charged| {
            self.0.charged.set(charged.charged());
            self.0.is_exceeded.set(charged.is_exceeded());
            charged.set([ENDLESS; 2]);
        });
    }
}

#[cfg(test)]
mod tests;
