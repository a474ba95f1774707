//! `quorate export`: writes all data to an RDB file or into a running Redis or Valkey, or lets such a server
//! replicate the cluster in order to migrate back.
//!
//! | module | contents |
//! |---|---|
//! | `backups` | the backup of each group, from which `--out` and `--to` read |
//! | `to_file` | `--out` |
//! | `to_server`, `destination`, `verify` | `--to`: the steps, the masters that receive the keys, and the comparison |
//! | `serve`, `replica`, `changes`, `feed`, `users` | `--listen`: act as the master of a Redis |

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

use std::path::PathBuf;
use std::thread;

use clap::{Args, ValueEnum};
use quorate_basis::address::Address;
use quorate_basis::log_output;
use quorate_keyspace::dump::Dialect;

use super::import::{self, Connecting, Exporter, Source};
use super::{Failed, Target, exit};

/// The server that loads the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Reader {
    /// Redis 7.0 and later. Redis 5.0 loads the file too if it has no streams and no functions
    Redis,
    /// Redis 5.0 to 6.2. Functions are left out
    #[value(name = "redis-6.2")]
    Redis6,
    /// Valkey 9.0 and later. Needed if hash fields have a TTL
    #[value(name = "valkey-9")]
    Valkey9,
}

impl Reader {
    fn dialect(self) -> Dialect {
        match self {
            Self::Redis => Dialect::Redis,
            Self::Redis6 => Dialect::Common,
            Self::Valkey9 => Dialect::Valkey,
        }
    }
}

/// The arguments of `quorate export`.
#[derive(Args, Debug)]
#[command(mut_arg("timeout", |timeout| timeout.help("How long the backup may make no progress")))]
pub struct ExportArgs {
    /// The RDB file to write, such as dump.rdb, or `-` for standard output. An existing file is replaced only
    /// once the new file is complete
    #[arg(long, value_name = "FILE", required_unless_present_any = ["listen", "switch", "to"])]
    out: Option<PathBuf>,
    /// Writes all data into a running Redis or Valkey, and compares the result: a single server, or any node
    /// of a Redis Cluster, such as `redis://old-host:7000`. Stop the applications first. The options for a
    /// source give its password and certificates
    #[arg(long, value_name = "URL", conflicts_with_all = ["out", "listen", "switch", "reader", "group"])]
    to: Option<String>,
    /// With --to: first deletes all keys and functions of that Redis or Valkey
    #[arg(long, requires = "to", conflicts_with_all = ["out", "listen", "switch"])]
    replace: bool,
    /// Lets a Redis or Valkey server replicate the cluster: run REPLICAOF on that server with this address
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["out", "from"])]
    listen: Option<Address>,
    /// File with the password that the replica must send (its masterauth). Required unless --listen is a
    /// loopback address
    #[arg(long, value_name = "FILE", requires = "listen")]
    replica_password_file: Option<PathBuf>,
    /// Migrates back: this source, such as `redis://old-host:6379`, takes over as soon as it has the last
    /// change of the cluster. If the source does not replicate the cluster yet, add --listen
    #[arg(long, value_name = "URL", conflicts_with_all = ["out", "from"])]
    switch: Option<String>,
    /// With --switch: one of the Redis Sentinels through which applications find the cluster. After the
    /// cutover, all Sentinels name the source
    #[arg(long, value_name = "URL", requires = "switch")]
    sentinel: Option<Source>,
    #[command(flatten)]
    connecting: Connecting,
    /// The server that loads the file
    #[arg(long = "for", value_name = "SERVER", default_value = "redis", conflicts_with = "listen")]
    reader: Reader,
    /// Exports this backup instead of a running cluster: a path, or `s3://BUCKET/FILE`. For the backup of
    /// a sharded cluster in a bucket, add --groups
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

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
        return import::give_back(old, &args.connecting, &args.target, (exporter, args.sentinel.as_ref()));
    };
    serve::check(&listen, password.as_deref())?;
    let target = args.target.clone();
    // The thread ends with this process.
    thread::spawn(move || {
        if let Err(failed) = serve::serve(&listen, password, &target) {
            exit(Err(failed));
        }
    });
    import::give_back(old, &args.connecting, &args.target, (exporter, args.sentinel.as_ref()))
}
