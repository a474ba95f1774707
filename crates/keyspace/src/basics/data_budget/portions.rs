//! Lets a long read be stopped. The read gets its budget in portions, and its owner is asked before each.
//! To the command, a stop looks like an exhausted budget, so no command needs code for it.

use std::cell::Cell;

use super::CHARGED;

/// The charged work between two questions.
const PORTION_NS: i64 = 1_000_000;

thread_local! {
    /// Whether the read on this thread may go on.
    static MAY_GO_ON: Cell<Option<Box<dyn Fn() -> bool>>> = const { Cell::new(None) };
}

/// Runs `work` under the active budget, which ends early if `may_go_on` returns false.
pub(crate) fn in_portions<R>(may_go_on: Box<dyn Fn() -> bool>, work: impl FnOnce() -> R) -> R {
    MAY_GO_ON.set(Some(may_go_on));
    CHARGED.with(|count| {
        count.withheld_ns.set(count.work_ns_left.take());
        count.work_ns_max.update(|max| max - count.withheld_ns.get());
    });
    let result = work();
    CHARGED.with(|count| count.withheld_ns.set(0));
    MAY_GO_ON.set(None);
    result
}

/// Covers the last charge and one more portion from the withheld work. Returns whether that has sufficed.
#[cold]
#[inline(never)]
pub(super) fn grant_next() -> bool {
    CHARGED.with(|count| {
        if count.withheld_ns.get() == 0 || count.bytes_left.get() < 0 {
            return false;
        }
        // After the answer "no", there is no function to ask, so the read stays stopped.
        let Some(may_go_on) = MAY_GO_ON.take().filter(|may_go_on| may_go_on()) else { return false };
        MAY_GO_ON.set(Some(may_go_on));
        let granted = count.withheld_ns.get().min(PORTION_NS - count.work_ns_left.get());
        count.withheld_ns.update(|withheld| withheld - granted);
        count.work_ns_max.update(|max| max + granted);
        count.work_ns_left.update(|left| left + granted);
        !count.is_exceeded()
    })
}
