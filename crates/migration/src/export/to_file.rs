//! `quorate export --out`: writes the data of all groups to one RDB file.

use std::fs::{OpenOptions, remove_file, rename};
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_keyspace::{DATABASES, REDIS_VERSION};
use quorate_rdb::Writer;

use super::args::{ExportArgs, Reader};
use super::backups::{Backups, Survey, VERSION_OF_LIBRARIES, values};
use crate::indexes::to_create;
use crate::{Failed, complain, print};

/// The oldest RDB version that is written. Redis 5.0 loads it.
const VERSION_MIN: u16 = 9;
/// The RDB version that only Valkey 9 and later load.
const VERSION_OF_VALKEY: u16 = 80;
/// The size of the write buffer, in bytes.
const WRITE_BYTES: usize = 1 << 20;

/// Runs the command.
pub(super) fn export(out: &Path, args: &ExportArgs) -> Result<(), Failed> {
    let is_stdout = out == Path::new("-");
    if is_stdout && io::stdout().is_terminal() {
        return Err(Failed::not_executed("standard output is a terminal: redirect it, or give --out a file"));
    }
    let mut backups = Backups::open(args)?;
    let survey = backups.survey(args.reader.dialect())?;
    if let Some(keys) = survey.keys_in(1..DATABASES) {
        complain(&format!(
            "the data has {keys}. A Redis Cluster has only database 0, so load the file into a single server, \
             or into a Valkey 9 cluster with the setting cluster-databases"
        ));
    }
    for (kind, key) in &survey.of_modules {
        let (name, key) = (kind.name(), key.escape_ascii());
        complain(&format!(
            "the key {key} has the type {name}, so only a server with the module of this type loads the file"
        ));
    }
    let mut progress = Progress::new(format!("writing {}", out.display()), &complain);
    if is_stdout {
        let out = BufWriter::with_capacity(WRITE_BYTES, io::stdout().lock());
        write(&mut backups, &survey, args.reader, out, &mut progress).context("standard output")?;
        return Ok(());
    }
    let part = out.with_added_extension("part");
    let mut options = OpenOptions::new();
    let created = options.write(true).create(true).truncate(true).mode(0o600).open(&part);
    let written = created.map_err(anyhow::Error::from).and_then(|file| {
        let file = BufWriter::with_capacity(WRITE_BYTES, file);
        let (file, version) = write(&mut backups, &survey, args.reader, file, &mut progress)?;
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
    let has_more = !survey.libraries.is_empty() || survey.expiring_hash.is_some();
    let left_out = if args.reader == Reader::Redis6 && has_more {
        ". It lacks what these versions do not know: functions, and the TTLs of hash fields"
    } else {
        ""
    };
    to_create(&survey.indexes, "the file does not have the search indexes").inspect(|text| complain(text));
    let keys = plural(survey.keys.iter().sum(), "key");
    Ok(print(format!("{}: {keys}; {loads}{left_out}\n", out.display()))?)
}

/// Writes the RDB file. Returns `out` and the RDB version that was used.
fn write<W: Write>(
    backups: &mut Backups,
    survey: &Survey,
    reader: Reader,
    out: W,
    progress: &mut Progress<'_>,
) -> anyhow::Result<(W, u16)> {
    let libraries = || survey.libraries.iter().filter(|_| reader != Reader::Redis6);
    let of_libraries = libraries().next().map(|_| VERSION_OF_LIBRARIES);
    let version = survey.version.max(of_libraries).unwrap_or(VERSION_MIN);
    let mut writer = Writer::new(out, version)?;
    writer.note("redis-ver", REDIS_VERSION)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
    writer.note("ctime", &now.to_string())?;
    libraries().try_for_each(|text| writer.library(text))?;
    let mut done = 0;
    for group in 0..backups.count() {
        let keyspace = backups.load(group)?;
        for (number, value) in values(keyspace) {
            writer.record(number, value, (reader.dialect(), keyspace.seed()))?;
            done += (value.key().len() + value.len()) as u64;
            progress.at(done, survey.bytes);
        }
    }
    Ok((writer.finish()?, version))
}
