//! Copies data between a cluster and Redis or Valkey, in both directions.

#![forbid(unsafe_code)]

mod cluster;
pub mod export;
mod feed;
pub mod import;
mod keys;
pub mod restore_keys;

use quorate_backup::{backup, backup_file, old_backup};
use quorate_tool::{
    Failed, LOGIN, TLS, Target, ask_info, complain, exit, parse_server, pause, print, read_tls,
    server_connection, table, wait,
};
