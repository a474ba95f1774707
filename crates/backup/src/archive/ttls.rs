//! Extends TTLs after a restore, so that keys and hash fields have as much time left as they had at the
//! restored point in time. Otherwise, for example, all login sessions in yesterday's state would expire at
//! once.

use anyhow::{anyhow, bail};
use quorate_keyspace::dump::{self, Dialect};
use quorate_keyspace::{Call, Command, DATABASES, Reply as Data};
use quorate_replica::Machine;
use quorate_replica::command::Reply;
use quorate_replica::machine::ClockAndSeed;
use quorate_replica::machine::users::Caller;

use crate::state_writer::StateWriter;

/// The RDB version that the `DUMP` payload of a hash needs if its fields have TTLs.
const VERSION_OF_FIELD_DEADLINES: u16 = 12;

/// Postpones all deadlines by the time from this state until `now_ms`.
pub fn extend_to(machine: Machine, now_ms: u64) -> anyhow::Result<Machine> {
    let by_ms = now_ms.saturating_sub(machine.now_ms());
    let mut writes = Vec::new();
    let later = |deadline_ms: u64| deadline_ms.saturating_add(by_ms).to_string().into_bytes();
    for database in 0..DATABASES as u8 {
        for (key, value) in machine.keyspace().iter_with_foreign(database) {
            let deadline_ms = value.meta().deadline_ms;
            if deadline_ms > 0 {
                writes.push(command(database, &[b"pexpireat", key, &later(deadline_ms)])?);
            }
            if dump::version(Dialect::Redis, value, machine.keyspace().seed()) >= VERSION_OF_FIELD_DEADLINES {
                for (field, deadline_ms) in deadlines_of_fields(&machine, database, key)? {
                    let words: [&[u8]; 6] =
                        [b"hpexpireat", key, &later(deadline_ms), b"fields", b"1", &field];
                    writes.push(command(database, &words)?);
                }
            }
        }
    }
    let mut state = StateWriter::new(machine)?;
    writes.into_iter().try_for_each(|write| state.write(write))?;
    state.finish()
}

fn deadlines_of_fields(machine: &Machine, database: u8, key: &[u8]) -> anyhow::Result<Vec<(Vec<u8>, u64)>> {
    let mut found = Vec::new();
    for name in fields(machine, database, key)? {
        let answer = ask(machine, database, &[b"hpexpiretime", key, b"fields", b"1", &name])?;
        if let Data::Array(values) = answer
            && let [Data::Integer(deadline_ms)] = values[..]
            && let Ok(deadline_ms) = u64::try_from(deadline_ms)
        {
            found.push((name, deadline_ms));
        }
    }
    Ok(found)
}

/// The fields of a hash. One command could not return all fields of a large hash.
fn fields(machine: &Machine, database: u8, key: &[u8]) -> anyhow::Result<Vec<Vec<u8>>> {
    let (mut cursor, mut fields) = (b"0".to_vec(), Vec::new());
    loop {
        let answer = ask(machine, database, &[b"hscan", key, &cursor, b"count", b"4", b"novalues"])?;
        let Data::Array(parts) = &answer else { bail!("unexpected answer: {answer:?}") };
        let [Data::Value(next), names] = &parts[..] else { bail!("unexpected answer: {answer:?}") };
        fields.extend(texts(names));
        cursor = next.to_bytes().into_owned();
        if cursor == b"0" {
            return Ok(fields);
        }
    }
}

fn ask(machine: &Machine, database: u8, words: &[&[u8]]) -> anyhow::Result<Data> {
    match machine.answer(&Caller::owner(), &command(database, words)?, ClockAndSeed::default(), u64::MAX) {
        Some(Reply::Data(data)) => Ok(data.expanded()),
        other => Err(anyhow!("unexpected answer: {other:?}")),
    }
}

fn texts(answer: &Data) -> Vec<Vec<u8>> {
    let Data::Array(values) = answer else { return Vec::new() };
    let text = |value: &Data| {
        if let Data::Value(value) = value { Some(value.to_bytes().into_owned()) } else { None }
    };
    values.iter().filter_map(text).collect()
}

fn command(database: u8, words: &[&[u8]]) -> anyhow::Result<Command> {
    let spec = quorate_keyspace::commands::find(words).ok_or_else(|| anyhow!("unknown command"))?;
    Ok(Command::Single(Call::new(database, spec, &words[spec.names()..])))
}
