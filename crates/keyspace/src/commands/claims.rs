//! `XCLAIM` and `XAUTOCLAIM`, which give pending entries to another consumer.
//!
//! A *pending* entry of a stream was delivered to a consumer, but is not acknowledged yet.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::consumer_groups::{
    admit_delivery, announce, assign, find_group, no_group, release, seen, times_max,
};
use super::streams::{id, id_reply, interval, write};
use super::{integer, is_word, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::commands::shown;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::spec::{Args, CommandResult, Spec};
use crate::execution::view::Context;
use crate::values::collection::{Collection, Consumer, Group, Id, Kind};
use crate::values::reply::Reply;

/// `XAUTOCLAIM` examines at most this many entries for each entry that `COUNT` asks for.
const EXAMINED_PER_COUNT: usize = 10;
/// The highest `COUNT` of `XAUTOCLAIM`, as in Redis.
const COUNT_MAX: usize = usize::MAX >> 5;
/// The default `COUNT` of `XAUTOCLAIM`: the most entries that it returns.
const CLAIMED: usize = 100;

pub(super) static COMMANDS: &[Spec] = &[
    write(262, "xclaim", -6, xclaim).fast().event("").about(
        "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] \
         [FORCE] [JUSTID] [LASTID lastid]",
        "Gives entries that were not confirmed to another consumer.",
    ),
    write(263, "xautoclaim", -6, xautoclaim).fast().since("6.2.0").event("").about(
        "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        "Gives entries that were not confirmed for some time to another consumer.",
    ),
];

/// How `XCLAIM` and `XAUTOCLAIM` change an entry.
struct Claim {
    least_idle_ms: u64,
    delivered_ms: u64,
    times: Option<u64>,
    times_max: u64,
    creates: bool,
    only_ids: bool,
}

/// The result for one entry.
enum Claimed {
    Own(Reply),
    /// The entry was deleted from the stream, and is no longer pending.
    Gone,
    No,
}

impl Claim {
    fn new(edit: &Edit<'_>, least_idle_ms: u64) -> Self {
        let (delivered_ms, times_max) = (edit.now_ms(), times_max(edit.context));
        Self { least_idle_ms, delivered_ms, times: None, times_max, creates: false, only_ids: false }
    }

    fn run(
        &self,
        stream: &mut Collection,
        group: &mut Group,
        consumer: &mut Consumer,
        id: Id,
        now_ms: u64,
    ) -> Claimed {
        let old = stream.pending_entry(group, id);
        let Some(place) = stream.entry_place(id) else {
            release(stream, group, Some(consumer), id);
            return if old.is_some() { Claimed::Gone } else { Claimed::No };
        };
        if old.is_some_and(|old| !old.is_idle(now_ms, self.least_idle_ms)) {
            return Claimed::No;
        }
        let Some(old) = old.or_else(|| self.creates.then(|| consumer.gets(now_ms, 1))) else {
            return Claimed::No;
        };
        let times = self.times.unwrap_or(self.times_max.min(old.times + u64::from(!self.only_ids)));
        release(stream, group, Some(consumer), id);
        assign(stream, group, consumer, id, (self.delivered_ms, times));
        consumer.active_ms = Some(now_ms);
        if self.only_ids {
            return Claimed::Own(id_reply(id));
        }
        let entry = stream.entries(place..place + 1).next();
        let fields = entry.map(|(_, fields)| fields.iter().map(|field| Reply::bytes(field)).collect());
        Claimed::Own(Reply::Array(vec![id_reply(id), Reply::Array(fields.unwrap_or_default())]))
    }
}

fn xclaim(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let now_ms = edit.now_ms();
    let least_idle_ms = integer(args[3]).map_err(|_| ErrorText::IdleOfXclaim)?.max(0).cast_unsigned();
    let ids: Vec<Id> = args[4..].iter().map_while(|argument| id(argument, 0).ok()).collect();
    let mut claim = Claim::new(edit, least_idle_ms);
    let (mut last, mut rest) = (Id::default(), &args[4 + ids.len()..]);
    while let [option, more @ ..] = rest {
        if is_word(option, "force") {
            (claim.creates, rest) = (true, more);
        } else if is_word(option, "justid") {
            (claim.only_ids, rest) = (true, more);
        } else if let [value, more @ ..] = more {
            let number = |error: ErrorText| integer(value).map_err(|_| CommandError::from(error));
            if is_word(option, "idle") {
                let idle_ms = u64::try_from(number(ErrorText::IdleOptionOfXclaim)?).unwrap_or(0);
                claim.delivered_ms = now_ms.saturating_sub(idle_ms);
            } else if is_word(option, "time") {
                let time_ms = u64::try_from(number(ErrorText::TimeOfXclaim)?).unwrap_or(now_ms);
                claim.delivered_ms = time_ms.min(now_ms);
            } else if is_word(option, "retrycount") {
                claim.times = u64::try_from(number(ErrorText::RetryCountOfXclaim)?).ok();
            } else if is_word(option, "lastid") {
                last = id(value, 0)?;
            } else {
                return Ok(unknown_option(edit.context, option));
            }
            rest = more;
        } else {
            return Ok(unknown_option(edit.context, option));
        }
    }
    claimed(edit, args, ids, &claim, last)
        .map(|result| result.map_or_else(|error| error, |[own, _]| Reply::Array(own)))
}

fn unknown_option(context: &Context, option: &[u8]) -> Reply {
    Reply::other_error(format!("ERR Unrecognized XCLAIM option '{}'", shown(context, option)))
}

/// The claimed entries and the deleted entries, or the error reply if the group is missing.
type ClaimResult = Result<[Vec<Reply>; 2], Reply>;

fn claimed(
    edit: &mut Edit<'_>,
    args: &Args<'_>,
    ids: Vec<Id>,
    claim: &Claim,
    last: Id,
) -> Result<ClaimResult, CommandError> {
    let view = edit.view();
    let Some((stream, mut group)) = find_group(&view, args[0], args[1])? else {
        return Ok(Err(no_group(edit.context, args[0], args[1], "")));
    };
    admit_delivery(edit, stream, args[2], ids.len())?;
    edit.context.charge((ids.len() as u64).saturating_mul(2 * ITEM_WORK))?;
    let places = ids.iter().filter_map(|id| stream.entry_place(*id));
    edit.context.charge_bytes(places.map(|place| stream.bytes_between(place..place + 1)).sum())?;
    let is_new = stream.consumer(&group, args[2]).is_none();
    announce(edit, args[0], is_new)?;
    let now_ms = edit.now_ms();
    edit.collection(args[0], Kind::Stream, |stream| {
        group.last = group.last.max(last);
        let mut consumer = seen(stream, &mut group, args[2], now_ms);
        let (mut own, mut gone) = (Vec::new(), Vec::new());
        for id in ids {
            match claim.run(stream, &mut group, &mut consumer, id, now_ms) {
                Claimed::Own(entry) => own.push(entry),
                Claimed::Gone => gone.push(id_reply(id)),
                Claimed::No => {}
            }
        }
        stream.set_consumer(&group, args[2], &consumer);
        stream.set_group(args[1], &group);
        Ok([own, gone])
    })
}

fn xautoclaim(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let now_ms = edit.now_ms();
    let least_idle_ms = integer(args[3]).map_err(|_| ErrorText::IdleOfXautoclaim)?.max(0).cast_unsigned();
    let (start, _) = interval(args[4], b"+")?;
    let mut claim = Claim::new(edit, least_idle_ms);
    let (mut wanted, mut rest) = (CLAIMED, &args[5..]);
    while let [option, more @ ..] = rest {
        if let [number, more @ ..] = more
            && is_word(option, "count")
        {
            let count =
                usize::try_from(integer(number)?).ok().filter(|count| (1..=COUNT_MAX).contains(count));
            (wanted, rest) = (count.ok_or(ErrorText::CountOfXautoclaim)?, more);
        } else if is_word(option, "justid") {
            (claim.only_ids, rest) = (true, more);
        } else {
            return syntax();
        }
    }
    let view = edit.view();
    let Some((stream, group)) = find_group(&view, args[0], args[1])? else {
        return Ok(no_group(edit.context, args[0], args[1], ""));
    };
    // Chooses all entries to claim before anything changes.
    let (mut ids, mut next, mut taken) = (Vec::new(), Id::default(), 0);
    for (id, pending) in stream.pending(&group, start) {
        if taken >= wanted || ids.len() >= wanted.saturating_mul(EXAMINED_PER_COUNT) {
            next = id;
            break;
        }
        edit.context.charge(1)?;
        let exists = stream.entry_place(id).is_some();
        taken += usize::from(!exists || pending.is_idle(now_ms, least_idle_ms));
        ids.push(id);
    }
    let result = claimed(edit, args, ids, &claim, Id::default())?;
    Ok(result.map_or_else(
        |error| error,
        |[own, gone]| Reply::Array(vec![id_reply(next), Reply::Array(own), Reply::Array(gone)]),
    ))
}
