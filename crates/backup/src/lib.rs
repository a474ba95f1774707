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
//! | `place`, `s3` | files in a directory or a bucket |
//! | `state_writer` | changes a state outside a cluster |
//! | [`old_backup`] | reads backups of an early format |

#![forbid(unsafe_code)]

pub mod archive;
pub mod backup;
pub mod backup_file;
pub mod groups;
pub mod history;
pub mod old_backup;
mod place;
mod s3;
mod state_writer;
pub mod verify;

use quorate_tool::{
    Failed, LOOK_EVERY, STATUS_WAIT_MAX, ServerConnection, Target, ask_info, complain, pause, print,
    server_connection, wait,
};
