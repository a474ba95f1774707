//! Sets: keys whose values consist of distinct members.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::collection_commands::{charge_names, common, counted_keys, not_negative, random_places, scan};
use super::{integer, is_word, syntax};
use crate::basics::costs::SORTED_KEY_NS;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_REAL_WORK;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::list_writer::ListWriter;
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec, TOUCHES, WRITES};
use crate::execution::view::{Context, View};
use crate::values::collection::{Collection, Found, Kind};
use crate::values::encoded_list::ListKind;
use crate::values::reply::Reply;

type Read = fn(&View<'_>, &Args<'_>) -> CommandResult;
type Write = fn(&mut Edit<'_>, &Args<'_>) -> CommandResult;

const fn read(number: u16, name: &'static str, arity: i32, keys: Keys, run: Read) -> Spec {
    Spec::read(number, name, arity, keys, run).group("set")
}

const fn write(number: u16, name: &'static str, arity: i32, keys: Keys, run: Write) -> Spec {
    Spec::write(number, name, arity, keys, run).group("set")
}

const SOURCE_AND_DESTINATION: Keys = Keys::range(1, 2, 1);

pub(super) static COMMANDS: &[Spec] = &[
    write(140, "sadd", -3, Keys::FIRST, sadd)
        .grows()
        .fast()
        .access(WRITES)
        .about("key member [member ...]", "Adds members, and returns how many are new."),
    write(141, "srem", -3, Keys::FIRST, srem)
        .fast()
        .access(WRITES)
        .about("key member [member ...]", "Removes members, and returns how many existed."),
    read(142, "scard", 2, Keys::FIRST, |view, args| view.count(args[0], Kind::Set))
        .fast()
        .access(TOUCHES)
        .about("key", "Returns the number of members."),
    read(143, "sismember", 3, Keys::FIRST, |view, args| {
        Ok(Reply::Integer(find(view, args[0])?.is_some_and(|set| set.contains(args[1])).into()))
    })
    .fast()
    .access(TOUCHES)
    .about("key member", "Returns whether a member exists."),
    read(144, "smismember", -3, Keys::FIRST, smismember)
        .fast()
        .since("6.2.0")
        .access(TOUCHES)
        .about("key member [member ...]", "Returns for each of these whether it is a member."),
    read(145, "smembers", 2, Keys::FIRST, |view, args| list(view, args, Combination::Union))
        .about("key", "Returns all members."),
    read(146, "sinter", -2, Keys::ALL, |view, args| list(view, args, Combination::Intersection))
        .about("key [key ...]", "Returns the members that all sets have."),
    read(147, "sunion", -2, Keys::ALL, |view, args| list(view, args, Combination::Union))
        .about("key [key ...]", "Returns the members of all sets."),
    read(148, "sdiff", -2, Keys::ALL, |view, args| list(view, args, Combination::Difference))
        .about("key [key ...]", "Returns the members of the first set that no other set has."),
    write(149, "sinterstore", -3, Keys::ALL, |edit, args| store(edit, args, Combination::Intersection))
        .grows()
        .access(STORES)
        .about("destination key [key ...]", "Stores the members that all sets have."),
    write(150, "sunionstore", -3, Keys::ALL, |edit, args| store(edit, args, Combination::Union))
        .grows()
        .access(STORES)
        .about("destination key [key ...]", "Stores the members of all sets."),
    write(151, "sdiffstore", -3, Keys::ALL, |edit, args| store(edit, args, Combination::Difference))
        .grows()
        .access(STORES)
        .about("destination key [key ...]", "Stores the members of the first set that no other set has."),
    read(152, "sintercard", -3, Keys::NONE.counted_by(1), sintercard).since("7.0.0").about(
        "numkeys key [key ...] [LIMIT limit]",
        "Returns how many members all sets have, or the limit.",
    ),
    write(153, "smove", 4, SOURCE_AND_DESTINATION, smove)
        .grows()
        .fast()
        .access(|_| [Access::BOTH, Access::WRITE])
        .about("source destination member", "Moves a member to another set."),
    write(154, "spop", -2, Keys::FIRST, spop)
        .fast()
        .about("key [count]", "Removes random members and returns them."),
    read(155, "srandmember", -2, Keys::FIRST, srandmember).about("key [count]", "Returns random members."),
    read(156, "sscan", -3, Keys::FIRST, |view, args| {
        scan(view, args, Kind::Set, |items, member, _| items.push(Reply::bytes(member)))
    })
    .since("2.8.0")
    .about(
        "key cursor [MATCH pattern] [COUNT count]",
        "Returns a part of the members, and a cursor for the next one.",
    ),
];

