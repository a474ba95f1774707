//! `IMPORT MOVE`: asks the cluster to take a step of a migration. The cluster decides whether the step is
//! legal when it applies the step from its log.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use quorate_cutover::{Migration, Phase, UserVersions, outdated_positions};
use quorate_replica::machine::migrations::RUN_IDLE_MS_MAX;
use quorate_resp::Frame;

use super::groups::Runner;
use super::record::{RECORD, Record, RecordPlace};
use super::share::Share;
use super::source::text;
use super::writer::Writer;
use crate::Target;
use crate::keys::error_in;

/// The time between keepalives. Without them, a run that only waits would look like a run that has ended.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(4);

const _: () = assert!(3 * KEEPALIVE_EVERY.as_millis() < RUN_IDLE_MS_MAX as u128);

/// Why a step has failed. `is_open` means that the outcome is unknown: the step may have taken effect, or may
/// still do so.
#[derive(Debug)]
pub(crate) struct Trouble {
    pub(crate) why: anyhow::Error,
    pub(crate) is_open: bool,
}

/// An error that is converted with `?` means that the step has had no effect.
impl<E: Into<anyhow::Error>> From<E> for Trouble {
    fn from(error: E) -> Self {
        Self { why: error.into(), is_open: false }
    }
}

/// A migration, and how long its run has been silent.
pub(crate) struct Known {
    pub(crate) it: Migration,
    pub(crate) idle_ms: u64,
    /// The users that the migration has copied. Only the reply to `LOOK` has them.
    pub(crate) users: UserVersions,
}

impl Known {
    /// Whether the last run of the migration is still alive.
    pub(crate) fn lives(&self) -> bool {
        let mut words = self.it.by.split(' ').skip(1);
        let (process, host) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let is_here = host == host_name();
        // A process that has ended stays in `/proc` until its parent has reaped it.
        let is_zombie = |state: String| state.rsplit(')').next().is_some_and(|rest| rest.starts_with(" Z"));
        let has_ended = process == std::process::id().to_string()
            || fs::read_to_string(format!("/proc/{process}/stat")).map_or(true, is_zombie);
        self.idle_ms < RUN_IDLE_MS_MAX && !(is_here && has_ended)
    }
}

pub(super) fn host_name() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.split_whitespace().next().unwrap_or("?").to_owned()
}

/// Describes this run for [`Migration::by`]: the command, the process id and the host name.
pub(crate) fn name_of_run(command: &str) -> String {
    format!("{command} {} {}", std::process::id(), host_name())
}

impl Writer {
    /// Takes a step in one group, and returns all migrations of that group after the step.
    pub(crate) fn step(&self, group: usize, words: &[&str]) -> Result<Vec<Known>, Trouble> {
        migrations_in(self.send_step(group, words))
    }
}

/// The migrations in the reply to a step.
pub(super) fn migrations_in(answer: anyhow::Result<Frame>) -> Result<Vec<Known>, Trouble> {
    let answer = answer.map_err(|why| Trouble { why, is_open: true })?;
    if let Frame::Error(why) = &answer {
        return Err(anyhow!("{}", String::from_utf8_lossy(why).trim_start_matches("ERR ")).into());
    }
    let Frame::Array(moves) = &answer else {
        return Err(anyhow!("the cluster has not answered IMPORT: {answer:?}").into());
    };
    Ok(moves.iter().map(known).collect::<Option<_>>().context("an unknown answer")?)
}

impl Writer {
    /// Extends the migration to databases that the source has begun to use.
    pub(super) fn add_databases(&self, databases: u16) -> anyhow::Result<()> {
        let (now, run) = self.position().context("there is no import")?;
        let runner = Runner { run, source: &now.source, replaces: false, aborts: false };
        let (number, run, databases) = (now.number.to_string(), run.to_string(), databases.to_string());
        let moves =
            self.step_everywhere(&change([&number, &run], now.phase, Some(now.phase), &databases), &runner);
        let found =
            moves.map_err(|trouble| trouble.why)?.into_iter().find(|known| known.it.number == now.number);
        self.note(found.map(|known| known.it), run.parse()?);
        Ok(())
    }
}

