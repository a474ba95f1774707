//! How the pending entries of one consumer reach another: `XNACK` *releases* entries, and `XREADGROUP …
//! CLAIM` delivers entries that are released or have been idle for long enough.
//!
//! A released entry stays pending in its group, but belongs to no consumer.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::consumer_groups::{
    admit_delivery, announce, assign, find_group, idle, no_group, release, seen, times_max,
};
use super::references::counted_ids;
use super::streams::{Room, entries, write};
use super::{integer, is_word};
use crate::basics::costs::SORTED_KEY_NS;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_EXTENSIONS;
use crate::commands::shown;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::spec::{Args, CommandResult, Spec, WRITES};
use crate::execution::view::Context;
use crate::values::collection::{Collection, Group, Id, Kind, Pending};
use crate::values::reply::Reply;

/// `CLAIM` stops its search after this many pending entries that are not idle.
const BUSY_ENTRIES_MAX: usize = 100_000;
/// `CLAIM` stops its search when it has found this many more idle entries than it delivers. It delivers
/// those that have been idle longest.
const SPARE_ENTRIES_MAX: usize = 1_000;
/// The cost of decoding a pending entry and checking whether it is idle.
const EXAMINED_NS: u64 = 120;

pub(super) static COMMANDS: &[Spec] = &[write(303, "xnack", -7, xnack)
    .fast()
    .since("8.8.0")
    .level(LEVEL_OF_EXTENSIONS)
    .access(WRITES)
    .event("")
    .about(
        "key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
        "Gives entries back to their group, so that another consumer can claim them at once.",
    )];

/// What `XNACK` does to the number of deliveries of an entry.
#[derive(Clone, Copy)]
enum Deliveries {
    /// `SILENT`: the last delivery does not count.
    Fewer,
    /// `FAIL`.
    Same,
    /// `FATAL` or `RETRYCOUNT`.
    Set(u64),
}

impl Deliveries {
    fn after(self, times: u64) -> u64 {
        match self {
            Self::Fewer => times.saturating_sub(1),
            Self::Same => times,
            Self::Set(times) => times,
        }
    }
}

fn xnack(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let mut deliveries = match args[2] {
        mode if is_word(mode, "silent") => Deliveries::Fewer,
        mode if is_word(mode, "fail") => Deliveries::Same,
        mode if is_word(mode, "fatal") => Deliveries::Set(times_max(edit.context)),
        _ => return Err(ErrorText::ModeOfXnack.into()),
    };
    let (mut ids, mut creates, mut rest) = (None, false, &args[3..]);
    while let [option, after @ ..] = rest {
        if is_word(option, "force") {
            (creates, rest) = (true, after);
        } else if let ([count, after @ ..], true) = (after, is_word(option, "ids")) {
            let errors = [ErrorText::IdCountOfXnack, ErrorText::IdsOfXnack];
            let (given, after) = counted_ids(edit.context, (count, after), errors)?;
            (ids, rest) = (Some(given), after);
        } else if let ([times, after @ ..], true) = (after, is_word(option, "retrycount")) {
            let times = u64::try_from(integer(times)?).map_err(|_| ErrorText::RetryCountOfXnack)?;
            (deliveries, rest) = (Deliveries::Set(times), after);
        } else {
            let option = shown(edit.context, option);
            return Ok(Reply::other_error(format!("ERR Unrecognized XNACK option '{option}'")));
        }
    }
    let mut ids = ids.ok_or(ErrorText::XnackWithoutIds)?;
    let Some((stream, mut group)) = find_group(&edit.view(), args[0], args[1])? else {
        return Ok(no_group(edit.context, args[0], args[1], ""));
    };
    ids.retain(|id| {
        stream.pending_entry(&group, *id).is_some() || creates && stream.entry_place(*id).is_some()
    });
    if ids.is_empty() {
        return Ok(Reply::Integer(0));
    }
    edit.collection(args[0], Kind::Stream, |stream| {
        for id in &ids {
            let times = stream.pending_entry(&group, *id).map_or(0, |old| old.times);
            release(stream, &mut group, None, *id);
            stream.set_pending(&group, *id, &Pending::released(deliveries.after(times)));
            group.pending += 1;
        }
        group.oldest_ms = 0;
        stream.set_group(args[1], &group);
    })?;
    Ok(Reply::count(ids.len()))
}

/// A pending entry that `CLAIM` can deliver.
struct IdleEntry {
    id: Id,
    place: usize,
    pending: Pending,
}

