//! Parses the replication stream of the source, and rewrites its commands for the cluster.

use anyhow::{Context as _, bail};
use bytes::{Bytes, BytesMut};
use quorate_keyspace::{DATABASES, commands};
use quorate_resp::{CommandDecoder, CommandLimits, CommandWords, Incoming};

use crate::keys::Name;

/// The commands of the stream that change no data, and are therefore skipped.
const SKIPPED: [&str; 5] = ["ping", "replconf", "publish", "spublish", "select"];

/// The commands that only move or drop slots.
const OF_SLOTS: [&str; 4] = ["cluster", "restore-asking", "trimslots", "sflush"];

/// A command or a transaction.
#[derive(Debug, Default)]
pub(crate) struct Unit {
    /// Commands with the databases in which they run.
    pub(crate) commands: Vec<(u8, Vec<Bytes>)>,
    /// The position of the stream after this unit. `database` is selected at that position.
    pub(crate) end: u64,
    pub(crate) database: u8,
}

/// Splits the replication stream into commands and transactions.
pub(crate) struct Stream {
    decoder: CommandDecoder,
    pub(crate) buffer: BytesMut,
    /// The position after the last byte of the buffer.
    pub(crate) received: u64,
    database: u8,
    /// The commands since `MULTI`.
    open: Option<Vec<(u8, Vec<Bytes>)>>,
}

impl Stream {
    pub(crate) fn new(position: u64, database: u8) -> Self {
        // The limits are generous, because the source has already accepted these commands.
        let limits = CommandLimits {
            protocol_bulk_bytes_max: 1 << 30,
            command_bytes_max: 1 << 30,
            arguments_max: 1 << 24,
            protocol_arguments_max: 1 << 24,
            ..CommandLimits::DEFAULT
        };
        let decoder = CommandDecoder::new(limits);
        Self { decoder, buffer: BytesMut::new(), received: position, database, open: None }
    }

    /// The next command or transaction that has arrived completely.
    pub(crate) fn next(&mut self) -> anyhow::Result<Option<Unit>> {
        loop {
            let command = match self.decoder.decode(&mut self.buffer).context("the stream of the source")? {
                None => return Ok(None),
                Some(Incoming::Command(command)) => CommandWords::into_arguments(command),
                Some(Incoming::TooLarge(why)) => {
                    bail!("the source has sent a command that is too large: {why}")
                }
            };
            let name = command.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
            let done = match (&name[..], &mut self.open) {
                (b"select", _) => {
                    let number =
                        command.get(1).and_then(|number| std::str::from_utf8(number).ok()?.parse().ok());
                    let number = number.filter(|number| usize::from(*number) < DATABASES);
                    self.database = number.with_context(|| {
                        format!(
                            "the source uses a database above {}; a cluster has no such database",
                            DATABASES - 1
                        )
                    })?;
                    self.open.is_none().then(Vec::new)
                }
                (b"multi", open) => {
                    *open = Some(Vec::new());
                    None
                }
                (b"exec", open) => Some(open.take().unwrap_or_default()),
                (_, Some(open)) => {
                    open.push((self.database, command));
                    None
                }
                (_, None) => Some(vec![(self.database, command)]),
            };
            if let Some(mut commands) = done {
                commands.retain(|(_, words)| {
                    !SKIPPED.iter().any(|name| words[0].eq_ignore_ascii_case(name.as_bytes()))
                        && !is_of_search(words)
                });
                let end = self.received - self.buffer.len() as u64;
                return Ok(Some(Unit { commands, end, database: self.database }));
            }
        }
    }
}

/// The keys that a command of the stream can change. `None` if the cluster does not know the command.
pub(crate) fn names_of(database: u8, words: &[Bytes]) -> Option<Vec<Name>> {
    let spec = commands::find(words)?;
    let arguments = &words[spec.names()..];
    let mut names: Vec<Name> = spec.keys_in(arguments).map(|key| (database, key.to_vec())).collect();
    let number_of = |word: &Bytes| std::str::from_utf8(word).ok()?.parse().ok();
    let after = |option: &str| {
        let place = arguments.iter().rposition(|word| word.eq_ignore_ascii_case(option.as_bytes()))?;
        arguments.get(place + 1)
    };
    // Some commands name another database, or have a key after an option.
    match spec.name {
        "move" | "copy" => {
            let other = if spec.name == "move" { arguments.get(1) } else { after("db") };
            if let (Some(other), Some((_, key))) = (other.and_then(number_of), names.last().cloned()) {
                names.push((other, key));
            }
        }
        "sort" | "georadius" | "georadiusbymember" => {
            let targets = ["store", "storedist"].into_iter().filter_map(after);
            names.extend(targets.map(|key| (database, key.to_vec())));
        }
        _ => {}
    }
    Some(names)
}