impl Writer {
    /// Stores the first record of this run for a shard. Each later write checks that the record is still
    /// there.
    pub(super) fn begin_record(&self, share: &Share, record: &Record) -> anyhow::Result<()> {
        self.ask(&RecordPlace::of(share).set(record)).map(drop)
    }

    /// Deletes the records that belong to none of these shares.
    pub(super) fn delete_outdated_records(&self, shares: &[Share]) -> anyhow::Result<()> {
        let current: Vec<String> = shares.iter().filter_map(Share::position_name).collect();
        for group in 0..self.count() {
            let (is_hash, stored) = match self.send_to(group, &[vec!["HKEYS", RECORD]])?.pop() {
                Some(Frame::Array(fields)) => (!fields.is_empty(), fields.iter().map(text).collect()),
                _ => (false, Vec::new()),
            };
            let outdated = outdated_positions(stored, &current);
            let command: Vec<&str> = match () {
                () if !outdated.is_empty() => {
                    ["HDEL", RECORD].into_iter().chain(outdated.iter().map(String::as_str)).collect()
                }
                () if !is_hash && !current.is_empty() => vec!["DEL", RECORD],
                () => continue,
            };
            if let Some(why) = error_in(&self.send_to(group, &[command])?) {
                bail!("the cluster refuses to delete an outdated position: {why}");
            }
        }
        Ok(())
    }
}

/// Whether this reply to a step lists a migration that belongs to `run`.
pub(super) fn has_run(answer: &Frame, run: &str) -> bool {
    let Frame::Array(moves) = answer else { return false };
    moves.iter().filter_map(known).any(|known| known.it.run.to_string() == run)
}

fn known(fields: &Frame) -> Option<Known> {
    let pairs: Vec<(String, String)> = if let Frame::Map(pairs) = fields {
        pairs.iter().map(|(name, value)| (text(name), text(value))).collect()
    } else {
        let Frame::Array(words) = fields else { return None };
        words.chunks_exact(2).map(|pair| (text(&pair[0]), text(&pair[1]))).collect()
    };
    let field = |name: &str| pairs.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone());
    let it = Migration::of_fields(field)?;
    let idle_ms = field("now-ms")?.parse::<u64>().ok()?.saturating_sub(it.heard_ms);
    let users = field("users").unwrap_or_default();
    let users: Vec<&str> = users.split(' ').collect();
    let users = users.chunks_exact(2).map(|pair| Some((pair[0].to_owned(), pair[1].parse().ok()?)));
    Some(Known { it, idle_ms, users: users.collect::<Option<_>>()? })
}

/// The arguments of `IMPORT MOVE` that let a session write for a run.
pub(super) fn join(number: u64, after: u64, run: u64, by: &str, source: &str) -> [String; 6] {
    [
        "JOIN".to_owned(),
        number.to_string(),
        after.to_string(),
        run.to_string(),
        by.to_owned(),
        source.to_owned(),
    ]
}

/// Tells the cluster periodically that the run is alive, until this value is dropped.
pub(crate) struct Keepalive {
    has_ended: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Keepalive {
    pub(crate) fn begin(groups: &[Target], words: [String; 6]) -> anyhow::Result<Self> {
        let (writer, has_ended) =
            (Writer::open(groups, groups[0].timeout)?, Arc::new(AtomicBool::new(false)));
        let ended = Arc::clone(&has_ended);
        let thread = thread::Builder::new().name("keepalive".to_owned()).spawn(move || {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            while !ended.load(Ordering::Relaxed) {
                // If the cluster does not answer, the run notices that itself.
                (0..writer.count()).for_each(|group| drop(writer.step(group, &words)));
                thread::park_timeout(KEEPALIVE_EVERY);
            }
        });
        Ok(Self { has_ended, thread: Some(thread.context("the keepalive thread")?) })
    }
}

impl Drop for Keepalive {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
        }
    }
}

/// The arguments of `IMPORT MOVE` that change the phase of a migration.
pub(crate) fn change<'a>(
    [number, run]: [&'a str; 2],
    from: Phase,
    next: Option<Phase>,
    databases: &'a str,
) -> Vec<&'a str> {
    vec!["CHANGE", number, run, from.name(), next.map_or("end", Phase::name), databases]
}
