//! The `FT.*` commands. The reads among them never run in the log, so their replies and costs are not part of
//! its format.
//!
//! Each command asks for the data before it parses anything, because the check of the arguments
//! ([`Keyspace::check`](crate::databases::keyspace::Keyspace::check)) runs without a budget.

mod aggregations;
mod definitions;
mod info;
mod queries;
mod stored;

use std::sync::Arc;

use quorate_json::JsonError;
use quorate_search::{Definition, SearchError};

use crate::basics::costs::{charge_for, charged};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::{LEVEL_OF_AGGREGATIONS, LEVEL_OF_SEARCH};
use crate::databases::indexes::index::Index;
use crate::databases::keyspace::IndexStatus;
use crate::execution::categories::Categories;
use crate::execution::flags::Flags;
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec};
use crate::execution::view::{Permissions, View};
use crate::values::reply::Reply;

/// A row of the table for a function that takes a [`Request`]. Redis has these commands in its core since
/// version 8.
macro_rules! row {
    ($kind:ident $number:literal $name:literal $arity:literal, $run:expr) => {
        Spec::$kind($number, $name, $arity, Keys::NONE, |data, args| {
            finish($run(data, Request { number: $number, args }))
        })
        .group("search")
        .since("8.0.0")
        .level(LEVEL_OF_SEARCH)
        .with(Flags::USES_INDEXES)
    };
}

const DEFINES: Flags = Flags::AUDITED.and(Flags::NOT_IN_SCRIPTS);

pub(crate) static COMMANDS: &[Spec] = &[
    row!(write 380 "ft.create" -2, definitions::create).grows().with(DEFINES).about(
        "index [ON <HASH | JSON>] [PREFIX count prefix [prefix ...]] [STOPWORDS count [word ...]] SCHEMA field [AS name] <TAG | NUMERIC | TEXT | VECTOR | GEO> [option ...]",
        "Creates an index of hashes or JSON documents.",
    ),
    row!(write 381 "ft.alter" -5, definitions::alter).grows().with(DEFINES).about(
        "index SCHEMA ADD field [AS name] <TAG | NUMERIC | TEXT | VECTOR | GEO> [option ...]",
        "Adds fields to an index, which is then built again.",
    ),
    row!(write 382 "ft.dropindex" -2, definitions::drop_index)
        .with(DEFINES)
        .also(Categories::DANGEROUS)
        .about("index [DD]", "Deletes an index, and with DD also its keys."),
    row!(write 383 "ft.aliasadd" 3, definitions::add_alias).with(DEFINES).about("alias index", "Gives an index a further name."),
    row!(write 384 "ft.aliasupdate" 3, definitions::update_alias)
        .with(DEFINES)
        .about("alias index", "Adds an alias, or moves it from another index."),
    row!(write 385 "ft.aliasdel" 2, definitions::delete_alias).with(DEFINES).about("alias", "Deletes an alias."),
    row!(read 386 "ft.search" -3, queries::search).about(
        "index query [NOCONTENT] [VERBATIM] [WITHSCORES] [WITHSORTKEYS] [FILTER field min max] [RETURN count field [field ...]] [SORTBY field [ASC | DESC]] [LIMIT offset count] [PARAMS count name value [name value ...]] [DIALECT dialect]",
        "Returns the documents that match a query.",
    ),
    row!(read 387 "ft.info" 2, info::info).about("index", "Returns the definition, the size and the progress of an index."),
    row!(read 388 "ft._list" 1, info::list).about("", "Returns the names of the indexes in the current database."),
    row!(read 389 "ft.aggregate" -3, aggregations::aggregate).level(LEVEL_OF_AGGREGATIONS).about(
        "index query [ADDSCORES] [LOAD count field [field ...]] [GROUPBY count property [property ...] [REDUCE function count argument [argument ...] [AS name]]] [APPLY expression AS name] [FILTER expression] [SORTBY count property [ASC | DESC] [MAX count]] [LIMIT offset count] [PARAMS count name value [name value ...]] [DIALECT dialect]",
        "Groups, computes and sorts rows from the documents that match a query.",
    ),
    row!(read 390 "ft.tagvals" 3, aggregations::tag_values)
        .level(LEVEL_OF_AGGREGATIONS)
        .about("index field", "Returns the distinct tags of a field."),
];