pub(crate) fn is_named(words: &[Bytes], name: &str) -> bool {
    words[0].eq_ignore_ascii_case(name.as_bytes())
}

pub(crate) fn is_of_json(words: &[Bytes]) -> bool {
    words[0].first_chunk::<5>().is_some_and(|start| start.eq_ignore_ascii_case(b"json."))
}

/// Whether this command changes a search index. The import compares the indexes instead. Keys that
/// `FT.DROPINDEX` deletes are in the stream as `DEL`.
fn is_of_search(words: &[Bytes]) -> bool {
    let name = words[0].strip_prefix(b"_").unwrap_or(&words[0]);
    name.first_chunk::<3>().is_some_and(|start| start.eq_ignore_ascii_case(b"ft."))
}

pub(crate) fn is_flush(words: &[Bytes]) -> bool {
    is_named(words, "flushall") || is_named(words, "flushdb")
}

/// Whether a node of a Redis Cluster sends this command because it gains or loses the keys of a slot.
pub(crate) fn moves_slots(words: &[Bytes]) -> bool {
    OF_SLOTS.iter().any(|name| is_named(words, name))
}

/// The two databases that this command swaps, if it is `SWAPDB`.
pub(crate) fn swapped(words: &[Bytes]) -> Option<[u8; 2]> {
    let [name, first, second] = words else { return None };
    let number = |word: &Bytes| std::str::from_utf8(word).ok()?.parse().ok();
    if name.eq_ignore_ascii_case(b"swapdb") { Some([number(first)?, number(second)?]) } else { None }
}

