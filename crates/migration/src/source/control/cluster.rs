//! Closes and opens a source that is itself a Quorate cluster. The log of the source decides whether its
//! servers accept writes, and which run may change that.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use anyhow::{Context as _, bail};
use quorate_resp::Frame;

use super::{Closing, SourceControl};

/// No run has this number, so `IMPORT MOVE EXIT` with this number only reads the state.
const NO_RUN: u64 = u64::MAX;

/// This run's claim on the source cluster, which `IMPORT MOVE EXIT` checks.
pub(super) struct Exit {
    /// The run that controlled the source before this run joined the migration.
    after: u64,
    run: u64,
}

impl SourceControl {
    /// Reads which run controls the source. Must be called before this run joins the migration in the
    /// destination cluster.
    pub(crate) fn meet_cluster(&mut self) -> anyhow::Result<()> {
        let (after, _) =
            step(self, [NO_RUN; 2], None).context("the source cluster needs Quorate 0.5.0 or later")?;
        let run = getrandom::u64().context("no random numbers")? >> 1;
        (self.exit, self.closing, self.has_settings) = (Some(Exit { after, run }), Closing::Refuses, false);
        Ok(())
    }
}

impl Exit {
    /// Takes control of the source. Later steps of earlier runs change nothing there.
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

    /// Fails if another run controls the source. Otherwise returns whether the source is closed.
    fn check(&self, (run, is_closed): (u64, bool)) -> anyhow::Result<bool> {
        if run != self.run {
            bail!(
                "another command has changed the migration in the source cluster meanwhile. Run the same \
                 command again"
            );
        }
        Ok(is_closed)
    }
}

/// Sends `IMPORT MOVE EXIT`. Returns the run that then controls the source, and whether the source is closed.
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
