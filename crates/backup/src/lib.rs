//! Backups, archives of everything that has happened, and the way back to any second; in folders and in buckets.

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
