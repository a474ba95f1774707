//! Lists: keys whose values consist of elements in an order that the clients determine.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::ops::Range;

use super::collection_commands::{charge_names, copy, counted_keys, not_negative, places};
use super::{integer, is_word, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::{LEVEL_OF_CHEAPER_WORK, LEVEL_OF_LARGE_COLLECTIONS};
use crate::execution::edit::Edit;
use crate::execution::list_writer::ListWriter;
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec, TOUCHES, WRITES};
use crate::execution::view::{Context, View};
use crate::values::collection::{Collection, Found, Kind};
use crate::values::encoded_list::ListKind;
use crate::values::reply::Reply;

type Read = fn(&View<'_>, &Args<'_>) -> CommandResult;
type Write = fn(&mut Edit<'_>, &Args<'_>) -> CommandResult;

const fn read(number: u16, name: &'static str, arity: i32, run: Read) -> Spec {
    Spec::read(number, name, arity, Keys::FIRST, run).group("list")
}

const fn write(number: u16, name: &'static str, arity: i32, run: Write) -> Spec {
    Spec::write(number, name, arity, Keys::FIRST, run).group("list")
}

/// An end of a list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Left,
    Right,
}

impl End {
    /// The name of the keyspace notification for taking elements from this end.
    fn taken_from(self) -> &'static str {
        if self == Self::Left { "lpop" } else { "rpop" }
    }

    /// The name of the keyspace notification for adding elements to this end.
    fn put_to(self) -> &'static str {
        if self == Self::Left { "lpush" } else { "rpush" }
    }
}

const SOURCE_AND_DESTINATION: Keys = Keys::range(1, 2, 1);

pub(super) static COMMANDS: &[Spec] = &[
    write(200, "lpush", -3, |edit, args| push(edit, args, End::Left))
        .grows()
        .fast()
        .access(WRITES)
        .about("key element [element ...]", "Inserts elements at the beginning, one after the other."),
    write(201, "rpush", -3, |edit, args| push(edit, args, End::Right))
        .grows()
        .fast()
        .access(WRITES)
        .about("key element [element ...]", "Appends elements."),
    write(202, "lpushx", -3, |edit, args| push_if_present(edit, args, End::Left))
        .grows()
        .fast()
        .since("2.2.0")
        .access(WRITES)
        .event("lpush")
        .about("key element [element ...]", "Inserts elements at the beginning if the list exists."),
    write(203, "rpushx", -3, |edit, args| push_if_present(edit, args, End::Right))
        .grows()
        .fast()
        .since("2.2.0")
        .access(WRITES)
        .event("rpush")
        .about("key element [element ...]", "Appends elements if the list exists."),
    write(204, "lpop", -2, |edit, args| pop(edit, args, End::Left))
        .fast()
        .about("key [count]", "Removes the first elements and returns them."),
    write(205, "rpop", -2, |edit, args| pop(edit, args, End::Right))
        .fast()
        .about("key [count]", "Removes the last elements and returns them, the last one first."),
    read(206, "llen", 2, |view, args| view.count(args[0], Kind::List))
        .fast()
        .access(TOUCHES)
        .about("key", "Returns the number of elements."),
    read(207, "lindex", 3, lindex).about("key index", "Returns an element."),
    read(208, "lrange", 4, lrange).about("key start stop", "Returns a part of the elements."),
    read(209, "lpos", -3, lpos).since("6.0.6").about(
        "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
        "Returns where an element is in the list.",
    ),
    write(210, "lset", 4, lset).grows().access(WRITES).about("key index element", "Replaces an element."),
    write(211, "linsert", 5, linsert)
        .grows()
        .since("2.2.0")
        .access(WRITES)
        .about("key BEFORE | AFTER pivot element", "Inserts an element before or after another one."),
    write(212, "lrem", 4, lrem)
        .access(WRITES)
        .about("key count element", "Removes equal elements, and returns how many there were."),
    write(213, "ltrim", 4, ltrim)
        .access(WRITES)
        .about("key start stop", "Removes everything outside of a range."),
    write(214, "lmove", 5, |edit, args| move_element(edit, args, end(args[2])?, end(args[3])?))
        .grows()
        .keys(SOURCE_AND_DESTINATION)
        .since("6.2.0")
        .access(MOVES)
        .about(
            "source destination LEFT | RIGHT LEFT | RIGHT",
            "Moves an element from one end of a list to an end of another one.",
        ),
    write(215, "rpoplpush", 3, |edit, args| move_element(edit, args, End::Right, End::Left))
        .grows()
        .keys(SOURCE_AND_DESTINATION)
        .since("1.2.0")
        .access(MOVES)
        .about("source destination", "Moves the last element of a list to the beginning of another one."),
    write(216, "lmpop", -4, lmpop).keys(Keys::NONE.counted_by(1)).since("7.0.0").about(
        "numkeys key [key ...] LEFT | RIGHT [COUNT count]",
        "Removes elements from the first list that exists, and returns them.",
    ),
];

