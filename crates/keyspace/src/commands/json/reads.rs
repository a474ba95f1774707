//! The commands that read documents. Redis treats a missing key, a missing match and a wrong type in another
//! way for nearly each of them, and clients rely on that.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::collections::BTreeSet;

use quorate_json::{Meter, Node, Path, Spacing, array_of, object_of, parse};

use super::replies::{Format, array, push, string, type_name};
use super::{Failure, JsonResult, NO_KEY, document, key_and_path, meter, whole};
use crate::basics::arguments::is_word;
use crate::basics::costs::{charge_for, charged};
use crate::basics::error::{CommandError, ErrorText};
use crate::commands::integer;
use crate::execution::spec::Args;
use crate::execution::view::View;
use crate::values::collection::Kind;
use crate::values::record::Record;
use crate::values::reply::Reply;
use crate::values::value::Value;

/// The cost of each path of `JSON.GET`, if there are several.
const PATH_NS: u64 = 600;

pub(super) fn get(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    let (mut spacing, mut format, mut paths) = (Spacing::default(), Format::Text, Vec::new());
    let mut words = args[1..].iter().copied();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or(Failure::ArgumentCount);
        match word {
            _ if is_word(word, "indent") => spacing.indent = value()?,
            _ if is_word(word, "newline") => spacing.newline = value()?,
            _ if is_word(word, "space") => spacing.space = value()?,
            _ if is_word(word, "format") && paths.is_empty() => format = Format::named(value()?, "string")?,
            // Old clients send this option, which has no effect.
            _ if is_word(word, "noescape") => {}
            path => paths.push(path),
        }
    }
    let Some(record) = view.of_kind(args[0], Kind::Json)? else { return Ok(Reply::Nil) };
    let paths = if paths.is_empty() { &[&b"."[..]] } else { &paths[..] };
    let is_compact = spacing == Spacing::default();
    if paths == [b"."] && is_compact && format == Format::Text {
        return Ok(shared(record));
    }
    let (document, meter) = (whole(view.context, record)?, meter(view.context));
    if format != Format::Text {
        return array(paths, |path| array(&select(&document, path, meter)?, |node| format.reply(*node)));
    }
    let is_legacy = paths.iter().all(|path| Path::is_legacy_text(path));
    let text_at = |path: &[u8]| {
        let text = text_of(&select(&document, path, meter)?, is_legacy, meter)?;
        text.ok_or_else(|| Failure::no_match(view.context, path, ""))
    };
    let text = if let [path] = paths { text_at(path)? } else { by_path(paths, &text_at, meter)? };
    Ok(Reply::bytes(&if is_compact { text } else { spacing.apply(&text, meter)? }))
}

/// An object with a member for each different path.
fn by_path(
    paths: &Args<'_>,
    text_at: &dyn Fn(&[u8]) -> JsonResult<Vec<u8>>,
    meter: Meter,
) -> JsonResult<Vec<u8>> {
    let (mut seen, mut members) = (BTreeSet::new(), Vec::new());
    for path in paths {
        charged(charge_for(PATH_NS, path.len()))?;
        if seen.insert(path) {
            let text = text_at(path)?;
            members
                .push((std::str::from_utf8(path).map_err(|_| CommandError::from(ErrorText::Syntax))?, text));
        }
    }
    Ok(object_of(&members, meter)?)
}

/// The whole document, without a copy.
fn shared(record: Record<'_>) -> Reply {
    Reply::Value(Value { kind: None, ..record.value() })
}

fn select<'a>(document: &'a [u8], path: &[u8], meter: Meter) -> JsonResult<Vec<Node<'a>>> {
    Ok(Path::parse(path, meter)?.select(document, meter)?)
}

