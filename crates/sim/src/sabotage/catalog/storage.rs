//! Deliberate bugs in the log on disk and in snapshots.

use quorate_storage::DiskBug;

use super::named;
use crate::sabotage::{Bug, Sabotage, conditions, costly_writes};

pub(super) const BUGS: &[Sabotage] = &[
    named(
        "start-not-synced",
        "a server sends messages before its start is recorded on disk",
        conditions::power_cuts,
    ),
    named(
        "segment-not-synced",
        "the log continues in a new file before the old one is synced",
        conditions::power_cuts,
    ),
    Sabotage {
        name: "folder-not-synced",
        about: "a directory is not synced after a rename (databend#19438)",
        bug: Bug::Disk(DiskBug::SkipsFolderSyncs),
        conditions: conditions::power_cuts,
    },
    Sabotage {
        name: "sync-error-ignored",
        about: "a failed sync is treated as successful (the fsync problems of 2018)",
        bug: Bug::Disk(DiskBug::HidesSyncErrors),
        conditions: conditions::failing_syncs,
    },
    Sabotage {
        name: "cut-record-stays",
        about: "the remains of a torn record are not overwritten",
        bug: Bug::Disk(DiskBug::ForgetsZeros),
        conditions: conditions::power_cuts,
    },
    Sabotage {
        name: "unsynced-bytes-trusted",
        about: "recovery trusts bytes that were never synced",
        bug: Bug::Disk(DiskBug::TrustsWhatItReads),
        conditions: conditions::power_cuts,
    },
    named("snapshot-without-sessions", "a snapshot lacks the sessions", conditions::snapshots),
    named("value-cut-at-block", "a value loses a byte between two blocks", conditions::long_collections),
    named(
        "snapshot-without-data",
        "a snapshot lacks the keys and values (NodeDB#162)",
        conditions::snapshots,
    ),
    named(
        "snapshot-over-newer",
        "a snapshot replaces a newer state (NodeDB#162)",
        conditions::overtaken_snapshots,
    ),
    named("forget-before-sync", "entries leave the memory before they are on disk", conditions::short_logs),
    named(
        "no-snapshot-for-laggards",
        "no snapshot is made for a follower that needs a damaged entry",
        conditions::rotten_logs,
    ),
    named("damaged-entry-read", "an entry is read back without its checksum", conditions::rotten_logs),
    named("damaged-log-kept", "a damaged entry is read again and again", conditions::rotten_logs),
    named("replaced-entry-read", "the disk returns an entry that was replaced", conditions::short_logs),
    named(
        "replaced-entry-used",
        "a replaced entry is read, and its term is not checked",
        conditions::short_logs,
    ),
    named(
        "entries-on-disk-committed",
        "entries count as committed if they are only on disk",
        conditions::short_logs,
    ),
    named(
        "members-on-disk-ignored",
        "a start forgets memberships that stay on disk",
        conditions::members_on_disk,
    ),
    named(
        "kept-log-deleted",
        "the disk deletes entries that the log still offers",
        conditions::compacted_logs,
    ),
    named(
        "skipped-write-read-back",
        "an entry from the disk is sent with its skipped write",
        costly_writes::poison_on_disk,
    ),
    named(
        "purged-log-to-send",
        "a leader sends from a log that no longer reaches back far enough (openraft#1828)",
        conditions::snapshots,
    ),
    named(
        "snapshot-and-log-disagree",
        "the log does not match the snapshot after a crash between the two (RedisRaft#43)",
        conditions::slow_transfers,
    ),
    named(
        "snapshot-content-not-synced",
        "a snapshot is renamed before its content is synced",
        conditions::snapshots,
    ),
    named(
        "snapshot-name-not-synced",
        "the log is deleted before the snapshot's new name is synced",
        conditions::snapshots,
    ),
    named(
        "segments-before-header",
        "log files are deleted before the vote in them is stored elsewhere",
        conditions::snapshots,
    ),
    named("backup-without-round", "a backup starts from an outdated state", conditions::backups),
    named(
        "rotten-snapshot-served",
        "a damaged snapshot is sent to other servers",
        conditions::rotten_snapshots,
    ),
];
