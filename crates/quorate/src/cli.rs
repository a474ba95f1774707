//! The subcommands other than `serve`, one module for each.

mod bench;
mod certs;
mod check;
mod config;
mod databases;
mod debug;
pub(crate) mod demo;
mod generate;
mod import;
mod init;
pub(crate) mod installation;
mod keys;
mod machines;
mod members;
mod proxy;
pub(crate) mod recover;
pub(crate) mod restore;
mod skip;
mod snapshot;
mod status;
mod top;
mod upgrade;
mod user_list;
mod users;

#[cfg(test)]
mod reference;
#[cfg(test)]
mod suggestions;

use quorate_backup::{archive, backup_file, history, old_backup};
use quorate_migration::restore_keys;
use quorate_tool::{
    Access, DEMO_SERVERS, EXIT_NOT_EXECUTED, EXIT_UNKNOWN, Failed, Info, LOGIN, LOOK_EVERY, STATUS_WAIT_MAX,
    ServerConnection, TLS, Target, ask, ask_info, complain, groups, pause, print, server_connection, table,
    wait,
};

pub(crate) use bench::{BenchArgs, bench};
pub(crate) use certs::{CertsArgs, certs};
pub(crate) use check::check;
pub(crate) use config::{ConfigArgs, config};
pub(crate) use databases::{DatabasesArgs, databases};
pub(crate) use debug::{DebugArgs, debug};
pub(crate) use generate::{CompletionsArgs, ManArgs, completions, man};
pub(crate) use import::import;
pub(crate) use init::{InitArgs, init};
pub(crate) use keys::{KeyArgs, WriteArgs, append, del, get, put};
pub(crate) use machines::{MachinesArgs, machines};
pub(crate) use members::{MembersArgs, members};
pub(crate) use proxy::{ProxyArgs, proxy};
pub(crate) use quorate_backup::backup::{BackupArgs, backup};
pub(crate) use quorate_backup::history::HistoryArgs;
pub(crate) use quorate_migration::export::{ExportArgs, export};
pub(crate) use quorate_migration::import::ImportArgs;
pub(crate) use quorate_tool::exit;
pub(crate) use skip::{SkipArgs, skip};
pub(crate) use snapshot::{SnapshotArgs, snapshot};
pub(crate) use status::{StatusArgs, status};
pub(crate) use top::{TopArgs, top};
pub(crate) use upgrade::{UpgradeArgs, upgrade};
pub(crate) use users::{UsersArgs, users};
