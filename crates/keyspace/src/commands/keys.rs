//! Commands for keys of any type.

use super::scans::{keys, randomkey, scan};
use super::{integer, is_word, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::DATABASES;
use crate::databases::database_set::DatabaseSet;
use crate::execution::categories::Categories;
use crate::execution::edit::Edit;
use crate::execution::flags::Flags;
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec, TOUCHES, WRITES};
use crate::execution::view::View;
use crate::values::collection::Kind;
use crate::values::record::Record;
use crate::values::reply::Reply;
use crate::values::value::Value;

const BOTH: Keys = Keys::range(1, 2, 1);

pub(super) static COMMANDS: &[Spec] = &[
    Spec::write(50, "del", -2, Keys::ALL, del)
        .with(Flags::SHORT.and(Flags::DIVISIBLE))
        .access(WRITES)
        .about("key [key ...]", "Deletes keys."),
    Spec::write(51, "unlink", -2, Keys::ALL, del)
        .with(Flags::DIVISIBLE)
        .fast()
        .since("4.0.0")
        .access(WRITES)
        .about("key [key ...]", "Deletes keys. The same as DEL."),
    Spec::read(52, "exists", -2, Keys::ALL, exists)
        .with(Flags::INSPECTS)
        .with(Flags::DIVISIBLE)
        .fast()
        .access(TOUCHES)
        .about("key [key ...]", "Counts how many of the keys exist."),
    Spec::read(53, "touch", -2, Keys::ALL, exists)
        .with(Flags::DIVISIBLE)
        .fast()
        .since("3.2.1")
        .access(TOUCHES)
        .about("key [key ...]", "Counts how many of the keys exist, and marks them as used."),
    Spec::read(54, "type", 2, Keys::FIRST, type_of)
        .with(Flags::INSPECTS)
        .fast()
        .access(TOUCHES)
        .about("key", "Returns the type of a value."),
    Spec::write(55, "rename", 3, BOTH, |edit, args| {
        rename(edit, args)?;
        Ok(Reply::Ok)
    })
    .grows()
    .access(|_| [Access::BOTH, Access::WRITE])
    .about("key newkey", "Renames a key, and replaces the other key if it exists."),
    Spec::write(56, "renamenx", 3, BOTH, renamenx)
        .grows()
        .fast()
        .access(|_| [Access::BOTH, Access::WRITE])
        .about("key newkey", "Renames a key if the new name does not exist."),
    Spec::write(57, "copy", -3, BOTH, copy)
        .grows()
        .with(Flags::NAMES_TARGET)
        .since("6.2.0")
        .access(|_| [Access::READ, Access::WRITE])
        // Besides the number after `DB`, no option can be a number.
        .names_databases(|args| DatabaseSet::named(args.get(2..).unwrap_or_default()))
        .about("source destination [DB destination-db] [REPLACE]", "Copies a value to another key."),
    Spec::write(58, "move", 3, Keys::FIRST, move_to)
        .grows()
        .with(Flags::NAMES_TARGET)
        .fast()
        .names_databases(|args| DatabaseSet::named(args.get(1..).unwrap_or_default()))
        .about("key db", "Moves a key to another database."),
    Spec::read(59, "keys", 2, Keys::NONE, keys)
        .with(Flags::WHOLE_DATABASE)
        .also(Categories::DANGEROUS)
        .about("pattern", "Returns all keys that match a pattern. Use SCAN for large databases."),
    Spec::read(60, "scan", -2, Keys::NONE, scan).with(Flags::WHOLE_DATABASE).since("2.8.0").about(
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Returns the keys of a database in parts.",
    ),
    Spec::read(61, "randomkey", 1, Keys::NONE, randomkey)
        .with(Flags::WHOLE_DATABASE)
        .about("", "Returns a random key."),
    Spec::read(62, "dbsize", 1, Keys::NONE, dbsize)
        .with(Flags::WHOLE_DATABASE)
        .fast()
        .group("server")
        .also(Categories::KEYSPACE)
        .about("", "Counts the keys."),
    Spec::read(63, "watch", -2, Keys::ALL, watch)
        .with(Flags::INSPECTS)
        .fast()
        .group("transactions")
        .since("2.2.0")
        .access(TOUCHES)
        .with(Flags::WATCHES.and(Flags::NOT_IN_SCRIPTS))
        .about("key [key ...]", "Lets the next transaction fail if one of these keys changes before it."),
];

fn del(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let mut count = 0;
    for key in args {
        count += i64::from(edit.remove(key)?);
    }
    Ok(Reply::Integer(count))
}

fn exists(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let mut count = 0;
    for key in args {
        count += i64::from(view.get(key)?.is_some());
    }
    Ok(Reply::Integer(count))
}

