//! Commands for whole databases.

use super::{integer, is_word, memory_size, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::DATABASES;
use crate::cluster::levels::{LEVEL_OF_DATABASE_LIMITS, LEVEL_OF_SETTINGS_VERSIONS};
use crate::databases::database_set::DatabaseSet;
use crate::databases::keyspace::DatabaseLimits;
use crate::execution::categories::Categories;
use crate::execution::edit::Edit;
use crate::execution::flags::Flags;
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::values::reply::Reply;

const FLUSH: Categories = Categories::KEYSPACE.and(Categories::DANGEROUS);

pub(super) static COMMANDS: &[Spec] = &[
    Spec::write(70, "flushdb", -1, Keys::NONE, |edit, args| {
        let database = edit.database;
        flush(edit, args, database..=database)
    })
    .group("server")
    .with(Flags::AUDITED.and(Flags::WHOLE_DATABASE))
    .also(FLUSH)
    .about("[ASYNC | SYNC]", "Deletes all keys of the current database."),
    Spec::write(71, "flushall", -1, Keys::NONE, |edit, args| flush(edit, args, 0..=DATABASES as u8 - 1))
        .group("server")
        .with(Flags::AUDITED.and(Flags::ALL_DATABASES))
        .also(FLUSH)
        .about("[ASYNC | SYNC]", "Deletes all keys of all databases."),
    Spec::write(72, "swapdb", 3, Keys::NONE, swapdb)
        .fast()
        .group("server")
        .since("4.0.0")
        .with(Flags::AUDITED)
        .names_databases(DatabaseSet::named)
        .also(FLUSH)
        .about("index1 index2", "Exchanges two databases."),
    Spec::write(371, "database|setlimits", -3, Keys::NONE, set_limits)
        .group("server")
        .since("quorate 0.4.0")
        .level(LEVEL_OF_DATABASE_LIMITS)
        .with(Flags::ADMIN.and(Flags::AUDITED).and(Flags::NOT_IN_SCRIPTS))
        .names_databases(|args| DatabaseSet::named(args.get(..1).unwrap_or_default()))
        .about(
            "index [MAXMEMORY bytes] [POLICY policy] [IFVERSION version]",
            "Sets the memory limit and the eviction policy of a database. `MAXMEMORY 0` and `POLICY default` remove them.",
        ),
];

/// `SYNC` and `ASYNC` act alike: the keys are gone at once, and another thread frees their memory.
fn flush(edit: &mut Edit<'_>, args: &Args<'_>, databases: std::ops::RangeInclusive<u8>) -> CommandResult {
    match args {
        [] => {}
        [mode] if is_word(mode, "async") || is_word(mode, "sync") => {}
        _ => return syntax(),
    }
    databases.clone().try_for_each(|database| edit.check_imported(database))?;
    if databases.start() == databases.end() {
        // Fails if the database belongs to another group of a sharded cluster. Otherwise the flush would seem
        // to have emptied the database.
        edit.view().data()?;
    }
    for database in databases {
        edit.empty(database)?;
    }
    Ok(Reply::Ok)
}

fn swapdb(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let number = |argument, error: ErrorText| integer(argument).map_err(|_| CommandError::from(error));
    let first = number(args[0], ErrorText::InvalidDatabase)?;
    let second = number(args[1], ErrorText::InvalidSecondDatabase)?;
    let (Some(first), Some(second)) = (database(first), database(second)) else {
        return Err(ErrorText::DatabaseOutOfRange.into());
    };
    [first, second].into_iter().try_for_each(|database| edit.check_imported(database))?;
    if first != second {
        edit.swap(first, second)?;
    }
    Ok(Reply::Ok)
}

fn database(number: i64) -> Option<u8> {
    u8::try_from(number).ok().filter(|number| usize::from(*number) < DATABASES)
}

fn set_limits(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let number = database(integer(args[0])?).ok_or(ErrorText::DatabaseOutOfRange)?;
    let (mut bytes_max, mut policy, mut version) = (None, None, None);
    for option in args[1..].chunks(2) {
        match option {
            [name, size] if is_word(name, "maxmemory") => {
                bytes_max = Some(memory_size(size).ok_or(ErrorText::InvalidMemory)?);
            }
            [name, word] if is_word(name, "policy") && is_word(word, "default") => policy = Some(None),
            [name, word] if is_word(name, "policy") => {
                let named = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok());
                policy = Some(Some(named.ok_or(ErrorText::InvalidPolicy)?));
            }
            [name, word]
                if is_word(name, "ifversion") && edit.context.level() >= LEVEL_OF_SETTINGS_VERSIONS =>
            {
                version = Some(integer(word)?.cast_unsigned());
            }
            _ => return syntax(),
        }
    }
    let table = edit.view().state()?.limit_table();
    if version.is_some_and(|version| !table.has_version(version)) {
        return Err(CommandError::OtherVersion { version: table.version });
    }
    let old = table.of(number);
    let new = DatabaseLimits {
        bytes_max: bytes_max.unwrap_or(old.bytes_max),
        policy: policy.unwrap_or(old.policy),
    };
    edit.set_limits(number, new)?;
    Ok(Reply::Ok)
}