/// The first key is written, all others are read.
pub(super) const STORES: fn(&Args<'_>) -> [Access; 2] = |_| [Access::WRITE, Access::READ];

fn find<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<Found<'a>>, CommandError> {
    view.collection(key, Kind::Set)
}

fn sadd(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let members = &args[1..];
    edit.admit(args[0], Kind::Set, members)?;
    if let Some(set) = find(&edit.view(), args[0])?
        && members.iter().all(|member| set.contains(member))
    {
        return Ok(Reply::Integer(0));
    }
    edit.context.require_items(members.len(), members)?;
    let add = |set: &mut Collection| members.iter().filter(|member| set.set(member, b"")).count();
    Ok(Reply::count(edit.collection(args[0], Kind::Set, add)?))
}

fn srem(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let members = &args[1..];
    edit.context.charge(members.len() as u64 * ITEM_WORK)?;
    let count = remove(edit, args[0], Kind::Set, members)?;
    Ok(Reply::count(count))
}

/// Removes members or fields, and returns how many existed.
pub(super) fn remove(
    edit: &mut Edit<'_>,
    key: &[u8],
    kind: Kind,
    names: &[&[u8]],
) -> Result<usize, CommandError> {
    let view = edit.view();
    let found = view.collection(key, kind)?;
    if !found.is_some_and(|collection| names.iter().any(|name| collection.contains(name))) {
        return Ok(0);
    }
    // A missing member of a sorted set costs less than a change.
    if kind != Kind::SortedSet {
        edit.context.require_items(names.len(), names)?;
    }
    edit.collection(key, kind, |collection| names.iter().filter(|name| collection.remove(name)).count())
}

fn smismember(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let set = find(view, args[0])?;
    view.context.charge(args.len() as u64 * ITEM_WORK)?;
    let is_member = |member: &&[u8]| set.as_ref().is_some_and(|set| set.contains(member));
    Ok(Reply::Array(args[1..].iter().map(|member| Reply::Integer(is_member(member).into())).collect()))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Combination {
    Union,
    Intersection,
    Difference,
}

/// Passes the members of a union, intersection or difference to `then`, in an order that depends only on the
/// sets.
fn combine<R>(
    view: &View<'_>,
    keys: &[&[u8]],
    combination: Combination,
    then: impl FnOnce(&[&[u8]]) -> R,
) -> Result<R, CommandError> {
    let found = keys.iter().map(|key| find(view, key)).collect::<Result<Vec<_>, _>>()?;
    let sets: Vec<Option<&Collection>> = found.iter().map(Option::as_deref).collect();
    members_of(view.context, &sets, combination).map(|members| then(&members))
}

fn members_of<'a>(
    context: &Context,
    sets: &[Option<&'a Collection>],
    combination: Combination,
) -> Result<Vec<&'a [u8]>, CommandError> {
    let members = |set: &'a Collection| {
        charge_names(context, set, 0..set.len())?;
        Ok::<_, CommandError>(set.names(0..set.len()).map(|(member, _)| member))
    };
    if combination == Combination::Union {
        if let [set] = *sets {
            return Ok(set.map(members).transpose()?.map(Vec::from_iter).unwrap_or_default());
        }
        let mut all = Vec::new();
        for set in sets.iter().copied().flatten() {
            context.compute(set.len() as u64 * SORTED_KEY_NS, set.len() as u64 * ITEM_WORK)?;
            all.extend(members(set)?);
        }
        all.sort_unstable();
        all.dedup();
        return Ok(all);
    }
    if combination == Combination::Intersection {
        return common(context, sets, usize::MAX);
    }
    let Some((Some(first), others)) = sets.split_first() else { return Ok(Vec::new()) };
    context.charge(first.len() as u64 * ITEM_WORK * sets.len() as u64)?;
    let is_in = |member: &[u8]| others.iter().flatten().any(|other| other.contains(member));
    Ok(members(first)?.filter(|member| !is_in(member)).collect())
}

