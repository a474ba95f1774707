//! Commands for whole databases.

use super::{integer, is_word, syntax};
use crate::DATABASES;
use crate::categories::Categories;
use crate::database_set::DatabaseSet;
use crate::edit::Edit;
use crate::error::{CommandError, ErrorText};
use crate::flags::Flags;
use crate::reply::Reply;
use crate::spec::{Args, CommandResult, Keys, Spec};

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
    let database = |number: i64| u8::try_from(number).ok().filter(|number| usize::from(*number) < DATABASES);
    let (Some(first), Some(second)) = (database(first), database(second)) else {
        return Err(ErrorText::DatabaseOutOfRange.into());
    };
    [first, second].into_iter().try_for_each(|database| edit.check_imported(database))?;
    if first != second {
        edit.swap(first, second)?;
    }
    Ok(Reply::Ok)
}
