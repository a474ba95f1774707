//! Hashes: keys whose values consist of fields.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::collection_commands::{copy, random_options, random_places, scan};
use super::counters::{decimal_sum, sum};
use super::integer;
use crate::basics::error::{CommandError, ErrorText};
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::flags::Flags;
use crate::execution::list_writer::ListWriter;
use crate::execution::spec::{Args, CommandResult, Keys, Spec, TOUCHES, WRITES};
use crate::execution::view::View;
use crate::values::collection::{Found, Kind};
use crate::values::encoded_list::ListKind;
use crate::values::reply::Reply;

// The numbers of commands whose errors contain their name.
const HSET: u16 = 120;
const HMSET: u16 = 121;

type Read = fn(&View<'_>, &Args<'_>) -> CommandResult;
type Write = fn(&mut Edit<'_>, &Args<'_>) -> CommandResult;

const fn read(number: u16, name: &'static str, arity: i32, run: Read) -> Spec {
    Spec::read(number, name, arity, Keys::FIRST, run).group("hash").since("2.0.0")
}

const fn write(number: u16, name: &'static str, arity: i32, run: Write) -> Spec {
    Spec::write(number, name, arity, Keys::FIRST, run).group("hash").since("2.0.0")
}

pub(super) static COMMANDS: &[Spec] = &[
    write(HSET, "hset", -4, |edit, args| set(edit, HSET, args).map(Reply::count))
        .with(Flags::SETS_FIELDS)
        .grows()
        .fast()
        .access(WRITES)
        .about("key field value [field value ...]", "Sets fields, and returns how many are new."),
    write(HMSET, "hmset", -4, |edit, args| set(edit, HMSET, args).map(|_| Reply::Ok))
        .with(Flags::SETS_FIELDS)
        .grows()
        .fast()
        .access(WRITES)
        .event("hset")
        .about("key field value [field value ...]", "Sets fields. An old name of HSET."),
    write(122, "hsetnx", 4, hsetnx)
        .grows()
        .fast()
        .access(WRITES)
        .event("hset")
        .about("key field value", "Sets a field if it does not exist."),
    read(123, "hget", 3, hget).fast().about("key field", "Returns the value of a field."),
    read(124, "hmget", -3, hmget).fast().about("key field [field ...]", "Returns the values of fields."),
    read(125, "hgetall", 2, |view, args| all(view, args, Parts::Both))
        .about("key", "Returns all fields with their values."),
    read(126, "hkeys", 2, |view, args| all(view, args, Parts::Fields)).about("key", "Returns all fields."),
    read(127, "hvals", 2, |view, args| all(view, args, Parts::Values)).about("key", "Returns all values."),
    read(128, "hlen", 2, |view, args| Ok(Reply::count(find(view, args)?.map_or(0, |hash| hash.len()))))
        .fast()
        .access(TOUCHES)
        .about("key", "Returns the number of fields."),
    read(129, "hexists", 3, |view, args| value(view, args, |value| Reply::Integer(value.is_some().into())))
        .fast()
        .access(TOUCHES)
        .about("key field", "Returns whether a field exists."),
    read(130, "hstrlen", 3, |view, args| {
        value(view, args, |value| Reply::count(value.map_or(0, <[u8]>::len)))
    })
    .fast()
    .since("3.2.0")
    .access(TOUCHES)
    .about("key field", "Returns the length of the value of a field."),
    write(131, "hdel", -3, hdel)
        .fast()
        .access(WRITES)
        .about("key field [field ...]", "Deletes fields, and returns how many existed."),
    write(132, "hincrby", 4, hincrby)
        .grows()
        .fast()
        .about("key field increment", "Adds to a number. A missing field counts as 0."),
    write(133, "hincrbyfloat", 4, hincrbyfloat)
        .grows()
        .fast()
        .since("2.6.0")
        .about("key field increment", "Adds to a decimal number. A missing field counts as 0."),
    read(134, "hrandfield", -2, hrandfield)
        .since("6.2.0")
        .about("key [count [WITHVALUES]]", "Returns random fields."),
    read(135, "hscan", -3, hscan).since("2.8.0").about(
        "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        "Returns a part of the fields, and a cursor for the next one.",
    ),
];

fn find<'a>(view: &View<'a>, args: &Args<'_>) -> Result<Option<Found<'a>>, CommandError> {
    view.hash(args[0])
}

/// Passes the value of the field `args[1]` in the hash `args[0]` to `then`.
fn value<R>(
    view: &View<'_>,
    args: &Args<'_>,
    then: impl FnOnce(Option<&[u8]>) -> R,
) -> Result<R, CommandError> {
    let hash = find(view, args)?;
    Ok(then(hash.as_ref().and_then(|hash| hash.value(args[1]))))
}

