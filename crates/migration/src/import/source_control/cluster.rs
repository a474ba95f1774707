//! The old server belongs to a cluster of Quorate. Its log says whether all of its servers accept writes, and which run may change that.

use anyhow::{Context as _, bail};
use quorate_resp::Frame;

use super::{Closing, SourceControl};

/// No run has this number, so a step with it only asks.
const NO_RUN: u64 = u64::MAX;

/// See the module.
pub(super) struct Exit {
    /// The run that had the word before this one took its place in the new cluster.
    after: u64,
    run: u64,
}

impl SourceControl {
    /// Must come before this run takes the place of another one in the new cluster.
    pub(in crate::import) fn meet_cluster(&mut self) -> anyhow::Result<()> {
        let (after, _) = step(self, [NO_RUN; 2], None)
            .context("the old cluster needs this version of Quorate, and `quorate upgrade finish`")?;
        let run = getrandom::u64().context("no random numbers")? >> 1;
        (self.exit, self.closing, self.has_settings) = (Some(Exit { after, run }), Closing::Refuses, false);
        Ok(())
    }
}

impl Exit {
    /// From now on, steps of earlier runs change nothing there.
    pub(super) fn claim(&self, old: &SourceControl) -> anyhow::Result<()> {
        self.check(step(old, [self.after, self.run], None)?).map(drop)
    }

    pub(super) fn set(&self, old: &SourceControl, closes: bool) -> anyhow::Result<()> {
        self.check(step(old, [self.run; 2], Some(if closes { "CLOSED" } else { "OPEN" }))?).map(drop)
    }

    pub(super) fn check_closed(&self, old: &SourceControl) -> anyhow::Result<()> {
        if !self.check(step(old, [NO_RUN; 2], None)?)? {
            bail!("{} accepts writes again", old.source);
        }
        Ok(())
    }

    /// Returns whether the old cluster is closed.
    fn check(&self, (run, is_closed): (u64, bool)) -> anyhow::Result<bool> {
        if run != self.run {
            bail!("another command has come between in the old cluster. Run the same command again");
        }
        Ok(is_closed)
    }
}

/// Returns the run that has the word then, and whether the cluster is closed.
fn step(old: &SourceControl, runs: [u64; 2], state: Option<&str>) -> anyhow::Result<(u64, bool)> {
    let [after, run] = runs.map(|run| run.to_string());
    let words: Vec<&str> = ["IMPORT", "MOVE", "EXIT", &after, &run].into_iter().chain(state).collect();
    if let Frame::Array(items) = old.ask(&words)?
        && let [Frame::Integer(run), Frame::Integer(is_closed)] = items[..]
    {
        return Ok((run.cast_unsigned(), is_closed == 1));
    }
    bail!("{} has not answered IMPORT", old.source)
}
