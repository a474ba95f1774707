//! Tells the operator what a command is waiting for, and gives up when nothing has moved for too long.

use std::time::Duration;

pub(super) use quorate_supervisor::transfer::unseen_work;
use tokio::time::{Instant, sleep};

use super::cluster::Setback;
use crate::cli::{Failed, complain};

/// Time between two looks at the cluster.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The time before a wait is first reported, and between two reports.
const REPORT_EVERY: Duration = Duration::from_secs(5);

pub(super) struct Patience {
    timeout: Duration,
    /// When the command last made progress.
    moved: Instant,
    reported: Instant,
    /// Whether the command has asked for any change, which decides its exit code.
    has_begun: bool,
    /// What the operator should do if the command fails after that.
    advice: String,
    /// If this is set, no step changes a group, and the text says what the operator should do after a
    /// failure.
    early_advice: Option<String>,
}

impl Patience {
    pub(super) fn new(timeout: Duration) -> Self {
        let advice = "The steps so far remain: run the command again to continue".to_owned();
        Self {
            timeout,
            moved: Instant::now(),
            reported: Instant::now(),
            has_begun: false,
            advice,
            early_advice: None,
        }
    }

    pub(super) fn advise(&mut self, advice: String) {
        self.advice = advice;
    }

    pub(super) fn advise_before_change(&mut self, advice: String) {
        self.early_advice = Some(advice);
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Notes progress in a step that changes nothing yet.
    pub(super) fn advance(&mut self) {
        self.moved = self.moved.max(Instant::now());
    }

    /// Notes that the command has changed something, or that a change has advanced.
    pub(super) fn progress(&mut self) {
        (self.moved, self.has_begun) = (Instant::now(), true);
    }

    /// Allows this much time from now on for a step that shows no progress.
    pub(super) fn allow(&mut self, more: Duration) {
        self.moved = Instant::now() + more;
    }

    /// Pauses before the next look. Fails with `reason` if there was no progress for too long.
    pub(super) async fn wait(&mut self, reason: &str) -> Result<(), Failed> {
        if self.moved.elapsed() >= self.timeout {
            return Err(self.fail(&format!("{reason}; no progress for {} s", self.timeout.as_secs())));
        }
        if self.reported.elapsed() >= REPORT_EVERY {
            self.reported = Instant::now();
            complain(&format!("waiting: {reason}"));
        }
        sleep(LOOK_EVERY).await;
        Ok(())
    }

    /// Pauses after a request that may succeed later, and fails after a request that was refused.
    pub(super) async fn bear(&mut self, setback: Setback) -> Result<(), Failed> {
        match setback {
            Setback::NotYet(reason) => self.wait(&reason).await,
            Setback::Refused(reason) => Err(self.fail(&reason)),
        }
    }

    pub(super) fn fail(&self, reason: &str) -> Failed {
        match &self.early_advice {
            Some(advice) => Failed::not_executed(format!("{reason}. {advice}")),
            None if self.has_begun => Failed::unknown(format!("{reason}. {}", self.advice)),
            None => Failed::not_executed(reason),
        }
    }
}
