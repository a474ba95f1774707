//! The acts of a run that follow the changes of the source, and compare both sides for the cutover. A *run* is
//! one execution of `quorate import`.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use quorate_basis::progress::Progress;

use super::compare::Comparison;
use super::events::silent_changes;
use super::executor::Executor;
use super::follow::Follower;
use super::scan::copy_libraries;
use super::source::Questions;
use super::source_control::PAUSE;
use super::users::update_users;
use crate::complain;

/// The cutover pauses the writes of the source once the cluster lags by at most `NEAR_BYTES`, or by no more
/// than the cluster applies in `NEAR_TIME`.
const NEAR_BYTES: u64 = 64 << 10;
const NEAR_TIME: Duration = Duration::from_millis(500);
/// How long the lag of the cluster may fail to shrink before the cutover gives up.
const STALLED_MAX: Duration = Duration::from_secs(60);

impl Executor<'_> {
    /// Compares all keys while applications use the source.
    pub(super) fn compare(&mut self) -> anyhow::Result<()> {
        if self.live.scans {
            let mut questions = Questions::open(&self.live.source)?;
            self.silent = silent_changes(&mut questions)?;
            // No notification reports changes of function libraries.
            copy_libraries(&mut questions, self.writer)?;
        }
        let follower = self.follower.as_mut().context("nothing was copied")?;
        come_near(follower)?;
        let mut comparison = Comparison::new(&self.live.source, self.writer)?;
        comparison.begin(follower)?;
        if self.live.accepts(&comparison)?
            && let Some(differences) = comparison.differences()
        {
            complain(&format!("{differences}. The cluster takes over without them"));
        }
        come_near(follower)?;
        self.comparison = Some(comparison);
        Ok(())
    }

    pub(super) fn catch_up(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + PAUSE / 2;
        let follower = self.follower.as_mut().context("nothing was copied")?;
        while follower.position() < self.end {
            if Instant::now() > deadline {
                bail!("the last changes did not arrive in time");
            }
            follower.step()?;
        }
        let comparison = self.comparison.as_mut().context("nothing was compared")?;
        comparison.finish(follower)?;
        if let Some(scope) = self.users {
            update_users(&self.live.source, self.writer, scope)?;
        }
        if self.live.accepts(comparison)? {
            return Ok(());
        }
        let (old, new) = self.lasting_keys()?;
        if old != new {
            bail!("the two sides differ: the source has {old} keys without a TTL, and the cluster has {new}");
        }
        Ok(())
    }

    pub(super) fn follow(&mut self) -> anyhow::Result<()> {
        let source = format!(
            "{}{}",
            self.live.source,
            if self.live.scans && !self.live.is_quorate { " --scan" } else { "" }
        );
        complain(&format!(
            "everything is copied, and changes follow. When the applications are ready for the cutover, run \
             `quorate import {source} --switch`"
        ));
        let follower = self.follower.as_mut().context("nothing was copied")?;
        let mut progress = Progress::new("following".to_owned(), &|_| {});
        loop {
            follower.step()?;
            let text = format!("following {}: {} changes", self.live.source, follower.changes);
            progress.step(&text, Some((follower.position(), follower.position() + follower.behind())));
        }
    }
}

/// Applies changes until the remaining lag is small enough for the pause of the cutover.
fn come_near(follower: &mut Follower<'_>) -> anyhow::Result<()> {
    let (mut least, mut since) = (u64::MAX, Instant::now());
    loop {
        let (begun, before) = (Instant::now(), follower.position());
        while follower.behind() > NEAR_BYTES && begun.elapsed() < NEAR_TIME {
            follower.step()?;
        }
        let behind = follower.behind();
        if behind <= NEAR_BYTES.max(follower.position() - before) {
            return Ok(());
        }
        if behind < least {
            (least, since) = (behind, Instant::now());
        } else if since.elapsed() > STALLED_MAX {
            bail!(
                "the cluster cannot keep up with the writes of the source; {behind} bytes of them are \
                 missing. Try again when there are fewer writes"
            );
        }
    }
}