/// Rewrites a relative TTL as an absolute deadline. The TTL must count from when the source ran the command,
/// not from when the cluster applies it. `arrived_ms` approximates the time at which the source ran it.
pub(crate) fn with_deadline(words: Vec<Bytes>, arrived_ms: u64) -> Vec<Bytes> {
    let word = |text: &'static str| Bytes::from_static(text.as_bytes());
    let at = |time: &Bytes, unit_ms: i64| {
        let time: i64 = std::str::from_utf8(time).ok()?.parse().ok()?;
        Some(Bytes::from(
            time.checked_mul(unit_ms)?.checked_add(i64::try_from(arrived_ms).ok()?)?.to_string(),
        ))
    };
    let name = words[0].to_ascii_lowercase();
    let changed = match (&name[..], &words[..]) {
        (b"setex", [_, key, time, value]) => {
            at(time, 1_000).map(|due| vec![word("SET"), key.clone(), value.clone(), word("PXAT"), due])
        }
        (b"psetex", [_, key, time, value]) => {
            at(time, 1).map(|due| vec![word("SET"), key.clone(), value.clone(), word("PXAT"), due])
        }
        (b"expire" | b"pexpire", [_, key, time, rest @ ..]) => {
            let unit_ms = if &name[..] == b"expire" { 1_000 } else { 1 };
            at(time, unit_ms).map(|due| [&[word("PEXPIREAT"), key.clone(), due], rest].concat())
        }
        (b"restore", [_, key, time, payload, rest @ ..])
            if &time[..] != b"0" && !rest.iter().any(|option| option.eq_ignore_ascii_case(b"absttl")) =>
        {
            at(time, 1).map(|due| {
                [&[word("RESTORE"), key.clone(), due, payload.clone(), word("ABSTTL")], rest].concat()
            })
        }
        (b"set" | b"getex" | b"hsetex" | b"hgetex" | b"msetex", _) => {
            let number = |place: usize| std::str::from_utf8(words.get(place)?).ok()?.parse::<usize>().ok();
            let (options, end) = match &name[..] {
                b"set" => (3, words.len()),
                b"getex" => (2, words.len()),
                b"msetex" => (
                    number(1).map_or(words.len(), |keys| keys.saturating_mul(2).saturating_add(2)),
                    words.len(),
                ),
                // Names and values of fields can look like options.
                _ => (2, words.iter().position(|word| word.eq_ignore_ascii_case(b"fields")).unwrap_or(0)),
            };
            let units = [(&b"ex"[..], 1_000), (b"px", 1)];
            let unit = |option: &Bytes| {
                units.iter().find(|(unit, _)| option.eq_ignore_ascii_case(unit)).map(|it| it.1)
            };
            let found =
                (options..end.saturating_sub(1)).find_map(|place| Some((place, unit(&words[place])?)));
            found.and_then(|(place, unit_ms)| {
                let mut changed = words.clone();
                changed[place + 1] = at(&words[place + 1], unit_ms)?;
                changed[place] = word("PXAT");
                Some(changed)
            })
        }
        _ => None,
    };
    changed.unwrap_or(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<Bytes> {
        line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    #[test]
    fn ttls_count_from_the_old_server() {
        for (sent, runs) in [
            ("SETEX k 10 v", "SET k v PXAT 10005"),
            ("psetex k 10 v", "SET k v PXAT 15"),
            ("SET k v KEEPTTL", "SET k v KEEPTTL"),
            ("SET ex px EX 1", "SET ex px PXAT 1005"),
            ("SET k ex", "SET k ex"),
            ("getex k PX 7", "getex k PXAT 12"),
            ("HSETEX k FNX EX 1 FIELDS 1 px 7", "HSETEX k FNX PXAT 1005 FIELDS 1 px 7"),
            ("HGETEX k PX 1 FIELDS 1 f", "HGETEX k PXAT 6 FIELDS 1 f"),
            ("MSETEX 2 a ex b 1 EX 1", "MSETEX 2 a ex b 1 PXAT 1005"),
            ("MSETEX 1 a px KEEPTTL", "MSETEX 1 a px KEEPTTL"),
            ("EXPIRE k 1 NX", "PEXPIREAT k 1005 NX"),
            ("PEXPIREAT k 1", "PEXPIREAT k 1"),
            ("RESTORE k 0 x", "RESTORE k 0 x"),
            ("RESTORE k 5 x REPLACE", "RESTORE k 10 x ABSTTL REPLACE"),
            ("RESTORE k 5 x ABSTTL", "RESTORE k 5 x ABSTTL"),
        ] {
            assert_eq!(with_deadline(words(sent), 5), words(runs), "{sent}");
        }
    }

    #[test]
    fn keys_can_stand_behind_options_and_in_other_databases() {
        for (line, names) in [
            ("SET a DB", &[(1, "a")][..]),
            ("MOVE a 2", &[(1, "a"), (2, "a")]),
            ("COPY a b DB 0 REPLACE", &[(1, "a"), (1, "b"), (0, "b")]),
            ("COPY a b", &[(1, "a"), (1, "b")]),
            ("SORT a BY store STORE b", &[(1, "a"), (1, "b")]),
            ("GEORADIUS a 1 1 1 m STOREDIST b", &[(1, "a"), (1, "b")]),
            ("FLUSHDB", &[]),
        ] {
            let names: Vec<Name> =
                names.iter().map(|(number, name)| (*number, name.as_bytes().into())).collect();
            assert_eq!(names_of(1, &words(line)), Some(names), "{line}");
        }
        assert_eq!(names_of(1, &words("FUTURE a")), None);
        assert_eq!((swapped(&words("swapdb 3 0")), swapped(&words("MOVE 3 0"))), (Some([3, 0]), None));
    }

    #[test]
    fn a_transaction_stays_whole() {
        let mut stream = Stream::new(100, 0);
        let text = b"*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n*1\r\n$5\r\nMULTI\r\n*2\r\n$3\r\nDEL\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nEXEC\r\n";
        let mut ends = Vec::new();
        for byte in text {
            stream.buffer.extend_from_slice(&[*byte]);
            stream.received += 1;
            if let Some(unit) = stream.next().unwrap() {
                ends.push((unit.end, unit.commands));
            }
        }
        assert_eq!(ends, [(123, vec![]), (100 + text.len() as u64, vec![(3, words("DEL a"))])]);
    }
}
