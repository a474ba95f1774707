//! The archiver, `quorate backup --continuous`: follows the log of the cluster, stores it in files called
//! parts, and adds a snapshot every day. One thread reads the log, a second delivers the parts to the
//! archive, and a third takes snapshots, so that no thread waits for another. Files wait in the spool, a
//! local directory, until they are delivered.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use jiff::Timestamp;
use quorate_basis::address::Address;
use quorate_raft::{Entry, Index, Payload, Position};
use quorate_replica::machine::entry::batch_head;
use quorate_storage::{ClusterId, entry_bytes};
use quorate_tool::groups::expected::is_wrong_group;

use super::filter::Filter;
use super::log_reader::{LogReader, Piece};
use super::name::{LogName, SnapshotName};
use super::part::Part;
use super::spool::{ENCRYPTED, SNAPSHOT, STORED, Spool};
use super::{Contents, has_lost_all, time_of};
use crate::place::Place;
use crate::{Failed, Target, backup, backup_file, complain, server_connection, wait};

/// A part is complete when its entries have at least this size in bytes.
const PART_BYTES: usize = 16 << 20;
/// The time after which a part is complete. If this machine is lost, the archive can lack the entries of this
/// period.
const PART_EVERY: Duration = Duration::from_secs(10);
/// The time after which a part without entries is complete. Such a part only records that nothing has
/// happened.
const IDLE_PART_EVERY: Duration = Duration::from_secs(60);
/// The pause before the log is read again, if it had no more entries.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The time between two snapshots. A restore applies the log since the latest snapshot.
const SNAPSHOT_EVERY: Duration = Duration::from_secs(24 * 3_600);
/// The pause before a retry.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The longest pause before a snapshot is retried. The pause doubles up to this limit, because each attempt
/// is work for a server.
const RETRY_SNAPSHOT_AFTER_MAX: Duration = Duration::from_secs(5 * 60);
/// The time between two searches for files that are too old.
const PRUNE_EVERY: Duration = Duration::from_secs(3_600);

/// The settings of the archiver, and the state that its threads share.
pub(crate) struct Archiver<'a> {
    pub(super) place: Place,
    pub(super) spool: Spool,
    /// If the spooled parts are larger than this, reading pauses until some are delivered.
    pub(super) spool_bytes_max: &'a AtomicU64,
    pub(super) keep: Option<Duration>,
    /// The command that encrypts everything except positions and times.
    pub(super) encrypt: Option<Filter>,
    pub(super) target: &'a Target,
    /// The member from which the log and the snapshots are read while no server of `--servers` answers.
    pub(super) substitute: Mutex<Option<Address>>,
    /// The replicated time, in ms, up to which the archive has all entries.
    pub(super) stored_ms: AtomicU64,
    /// The latest replicated time in ms that a server has reported, or 0.
    pub(super) now_ms: AtomicU64,
    pub(super) takes_snapshot: AtomicBool,
    pub(super) is_over: AtomicBool,
}

/// How far the log was read.
struct Progress {
    /// The cluster and the position of the last entry that was read.
    known: Option<(ClusterId, Position)>,
    /// The current part, which is not in a file yet, and the time at which it was begun.
    open: Option<(Instant, Part)>,
    /// Everything before this replicated time, in ms, was read.
    until_ms: u64,
    snapshot_due: Instant,
}

/// Why the log is not read any further.
enum Stop {
    /// A temporary problem: its description, and the pause before the next attempt.
    Waits(String, Duration),
    Ends(anyhow::Error),
}

impl Stop {
    fn unreadable(error: anyhow::Error) -> Self {
        if error.downcast_ref::<io::Error>().is_some_and(is_wrong_group) {
            return Self::Ends(error);
        }
        Self::Waits(format!("the log cannot be read: {error:#}; trying again"), LOOK_EVERY)
    }

    fn no_room(error: &anyhow::Error) -> Self {
        Self::Waits(format!("{error:#}; the log is not read until there is room"), RETRY_AFTER)
    }
}

fn is_complete(begun: Instant, part: &Part) -> bool {
    let every = if part.entries.is_empty() { IDLE_PART_EVERY } else { PART_EVERY };
    part.entries.len() >= PART_BYTES || begun.elapsed() >= every
}

/// The replicated time of the last of these entries that has a time; 0 if there is none.
fn last_stamp_ms(entries: &[u8]) -> u64 {
    let stamp_ms = |entry: &Entry| match &entry.payload {
        Payload::Data(payload) => batch_head(payload).map(|(stamp_ms, _)| stamp_ms),
        Payload::Noop | Payload::Membership(_) => None,
    };
    entry_bytes::parse(entries).unwrap_or_default().iter().rev().find_map(stamp_ms).unwrap_or(0)
}

