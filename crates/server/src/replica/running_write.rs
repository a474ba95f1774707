//! Ends the process if a *watchdog* thread finds that one write runs for too long, and records which write
//! was running when the process ended. The next process reads that record
//! ([`quorate_storage::process_record`]), and `quorate-replica` decides whether to quarantine the write.
//!
//! Usually, a write costs two stores to memory here, and the file is written only at the start and at the end
//! of the process. There are two exceptions:
//!
//! - If a write runs for longer than [`LOOK_EVERY`], the watchdog records it. Such a write may go on to
//!   exhaust the memory, and a process that is killed for that cannot record anything.
//! - After an unclean shutdown, each entry is recorded before it runs, until this server has caught up
//!   ([`Past::recorded`]).

use std::fs::read_to_string;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use quorate_basis::log_output;
use quorate_raft::{Index, Position, Term};
use quorate_replica::write_marks::WriteMarks;
use quorate_storage::process_record::PROCESS_FILE;
use quorate_storage::{Disk, DiskError, DiskFile, Identity, Past, ProcessRecord, WritePlace};
use tracing::error;

use super::lookout::Lookouts;

/// The process exits if one write takes this much processor time, in seconds. Normally, the budget of a
/// command stops the command after a fraction of a second.
const WRITE_SECONDS_MAX: u64 = 10;
/// The limit in seconds while the server replays entries from before its start, if their format level had no
/// budgets. Older versions accepted commands that take this long.
///
/// All other replayed writes keep the normal limit. With a longer limit after a restart, a write could crash
/// every server, succeed after the restart, and never be skipped.
const OLD_WRITE_SECONDS_MAX: u64 = 60;
/// Time between two checks of the watchdog.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Linux counts processor time in this many ticks per second, for all programs.
const TICKS_PER_SECOND: u64 = 100;
/// Exit code: a write has blocked this server.
const EXIT_BLOCKED: i32 = 1;

const _: () = assert!(WRITE_SECONDS_MAX < OLD_WRITE_SECONDS_MAX);

/// The instance of this process, for the panic hook.
static RUNNING_WRITE: OnceLock<Arc<RunningWrite>> = OnceLock::new();

/// The write that the main thread is applying, shared with the watchdog and the keepalive thread.
pub(crate) struct RunningWrite {
    /// The term and the index of the entry that is being applied.
    term: AtomicU64,
    index: AtomicU64,
    /// The number of the running write within its entry; 0 if no write runs.
    ordinal: AtomicU32,
    /// The entry has a format level without budgets.
    is_old: AtomicBool,
    /// Each entry is recorded before it runs, see [`Past::is_careful`].
    is_careful: AtomicBool,
    past: Past,
    /// This process has applied an entry that was made after its start.
    is_current: AtomicBool,
    /// The record in the file names a slow write.
    is_noted: AtomicBool,
    file: Mutex<RecordFile>,
    /// The threads that look at the running write.
    pub(super) lookouts: Lookouts,
}

struct RecordFile {
    file: Box<dyn DiskFile>,
    record: ProcessRecord,
}

impl std::fmt::Debug for RunningWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunningWrite").field("place", &self.place()).finish_non_exhaustive()
    }
}

impl RecordFile {
    /// Writes the record, and panics on failure. If the process continued, the file would be out of date, and
    /// the servers could skip a write that has run.
    fn write(&mut self) {
        self.file
            .write_at(0, &self.record.encode())
            .expect("the file `process` in the data directory cannot be written");
    }
}

impl WriteMarks for RunningWrite {
    fn applies(&self, position: Position, has_budgets: bool) {
        self.is_old.store(!has_budgets, Ordering::Relaxed);
        self.term.store(position.term.0, Ordering::Relaxed);
    }

    fn runs(&self, place: WritePlace) {
        self.index.store(place.index.0, Ordering::Relaxed);
        self.ordinal.store(place.ordinal, Ordering::Release);
        self.lookouts.wake();
        if self.is_careful.load(Ordering::Relaxed) {
            self.note(self.past.recorded(place));
        }
    }

    fn has_run(&self) {
        self.ordinal.store(0, Ordering::Release);
    }
}

