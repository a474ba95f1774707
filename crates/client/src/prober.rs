//! Runs the health checks of a [`Chooser`] on tokio.

use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

use crate::failover::{Check, Chooser, Decision, Finding};
use crate::time_limit::milliseconds;

/// One health check in progress.
pub type Checking = Pin<Box<dyn Future<Output = Finding> + Send>>;

/// A monotonic clock in the unit of the state machines.
#[derive(Debug, Clone, Copy)]
pub struct Clock(Instant);

impl Clock {
    /// A clock that shows 0 at this moment.
    #[must_use]
    pub fn start() -> Self {
        Self(crate::tcp::now())
    }

    /// Milliseconds since the start.
    #[must_use]
    #[inline]
    pub fn now_ms(self) -> u64 {
        milliseconds(self.0.elapsed())
    }

    /// The moment at which the clock shows this time. `None` if that never happens.
    #[must_use]
    pub fn at(self, time_ms: u64) -> Option<Instant> {
        self.0.checked_add(Duration::from_millis(time_ms))
    }

    /// Waits until the clock shows this time, or forever.
    pub async fn sleep_until(self, time_ms: Option<u64>) {
        match time_ms.and_then(|time_ms| self.at(time_ms)) {
            Some(time) => sleep_until(time).await,
            None => std::future::pending().await,
        }
    }
}

/// A chooser with the tasks of its health checks.
#[derive(Debug)]
pub struct Prober {
    clock: Clock,
    chooser: Mutex<Chooser>,
    tasks: tokio::sync::Mutex<Tasks>,
}

#[derive(Debug, Default)]
struct Tasks {
    /// Each returns the id of its check, the finding, and the time of the finding.
    set: JoinSet<(u64, Finding, u64)>,
    running: Vec<(u64, AbortHandle)>,
}

impl Prober {
    /// Begins without any check.
    #[must_use]
    pub fn new(chooser: Chooser, clock: Clock) -> Self {
        Self { clock, chooser: Mutex::new(chooser), tasks: tokio::sync::Mutex::default() }
    }

    /// The state machine.
    pub fn chooser(&self) -> MutexGuard<'_, Chooser> {
        self.chooser.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a round, or continues the round of a call whose future was dropped. `start` begins one check.
    pub async fn decide(&self, start: &(dyn Fn(&Check) -> Checking + Sync)) -> Decision {
        let (mut tasks, clock) = (self.tasks.lock().await, self.clock);
        loop {
            let wake_at_ms = {
                let mut chooser = self.chooser();
                while let Some(ended) = tasks.set.try_join_next() {
                    ended.into_iter().for_each(|(id, finding, at_ms)| chooser.checked(id, finding, at_ms));
                }
                if !chooser.is_deciding() {
                    chooser.begin(clock.now_ms());
                }
                let decision = chooser.advance(clock.now_ms());
                tasks.follow(chooser.checks(), clock, start);
                if let Some(decision) = decision {
                    return decision;
                }
                chooser.wake_at_ms()
            };
            tokio::select! {
                biased;
                Some(ended) = tasks.set.join_next() => {
                    ended.into_iter().for_each(|(id, finding, at_ms)| self.chooser().checked(id, finding, at_ms));
                }
                () = clock.sleep_until(wake_at_ms) => {}
            }
        }
    }

    /// Ends all checks, and uses this server, because it has answered.
    pub fn trust(&mut self, server: usize) {
        self.chooser().trust(server);
        self.tasks.get_mut().running.drain(..).for_each(|(_, task)| task.abort());
    }
}

impl Tasks {
    /// Makes the tasks match these checks.
    fn follow(&mut self, checks: &[Check], clock: Clock, start: &dyn Fn(&Check) -> Checking) {
        let is_unwanted = |(id, _): &mut (u64, AbortHandle)| checks.iter().all(|check| check.id != *id);
        self.running.extract_if(.., is_unwanted).for_each(|(_, task)| task.abort());
        for check in checks {
            if self.running.iter().all(|(id, _)| *id != check.id) {
                let (id, checking) = (check.id, start(check));
                self.running.push((id, self.set.spawn(async move { (id, checking.await, clock.now_ms()) })));
            }
        }
    }
}