/// The first match for a legacy path, and otherwise an array of all matches.
fn text_of(nodes: &[Node<'_>], is_legacy: bool, meter: Meter) -> JsonResult<Option<Vec<u8>>> {
    if !is_legacy {
        return Ok(Some(array_of(nodes, meter)?));
    }
    Ok(nodes.first().map(|node| node.copy(meter)).transpose()?)
}

pub(super) fn mget(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    let (keys, path) = (&args[..args.len() - 1], args[args.len() - 1]);
    view.state()?;
    let meter = meter(view.context);
    let path = Path::parse(path, meter)?;
    array(keys, |key| {
        let record = view.get(key)?.filter(|record| record.kind() == Some(Kind::Json));
        let Some(record) = record else { return Ok(Reply::Nil) };
        let document = whole(view.context, record)?;
        let text = text_of(&path.select(&document, meter)?, path.is_legacy(), meter)?;
        Ok(text.map_or(Reply::Nil, |text| Reply::bytes(&text)))
    })
}

/// What a legacy path without a match returns.
#[derive(Clone, Copy)]
enum NoMatch {
    Nil,
    Error,
}

/// The reply for the first match of a legacy path, or an array with the replies for all matches of a
/// `JSONPath`. `None` if the key does not exist.
fn query(
    view: &View<'_>,
    [key, path]: [&[u8]; 2],
    no_match: NoMatch,
    reply: &dyn Fn(Node<'_>) -> JsonResult,
) -> JsonResult<Option<Reply>> {
    let Some(document) = document(view, key)? else { return Ok(None) };
    let nodes = select(&document, path, meter(view.context))?;
    match (nodes.first(), no_match) {
        _ if !Path::is_legacy_text(path) => array(&nodes, |node| reply(*node)).map(Some),
        (Some(node), _) => reply(*node).map(Some),
        (None, NoMatch::Nil) => Ok(Some(Reply::Nil)),
        (None, NoMatch::Error) => Err(Failure::no_match(view.context, path, "")),
    }
}

/// Like [`query`], for a command that needs values of one type. A `JSONPath` gets nil for any other value,
/// and needs an existing key. A legacy path fails for any other value, and gets nil for a missing key.
fn typed_query(
    view: &View<'_>,
    [key, path]: [&[u8]; 2],
    (expected, no_match): (&str, NoMatch),
    reply: &dyn Fn(Node<'_>) -> JsonResult,
) -> JsonResult {
    let is_legacy = Path::is_legacy_text(path);
    let checked = |node: Node<'_>| match type_name(node)? {
        found if found == expected => reply(node),
        found if is_legacy => Err(Failure::wrong_type(expected, found)),
        _ => Ok(Reply::Nil),
    };
    query(view, [key, path], no_match, &checked)?
        .or(is_legacy.then_some(Reply::Nil))
        .ok_or_else(|| Failure::err(NO_KEY))
}

fn count(view: &View<'_>, node: Node<'_>) -> JsonResult {
    Ok(Reply::count(node.count(meter(view.context))?))
}

pub(super) fn strlen(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    typed_query(view, key_and_path(args)?, ("string", NoMatch::Error), &|node| {
        Ok(Reply::count(node.string(meter(view.context))?.map_or(0, |string| string.len())))
    })
}

pub(super) fn arrlen(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    typed_query(view, key_and_path(args)?, ("array", NoMatch::Error), &|node| count(view, node))
}

pub(super) fn objlen(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    typed_query(view, key_and_path(args)?, ("object", NoMatch::Nil), &|node| count(view, node))
}

pub(super) fn objkeys(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    typed_query(view, key_and_path(args)?, ("object", NoMatch::Nil), &|node| {
        let (mut names, mut members) = (Vec::new(), node.children(meter(view.context)));
        while let Some((name, _)) = members.next_child()? {
            push(&mut names, string(name)?)?;
        }
        Ok(Reply::Array(names))
    })
}

pub(super) fn arrindex(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    let range = match args[3..] {
        [] => [0, 0],
        [start] => [integer(start)?, 0],
        [start, end] => [integer(start)?, integer(end)?],
        _ => return Err(Failure::ArgumentCount),
    };
    view.of_kind(args[0], Kind::Json)?.ok_or_else(|| Failure::no_match(view.context, args[1], ""))?;
    let meter = meter(view.context);
    let wanted = parse(args[2], meter)?;
    typed_query(view, [args[0], args[1]], ("array", NoMatch::Error), &|node| {
        Ok(node.index_of(Node::root(&wanted.text), range, meter)?.map_or(Reply::Integer(-1), Reply::count))
    })
}

pub(super) fn json_type(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    let name = |node: Node<'_>| Ok(Reply::bytes(type_name(node)?.as_bytes()));
    let reply = query(view, key_and_path(args)?, NoMatch::Nil, &name)?.unwrap_or(Reply::Nil);
    // The copy shares the names, and needs less than their charges have left over.
    Ok(Reply::by_protocol(reply.clone(), Reply::Array(vec![reply])))
}

pub(super) fn resp(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    let reply = query(view, key_and_path(args)?, NoMatch::Error, &|node| Format::Bracketed.reply(node))?;
    Ok(reply.unwrap_or(Reply::Nil))
}

pub(super) fn debug(view: &View<'_>, args: &Args<'_>) -> JsonResult {
    const HELP: [&str; 2] =
        ["MEMORY <key> [path] - returns the size of values in bytes", "HELP - shows this text"];
    if is_word(args[0], "help") {
        return array(&HELP, |line| Ok(Reply::bytes(line.as_bytes())));
    }
    if !is_word(args[0], "memory") {
        return Err(Failure::err("unknown subcommand - try `JSON.DEBUG HELP`"));
    }
    let [key, path] = key_and_path(&args[1..])?;
    let length = |node: Node<'_>| Ok(Reply::count(node.text(meter(view.context))?.len()));
    let reply = query(view, [key, path], NoMatch::Error, &length)?;
    Ok(reply.unwrap_or(if Path::is_legacy_text(path) { Reply::Integer(0) } else { Reply::Array(Vec::new()) }))
}