/// Finds idle entries that still exist, those that have been idle longest first. Also returns the
/// [`Group::oldest_ms`] of all other pending entries.
fn idle_entries(
    context: &Context,
    (stream, group): (&Collection, &Group),
    least_idle_ms: u64,
    count: usize,
) -> Result<(Vec<IdleEntry>, u64), CommandError> {
    let (mut found, mut busy, mut oldest_ms) = (Vec::new(), 0, u64::MAX);
    let Some(first) = stream.id_at(0) else { return Ok((found, oldest_ms)) };
    for (id, pending) in stream.pending(group, first) {
        if found.len() == count + SPARE_ENTRIES_MAX {
            return Ok((sorted(context, found)?, 0));
        }
        context.charge_ns(EXAMINED_NS)?;
        if pending.is_idle(context.clock_ms, least_idle_ms) {
            found.extend(stream.entry_place(id).map(|place| IdleEntry { id, place, pending }));
            continue;
        }
        // The bound 0 would make a waiting client try again at once, and without end.
        oldest_ms = oldest_ms.min(pending.delivered_ms.max(1));
        busy += 1;
        if busy == BUSY_ENTRIES_MAX {
            break;
        }
    }
    Ok((sorted(context, found)?, oldest_ms))
}

fn sorted(context: &Context, mut found: Vec<IdleEntry>) -> Result<Vec<IdleEntry>, CommandError> {
    context.charge_ns(found.len() as u64 * SORTED_KEY_NS)?;
    found.sort_by_key(|entry| entry.pending.delivered_ms);
    Ok(found)
}

/// How long it takes at least until an entry of this group has been idle for `least_idle_ms`.
pub(crate) fn time_to_claim_ms(group: &Group, now_ms: u64, least_idle_ms: u64) -> u64 {
    match group.oldest_ms {
        0 => 0,
        oldest_ms => oldest_ms.saturating_add(least_idle_ms).saturating_sub(now_ms),
    }
}

/// Adds what `CLAIM` tells about an entry: how long it was idle, and how often it was delivered before.
pub(super) fn add_history(entry: &mut Reply, idle_ms: i64, times: u64) {
    if let Reply::Array(parts) = entry {
        parts.extend([Reply::Integer(idle_ms), Reply::count(times as usize)]);
    }
}

/// Delivers up to `count` entries that have been idle for `least_idle_ms` to the consumer `name`.
pub(super) fn deliver_idle(
    edit: &mut Edit<'_>,
    key: &[u8],
    [group_name, name]: [&[u8]; 2],
    (count, room): (usize, &mut Room),
    least_idle_ms: u64,
) -> Result<Vec<Reply>, CommandError> {
    let (context, now_ms, mut found) = (edit.context, edit.now_ms(), Vec::new());
    let Some((stream, mut group)) = find_group(&edit.view(), key, group_name)? else { return Ok(found) };
    if time_to_claim_ms(&group, now_ms, least_idle_ms) > 0 {
        return Ok(found);
    }
    let count = count.min(room.entries_left());
    let (mut own, oldest_ms) = idle_entries(context, (stream, &group), least_idle_ms, count)?;
    for IdleEntry { place, pending, .. } in own.iter().take(count) {
        if room.is_used_up() && !found.is_empty() {
            break;
        }
        let mut entry = entries(context, stream, room.take(stream, *place..place + 1))?;
        entry.iter_mut().for_each(|it| add_history(it, idle(now_ms, pending.delivered_ms), pending.times));
        found.append(&mut entry);
    }
    room.fit_for_session(context, &mut found, 1);
    group.oldest_ms = own.get(found.len()).map_or(oldest_ms, |next| next.pending.delivered_ms.min(oldest_ms));
    own.truncate(found.len());
    admit_delivery(edit, stream, name, own.len())?;
    context.charge(own.len() as u64 * 2 * ITEM_WORK)?;
    let is_new = stream.consumer(&group, name).is_none();
    announce(edit, key, is_new)?;
    edit.collection(key, Kind::Stream, |stream| {
        let mut consumer = seen(stream, &mut group, name, now_ms);
        for IdleEntry { id, pending, .. } in own {
            let times = times_max(context).min(pending.times.saturating_add(1));
            release(stream, &mut group, Some(&mut consumer), id);
            assign(stream, &mut group, &mut consumer, id, (now_ms, times));
            consumer.active_ms = Some(now_ms);
        }
        stream.set_consumer(&group, name, &consumer);
        stream.set_group(group_name, &group);
    })?;
    Ok(found)
}
