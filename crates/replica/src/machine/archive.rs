//! What the cluster records about its archive. The record is part of the replicated state. So a stopped
//! archiver is noticed even after restarts, and by servers that have joined since.

use quorate_keyspace::mix;

use super::Machine;
use crate::command::Reply;
use quorate_keyspace::levels::LEVEL_OF_ARCHIVES;

/// Records up to which time the archive is complete. `stored_ms` and `forgotten_ms` only grow, so a
/// duplicated or late write changes nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveMark {
    /// Everything until this replicated time in ms was stored in an archive; 0 if nothing was.
    pub stored_ms: u64,
    /// The replicated time in ms of the latest `BACKUP FORGET`; 0 if there was none.
    pub forgotten_ms: u64,
    /// This cluster was restored or recovered from a cluster with an archive, and has no archive of its own
    /// yet.
    pub is_inherited: bool,
}

impl ArchiveMark {
    /// Whether an archiver should be running for this cluster.
    pub fn is_expected(self) -> bool {
        self.is_inherited || self.stored_ms > self.forgotten_ms
    }

    /// Whether the mark would change if an archiver reported this time.
    pub fn is_behind(self, stored_ms: u64) -> bool {
        stored_ms > self.stored_ms.max(self.forgotten_ms)
    }

    /// The mark of a new cluster that begins with a copy of this state. The existing archive cannot continue
    /// for that cluster, and the cluster's replicated time starts over.
    pub(super) fn inherited(self) -> Self {
        Self { is_inherited: self.is_expected(), ..Self::default() }
    }

    /// The digest of the mark. It is 0 without an archive, so that states of lower format levels keep their
    /// digests.
    pub(super) fn digest(self) -> u64 {
        if self == Self::default() {
            return 0;
        }
        mix(mix(self.stored_ms ^ mix(self.forgotten_ms)) ^ u64::from(self.is_inherited))
    }
}

impl Machine {
    /// What the cluster remembers of its archive.
    pub fn archive(&self) -> ArchiveMark {
        self.archive
    }

    /// Whether the cluster's format level is high enough to record the archive.
    fn remembers_archives(&self) -> bool {
        self.level >= LEVEL_OF_ARCHIVES
    }

    /// Records the archiver's progress. A time in the future would hide a stopped archiver, so such a time
    /// counts as the present.
    pub(super) fn note_archive(&mut self, stored_ms: u64) -> Reply {
        let stored_ms = stored_ms.min(self.now_ms());
        if self.remembers_archives() && self.archive.is_behind(stored_ms) {
            self.archive = ArchiveMark { stored_ms, is_inherited: false, ..self.archive };
        }
        Reply::OK
    }

    /// Records that no archive is expected any more. Answers 1 if an archive was expected, and otherwise 0.
    pub(super) fn forget_archive(&mut self) -> Reply {
        sabotage!(forget_archive(self));
        let was_expected = self.archive.is_expected();
        if self.remembers_archives() {
            self.archive = ArchiveMark { forgotten_ms: self.now_ms(), is_inherited: false, ..self.archive };
        }
        Reply::integer(was_expected.into())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_BACKUP_RECORDS};
    use quorate_raft::{Entry, NodeId, Payload, Position, Term};
    use quorate_storage::ClusterId;