fn set(edit: &mut Edit<'_>, command: u16, args: &Args<'_>) -> Result<usize, CommandError> {
    let fields = &args[1..];
    if !fields.len().is_multiple_of(2) {
        return Err(CommandError::ArgumentCount { command });
    }
    let opened = edit.open_for(args[0], Kind::Hash, fields)?;
    edit.context.require_items(fields.len() / 2, fields)?;
    edit.change_opened(
        opened,
        |packed, seed| packed.with_fields(seed, fields),
        |hash| {
            let set = |field: &&[&[u8]]| {
                hash.set_deadline(field[0], None);
                hash.set(field[0], field[1])
            };
            fields.chunks_exact(2).filter(set).count()
        },
    )
}

/// Sets the field `args[1]` in the hash `args[0]`. The field keeps its deadline.
fn set_one(edit: &mut Edit<'_>, args: &Args<'_>, value: &[u8]) -> Result<usize, CommandError> {
    edit.change_opened(
        edit.open(args[0], Kind::Hash)?,
        |packed, seed| packed.with_fields(seed, &[args[1], value]),
        |hash| hash.set(args[1], value).into(),
    )
}

fn hsetnx(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    edit.admit(args[0], Kind::Hash, &args[1..])?;
    let is_new = value(&edit.view(), args, |old| old.is_none())?;
    if is_new {
        set_one(edit, args, args[2])?;
    }
    Ok(Reply::Integer(is_new.into()))
}

fn hget(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    value(view, args, |value| value.map_or(Ok(Reply::Nil), |value| copy(view.context, value)))?
}

fn hmget(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let hash = find(view, args)?;
    view.context.charge(args.len() as u64 * ITEM_WORK)?;
    let value = |field: &&[u8]| match hash.as_ref().and_then(|hash| hash.value(field)) {
        Some(value) => copy(view.context, value),
        None => Ok(Reply::Nil),
    };
    Ok(Reply::Array(args[1..].iter().map(value).collect::<Result<_, _>>()?))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Parts {
    Fields,
    Values,
    Both,
}

fn all(view: &View<'_>, args: &Args<'_>, parts: Parts) -> CommandResult {
    let kind = if parts == Parts::Both { ListKind::Pairs } else { ListKind::Array };
    let Some(hash) = find(view, args)? else { return Ok(kind.with(Vec::new())) };
    hash.charge_to_open();
    view.context.charge(hash.len() as u64)?;
    let bytes = hash.field_bytes();
    view.context.charge_bytes(bytes)?;
    let mut list = ListWriter::new(view.context, kind, 2 * hash.len(), bytes);
    for (field, value) in hash.fields() {
        if parts != Parts::Values {
            list.push(field);
        }
        if parts != Parts::Fields {
            list.push(value);
        }
    }
    Ok(list.finish())
}

fn hdel(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let fields = &args[1..];
    edit.context.charge(fields.len() as u64 * ITEM_WORK)?;
    let has_any = |hash: Found<'_>| fields.iter().any(|field| hash.contains(field));
    let view = edit.view();
    // The first lookup skips expired fields. The second lookup must stay, because every format level charges
    // for it.
    let is_alive = view.hash(args[0])?.inspect(Found::charge_to_open).is_some_and(has_any);
    if !is_alive || !view.collection(args[0], Kind::Hash)?.is_some_and(has_any) {
        return Ok(Reply::Integer(0));
    }
    let removed = edit.change_opened(
        edit.open(args[0], Kind::Hash)?,
        |packed, seed| packed.without_fields(seed, fields),
        |hash| fields.iter().filter(|field| hash.remove(field)).count(),
    );
    removed.map(Reply::count)
}

fn hincrby(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let number = integer(args[2])?;
    edit.admit(args[0], Kind::Hash, &args[1..])?;
    let sum = value(&edit.view(), args, |old| sum(old, number, ErrorText::HashNotAnInteger))??;
    set_one(edit, args, itoa::Buffer::new().format(sum).as_bytes())?;
    Ok(Reply::Integer(sum))
}

fn hincrbyfloat(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    decimal_sum(edit.context, None, args[2], ErrorText::HashNotAFloat)?;
    edit.admit(args[0], Kind::Hash, &args[1..])?;
    let sum =
        value(&edit.view(), args, |old| decimal_sum(edit.context, old, args[2], ErrorText::HashNotAFloat))??;
    set_one(edit, args, sum.as_bytes())?;
    Ok(Reply::bytes(sum.as_bytes()))
}

fn hrandfield(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (count, has_values) = random_options(args, "withvalues")?;
    let hash = find(view, args)?;
    let places = random_places(view.context, hash.as_ref().map_or(0, Found::len), count.unwrap_or(1))?;
    let mut items = Vec::new();
    for place in places {
        for (field, value) in hash.iter().flat_map(|hash| hash.names(place..place + 1)) {
            view.context.charge_bytes(field.len() + value.len())?;
            items.push(Reply::bytes(field));
            items.extend(has_values.then(|| Reply::bytes(value)));
        }
    }
    Ok(match count {
        None => items.pop().unwrap_or(Reply::Nil),
        Some(_) if has_values => Reply::Couples(items),
        Some(_) => Reply::Array(items),
    })
}

fn hscan(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    scan(view, args, Kind::Hash, |items, field, value| items.extend([field, value].map(Reply::bytes)))
}
