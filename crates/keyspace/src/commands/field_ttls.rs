//! Commands that read, set or delete hash fields, and change their TTLs in the same step, such as `HSETEX`.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::collections::BTreeSet;

use super::collection_commands::copy;
use super::expiry::Unit;
use super::field_expiry::fields_after;
use super::sets::remove;
use super::{integer, is_word, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_DATA_BUDGETS;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::spec::{Args, CommandResult, Keys, Spec, WRITES};
use crate::values::collection::{Collection, DEADLINE_MS_MAX, Kind};
use crate::values::reply::Reply;

// The numbers of commands whose errors contain their name.
const HSETEX: u16 = 294;
const HGETEX: u16 = 295;

type Write = fn(&mut Edit<'_>, &Args<'_>) -> CommandResult;

const fn write(number: u16, name: &'static str, arity: i32, run: Write) -> Spec {
    Spec::write(number, name, arity, Keys::FIRST, run)
        .group("hash")
        .since("8.0.0")
        .level(LEVEL_OF_DATA_BUDGETS)
        .fast()
}

pub(super) static COMMANDS: &[Spec] = &[
    write(HSETEX, "hsetex", -6, hsetex).grows().event("hset").access(WRITES).about(
        "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] \
         FIELDS numfields field value [field value ...]",
        "Sets fields and when they expire.",
    ),
    write(HGETEX, "hgetex", -5, hgetex).event("hexpire").about(
        "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] \
         FIELDS numfields field [field ...]",
        "Returns the values of fields and changes when the fields expire.",
    ),
    write(296, "hgetdel", -5, hgetdel)
        .event("hdel")
        .about("key FIELDS numfields field [field ...]", "Returns the values of fields and deletes the fields."),
];

/// How the command changes the TTLs of the fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldTtl {
    /// The command has no option about the TTL.
    Default,
    /// The command has the option `KEEPTTL` or `PERSIST`.
    Word,
    /// The fields expire at this time in milliseconds.
    Until(u64),
}

/// The arguments after the key. The client may send them in any order.
struct Options<'a> {
    /// The fields. For `HSETEX`, each field is followed by its value.
    fields: &'a Args<'a>,
    ttl: FieldTtl,
    /// `Some(true)` if all fields must exist (`FXX`), and `Some(false)` if no field may exist (`FNX`).
    must_exist: Option<bool>,
    /// `Some(true)` if the key must exist (`XX`), and `Some(false)` if it must not (`NX`).
    key_must_exist: Option<bool>,
}

impl<'a> Options<'a> {
    fn parse(edit: &Edit<'_>, command: u16, mut rest: &'a Args<'a>) -> Result<Self, CommandError> {
        let (word, width, contradiction) = match command {
            HSETEX => ("keepttl", 2, ErrorText::SeveralTtlsToSet),
            _ => ("persist", 1, ErrorText::SeveralTtls),
        };
        let mut options =
            Self { fields: &[], ttl: FieldTtl::Default, must_exist: None, key_must_exist: None };
        while let [option, after @ ..] = rest {
            rest = after;
            if is_word(option, "fields") {
                if !options.fields.is_empty() {
                    return Err(ErrorText::FieldsTwice.into());
                }
                let [count, after @ ..] = after else { return Err(CommandError::ArgumentCount { command }) };
                let count = integer(count).ok().and_then(|count| i32::try_from(count).ok());
                let count = count.filter(|count| *count > 0).ok_or(ErrorText::InvalidNumberOfFields)?;
                let fields = after.split_at_checked(count as usize * width);
                (options.fields, rest) = fields.ok_or(CommandError::ArgumentCount { command })?;
                continue;
            }
            let unit = Unit::of(option);
            if unit.is_some() || is_word(option, word) {
                if options.ttl != FieldTtl::Default {
                    return Err(contradiction.into());
                }
                options.ttl = FieldTtl::Word;
                if let Some(unit) = unit {
                    let [time, after @ ..] = after else { return Err(ErrorText::ExpireTimeMissing.into()) };
                    options.ttl = FieldTtl::Until(deadline(edit, command, unit, time)?);
                    rest = after;
                }
            } else if command == HSETEX && (is_word(option, "fxx") || is_word(option, "fnx")) {
                if options.must_exist.replace(is_word(option, "fxx")).is_some() {
                    return Err(ErrorText::FxxAndFnx.into());
                }
            } else if command == HSETEX && ["nx", "xx"].iter().any(|it| edit.context.is_extension(option, it))
            {
                let must_exist = is_word(option, "xx");
                if options.key_must_exist.replace(must_exist) == Some(!must_exist) {
                    return syntax();
                }
            } else {
                return Err(ErrorText::UnknownArgument.into());
            }
        }
        if options.fields.is_empty() { Err(ErrorText::FieldsMissing.into()) } else { Ok(options) }
    }
}

