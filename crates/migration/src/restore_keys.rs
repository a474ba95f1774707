//! `quorate restore --only`: restores some keys from an earlier point in time into a running cluster, and
//! leaves all other keys alone.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{BufWriter, Seek as _};

use anyhow::Context as _;
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_keyspace::dump::Dialect;
use quorate_keyspace::{DATABASES, Keyspace, Record, Sharding, dump, matches};
use quorate_rdb::Writer;
use quorate_replica::Machine;
use quorate_tool::groups::ask_sharding;
use ring::digest::{Context, SHA256};

use crate::cluster::overwrite;
use crate::keys::Name;
use crate::{Failed, Target, backup, backup_file, complain, print};

/// The most key names that are shown for each kind of difference.
const NAMES_SHOWN_MAX: usize = 10;

/// The RDB version of the temporary file. It can hold all types.
const VERSION: u16 = 12;

/// The options of `quorate restore --only`.
pub struct RestoreKeys<'a> {
    /// The cluster.
    pub target: &'a Target,
    /// The keys to restore, as a pattern of `KEYS`.
    pub pattern: &'a str,
    /// Keys that have changed since the chosen point in time are replaced.
    pub replaces: bool,
    /// Keys that did not exist at the chosen point in time are deleted.
    pub deletes: bool,
    /// Without confirmation, the command only prints what it would do.
    pub is_confirmed: bool,
}

/// The keys that differ between the chosen point in time ("then") and the running cluster ("now").
#[derive(Default)]
struct Differences {
    missing: Vec<Name>,
    changed: Vec<Name>,
    newer: Vec<Name>,
    /// The changed keys that are collections with fewer elements than then.
    shrunk: Vec<Shrunk>,
}

/// A collection that has lost elements.
struct Shrunk {
    name: Name,
    elements_then: usize,
    elements_now: usize,
}

