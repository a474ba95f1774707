//! `quorate export`: writes all data to an RDB file or into a running Redis or Valkey, or lets such a server
//! replicate the cluster in order to migrate back.
//!
//! Each module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `to_file` | `--out` |
//! | `to_server` | `--to` |
//! | `verify` | compares a backup with the destination of `--to` |
//! | `destination` | the masters that receive the keys of `--to` |
//! | `backups` | the backup of each group, from which `--out` and `--to` read |
//! | `serve` | `--listen`: acts as the master of a Redis |
//! | `replica` | serves one replica |
//! | `users` | warns when a user changes, because users are not replicated |
//! | `feed` | follows the changes of all keys |
//! | `changes` | the keys that must be sent to a replica |
//! | `args` | the arguments |

mod args;
mod backups;
mod changes;
mod destination;
mod feed;
mod replica;
mod serve;
mod to_file;
mod to_server;
mod users;
mod verify;

use std::thread;

use quorate_basis::address::Address;
use quorate_basis::log_output;

use crate::steps::live_migration::Exporter;
use crate::steps::runs;
use crate::{Failed, exit};
pub use args::ExportArgs;

/// Runs the command.
pub fn export(args: &ExportArgs) -> Result<(), Failed> {
    log_output::write_aside();
    let is_sharded = args.target.access.group.is_some() || args.target.access.groups > Some(1);
    match (&args.listen, &args.switch, &args.out, &args.to) {
        (.., Some(url)) => to_server::export(url, args),
        (.., Some(out), None) => to_file::export(out, args),
        _ if is_sharded => Err(Failed::not_executed(
            "no server can follow a sharded cluster: stop the applications, and export with --to or --out",
        )),
        (listen, Some(old), None, None) => give_back(old, listen.as_ref(), args),
        (Some(listen), None, None, None) => {
            args.target.read_secrets()?;
            serve::serve(listen, serve::password(args.replica_password_file.as_ref())?, &args.target)
        }
        (None, None, None, None) => Err(Failed::not_executed("give --out a file")),
    }
}

/// Migrates back. With `listen`, this process also acts as the master from which the source replicates the
/// cluster's data.
fn give_back(old: &str, listen: Option<&Address>, args: &ExportArgs) -> Result<(), Failed> {
    args.target.read_secrets()?;
    let password = serve::password(args.replica_password_file.as_ref())?;
    let exporter = listen.map(|address| Exporter { address: address.clone(), password: password.clone() });
    let Some(listen) = listen.cloned() else {
        return runs::give_back(old, &args.connecting, &args.target, (exporter, args.sentinel.as_ref()));
    };
    serve::check(&listen, password.as_deref())?;
    let target = args.target.clone();
    // The thread ends with this process.
    thread::spawn(move || {
        if let Err(failed) = serve::serve(&listen, password, &target) {
            exit(Err(failed));
        }
    });
    runs::give_back(old, &args.connecting, &args.target, (exporter, args.sentinel.as_ref()))
}
