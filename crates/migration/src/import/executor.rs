//! Performs the acts (single actions, such as copying or comparing) that a [`Run`] asks for, on the two sides
//! of a migration: the source and the cluster.
//!
//! A *run* is one execution of `quorate import` or `quorate export`. To *close* the source is to make it
//! refuse writes, and to *open* it is to make it accept them again.

use std::io;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use quorate_basis::progress::Progress;
use quorate_cutover::{Act, Answer, Command, Migration, Phase, Run, UserScope};

use super::compare::Comparison;
use super::copying::Stream;
use super::events::silent_changes;
use super::follow::{Follower, bit, databases_in};
use super::groups::Runner;
use super::live_migration::{LiveMigration, sizes};
use super::record::{RECORD, settings_of_older};
use super::scan::copy_libraries;
use super::sentinels::{Sentinels, refuse_without};
use super::source::Questions;
use super::source_control::{Closing, PAUSE, Settings, SourceControl, check_role, counted_as_replica};
use super::steps::{Keepalive, Known, Trouble, change, join, name_of_run};
use super::users::update_users;
use super::writer::Writer;
use crate::server_connection::Info;
use crate::{complain, pause};

/// The cutover pauses the writes of the source once the cluster lags by at most `NEAR_BYTES`, or by no more
/// than the cluster applies in `NEAR_TIME`.
const NEAR_BYTES: u64 = 64 << 10;
const NEAR_TIME: Duration = Duration::from_millis(500);
/// An import that makes no progress for this long counts as stopped.
const IDLE_MAX: Duration = Duration::from_secs(20);
/// How long the lag of the cluster may fail to shrink before the cutover gives up.
const STALLED_MAX: Duration = Duration::from_secs(60);
/// The advice for a source that does not answer.
const LOST: &str = "If the source does not come back, add --source-lost to --switch or --abort";
/// If the source cannot be closed, it must show no change for this long.
const QUIET: Duration = Duration::from_secs(5);

