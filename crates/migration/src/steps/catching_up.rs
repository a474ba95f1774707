//! The acts of a run that follow the changes of the source, and compare both sides for the cutover. A *run*
//! is one execution of `quorate import`.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use quorate_basis::progress::Progress;

use super::compare::Comparison;
use super::executor::Executor;
use super::follow::step_all;
use super::follower::Follower;
use super::scan::copy_libraries;
use super::users::update_users;
use crate::cluster::keepalive::Keepalive;
use crate::complain;
use crate::error_reply::Overtaken;
use crate::source::control::PAUSE;
use crate::source::server::Questions;

/// The cutover pauses the writes of the source once the cluster lags by at most `NEAR_BYTES`, or by no more
/// than the cluster applies in `NEAR_TIME`.
const NEAR_BYTES: u64 = 64 << 10;
const NEAR_TIME: Duration = Duration::from_millis(500);
/// How often one master of a Redis Cluster is asked whether slots have moved.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// How long the lag of the cluster may fail to shrink before the cutover gives up.
const STALLED_MAX: Duration = Duration::from_secs(60);

impl Executor<'_> {
    /// Compares all keys while applications use the source.
    pub(super) fn compare(&mut self) -> anyhow::Result<()> {
        // The comparison can take hours, so a node that would stop the cutover is reported before it.
        self.nodes()?.topology.check_reachable()?;
        let abandoned: Vec<_> =
            self.nodes()?.topology.abandoned().into_iter().map(|(_, share)| share).collect();
        self.abandoned_keys = self.count_copies(&abandoned)?.iter().map(|count| count.keys).sum();
        self.silent = self.silent_changes()?;
        if self.misses_functions() {
            // If the masters differ, the first one wins.
            for shard in self.nodes()?.topology.shards()?.iter().rev() {
                copy_libraries(&mut Questions::open(shard)?, self.writer)?;
            }
        }
        come_near(&mut self.followers)?;
        self.update_indexes(!self.live.accepts_differences)?;
        // Stopped applications do not wait for the pause.
        let pause_max = if self.live.is_stopped { Some(Duration::MAX) } else { self.live.pause_max };
        let mut comparison = Comparison::new(&self.followers, self.writer, pause_max)?;
        comparison.begin(&mut self.followers)?;
        if self.live.accepts(&comparison)?
            && let Some(differences) = comparison.differences()
        {
            complain(&format!("{differences}. The cluster takes over without them"));
        }
        come_near(&mut self.followers)?;
        self.comparison = Some(comparison);
        complain("pausing the writes, and comparing the last changes");
        Ok(())
    }

    pub(super) fn catch_up(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + (PAUSE / 2).max(self.live.pause_max.unwrap_or_default());
        for (follower, end) in self.followers.iter_mut().zip(&self.ends) {
            while follower.position() < *end {
                if Instant::now() > deadline {
                    bail!("the last changes did not arrive in time");
                }
                follower.step()?;
            }
        }
        if let Some(scope) = self.users {
            update_users(&self.old()?.source, self.writer, scope)?;
        }
        self.update_indexes(!self.live.accepts_differences)?;
        let comparison = self.comparison.as_mut().context("nothing was compared")?;
        comparison.finish(&mut self.followers)?;
        if self.live.accepts(comparison)? {
            return Ok(());
        }
        let (old, new) = self.lasting_keys()?;
        if old + self.abandoned_keys != new {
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
        let mut progress = Progress::new("following".to_owned(), &|_| {});
        let (mut turn, mut checked) = (0, Instant::now());
        loop {
            step_all(&mut self.followers)?;
            if self.keepalive.as_ref().is_some_and(Keepalive::is_superseded) {
                bail!(Overtaken);
            }
            // No stream shows that an empty slot has moved, or that a silent master was replaced.
            if checked.elapsed() >= CHECK_EVERY {
                self.nodes()?.check_one_shard(turn)?;
                (turn, checked) = (turn + 1, Instant::now());
            }
            let changes: u64 = self.followers.iter().map(|follower| follower.changes).sum();
            let (position, behind) = progress_of(&self.followers);
            progress.step(
                &format!("following {}: {changes} changes", self.live.source),
                Some((position, position + behind)),
            );
        }
    }
}

/// The bytes of all streams that the cluster has, and the bytes that it does not have yet.
fn progress_of(followers: &[Follower<'_>]) -> (u64, u64) {
    (followers.iter().map(Follower::position).sum(), followers.iter().map(Follower::behind).sum())
}

/// Applies changes until the remaining lag is small enough for the pause of the cutover.
fn come_near(followers: &mut [Follower<'_>]) -> anyhow::Result<()> {
    let (mut least, mut since) = (u64::MAX, Instant::now());
    let (mut progress, (first, _)) = (Progress::new(String::new(), &complain), progress_of(followers));
    loop {
        let (begun, (before, _)) = (Instant::now(), progress_of(followers));
        while progress_of(followers).1 > NEAR_BYTES && begun.elapsed() < NEAR_TIME {
            step_all(followers)?;
        }
        let (position, behind) = progress_of(followers);
        if behind <= NEAR_BYTES.max(position - before) {
            return Ok(());
        }
        progress.step(
            "applying the bytes of the source's changes",
            Some((position - first, position - first + behind)),
        );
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
