//! Strings: reading, setting and changing them.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::comparisons::Comparison;
use super::expiry::{Ttl, Unit, deadline, persist};
use super::{integer, is_word, range, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_DATA_BUDGETS;
use crate::execution::edit::{Deadline, Edit};
use crate::execution::flags::Flags;
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec, TOUCHES, WRITES};
use crate::execution::view::View;
use crate::values::record::Record;
use crate::values::reply::Reply;

// The numbers of commands whose errors contain their name.
const SET: u16 = 2;
const SETEX: u16 = 9;
const PSETEX: u16 = 10;
const GETEX: u16 = 13;
const MSETEX: u16 = 297;

const PAIRS: Keys = Keys::range(1, -1, 2);

pub(super) static COMMANDS: &[Spec] = &[
    Spec::read(1, "get", 2, Keys::FIRST, get)
        .fast()
        .group("string")
        .about("key", "Returns the value of a key."),
    Spec::write(SET, "set", -3, Keys::FIRST, set)
        .with(Flags::SETS_STRINGS)
        .grows()
        .with(Flags::SHORT)
        .group("string")
        .access(|args| access_of_set(args, &["get", "ifeq", "ifne", "ifdeq", "ifdne"]))
        .old_access(|args| access_of_set(args, &["get", "ifeq"]))
        .about(
            "key value [NX | XX | IFEQ comparison-value | IFNE comparison-value | IFDEQ digest | IFDNE digest] [GET] \
         [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
            "Sets the value of a key.",
        ),
    Spec::write(3, "append", 3, Keys::FIRST, append)
        .grows()
        .fast()
        .since("2.0.0")
        .group("string")
        .access(WRITES)
        .about("key value", "Appends to the value of a key. A missing key counts as empty."),
    Spec::read(4, "strlen", 2, Keys::FIRST, strlen)
        .fast()
        .since("2.2.0")
        .group("string")
        .access(TOUCHES)
        .about("key", "Returns the length of a value."),
    Spec::read(5, "mget", -2, Keys::ALL, mget)
        .with(Flags::DIVISIBLE)
        .fast()
        .group("string")
        .about("key [key ...]", "Returns the values of keys."),
    Spec::write(6, "mset", -3, PAIRS, mset)
        .with(Flags::SETS_STRINGS)
        .grows()
        .with(Flags::SHORT.and(Flags::DIVISIBLE))
        .since("1.0.1")
        .group("string")
        .access(WRITES)
        .event("set")
        .about("key value [key value ...]", "Sets the values of keys."),
    Spec::write(7, "msetnx", -3, PAIRS, msetnx)
        .grows()
        .with(Flags::SHORT)
        .since("1.0.1")
        .group("string")
        .access(WRITES)
        .event("set")
        .about("key value [key value ...]", "Sets the values of keys if none of them exists."),
    Spec::write(MSETEX, "msetex", -4, Keys::range(0, 0, 2).counted_by(1), msetex)
        .grows()
        .with(Flags::SHORT)
        .since("8.4.0")
        .level(LEVEL_OF_DATA_BUDGETS)
        .group("string")
        .access(WRITES)
        .event("set")
        .about(
            "numkeys key value [key value ...] [NX | XX] \
         [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
            "Sets the values of keys and when all of them expire, perhaps only if none or all of them exist.",
        ),
    Spec::write(8, "setnx", 3, Keys::FIRST, setnx)
        .grows()
        .fast()
        .group("string")
        .access(WRITES)
        .event("set")
        .about("key value", "Sets the value of a key if the key does not exist."),
    Spec::write(SETEX, "setex", 4, Keys::FIRST, setex)
        .with(Flags::SETS_STRINGS)
        .grows()
        .with(Flags::SHORT)
        .since("2.0.0")
        .group("string")
        .access(WRITES)
        .event("set")
        .about("key seconds value", "Sets the value of a key and when it expires, in seconds."),
    Spec::write(PSETEX, "psetex", 4, Keys::FIRST, psetex)
        .with(Flags::SETS_STRINGS)
        .grows()
        .with(Flags::SHORT)
        .since("2.6.0")
        .group("string")
        .access(WRITES)
        .event("set")
        .about("key milliseconds value", "Sets the value of a key and when it expires, in milliseconds."),
    Spec::write(11, "getset", 3, Keys::FIRST, getset)
        .with(Flags::SETS_STRINGS)
        .grows()
        .fast()
        .group("string")
        .event("set")
        .about("key value", "Sets the value of a key and returns the old value."),
    Spec::write(12, "getdel", 2, Keys::FIRST, getdel)
        .fast()
        .since("6.2.0")
        .group("string")
        .about("key", "Returns the value of a key and deletes the key."),
    Spec::write(GETEX, "getex", -2, Keys::FIRST, getex).fast().since("6.2.0").group("string").about(
        "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]",
        "Returns the value of a key and changes when it expires.",
    ),
    Spec::read(14, "getrange", 4, Keys::FIRST, getrange)
        .since("2.4.0")
        .group("string")
        .about("key start end", "Returns a part of a value."),
    Spec::read(15, "substr", 4, Keys::FIRST, getrange)
        .group("string")
        .about("key start end", "Returns a part of a value. An old name of GETRANGE."),
    Spec::write(16, "setrange", 4, Keys::FIRST, setrange)
        .grows()
        .since("2.2.0")
        .group("string")
        .access(WRITES)
        .about("key offset value", "Overwrites a part of a value, and extends it if necessary."),
    Spec::write(17, "delifeq", 3, Keys::FIRST, delifeq)
        .fast()
        .since("valkey 9.0.0")
        .group("string")
        .about("key value", "Deletes a key if it has this value."),
];

