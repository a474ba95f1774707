//! Scrubbing raises no false alarm, and no damaged snapshot survives several of its passes.

use quorate_replica::Agreement;
use quorate_replica::transfer::{ScrubNews, SnapshotNews};
use quorate_storage::SnapshotFile;
use quorate_storage::snapshot::file_name;

use crate::invariants::{Violation, violation};
use crate::world::World;
use crate::world::network::HostIndex;

/// A bit can flip behind the reader of one pass. The next pass finds it, and the repair begins before the
/// third.
const PASSES_WITH_DAMAGE_MAX: u32 = 3;

impl World {
    /// Checks a result of the snapshot worker, before the replica gets it.
    pub(crate) fn check_scrubbing(&mut self, at: HostIndex, news: &SnapshotNews) -> Result<(), Violation> {
        let host = &mut self.hosts[at];
        if matches!(news, SnapshotNews::Taken(_)) {
            host.passes_with_damage = 0;
        }
        let SnapshotNews::Scrubbed(ScrubNews::SnapshotRead { position, damage }) = news else {
            return Ok(());
        };
        if let Some(why) = damage.as_ref().filter(|_| !host.is_rotten) {
            return violation(
                "no false alarm",
                format!("n{} reports damage of an intact disk: {why}", at + 1),
            );
        }
        let Some(process) = host.process.as_ref().filter(|_| host.is_rotten) else { return Ok(()) };
        let file = SnapshotFile::open_named(&host.disk, &file_name(*position));
        let is_damaged = file.is_ok_and(|file| file.verify(&mut |_, _| {}).is_err());
        let snapshots = process.replica.status().snapshots;
        let can_repair = snapshots.taking.is_none()
            && snapshots.failed == 0
            && process.replica.agreement() == Some(&Agreement::Sound)
            && process.replica.machine().is_some_and(|machine| machine.applied() >= position.index);
        host.passes_with_damage = if is_damaged && can_repair { host.passes_with_damage + 1 } else { 0 };
        if host.passes_with_damage > PASSES_WITH_DAMAGE_MAX {
            return violation("scrubbing", format!("n{} keeps its damaged snapshot at {position}", at + 1));
        }
        Ok(())
    }
}
