//! The commands that change documents. Each computes its new texts and its reply before it stores anything,
//! so that a command that fails has changed nothing.

use std::collections::BTreeMap;

use quorate_json::{
    Arithmetic, Change, JsonError, JsonType, Node, Outcome, Parsed, Path, Rewritten, array_of, parse,
};

use super::replies::{Format, array, type_name};
use super::{Failure, JsonResult, METER, NO_KEY, document, key_and_path, no_match_text};
use crate::collection::Kind;
use crate::commands::{integer, is_word, syntax};
use crate::costs::{charge_for, charged};
use crate::data_budget::charge_bytes;
use crate::edit::Edit;
use crate::reply::Reply;
use crate::spec::Args;
use crate::view::Context;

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
    let (value, bytes_max) = (parse(text, METER)?, bytes_max(context));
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

/// The next text of a document.
enum NewText<'a> {
    /// The value that the client has sent.
    Whole(Parsed<'a>),
    Rewritten(Rewritten),
}

impl NewText<'_> {
    fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Whole(value) => Some(&value.text),
            Self::Rewritten(rewritten) => rewritten.text(),
        }
    }
}

/// Decides what `JSON.SET` or `JSON.MERGE` makes of a document. `None` if nothing changes.
fn put<'a>(
    context: &Context,
    old: Option<&[u8]>,
    [path, text]: [&'a [u8]; 2],
    mode: Mode,
) -> JsonResult<Option<NewText<'a>>> {
    let (path, value) = (Path::parse(path, METER)?, value(context, text)?);
    let old = match old {
        None if mode == Mode::SetExisting => return Ok(None),
        None if path.is_root() => return Ok(Some(NewText::Whole(value))),
        None => return Err(Failure::err("new objects must be created at the root")),
        Some(_) if path.is_root() && mode != Mode::Merge => {
            return Ok((mode != Mode::SetNew).then_some(NewText::Whole(value)));
        }
        Some(old) => old,
    };
    let matches = path.select(old, METER)?;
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
        (_, true, Some(name)) => (Change::AddMember(name, &value), path.select_parents(old, METER)?),
    };
    let new = change.apply(old, &nodes, bytes_max(context), METER)?;
    Ok(new.text().is_some().then_some(NewText::Rewritten(new)))
}

/// Like [`put`], for the stored document of a key.
fn put_in<'a>(edit: &Edit<'_>, args: &Args<'a>, mode: Mode) -> JsonResult<Option<NewText<'a>>> {
    let view = edit.view();
    let old = view.of_kind(args[0], Kind::Json)?;
    // Replacing a whole document does not need its text, which could be long.
    if matches!(args[1], b"$" | b".") && mode != Mode::Merge {
        return put(edit.context, old.map(|_| &[][..]), [args[1], args[2]], mode);
    }
    let old = old.map(|old| edit.context.whole(old)).transpose()?;
    put(edit.context, old.as_deref(), [args[1], args[2]], mode)
}

/// Returns whether there was a text to store.
fn store(edit: &mut Edit<'_>, key: &[u8], text: Option<&[u8]>) -> JsonResult<bool> {
    Ok(text.map(|text| edit.set_bytes(key, Kind::Json, text)).transpose()?.is_some())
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
    Ok(if store(edit, args[0], new.as_ref().and_then(NewText::bytes))? { Reply::Ok } else { Reply::Nil })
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
    let mut texts: BTreeMap<&[u8], NewText<'_>> = BTreeMap::new();
    let mut is_complete = true;
    for triple @ [key, path, text] in triples {
        charged(charge_for(EARLIER_KEY_NS, 2 * key.len()) && charge_bytes(3 * VALUE_BYTES))?;
        let new = match texts.get(key) {
            Some(earlier) => put(edit.context, earlier.bytes(), [path, text], Mode::Set)?,
            None => put_in(edit, triple, Mode::Set)?,
        };
        is_complete &= new.is_some();
        texts.extend(new.map(|new| (*key, new)));
    }
    for [key, ..] in triples {
        store(edit, key, texts.remove(key).as_ref().and_then(NewText::bytes))?;
    }
    Ok(if is_complete { Reply::Ok } else { Reply::Nil })
}

/// Fails if the key does not exist.
fn require_key(edit: &Edit<'_>, key: &[u8]) -> JsonResult<()> {
    edit.view().of_kind(key, Kind::Json)?.map(drop).ok_or_else(|| Failure::err(NO_KEY))
}

/// Applies a change to the matches of a path, without storing the result.
fn rewrite(edit: &Edit<'_>, [key, path]: [&[u8]; 2], change: Change<'_>) -> JsonResult<Rewritten> {
    let old = document(&edit.view(), key)?.ok_or_else(|| Failure::err(NO_KEY))?;
    let nodes = Path::parse(path, METER)?.select(&old, METER)?;
    Ok(change.apply(&old, &nodes, bytes_max(edit.context), METER)?)
}

fn count_done(new: &Rewritten) -> Reply {
    Reply::count(new.outcomes.iter().filter(|outcome| **outcome == Outcome::Done).count())
}

pub(super) fn del(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    let [key, path] = key_and_path(args)?;
    if edit.view().of_kind(key, Kind::Json)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let new = if Path::parse(path, METER)?.is_root() {
        None
    } else {
        Some(rewrite(edit, [key, path], Change::Remove)?)
    };
    match new.as_ref().map(Rewritten::text) {
        // As in Redis 8, removing the last child of the root removes the key.
        None | Some(Some(b"{}" | b"[]")) => drop(edit.remove_as_command(key)?),
        Some(text) => drop(store(edit, key, text)?),
    }
    Ok(new.as_ref().map_or(Reply::Integer(1), count_done))
}

pub(super) fn clear(edit: &mut Edit<'_>, args: &Args<'_>) -> JsonResult {
    let new = rewrite(edit, key_and_path(args)?, Change::Clear)?;
    store(edit, args[0], new.text())?;
    Ok(count_done(&new))
}

/// The outcome with which a legacy path replies: that of the last match of the right type.
fn last_outcome(new: &Rewritten) -> Option<&Outcome> {
    new.outcomes.iter().rfind(|outcome| **outcome != Outcome::WrongType)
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
        reply_of(last_outcome(&new).ok_or_else(no_match)?)?
    } else {
        array(&new.outcomes, reply_of)?
    };
    store(edit, key, new.text())?;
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
    let operand = Node::root(&parse(args[2], METER)?.text).number(METER)?;
    let operand = operand.ok_or_else(|| Failure::err("bad input number"))?;
    let new = rewrite(edit, [args[0], args[1]], Change::Compute(arithmetic, operand))?;
    fn number(outcome: &Outcome) -> Node<'_> {
        Node::root(if let Outcome::Value(text) = outcome { text } else { b"null" })
    }
    let numbers: Vec<Node<'_>> = new.outcomes.iter().map(number).collect();
    let in_resp3 = array(&numbers, |node| Format::Scalars.reply(*node))?;
    let in_resp2 = match last_outcome(&new) {
        _ if !Path::is_legacy_text(args[1]) => Reply::bytes(&array_of(&numbers, METER)?),
        Some(outcome) => as_text(number(outcome))?,
        None => Reply::other_error(no_match_text(edit.context, args[1], " or does not contain a number")),
    };
    store(edit, args[0], new.text())?;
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
