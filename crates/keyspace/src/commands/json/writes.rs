//! The commands that change documents. Each computes its new texts and its reply before it stores anything,
//! so that a command that fails has changed nothing.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::borrow::Cow;
use std::collections::BTreeMap;

use quorate_json::{
    Arithmetic, Change, Gap, JsonError, JsonType, NewText, Node, Outcome, Parsed, Path, Rewritten, array_of,
    parse,
};

use super::replies::{Format, array, type_name};
use super::{Failure, JsonResult, NO_KEY, charge_copy, document, key_and_path, meter, no_match_text, whole};
use crate::basics::arguments::is_word;
use crate::basics::costs::{charge_for, charged};
use crate::basics::data_budget::charge_bytes;
use crate::commands::{integer, syntax};
use crate::execution::edit::Edit;
use crate::execution::spec::Args;
use crate::execution::view::Context;
use crate::values::collection::Kind;
use crate::values::reply::Reply;
use crate::values::value::large::CHUNK_BYTES;

/// The work and the memory for each value of `JSON.MSET`, `JSON.ARRAPPEND` and `JSON.ARRINSERT`.
const VALUE_NS: u64 = 100;
const VALUE_BYTES: usize = 96;
/// The cost of finding a key among the earlier keys of `JSON.MSET`.
const EARLIER_KEY_NS: u64 = 600;
/// Redis can store arrays of floats in these types. Here every float has 64 bits.
const FLOAT_TYPES: [&str; 4] = ["fp16", "bf16", "fp32", "fp64"];

/// A document can be as large as a value that a client sends.
fn bytes_max(context: &Context) -> usize {
    usize::try_from(context.limits.value_bytes_max).unwrap_or(usize::MAX)
}

fn value<'a>(context: &Context, text: &'a [u8]) -> JsonResult<Parsed<'a>> {
    let (value, bytes_max) = (parse(text, meter(context))?, bytes_max(context));
    if value.text.len() > bytes_max { Err(JsonError::TooLarge(bytes_max).into()) } else { Ok(value) }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    /// `NX`.
    SetNew,
    /// `XX`.
    SetExisting,
    Merge,
}

/// The next text of a stored document.
struct Update<'a> {
    /// The stored text, if `new` consists of splices.
    old: Vec<u8>,
    new: NewText<'a>,
}

impl<'a> Update<'a> {
    fn of(old: Cow<'_, [u8]>, new: NewText<'a>) -> Self {
        let old = if matches!(new, NewText::Spliced(_)) { old.into_owned() } else { Vec::new() };
        Self { old, new }
    }

    fn whole(text: Cow<'a, [u8]>) -> Self {
        Self { old: Vec::new(), new: NewText::Whole(text) }
    }
}

/// A new text in one piece.
fn joined<'a>(new: &'a NewText<'_>, old: &[u8]) -> JsonResult<Cow<'a, [u8]>> {
    if let NewText::Spliced(splices) = new {
        charge_copy(splices.bytes())?;
    }
    Ok(new.joined(old))
}

/// Decides what `JSON.SET` or `JSON.MERGE` makes of a document. `None` if nothing changes.
fn put<'a>(
    context: &Context,
    old: Option<&[u8]>,
    [path, text]: [&'a [u8]; 2],
    mode: Mode,
) -> JsonResult<Option<NewText<'a>>> {
    let meter = meter(context);
    let (path, value) = (Path::parse(path, meter)?, value(context, text)?);
    let old = match old {
        None if mode == Mode::SetExisting => return Ok(None),
        None if path.is_root() => return Ok(Some(NewText::Whole(value.text))),
        None => return Err(Failure::err("new objects must be created at the root")),
        Some(_) if path.is_root() && mode != Mode::Merge => {
            return Ok((mode != Mode::SetNew).then_some(NewText::Whole(value.text)));
        }
        Some(old) => old,
    };
    let (matches, gap) = path.select_or_gap(old, meter)?;
    let (change, nodes) = match (mode, matches.is_empty(), path.last_name()) {
        (Mode::Merge, false, _) => (Change::Merge(&value), matches),
        (Mode::Set | Mode::SetExisting, false, _) => (Change::Set(&value), matches),
        (Mode::SetExisting, true, _) => return Ok(None),
        _ if !path.is_static() => {
            return Err(Failure::err(
                "wrong static path: only a path of single names and indexes can add a member",
            ));
        }
        (Mode::SetNew, false, _) => return Ok(None),
        (_, true, None) => return Err(Failure::err("array index out of range")),
        (_, true, Some(name)) => match gap {
            Some(Gap { object, end }) => (Change::AddMember(name, &value, Some(end)), vec![object]),
            None => (Change::AddMember(name, &value, None), path.select_parents(old, meter)?),
        },
    };
    Ok(change.apply(old, &nodes, bytes_max(context), meter)?.text)
}

