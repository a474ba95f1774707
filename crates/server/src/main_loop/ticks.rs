//! Gives the replica its ticks. An idle group of a sharded cluster *rests*: its servers wake up only for
//! every second heartbeat, and then get several ticks at once. Otherwise 16 idle groups would need a quarter
//! of a core.
//!
//! The replica counts the same number of ticks either way. A follower stops resting as soon as a heartbeat is
//! late, long before its election timeout, so a failover takes no longer.

use std::task::Context;
use std::time::Duration;

use quorate_raft::{Index, Role};
use quorate_replica::replica::{Event, Replica, TICK_MS};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use crate::replica::OwnReplica;

const TICK: Duration = Duration::from_millis(TICK_MS);
/// A group rests after this many ticks without a new entry. The number is small, because even an idle group
/// writes an entry every few seconds.
const QUIET_TICKS: u32 = 3;
/// The ticks that a resting leader gets together: the time of two heartbeats.
const LEADER_TICKS: u32 = 10;
/// The ticks for which a resting follower waits for a message.
const FOLLOWER_TICKS: u32 = 17;
/// A group does not rest if a key expires within this time after its latest entry, because a read of that key
/// would wait for a tick. An idle group writes entries more often than this.
const EXPIRY_AHEAD_MS: u64 = 10_000;

/// The timer of the main loop.
pub(super) struct Ticks {
    timer: Interval,
    /// The time of the last tick that the replica has received.
    last: Instant,
    may_rest: bool,
    /// The role and the last log index at the last step, if the server had nothing to do then.
    settled: Option<(Role, Index)>,
    /// The ticks since `settled` has changed.
    quiet: u32,
    /// The ticks that had passed when a message or a command ended the rest.
    owed: u32,
}

impl Ticks {
    pub(super) fn new(may_rest: bool) -> Self {
        let mut timer = interval(TICK);
        // After a pause, deliver one tick instead of all missed ticks. The silence of the leader while this
        // process slept does not mean that the leader is dead.
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { timer, last: Instant::now(), may_rest, settled: None, quiet: 0, owed: 0 }
    }

    /// The ticks for which this server may sleep. `None` unless it rests.
    fn rest(&self) -> Option<u32> {
        let (role, _) = self.settled.filter(|_| self.quiet >= QUIET_TICKS)?;
        Some(if role == Role::Leader { LEADER_TICKS } else { FOLLOWER_TICKS })
    }

    /// Adds the ticks that are due to `events`. If the timer has fired, returns how late it was.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, events: &mut Vec<Event>) -> Option<Duration> {
        let has_fired = self.timer.poll_tick(context).is_ready();
        let Some(rest) = self.rest() else {
            return has_fired.then(|| {
                events.extend((0..=std::mem::take(&mut self.owed)).map(|_| Event::Tick));
                self.quiet = self.quiet.saturating_add(1);
                let now = Instant::now();
                let late = (now - std::mem::replace(&mut self.last, now)).saturating_sub(TICK);
                if late >= TICK {
                    events.push(Event::TicksMissed);
                }
                late
            });
        };
        let (is_leader, passed) = (rest == LEADER_TICKS, self.last.elapsed());
        let is_disturbed = events.iter().any(|event| matches!(event, Event::LinkDown(_)));
        // A leader takes its ticks only from the timer, so that each batch contains a heartbeat.
        if !has_fired && !is_disturbed && (is_leader || events.is_empty()) {
            return None;
        }
        // The ticks come first, because their time passed before the messages arrived.
        events.splice(..0, (0..self.take_due(rest)).map(|_| Event::Tick));
        if is_disturbed || has_fired && !is_leader {
            self.quiet = 0;
        }
        self.set_timer();
        has_fired.then(|| passed.saturating_sub(TICK * rest))
    }

    /// Returns the number of ticks that have passed, up to `rest`, and counts them as delivered.
    fn take_due(&mut self, rest: u32) -> u32 {
        let due = u32::try_from(self.last.elapsed().as_millis() / u128::from(TICK_MS)).unwrap_or(u32::MAX);
        self.last = if due > rest { Instant::now() } else { self.last + TICK * due };
        due.min(rest)
    }

    /// Begins or ends the rest, after a step of the replica.
    pub(super) fn follow(&mut self, replica: &OwnReplica) {
        if !self.may_rest {
            return;
        }
        let settled = replica.get().as_ref().and_then(settled);
        if self.settled != settled {
            // Only a leader puts ticks off. A follower has received its ticks with the message.
            let leads = replica
                .get()
                .as_ref()
                .and_then(Replica::raft)
                .is_some_and(|node| node.role() == Role::Leader);
            if leads && self.rest() == Some(LEADER_TICKS) {
                self.owed = self.take_due(LEADER_TICKS);
            }
            (self.settled, self.quiet) = (settled, 0);
        }
        let is_resting = self.rest().is_some();
        if replica.is_resting.replace(is_resting) != is_resting {
            self.set_timer();
        }
    }

    fn set_timer(&mut self) {
        // A timer that is moved to a later time still wakes the process at its earlier time, so replace it.
        self.timer = tokio::time::interval_at(self.last + TICK * self.rest().unwrap_or(1), TICK);
        self.timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    }
}

/// The role and the last log index of a server that has a leader and has applied its whole log. A leader's
/// followers must have that log too.
fn settled(replica: &Replica) -> Option<(Role, Index)> {
    let (node, machine) = (replica.raft()?, replica.machine()?);
    let is_expiry_far = |due_ms: u64| due_ms > machine.now_ms().saturating_add(EXPIRY_AHEAD_MS);
    let last = node.last().index;
    let mut followers = node.progress().into_iter().flatten();
    let is_settled = node.leader().is_some()
        && node.applied() == last
        && node.transfer().is_none()
        && followers.all(|(_, progress)| progress.match_index() == last)
        && machine.keyspace().next_deadline_ms().is_none_or(is_expiry_far);
    is_settled.then(|| (node.role(), last))
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    #[tokio::test]
    async fn a_late_tick_counts_once_and_reports_the_missed_ticks() {
        let (mut ticks, mut events) = (Ticks::new(false), Vec::new());
        ticks.last -= 6 * TICK;
        poll_fn(|context| ticks.poll(context, &mut events).map_or(Poll::Pending, Poll::Ready)).await;
        assert!(matches!(events[..], [Event::Tick, Event::TicksMissed]), "{events:?}");
    }
}