impl RunningWrite {
    /// Begins the record of this process, before it applies anything.
    pub(crate) fn begin(disk: &dyn Disk, identity: &Identity) -> Result<(Arc<Self>, Past), DiskError> {
        let is_new = !disk.exists(PROCESS_FILE)?;
        let mut file = if is_new { disk.create(PROCESS_FILE)? } else { disk.open(PROCESS_FILE)? };
        let mut bytes = vec![0; usize::try_from(file.size()?).unwrap_or_default().min(4_096)];
        file.read_at(0, &mut bytes)?;
        let previous = ProcessRecord::decode(&bytes);
        let (record, mut past) =
            ProcessRecord::next(previous.as_ref(), machine_start(), identity.boot_number);
        if identity.cluster().is_none() {
            past.seen = Some(Index::ZERO);
        }
        file.write_at(0, &record.encode())?;
        file.sync_data()?;
        if is_new {
            disk.sync_directory()?;
        }
        let running = Arc::new(Self {
            term: AtomicU64::new(0),
            index: AtomicU64::new(0),
            ordinal: AtomicU32::new(0),
            is_old: AtomicBool::new(false),
            is_careful: AtomicBool::new(past.is_careful),
            past,
            is_current: AtomicBool::new(false),
            is_noted: AtomicBool::new(false),
            file: Mutex::new(RecordFile { file, record }),
            lookouts: Lookouts::default(),
        });
        Ok((running, past))
    }

    /// Starts the watchdog. It watches the thread that calls this.
    pub(crate) fn watch(self: &Arc<Self>) -> std::io::Result<()> {
        let _ = RUNNING_WRITE.set(Arc::clone(self));
        let running = Arc::clone(self);
        let watch = move || {
            let mut watchdog = Watchdog::default();
            let mut lookout = running.lookouts.enlist(LOOK_EVERY);
            loop {
                lookout.pause(|| running.activity());
                if watchdog.look(&running, processor_ticks) {
                    running.end_process();
                }
            }
        };
        std::thread::Builder::new().name("watchdog".to_owned()).spawn(watch).map(drop)
    }

    /// The index of the entry with the latest write; `None` while a write is running.
    pub(super) fn activity(&self) -> Option<u64> {
        self.place().is_none().then(|| self.index.load(Ordering::SeqCst))
    }

    pub(super) fn place(&self) -> Option<WritePlace> {
        let ordinal = self.ordinal.load(Ordering::SeqCst);
        (ordinal > 0).then(|| WritePlace { index: Index(self.index.load(Ordering::SeqCst)), ordinal })
    }

    /// The position of the entry with this write; `None` if the write is no longer running.
    pub(super) fn position(&self, place: WritePlace) -> Option<Position> {
        let term = Term(self.term.load(Ordering::SeqCst));
        (self.place() == Some(place)).then(|| Position::new(term, place.index))
    }

    /// The highest index whose effects this server may have shown to anyone, given that it has applied the
    /// log up to `applied`. `None` if that is unknown.
    fn seen(&self, applied: Index) -> Option<Index> {
        if self.is_current.load(Ordering::SeqCst) {
            Some(applied)
        } else {
            self.past.seen.map(|index| index.max(applied))
        }
    }

    /// Records in the file that this write is running.
    fn note(&self, place: WritePlace) {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if file.record.running != Some(place) {
            file.record.running = Some(place);
            file.record.seen = self.seen(place.index.previous());
            file.write();
        }
    }

    /// Notes that the server has applied the log up to `applied`. Called after each step of the replica,
    /// before anyone can see the effects of the step.
    pub(crate) fn settle(&self, applied: Index, is_current: bool) {
        // Either the watchdog sees that no write runs, or this thread sees that the watchdog has recorded a
        // write.
        self.ordinal.store(0, Ordering::SeqCst);
        if is_current && !self.is_current.load(Ordering::Relaxed) {
            self.is_current.store(true, Ordering::SeqCst);
        }
        let is_noted = self.is_noted.load(Ordering::SeqCst);
        let is_careful = self.is_careful.load(Ordering::Relaxed);
        if !is_noted && !is_careful {
            return;
        }
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let before = file.record;
        file.record.running = None;
        file.record.suspect = before.suspect.filter(|(place, _)| place.index > applied);
        // Once the server has caught up, it no longer records each entry before running it. The record then
        // cannot say up to which index clients or other servers may have seen results.
        let still_careful = is_careful && !is_current;
        file.record.seen = if still_careful { self.seen(applied) } else { None };
        if file.record != before {
            file.write();
        }
        self.is_careful.store(still_careful, Ordering::Relaxed);
        self.is_noted.store(false, Ordering::SeqCst);
    }

    /// Writes the final record at a clean shutdown, after the log was applied up to `applied`.
    pub(crate) fn finish(&self, applied: Index) {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        file.record.running = None;
        file.record.suspect = None;
        file.record.seen = self.seen(applied);
        file.record.is_last_act = true;
        file.write();
        // A failed sync is harmless: the next process then has less information about this process.
        let _ = file.file.sync_data();
    }

