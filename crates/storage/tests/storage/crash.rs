//! Crashes at every operation of the disk. Synced writes must survive, the log must be a prefix of all
//! writes, and everything that recovery returns must be durable.

use quorate_storage::{IfMissing, SEGMENT_BYTES_MIN, SimDisk, Wal, WalConfig};

use crate::support::{Content, Step, config, entry, existing, open, vote, workload};

const STEPS: usize = 40;
/// With 0 no unsynced data survives, with 1 all of it.
const POWER_SEEDS: u64 = 6;

/// The contents after 0, 1, 2, … writes, and how many of them are synced.
pub(crate) struct Run {
    config: WalConfig,
    contents: Vec<Content>,
    /// The log exists, so it must not be missing later.
    is_made: bool,
    synced: usize,
    /// A step has failed.
    stopped: bool,
}

impl Run {
    /// Runs the steps until the disk crashes, or to the end.
    pub(crate) fn new(disk: &SimDisk, steps: &[Step]) -> Self {
        Self::with_segments(SEGMENT_BYTES_MIN, disk, steps)
    }

    /// Segments grow up to this size.
    fn with_segments(segment_bytes: u64, disk: &SimDisk, steps: &[Step]) -> Self {
        let config = WalConfig { segment_bytes, ..config() };
        let mut run = Self { config, ..Self::behind(Content::default()) };
        run.is_made = false;
        let Ok((mut wal, _)) = open(disk, &run.config) else { return run };
        run.is_made = true;
        for step in steps {
            if run.step(disk, &mut wal, step).is_none() {
                run.stopped = true;
                break;
            }
        }
        run
    }

    /// Continues the log of an earlier run.
    fn behind(content: Content) -> Self {
        Self { config: config(), contents: vec![content], is_made: true, synced: 0, stopped: false }
    }

    fn step(&mut self, disk: &SimDisk, wal: &mut Wal, step: &Step) -> Option<()> {
        match step {
            Step::Append(hard_state, entries) => {
                let mut content = self.contents.last().unwrap().clone();
                content.write(*hard_state, entries);
                self.contents.push(content);
                wal.append(*hard_state, entries).ok()
            }
            Step::Sync => {
                wal.sync().ok()?;
                self.synced = self.written();
                Some(())
            }
            Step::Mark => {
                wal.mark_synced().ok()?;
                self.synced = self.written();
                Some(())
            }
            Step::Prepare => wal.prepare_next().ok(),
            Step::Piece => wal.prepare_step().ok(),
            Step::Reopen => {
                wal.sync().ok()?;
                self.synced = self.written();
                *wal = open(disk, &self.existing()).ok()?.0;
                Some(())
            }
        }
    }

    fn existing(&self) -> WalConfig {
        WalConfig { if_missing: IfMissing::Refuse, ..self.config.clone() }
    }

    fn written(&self) -> usize {
        self.contents.len() - 1
    }

    /// Recovers and checks the content; `None` if the disk crashed meanwhile.
    fn recover(&self, disk: &SimDisk, what: &str) -> Option<(Wal, Content)> {
        let config = if self.is_made { self.existing() } else { self.config.clone() };
        match open(disk, &config) {
            Ok((wal, restored)) => {
                let content = Content::from(restored);
                let is_legal = self.contents[self.synced..].contains(&content);
                assert!(is_legal, "{what}: {content:?} is none of the writes from {}", self.synced);
                Some((wal, content))
            }
            Err(_) if disk.is_crashed() => None,
            Err(error) => panic!("{what}: {error}"),
        }
    }
}

/// Recovers. The result must survive a power failure, and the log must continue after it.
pub(crate) fn check_promises(disk: &SimDisk, run: &Run, what: &str) {
    let (mut wal, mut content) = run.recover(disk, what).expect("no crash is planned");
    let durable = || {
        let opened = open(&disk.durable_image(), &existing());
        Content::from(opened.unwrap_or_else(|error| panic!("{what}: {error}")).1)
    };
    assert_eq!(durable(), content, "{what}: recovery returned what was not durable");

    let term = content.hard_state.term.0 + 1;
    let next = content.entries.len() as u64 + 1;
    for (index, bytes) in [(next, 10), (next + 1, 900), (next + 2, 10)] {
        let write = (Some(vote(term, 1)), [entry(index, term, vec![9; bytes])]);
        wal.append(write.0, &write.1).unwrap();
        content.write(write.0, &write.1);
    }
    wal.sync().unwrap();
    assert_eq!(durable(), content, "{what}: the log did not go on");
}

