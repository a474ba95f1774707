//! Backups, continuous archives and point-in-time recovery, in directories and in S3 buckets.
//!
//! | module | contents |
//! |---|---|
//! | [`mod@backup`] | `quorate backup`: downloads a snapshot from a server |
//! | [`backup_file`] | reads and writes a backup file |
//! | [`archive`] | the archiver, and the replay of an archive up to a point in time |
//! | [`mod@history`] | `quorate history`: lists the writes in an archive |
//! | [`mod@verify`] | `quorate verify`: checks a data directory, a backup or an archive |
//! | [`groups`] | the layout of the backups of a sharded cluster |
//! | `series` | the backups of `--to`, and which of them `--keep` deletes |
//! | `head` | reads from the beginning of a backup which group it has |
//! | `notes` | tells the cluster about backups, verifications, and the end of an archive |
//! | `place`, `s3` | files in a directory or a bucket |
//! | `state_writer` | changes a state outside a cluster |
//! | [`old_backup`] | reads backups of an early format |

#![forbid(unsafe_code)]

pub mod archive;
pub mod backup;
pub mod backup_file;
pub mod groups;
mod head;
pub mod history;
mod notes;
pub mod old_backup;
mod place;
mod s3;
mod series;
mod state_writer;
pub mod verify;

use quorate_tool::{
    Failed, LOOK_EVERY, STATUS_WAIT_MAX, ServerConnection, Target, ask_info, complain, pause, print,
    server_connection, wait,
};