fn type_of(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    Ok(Reply::Status(view.get(args[0])?.map_or("none", type_name)))
}

pub(super) fn type_name(value: Record<'_>) -> &'static str {
    value.kind().map_or("string", Kind::name)
}

/// A value that is being moved or copied to another key or database.
struct Taken<'a> {
    from: &'a [u8],
    value: Value,
    deadline_ms: u64,
}

fn take<'a>(edit: &Edit<'_>, from: &'a [u8]) -> Result<Option<Taken<'a>>, CommandError> {
    Ok(edit.view().get(from)?.map(|old| Taken {
        from,
        value: old.value(),
        deadline_ms: old.meta().deadline_ms,
    }))
}

fn rename(edit: &mut Edit<'_>, args: &Args<'_>) -> Result<(), CommandError> {
    let Taken { from, value, deadline_ms } = take(edit, args[0])?.ok_or(ErrorText::NoSuchKey)?;
    if args[0] != args[1] {
        edit.remove_as(args[0], "rename_from")?;
        edit.event = "rename_to";
        edit.put(args[1], (from, &value), deadline_ms)?;
    }
    Ok(())
}

fn renamenx(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let is_free = edit.view().get(args[1])?.is_none();
    if is_free {
        rename(edit, args)?;
    } else if edit.view().get(args[0])?.is_none() {
        return Err(ErrorText::NoSuchKey.into());
    }
    Ok(Reply::Integer(is_free.into()))
}

fn database(argument: &[u8]) -> Result<u8, CommandError> {
    let number = u8::try_from(integer(argument)?).ok().filter(|number| usize::from(*number) < DATABASES);
    number.ok_or(ErrorText::DatabaseOutOfRange.into())
}

fn copy(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let [source, destination, options @ ..] = args else { return syntax() };
    let (from, mut to, mut replaces) = (edit.database, edit.database, false);
    let mut rest = options;
    while let [option, after @ ..] = rest {
        rest = after;
        if is_word(option, "replace") {
            replaces = true;
        } else if let [number, after @ ..] = after
            && is_word(option, "db")
        {
            to = database(number)?;
            rest = after;
        } else {
            return syntax();
        }
    }
    if from == to && source == destination {
        return Err(ErrorText::SameObject.into());
    }
    edit.check_imported(to)?;
    let Some(value) = take(edit, source)? else { return Ok(Reply::Integer(0)) };
    edit.admit_copy(value.value.record())?;
    edit.admit_to(to, value.value.record())?;
    edit.event = "copy_to";
    place(edit, to, destination, &value, replaces)
}

fn move_to(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (from, to) = (edit.database, database(args[1])?);
    if from == to {
        return Err(ErrorText::SameObject.into());
    }
    edit.check_imported(to)?;
    let Some(value) = take(edit, args[0])? else { return Ok(Reply::Integer(0)) };
    edit.admit_to(to, value.value.record())?;
    if edit.context.is_corrected() {
        edit.database = to;
        let is_free = edit.view().get(args[0])?.is_none();
        edit.database = from;
        if !is_free {
            return Ok(Reply::Integer(0));
        }
        edit.remove_as(args[0], "move_from")?;
        edit.event = "move_to";
        return place(edit, to, args[0], &value, false);
    }
    edit.event = "move_to";
    let placed = place(edit, to, args[0], &value, false)?;
    if placed == Reply::Integer(1) {
        edit.remove_as(args[0], "move_from")?;
    }
    Ok(placed)
}

/// Puts a value into a database, unless the key exists there and `replaces` is false. Replies with 1 if the
/// value was stored, and otherwise with 0.
fn place(edit: &mut Edit<'_>, to: u8, key: &[u8], taken: &Taken<'_>, replaces: bool) -> CommandResult {
    let from = std::mem::replace(&mut edit.database, to);
    let is_free = replaces || edit.view().get(key)?.is_none();
    if is_free {
        edit.put(key, (taken.from, &taken.value), taken.deadline_ms)?;
    }
    edit.database = from;
    Ok(Reply::Integer(is_free.into()))
}

fn dbsize(view: &View<'_>, _: &Args<'_>) -> CommandResult {
    view.data()?;
    Ok(Reply::Integer(i64::try_from(view.state()?.keys_in(view.database)).unwrap_or(i64::MAX)))
}

/// Returns the serial number of the last write command, and the version of each key (0 = missing). The server
/// remembers these numbers for `EXEC`, and answers the client with `OK`.
fn watch(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let state = view.state()?;
    let number = |version: u64| Reply::Integer(i64::try_from(version).unwrap_or(i64::MAX));
    let versions = args.iter().map(|key| state.watch(view.database, key).version);
    Ok(Reply::Array([state.version()].into_iter().chain(versions).map(number).collect()))
}
