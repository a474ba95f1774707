//! The commands of consumer groups, whose consumers share the entries of a stream.
//!
//! A *pending* entry was delivered to a consumer, but is not acknowledged yet.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::redelivery::{add_history, deliver_idle};
use super::streams::{
    ReadOptions, Room, count, entries, find, id, id_reply, interval, read, read_options, write,
};
use super::{integer, is_word, syntax};
use crate::basics::costs::{CHANGED_SCORE_NS, require};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::{LEVEL_OF_CHEAPER_WORK, LEVEL_OF_EXACT_DELIVERIES, LEVEL_OF_LARGE_COLLECTIONS};
use crate::commands::shown;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::spec::{Args, CommandResult, Keys, Spec, WRITES};
use crate::execution::view::{Context, View};
use crate::values::collection::{Collection, Consumer, DELIVERED_BYTES_MAX, Group, Id, Kind, Portion};
use crate::values::reply::Reply;

/// The most bytes that the record of a pending entry takes.
const PENDING_BYTES: usize = 64;
const fn group(
    number: u16,
    name: &'static str,
    arity: i32,
    run: fn(&mut Edit<'_>, &Args<'_>) -> CommandResult,
) -> Spec {
    write(number, name, arity, run).keys(Keys::range(2, 2, 1)).access(WRITES)
}

pub(super) static COMMANDS: &[Spec] = &[
    group(254, "xgroup|create", -5, create).grows().event("xgroup-create").about(
        "key group id | $ [MKSTREAM] [ENTRIESREAD entries-read]",
        "Creates a group that gets the entries after an id.",
    ),
    group(255, "xgroup|setid", -5, set_id).event("xgroup-setid").about(
        "key group id | $ [ENTRIESREAD entries-read]",
        "Sets the last entry that a group has received.",
    ),
    group(256, "xgroup|destroy", 4, destroy)
        .event("xgroup-destroy")
        .about("key group", "Removes a group with its consumers."),
    group(257, "xgroup|createconsumer", 5, create_consumer)
        .grows()
        .since("6.2.0")
        .event("xgroup-createconsumer")
        .about("key group consumer", "Creates a consumer."),
    group(258, "xgroup|delconsumer", 5, remove_consumer)
        .event("xgroup-delconsumer")
        .about("key group consumer", "Removes a consumer and forgets the entries that it has not confirmed."),
    write(259, "xreadgroup", -7, xreadgroup)
        .keys(Keys::after_streams(4))
        .waits(Kind::Stream)
        .event("")
        .about(
            "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] \
         STREAMS key [key ...] id [id ...]",
            "Returns entries that no other consumer of the group gets, or waits for some.",
        ),
    write(260, "xack", -4, xack)
        .fast()
        .access(WRITES)
        .event("")
        .about("key group id [id ...]", "Confirms that entries were processed."),
    read(261, "xpending", -3, xpending).about(
        "key group [[IDLE min-idle-time] start end count [consumer]]",
        "Returns the entries that were delivered but not confirmed.",
    ),
];

pub(super) fn no_group(context: &Context, key: &[u8], group: &[u8], end: &str) -> Reply {
    let [key, group] = [key, group].map(|name| shown(context, name));
    Reply::other_error(format!("NOGROUP No such key '{key}' or consumer group '{group}'{end}"))
}