    /// Writes the final record when a write crashes the process.
    fn finish_in_write(&self) {
        let Some(place) = self.place() else { return };
        // The thread that has the lock may be the one that panics.
        let Ok(mut file) = self.file.try_lock() else { return };
        file.record.running = Some(place);
        file.record.seen = self.seen(place.index.previous());
        file.record.is_last_act = true;
        let encoded = file.record.encode();
        let _ = file.file.write_at(0, &encoded).and_then(|()| file.file.sync_data());
    }

    fn end_process(&self) -> ! {
        if let Some(WritePlace { index, ordinal }) = self.place() {
            error!(
                "this server stops, because write {ordinal} of log entry {index} has blocked it. Start it again: if that write \
                 blocks it once more, it will not run it"
            );
        }
        self.finish_in_write();
        log_output::finish();
        std::process::exit(EXIT_BLOCKED);
    }
}

/// Called by the panic hook. If a write has caused the panic, records that write for the next process.
pub(crate) fn note_panic() {
    let is_main = std::thread::current().name() == Some("main");
    if let (true, Some(running)) = (is_main, RUNNING_WRITE.get()) {
        running.finish_in_write();
    }
}

/// Finds writes that take too long.
#[derive(Debug, Default)]
struct Watchdog {
    /// The write at the last check, and the processor time of the main thread when that write was first seen,
    /// in ticks.
    seen: Option<(WritePlace, u64)>,
}

impl Watchdog {
    /// Whether the process must end. Only processor time counts, so that a slow or paused machine does not
    /// end the process.
    fn look(&mut self, running: &RunningWrite, ticks: impl Fn() -> Option<u64>) -> bool {
        let Some(place) = running.place() else {
            self.seen = None;
            return false;
        };
        let Some(now) = ticks() else { return false };
        match self.seen {
            Some((seen, since)) if seen == place => {
                running.note_slow(place);
                let is_from_old_log =
                    running.is_old.load(Ordering::Relaxed) && !running.is_current.load(Ordering::SeqCst);
                let most = if is_from_old_log { OLD_WRITE_SECONDS_MAX } else { WRITE_SECONDS_MAX };
                now.saturating_sub(since) >= most * TICKS_PER_SECOND
            }
            Some(_) | None => {
                self.seen = Some((place, now));
                false
            }
        }
    }
}

impl RunningWrite {
    /// Notes a slow write, once. The main loop removes the note before anyone can see an effect of the write.
    fn note_slow(&self, place: WritePlace) {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_noted.swap(true, Ordering::SeqCst) && !self.is_careful.load(Ordering::SeqCst) {
            return;
        }
        if self.place() == Some(place) && file.record.running != Some(place) {
            file.record.running = Some(place);
            file.record.seen = self.seen(place.index.previous());
            file.write();
        }
    }
}

/// The time that the processor has spent on the main thread, in ticks.
fn processor_ticks() -> Option<u64> {
    let stat = read_to_string(format!("/proc/self/task/{}/stat", std::process::id())).ok()?;
    // The name of the thread, in parentheses, can contain anything. User time and system time are fields 14
    // and 15.
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let mut field = || fields.next()?.parse::<u64>().ok();
    Some(field()? + field()?)
}

/// Identifies the current boot of the machine. If the system provides no boot id, each process gets its own
/// id, so that a crash looks like a restart of the machine, and no write is blamed for it.
pub fn machine_start() -> u128 {
    let text = read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().replace('-', "");
    u128::from_str_radix(text.trim(), 16)
        .ok()
        .or_else(|| getrandom::u64().ok().map(u128::from))
        .unwrap_or_else(|| u128::from(std::process::id()))
}

#[cfg(test)]
mod tests {
    use quorate_raft::NodeId;
    use quorate_storage::{Founder, Incarnation};

    use super::*;
    use quorate_basis::file_disk::FileDisk;

    fn place(index: u64) -> WritePlace {
        WritePlace { index: Index(index), ordinal: 2 }
    }

    fn run(running: &RunningWrite, index: u64, has_budgets: bool) {
        running.applies(Position::new(Term(1), Index(index)), has_budgets);
        running.runs(place(index));
    }

    /// The identity of a member that was started `boot_number` times.
    fn member(boot_number: u64) -> Identity {
        let id = NodeId::new(1).unwrap();
        let founding = vec![Founder { id, incarnation: Incarnation(1) }];
        Identity { founding, boot_number, ..Identity::new(id, Incarnation(1)) }
    }