fn list(view: &View<'_>, keys: &[&[u8]], combination: Combination) -> CommandResult {
    combine(view, keys, combination, |all| ListWriter::of(view.context, ListKind::Set, all.iter().copied()))
}

fn store(edit: &mut Edit<'_>, args: &Args<'_>, combination: Combination) -> CommandResult {
    // The copies share one buffer, which is much faster than an allocation for each.
    let copy = |all: &[&[u8]]| (all.concat(), Vec::from_iter(all.iter().map(|member| member.len())));
    let (bytes, lengths) = combine(&edit.view(), &args[1..], combination, copy)?;
    let mut rest = &bytes[..];
    let members: Vec<&[u8]> = lengths.into_iter().filter_map(|length| rest.split_off(..length)).collect();
    let is_filled = edit.context.has_level(LEVEL_OF_REAL_WORK);
    edit.replace(args[0], Kind::Set, &members, |set| match is_filled {
        true => set.fill(&members),
        false => members.iter().for_each(|member| {
            set.set(member, b"");
        }),
    })?;
    Ok(Reply::count(members.len()))
}

fn sintercard(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (keys, options) = counted_keys(args)?;
    let limit = match options {
        [] => 0,
        [option, limit] if is_word(option, "limit") => {
            not_negative(limit).map_err(|_| ErrorText::LimitIsNegative)?
        }
        _ => return syntax(),
    };
    let limit = if limit == 0 { usize::MAX } else { limit };
    let count_max = if view.context.is_released() { limit } else { usize::MAX };
    let found = keys.iter().map(|key| find(view, key)).collect::<Result<Vec<_>, _>>()?;
    let sets: Vec<Option<&Collection>> = found.iter().map(Option::as_deref).collect();
    Ok(Reply::count(common(view.context, &sets, count_max)?.len().min(limit)))
}

fn smove(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let [source, destination, member] = args else { return syntax() };
    let is_member = find(&edit.view(), source)?.is_some_and(|set| set.contains(member));
    let is_there = find(&edit.view(), destination)?.is_some_and(|set| set.contains(member));
    if is_member && source != destination {
        edit.admit(destination, Kind::Set, &[member])?;
        edit.event = "srem";
        edit.collection(source, Kind::Set, |set| set.remove(member))?;
        if !is_there {
            edit.event = "sadd";
            edit.collection(destination, Kind::Set, |set| set.set(member, b""))?;
        }
    }
    Ok(Reply::Integer(is_member.into()))
}

fn spop(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let count = match args {
        [_] => None,
        [_, count] => Some(not_negative(count)? as i64),
        _ => return syntax(),
    };
    let view = edit.view();
    let set = find(&view, args[0])?;
    let places = random_places(edit.context, set.as_ref().map_or(0, Found::len), count.unwrap_or(1))?;
    edit.context.charge(places.len() as u64 * ITEM_WORK)?;
    let mut members: Vec<Vec<u8>> = Vec::with_capacity(places.len());
    for place in places {
        let member = set
            .as_deref()
            .and_then(|set| set.names(place..place + 1).next())
            .map_or(&[][..], |(name, _)| name);
        edit.context.charge_bytes(member.len())?;
        members.push(member.to_vec());
    }
    if !members.is_empty() {
        let names: Vec<&[u8]> = members.iter().map(Vec::as_slice).collect();
        remove(edit, args[0], Kind::Set, &names)?;
    }
    let mut members = members.iter().map(|member| Reply::bytes(member));
    Ok(if count.is_some() { Reply::Set(members.collect()) } else { members.next().unwrap_or(Reply::Nil) })
}

fn srandmember(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let count = match args {
        [_] => None,
        [_, count] => Some(integer(count)?),
        _ => return syntax(),
    };
    let set = find(view, args[0])?;
    let places = random_places(view.context, set.as_ref().map_or(0, Found::len), count.unwrap_or(1))?;
    let mut members = Vec::with_capacity(places.len());
    for place in places {
        let member = set
            .as_deref()
            .and_then(|set| set.names(place..place + 1).next())
            .map_or(&[][..], |(name, _)| name);
        view.context.charge_bytes(member.len())?;
        members.push(Reply::bytes(member));
    }
    Ok(if count.is_some() { Reply::Array(members) } else { members.pop().unwrap_or(Reply::Nil) })
}
