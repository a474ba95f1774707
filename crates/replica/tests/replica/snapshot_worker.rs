//! Snapshots that the worker must refuse.

use std::sync::Arc;

use quorate_raft::{Index, Position, Term};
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
    worker.push(SnapshotJob::Store { last, offset: 0, bytes });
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