/// The connections to the source and to the cluster, and the state that the acts of one run share.
pub(super) struct Executor<'a> {
    pub(super) live: &'a LiveMigration<'a>,
    pub(super) writer: &'a Writer,
    command: Command,
    by: String,
    /// The names that identify the source.
    source: String,
    pub(super) run: u64,
    old: Option<SourceControl>,
    settings: Settings,
    pub(super) stream: Option<Stream>,
    pub(super) follower: Option<Follower<'a>>,
    comparison: Option<Comparison<'a>>,
    keepalive: Option<Keepalive>,
    /// The users that the cutover copies once more, if the migration includes users.
    pub(super) users: Option<UserScope>,
    /// The `masterauth` that the source had before it became a replica of the cluster.
    pub(super) master_password: Option<String>,
    /// The cluster had keys of an earlier copy.
    pub(super) had_keys: bool,
    /// The source's count of commands that cause no keyspace notification, at the start of the comparison.
    silent: u64,
    /// The position in the stream of changes after the last write of the source.
    end: u64,
    pub(super) paused: Option<Instant>,
    pub(super) sentinels: Option<Sentinels>,
    /// Why `sentinels` is `None` although the user has named a Sentinel.
    pub(super) unwatched: Option<anyhow::Error>,
    /// The result of redirecting the Sentinels to the cluster.
    pub(super) unled: anyhow::Result<()>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(live: &'a LiveMigration<'a>, writer: &'a Writer, command: Command) -> Self {
        let by = name_of_run(match command {
            Command::Import => "import",
            Command::Switch { .. } => "switch",
            Command::Abort { .. } => "abort",
            Command::GiveBack => "return",
        });
        Self {
            live,
            writer,
            command,
            by,
            source: String::new(),
            run: 0,
            old: None,
            settings: Settings::default(),
            stream: None,
            follower: None,
            comparison: None,
            keepalive: None,
            users: None,
            master_password: None,
            had_keys: false,
            silent: 0,
            end: 0,
            paused: None,
            sentinels: None,
            unwatched: None,
            unled: Ok(()),
        }
    }

    pub(super) fn perform(&mut self, run: &Run, act: Act) -> Result<Answer, Trouble> {
        self.run = run.number();
        match act {
            Act::Look => return self.look(),
            Act::Wait => self.wait()?,
            Act::Begin => return self.begin(),
            Act::Join { after } | Act::Rejoin { after } => return self.join(after),
            Act::Change(next) => return self.change(next),
            Act::Connect => self.connect()?,
            Act::EndEarlierRuns => self.old()?.end_others(&self.prefix(), &self.connection_name())?,
            Act::CheckKeys => self.check_keys()?,
            Act::CheckOpen => self.check_open()?,
            Act::Close => {
                self.paused = Some(Instant::now());
                let pause =
                    self.sentinels.as_ref().map_or(PAUSE, |sentinels| PAUSE.min(sentinels.patience() / 2));
                self.old()?.close(pause)?;
            }
            Act::CloseReplicas => self.old()?.close_replicas(&self.settings)?,
            Act::ReadEnd => self.end = self.read_end()?,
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

    // --- the cluster ---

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
        let lives = found.as_ref().is_some_and(Known::lives);
        Ok(Answer::Found(found.map(|known| known.it), lives))
    }

    fn begin(&mut self) -> Result<Answer, Trouble> {
        let databases = used_databases(&self.old()?.info("keyspace")?).max(1);
        // A snapshot is expensive for the source, so do not ask for it if the cluster will refuse the step.
        let stream = if self.live.has_room(databases)? { Some(self.ask_for_everything()?) } else { None };
        let (run, databases) = (self.run.to_string(), databases.to_string());
        let mut words = vec!["BEGIN", &*run, &*self.by, &*self.source, &*databases];
        words.extend(self.live.replaces.then_some("REPLACE"));
        let found = self.step(&words)?;
        let answer = self.joined(found)?;
        self.stream = stream.filter(|_| self.now().is_some_and(|now| now.run == self.run));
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

    /// The arguments of `IMPORT MOVE` that let another session write for this run.
    pub(super) fn membership(&self) -> [String; 6] {
        let number = self.now().map_or(0, |now| now.number);
        join(number, self.run, self.run, &self.by, &self.source)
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

    fn now(&self) -> Option<Migration> {
        self.writer.position().map(|(now, _)| now)
    }

    pub(super) fn databases(&self) -> u16 {
        self.now().map_or(0, |now| now.databases)
    }

    /// Adds to the migration the databases that the source has begun to use.
    pub(super) fn add_used_databases(&mut self) -> anyhow::Result<()> {
        let used = used_databases(&self.old()?.info("keyspace")?);
        if used & !self.databases() == 0 { Ok(()) } else { self.writer.add_databases(used) }
    }

    /// How the source is closed. `None` if this run has not connected to the source.
    pub(super) fn closing(&self) -> Option<Closing> {
        self.old.as_ref().map(|old| old.closing)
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
        let mut questions = Questions::open(&self.live.source)?;
        let (mut best, mut since) = (None, Instant::now());
        loop {
            let Answer::Found(Some(now), true) = self.look().map_err(|trouble| trouble.why)? else {
                return Ok(());
            };
            let record = self.writer.record()?;
            let info = questions.info("replication")?;
            let from = record.map_or(0, |record| record.from);
            let behind = info.number("master_repl_offset").saturating_sub(from);
            let is_copying = now.phase == Phase::Copying;
            if !is_copying && (self.live.scans || behind <= info.number("repl_backlog_size") / 2) {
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

    // --- the source ---

    pub(super) fn old(&self) -> anyhow::Result<&SourceControl> {
        self.old.as_ref().context("the source is not connected")
    }

    /// The prefix of the connection names of all runs of this cluster.
    fn prefix(&self) -> String {
        let cluster =
            self.live.info().map_or_else(|_| String::new(), |info| info.text("quorate_cluster").to_owned());
        format!("quorate-move-{cluster}-")
    }

    fn connection_name(&self) -> String {
        format!("{}{}", self.prefix(), std::process::id())
    }

    fn connect(&mut self) -> anyhow::Result<()> {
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
    fn lasting_keys(&self) -> anyhow::Result<(u64, u64)> {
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
    fn check_keys(&mut self) -> anyhow::Result<()> {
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

    fn check_open(&mut self) -> anyhow::Result<()> {
        let old = self.old()?;
        old.check_open()?;
        self.settings = old.settings(self.live.sentinel.is_some())?;
        Ok(())
    }

    fn read_end(&self) -> anyhow::Result<u64> {
        match self.follower.as_ref().and_then(|follower| follower.events.as_ref()) {
            Some(events) => events.arrived(),
            None => Ok(self.old()?.info("replication")?.number("master_repl_offset")),
        }
    }

    fn check_closed(&mut self) -> anyhow::Result<()> {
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

    fn end_pause(&mut self) -> anyhow::Result<()> {
        if let Some(sentinels) = &self.sentinels {
            self.unled = sentinels.switch(&mut Questions::open(&self.live.source)?);
        }
        self.old()?.end_pause()
    }

    fn open(&mut self) -> anyhow::Result<()> {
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

    // --- data ---

    /// Compares all keys while applications use the source.
    fn compare(&mut self) -> anyhow::Result<()> {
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

    fn catch_up(&mut self) -> anyhow::Result<()> {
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

    fn follow(&mut self) -> anyhow::Result<()> {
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

/// One bit for each database with keys.
fn used_databases(info: &Info) -> u16 {
    databases_in(u16::MAX).filter(|it| sizes(info, *it).0 > 0).fold(0, |all, database| all | bit(database))
}
