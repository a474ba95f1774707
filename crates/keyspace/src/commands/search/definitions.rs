//! The commands that create, change and delete indexes. Each makes a new list of the database's indexes.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::sync::Arc;

use super::{Failure, Request, SearchResult, UNKNOWN_INDEX, indexes_of};
use crate::basics::arguments::is_word;
use crate::basics::costs::{CHANGED_FAR_KEY_NS, charged, require};
use crate::basics::data_budget::{charge_bytes, is_exceeded};
use crate::basics::error::ErrorText;
use crate::databases::indexes::build::SliceSize;
use crate::databases::indexes::entry::Entry;
use crate::databases::indexes::extraction::Extraction;
use crate::databases::indexes::index::{Index, IndexHead, borrowed};
use crate::databases::indexes::{ALIASES_MAX, Indexes, NAME_BYTES_MAX};
use crate::execution::edit::Edit;
use crate::execution::spec::Access;
use crate::values::record::Record;
use crate::values::reply::Reply;

/// The work of the slice that runs within the command.
const FIRST_SLICE_NS: u64 = 4_000_000;

type List = Vec<Arc<Index>>;

fn list_to_change(edit: &Edit<'_>) -> SearchResult<List> {
    let list = indexes_of(&edit.view())?.to_vec();
    edit.check_imported(edit.database)?;
    Ok(list)
}

fn store(edit: &mut Edit<'_>, list: List) -> SearchResult {
    let indexes =
        Indexes::of(list).map_err(|limit| Failure::Text(format!("ERR {limit}: drop another index first")))?;
    edit.set_indexes(indexes)?;
    Ok(Reply::Ok)
}

fn head_of(edit: &Edit<'_>, names: &[&[u8]], words: &[&[u8]]) -> SearchResult<Arc<IndexHead>> {
    if names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(Failure::Text(format!(
            "ERR the name of an index can have {NAME_BYTES_MAX} bytes: choose a shorter one"
        )));
    }
    if names.len() > 1 + ALIASES_MAX {
        return Err(Failure::Text(format!(
            "ERR an index can have {ALIASES_MAX} aliases: delete one with FT.ALIASDEL"
        )));
    }
    Ok(IndexHead::parse(names, words, edit.view().state()?.bounds_indexes())?)
}

/// A new index after the first slice of its build, which is the only slice in a small database.
fn begin_index(edit: &Edit<'_>, request: Request<'_>, head: Arc<IndexHead>) -> SearchResult<Arc<Index>> {
    let (view, mut index) = (edit.view(), Index::new(head));
    request.check_access(&view, index.definition(), Access::READ)?;
    edit.check_memory_of(edit.database)?;
    if let Some(bytes) = view.state()?.room_to_build(edit.database, &edit.context.limits) {
        let source = view.state()?.source(edit.database);
        let is_unlisted =
            source.database.all_indexes().iter().all(|it| it.head.names[0] != index.head.names[0]);
        let slice = index.plan_slice(source, SliceSize { work_ns: FIRST_SLICE_NS, bytes, is_unlisted });
        index.apply_slice(slice.ok_or(ErrorText::TooMuchWork)?);
    }
    Ok(Arc::new(index))
}

pub(super) fn create(edit: &mut Edit<'_>, request: Request<'_>) -> SearchResult {
    let (mut list, (name, words)) = (list_to_change(edit)?, request.args.split_at(1));
    if request.find(&edit.view(), &list, name[0])?.is_some() {
        return Err("Index already exists".into());
    }
    list.push(begin_index(edit, request, head_of(edit, name, words)?)?);
    store(edit, list)
}

pub(super) fn alter(edit: &mut Edit<'_>, request: Request<'_>) -> SearchResult {
    let (mut list, args) = (list_to_change(edit)?, request.args);
    let place = request.find(&edit.view(), &list, args[0])?.ok_or(UNKNOWN_INDEX)?;
    if !is_word(args[1], "schema") || !is_word(args[2], "add") {
        return Err("ERR SCHEMA ADD must follow the name of the index; Quorate's search does not have SKIPINITIALSCAN".into());
    }
    // With `AS`, a new field with a name such as `weight` cannot be read as an option of the last field.
    let named: &[&[u8]] =
        if args.get(4).is_some_and(|word| is_word(word, "as")) { &[] } else { &[b"AS", args[3]] };
    let old = &list[place].head;
    let words = [&borrowed(&old.definition.words), &args[3..4], named, &args[4..]].concat();
    list[place] = begin_index(edit, request, head_of(edit, &borrowed(&old.names), &words)?)?;
    store(edit, list)
}

