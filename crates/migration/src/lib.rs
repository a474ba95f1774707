//! Copies data between a cluster and Redis or Valkey, in both directions. For a live migration, the crate
//! `quorate-cutover` decides the order of the steps, and this crate performs them.
//!
//! Each module uses only the modules below it in this table.
//!
//! | module | contents | begin with |
//! |---|---|---|
//! | [`restore_keys`] | `quorate restore --database` and `--only`: restore a database or some keys into a running cluster | |
//! | [`export`] | `quorate export`: writes an RDB file, fills a running Redis, or migrates back | |
//! | [`import`] | `quorate import`: loads RDB files, or migrates a running source | |
//! | `steps` | the steps of a live migration: copying, following, comparing, and the cutover | `acts.rs` |
//! | `cluster` | the target of a migration: sends data and steps to its groups | `writer.rs` |
//! | `source` | the source of a migration: finds its servers, reads them, and closes and opens them | `server.rs` |
//! | `indexes` | the definitions of search indexes |
//! | `values` | whether two `DUMP` payloads contain the same value | |
//! | `databases` | sets of databases, and their sizes | |
//! | `feed` | the commands that read the change feed of a cluster | |
//! | `keys` | the commands that find, read and write keys | |
//! | `error_reply` | the classes of error replies | |

#![forbid(unsafe_code)]

mod cluster;
mod databases;
mod error_reply;
pub mod export;
mod feed;
pub mod import;
mod indexes;
mod keys;
pub mod restore_keys;
mod source;
mod steps;
mod values;

use std::time::Duration;

use quorate_backup::{backup, backup_file, old_backup};
use quorate_tool::{
    Failed, LOGIN, TLS, Target, ask_info, complain, exit, parse_server, pause, print, read_tls,
    server_connection, table, wait,
};

/// How long a command is retried if no server answers, while an import loads a file or follows the source
/// before the cutover.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