pub(super) fn no_group_of_key(context: &Context, key: &[u8], group: &[u8]) -> Reply {
    let [key, group] = [key, group].map(|name| shown(context, name));
    Reply::other_error(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

/// Finds a stream and one of its consumer groups.
pub(super) fn find_group<'a>(
    view: &View<'a>,
    key: &[u8],
    group: &[u8],
) -> Result<Option<(&'a Collection, Group)>, CommandError> {
    let stream = find(view, key)?;
    Ok(stream.and_then(|stream| Some((stream, stream.group(group)?))))
}

// --- XGROUP ---

/// Parses the arguments of `XGROUP CREATE` and `XGROUP SETID`. Returns the id after which the group gets
/// entries (`None` for `$`), the value of `ENTRIESREAD`, and whether to create the stream.
fn position(
    context: &Context,
    args: &Args<'_>,
    creates: bool,
) -> Result<(Option<Id>, Option<u64>, bool), CommandError> {
    let (mut read, mut makes_stream, mut rest) = (None, false, &args[3..]);
    while let [option, more @ ..] = rest {
        if creates && is_word(option, "mkstream") {
            (makes_stream, rest) = (true, more);
        } else if let [number, more @ ..] = more
            && is_word(option, "entriesread")
        {
            let number = integer(number)?;
            if number < -1 {
                return Err(ErrorText::EntriesReadIsNegative.into());
            }
            (read, rest) = (u64::try_from(number).ok(), more);
        } else {
            return syntax();
        }
    }
    let last = match args[2] {
        b"$" => None,
        // As in Redis, only `XGROUP SETID` accepts `-` and `+`.
        b"-" if !creates && context.is_corrected() => Some(Id::default()),
        b"+" if !creates && context.is_corrected() => Some(Id::MAX),
        argument => Some(id(argument, 0)?),
    };
    Ok((last, read, makes_stream))
}

fn create(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (last, read, makes_stream) = position(edit.context, args, true)?;
    edit.admit(args[0], Kind::Stream, &args[1..2])?;
    let view = edit.view();
    match find(&view, args[0])? {
        None if !makes_stream => return Err(ErrorText::XgroupWithoutKey.into()),
        Some(stream) if stream.group(args[1]).is_some() => return Err(ErrorText::GroupExists.into()),
        _ => {}
    }
    edit.collection(args[0], Kind::Stream, |stream| {
        stream.create_group(args[1], last.unwrap_or(stream.state().last), read);
    })?;
    Ok(Reply::Ok)
}

/// Changes a group that must exist.
fn change_group(
    edit: &mut Edit<'_>,
    args: &Args<'_>,
    change: impl FnOnce(&mut Collection, &mut Group) -> Reply,
) -> CommandResult {
    let view = edit.view();
    let stream = find(&view, args[0])?.ok_or(ErrorText::XgroupWithoutKey)?;
    let Some(mut group) = stream.group(args[1]) else {
        return Ok(no_group_of_key(edit.context, args[0], args[1]));
    };
    edit.collection(args[0], Kind::Stream, |stream| {
        let reply = change(stream, &mut group);
        stream.set_group(args[1], &group);
        reply
    })
}

fn set_id(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (last, read, _) = position(edit.context, args, false)?;
    change_group(edit, args, |stream, group| {
        (group.last, group.read) = (last.unwrap_or(stream.state().last), read);
        Reply::Ok
    })
}

fn destroy(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let view = edit.view();
    let stream = find(&view, args[0])?.ok_or(ErrorText::XgroupWithoutKey)?;
    let Some(group) = stream.group(args[1]) else { return Ok(Reply::Integer(0)) };
    let items = group.pending + stream.count_consumers(&group) as u64;
    admit_removal(edit.context, items, items)?;
    let is_sifted = edit.context.has_level(LEVEL_OF_CHEAPER_WORK);
    edit.collection(args[0], Kind::Stream, |stream| stream.remove_group(args[1], is_sifted))?;
    Ok(Reply::Integer(1))
}

/// Estimates the work of removing `count` of `all` pending entries. Fails at once if the budget does not
/// suffice to remove them one by one. A removal in one pass needs no such check, because it is charged before
/// it begins.
fn admit_removal(context: &Context, all: u64, count: u64) -> Result<(), CommandError> {
    let may_sift = context.has_level(LEVEL_OF_CHEAPER_WORK);
    if may_sift {
        context.note_refusal(ErrorText::TooManyPending.into());
    }
    context.charge(all.saturating_mul(ITEM_WORK))?;
    if may_sift || !context.has_level(LEVEL_OF_LARGE_COLLECTIONS) {
        return Ok(());
    }
    context.note_items(count as usize, Portion::COPIED.items());
    require(count.saturating_mul(CHANGED_SCORE_NS))
}

fn create_consumer(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    edit.admit(args[0], Kind::Stream, &args[2..])?;
    let exists = find_group(&edit.view(), args[0], args[1])?
        .is_some_and(|(stream, group)| stream.consumer(&group, args[2]).is_some());
    if exists {
        return Ok(Reply::Integer(0));
    }
    let now_ms = edit.now_ms();
    change_group(edit, args, |stream, group| {
        stream.create_consumer(group, args[2], now_ms);
        Reply::Integer(1)
    })
}

fn remove_consumer(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let found = find_group(&edit.view(), args[0], args[1])?;
    if let Some((stream, group)) = found {
        let Some(consumer) = stream.consumer(&group, args[2]) else { return Ok(Reply::Integer(0)) };
        admit_removal(edit.context, group.pending, consumer.pending)?;
    }
    let may_sift = edit.context.has_level(LEVEL_OF_CHEAPER_WORK);
    change_group(edit, args, |stream, group| {
        Reply::count(stream.remove_consumer(group, args[2], may_sift) as usize)
    })
}

// --- delivery ---

/// Publishes the keyspace notification for a new consumer, if `is_new` is true.
pub(super) fn announce(edit: &mut Edit<'_>, key: &[u8], is_new: bool) -> Result<(), CommandError> {
    if is_new { edit.changes(key, "xgroup-createconsumer") } else { Ok(()) }
}

/// Finds or creates the consumer that asks for entries, and notes the time.
pub(super) fn seen(stream: &mut Collection, group: &mut Group, name: &[u8], now_ms: u64) -> Consumer {
    match stream.consumer(group, name) {
        Some(mut consumer) => {
            consumer.seen_ms = now_ms;
            consumer
        }
        None => stream.create_consumer(group, name, now_ms),
    }
}

/// The reply for an entry that was delivered before, but no longer exists.
fn missing(id: Id) -> Reply {
    Reply::Array(vec![id_reply(id), Reply::NilArray])
}

fn xreadgroup(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (options, _) = read_options(Some(edit.context), args, true)?;
    let [group, consumer] = options.group.ok_or(ErrorText::XreadgroupWithoutGroup)?;
    let starts = options.ids.iter().map(|argument| match *argument {
        b">" => Ok(None),
        b"$" => Err(ErrorText::IdOfXreadgroup.into()),
        argument => id(argument, 0).map(Some),
    });
    let starts = starts.collect::<Result<Vec<_>, CommandError>>()?;
    for key in options.keys {
        if find_group(&edit.view(), key, group)?.is_none() {
            return Ok(no_group(edit.context, key, group, " in XREADGROUP with GROUP option"));
        }
    }
    let (mut found, mut room) = (Vec::new(), Room::new());
    for (key, start) in options.keys.iter().zip(starts) {
        let delivered = match start {
            None => deliver_next(edit, key, [group, consumer], &options, &mut room)?,
            Some(after) => {
                Some(deliver_again(edit, key, [group, consumer], after, (options.count, &mut room))?)
            }
        };
        if let Some(delivered) = delivered {
            found.extend([Reply::bytes(key), Reply::Array(delivered)]);
        }
    }
    Ok(if found.is_empty() { Reply::NilArray } else { Reply::Keyed(found) })
}

impl Room {
    /// Drops entries from the end, so that a session can store the reply, but keeps `least` entries.
    /// Otherwise, a consumer with a backlog would be refused again and again. Returns the number of dropped
    /// entries.
    pub(super) fn fit_for_session(
        &mut self,
        context: &Context,
        found: &mut Vec<Reply>,
        least: usize,
    ) -> usize {
        let Some(bytes_max) = context.reply_bytes_max else { return 0 };
        // The other half is for the overhead of the reply, and for the first entries of further streams.
        let fits = |entry: &&Reply| {
            self.stored_bytes += entry.value_bytes() as u64;
            self.stored_bytes <= bytes_max / 2
        };
        let kept = found.iter().take_while(fits).count().max(least).min(found.len());
        found.drain(kept..).count()
    }
}

/// Delivers the entries for the id `>`: with `CLAIM` first idle entries, and then new ones. `None` if there
/// are none.
fn deliver_next(
    edit: &mut Edit<'_>,
    key: &[u8],
    names: [&[u8]; 2],
    options: &ReadOptions<'_>,
    room: &mut Room,
) -> Result<Option<Vec<Reply>>, CommandError> {
    let mut found = match options.least_idle_ms {
        Some(least_idle_ms) => deliver_idle(edit, key, names, (options.count, room), least_idle_ms)?,
        None => Vec::new(),
    };
    if found.is_empty() {
        found = deliver(edit, key, names, (options, room), 0)?;
    } else if found.len() < options.count && !room.is_used_up() {
        found.append(&mut deliver(edit, key, names, (options, room), found.len())?);
    }
    Ok(Some(found).filter(|found| !found.is_empty()))
}

/// Delivers entries that the group has not received yet. The reply already has `claimed` entries of this
/// stream.
fn deliver(
    edit: &mut Edit<'_>,
    key: &[u8],
    [group_name, name]: [&[u8]; 2],
    (options, room): (&ReadOptions<'_>, &mut Room),
    claimed: usize,
) -> Result<Vec<Reply>, CommandError> {
    let (view, count) = (edit.view(), options.count - claimed);
    let Some((stream, mut group)) = find_group(&view, key, group_name)? else { return Ok(Vec::new()) };
    let start = group.last.next().map_or(stream.len(), |next| stream.place_from(next));
    let mut places = room.take(stream, start..stream.len().min(start.saturating_add(count)));
    admit_delivery(edit, stream, name, places.len())?;
    let mut found = entries(edit.context, stream, places.clone())?;
    if options.least_idle_ms.is_some() {
        found.iter_mut().for_each(|entry| add_history(entry, 0, 0));
    }
    places.end -= room.fit_for_session(edit.context, &mut found, usize::from(claimed == 0));
    edit.context.charge(places.len() as u64 * ITEM_WORK)?;
    let is_new = stream.consumer(&group, name).is_none();
    announce(edit, key, is_new)?;
    let (now_ms, is_corrected) = (edit.now_ms(), edit.context.is_corrected());
    edit.collection(key, Kind::Stream, |stream| {
        let mut consumer = seen(stream, &mut group, name, now_ms);
        if !places.is_empty() {
            consumer.active_ms = Some(now_ms);
        }
        let ids: Vec<Id> = places.filter_map(|place| stream.id_at(place)).collect();
        for id in ids {
            stream.advance(&mut group, id, is_corrected);
            if !options.needs_no_confirmation {
                // After `XGROUP SETID`, the entry may be pending for another consumer.
                release(stream, &mut group, Some(&mut consumer), id);
                assign(stream, &mut group, &mut consumer, id, (now_ms, 1));
            }
        }
        stream.set_consumer(&group, name, &consumer);
        stream.set_group(group_name, &group);
    })?;
    Ok(found)
}

/// The highest number of deliveries of an entry. `XNACK … FATAL` sets this number, and further deliveries
/// must not exceed what `RESTORE` accepts.
pub(super) fn times_max(context: &Context) -> u64 {
    if context.has_extensions() { i64::MAX.cast_unsigned() } else { u64::MAX }
}

/// In Redis, a pending entry that was deleted keeps its number of deliveries and its idle time.
fn counts_deleted_entries(context: &Context) -> bool {
    sabotage!(counts_deleted_entries());
    !context.has_level(LEVEL_OF_EXACT_DELIVERIES)
}

/// Delivers the pending entries of a consumer again.
fn deliver_again(
    edit: &mut Edit<'_>,
    key: &[u8],
    [group_name, name]: [&[u8]; 2],
    after: Id,
    (count, room): (usize, &mut Room),
) -> Result<Vec<Reply>, CommandError> {
    let view = edit.view();
    let Some((stream, mut group)) = find_group(&view, key, group_name)? else { return Ok(Vec::new()) };
    let (mut own, mut found) = (Vec::new(), Vec::new());
    if let (Some(consumer), Some(from)) = (stream.consumer(&group, name), after.next()) {
        let wanted = count.min(consumer.pending as usize);
        for (id, pending) in stream.pending(&group, from) {
            if own.len() >= wanted {
                break;
            }
            edit.context.charge(1)?;
            if consumer.has(&pending) {
                own.push((id, pending));
            }
        }
    }
    let mut is_delivered = Vec::new();
    for (id, _) in &own {
        let place = stream.entry_place(*id);
        is_delivered.push(place.is_some() || counts_deleted_entries(edit.context));
        found.extend(match place {
            Some(place) => entries(edit.context, stream, place..place + 1)?,
            None => vec![missing(*id)],
        });
    }
    own.truncate(own.len() - room.fit_for_session(edit.context, &mut found, 1));
    let is_new = stream.consumer(&group, name).is_none();
    announce(edit, key, is_new)?;
    let (now_ms, times_max) = (edit.now_ms(), times_max(edit.context));
    edit.collection(key, Kind::Stream, |stream| {
        let consumer = seen(stream, &mut group, name, now_ms);
        for ((id, pending), _) in own.into_iter().zip(is_delivered).filter(|(_, is_delivered)| *is_delivered)
        {
            stream.set_pending(&group, id, &consumer.gets(now_ms, times_max.min(pending.times + 1)));
        }
        stream.set_consumer(&group, name, &consumer);
        stream.set_group(group_name, &group);
    })?;
    Ok(found)
}

/// Fails if the consumer's name is too long, or if `count` more pending entries would make the stream too
/// large.
pub(super) fn admit_delivery(
    edit: &Edit<'_>,
    stream: &Collection,
    name: &[u8],
    count: usize,
) -> Result<(), CommandError> {
    edit.check_value(name.len())?;
    let bytes = (stream.bytes() + 2 * name.len() + count * PENDING_BYTES) as u64;
    match bytes > DELIVERED_BYTES_MAX && !edit.context.has_level(LEVEL_OF_LARGE_COLLECTIONS) {
        true => Err(CommandError::CollectionTooLarge { bytes, limit: DELIVERED_BYTES_MAX }),
        false => Ok(()),
    }
}

/// Gives an entry to a consumer.
pub(super) fn assign(
    stream: &mut Collection,
    group: &mut Group,
    consumer: &mut Consumer,
    id: Id,
    (delivered_ms, times): (u64, u64),
) {
    stream.set_pending(group, id, &consumer.gets(delivered_ms, times));
    group.oldest_ms = group.oldest_ms.min(delivered_ms);
    group.pending += 1;
    consumer.pending += 1;
}

/// Takes a pending entry from its consumer. If that consumer is `own`, the caller must store `own` later.
pub(super) fn release(stream: &mut Collection, group: &mut Group, own: Option<&mut Consumer>, id: Id) {
    let Some(pending) = stream.pending_entry(group, id) else { return };
    stream.remove_pending(group, id);
    group.pending -= 1;
    if let Some(own) = own.filter(|own| own.has(&pending)) {
        own.pending -= 1;
        return;
    }
    let other = stream.owner(group, &pending);
    if let Some((name, mut consumer)) = other.map(|(name, consumer)| (name.to_vec(), consumer)) {
        consumer.pending -= 1;
        stream.set_consumer(group, &name, &consumer);
    }
}

fn xack(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let view = edit.view();
    let Some((stream, mut group)) = find_group(&view, args[0], args[1])? else {
        return Ok(Reply::Integer(0));
    };
    let ids = args[2..].iter().map(|argument| id(argument, 0)).collect::<Result<Vec<_>, _>>()?;
    edit.context.charge((ids.len() as u64).saturating_mul(ITEM_WORK))?;
    if ids.iter().all(|id| stream.pending_entry(&group, *id).is_none()) {
        return Ok(Reply::Integer(0));
    }
    edit.collection(args[0], Kind::Stream, |stream| {
        let before = group.pending;
        ids.into_iter().for_each(|id| release(stream, &mut group, None, id));
        stream.set_group(args[1], &group);
        Reply::count((before - group.pending) as usize)
    })
}

fn xpending(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (key, group_name) = (args[0], args[1]);
    let [from, rest @ ..] = &args[2..] else { return summary(view, key, group_name) };
    let (least_idle_ms, rest) = match rest {
        [idle, rest @ ..] if is_word(from, "idle") => (integer(idle)?, rest),
        _ => (0, &args[2..]),
    };
    let [start, end, number, consumer @ ..] = rest else { return syntax() };
    if consumer.len() > 1 {
        return syntax();
    }
    let (wanted, (start, end)) = (count(number)?, interval(start, end)?);
    let Some((stream, group)) = find_group(view, key, group_name)? else {
        return Ok(no_group(view.context, key, group_name, ""));
    };
    let mut found = Vec::new();
    for (id, pending) in stream.pending(&group, start).take_while(|(id, _)| *id <= end) {
        if found.len() >= wanted {
            break;
        }
        view.context.charge(ITEM_WORK)?;
        let idle_ms = idle(view.context.clock_ms, pending.delivered_ms);
        let name = stream.owner(&group, &pending).map_or(&b""[..], |(name, _)| name);
        let is_of_other = consumer.first().is_some_and(|wanted| *wanted != name || pending.is_released());
        if is_of_other || idle_ms < least_idle_ms && !pending.is_released() {
            continue;
        }
        let idle_ms = if pending.is_released() { -1 } else { idle_ms };
        let times = Reply::count(pending.times as usize);
        found.push(Reply::Array(vec![id_reply(id), Reply::bytes(name), Reply::Integer(idle_ms), times]));
    }
    Ok(Reply::Array(found))
}

/// Milliseconds since `then_ms`.
pub(super) fn idle(now_ms: u64, then_ms: u64) -> i64 {
    i64::try_from(now_ms.saturating_sub(then_ms)).unwrap_or(i64::MAX)
}

fn summary(view: &View<'_>, key: &[u8], group_name: &[u8]) -> CommandResult {
    let Some((stream, group)) = find_group(view, key, group_name)? else {
        return Ok(no_group(view.context, key, group_name, ""));
    };
    let mut pending = stream.pending(&group, Id::default());
    let count = pending.len();
    let Some((first, _)) = pending.next() else {
        return Ok(Reply::Array(vec![Reply::Integer(0), Reply::Nil, Reply::Nil, Reply::NilArray]));
    };
    view.context.charge(stream.count_consumers(&group) as u64)?;
    let last = stream.last_pending(&group).unwrap_or(first);
    let consumers = stream.consumers(&group).filter(|(_, consumer)| consumer.pending > 0);
    let consumers = consumers.map(|(name, consumer)| {
        Reply::Array(vec![Reply::bytes(name), Reply::bytes(consumer.pending.to_string().as_bytes())])
    });
    let consumers = Reply::Array(consumers.collect());
    Ok(Reply::Array(vec![Reply::count(count), id_reply(first), id_reply(last), consumers]))
}
