//! `XINFO`, which describes streams, their groups and their consumers.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::consumer_groups::{idle, no_group_of_key};
use super::streams::{entries, find, id_reply, read};
use super::{integer, is_word, syntax};
use crate::basics::costs::ITEM_NS;
use crate::basics::data_budget::charge_ns;
use crate::basics::error::ErrorText;
use crate::execution::edit::ITEM_WORK;
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::execution::view::View;
use crate::values::collection::{Collection, Consumer, Group, Id};
use crate::values::reply::Reply;

pub(super) static COMMANDS: &[Spec] = &[
    read(264, "xinfo|stream", -3, info_stream)
        .keys(Keys::range(2, 2, 1))
        .about("key [FULL [COUNT count]]", "Returns facts about a stream."),
    read(265, "xinfo|groups", 3, info_groups)
        .keys(Keys::range(2, 2, 1))
        .about("key", "Returns the groups of a stream."),
    read(266, "xinfo|consumers", 4, info_consumers)
        .keys(Keys::range(2, 2, 1))
        .about("key group", "Returns the consumers of a group."),
];

fn facts<const N: usize>(facts: [(&str, Reply); N]) -> Vec<Reply> {
    charge_ns(N as u64 * ITEM_NS);
    facts.into_iter().flat_map(|(name, value)| [Reply::bytes(name.as_bytes()), value]).collect()
}

fn known(number: Option<u64>) -> Reply {
    number.map_or(Reply::Nil, |number| Reply::count(number as usize))
}

fn info_stream(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let full = match &args[1..] {
        [] => None,
        [option] if is_word(option, "full") => Some(10),
        [option, word, number] if is_word(option, "full") && is_word(word, "count") => {
            let count = integer(number)?;
            Some(if count == 0 { usize::MAX } else { usize::try_from(count).unwrap_or(10) })
        }
        _ => return syntax(),
    };
    let stream = find(view, args[0])?.ok_or(ErrorText::NoSuchKey)?;
    let (length, state) = (stream.len(), stream.state());
    let mut reply = facts([
        ("length", Reply::count(length)),
        // Redis stores a stream in a radix tree. These two figures imitate a tree with 100 entries for each
        // node.
        ("radix-tree-keys", Reply::count(length.div_ceil(100))),
        ("radix-tree-nodes", Reply::count(length.div_ceil(100) + 1)),
        ("last-generated-id", id_reply(state.last)),
        ("max-deleted-entry-id", id_reply(state.deleted)),
        ("entries-added", Reply::count(state.added as usize)),
        ("recorded-first-entry-id", id_reply(stream.id_at(0).unwrap_or_default())),
    ]);
    if let Some(producers) = stream.producers() {
        reply.extend(facts([
            ("idmp-duration", known(Some(producers.seconds))),
            ("idmp-maxsize", known(Some(producers.ids_max))),
            ("pids-tracked", known(Some(producers.tracked))),
            ("iids-tracked", Reply::count(stream.remembered())),
            ("iids-added", known(Some(producers.added))),
            ("iids-duplicates", known(Some(producers.duplicates))),
        ]));
    }
    let Some(count) = full else {
        let entry = |place: Option<usize>| match place.filter(|place| *place < length) {
            Some(place) => entries(view.context, stream, place..place + 1)
                .map(|mut found| found.pop().unwrap_or(Reply::Nil)),
            None => Ok(Reply::Nil),
        };
        reply.extend(facts([
            ("groups", Reply::count(stream.groups().len())),
            ("first-entry", entry(Some(0))?),
            ("last-entry", entry(length.checked_sub(1))?),
        ]));
        return Ok(Reply::Pairs(reply));
    };
    let groups = stream.groups().map(|(name, group)| full_group(view, stream, (name, &group), count));
    reply.extend(facts([
        ("entries", Reply::Array(entries(view.context, stream, 0..count.min(length))?)),
        ("groups", Reply::Array(groups.collect::<Result<_, _>>()?)),
    ]));
    Ok(Reply::Pairs(reply))
}

fn full_group(
    view: &View<'_>,
    stream: &Collection,
    (name, group): (&[u8], &Group),
    count: usize,
) -> CommandResult {
    let time = |ms: u64| Reply::count(ms as usize);
    let consumers: Vec<(&[u8], Consumer)> = stream.consumers(group).collect();
    let mut lists = Vec::new();
    let mut all = Vec::new();
    for (id, pending) in stream.pending(group, Id::default()).take(count) {
        view.context.charge(ITEM_WORK)?;
        let owner = stream.owner(group, &pending).map_or(&b""[..], |(name, _)| name);
        let times = Reply::count(pending.times as usize);
        all.push(Reply::Array(vec![id_reply(id), Reply::bytes(owner), time(pending.delivered_ms), times]));
    }
    for (name, consumer) in &consumers {
        let mut own = Vec::new();
        let wanted = count.min(consumer.pending as usize);
        for (id, pending) in stream.pending(group, Id::default()) {
            if own.len() >= wanted {
                break;
            }
            view.context.charge(1)?;
            if consumer.has(&pending) {
                let times = Reply::count(pending.times as usize);
                own.push(Reply::Array(vec![id_reply(id), time(pending.delivered_ms), times]));
            }
        }
        lists.push(Reply::Pairs(facts([
            ("name", Reply::bytes(name)),
            ("seen-time", time(consumer.seen_ms)),
            ("active-time", consumer.active_ms.map_or(Reply::Integer(-1), time)),
            ("pel-count", time(consumer.pending)),
            ("pending", Reply::Array(own)),
        ])));
    }
    Ok(Reply::Pairs(facts([
        ("name", Reply::bytes(name)),
        ("last-delivered-id", id_reply(group.last)),
        ("entries-read", known(group.read)),
        ("lag", stream.lag(group, view.context.is_corrected()).map_or(Reply::Nil, Reply::Integer)),
        ("pel-count", time(group.pending)),
        ("pending", Reply::Array(all)),
        ("consumers", Reply::Array(lists)),
    ])))
}

fn info_groups(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let stream = find(view, args[0])?.ok_or(ErrorText::NoSuchKey)?;
    view.context.charge(stream.groups().len() as u64 * ITEM_WORK)?;
    let groups = stream.groups().map(|(name, group)| {
        Reply::Pairs(facts([
            ("name", Reply::bytes(name)),
            ("consumers", Reply::count(stream.count_consumers(&group))),
            ("pending", Reply::count(group.pending as usize)),
            ("last-delivered-id", id_reply(group.last)),
            ("entries-read", known(group.read)),
            ("lag", stream.lag(&group, view.context.is_corrected()).map_or(Reply::Nil, Reply::Integer)),
        ]))
    });
    Ok(Reply::Array(groups.collect()))
}

fn info_consumers(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let stream = find(view, args[0])?.ok_or(ErrorText::NoSuchKey)?;
    let Some(group) = stream.group(args[1]) else {
        return Ok(no_group_of_key(view.context, args[0], args[1]));
    };
    view.context.charge(stream.count_consumers(&group) as u64 * ITEM_WORK)?;
    let now_ms = view.context.clock_ms;
    let consumers = stream.consumers(&group).map(|(name, consumer)| {
        let inactive_ms = consumer.active_ms.map_or(-1, |active_ms| idle(now_ms, active_ms));
        Reply::Pairs(facts([
            ("name", Reply::bytes(name)),
            ("pending", Reply::count(consumer.pending as usize)),
            ("idle", Reply::Integer(idle(now_ms, consumer.seen_ms))),
            ("inactive", Reply::Integer(inactive_ms)),
        ]))
    });
    Ok(Reply::Array(consumers.collect()))
}
