//! Snapshots that the worker must refuse, and how early it does that.

use std::sync::Arc;

use quorate_raft::{Index, NodeId, Position, Term};
use quorate_replica::transfer::snapshot_worker::{SnapshotWorker, Worked};
use quorate_replica::transfer::{SnapshotJob, SnapshotNews};
use quorate_storage::{ClusterId, Disk, SimDisk, SnapshotWriter, snapshot};

use crate::worker::worker_on;

fn cluster() -> ClusterId {
    ClusterId::new(7).expect("not zero")
}

fn news(worker: &mut SnapshotWorker) -> SnapshotNews {
    loop {
        match worker.work().expect("a disk that works") {
            Worked::Done(news) => return news,
            Worked::More => {}
            Worked::MustRestart => panic!("there is room for each snapshot"),
            Worked::Idle => panic!("the job has no result"),
        }
    }
}

/// The checksums are correct, but a newer version wrote the state. If the snapshot were accepted, the next
/// start would delete the log before it.
#[test]
fn a_received_snapshot_that_cannot_be_loaded_is_refused() {
    let last = Position::new(Term(1), Index(100));
    let theirs = Arc::new(SimDisk::new());
    let mut writer = SnapshotWriter::create(Arc::clone(&theirs) as Arc<dyn Disk>, cluster(), last).unwrap();
    writer.block(&[3, 0, 0, 0]).unwrap();
    let file = writer.finish(9).unwrap();
    let bytes = file.read_at(0, usize::MAX).unwrap();

    let ours = Arc::new(SimDisk::new());
    let mut worker = worker_on(Arc::clone(&ours) as Arc<dyn Disk>);
    worker.push(SnapshotJob::Receive { cluster: cluster(), last });
    assert!(matches!(news(&mut worker), SnapshotNews::Received { bytes: 0, .. }));
    worker.push(SnapshotJob::Store { last, offset: 0, total: file.bytes(), bytes });
    let SnapshotNews::Failed { why, .. } = news(&mut worker) else { panic!("the snapshot was accepted") };
    assert!(why.contains("format 3"), "{why}");
    assert_eq!(snapshot::list(&*ours).unwrap(), []);
    assert_eq!(ours.names(), [""; 0], "the file is deleted");
}

#[test]
fn a_snapshot_of_an_impossible_position_is_refused() {
    let mut worker = worker_on(Arc::new(SimDisk::new()));
    for (term, index) in [(1, u64::MAX - 1), (1, 1 << 62), (0, 1), (1, 0)] {
        let last = Position::new(Term(term), Index(index));
        worker.push(SnapshotJob::Receive { cluster: cluster(), last });
        assert!(matches!(news(&mut worker), SnapshotNews::Failed { .. }), "{last}");
    }
}

/// A disk with a snapshot of ten blocks whose checksums are correct. The first names a newer format.
fn ten_blocks(last: Position) -> (Arc<SimDisk>, Vec<u8>) {
    let disk = Arc::new(SimDisk::new());
    let mut writer = SnapshotWriter::create(Arc::clone(&disk) as Arc<dyn Disk>, cluster(), last).unwrap();
    (0..10).for_each(|_| writer.block(&[3, 0, 0, 0].repeat(250)).unwrap());
    let bytes = writer.finish(9).unwrap().read_at(0, usize::MAX).unwrap();
    (disk, bytes.to_vec())
}

#[test]
fn the_first_blocks_are_loaded_before_the_last_arrive_if_there_is_memory_for_all() {
    let last = Position::new(Term(1), Index(100));
    let (_, file) = ten_blocks(last);
    let total = file.len() as u64;
    for room_bytes in [total, total - 1] {
        let mut worker = worker_on(Arc::new(SimDisk::new())).with_room(move |bytes| bytes <= room_bytes);
        worker.push(SnapshotJob::Receive { cluster: cluster(), last });
        news(&mut worker);
        worker.push(SnapshotJob::Store { last, offset: 0, total, bytes: file[..2_000].to_vec().into() });
        assert!(matches!(news(&mut worker), SnapshotNews::Received { bytes: 2_000, .. }));
        let worked = worker.work().unwrap();
        if let Worked::Done(SnapshotNews::Failed { why, .. }) = &worked {
            assert!(room_bytes == total && why.contains("format 3"), "{why}");
        } else {
            assert!(room_bytes < total && matches!(worked, Worked::Idle), "{worked:?}");
        }
    }
}

#[test]
fn the_pieces_before_a_flipped_bit_are_sent_and_no_others() {
    const PIECE: usize = 700;
    /// A block with its head.
    const BLOCK: usize = 1_024;
    let last = Position::new(Term(1), Index(100));
    let (disk, file) = ten_blocks(last);
    for flipped in (0..file.len()).step_by(97).chain([file.len() - 1]) {
        let mut damaged = file.clone();
        damaged[flipped] ^= 1;
        disk.plant(&snapshot::file_name(last), Some(damaged));
        let mut worker = worker_on(Arc::clone(&disk) as Arc<dyn Disk>);
        let is_damaged = |offset: &usize| {
            let to = NodeId::new(2).unwrap();
            worker.push(SnapshotJob::Read {
                to,
                cluster: cluster(),
                last,
                offset: *offset as u64,
                length: PIECE,
            });
            matches!(news(&mut worker), SnapshotNews::Damaged { .. })
        };
        let sent = (0..file.len()).step_by(PIECE).find(is_damaged).expect("the damage is found");
        assert!(sent <= flipped && flipped < sent + PIECE + BLOCK, "{sent} bytes before {flipped}");
    }
}