impl RestoreKeys<'_> {
    /// Restores the keys. `then` is the state at the chosen point in time.
    pub fn run(&self, then: &Machine) -> Result<(), Failed> {
        let found = self.compare(then)?;
        let Differences { missing, changed, newer, shrunk } = &found;
        let newer_text =
            if self.deletes { "created since then, to be deleted" } else { "created since then, to be kept" };
        let changed_text =
            if self.replaces { "changed since then" } else { "changed since then, to be kept" };
        let kinds = [(missing, "missing now"), (changed, changed_text), (newer, newer_text)];
        let keys = |count: usize| plural(count as u64, "key");
        let text: String = kinds
            .iter()
            .map(|(names, what)| format!("{} {what}{}\n", keys(names.len()), listed(names, written)))
            .collect();
        print(text)?;
        if !self.replaces && !shrunk.is_empty() {
            print(describe_shrunk(shrunk))?;
        }
        let replaced = if self.replaces { &changed[..] } else { &[] };
        if missing.is_empty() && replaced.is_empty() && (newer.is_empty() || !self.deletes) {
            return Ok(print("nothing is to be done\n")?);
        }
        if !self.is_confirmed {
            let but = match replaced.is_empty() {
                true => "",
                false => ", and --missing to leave those alone that have changed since then",
            };
            return Ok(print(format!("nothing was changed: add --yes to put them back{but}\n"))?);
        }
        let mut file = self.write(then.keyspace(), missing.iter().chain(replaced))?;
        file.rewind()?;
        overwrite::put(file, self.target, self.replaces)?;
        if self.deletes {
            let sharding = ask_sharding(&self.target.access.servers, self.target.timeout);
            overwrite::delete(newer, self.target, sharding.is_some_and(Sharding::is_alone))?;
        }
        let deleted = if self.deletes { newer.len() } else { 0 };
        Ok(print(format!("{} restored, {deleted} deleted\n", keys(missing.len() + replaced.len())))?)
    }

    /// Compares `then` with a fresh backup of the cluster, so that both sides are consistent states.
    fn compare(&self, state: &Machine) -> Result<Differences, Failed> {
        let now = backup::take(self.target)?;
        let now = backup_file::load(&now, &mut Progress::new("reading the cluster".to_owned(), &complain))?;
        let (then, now) = (state.keyspace(), now.keyspace());
        if !state.has_keys_of(now.placement()) {
            let (then, now) = (then.placement(), now.placement());
            return Err(Failed::not_executed(format!(
                "the archive belongs to {then:#}, and the servers are {now:#}"
            )));
        }

        // Some keys have expired, and are not removed yet.
        let lives = |keyspace: &Keyspace, value: Record<'_>| {
            let deadline_ms = value.meta().deadline_ms;
            deadline_ms == 0 || deadline_ms > keyspace.now_ms()
        };
        let mut found = Differences::default();
        for database in 0..DATABASES as u8 {
            // Both states can have keys that a split has given to another group.
            let is_match =
                |key: &[u8]| matches(self.pattern.as_bytes(), key) && now.placement().has_key(database, key);
            for (key, value) in
                then.iter(database).filter(|(key, value)| is_match(key) && lives(then, *value))
            {
                match now.get(database, key).filter(|value| lives(now, *value)) {
                    None => found.missing.push((database, key.to_vec())),
                    Some(other) if content(then, value) != content(now, other) => {
                        found.changed.push((database, key.to_vec()));
                        let (elements_then, elements_now) = (value.items(), other.items());
                        if elements_then > elements_now {
                            found.shrunk.push(Shrunk {
                                name: (database, key.to_vec()),
                                elements_then,
                                elements_now,
                            });
                        }
                    }
                    Some(_) => {}
                }
            }
            let is_new = |key: &[u8]| then.get(database, key).is_none_or(|value| !lives(then, value));
            let newer =
                now.iter(database).filter(|(key, value)| is_match(key) && lives(now, *value) && is_new(key));
            found.newer.extend(newer.map(|(key, _)| (database, key.to_vec())));
        }
        found.shrunk.sort_by_key(|shrunk| Reverse(shrunk.elements_then - shrunk.elements_now));
        Ok(found)
    }

    /// Writes these keys to a temporary RDB file, which the import can load.
    fn write<'a>(&self, then: &Keyspace, names: impl Iterator<Item = &'a Name>) -> anyhow::Result<File> {
        let path = std::env::temp_dir().join(format!("quorate-{:016x}", getrandom::u64()?));
        let context = || format!("{}; TMPDIR can name another directory", path.display());
        let file =
            File::options().read(true).write(true).create_new(true).open(&path).with_context(context)?;
        // The open file can be read until this process ends.
        std::fs::remove_file(&path).with_context(context)?;
        let mut writer = Writer::new(BufWriter::new(file), VERSION).with_context(context)?;
        for (database, name) in names {
            let Some(value) = then.get(*database, name) else { continue };
            writer.record(*database, value, (Dialect::Redis, then.seed())).with_context(context)?;
        }
        Ok(writer.finish()?.into_inner()?)
    }
}

/// Returns a checksum of a key's payload, and whether the key expires. The payload itself can be too large
/// for memory.
fn content(keyspace: &Keyspace, value: Record<'_>) -> (Vec<u8>, bool) {
    let mut checksum = Context::new(&SHA256);
    dump::write_in_pieces(Dialect::Redis, value, keyspace.seed(), |piece| checksum.update(piece));
    (checksum.finish().as_ref().to_vec(), value.meta().deadline_ms > 0)
}

/// Warns about collections that have lost elements. If an application has written to a deleted collection,
/// `--missing` leaves it alone, so its old elements stay lost.
fn describe_shrunk(shrunk: &[Shrunk]) -> String {
    let one = |Shrunk { name, elements_then, elements_now }: &Shrunk| {
        format!("{} ({elements_then} elements then, {elements_now} now)", written(name))
    };
    format!(
        "{} of the changed keys were larger collections then, and --missing does not bring their elements back{}\n\
         To replace one of them, name it with --only, and leave out --missing\n",
        shrunk.len(),
        listed(shrunk, one)
    )
}

fn written((database, key): &Name) -> String {
    match database {
        0 => key.escape_ascii().to_string(),
        _ => format!("{database}:{}", key.escape_ascii()),
    }
}

/// Formats the first few items as a list after a colon. Returns an empty string if there are no items.
fn listed<T>(items: &[T], describe: impl Fn(&T) -> String) -> String {
    let first: Vec<String> = items.iter().take(NAMES_SHOWN_MAX).map(describe).collect();
    match items.len() {
        0 => String::new(),
        count if count > first.len() => format!(": {}, and {} more", first.join(", "), count - first.len()),
        _ => format!(": {}", first.join(", ")),
    }
}