/// Like [`put`], for the stored document of a key.
fn put_in<'a>(edit: &Edit<'_>, args: &Args<'a>, mode: Mode) -> JsonResult<Option<Update<'a>>> {
    let view = edit.view();
    // Replacing a whole document does not need its text, which could be long.
    let is_replaced = matches!(args[1], b"$" | b".") && mode != Mode::Merge;
    let text_of = |old| if is_replaced { Ok(Cow::default()) } else { whole(edit.context, old) };
    let old = view.of_kind(args[0], Kind::Json)?.map(text_of).transpose()?;
    let new = put(edit.context, old.as_deref(), [args[1], args[2]], mode)?;
    Ok(new.map(|new| Update::of(old.unwrap_or_default(), new)))
}

/// Returns whether there was a text to store.
fn store(edit: &mut Edit<'_>, key: &[u8], update: Option<Update<'_>>) -> JsonResult<bool> {
    let Some(Update { old, new }) = update else { return Ok(false) };
    match &new {
        NewText::Spliced(splices) if old.len().min(splices.bytes()) > CHUNK_BYTES => {
            edit.splice(key, &old, splices)?;
        }
        NewText::Spliced(_) | NewText::Whole(_) => edit.set_bytes(key, Kind::Json, &joined(&new, &old)?)?,
    }
    Ok(true)
}

fn put_and_store(edit: &mut Edit<'_>, args: &Args<'_>, mut mode: Mode) -> JsonResult {
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        let mut value_is =
            |words: &[&str]| options.next().is_some_and(|it| words.iter().any(|word| is_word(it, word)));
        match option {
            _ if mode == Mode::Set && is_word(option, "nx") => mode = Mode::SetNew,
            _ if mode == Mode::Set && is_word(option, "xx") => mode = Mode::SetExisting,
            _ if is_word(option, "format") && value_is(&["string", "json"]) => {}
            _ if is_word(option, "fpha") && value_is(&FLOAT_TYPES) => {}
            _ => return Ok(syntax()?),
        }
    }
    let new = put_in(edit, args, mode)?;
    Ok(if store(edit, args[0], new)? { Reply::Ok } else { Reply::Nil })
}

pub(super) fn set(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    put_and_store(edit, args, Mode::Set)
}

pub(super) fn merge(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    put_and_store(edit, args, Mode::Merge)
}

/// Each value is set in the result of the earlier values. A key that is named twice is stored once. As with
/// `JSON.SET`, the reply is nil if a path has set nothing. The other values are set nevertheless.
pub(super) fn mset(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    let (triples, []) = args.as_chunks::<3>() else { return Err(Failure::ArgumentCount) };
    let mut texts: BTreeMap<&[u8], Update<'_>> = BTreeMap::new();
    let mut is_complete = true;
    for triple @ [key, path, text] in triples {
        charged(charge_for(EARLIER_KEY_NS, 2 * key.len()) && charge_bytes(3 * VALUE_BYTES))?;
        let update = match texts.get(key) {
            Some(Update { old, new }) => {
                let earlier = joined(new, old)?;
                // Splices of an earlier result cannot be applied to the stored text.
                match put(edit.context, Some(&earlier), [path, text], Mode::Set)? {
                    Some(NewText::Whole(text)) => Some(Update::whole(text)),
                    Some(new) => Some(Update::whole(joined(&new, &earlier)?.into_owned().into())),
                    None => None,
                }
            }
            None => {
                let update = put_in(edit, triple, Mode::Set)?;
                // The stored texts of all keys are in memory at once. Only the first copy is free.
                let held = update.as_ref().filter(|_| !texts.is_empty()).map_or(0, |it| it.old.len());
                charged(held == 0 || charge_bytes(held))?;
                update
            }
        };
        is_complete &= update.is_some();
        texts.extend(update.map(|update| (*key, update)));
    }
    for [key, ..] in triples {
        store(edit, key, texts.remove(key))?;
    }
    Ok(if is_complete { Reply::Ok } else { Reply::Nil })
}