/// Clients compare the whole text of this error, so it has no class.
const UNKNOWN_INDEX: &str = "Unknown index name";
/// The costs of comparing a name, and of checking the permission for one byte of a prefix.
const NAME_NS: u64 = 10;
const PREFIX_BYTE_NS: u64 = 300;

/// Why a command has changed nothing.
enum Failure {
    Command(CommandError),
    /// An error with exactly this text.
    Text(String),
}

type SearchResult<T = Reply> = Result<T, Failure>;

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::Command(error)
    }
}

impl From<ErrorText> for Failure {
    fn from(error: ErrorText) -> Self {
        Self::Command(error.into())
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<SearchError> for Failure {
    fn from(error: SearchError) -> Self {
        match error {
            SearchError::OverBudget => ErrorText::TooMuchWork.into(),
            SearchError::Refused(text) => Self::Text(format!("ERR {text}")),
        }
    }
}

impl From<JsonError> for Failure {
    fn from(error: JsonError) -> Self {
        SearchError::from(error).into()
    }
}

fn finish(result: SearchResult) -> CommandResult {
    result.or_else(|failure| match failure {
        Failure::Command(error) => Err(error),
        Failure::Text(text) => Ok(Reply::other_error(text)),
    })
}

/// A command by its number, with its arguments.
#[derive(Clone, Copy)]
struct Request<'a> {
    number: u16,
    args: &'a Args<'a>,
}

impl Request<'_> {
    /// Fails unless the user has this access to every key that the index can have. A command names no keys,
    /// so this cannot be checked when it arrives.
    fn check_access(
        self,
        view: &View<'_>,
        definition: &Definition,
        access: Access,
    ) -> Result<(), CommandError> {
        let Some(permissions) = view.context.permissions() else { return Ok(()) };
        let prefixes: Vec<_> =
            definition.prefixes.iter().map(|it| (&**it, Access { begins: true, ..access })).collect();
        view.context
            .charge_ns(prefixes.iter().map(|(it, _)| (it.len() as u64 + 1) * PREFIX_BYTE_NS).sum())?;
        let spec = super::by_number(self.number).expect("the number comes from the command's row");
        let is_allowed = permissions.allows_keys(spec, self.args, view.database, &prefixes);
        if is_allowed { Ok(()) } else { Err(ErrorText::IndexNotPermitted.into()) }
    }

    /// The place of the index with this name or alias, which the user must be allowed to read.
    fn find(self, view: &View<'_>, indexes: &[Arc<Index>], name: &[u8]) -> SearchResult<Option<usize>> {
        for (place, index) in indexes.iter().enumerate() {
            charged(index.head.names.iter().all(|own| charge_for(NAME_NS, own.len() / 16)))?;
            if index.head.names.iter().any(|own| **own == *name) {
                self.check_access(view, index.definition(), Access::READ)?;
                return Ok(Some(place));
            }
        }
        Ok(None)
    }
}

/// The indexes of the current database, which must lie entirely in this group.
fn indexes_of<'a>(view: &View<'a>) -> SearchResult<&'a [Arc<Index>]> {
    let state = view.state()?;
    if !state.placement().sharding().allows_indexes(view.database) {
        return Err(ErrorText::IndexInSpreadDatabase.into());
    }
    view.context.touched.whole_database(state.placement(), view.database)?;
    Ok(state.database(view.database).all_indexes())
}

/// Like [`indexes_of`], for a read. In the log, the indexes may lack the changes of the running command.
fn indexes_to_read<'a>(view: &View<'a>) -> SearchResult<&'a [Arc<Index>]> {
    if view.context.is_logged() { Err(ErrorText::SearchInLog.into()) } else { indexes_of(view) }
}

/// A map with these names, which is a flat array in RESP2.
fn named(pairs: Vec<(&str, Reply)>) -> Reply {
    Reply::Pairs(pairs.into_iter().flat_map(|(name, value)| [Reply::other_status(name), value]).collect())
}

impl IndexStatus<'_> {
    /// Whether this user can change or hide what the index finds, without the permission to write its keys.
    pub fn is_open_to_reader(&self, user: &dyn Permissions) -> bool {
        let allows = |spec: &Spec, access| {
            let keys = self.prefixes.iter().map(|it| (&**it, Access { begins: true, ..access }));
            user.allows_keys(spec, &[self.name], self.database, &Vec::from_iter(keys))
        };
        let mut defining = COMMANDS.iter().filter(|spec| spec.is_write());
        defining.any(|spec| allows(spec, Access::READ) && !allows(spec, Access::BOTH))
    }
}