/// Prints a message only if it differs from the previous message.
#[derive(Default)]
struct Reporter(String);

impl Reporter {
    fn say(&mut self, text: String) {
        if self.0 != text {
            complain(&text);
            self.0 = text;
        }
    }

    fn works(&mut self, text: &str) {
        if !std::mem::take(&mut self.0).is_empty() {
            complain(text);
        }
    }
}

impl Archiver<'_> {
    /// Runs the archiver. Returns only after a permanent error.
    pub(crate) fn run(&self) -> Result<(), Failed> {
        thread::scope(|scope| {
            scope.spawn(|| self.deliver());
            let ended = self.follow(scope);
            self.is_over.store(true, Ordering::Relaxed);
            ended
        })?;
        Ok(())
    }

    /// The cluster and the position of the last entry in the spool, or else in the archive.
    fn latest(&self) -> anyhow::Result<Option<(ClusterId, Position)>> {
        let bytes = match self.spool.latest()? {
            Some(bytes) => bytes,
            None => match Contents::of(&self.place)?.logs.iter().max_by_key(|log| log.last) {
                Some(log) => self.place.read(&log.name)?,
                None => return Ok(None),
            },
        };
        let part = Part::head(&bytes)?;
        Ok(Some((part.cluster, part.last)))
    }

    fn follow<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) -> anyhow::Result<()> {
        let mut reader = LogReader::new(&self.target.access, self.target.timeout);
        let mut reporter = Reporter::default();
        let mut progress =
            Progress { known: self.latest()?, open: None, until_ms: 0, snapshot_due: self.next_snapshot() };
        loop {
            match self.advance(&mut reader, &mut progress) {
                Ok(has_more) => {
                    reporter.works("the log is read again");
                    if !has_more {
                        wait(LOOK_EVERY);
                    }
                }
                Err(Stop::Waits(why, time)) => {
                    reporter.say(why);
                    wait(time);
                }
                Err(Stop::Ends(error)) => return Err(error),
            }
            if Instant::now() >= progress.snapshot_due && !self.takes_snapshot.swap(true, Ordering::Relaxed) {
                progress.snapshot_due = Instant::now() + SNAPSHOT_EVERY;
                scope.spawn(|| self.take_snapshot());
            }
        }
    }

    /// Reads a piece of the log. Returns whether there is more.
    fn advance(&self, reader: &mut LogReader<'_>, progress: &mut Progress) -> Result<bool, Stop> {
        // Save a complete part first: it must not keep growing if there is no room for it.
        if let Some((_, part)) = progress.open.as_ref().filter(|(begun, part)| is_complete(*begun, part)) {
            self.save(part).map_err(|error| Stop::no_room(&error))?;
            progress.open = None;
        }
        if self.spool.bytes().map_err(Stop::Ends)? > self.spool_bytes_max.load(Ordering::Relaxed) {
            let (directory, bytes) =
                (self.spool.directory.display(), self.spool_bytes_max.load(Ordering::Relaxed));
            let why = format!(
                "{directory} has more than {bytes} bytes (--spool-max): the log is not read until some of its \
                 files are stored in the archive"
            );
            return Err(Stop::Waits(why, RETRY_AFTER));
        }
        if !reader.is_connected() {
            server_connection::renew(&self.target.access);
        }
        let after = progress.known.map_or(Position::ZERO, |(_, position)| position);
        let piece = reader.read(after, self.stored_ms.load(Ordering::Relaxed)).map_err(Stop::unreadable)?;
        self.note_substitute(reader.substitute());
        let (Piece::Entries { cluster, .. } | Piece::Gone { cluster, .. }) = piece;
        match progress.known {
            // Record the cluster in the spool, so that the archiver can continue while the archive is
            // unreachable.
            None => self.remember(cluster, after).map_err(Stop::Ends)?,
            Some((other, _)) if other != cluster && self.was_deleted().map_err(Stop::Ends)? => {
                self.spool.begin_again().map_err(Stop::Ends)?;
                progress.known = None;
                return Ok(true);
            }
            Some((other, _)) if other != cluster => {
                return Err(Stop::Ends(anyhow!(
                    "{} is the archive of cluster {other}, and this is cluster {cluster}: use another \
                     directory",
                    self.place
                )));
            }
            Some(_) => {}
        }
        self.take(piece, after, progress).map_err(|error| Stop::no_room(&error))
    }

    /// Records the substitute (the member that is read instead of `--servers`), and warns the operator to
    /// change `--servers`, because a restart forgets the substitute.
    fn note_substitute(&self, substitute: Option<&Address>) {
        let mut known = self.substitute.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(server) = substitute.filter(|server| known.as_ref() != Some(server)) {
            complain(&format!(
                "no server of --servers answers, so the log is read from {server}, another member of the cluster. If servers were \
                 replaced, change --servers before this process starts again"
            ));
        }
        *known = substitute.cloned();
    }

    /// Whether the archive and the spool are both empty, except for the last position that the spool has
    /// recorded.
    fn was_deleted(&self) -> anyhow::Result<bool> {
        Ok(Contents::of(&self.place)?.is_empty() && self.spool.names()?.is_empty())
    }

    fn next_snapshot(&self) -> Instant {
        // If the archive is unreachable, an extra snapshot does no harm.
        let contents = Contents::of(&self.place).unwrap_or_default();
        let newest_s = contents.snapshots.iter().map(|snapshot| snapshot.taken_s).max();
        let age_s = newest_s.map(|taken_s| Timestamp::now().as_second().saturating_sub(taken_s));
        let age = age_s.and_then(|age_s| u64::try_from(age_s).ok()).map(Duration::from_secs);
        Instant::now() + age.map_or(Duration::ZERO, |age| SNAPSHOT_EVERY.saturating_sub(age))
    }

    /// Adds entries to the current part. Returns whether there are more.
    fn take(&self, piece: Piece, after: Position, progress: &mut Progress) -> anyhow::Result<bool> {
        match piece {
            Piece::Gone { cluster, latest } => {
                if let Some((_, part)) = &progress.open {
                    self.save(part)?;
                    progress.open = None;
                }
                if after != Position::ZERO {
                    complain(&format!(
                        "gap: the servers have no entries after {after} any more. Points in time \
                         between the end of the archive and the next snapshot cannot be restored"
                    ));
                }
                self.remember(cluster, latest)?;
                (progress.known, progress.snapshot_due) = (Some((cluster, latest)), Instant::now());
                Ok(true)
            }
            Piece::Entries { cluster, last, until_ms: now_ms, digest, entries } => {
                // An archiver that is behind must not report the present as stored: the servers would delete
                // entries that it still needs.
                let read_ms = if digest.is_some() { now_ms } else { last_stamp_ms(&entries) };
                let until_ms = Some(progress.until_ms.max(read_ms)).filter(|ms| *ms > 0).unwrap_or(now_ms);
                progress.until_ms = progress.until_ms.max(read_ms);
                let begin = || {
                    let part = Part { cluster, after, last, until_ms, digest, entries: Vec::new() };
                    (Instant::now(), part)
                };
                let (_, part) = progress.open.get_or_insert_with(begin);
                part.entries.extend_from_slice(&entries);
                (part.last, part.until_ms, part.digest) = (last, until_ms, digest);
                self.now_ms.fetch_max(now_ms, Ordering::Relaxed);
                progress.known = Some((cluster, last));
                Ok(digest.is_none())
            }
        }
    }

    fn save(&self, part: &Part) -> anyhow::Result<()> {
        let name = LogName::new(time_of(part.until_ms), part.after.index, part.last.index).name;
        let bytes = part.encode(self.encrypt.as_ref())?;
        if let Err(error) = self.spool.write(&name, &bytes) {
            // The disk of the spool is full, but the archive may have room.
            let is_next = self.spool.names()?.is_empty();
            if !is_next || self.put(&name, &*bytes, bytes.len() as u64).is_err() {
                return Err(error);
            }
            self.stored_ms.fetch_max(part.until_ms, Ordering::Relaxed);
        }
        self.remember(part.cluster, part.last)
    }

    /// Records in the spool that the archive continues after this entry.
    fn remember(&self, cluster: ClusterId, last: Position) -> anyhow::Result<()> {
        let part = Part { cluster, after: last, last, until_ms: 0, digest: None, entries: Vec::new() };
        // If the disk is full, delete the outdated record. The newest part then gives the position.
        self.spool.remember(&part.encode(None)?).or_else(|_| self.spool.forget())
    }

    /// Takes a snapshot and delivers it. Retries until that succeeds.
    fn take_snapshot(&self) {
        let mut reporter = Reporter::default();
        let mut pause = RETRY_AFTER;
        let path = self.spool.directory.join(SNAPSHOT);
        while !self.is_over.load(Ordering::Relaxed) {
            match self.download_snapshot(&path) {
                Ok(name) => {
                    self.deliver_snapshot(&name, &path);
                    break;
                }
                Err(failed) => reporter.say(format!("no snapshot: {}; trying again", failed.text)),
            }
            wait(pause);
            pause = RETRY_SNAPSHOT_AFTER_MAX.min(2 * pause);
        }
        self.takes_snapshot.store(false, Ordering::Relaxed);
    }

    /// Downloads a snapshot to `path`, and encrypts it if requested. Returns its name in the archive.
    fn download_snapshot(&self, path: &Path) -> Result<String, Failed> {
        let mut target = self.target.clone();
        if let Some(server) = &*self.substitute.lock().unwrap_or_else(PoisonError::into_inner) {
            target.access.servers = vec![server.clone()];
        }
        backup::back_up(&target, path)?;
        let index: Index = backup_file::open(path)?.position().index;
        if let Some(encrypt) = &self.encrypt {
            let encrypted = self.spool.directory.join(ENCRYPTED);
            encrypt.run_on_file(path, &encrypted)?;
            fs::rename(encrypted, path)?;
        }
        let taken = match self.now_ms.load(Ordering::Relaxed) {
            0 => Timestamp::now(),
            now_ms => time_of(now_ms),
        };
        Ok(SnapshotName::new(taken, index).name)
    }

    /// Moves a snapshot into the archive, with retries. Another thread delivers the parts of the log, so that
    /// a large snapshot does not delay them.
    fn deliver_snapshot(&self, name: &str, path: &Path) {
        let mut reporter = Reporter::default();
        while !self.is_over.load(Ordering::Relaxed) {
            match self.store(name, path) {
                Ok(()) => break,
                Err(error) => reporter.say(format!("the snapshot is not in {} yet: {error:#}", self.place)),
            }
            wait(RETRY_AFTER);
        }
    }

    /// Moves a file into the archive.
    fn store(&self, name: &str, path: &Path) -> anyhow::Result<()> {
        let context = || path.display().to_string();
        let file = File::open(path).with_context(context)?;
        let bytes = file.metadata().with_context(context)?.len();
        self.put(name, file, bytes)?;
        fs::remove_file(path).with_context(context)
    }

    /// Stores a file in the archive. Fails if the disk of the archive is not mounted, because mounting it
    /// later would hide a file that was written into the empty directory.
    fn put(&self, name: &str, source: impl Read, bytes: u64) -> anyhow::Result<()> {
        let mark = self.spool.directory.join(STORED);
        if mark.exists() && has_lost_all(&self.place)? {
            let (place, mark) = (&self.place, mark.display());
            bail!(
                "{place} is empty, although it had files. Mount its disk. If the files are lost, delete {mark} and start this process again"
            );
        }
        self.place.store(name, source, bytes)?;
        // If the disk of the spool is full, the marker file is created when the next file is stored.
        let _ = File::options().create(true).append(true).open(&mark);
        Ok(())
    }

    /// Moves parts of the log into the archive, and deletes what is too old.
    fn deliver(&self) {
        let mut reporter = Reporter::default();
        let (mut pruned, mut has_failed) = (None::<Instant>, false);
        while !self.is_over.load(Ordering::Relaxed) {
            let mut delivered = Ok(());
            let now_ms = self.now_ms.load(Ordering::Relaxed);
            if let Some(keep) = self.keep
                && pruned.is_none_or(|pruned| pruned.elapsed() >= PRUNE_EVERY)
                && (now_ms > 0 || has_failed)
            {
                // Prune before delivering, and again after a failure, because pruning may make room on a full
                // disk.
                delivered = super::prune(&self.place, keep, now_ms);
                pruned = delivered.is_ok().then(Instant::now);
            }
            let delivered = self.deliver_all().and(delivered);
            has_failed = delivered.is_err();
            match delivered {
                Ok(()) => {
                    reporter.works(&format!("{} is up to date again", self.place));
                    wait(LOOK_EVERY);
                }
                Err(error) => {
                    let (place, directory) = (&self.place, self.spool.directory.display());
                    reporter.say(format!(
                        "{place} cannot be written: {error:#}; files are kept in {directory} meanwhile"
                    ));
                    pruned = None;
                    wait(RETRY_AFTER);
                }
            }
        }
    }

    fn deliver_all(&self) -> anyhow::Result<()> {
        for name in self.spool.names()? {
            let path = self.spool.directory.join(&name);
            let until_ms = Part::head(&fs::read(&path)?)?.until_ms;
            self.store(&name, &path)?;
            self.stored_ms.fetch_max(until_ms, Ordering::Relaxed);
        }
        Ok(())
    }
}
