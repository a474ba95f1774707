//! An archive: snapshots of a cluster, and its whole log in files called parts. The state at any point in
//! time can be built from the archive, without the cluster.
//!
//! | module | contents |
//! |---|---|
//! | `name`, `part` | the names of the files, and the format of a part |
//! | `keeper` | the archiver, which writes the archive |
//! | `log_reader`, `spool` | read the log from the servers, and buffer it on the local disk |
//! | `filter` | runs the command that encrypts or decrypts |
//! | [`replay`] | builds the state at a point in time |
//! | [`splits`] | the archives of all groups, across their splits |
//! | [`ttls`] | extends the TTLs of a restored state |

mod filter;
mod keeper;
mod log_reader;
pub(crate) mod name;
mod part;
pub mod replay;
pub mod splits;
mod spool;
pub mod ttls;

use std::fmt;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use quorate_basis::log_output;

use super::place::{Place, names_in};
use super::s3::Location;
use super::{Failed, Target};
use filter::Filter;
use keeper::Archiver;
use name::{LogName, SnapshotName};
use spool::Spool;

/// An archive to read.
pub struct Archive {
    place: Place,
    /// The command that decrypts the files.
    decrypt: Option<Filter>,
}

impl Archive {
    /// Opens an archive in a directory or a bucket. `decrypt` is the command that decrypts its files.
    pub fn open(place: &str, decrypt: Option<&String>) -> anyhow::Result<Self> {
        Ok(Self { place: open_place(place)?, decrypt: decrypt.cloned().map(Filter) })
    }
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.place.fmt(f)
    }
}

/// The files of an archive, the oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    snapshots: Vec<SnapshotName>,
    logs: Vec<LogName>,
}

impl Contents {
    fn of(place: &Place) -> anyhow::Result<Self> {
        let names = place.names()?;
        let mut logs: Vec<_> = names.iter().filter_map(|name| LogName::parse(name)).collect();
        let mut snapshots: Vec<_> = names.iter().filter_map(|name| SnapshotName::parse(name)).collect();
        logs.sort_by_key(|log| (log.after, log.last));
        snapshots.sort_by_key(|snapshot| snapshot.index);
        Ok(Self { snapshots, logs })
    }

    fn is_empty(&self) -> bool {
        self.logs.is_empty() && self.snapshots.is_empty()
    }
}

fn open_place(text: &str) -> anyhow::Result<Place> {
    if Path::new(text).is_file() {
        bail!("{text} is a file, and not the directory of an archive");
    }
    Place::open(text)
}