/// Fails if the key does not exist.
fn require_key(edit: &Edit<'_>, key: &[u8]) -> JsonResult<()> {
    edit.view().of_kind(key, Kind::Json)?.map(drop).ok_or_else(|| Failure::err(NO_KEY))
}

/// The result of a change that is not stored yet.
struct Changed {
    outcomes: Vec<Outcome>,
    /// For a legacy path: the index of the outcome with which it replies.
    last: Option<usize>,
    update: Option<Update<'static>>,
}

impl Changed {
    fn count_done(&self) -> Reply {
        Reply::count(self.outcomes.iter().filter(|outcome| **outcome == Outcome::Done).count())
    }

    fn last_outcome(&self) -> Option<&Outcome> {
        self.outcomes.get(self.last?)
    }
}

/// Applies a change to the matches of a path, without storing the result.
fn rewrite(edit: &Edit<'_>, [key, path]: [&[u8]; 2], change: Change<'_>) -> JsonResult<Changed> {
    let old = document(&edit.view(), key)?.ok_or_else(|| Failure::err(NO_KEY))?;
    let meter = meter(edit.context);
    let path = Path::parse(path, meter)?;
    let nodes = path.select(&old, meter)?;
    let Rewritten { outcomes, text } = change.apply(&old, &nodes, bytes_max(edit.context), meter)?;
    let last = if path.is_legacy() { change.last_changed(&old, &nodes, &outcomes, meter)? } else { None };
    Ok(Changed { outcomes, last, update: text.map(|new| Update::of(old, new)) })
}

pub(super) fn del(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    let [key, path] = key_and_path(args)?;
    if edit.view().of_kind(key, Kind::Json)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    if Path::parse(path, meter(edit.context))?.is_root() {
        edit.remove_as_command(key)?;
        return Ok(Reply::Integer(1));
    }
    let new = rewrite(edit, [key, path], Change::Remove)?;
    let reply = new.count_done();
    // As in Redis 8, removing the last child of the root removes the key. Only two brackets would be left.
    if new.update.as_ref().is_some_and(|update| update.new.bytes() == 2) {
        edit.remove_as_command(key)?;
    } else {
        store(edit, key, new.update)?;
    }
    Ok(reply)
}

pub(super) fn clear(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    let new = rewrite(edit, key_and_path(args)?, Change::Clear)?;
    let reply = new.count_done();
    store(edit, args[0], new.update)?;
    Ok(reply)
}