    use super::*;
    use crate::command::{Seq, SessionKey};
    use crate::machine::NoObserver;
    use crate::machine::backup_records::{BackupEvent, BackupNote, BackupRecord};
    use crate::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite, StateLimits};
    use crate::machine::snapshot::Loader;

    fn apply(machine: &mut Machine, payload: Bytes) {
        let position = Position::new(Term(1), machine.applied().next());
        machine.apply(&Entry { position, payload: Payload::Data(payload) }, &mut NoObserver).unwrap();
    }

    fn founded(level: u16) -> Machine {
        let mut machine = Machine::new(ClusterId::new(1).unwrap());
        apply(&mut machine, entry::founding(&FoundingEntry::new(7, StateLimits::default())));
        apply(&mut machine, entry::level(level));
        machine
    }

    /// Applies one write at this time, in a session of its own.
    fn write(machine: &mut Machine, stamp_ms: u64, write: &LoggedWrite) {
        let session = SessionKey { index: machine.applied().next().0, ordinal: 0 };
        let head = BundleHead { session, attempt: 1, acknowledged: Seq(0), first: Seq(1) };
        let opening = entry::open_gateway(NodeId::new(1).unwrap(), session.index, 1);
        let bundle = entry::bundle(head, [entry::encode_write(write)].iter());
        apply(machine, entry::batch(stamp_ms, 0, &[opening, bundle]));
    }

    fn note(stored_ms: u64) -> LoggedWrite {
        LoggedWrite::NoteArchive { stored_ms }
    }

    fn through_snapshot(machine: &Machine) -> Machine {
        let mut loader = Loader::new(machine.cluster(), machine.applied_position());
        machine.snapshot().blocks().for_each(|block| loader.block(&block).unwrap());
        loader.finish().unwrap()
    }

    #[test]
    fn the_writes_have_these_bytes() {
        assert_eq!(entry::encode_write(&note(0x0102))[..], [40, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(entry::encode_write(&LoggedWrite::ForgetArchive)[..], [41]);
    }

    #[test]
    fn only_a_report_of_a_later_time_brings_a_forgotten_archive_back() {
        let mut machine = founded(LEVEL_OF_ARCHIVES);
        write(&mut machine, 1_000, &note(900));
        write(&mut machine, 1_100, &note(800));
        assert!(machine.archive().is_expected() && machine.archive().stored_ms == 900);
        write(&mut machine, 2_000, &LoggedWrite::ForgetArchive);
        write(&mut machine, 2_100, &note(1_900));
        assert!(!through_snapshot(&machine).archive().is_expected());
        write(&mut machine, 3_000, &note(u64::MAX));
        let mark = ArchiveMark { stored_ms: 3_000, forgotten_ms: 2_000, is_inherited: false };
        assert_eq!(through_snapshot(&machine).archive(), mark);
    }

    #[test]
    fn a_restored_cluster_expects_an_archive_of_its_own() {
        let (mut machine, other) = (founded(LEVEL_OF_ARCHIVES), ClusterId::new(2).unwrap());
        assert!(!machine.clone().into_new_cluster(other).archive().is_expected());
        write(&mut machine, 9_000, &note(8_000));
        let mut restored = through_snapshot(&machine.into_new_cluster(other));
        assert!(restored.archive().is_inherited);
        // The clocks of the restored cluster may show an earlier time.
        write(&mut restored, 1_000, &note(900));
        assert_eq!(restored.archive(), ArchiveMark { stored_ms: 900, ..ArchiveMark::default() });
    }

    #[test]
    fn a_backup_by_hand_keeps_the_schedule_and_a_restore_ends_it() {
        let note = |time_ms, age_ms_max| {
            LoggedWrite::NoteBackup(BackupNote { event: BackupEvent::Verification, time_ms, age_ms_max })
        };
        assert_eq!(entry::encode_write(&note(2, Some(3)))[..11], [46, 1, 2, 0, 0, 0, 0, 0, 0, 0, 3]);
        let record = BackupRecord { time_ms: 2_000, age_ms_max: 50 };
        for (level, record) in [(LEVEL_OF_BACKUP_RECORDS - 1, BackupRecord::default()), (LEVEL_MAX, record)] {
            let mut machine = founded(level);
            write(&mut machine, 1_000, &note(900, Some(50)));
            write(&mut machine, 2_000, &note(u64::MAX, None));
            write(&mut machine, 3_000, &note(800, Some(0)));
            assert_eq!(through_snapshot(&machine).backup_records(), [BackupRecord::default(), record]);
            let restored = machine.into_new_cluster(ClusterId::new(2).unwrap());
            assert_eq!(restored.backup_records(), [BackupRecord::default(); 2]);
        }
    }

    #[test]
    fn a_lower_level_remembers_nothing() {
        let mut machine = founded(LEVEL_OF_ARCHIVES - 1);
        write(&mut machine, 1_000, &note(900));
        write(&mut machine, 2_000, &LoggedWrite::ForgetArchive);
        assert_eq!(through_snapshot(&machine).archive(), ArchiveMark::default());
    }
}
