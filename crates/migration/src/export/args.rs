//! The arguments of `quorate export`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use quorate_basis::address::Address;
use quorate_keyspace::dump::Dialect;

use crate::Target;
use crate::source::server::{Connecting, Source};

/// The server that loads the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Reader {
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
    pub(super) fn dialect(self) -> Dialect {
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
    pub(super) out: Option<PathBuf>,
    /// Writes all data into a running Redis or Valkey, and compares the result: a single server, or any node
    /// of a Redis Cluster, such as `redis://old-host:7000`. Stop the applications first. The options for a
    /// source give its password and certificates
    #[arg(long, value_name = "URL", conflicts_with_all = ["out", "listen", "switch", "reader", "group"])]
    pub(super) to: Option<String>,
    /// With --to: first deletes all keys and functions of that Redis or Valkey
    #[arg(long, requires = "to", conflicts_with_all = ["out", "listen", "switch"])]
    pub(super) replace: bool,
    /// Lets a Redis or Valkey server replicate the cluster: run REPLICAOF on that server with this address
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["out", "from"])]
    pub(super) listen: Option<Address>,
    /// File with the password that the replica must send (its masterauth). Required unless --listen is a
    /// loopback address
    #[arg(long, value_name = "FILE", requires = "listen")]
    pub(super) replica_password_file: Option<PathBuf>,
    /// Migrates back: this source, such as `redis://old-host:6379`, takes over as soon as it has the last
    /// change of the cluster. If the source does not replicate the cluster yet, add --listen
    #[arg(long, value_name = "URL", conflicts_with_all = ["out", "from"])]
    pub(super) switch: Option<String>,
    /// With --switch: one of the Redis Sentinels through which applications find the cluster. After the
    /// cutover, all Sentinels name the source
    #[arg(long, value_name = "URL", requires = "switch")]
    pub(super) sentinel: Option<Source>,
    #[command(flatten)]
    pub(super) connecting: Connecting,
    /// The server that loads the file
    #[arg(long = "for", value_name = "SERVER", default_value = "redis", conflicts_with = "listen")]
    pub(super) reader: Reader,
    /// Exports this backup instead of a running cluster: a path, or `s3://BUCKET/FILE`. For the backup of
    /// a sharded cluster in a bucket, add --groups
    #[arg(long, value_name = "FILE")]
    pub(super) from: Option<PathBuf>,
    #[command(flatten)]
    pub(super) target: Target,
}