fn value(value: Option<Record<'_>>) -> Reply {
    value.map_or(Reply::Nil, |value| Reply::Value(value.value()))
}

/// With one of the options `reading`, such as `GET`, `SET` also needs the permission to read the key, because
/// the reply then depends on the old value.
fn access_of_set(args: &Args<'_>, reading: &[&str]) -> [Access; 2] {
    let reads = args.iter().skip(2).any(|option| reading.iter().any(|word| is_word(option, word)));
    [if reads { Access::BOTH } else { Access::WRITE }; 2]
}

fn get(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    Ok(value(view.string(args[0])?))
}

fn mget(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    // A key of another type counts as missing here.
    let string = |key: &&[u8]| Ok(value(view.get(key)?.filter(|value| value.kind().is_none())));
    Ok(Reply::Array(args.iter().map(string).collect::<Result<_, CommandError>>()?))
}

fn strlen(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    Ok(Reply::count(view.string(args[0])?.map_or(0, Record::len)))
}

/// The condition under which a `SET` takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition<'a> {
    Always,
    IfMissing,
    IfPresent,
    If(Comparison<'a>),
}

impl Condition<'_> {
    /// Parses `NX` or `XX`. Returns `false` for any other option, or if the option contradicts an earlier
    /// option.
    fn take(&mut self, option: &[u8]) -> bool {
        let new = match option {
            _ if is_word(option, "nx") => Self::IfMissing,
            _ if is_word(option, "xx") => Self::IfPresent,
            _ => return false,
        };
        let is_possible = [Self::Always, new].contains(self);
        if is_possible {
            *self = new;
        }
        is_possible
    }
}

/// The deadline that `SET` and `MSETEX` give to a key. `command` is the number of the command.
fn new_deadline(edit: &Edit<'_>, command: u16, ttl: &Ttl<'_>) -> Result<Deadline, CommandError> {
    Ok(match ttl.deadline(edit, command)? {
        Some(due) => Deadline::At(due),
        None if ttl.has_word => Deadline::Keep,
        None => Deadline::Never,
    })
}

fn set(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let [key, new, options @ ..] = args else { return syntax() };
    if options.is_empty() {
        edit.set(key, new, Deadline::Never)?;
        return Ok(Reply::Ok);
    }
    let mut condition = Condition::Always;
    let mut ttl = Ttl::default();
    let mut returns_old = false;
    let mut rest = options;
    while let [option, after @ ..] = rest {
        rest = after;
        if is_word(option, "get") {
            returns_old = true;
        } else if let ([given, after @ ..], Condition::Always) = (after, condition)
            && let Some(comparison) = Comparison::parse(edit.context, option, given)
        {
            condition = Condition::If(comparison);
            rest = after;
        } else if !condition.take(option) && !ttl.take(option, "keepttl", &mut rest) {
            return syntax();
        }
    }
    let new_deadline = new_deadline(edit, SET, &ttl)?;
    let needs_string = returns_old || matches!(condition, Condition::If(_));
    let old = if needs_string { edit.string(key)? } else { edit.view().get(key)? };
    let is_met = match condition {
        Condition::Always => true,
        Condition::IfMissing => old.is_none(),
        Condition::IfPresent => old.is_some(),
        Condition::If(comparison) => comparison.holds(edit.context, old)?,
    };
    let reply = match (returns_old, is_met) {
        (true, _) => edit.checked_old(old)?,
        (false, true) => Reply::Ok,
        (false, false) => Reply::Nil,
    };
    if is_met {
        edit.set(key, new, new_deadline)?;
    }
    Ok(reply)
}

fn setnx(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let is_new = edit.view().get(args[0])?.is_none();
    if is_new {
        edit.set(args[0], args[1], Deadline::Never)?;
    }
    Ok(Reply::Integer(is_new.into()))
}