const MOVES: fn(&Args<'_>) -> [Access; 2] = |_| [Access::BOTH, Access::WRITE];

fn find<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<Found<'a>>, CommandError> {
    view.collection(key, Kind::List)
}

pub(super) fn end(argument: &[u8]) -> Result<End, CommandError> {
    match argument {
        _ if is_word(argument, "left") => Ok(End::Left),
        _ if is_word(argument, "right") => Ok(End::Right),
        _ => syntax(),
    }
}

fn push(edit: &mut Edit<'_>, args: &Args<'_>, end: End) -> CommandResult {
    let opened = edit.open_for(args[0], Kind::List, &args[1..])?;
    let elements = &args[1..];
    let is_rebuilt = is_rebuilt_for(&edit.view(), args[0], elements.len())?;
    if !is_rebuilt {
        edit.context.require_items(elements.len(), elements)?;
    }
    edit.change_opened(
        opened,
        |_, _| None,
        |list| {
            match (is_rebuilt, end) {
                (true, End::Left) => list.rebuild_between(elements, &[]),
                (true, End::Right) => list.rebuild_between(&[], elements),
                (false, End::Left) => elements.iter().for_each(|element| list.insert_element(0, element)),
                (false, End::Right) => elements.iter().for_each(|it| list.insert_element(list.len(), it)),
            }
            Reply::count(list.len())
        },
    )
}

/// Whether this list is rebuilt for a push of `count` elements, because that is much faster than inserting
/// them one by one. **The thresholds are part of the log format.**
fn is_rebuilt_for(view: &View<'_>, key: &[u8], count: usize) -> Result<bool, CommandError> {
    const PUSHED_MIN: usize = 400_000;
    const COPIED_BYTES_MAX: usize = 32 << 20;
    if count < PUSHED_MIN || !view.context.has_level(LEVEL_OF_CHEAPER_WORK) {
        return Ok(false);
    }
    Ok(find(view, key)?.is_none_or(|list| list.len() <= 2 * count && list.bytes() <= COPIED_BYTES_MAX))
}

fn push_if_present(edit: &mut Edit<'_>, args: &Args<'_>, end: End) -> CommandResult {
    match find(&edit.view(), args[0])? {
        Some(_) => push(edit, args, end),
        None => Ok(Reply::Integer(0)),
    }
}

/// Removes up to `count` elements from an end, and returns them in the order of their removal.
pub(super) fn take(
    edit: &mut Edit<'_>,
    key: &[u8],
    end: End,
    count: usize,
) -> Result<Vec<Reply>, CommandError> {
    let view = edit.view();
    let Some(list) = find(&view, key)?.filter(|_| count > 0) else { return Ok(Vec::new()) };
    let (length, count) = (list.len(), count.min(list.len()));
    let (places, kept) = match end {
        End::Left => (0..count, count..length),
        End::Right => (length - count..length, 0..length - count),
    };
    charge_names(edit.context, &list, places.clone())?;
    let is_large = edit.trims_as_large(&list);
    // Popping reads the removed elements anyway, and has just estimated that.
    edit.context.charge(if is_large { 0 } else { list.work_to_keep(&kept) })?;
    edit.event = end.taken_from();
    let (taken, old) = edit.collection(key, Kind::List, |list| {
        let mut taken: Vec<Reply> = list.elements(places.clone()).map(Reply::bytes).collect();
        if end == End::Right {
            taken.reverse();
        }
        (taken, keep(list, kept, is_large))
    })?;
    edit.discard(old)?;
    Ok(taken)
}

/// Removes all elements outside of these places. Returns what [`Edit::discard`] must get.
fn keep(list: &mut Collection, kept: Range<usize>, is_large: bool) -> Option<Collection> {
    if is_large {
        return list.trim_large(kept);
    }
    list.keep(kept);
    None
}

