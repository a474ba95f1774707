//! `quorate export`: writes all data to an RDB file for Redis or Valkey, or lets such a server replicate the
//! cluster in order to migrate back.

mod changes;
mod feed;
mod replica;
mod serve;
mod users;

use std::fs::{OpenOptions, remove_file, rename};
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use quorate_basis::address::Address;
use quorate_basis::log_output;
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_keyspace::dump::Dialect;
use quorate_keyspace::{DATABASES, Keyspace, REDIS_VERSION, Record, dump};
use quorate_rdb::Writer;

use super::import::{self, Connecting, Exporter, Source};
use super::{Failed, Target, backup, backup_file, complain, exit, old_backup, print};

/// The oldest RDB version that can hold function libraries.
const VERSION_OF_LIBRARIES: u16 = 10;
/// The oldest RDB version that is written. Redis 5.0 loads it.
const VERSION_MIN: u16 = 9;
/// The RDB version that only Valkey 9 and later load.
const VERSION_OF_VALKEY: u16 = 80;
/// The size of the write buffer, in bytes.
const WRITE_BYTES: usize = 1 << 20;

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
    #[arg(long, value_name = "FILE", required_unless_present_any = ["listen", "switch"])]
    out: Option<PathBuf>,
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
    /// Exports this backup instead of a running cluster: a path, or `s3://BUCKET/FILE`
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub fn export(args: &ExportArgs) -> Result<(), Failed> {
    log_output::write_aside();
    if args.out.is_none() && (args.target.access.group.is_some() || args.target.access.groups > Some(1)) {
        return Err(Failed::not_executed(
            "no server can follow a sharded cluster: export a file of each group with --out and --group",
        ));
    }
    let out = match (&args.listen, &args.switch, &args.out) {
        (listen, Some(old), _) => return give_back(old, listen.as_ref(), args),
        (Some(listen), None, _) => {
            args.target.read_secrets()?;
            return serve::serve(listen, serve::password(args.replica_password_file.as_ref())?, &args.target);
        }
        (None, None, Some(out)) => out,
        (None, None, None) => return Err(Failed::not_executed("give --out a file")),
    };
    let is_stdout = out == Path::new("-");
    if is_stdout && io::stdout().is_terminal() {
        return Err(Failed::not_executed("standard output is a terminal: redirect it, or give --out a file"));
    }
    let name = args.from.as_ref().map_or_else(|| "the backup".to_owned(), |from| from.display().to_string());
    let file = match &args.from {
        Some(from) => backup_file::open(from).with_context(|| name.clone())?,
        None => {
            args.target.read_secrets()?;
            backup::take(&args.target.located())?
        }
    };
    let mut progress = Progress::new(format!("reading {name}"), &complain);
    let (_, machine) = old_backup::load(file, &mut progress).with_context(|| name.clone())?;
    progress.rename(format!("writing {}", out.display()));
    let keyspace = machine.keyspace();
    if is_stdout {
        let out = BufWriter::with_capacity(WRITE_BYTES, io::stdout().lock());
        write(keyspace, args.reader, out, &mut progress).context("standard output")?;
        return Ok(());
    }
    let part = out.with_added_extension("part");
    let mut options = OpenOptions::new();
    let created = options.write(true).create(true).truncate(true).mode(0o600).open(&part);
    let written = created.and_then(|file| {
        let file = BufWriter::with_capacity(WRITE_BYTES, file);
        let (file, version) = write(keyspace, args.reader, file, &mut progress)?;
        file.into_inner()?.sync_all()?;
        rename(&part, out)?;
        Ok(version)
    });
    drop(progress);
    if written.is_err() {
        // A failure to remove the partial file is ignored: it may not exist, and the original error is
        // reported below.
        let _ = remove_file(&part);
    }
    let version = written.with_context(|| format!("{}; nothing was exported", part.display()))?;
    let loads = match version {
        VERSION_MIN => "Redis 5.0 and later, and Valkey, load it",
        VERSION_OF_LIBRARIES => "Redis 7.0 and later, and Valkey, load it",
        VERSION_OF_VALKEY => "it has hashes whose fields expire, so only Valkey 9 and later load it",
        _ => {
            "it has hashes whose fields expire, so only Redis 7.4 and later load it. For Valkey 9, use --for valkey-9"
        }
    };
    let left_out = if args.reader == Reader::Redis6 && has_more(keyspace) {
        ". It lacks what these versions do not know: functions, and the TTLs of hash fields"
    } else {
        ""
    };
    Ok(print(format!("{}: {}; {loads}{left_out}\n", out.display(), plural(keyspace.keys(), "key")))?)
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

fn values(keyspace: &Keyspace) -> impl Iterator<Item = (u8, Record<'_>)> {
    (0..DATABASES as u8).flat_map(|number| keyspace.iter(number).map(move |(_, value)| (number, value)))
}

/// Whether the data has something that Redis 6.2 does not know: functions, or hash fields with a TTL.
fn has_more(keyspace: &Keyspace) -> bool {
    let expires =
        |value: Record<'_>| dump::version(Dialect::Redis, value, keyspace.seed()) > VERSION_OF_LIBRARIES;
    keyspace.scripts().library_texts().next().is_some() || values(keyspace).any(|(_, value)| expires(value))
}

/// Writes the RDB file. Returns `out` and the RDB version that was used.
fn write<W: Write>(
    keyspace: &Keyspace,
    reader: Reader,
    out: W,
    progress: &mut Progress<'_>,
) -> io::Result<(W, u16)> {
    let (seed, dialect) = (keyspace.seed(), reader.dialect());
    let of_values = values(keyspace).map(|(_, value)| dump::version(dialect, value, seed)).max();
    let libraries = || keyspace.scripts().library_texts().filter(|_| reader != Reader::Redis6);
    let of_libraries = libraries().next().map(|_| VERSION_OF_LIBRARIES);
    let version = of_values.max(of_libraries).unwrap_or(VERSION_MIN);
    let mut writer = Writer::new(out, version)?;
    writer.note("redis-ver", REDIS_VERSION)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
    writer.note("ctime", &now.to_string())?;
    libraries().try_for_each(|text| writer.library(text))?;
    let (mut done, all) = (0, keyspace.data_bytes());
    for (number, value) in values(keyspace) {
        writer.record(number, value, (dialect, seed))?;
        done += (value.key().len() + value.len()) as u64;
        progress.at(done, all);
    }
    Ok((writer.finish()?, version))
}