/// Whether the directory has no file of an archive, as when its disk is not mounted. Always false for a
/// bucket, which cannot silently become empty in that way.
fn has_lost_all(place: &Place) -> anyhow::Result<bool> {
    let Place::Directory(directory) = place else { return Ok(false) };
    // An archive can have hundreds of thousands of files, so stop at the first such file.
    for name in names_in(directory).with_context(|| place.to_string())? {
        let name = name.with_context(|| place.to_string())?;
        if LogName::parse(&name).is_some() || SnapshotName::parse(&name).is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether this directory or bucket contains an archive.
pub fn is_archive(text: &str) -> bool {
    // A name that ends in `.snap` is a backup, not an archive. Checking the name first saves a request to a
    // bucket.
    if text.ends_with(".snap") {
        return false;
    }
    let contents = Place::open(text).and_then(|place| Contents::of(&place));
    contents.is_ok_and(|contents| !contents.is_empty())
}

/// The end of the archive in this directory, in seconds since 1970. `None` if the archive has no part of the
/// log. Reads only the names of the files.
pub(crate) fn end_s(text: &str) -> anyhow::Result<Option<i64>> {
    Ok(Contents::of(&open_place(text)?)?.logs.iter().map(|log| log.until_s).max())
}

/// Runs the archiver until this process is stopped.
pub(super) fn keep(
    target: &Target,
    to: &str,
    (spool, spool_bytes_max): (&Path, &AtomicU64),
    keep: Option<Duration>,
    encrypt: Option<String>,
) -> Result<(), Failed> {
    log_output::write_aside();
    let spool = Spool::open(spool, to)?;
    let place = match open_place(to) {
        // The spool shows that the directory existed, so expect it to come back.
        Err(_) if !Location::is_meant(to) && spool.latest()?.is_some() => Place::Directory(to.into()),
        place => place?,
    };
    let keeper = Archiver {
        place,
        spool,
        spool_bytes_max,
        keep,
        encrypt: encrypt.map(Filter),
        target,
        substitute: Mutex::default(),
        stored_ms: AtomicU64::new(0),
        now_ms: AtomicU64::new(0),
        takes_snapshot: AtomicBool::new(false),
        is_over: AtomicBool::new(false),
    };
    keeper.run()
}

/// Deletes the files that are older than `keep`, except those needed to restore a later point in time.
/// `now_ms` is the replicated time, or 0 if unknown. The clock of this machine is not used, because it may be
/// wrong.
fn prune(place: &Place, keep: Duration, now_ms: u64) -> anyhow::Result<()> {
    let Contents { snapshots, logs } = Contents::of(place)?;
    let newest_s = logs.iter().map(|log| log.until_s).max().unwrap_or_default();
    let now_s = newest_s.max(time_of(now_ms).as_second());
    let oldest_s = now_s.saturating_sub(i64::try_from(keep.as_secs())?);
    // The time in a snapshot's name may come from a wrong clock. The snapshot is at least as new as the log
    // before it.
    let taken_s = |snapshot: &SnapshotName| {
        let before = logs.iter().filter(|log| log.last < snapshot.index).map(|log| log.until_s);
        before.max().unwrap_or_default().max(snapshot.taken_s)
    };
    let Some(first) = snapshots.iter().rev().find(|snapshot| taken_s(snapshot) <= oldest_s) else {
        return Ok(());
    };
    let old_logs = logs.iter().filter(|log| log.last <= first.index).map(|log| &log.name);
    let old_snapshots = snapshots.iter().filter(|snapshot| snapshot.index < first.index).map(|old| &old.name);
    // Delete the snapshots before the parts of the log, so that the archive stays readable after an
    // interruption.
    old_snapshots.chain(old_logs).try_for_each(|name| place.delete(name))
}

/// Converts a replicated time, in milliseconds since 1970, to a timestamp.
pub fn time_of(ms: u64) -> Timestamp {
    i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_raft::Index;
    use tempfile::TempDir;

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3_600);

    fn day(number: i64) -> Timestamp {
        Timestamp::from_second((20_000 + number) * DAY.as_secs() as i64).unwrap()
    }

    /// An archive of one month, with one snapshot and one part of the log a day. The clock that named the
    /// snapshots is `ahead` by some days.
    fn month(ahead: i64) -> (TempDir, Place) {
        let directory = TempDir::new().unwrap();
        for number in 10..40 {
            let index = number as u64 * 100;
            let log = LogName::new(day(number), Index(index), Index(index + 100));
            let snapshot = SnapshotName::new(day(number + ahead), Index(index + 50));
            for name in [log.name, snapshot.name] {
                fs::write(directory.path().join(name), b"").unwrap();
            }
        }
        let place = Place::Directory(directory.path().to_owned());
        (directory, place)
    }

    fn left(place: &Place) -> (usize, usize) {
        let Contents { snapshots, logs } = Contents::of(place).unwrap();
        (snapshots.len(), logs.len())
    }

    fn now_ms() -> u64 {
        day(40).as_millisecond() as u64
    }

    #[test]
    fn a_wrong_clock_deletes_nothing() {
        let (_directory, place) = month(0);
        prune(&place, 40 * DAY, 0).unwrap();
        prune(&place, 40 * DAY, now_ms()).unwrap();
        assert_eq!(left(&place), (30, 30));
    }

    #[test]
    fn what_is_needed_for_later_points_in_time_stays() {
        for ahead in [0, -10_000] {
            let (_directory, place) = month(ahead);
            prune(&place, 10 * DAY, now_ms()).unwrap();
            // The last snapshot that is at least ten days old stays, and everything since. With a wrong
            // clock, the oldest snapshot that stays may be one day younger.
            let (snapshots, logs) = left(&place);
            assert!((9..=12).contains(&snapshots) && logs >= snapshots, "{ahead}: {snapshots}, {logs}");
        }
    }
}