/// Crashes at each operation in turn and calls `judge`. With every second seed, segments grow.
fn at_each_operation(seed: u64, mut judge: impl FnMut(u64, &SimDisk, &Run)) {
    let steps = workload(seed, STEPS);
    let segment_bytes = SEGMENT_BYTES_MIN << (seed % 2 * 3);
    let whole = SimDisk::new();
    assert!(!Run::with_segments(segment_bytes, &whole, &steps).stopped);
    let operations = whole.operations();
    assert!(operations > 40, "the workload does something");
    for operation in 1..=operations {
        let disk = SimDisk::new();
        disk.crash_at(operation, seed.wrapping_mul(1000) + operation);
        let run = Run::with_segments(segment_bytes, &disk, &steps);
        assert!(disk.is_crashed());
        judge(operation, &disk, &run);
    }
}

#[test]
fn a_killed_process_loses_nothing_synced() {
    for seed in 0..8 {
        at_each_operation(seed, |operation, disk, run| {
            let what = format!("workload {seed}, killed at {operation}");
            disk.crash_process();
            check_promises(disk, run, &what);
        });
    }
}

#[test]
fn a_power_cut_loses_nothing_synced() {
    for seed in 0..8 {
        at_each_operation(seed, |operation, disk, run| {
            for power in 0..POWER_SEEDS {
                let what = format!("workload {seed}, power {power} cut at {operation}");
                let disk = disk.fork();
                disk.crash_power(power + operation * POWER_SEEDS * u64::from(power > 1));
                check_promises(&disk, run, &what);
            }
        });
    }
}

/// After the first crash, recovery crashes at each of its operations, and then the power fails.
#[test]
fn a_crash_during_recovery_loses_nothing_synced() {
    for seed in 0..3 {
        at_each_operation(seed, |operation, disk, run| {
            for first in [None, Some(0), Some(1), Some(operation + 2)] {
                let disk = disk.fork();
                if let Some(power) = first {
                    disk.crash_power(power);
                }
                for cut in 1.. {
                    let disk = disk.fork();
                    disk.crash_at(disk.operations() + cut, operation * 7 + cut);
                    let what = format!("workload {seed}, {first:?} at {operation}, recovery cut at {cut}");
                    if run.recover(&disk, &what).is_some() {
                        break;
                    }
                    for power in [0, 1, operation * 31 + cut + 2] {
                        let disk = disk.fork();
                        disk.crash_power(power);
                        let what = format!("{what}, then power {power}");
                        check_promises(&disk, run, &what);
                    }
                }
            }
        });
    }
}

/// After a crash, the next process writes on, and the power fails at each of its operations. It must not
/// depend on data or names that exist only in the cache.
#[test]
fn a_second_crash_at_any_operation_loses_nothing_synced() {
    for seed in 0..4 {
        at_each_operation(seed, |operation, disk, run| {
            disk.crash_process();
            for cut in 1.. {
                let disk = disk.fork();
                let what = format!("workload {seed}, killed at {operation}, cut at {cut}");
                let (mut wal, found) = run.recover(&disk, &what).unwrap();
                let term = found.hard_state.term.0 + 1;
                let next = found.entries.len() as u64 + 1;
                let mut second = Run::behind(found);
                disk.crash_at(disk.operations() + cut, cut);
                let steps = [
                    Step::Append(Some(vote(term, 1)), vec![entry(next, term, [1; 600])]),
                    Step::Append(None, vec![entry(next + 1, term, [2; 600])]),
                    Step::Sync,
                ];
                let is_done = steps.iter().all(|step| second.step(&disk, &mut wal, step).is_some());
                for power in [0, 1, cut + 2] {
                    let disk = disk.fork();
                    disk.crash_power(power);
                    let what = format!("{what}, power {power}");
                    check_promises(&disk, &second, &what);
                }
                if is_done {
                    break;
                }
            }
        });
    }
}

/// Data from before an earlier crash must never come back.
#[test]
fn many_lives_in_a_row() {
    for seed in 0..60 {
        let disk = SimDisk::new();
        let mut base = Content::default();
        for life in 0..8 {
            let (mut wal, restored) = open(&disk, &config()).unwrap();
            let restored = Content::from(restored);
            assert_eq!(restored, base, "seed {seed}, life {life}");
            let mut run = Run::behind(restored);
            disk.crash_at(disk.operations() + 1 + (seed * 5 + life * 3) % 17, seed * 100 + life);
            for number in 0.. {
                let content = run.contents.last().unwrap();
                let next = content.entries.len() as u64 + 1;
                let term = content.hard_state.term.0.max(1);
                // All entries have the same size, so that an old record would fit after a new one.
                let append = Step::Append(
                    (number == 0).then(|| vote(term + 1, life % 3)),
                    vec![entry(next, term + u64::from(number == 0), vec![life as u8; 100])],
                );
                let steps = if number % 3 == 2 { vec![append, Step::Sync] } else { vec![append] };
                if steps.iter().any(|step| run.step(&disk, &mut wal, step).is_none()) {
                    break;
                }
            }
            if (seed + life) % 2 == 0 {
                disk.crash_process();
            } else {
                disk.crash_power(seed * 10 + life);
            }
            let what = format!("seed {seed}, life {life}");
            base = run.recover(&disk.fork(), &what).unwrap().1;
        }
    }
}