fn deadline(edit: &Edit<'_>, command: u16, unit: Unit, time: &[u8]) -> Result<u64, CommandError> {
    let time = integer(time)?;
    if time < 0 {
        return Err(ErrorText::ExpireTimeIsNegative.into());
    }
    let due = unit.resolve(time, edit.now_ms()).and_then(|due| u64::try_from(due).ok());
    due.filter(|due| *due < DEADLINE_MS_MAX).ok_or(CommandError::InvalidExpireTime { command })
}

fn hsetex(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let Options { fields: pairs, ttl, must_exist, key_must_exist } =
        Options::parse(edit, HSETEX, &args[1..])?;
    edit.admit(args[0], Kind::Hash, pairs)?;
    edit.context.charge(pairs.len() as u64 * ITEM_WORK)?;
    if let Some(must_exist) = key_must_exist
        && edit.view().hash(args[0])?.is_some() != must_exist
    {
        return Ok(Reply::Integer(0));
    }
    if let Some(must_exist) = must_exist {
        let hash = edit.view().hash(args[0])?;
        let exists = |field: &[u8]| hash.as_ref().is_some_and(|hash| hash.contains(field));
        if pairs.chunks_exact(2).any(|pair| exists(pair[0]) != must_exist) {
            return Ok(Reply::Integer(0));
        }
    }
    let is_past = matches!(ttl, FieldTtl::Until(due) if edit.is_past(due));
    edit.collection(args[0], Kind::Hash, |hash| {
        for pair in pairs.chunks_exact(2) {
            match ttl {
                FieldTtl::Until(due) if !is_past => {
                    hash.set(pair[0], pair[1]);
                    hash.set_deadline(pair[0], Some(due));
                }
                FieldTtl::Word => {
                    hash.set(pair[0], pair[1]);
                }
                FieldTtl::Default | FieldTtl::Until(_) => {
                    hash.set_deadline(pair[0], None);
                    hash.set(pair[0], pair[1]);
                }
            }
        }
    })?;
    if is_past {
        // The deadline has passed. As in Redis, the fields are set first, and then deleted.
        edit.event = "hdel";
        edit.collection(args[0], Kind::Hash, |hash| {
            for field in pairs.iter().step_by(2) {
                hash.remove(field);
            }
        })?;
    } else if matches!(ttl, FieldTtl::Until(_)) {
        edit.changes(args[0], "hexpire")?;
    }
    Ok(Reply::Integer(1))
}

/// The values of these fields. With `are_deleted`, a field that is named twice has its value only the first
/// time.
fn values(
    edit: &Edit<'_>,
    key: &[u8],
    fields: &Args<'_>,
    are_deleted: bool,
) -> Result<Vec<Reply>, CommandError> {
    let hash = edit.view().hash(key)?;
    edit.context.charge(fields.len() as u64 * 2 * ITEM_WORK)?;
    let (mut deleted, mut values) = (BTreeSet::new(), Vec::with_capacity(fields.len()));
    for field in fields {
        let value = hash.as_ref().and_then(|hash| hash.value(field));
        values.push(match value.filter(|_| !are_deleted || deleted.insert(*field)) {
            Some(value) => copy(edit.context, value)?,
            None => Reply::Nil,
        });
    }
    Ok(values)
}

fn take(edit: &mut Edit<'_>, key: &[u8], fields: &Args<'_>) -> CommandResult {
    let values = values(edit, key, fields, true)?;
    if values.iter().any(|value| *value != Reply::Nil) {
        edit.event = "hdel";
        remove(edit, key, Kind::Hash, fields)?;
    }
    Ok(Reply::Array(values))
}

fn hgetdel(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let fields = fields_after(&args[1..], ErrorText::NumberOfFields)?;
    take(edit, args[0], fields)
}

fn hgetex(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let Options { fields, ttl, .. } = Options::parse(edit, HGETEX, &args[1..])?;
    let new = match ttl {
        FieldTtl::Until(due) if edit.is_past(due) => return take(edit, args[0], fields),
        FieldTtl::Until(due) => Some(due),
        FieldTtl::Default | FieldTtl::Word => None,
    };
    let values = values(edit, args[0], fields, false)?;
    let changes = |hash: &Collection, field: &[u8]| match ttl {
        FieldTtl::Default => false,
        FieldTtl::Word => hash.deadline(field).is_some(),
        FieldTtl::Until(_) => hash.contains(field),
    };
    let hash = edit.view().hash(args[0])?;
    if !hash.is_some_and(|hash| fields.iter().any(|field| changes(&hash, field))) {
        return Ok(Reply::Array(values));
    }
    if new.is_some() {
        // Deadlines need memory.
        edit.check_memory_of(edit.database)?;
        edit.admit(args[0], Kind::Hash, fields)?;
    } else {
        edit.event = "hpersist";
    }
    edit.field_ttls(args[0], |hash| {
        for field in fields {
            if changes(hash, field) {
                hash.set_deadline(field, new);
            }
        }
    })?;
    Ok(Reply::Array(values))
}
