//! `KEYS`, `SCAN` and `RANDOMKEY`, which look at keys without knowing their names.
//!
//! The cursor of `SCAN` is the number of a key table, plus [`KEY_TABLES`] times a
//! [position](crate::databases::key_table::POSITIONS) in that table. Both follow from the hash of a key. So
//! if a key exists during the whole scan, the scan returns it exactly once. No server has to remember a
//! cursor, and a scan can continue on another server. Below [`LEVEL_OF_SHORT_SCANS`], a step takes whole key
//! tables, so the position is always 0.
//!
//! **The order of the keys and the costs are part of the log format**, because the writes of a script can
//! depend on a reply.

use super::collection_commands::{STEPS_PER_WORK, ScanOptions};
use super::is_word;
use super::keys::type_name;
use crate::basics::error::CommandError;
use crate::cluster::levels::LEVEL_OF_SHORT_SCANS;
use crate::databases::KEY_TABLES;
use crate::databases::key_table::POSITIONS;
use crate::execution::list_writer::ListWriter;
use crate::execution::spec::{Args, CommandResult};
use crate::execution::view::View;
use crate::structures::glob::{matches, steps_max};
use crate::values::encoded_list::ListKind;
use crate::values::record::Record;
use crate::values::reply::Reply;

/// `RANDOMKEY` chooses among this number of keys after a random position. With only one key, a key after a
/// wide gap would be chosen much more often than the others.
const CANDIDATES_MAX: usize = 8;

/// Keys that a step has examined.
struct Examined<'a> {
    count: usize,
    /// Those of the keys that have not expired.
    values: Vec<Record<'a>>,
    /// The position of the next key in the key table; `None` at its end.
    next: Option<u64>,
}

fn names(view: &View<'_>, values: &[Record<'_>]) -> Reply {
    ListWriter::of(view.context, ListKind::Array, values.iter().map(|value| value.key()))
}

fn whole_table<'a>(view: &View<'a>, key_table: usize) -> Result<Examined<'a>, CommandError> {
    let values = view.sorted_keys(key_table)?;
    view.context.charge(values.len() as u64 + 1)?;
    Ok(Examined { count: values.len(), values, next: None })
}

/// Examines `count` keys from this position on, and all further keys with the position of the last one.
fn part_of_table<'a>(
    view: &View<'a>,
    (key_table, position): (usize, u64),
    count: usize,
) -> Result<Examined<'a>, CommandError> {
    let mut examined = Examined { count: 0, values: Vec::new(), next: None };
    let Some(walk) = view.walk(key_table)? else { return Ok(examined) };
    let mut last = None;
    for key in walk.starting_at(position) {
        if examined.count >= count && last != Some(key.position) {
            examined.next = Some(key.position);
            break;
        }
        examined.values.extend(view.examine(&key)?);
        (examined.count, last) = (examined.count + 1, Some(key.position));
    }
    view.context.charge(examined.count as u64 + 1)?;
    Ok(examined)
}

/// The keys that match a pattern. Charges for the matching before doing it.
fn matching<'a>(
    view: &View<'a>,
    mut values: Vec<Record<'a>>,
    pattern: Option<&[u8]>,
) -> Result<Vec<Record<'a>>, CommandError> {
    if let Some(pattern) = pattern {
        let steps: usize = values.iter().map(|value| steps_max(pattern, value.key().len())).sum();
        view.context.compute(steps as u64, (steps / STEPS_PER_WORK) as u64)?;
        values.retain(|value| matches(pattern, value.key()));
    }
    Ok(values)
}

pub(super) fn keys(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let mut found = Vec::new();
    for key_table in 0..KEY_TABLES {
        found.append(&mut matching(view, whole_table(view, key_table)?.values, Some(args[0]))?);
    }
    Ok(names(view, &found))
}

/// Stops before it has examined `COUNT` keys if it takes long.
pub(super) fn scan(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    const TABLES: u64 = KEY_TABLES as u64;
    let mut wanted = None;
    let ScanOptions { cursor, pattern, count } =
        ScanOptions::parse(args[0], &args[1..], |rest| match rest {
            [option, name, ..] if is_word(option, "type") => {
                wanted = Some(*name);
                2
            }
            _ => 0,
        })?;
    let is_wanted = |value: &Record<'_>| wanted.is_none_or(|name| is_word(name, type_name(*value)));
    // The format level matters even for a read outside of the log: if the cursor contains a position, a
    // server of an older version would conclude that the scan has ended.
    let is_short = view.state().is_ok_and(|state| state.level() >= LEVEL_OF_SHORT_SCANS)
        && view.context.has_level(LEVEL_OF_SHORT_SCANS);
    let mut next = Some(cursor).filter(|cursor| *cursor < TABLES * if is_short { POSITIONS } else { 1 });
    let (mut examined, mut found) = (0, Vec::with_capacity(count));
    while let Some(at) = next
        && examined < count
        && (at == cursor || !view.context.is_half_used())
    {
        let (key_table, position) = (at % TABLES, at / TABLES);
        let step = match is_short {
            true => part_of_table(view, (key_table as usize, position), count - examined)?,
            false => whole_table(view, key_table as usize)?,
        };
        examined += step.count;
        found.extend(matching(view, step.values, pattern)?.into_iter().filter(is_wanted));
        let next_table = Some(key_table + 1).filter(|next| *next < TABLES);
        next = step.next.map(|position| position * TABLES + key_table).or(next_table);
    }
    Ok(Reply::Array(vec![Reply::bytes(next.unwrap_or(0).to_string().as_bytes()), names(view, &found)]))
}

pub(super) fn randomkey(view: &View<'_>, _: &Args<'_>) -> CommandResult {
    view.data()?;
    let start = view.context.random();
    for offset in 0..KEY_TABLES {
        let key_table = (start as usize).wrapping_add(offset) % KEY_TABLES;
        let values = match view.context.has_level(LEVEL_OF_SHORT_SCANS) {
            true => candidates(view, key_table, (start >> 32) % POSITIONS)?,
            false => whole_table(view, key_table)?.values,
        };
        if !values.is_empty() {
            let chosen = values[view.context.random() as usize % values.len()];
            return Ok(Reply::bytes(chosen.key()));
        }
    }
    Ok(Reply::Nil)
}

/// Some keys from this position on. Continues at the start of the key table, so the result is empty only if
/// the key table has no key that has not expired.
fn candidates<'a>(view: &View<'a>, number: usize, position: u64) -> Result<Vec<Record<'a>>, CommandError> {
    let mut values = Vec::new();
    let Some(walk) = view.walk(number)? else { return Ok(values) };
    let before = walk.starting_at(0).take_while(|key| key.position < position);
    for key in walk.starting_at(position).chain(before) {
        values.extend(view.examine(&key)?);
        if values.len() == CANDIDATES_MAX {
            break;
        }
    }
    Ok(values)
}
