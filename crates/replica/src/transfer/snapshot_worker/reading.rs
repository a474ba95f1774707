//! Reads complete snapshots for other servers. Each block is verified before a piece of it is sent. The file
//! stays open, so that all followers read the same file, even after a newer snapshot has replaced it.

use quorate_raft::{Index, NodeId, Position};
use quorate_storage::snapshot::file_name;
use quorate_storage::{ClusterId, Disk, DiskError, SnapshotCheck, SnapshotError, SnapshotFile};

use super::Worked;
use crate::transfer::jobs::SnapshotNews;

/// The most snapshots that are open for other servers: the newest snapshot, and older snapshots whose
/// transfer is not finished.
const OPEN_MAX: usize = 3;

/// Another server requests a piece of a snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct PieceRequest {
    pub(super) to: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) last: Position,
    pub(super) offset: u64,
    pub(super) length: usize,
}

impl PieceRequest {
    fn answer(self, piece: Option<(u64, bytes::Bytes)>) -> SnapshotNews {
        let Self { to, last, offset, .. } = self;
        SnapshotNews::Read { to, last, offset, piece }
    }

    fn damaged(self, why: String) -> SnapshotNews {
        let Self { to, last, offset, .. } = self;
        SnapshotNews::Damaged { to, last, offset, why }
    }
}

/// The snapshot files that are open for other servers. The one that was used last is at the end.
#[derive(Default)]
pub(super) struct SnapshotReading(Vec<Served>);

/// An open snapshot.
struct Served {
    check: SnapshotCheck,
    /// Why the file is damaged, once that is known.
    damage: Option<String>,
    waiting: Vec<PieceRequest>,
}

impl Served {
    fn can_answer(&self, request: &PieceRequest) -> bool {
        sabotage!(is_verified());
        self.damage.is_some() || self.check.has_verified(request.offset.saturating_add(request.length as u64))
    }

    /// Answers one request, after at most one further block was verified.
    fn work(&mut self) -> Result<Worked, DiskError> {
        if !self.waiting.iter().any(|request| self.can_answer(request)) {
            match self.check.goes_on() {
                Ok(_) => {}
                Err(SnapshotError::Disk(error)) => return Err(error),
                Err(error) => self.damage = Some(error.to_string()),
            }
        }
        let Some(at) = self.waiting.iter().position(|request| self.can_answer(request)) else {
            return Ok(Worked::More);
        };
        let request = self.waiting.remove(at);
        let file = self.check.file();
        Ok(Worked::Done(match &self.damage {
            Some(why) => request.damaged(why.clone()),
            None => request.answer(Some((file.bytes(), file.read_at(request.offset, request.length)?))),
        }))
    }
}

impl SnapshotReading {
    /// A request for the first byte begins the verification again, because the request may be a new attempt
    /// after the receiver has found damage.
    pub(super) fn ask(&mut self, disk: &dyn Disk, request: PieceRequest) -> Result<Worked, DiskError> {
        let PieceRequest { last, offset, .. } = request;
        // The file may have been deleted from the directory, and can then be read only through its handle.
        let mut served = match self.0.iter().position(|served| served.check.position() == last) {
            Some(at) => self.0.remove(at),
            None if !disk.exists(&file_name(last))? => return Ok(Worked::Done(request.answer(None))),
            None => {
                let check = SnapshotCheck::new(SnapshotFile::open(disk, request.cluster, last)?);
                Served { check, damage: None, waiting: Vec::new() }
            }
        };
        if offset == 0 {
            served.check.rewind();
        }
        served.waiting.push(request);
        let unused = self.0.iter().position(|served| served.waiting.is_empty());
        if let Some(at) = unused.filter(|_| self.0.len() >= OPEN_MAX) {
            self.0.remove(at);
        }
        self.0.push(served);
        self.work()
    }

    /// Verifies one block, or answers a request.
    pub(super) fn work(&mut self) -> Result<Worked, DiskError> {
        let Some(served) = self.0.iter_mut().rfind(|served| !served.waiting.is_empty()) else {
            return Ok(Worked::Idle);
        };
        let worked = served.work();
        // A new file of the same name may replace a damaged one.
        self.0.retain(|served| served.damage.is_none() || !served.waiting.is_empty());
        worked
    }

    pub(super) fn close(&mut self, except: &[Index]) {
        self.0.retain(|served| !served.waiting.is_empty() || except.contains(&served.check.position().index));
    }
}