    #[test]
    fn a_write_is_stuck_after_seconds_of_processor_time() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(directory.path()).unwrap();
        let (running, _) = RunningWrite::begin(&disk, &member(1)).unwrap();
        running.settle(Index(4), true);
        let mut watchdog = Watchdog::default();
        assert!(!watchdog.look(&running, || Some(0)));
        run(&running, 5, true);
        assert!(!watchdog.look(&running, || Some(7)));
        assert!(!watchdog.look(&running, || Some(7)), "the machine was paused");
        let limit = 7 + WRITE_SECONDS_MAX * TICKS_PER_SECOND;
        assert!(!watchdog.look(&running, || Some(limit - 1)));
        assert!(watchdog.look(&running, || Some(limit)));
        run(&running, 6, true);
        assert!(!watchdog.look(&running, || Some(limit)), "another write has begun");
        assert!(processor_ticks().is_some());
    }

    /// With more time after a restart, a write would crash each server when it arrives, succeed after the
    /// restart, and never become suspicious.
    #[test]
    fn a_write_has_no_more_time_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(directory.path()).unwrap();
        for boot_number in 1..=2 {
            let (running, past) = RunningWrite::begin(&disk, &member(boot_number)).unwrap();
            assert_eq!(past.suspicious, None);
            running.settle(Index(4), boot_number == 1);
            run(&running, 5, true);
            let mut watchdog = Watchdog::default();
            assert!(!watchdog.look(&running, || Some(0)));
            let limit = WRITE_SECONDS_MAX * TICKS_PER_SECOND;
            assert!(watchdog.look(&running, || Some(limit)), "process {boot_number} goes on");
            running.finish_in_write();
        }
        let (running, past) = RunningWrite::begin(&disk, &member(3)).unwrap();
        assert_eq!((past.seen, past.suspicious), (Some(Index(4)), Some(place(5))));
        // Versions without budgets have accepted writes that take longer, and all servers have run those
        // writes.
        run(&running, 5, false);
        let mut watchdog = Watchdog::default();
        let times = [0, WRITE_SECONDS_MAX, OLD_WRITE_SECONDS_MAX];
        let ends = times.map(|seconds| watchdog.look(&running, || Some(seconds * TICKS_PER_SECOND)));
        assert_eq!(ends, [false, false, true]);
    }

    /// At startup, a server applies millions of writes. Updating the file before each write would make
    /// startup four times slower.
    #[test]
    fn after_a_crash_each_entry_is_noted_once() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(directory.path()).unwrap();
        RunningWrite::begin(&disk, &member(1)).unwrap();
        let (running, past) = RunningWrite::begin(&disk, &member(2)).unwrap();
        assert!(past.is_careful);
        let written = || std::fs::read(directory.path().join(PROCESS_FILE)).unwrap();
        let writes = |index: u64, ordinals: std::ops::RangeInclusive<u32>| {
            let mut contents = ordinals.map(|ordinal| {
                running.runs(WritePlace { index: Index(index), ordinal });
                written()
            });
            let first = contents.next().unwrap();
            assert!(contents.all(|content| content == first));
            first
        };
        assert_ne!(writes(5, 1..=9), writes(6, 1..=9));
        // The next process finds out which write of the entry was running. The watchdog records a slow write
        // at once.
        running.runs(place(6));
        running.note_slow(place(6));
        assert_eq!(ProcessRecord::decode(&written()).unwrap().running, Some(place(6)));
        running.runs(WritePlace { index: Index(6), ordinal: 3 });
        assert_ne!(ProcessRecord::decode(&written()).unwrap().running, Some(place(6)));
    }

    #[test]
    fn a_slow_write_is_noted_until_its_effects_can_be_seen() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(directory.path()).unwrap();
        let begin = |boot_number| RunningWrite::begin(&disk, &member(boot_number)).unwrap();
        let (running, past) = begin(1);
        assert_eq!(past, Past::default());
        running.settle(Index(4), true);
        run(&running, 5, true);
        running.note_slow(place(5));
        // The process is killed here, and so is the next one when it runs the same write.
        let (running, past) = begin(2);
        assert_eq!((past.seen, past.suspicious, past.is_careful), (Some(Index(4)), None, true));
        running.settle(Index(4), false);
        run(&running, 5, true);
        let (running, past) = begin(3);
        assert_eq!((past.seen, past.suspicious, past.is_careful), (Some(Index(4)), Some(place(5)), true));
        // This time the write finishes.
        run(&running, 5, true);
        running.has_run();
        running.settle(Index(5), true);
        let (running, past) = begin(4);
        assert_eq!((past.seen, past.suspicious), (None, None));
        running.settle(Index(9), true);
        running.finish(Index(9));
        let past = begin(5).1;
        assert_eq!((past.seen, past.suspicious, past.is_careful), (Some(Index(9)), None, false));
    }
}
