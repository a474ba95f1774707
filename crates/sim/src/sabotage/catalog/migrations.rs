//! Deliberate bugs of migrations: what each one causes, and the scenario that finds it.

use crate::migrations::{run, run_sharded, run_shared};

bugs! {
    /// a late step deletes live data
    "step-without-phase": Moves(run), seed 1;
    /// a run that has slept lets the source accept writes again
    "old-run-connected": Moves(run), seed 7;
    /// both sides accept writes, because the last step was only late
    "opened-after-last-step": Moves(run), seed 14;
    /// the last writes before the source is closed are lost
    "end-before-closing": Moves(run), seed 2;
    /// the source has restarted, and accepts writes
    "restart-of-source-unnoticed": Moves(run), seed 1;
    /// a replica takes the place of the source, and accepts writes
    "replica-left-open": Moves(run), seed 2;
    /// changes run twice, because the position is stored after them
    "position-apart": Moves(run), seed 3;
    /// a source that has lost its data deletes the last copy
    "emptied-first": Moves(run), seed 15;
    /// a write is confirmed because the import has it, and a replica without it takes over
    "counted-by-wait": Moves(run), seed 40;
    /// a source that does not follow takes over without the last writes
    "link-suffices": Moves(run), seed 4;
    /// the source takes over, and then a replica that lacks the last changes
    "replica-behind": Moves(run), seed 2;
    /// writes that have waited since the cutover run in the source
    "unpaused-first": Moves(run), seed 1;
    /// an import deletes the keys of another source
    "taken-with-keys": Moves(run_shared), seed 3;
    /// a first step that comes after the cutover brings back deleted keys
    "begun-twice": Moves(run_shared), seed 6;
    /// a repeated import brings back deleted keys, because another migration had taken their database
    "move-forgotten": Moves(run_shared), seed 1;
    /// a run that has slept through the cutover brings back an old password
    "user-of-old-run": Moves(run_shared), seed 10;
    /// a user that the source has deleted can log in to the cluster
    "deleted-user-stays": Moves(run_shared), seed 2;
    /// a slot has moved, and its deletion on one master arrives after its arrival on another
    "foreign-slot-changed": Moves(run_sharded), seed 5;
    /// a master gains a slot, and the keys of that slot are not copied again
    "position-of-other-slots": Moves(run_sharded), seed 3;
    /// a slot moves away and back, and changes run twice
    "outdated-position-kept": Moves(run_sharded), seed 3;
    /// the cluster takes over without the keys that have already left their master
    "moving-slot-ignored": Moves(run_sharded), seed 6;
    /// a slot moves during the cutover, and its keys are lost
    "moved-slots-unnoticed": Moves(run_sharded), seed 3;
    /// a master fails over during the copy, and the first writes of its replica are skipped
    "copy-ahead-of-promoted": Moves(run_sharded), seed 7;
    /// a replica is promoted during the cutover, and its writes are lost
    "failover-unnoticed": Moves(run_sharded), seed 276;
    /// a node that was cut off accepts writes after the cutover
    "silent-node-skipped": Moves(run_sharded), seed 3;
    /// FLUSHALL on one master deletes the keys of all masters
    "flush-of-all-slots": Moves(run_sharded), seed 6;
    /// the cluster takes over without the writes of a master that does not answer
    "silent-master-skipped": Moves(run_sharded), seed 488;
    /// the cluster takes over with the copy of a dead master, whose replica has more
    "replica-of-lost-master-ignored": Moves(run_sharded), seed 488;
    /// the cluster takes over without the keys of slots that have no master
    "uncovered-slots-ignored": Moves(run_sharded), seed 14;
    /// a replica takes the place of the source, and accepts writes
    "replica-left-open": Moves(run_sharded), seed 1;
}
