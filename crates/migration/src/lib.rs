//! Copies data between a cluster and Redis or Valkey, in both directions. For a live migration, the crate
//! `quorate-cutover` decides the order of the steps, and this crate performs them.
//!
//! | module | contents |
//! |---|---|
//! | [`import`] | `quorate import`: loads RDB files, or migrates a running source |
//! | [`export`] | `quorate export`: writes an RDB file, fills a running Redis, or migrates back |
//! | [`restore_keys`] | `quorate restore --only`: restores some keys into a running cluster |
//! | `cluster` | an exactly-once connection to one group |
//! | `keys` | the commands that find, read and write keys |
//! | `feed` | the commands that read the change feed of a cluster |

#![forbid(unsafe_code)]

mod cluster;
pub mod export;
mod feed;
pub mod import;
mod keys;
pub mod restore_keys;

use std::time::Duration;

use quorate_backup::{backup, backup_file, old_backup};
use quorate_tool::{
    Failed, LOGIN, TLS, Target, ask_info, complain, exit, parse_server, pause, print, read_tls,
    server_connection, table, wait,
};

/// How long a command is retried if no server answers, while an import loads a file or follows the source
/// before the cutover.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