/// The first `count_max` of these places that have this element, or the last ones, beginning with the last.
fn search(
    context: &Context,
    (list, element): (&Collection, &[u8]),
    places: Range<usize>,
    (count_max, is_reversed): (usize, bool),
) -> Result<Vec<usize>, CommandError> {
    if is_searched_lazily(context, list) {
        return Ok(list.places_of_element(element, places, is_reversed).take(count_max).collect());
    }
    charge_names(context, list, places.clone())?;
    let elements = list.elements(places.clone()).zip(places);
    let mut found: Vec<usize> = elements.filter(|(other, _)| *other == element).map(|(_, at)| at).collect();
    if is_reversed {
        found.reverse();
    }
    found.truncate(count_max);
    Ok(found)
}

/// Whether a search is charged only for the elements up to its last match. Otherwise, no command could
/// remove a job from the head of a long queue.
fn is_searched_lazily(context: &Context, list: &Collection) -> bool {
    list.is_large() && context.has_level(LEVEL_OF_LARGE_COLLECTIONS)
}

fn pop(edit: &mut Edit<'_>, args: &Args<'_>, end: End) -> CommandResult {
    let [key, count @ ..] = args else { return syntax() };
    let count = match count {
        [] => None,
        [count] => Some(not_negative(count)?),
        _ => return Err(CommandError::ArgumentCount { command: if end == End::Left { 204 } else { 205 } }),
    };
    let exists = find(&edit.view(), key)?.is_some();
    let mut taken = take(edit, key, end, count.unwrap_or(1))?;
    Ok(match count {
        None => taken.pop().unwrap_or(Reply::Nil),
        Some(_) if exists => Reply::Array(taken),
        Some(_) => Reply::NilArray,
    })
}

/// Converts an index, which counts from the end if it is negative, to an index from the start. `None` if the
/// index is out of range.
fn place(index: i64, length: usize) -> Option<usize> {
    let from_start = if index < 0 { index.checked_add_unsigned(length as u64)? } else { index };
    usize::try_from(from_start).ok().filter(|place| *place < length)
}

fn lindex(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let list = find(view, args[0])?;
    let index = integer(args[1])?;
    let element = list.as_deref().and_then(|list| list.element(place(index, list.len())?));
    element.map_or(Ok(Reply::Nil), |element| copy(view.context, element))
}

fn lrange(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (start, last) = (integer(args[1])?, integer(args[2])?);
    let Some(list) = find(view, args[0])? else { return Ok(Reply::Array(Vec::new())) };
    let places = places(start, last, list.len());
    let bytes = charge_names(view.context, &list, places.clone())?;
    let mut found = ListWriter::new(view.context, ListKind::Array, places.len(), bytes);
    list.elements(places).for_each(|element| found.push(element));
    Ok(found.finish())
}

fn lpos(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (mut rank, mut count, mut length_max) = (1, None, 0);
    for option in args[2..].chunks(2) {
        let [name, number] = option else { return syntax() };
        if is_word(name, "rank") {
            rank = integer(number)?;
            if rank == 0 {
                return Err(ErrorText::RankIsZero.into());
            }
        } else if is_word(name, "count") {
            count = Some(not_negative(number).map_err(|_| ErrorText::CountIsNegative)?);
        } else if is_word(name, "maxlen") {
            length_max = not_negative(number).map_err(|_| ErrorText::MaxLenIsNegative)?;
        } else {
            return syntax();
        }
    }
    let Some(list) = find(view, args[0])? else {
        return Ok(if count.is_some() { Reply::Array(Vec::new()) } else { Reply::Nil });
    };
    let length = list.len();
    let examined = if length_max == 0 { length } else { length_max.min(length) };
    let places = if rank > 0 { 0..examined } else { length - examined..length };
    let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let wanted = match count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => count,
    };
    let found = search(view.context, (&list, args[1]), places, (skipped.saturating_add(wanted), rank < 0))?;
    let mut found = found.into_iter().skip(skipped).map(Reply::count);
    Ok(if count.is_some() { Reply::Array(found.collect()) } else { found.next().unwrap_or(Reply::Nil) })
}

fn lset(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let index = integer(args[1])?;
    edit.admit(args[0], Kind::List, &args[2..])?;
    let length = find(&edit.view(), args[0])?.ok_or(ErrorText::NoSuchKey)?.len();
    let place = place(index, length).ok_or(ErrorText::IndexOutOfRange)?;
    edit.collection(args[0], Kind::List, |list| list.replace_element(place, args[2]))?;
    Ok(Reply::Ok)
}

