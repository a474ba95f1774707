//! Deliberate bugs in the log on disk and in snapshots.

use quorate_storage::DiskBug;

use crate::sabotage::{conditions, costly_writes};

bugs! {
    /// a server sends messages before its start is recorded on disk
    "start-not-synced": Clusters(conditions::power_cuts);
    /// the log continues in a new file before the old one is synced
    "segment-not-synced": Clusters(conditions::power_cuts), seed 1;
    /// a directory is not synced after a rename (databend#19438)
    "folder-not-synced": Clusters(conditions::power_cuts), disk DiskBug::SkipsFolderSyncs;
    /// a failed sync is treated as successful (the fsync problems of 2018)
    "sync-error-ignored": Clusters(conditions::failing_syncs), disk DiskBug::HidesSyncErrors, seed 1;
    /// the remains of a torn record are not overwritten
    "cut-record-stays": Clusters(conditions::power_cuts), disk DiskBug::ForgetsZeros;
    /// recovery trusts bytes that were never synced
    "unsynced-bytes-trusted": Clusters(conditions::power_cuts), disk DiskBug::TrustsWhatItReads;
    /// a snapshot lacks the sessions
    "snapshot-without-sessions": Clusters(conditions::snapshots), seed 1;
    /// a value loses a byte between two blocks
    "value-cut-at-block": Clusters(conditions::long_collections), seed 1;
    /// a snapshot lacks the keys and values (NodeDB#162)
    "snapshot-without-data": Clusters(conditions::snapshots), seed 1;
    /// a snapshot replaces a newer state (NodeDB#162)
    "snapshot-over-newer": Clusters(conditions::overtaken_snapshots);
    /// entries leave the memory before they are on disk
    "forget-before-sync": Clusters(conditions::short_logs);
    /// no snapshot is made for a follower that needs a damaged entry
    "no-snapshot-for-laggards": Clusters(conditions::rotten_logs), seed 7;
    /// an entry is read back without its checksum
    "damaged-entry-read": Clusters(conditions::rotten_logs);
    /// a start without a damaged segment forgets the term and the vote
    "vote-dropped-with-segment": Clusters(conditions::rotten_segments), seed 1;
    /// a damaged entry is read again and again
    "damaged-log-kept": Clusters(conditions::rotten_logs);
    /// the disk returns an entry that was replaced
    "replaced-entry-read": Clusters(conditions::short_logs);
    /// a replaced entry is read, and its term is not checked
    "replaced-entry-used": Clusters(conditions::short_logs);
    /// entries count as committed if they are only on disk
    "entries-on-disk-committed": Clusters(conditions::short_logs);
    /// a start forgets memberships that stay on disk
    "members-on-disk-ignored": Clusters(conditions::members_on_disk);
    /// the disk deletes entries that the log still offers
    "kept-log-deleted": Clusters(conditions::compacted_logs);
    /// an entry from the disk is sent with its skipped write
    "skipped-write-read-back": Clusters(costly_writes::poison_on_disk);
    /// a leader sends from a log that no longer reaches back far enough (openraft#1828)
    "purged-log-to-send": Clusters(conditions::snapshots), seed 1;
    /// the log does not match the snapshot after a crash between the two (RedisRaft#43)
    "snapshot-and-log-disagree": Clusters(conditions::slow_transfers);
    /// a snapshot is renamed before its content is synced
    "snapshot-content-not-synced": Clusters(conditions::snapshots), seed 1;
    /// the log is deleted before the snapshot's new name is synced
    "snapshot-name-not-synced": Clusters(conditions::snapshots);
    /// log files are deleted before the vote in them is stored elsewhere
    "segments-before-header": Clusters(conditions::snapshots);
    /// a backup starts from an outdated state
    "backup-without-round": Clusters(conditions::backups), seed 3;
    /// a damaged snapshot is sent to other servers
    "rotten-snapshot-served": Clusters(conditions::rotten_snapshots);
    /// the state of a received snapshot lacks the blocks that were not loaded while it arrived
    "last-blocks-not-loaded": Clusters(conditions::snapshots), seed 1;
    /// a stopped server deletes entries that its last snapshot does not cover
    "last-compaction-too-far": Clusters(conditions::last_snapshots), seed 1;
    /// a server rereads its damaged snapshot, and keeps it
    "scrub-repairs-nothing": Clusters(conditions::scrubbed_snapshots), seed 1;
    /// a server rereads entries that are not written yet, and takes them for damaged
    "scrub-overtakes-write": Clusters(conditions::scrubbed_logs), seed 1;
    /// a late report about a backup replaces a report about a newer backup
    "late-note-ages-backup": Clusters(conditions::backup_notes), seed 2;
}
