//! The figures of the search indexes.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use quorate_basis::index_figures::{IndexFigures, IndexReport};
use quorate_keyspace::DatabaseSet;
use quorate_keyspace::keyspace::IndexStatus;
use quorate_replica::replica::Replica;

use crate::server::Server;

/// The most indexes, and the most notes about users, in the report of one group.
const LISTED_MAX: usize = 50;
const NOTES_MAX: usize = 5;
/// The most characters of a name in a report.
const NAME_CHARACTERS_MAX: usize = 100;
/// The search for users ends after this time, because it blocks all clients.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(20);

/// A name that cannot control a terminal, or end a quotation in a message.
pub(crate) fn printable(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name);
    let mut characters = name.escape_debug();
    let shown = String::from_iter(characters.by_ref().take(NAME_CHARACTERS_MAX)).replace('`', "\\x60");
    if characters.next().is_some() { shown + "..." } else { shown }
}

/// Passes the indexes of this server's group to `read`.
pub(crate) fn with_indexes<R>(server: &Server, read: impl FnOnce(Vec<IndexStatus<'_>>) -> R) -> R {
    let replica = server.replica.get();
    // Until its takeover, a child has only a copy of the indexes that its parent reports.
    let machine = replica.as_ref().and_then(Replica::machine).filter(|it| it.following().is_none());
    let of_database = |number| machine.into_iter().flat_map(move |it| it.keyspace().index_statuses(number));
    read(DatabaseSet::ALL.numbers().flat_map(of_database).collect())
}

/// A report without notes. If there are many indexes, it has those that need attention, and then the largest.
pub(crate) fn report(server: &Server) -> IndexReport {
    with_indexes(server, |mut all| {
        let unlisted = all.len().saturating_sub(LISTED_MAX) as u64;
        all.sort_by_key(|it| (it.built_percent, Reverse((it.failures, it.oversized, it.bytes))));
        all.truncate(LISTED_MAX);
        all.sort_by_key(|it| (it.database, it.name));
        let figures = all.iter().map(|it| IndexFigures {
            database: it.database,
            name: printable(it.name),
            built_percent: it.built_percent,
            documents: it.documents,
            oversized_documents: it.oversized,
            indexing_failures: it.failures,
            memory_bytes: it.bytes,
        });
        IndexReport { indexes: figures.collect(), unlisted, notes: Vec::new() }
    })
}

/// The sentences for [`IndexReport::notes`].
pub(crate) fn notes_on_readers(server: &Server) -> Vec<String> {
    let end = Instant::now() + SEARCH_TIME_MAX;
    let users = server.users.current();
    with_indexes(server, |all| {
        let notes = users.iter().filter(|(_, user)| user.is_on() && !user.may_do_everything());
        let notes = notes.filter_map(|(name, user)| {
            let index = all.iter().take_while(|_| Instant::now() < end).find(|it| it.is_open_to_reader(user))?;
            Some(format!(
                "The user \"{}\" may only read the keys of the index \"{}\" in database {}, but can change that index. \
                 To forbid this, add the rules `-ft.create -ft.alter -ft.dropindex -ft.aliasadd -ft.aliasupdate -ft.aliasdel`.",
                printable(name),
                printable(index.name),
                index.database
            ))
        });
        notes.take(NOTES_MAX).collect()
    })
}
