//! Deliberate bugs of admission control and pacing.

use quorate_raft::sabotage::is_on;

use crate::admission::charge::Lane;
use crate::group::Group;
use crate::request::ConnectionId;
use crate::status::Pace;

/// No request waits for a turn, or no read does.
pub(crate) fn lets_pass(lane: Lane) -> Option<bool> {
    (is_on("work-unbounded") || lane == Lane::Read && is_on("waiting-write-overtaken")).then_some(true)
}

/// A write is admitted only if all of it fits below the bound.
pub(crate) fn take_turn(lane: Lane, first_ns: u64, room_ns: u64) -> Option<Option<ConnectionId>> {
    (is_on("large-write-starves") && lane == Lane::Write && first_ns > room_ns).then_some(None)
}

/// A write that has timed out counts as in flight for good.
pub(crate) fn end_flight(has_timed_out: bool) -> Option<()> {
    (has_timed_out && is_on("timed-out-work-leaks")).then_some(())
}

/// Writers are slowed down for a server that has gone silent.
pub(crate) fn pace(latest: Option<Pace>) -> Option<Option<Pace>> {
    is_on("paced-for-the-silent").then_some(latest)
}

/// Only a backlog of many bytes counts for pacing, however long its entries take.
pub(crate) fn is_late() -> Option<bool> {
    is_on("slow-backlog-not-paced").then_some(false)
}

/// Writers keep their speed, however far the child of a split falls behind.
pub(crate) fn pace_for_child() -> Option<()> {
    is_on("child-not-paced").then_some(())
}

/// An entry delays the next one only briefly, however long a server needs for it.
pub(crate) fn delay_ms_max(brief_ms: u64) -> Option<u64> {
    is_on("slow-entry-outruns-pace").then_some(brief_ms)
}

/// Writers keep most of a server's speed, even if that server gains no ground.
pub(crate) fn is_stalled() -> Option<bool> {
    is_on("stalled-pace-not-lowered").then_some(false)
}

/// The leader proposes no check while it paces writers.
pub(crate) fn propose_check(group: &Group) -> Option<()> {
    (is_on("checks-paced") && group.pace().is_some()).then_some(())
}

/// Checks a server that has no request in flight.
pub(crate) fn admission_fault(group: &Group) -> Option<&'static str> {
    if !group.has_nothing_in_flight() {
        None
    } else if Lane::BOTH.iter().any(|lane| group.in_flight_ns(*lane) > 0) {
        Some("work counts as in flight, although no request is")
    } else {
        let starves = group.node().leader().is_some() && group.admission.has_turns(Lane::Write);
        starves.then_some("a write waits, although nothing is in flight")
    }
}
