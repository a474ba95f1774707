//! After any sequence of operations, the log must equal a simple list.

use proptest::collection::vec;
use proptest::prelude::*;
use quorate_raft::{Entry, HardState};
use quorate_storage::{PREPARE_STEP_BYTES, SEGMENT_BYTES_DEFAULT, SimDisk, WalConfig};

use crate::support::{Content, config, entry, existing, new_log, noop, open, reopen, segment, store, vote};

#[test]
fn a_log_returns_what_was_written() {
    let (disk, mut wal) = new_log();
    wal.append(Some(vote(1, 2)), &[noop(1, 1), entry(2, 1, "a")]).unwrap();
    store(&mut wal, None, &[entry(3, 1, "b")]);
    let restored = reopen(&disk);
    assert_eq!(restored.hard_state, vote(1, 2));
    assert_eq!(restored.entries, [noop(1, 1), entry(2, 1, "a"), entry(3, 1, "b")]);
}

#[test]
fn an_entry_at_or_below_the_end_truncates() {
    let (disk, mut wal) = new_log();
    wal.append(Some(vote(1, 0)), &[entry(1, 1, "a"), entry(2, 1, "b"), entry(3, 1, "c")]).unwrap();
    store(&mut wal, Some(vote(2, 1)), &[entry(2, 2, "B")]);
    assert_eq!(reopen(&disk).entries, [entry(1, 1, "a"), entry(2, 2, "B")]);
}

#[test]
fn a_record_larger_than_a_segment_gets_a_segment_of_its_size() {
    let (disk, mut wal) = new_log();
    let big = vec![7; 5000];
    for index in 1..=3 {
        store(&mut wal, Some(vote(1, 0)), &[entry(index, 1, &big)]);
        wal.mark_synced().unwrap();
        wal.prepare_next().unwrap();
    }
    assert_eq!(reopen(&disk).entries.len(), 3);
}

#[test]
fn a_marker_is_written_once_and_survives_reopening() {
    let (disk, mut wal) = new_log();
    store(&mut wal, Some(vote(1, 0)), &[entry(1, 1, "a")]);
    wal.mark_synced().unwrap();
    let marked = wal.synced();
    wal.mark_synced().unwrap();
    assert_eq!(wal.synced(), marked);
    disk.crash_process();
    let (mut wal, _) = open(&disk, &existing()).unwrap();
    wal.mark_synced().unwrap();
    assert_eq!(wal.synced(), marked);
}

#[test]
fn a_prepared_segment_makes_the_change_of_segments_cheap() {
    let (disk, mut wal) = new_log();
    wal.prepare_next().unwrap();
    let names = disk.names();
    assert_eq!(names, ["log-0000000001", "log-0000000002"]);
    store(&mut wal, Some(vote(1, 0)), &[entry(1, 1, vec![1; 600])]);
    let before = disk.operations();
    wal.append(None, &[entry(2, 1, vec![2; 600])]).unwrap();
    // Only the seal: one write and one sync.
    assert_eq!(disk.operations() - before, 2);
    assert_eq!(disk.names(), names);
    wal.sync().unwrap();
    assert_eq!(disk.operations() - before, 4);
}

#[test]
fn an_empty_log_needs_little_disk_space() {
    let disk = SimDisk::new();
    let (mut wal, _) = open(&disk, &WalConfig { segment_bytes: SEGMENT_BYTES_DEFAULT, ..config() }).unwrap();
    wal.prepare_next().unwrap();
    assert!(disk.used_bytes() <= 16 << 20, "{} bytes", disk.used_bytes());
}

#[test]
fn segments_double_up_to_the_configured_size() {
    let disk = SimDisk::new();
    let config = WalConfig { segment_bytes: 16 << 10, ..config() };
    let (mut wal, _) = open(&disk, &config).unwrap();
    for index in 1..=50 {
        store(&mut wal, Some(vote(1, 0)), &[entry(index, 1, vec![1; 900])]);
        if index % 7 == 0 {
            wal = open(&disk, &config).unwrap().0;
        }
    }
    let sizes: Vec<usize> = disk.names().iter().map(|name| disk.content(name).unwrap().len() >> 10).collect();
    assert_eq!(sizes, [1, 2, 4, 8, 16, 16, 16]);
}