fn setex(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let due = deadline(edit, SETEX, Unit::Seconds, args[1])?;
    edit.set(args[0], args[2], Deadline::At(due))?;
    Ok(Reply::Ok)
}

fn psetex(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let due = deadline(edit, PSETEX, Unit::Milliseconds, args[1])?;
    edit.set(args[0], args[2], Deadline::At(due))?;
    Ok(Reply::Ok)
}

fn mset(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    set_all(edit, 6, args, Deadline::Never)?;
    Ok(Reply::Ok)
}

fn msetnx(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::ArgumentCount { command: 7 });
    }
    for key in args.iter().step_by(2) {
        if edit.view().get(key)?.is_some() {
            return Ok(Reply::Integer(0));
        }
    }
    set_all(edit, 7, args, Deadline::Never)?;
    Ok(Reply::Integer(1))
}

/// Sets all keys, or none if a value is too large.
fn set_all(
    edit: &mut Edit<'_>,
    command: u16,
    args: &Args<'_>,
    deadline: Deadline,
) -> Result<(), CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::ArgumentCount { command });
    }
    args.iter().skip(1).step_by(2).try_for_each(|value| edit.check_value(value.len()))?;
    args.chunks_exact(2).try_for_each(|pair| edit.set(pair[0], pair[1], deadline))
}

fn msetex(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let count = integer(args[0]).ok().and_then(|count| i32::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or(ErrorText::InvalidNumkeys)? as usize;
    let (pairs, mut rest) = args[1..].split_at_checked(2 * count).ok_or(ErrorText::PairCount)?;
    let (mut condition, mut ttl) = (Condition::Always, Ttl::default());
    while let [option, after @ ..] = rest {
        rest = after;
        if !condition.take(option) && !ttl.take(option, "keepttl", &mut rest) {
            return syntax();
        }
    }
    let deadline = new_deadline(edit, MSETEX, &ttl)?;
    if condition != Condition::Always {
        for key in pairs.iter().step_by(2) {
            if edit.view().get(key)?.is_some() != (condition == Condition::IfPresent) {
                return Ok(Reply::Integer(0));
            }
        }
    }
    set_all(edit, MSETEX, pairs, deadline)?;
    Ok(Reply::Integer(1))
}

fn getset(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let old = edit.old_string(args[0])?;
    edit.set(args[0], args[1], Deadline::Never)?;
    Ok(old)
}

fn getdel(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let old = edit.old_string(args[0])?;
    edit.remove(args[0])?;
    Ok(old)
}

fn getex(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let mut ttl = Ttl::default();
    let mut rest = &args[1..];
    while let [option, after @ ..] = rest {
        rest = after;
        if !ttl.take(option, "persist", &mut rest) {
            return syntax();
        }
    }
    let found = edit.old_string(args[0])?;
    if found == Reply::Nil {
        return Ok(found);
    }
    match ttl.deadline(edit, GETEX)? {
        // The deadline has passed, so the key is deleted, as with `EXPIRE`.
        Some(due) if edit.is_past(due) && edit.context.is_corrected() => drop(edit.remove(args[0])?),
        Some(due) => edit.set_deadline(args[0], due)?,
        None if ttl.has_word && edit.context.is_corrected() => drop(persist(edit, args)?),
        None if ttl.has_word => edit.set_deadline(args[0], 0)?,
        None => {}
    }
    Ok(found)
}

fn append(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let length = edit.string(args[0])?.map_or(0, Record::len);
    edit.write_at(args[0], length, args[1])?;
    Ok(Reply::count(length + args[1].len()))
}

fn getrange(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (start, last) = (integer(args[1])?, integer(args[2])?);
    let Some(value) = view.string(args[0])? else { return Ok(Reply::bytes(b"")) };
    let range = range(start, last, value.len());
    view.context.charge_bytes(range.len())?;
    let mut bytes = Vec::with_capacity(range.len());
    value.pieces(range.start, range.end).for_each(|piece| bytes.extend_from_slice(piece));
    Ok(Reply::bytes(&bytes))
}

fn setrange(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let offset = integer(args[1])?;
    let offset = usize::try_from(offset).map_err(|_| ErrorText::OffsetOutOfRange)?;
    let length = edit.string(args[0])?.map_or(0, Record::len);
    if args[2].is_empty() {
        return Ok(Reply::count(length));
    }
    edit.write_at(args[0], offset, args[2])?;
    Ok(Reply::count(length.max(offset + args[2].len())))
}

fn delifeq(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let is_equal = edit.string(args[0])?.is_some_and(|value| value.is(args[1]));
    Ok(Reply::Integer((is_equal && edit.remove(args[0])?).into()))
}
