//! The acts of a run that check, close and open the source. To *close* the source is to make it refuse writes,
//! and to *open* it is to make it accept them again. A *run* is one execution of `quorate import` or `quorate
//! export`.

use std::io;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use quorate_cutover::{Command, Migration, Phase};

use super::events::silent_changes;
use super::executor::Executor;
use super::follow::databases_in;
use super::live_migration::sizes;
use super::record::{RECORD, settings_of_older};
use super::sentinels::refuse_without;
use super::source::Questions;
use super::source_control::{Closing, Settings, SourceControl, check_role, counted_as_replica};
use crate::complain;
use crate::server_connection::Info;

/// The advice for a source that does not answer.
const LOST: &str = "If the source does not come back, add --source-lost to --switch or --abort";
/// If the source cannot be closed, it must show no change for this long.
const QUIET: Duration = Duration::from_secs(5);

impl Executor<'_> {
    pub(super) fn old(&self) -> anyhow::Result<&SourceControl> {
        self.old.as_ref().context("the source is not connected")
    }

    /// The prefix of the connection names of all runs of this cluster.
    pub(super) fn prefix(&self) -> String {
        let cluster =
            self.live.info().map_or_else(|_| String::new(), |info| info.text("quorate_cluster").to_owned());
        format!("quorate-move-{cluster}-")
    }

    pub(super) fn connection_name(&self) -> String {
        format!("{}{}", self.prefix(), std::process::id())
    }

    pub(super) fn connect(&mut self) -> anyhow::Result<()> {
        let (source, wait) = (&self.live.source, self.live.timeout());
        let how = (self.live.scans, self.live.is_stopped);
        let mut questions = Questions::open_to_any(source).map_err(|why| self.with_advice(why))?;
        // An abort must work even if the source is not supported.
        if !matches!(self.command, Command::Abort { .. }) {
            questions.check_supported()?;
        }
        let old = SourceControl::connect(source, wait, &self.connection_name(), how);
        let mut old = old.map_err(|why| self.with_advice(why))?;
        if !self.live.scans
            && matches!(self.command, Command::Import | Command::Switch { .. })
            && let Some(warning) = counted_as_replica(&mut questions)
        {
            complain(&warning);
        }
        if questions.is_quorate {
            self.live.refuse_itself(&old.info("all")?)?;
            old.meet_cluster()?;
        }
        if let Some(why) = self.unwatched.take() {
            return Err(why);
        }
        if self.sentinels.is_none()
            && matches!(self.command, Command::Switch { .. })
            && let Err(why) = refuse_without(&mut questions)
        {
            // The Sentinels of a managed service cannot be redirected, so only warn.
            match self.live.scans {
                true => complain(&format!("{why:#}")),
                false => return Err(why),
            }
        }
        let has_followed = |now: Migration| now.phase >= Phase::TakenOver && !now.source.is_empty();
        if !self.now().is_some_and(has_followed) {
            check_role(source, &old.info("replication")?)?;
        }
        self.old = Some(old);
        Ok(())
    }

    /// Adds the advice for a lost source if the source does not answer, and if there is a copy to take over
    /// or to delete.
    fn with_advice(&self, why: anyhow::Error) -> anyhow::Error {
        // With these errors, the server is there: it refuses the login, or TLS has failed.
        let has_answered = [io::ErrorKind::PermissionDenied, io::ErrorKind::InvalidData];
        let is_silent =
            why.downcast_ref::<io::Error>().is_some_and(|error| !has_answered.contains(&error.kind()));
        let has_copy = self.now().is_some_and(|now| now.phase < Phase::TakenOver);
        if is_silent && has_copy { anyhow!("{why:#}. {LOST}") } else { why }
    }

    /// The number of keys without a TTL: in the source, and in the cluster's databases of the migration.
    pub(super) fn lasting_keys(&self) -> anyhow::Result<(u64, u64)> {
        let (old, new) = (self.old()?.info("keyspace")?, self.live.current_infos()?);
        let lasting = |info: &Info, databases: u16| -> u64 {
            let sizes = databases_in(databases).map(|database| sizes(info, database));
            sizes.map(|(keys, expiring)| keys - expiring).sum()
        };
        // Each group has one key in which the import stores its position. That key does not count.
        Ok((
            lasting(&old, u16::MAX),
            new.iter().map(|info| lasting(info, self.databases()).saturating_sub(1)).sum(),
        ))
    }

    /// Fails if the source has fewer than half as many keys without a TTL as the cluster. The source has then
    /// probably lost its data, and copying it again would destroy the last copy.
    pub(super) fn check_keys(&mut self) -> anyhow::Result<()> {
        let (old, new) = self.lasting_keys()?;
        self.had_keys = new > 0;
        if old < new / 2 {
            bail!(
                "{} has {old} keys, and the copy has {new}. Perhaps the source has lost its data, so the \
                 copy is kept. To go on with the copy, run the same command with --switch --source-lost. To \
                 delete the copy, use --abort --source-lost",
                self.live.source
            );
        }
        Ok(())
    }

    pub(super) fn check_open(&mut self) -> anyhow::Result<()> {
        let old = self.old()?;
        old.check_open()?;
        self.settings = old.settings(self.live.sentinel.is_some())?;
        Ok(())
    }

    pub(super) fn read_end(&self) -> anyhow::Result<u64> {
        match self.follower.as_ref().and_then(|follower| follower.events.as_ref()) {
            Some(events) => events.arrived(),
            None => Ok(self.old()?.info("replication")?.number("master_repl_offset")),
        }
    }

    pub(super) fn check_closed(&mut self) -> anyhow::Result<()> {
        self.old()?.check_closed()?;
        if self.old()?.closing == Closing::IsStopped {
            self.check_quiet()?;
        }
        if self.live.scans && silent_changes(&mut Questions::open(&self.live.source)?)? != self.silent {
            bail!(
                "a database was emptied or swapped, or a function library has changed. Run the same command \
                 again"
            );
        }
        Ok(())
    }

    /// Fails if the source changes within [`QUIET`]. Such a source cannot be closed, so the operator must
    /// have stopped the applications.
    fn check_quiet(&mut self) -> anyhow::Result<()> {
        let follower = self.follower.as_mut().context("nothing was copied")?;
        let (before, begun) = (follower.changes, Instant::now());
        while begun.elapsed() < QUIET {
            follower.step()?;
        }
        // The replication stream also grows by pings, so its growth does not prove a write. Notifications
        // report only changes.
        let has_changed = follower.changes != before || self.live.scans && self.read_end()? != self.end;
        if has_changed {
            bail!("applications still write to {}. Stop them first", self.live.source);
        }
        Ok(())
    }

    pub(super) fn end_pause(&mut self) -> anyhow::Result<()> {
        if let Some(sentinels) = &self.sentinels {
            self.unled = sentinels.switch(&mut Questions::open(&self.live.source)?);
        }
        self.old()?.end_pause()
    }

    pub(super) fn open(&mut self) -> anyhow::Result<()> {
        let now = self.now().context("there is no import")?;
        let old = self.old()?;
        let settings = match serde_json::from_str(&now.note) {
            Ok(settings) => settings,
            // An older version of Quorate has closed the source.
            Err(_) => {
                let record = self.writer.ask(&["GET", RECORD])?;
                let known = record.as_text().and_then(|record| settings_of_older(record));
                known.unwrap_or_else(|| match old.is_left_closed() {
                    true => Settings {
                        min_replicas_to_write: "0".to_owned(),
                        min_replicas_max_lag: "10".to_owned(),
                        ..Settings::default()
                    },
                    false => Settings::default(),
                })
            }
        };
        old.open(&settings)
    }
}
