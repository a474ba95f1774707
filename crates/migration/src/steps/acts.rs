//! Performs the acts (single actions, such as copying or comparing) that a [`Run`] asks for. The acts that
//! concern the phase of the migration are in this file.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorate_basis::progress::Progress;
use quorate_cutover::{Act, Answer, Command, Phase, Run};

use super::executor::{Executor, used_databases};
use crate::cluster::groups::Runner;
use crate::cluster::keepalive::Keepalive;
use crate::cluster::migrations::{Known, Trouble, change, join};
use crate::error_reply::Overtaken;
use crate::source::control::PAUSE;
use crate::source::server::Questions;
use crate::{complain, pause};

/// An import that makes no progress for this long counts as stopped.
const IDLE_MAX: Duration = Duration::from_secs(20);

impl Executor<'_> {
    pub(super) fn perform(&mut self, run: &Run, act: Act) -> Result<Answer, Trouble> {
        self.run = run.number();
        match act {
            Act::Look => return self.look(),
            Act::Wait => self.wait()?,
            Act::Begin => return self.begin(),
            Act::Join { after } | Act::Rejoin { after } => return self.join(after),
            Act::Change(next) => return self.change(next),
            Act::Connect => self.connect()?,
            Act::EndEarlierRuns => self.end_earlier_runs()?,
            Act::CheckKeys => self.check_keys()?,
            Act::CheckOpen => self.check_open()?,
            Act::Close => {
                self.paused = Some(Instant::now());
                let pause =
                    self.sentinels.as_ref().map_or(PAUSE, |sentinels| PAUSE.min(sentinels.patience() / 2));
                self.nodes()?.close(pause)?;
            }
            Act::CloseReplicas => self.nodes()?.close_replicas(&self.settings)?,
            Act::ReadEnd => self.ends = self.read_ends()?,
            Act::CheckClosed => self.check_closed()?,

            // The writes of the source may have been paused since the cutover.
            Act::EndPause if self.command == Command::GiveBack => self.old()?.unpause()?,
            Act::EndPause => self.end_pause()?,
            Act::Open => self.open()?,
            Act::Receive => {
                let has_copy = self.now().is_some_and(|now| now.phase != Phase::Copying);
                return Ok(Answer::HasChanges(self.receive(has_copy)?));
            }
            Act::Copy => self.copy()?,
            Act::DeleteRest => self.delete_rest()?,
            Act::Compare => self.compare()?,
            Act::CatchUp => self.catch_up()?,
            Act::Follow => self.follow()?,
            Act::Promote => self.promote()?,
            Act::Obey => self.obey()?,
            Act::CheckReplica => self.check_replica()?,
            Act::AwaitLastChange => self.await_last_change()?,
            Act::AwaitReplicas => self.await_replicas()?,
        }
        Ok(Answer::Done)
    }

    fn step(&self, words: &[&str]) -> Result<Vec<Known>, Trouble> {
        let aborts = matches!(self.command, Command::Abort { .. });
        self.writer.step_everywhere(
            words,
            &Runner { run: self.run, source: &self.source, replaces: self.live.replaces, aborts },
        )
    }

    fn note(&mut self, moves: Vec<Known>) -> Result<Option<Known>, Trouble> {
        // An import by an older version of Quorate has not recorded its source. At most one such import
        // exists.
        let is_ours = |known: &Known| known.it.is_from(&self.source) || known.it.source.is_empty();
        self.other_sources =
            moves.iter().filter(|it| !is_ours(it)).map(|known| known.it.address().to_owned()).collect();
        let found = moves.into_iter().rfind(is_ours);
        let now = found.as_ref().map(|known| known.it.clone());
        self.writer.note(now.clone(), self.run);
        if let Some(now) = &now {
            self.writer.settle(now.home)?;
        }
        Ok(found)
    }

    fn look(&mut self) -> Result<Answer, Trouble> {
        if self.source.is_empty() {
            self.source = self.live.names();
        }
        let found = self.step(&["LOOK"])?;
        let found = self.note(found)?;
        if self.continues.is_some_and(|run| found.as_ref().is_none_or(|known| known.it.run != run)) {
            return Err(Overtaken.into());
        }
        if self.command == (Command::Switch { source_is_lost: true }) {
            self.check_all_lost()?;
        }
        let lives = found.as_ref().is_some_and(Known::lives);
        Ok(Answer::Found(found.map(|known| known.it), lives))
    }

    fn begin(&mut self) -> Result<Answer, Trouble> {
        let databases = used_databases(&self.nodes()?.infos("keyspace")?).max(1);
        // A snapshot is expensive for the source, so do not ask for it if the cluster will refuse the step.
        let streams = if self.live.has_room(databases)? { self.ask_for_everything()? } else { Vec::new() };
        let (run, databases) = (self.run.to_string(), databases.to_string());
        let mut words = vec!["BEGIN", &*run, &*self.by, &*self.source, &*databases];
        words.extend(self.live.replaces.then_some("REPLACE"));
        let found = self.step(&words)?;
        let answer = self.joined(found)?;
        if self.now().is_some_and(|now| now.run == self.run) {
            self.streams = streams;
        }
        Ok(answer)
    }

    fn join(&mut self, after: u64) -> Result<Answer, Trouble> {
        let number = self.now().map_or(0, |now| now.number);
        let words = join(number, after, self.run, &self.by, &self.source);
        let found = self.step(&words.iter().map(String::as_str).collect::<Vec<_>>())?;
        self.joined(found)
    }

    fn joined(&mut self, found: Vec<Known>) -> Result<Answer, Trouble> {
        self.note(found)?;
        let now = self.now();
        if let Some(now) = now.as_ref().filter(|now| now.run == self.run) {
            self.keepalive = Some(Keepalive::begin(self.live.groups, self.membership())?);
            // The run has joined with a new number. That has closed its earlier sessions, so it opens new
            // sessions.
            if self.writer.is_enrolled() && now.phase < Phase::TakenOver {
                self.writer.enrol(&self.membership())?;
            }
        }
        Ok(Answer::Changed(now))
    }

    fn change(&mut self, next: Option<Phase>) -> Result<Answer, Trouble> {
        let now = self.now().context("there is no import")?;
        let (number, run) = (now.number.to_string(), self.run.to_string());
        let mut words = change([&number, &run], now.phase, next, "0");
        let note = serde_json::to_string(&self.settings).context("the settings of the source")?;
        if next == Some(Phase::Switching) && now.phase != Phase::Switching {
            words.push(&note);
        }
        if next == Some(Phase::TakenOver) {
            // The cutover closes the session through which this run reports that it is still running.
            self.keepalive = None;
        }
        let found = self.step(&words)?;
        self.note(found)?;
        Ok(Answer::Changed(self.now()))
    }

    /// Waits until a running import has nearly caught up, or has ended. That import has spooled changes which
    /// the source may have dropped from its backlog.
    fn wait(&mut self) -> anyhow::Result<()> {
        let by = self.now().map_or_else(String::new, |now| now.by.clone());
        let mut progress = Progress::new(String::new(), &complain);
        if !self.by.starts_with("switch") || by.starts_with("switch") {
            progress.step(&format!("waiting for the command that runs: {by}"), None);
            pause();
            return Ok(());
        }
        let topology = self.find_topology()?;
        // Connecting reports what is wrong with the shards.
        let Ok(shards) = topology.shards() else { return Ok(()) };
        let mut shards = shards.iter().map(Questions::open).collect::<anyhow::Result<Vec<_>>>()?;
        let (mut best, mut since) = (None, Instant::now());
        loop {
            let Answer::Found(Some(now), true) = self.look().map_err(|trouble| trouble.why)? else {
                return Ok(());
            };
            let (mut behind, mut is_near) = (0, true);
            for shard in &mut shards {
                let from = self.writer.record(&shard.source.share)?.map_or(0, |record| record.from);
                let info = shard.info("replication")?;
                let bytes = info.number("master_repl_offset").saturating_sub(from);
                behind += bytes;
                is_near &= bytes <= info.number("repl_backlog_size") / 2;
            }
            let is_copying = now.phase == Phase::Copying;
            if !is_copying && (self.live.scans || is_near) {
                return Ok(());
            }
            // A larger `state` means more progress.
            let state = (!is_copying, if is_copying { self.live.keys()? } else { u64::MAX - behind });
            if best < Some(state) {
                (best, since) = (Some(state), Instant::now());
            } else if since.elapsed() > IDLE_MAX {
                return Ok(());
            }
            progress.step("waiting for the import that runs", None);
            pause();
        }
    }
}