fn linsert(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let [key, side, pivot, element] = args else { return syntax() };
    let after = match side {
        _ if is_word(side, "before") => 0,
        _ if is_word(side, "after") => 1,
        _ => return syntax(),
    };
    edit.admit(key, Kind::List, &[element])?;
    let view = edit.view();
    let Some(list) = find(&view, key)? else { return Ok(Reply::Integer(0)) };
    let pivot = if is_searched_lazily(view.context, &list) {
        list.places_of_element(pivot, 0..list.len(), false).next()
    } else {
        charge_names(view.context, &list, 0..list.len())?;
        list.elements(0..list.len()).position(|other| other == *pivot)
    };
    let Some(pivot) = pivot else { return Ok(Reply::Integer(-1)) };
    edit.collection(key, Kind::List, |list| {
        list.insert_element(pivot + after, element);
        Reply::count(list.len())
    })
}

fn lrem(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let count = integer(args[1])?;
    let view = edit.view();
    let Some(list) = find(&view, args[0])? else { return Ok(Reply::Integer(0)) };
    let wanted = usize::try_from(count.unsigned_abs()).ok().filter(|count| *count > 0).unwrap_or(usize::MAX);
    let mut places = search(view.context, (&list, args[2]), 0..list.len(), (wanted, count < 0))?;
    places.sort_unstable();
    if !places.is_empty() {
        // The list may have to be rebuilt.
        edit.context.charge(list.len() as u64)?;
        edit.collection(args[0], Kind::List, |list| list.remove_elements(&places))?;
    }
    Ok(Reply::count(places.len()))
}

fn ltrim(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (start, last) = (integer(args[1])?, integer(args[2])?);
    let view = edit.view();
    let Some(list) = find(&view, args[0])? else { return Ok(Reply::Ok) };
    let kept = places(start, last, list.len());
    if kept.is_empty() {
        edit.changes(args[0], "ltrim")?;
        edit.remove(args[0])?;
    } else if kept.len() < list.len() {
        let is_large = edit.trims_as_large(&list);
        match is_large {
            true => edit.admit_trim(&list, &kept)?,
            false => edit.context.charge(list.work_to_keep(&kept))?,
        }
        let old = edit.collection(args[0], Kind::List, |list| keep(list, kept, is_large))?;
        edit.discard(old)?;
    } else {
        edit.changes(args[0], "ltrim")?;
    }
    Ok(Reply::Ok)
}

pub(super) fn move_element(edit: &mut Edit<'_>, args: &Args<'_>, from: End, to: End) -> CommandResult {
    let (source, destination) = (args[0], args[1]);
    let view = edit.view();
    let Some(list) = find(&view, source)? else { return Ok(Reply::Nil) };
    let place = if from == End::Left { 0 } else { list.len() - 1 };
    let element = list.element(place).unwrap_or_default().to_vec();
    edit.admit(destination, Kind::List, &[&element])?;
    let insert = |list: &mut Collection| {
        list.insert_element(if to == End::Left { 0 } else { list.len() }, &element);
    };
    edit.event = from.taken_from();
    if source == destination {
        edit.changes(source, to.put_to())?;
        // Removes and inserts in one change, because a list that became empty in between would lose its
        // deadline.
        edit.collection(source, Kind::List, |list| {
            list.remove_element(place);
            insert(list);
        })?;
    } else {
        edit.collection(source, Kind::List, |list| list.remove_element(place))?;
        edit.event = to.put_to();
        edit.collection(destination, Kind::List, insert)?;
    }
    Ok(Reply::bytes(&element))
}

pub(super) fn lmpop(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (keys, options) = counted_keys(args)?;
    let (from, count) = match options {
        [from] => (end(from)?, 1),
        [from, option, count] if is_word(option, "count") => {
            let count = integer(count).ok().and_then(|count| usize::try_from(count).ok());
            (end(from)?, count.filter(|count| *count > 0).ok_or(ErrorText::CountNotPositive)?)
        }
        _ => return syntax(),
    };
    for key in keys {
        let taken = take(edit, key, from, count)?;
        if !taken.is_empty() {
            return Ok(Reply::Array(vec![Reply::bytes(key), Reply::Array(taken)]));
        }
    }
    Ok(Reply::NilArray)
}