/// Runs a change of values of one type. `noun` names the type, and `reply` converts a new or popped value.
fn change_each(
    edit: &mut Edit<'_>,
    [key, path]: [&[u8]; 2],
    (change, noun): (Change<'_>, &str),
    reply: &dyn Fn(Node<'_>) -> JsonResult,
) -> JsonResult {
    let new = rewrite(edit, [key, path], change)?;
    let reply_of = |outcome: &Outcome| match outcome {
        Outcome::WrongType | Outcome::Unchanged | Outcome::Done => Ok(Reply::Nil),
        Outcome::Length(length) => Ok(Reply::count(*length)),
        Outcome::Value(text) => reply(Node::root(text)),
    };
    let reply = if Path::is_legacy_text(path) {
        let no_match = || Failure::no_match(edit.context, path, &format!(" or not {noun}"));
        reply_of(new.last_outcome().ok_or_else(no_match)?)?
    } else {
        array(&new.outcomes, reply_of)?
    };
    store(edit, key, new.update)?;
    Ok(reply)
}

fn as_text(node: Node<'_>) -> JsonResult {
    Format::Text.reply(node)
}

pub(super) fn toggle(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    let as_integer = |node: Node<'_>| Ok(Reply::Integer(node.is_true().into()));
    let reply: &dyn Fn(Node<'_>) -> JsonResult =
        if Path::is_legacy_text(args[1]) { &as_text } else { &as_integer };
    change_each(edit, [args[0], args[1]], (Change::Toggle, "a bool"), reply)
}

/// The reply is JSON in RESP2. In RESP3, it is an array of numbers, even for a legacy path.
pub(super) fn compute(edit: &mut Edit<'_>, args: &Args<'_>, arithmetic: Arithmetic) -> JsonResult {
    require_key(edit, args[0])?;
    let meter = meter(edit.context);
    let operand = Node::root(&parse(args[2], meter)?.text).number(meter)?;
    let operand = operand.ok_or_else(|| Failure::err("bad input number"))?;
    let new = rewrite(edit, [args[0], args[1]], Change::Compute(arithmetic, operand))?;
    fn number(outcome: &Outcome) -> Node<'_> {
        Node::root(if let Outcome::Value(text) = outcome { text } else { b"null" })
    }
    let numbers: Vec<Node<'_>> = new.outcomes.iter().map(number).collect();
    let in_resp3 = array(&numbers, |node| Format::Scalars.reply(*node))?;
    let in_resp2 = match new.last_outcome() {
        _ if !Path::is_legacy_text(args[1]) => Reply::bytes(&array_of(&numbers, meter)?),
        Some(outcome) => as_text(number(outcome))?,
        None => Reply::other_error(no_match_text(edit.context, args[1], " or does not contain a number")),
    };
    store(edit, args[0], new.update)?;
    Ok(Reply::by_protocol(in_resp2, in_resp3))
}

pub(super) fn strappend(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    let [key, path] = key_and_path(&args[..args.len() - 1])?;
    require_key(edit, key)?;
    let value = value(edit.context, args[args.len() - 1])?;
    let node = Node::root(&value.text);
    if node.json_type() != JsonType::String {
        return Err(Failure::wrong_type("string", type_name(node)?));
    }
    change_each(edit, [key, path], (Change::AppendString(&value.text), "a string"), &as_text)
}

fn insert(edit: &mut Edit<'_>, [key, path]: [&[u8]; 2], index: Option<i64>, texts: &Args<'_>) -> JsonResult {
    require_key(edit, key)?;
    charged(charge_for(texts.len() as u64 * VALUE_NS, 0) && charge_bytes(texts.len() * VALUE_BYTES))?;
    let values = texts.iter().map(|text| value(edit.context, text)).collect::<JsonResult<Vec<_>>>()?;
    change_each(edit, [key, path], (Change::Insert(index, &values), "an array"), &as_text)
}

pub(super) fn arrappend(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    insert(edit, [args[0], args[1]], None, &args[2..])
}

pub(super) fn arrinsert(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    insert(edit, [args[0], args[1]], Some(integer(args[2])?), &args[3..])
}

pub(super) fn arrpop(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    let (format, rest) = match &args[1..] {
        [word, name, rest @ ..] if is_word(word, "format") => (Format::named(name, "strings")?, rest),
        rest => (Format::Text, rest),
    };
    let (path, index) = match *rest {
        [] => (&b"."[..], -1),
        [path] => (path, -1),
        [path, index] => (path, integer(index)?),
        _ => return Err(Failure::ArgumentCount),
    };
    if format != Format::Text && Path::is_legacy_text(path) {
        return Err(Failure::err("Legacy paths are supported only with FORMAT STRINGS"));
    }
    change_each(edit, [args[0], path], (Change::Pop(index), "an array"), &|node| format.reply(node))
}

pub(super) fn arrtrim(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    let change = Change::Trim(integer(args[2])?, integer(args[3])?);
    change_each(edit, [args[0], args[1]], (change, "an array"), &as_text)
}