pub(super) fn drop_index(edit: &mut Edit<'_>, request: Request<'_>) -> SearchResult {
    let mut list = list_to_change(edit)?;
    // Clients compare this text, which differs from that of the other commands.
    let place = request.find(&edit.view(), &list, request.args[0])?.ok_or("Unknown Index name")?;
    let keys = match request.args[1..] {
        // Older versions of redis-py send an empty argument.
        [] | [b""] => Vec::new(),
        [word] if is_word(word, "dd") => documents_of(edit, request, &list[place])?,
        _ => return Err(ErrorText::Syntax.into()),
    };
    list.remove(place);
    store(edit, list)?;
    keys.iter().try_for_each(|key| edit.remove(key).map(drop))?;
    Ok(Reply::Ok)
}

/// The keys that `DD` deletes. As in Redis, a key with a value of the wrong type stays.
fn documents_of(edit: &Edit<'_>, request: Request<'_>, index: &Index) -> SearchResult<Vec<Box<[u8]>>> {
    let view = edit.view();
    request.check_access(&view, index.definition(), Access::BOTH)?;
    edit.context.note_refusal(ErrorText::TooManyDocuments.into());
    require(index.totals.documents * CHANGED_FAR_KEY_NS)?;
    let source = view.state()?.source(edit.database);
    // Earlier commands of a transaction may have changed keys, which have no entries yet.
    let changed = source.database.indexes.iter().flat_map(|indexes| &indexes.changed).map(|it| &*it.key);
    let ahead = index.keys_ahead(source).map(Record::key);
    let mut keys = Vec::new();
    for key in index.keys().chain(changed).chain(ahead) {
        let record = view.get(key)?.filter(|record| index.includes(*record));
        let entry =
            record.map(|record| Extraction { source, definition: index.definition(), record }.plain_entry());
        if entry.is_some_and(|entry| Entry(&entry).document().is_ok()) {
            charged(charge_bytes(key.len()))?;
            keys.push(key.into());
        }
    }
    charged(!is_exceeded())?;
    Ok(keys)
}

pub(super) fn add_alias(edit: &mut Edit<'_>, request: Request<'_>) -> SearchResult {
    with_alias(edit, request, list_to_change(edit)?)
}

pub(super) fn update_alias(edit: &mut Edit<'_>, request: Request<'_>) -> SearchResult {
    let mut list = list_to_change(edit)?;
    remove_alias(edit, request, &mut list)?;
    with_alias(edit, request, list)
}

pub(super) fn delete_alias(edit: &mut Edit<'_>, request: Request<'_>) -> SearchResult {
    let mut list = list_to_change(edit)?;
    if remove_alias(edit, request, &mut list)? {
        store(edit, list)
    } else {
        Err("ERR Alias does not exist".into())
    }
}

fn with_alias(edit: &mut Edit<'_>, request: Request<'_>, mut list: List) -> SearchResult {
    let place = request.find(&edit.view(), &list, request.args[1])?.ok_or(UNKNOWN_INDEX)?;
    if request.find(&edit.view(), &list, request.args[0])?.is_some() {
        return Err("ERR Alias already exists, or an index has this name".into());
    }
    list[place] =
        renamed(edit, &list[place], &[&borrowed(&list[place].head.names), &request.args[..1]].concat())?;
    store(edit, list)
}

/// Returns whether the first argument was an alias.
fn remove_alias(edit: &Edit<'_>, request: Request<'_>, list: &mut List) -> SearchResult<bool> {
    let alias = request.args[0];
    let place =
        request.find(&edit.view(), list, alias)?.filter(|place| *list[*place].head.names[0] != *alias);
    let Some(place) = place else { return Ok(false) };
    let mut names = borrowed(&list[place].head.names);
    names.retain(|name| *name != alias);
    list[place] = renamed(edit, &list[place], &names)?;
    Ok(true)
}

fn renamed(edit: &Edit<'_>, index: &Index, names: &[&[u8]]) -> SearchResult<Arc<Index>> {
    let mut renamed = index.clone();
    renamed.head = head_of(edit, names, &borrowed(&index.definition().words))?;
    Ok(Arc::new(renamed))
}