/// Without idle time, the next segment is filled in steps while the current one is written.
#[test]
fn the_next_segment_is_ready_before_the_current_one_is_full() {
    let disk = SimDisk::new();
    let config = WalConfig { segment_bytes: 16 << 20, ..config() };
    let (mut wal, _) = open(&disk, &config).unwrap();
    let bytes_of = |number| disk.content(&segment(number)).map_or(0, |content| content.len() as u64);
    for index in 1.. {
        let number = wal.synced().segment;
        let before = bytes_of(number + 1);
        store(&mut wal, Some(vote(1, 0)), &[entry(index, 1, vec![1; 100_000])]);
        if wal.synced().segment == number {
            wal.prepare_step().unwrap();
            let grown = bytes_of(number + 1) - before;
            assert!(grown <= PREPARE_STEP_BYTES);
            assert!(grown == 0 || wal.synced().offset > bytes_of(number) / 2);
        } else {
            assert_eq!(before, bytes_of(number + 1), "the rotation had to fill the rest");
            if before == 16 << 20 {
                return;
            }
        }
    }
}

#[test]
#[should_panic(expected = "entries leave a gap")]
fn a_gap_does_not_reach_the_disk() {
    let (_, mut wal) = new_log();
    let _ = wal.append(None, &[entry(2, 1, "a")]);
}

#[test]
#[should_panic(expected = "a later term than the hard state")]
fn an_entry_of_an_unknown_term_does_not_reach_the_disk() {
    let (_, mut wal) = new_log();
    let _ = wal.append(Some(vote(1, 1)), &[entry(1, 2, "a")]);
}

#[test]
#[should_panic(expected = "a vote is taken back")]
fn a_second_vote_in_a_term_does_not_reach_the_disk() {
    let (_, mut wal) = new_log();
    wal.append(Some(vote(1, 1)), &[]).unwrap();
    let _ = wal.append(Some(vote(1, 2)), &[]);
}

#[derive(Clone, Debug)]
enum Step {
    /// Truncates `back` entries, then appends entries of these sizes.
    Append {
        back: u64,
        sizes: Vec<usize>,
        new_term: bool,
    },
    Sync,
    Mark,
    Prepare,
    /// A crash of the process, and a new start.
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let append = (0..4_u64, vec(0..700_usize, 0..5), any::<bool>());
    prop_oneof![
        6 => append.prop_map(|(back, sizes, new_term)| Step::Append { back, sizes, new_term }),
        4 => Just(Step::Sync),
        1 => Just(Step::Mark),
        1 => Just(Step::Prepare),
        2 => Just(Step::Reopen),
    ]
}

/// The write for a step, after `content`.
fn write_of(
    content: &Content,
    back: u64,
    sizes: &[usize],
    new_term: bool,
) -> (Option<HardState>, Vec<Entry>) {
    let new_term = new_term || content.hard_state.term.0 == 0;
    let term = content.hard_state.term.0 + u64::from(new_term);
    let last = content.entries.len() as u64;
    let first = last.saturating_sub(if new_term { back } else { 0 }) + 1;
    let entries = sizes.iter().zip(first..).map(|(size, index)| entry(index, term, vec![index as u8; *size]));
    (new_term.then(|| vote(term, 1 + term % 3)), entries.collect())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_log_equals_a_list(steps in vec(step(), 1..60)) {
        let (disk, mut wal) = new_log();
        let mut appended = Content::default();
        for step in steps {
            match step {
                Step::Append { back, sizes, new_term } => {
                    let (hard_state, entries) = write_of(&appended, back, &sizes, new_term);
                    wal.append(hard_state, &entries).unwrap();
                    appended.write(hard_state, &entries);
                }
                Step::Sync => { wal.sync().unwrap(); }
                Step::Mark => { wal.mark_synced().unwrap(); }
                Step::Prepare => { wal.prepare_next().unwrap(); }
                Step::Reopen => {
                    wal.sync().unwrap();
                    disk.crash_process();
                    let (again, restored) = open(&disk, &config()).unwrap();
                    wal = again;
                    prop_assert_eq!(Content::from(restored), appended.clone());
                }
            }
        }
        wal.sync().unwrap();
        disk.crash_power(0);
        prop_assert_eq!(Content::from(open(&disk, &existing()).unwrap().1), appended);
    }
}
