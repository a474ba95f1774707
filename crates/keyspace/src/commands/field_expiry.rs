//! The commands that set, read and remove the TTLs of hash fields, such as `HEXPIRE`.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::{integer, is_word};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_RELEASE;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::spec::{Args, CommandResult, Keys, Spec, TOUCHES, WRITES};
use crate::execution::view::View;
use crate::values::collection::{Collection, DEADLINE_MS_MAX, Kind};
use crate::values::reply::Reply;

const fn of_fields(spec: Spec) -> Spec {
    spec.group("hash").since("7.4.0").level(LEVEL_OF_RELEASE).fast()
}

const fn expire(
    number: u16,
    name: &'static str,
    (syntax, summary): (&'static str, &'static str),
    run: fn(&mut Edit<'_>, &Args<'_>) -> CommandResult,
) -> Spec {
    let spec = Spec::write(number, name, -6, Keys::FIRST, run);
    of_fields(spec).grows().event("hexpire").access(WRITES).about(syntax, summary)
}

const fn time(
    number: u16,
    name: &'static str,
    summary: &'static str,
    run: fn(&View<'_>, &Args<'_>) -> CommandResult,
) -> Spec {
    let spec = Spec::read(number, name, -5, Keys::FIRST, run);
    of_fields(spec).access(TOUCHES).about("key FIELDS numfields field [field ...]", summary)
}

pub(super) static COMMANDS: &[Spec] = &[
    expire(
        285,
        "hexpire",
        (
            "key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Sets in how many seconds fields expire.",
        ),
        |edit, args| set(edit, args, (285, 1_000, false)),
    ),
    expire(
        286,
        "hpexpire",
        (
            "key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Sets in how many milliseconds fields expire.",
        ),
        |edit, args| set(edit, args, (286, 1, false)),
    ),
    expire(
        287,
        "hexpireat",
        (
            "key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Sets the time at which fields expire.",
        ),
        |edit, args| set(edit, args, (287, 1_000, true)),
    ),
    expire(
        288,
        "hpexpireat",
        (
            "key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]",
            "Sets the time in milliseconds at which fields expire.",
        ),
        |edit, args| set(edit, args, (288, 1, true)),
    ),
    time(289, "httl", "Returns in how many seconds fields expire.", |view, args| {
        get(view, args, 1_000, false)
    }),
    time(290, "hpttl", "Returns in how many milliseconds fields expire.", |view, args| {
        get(view, args, 1, false)
    }),
    time(291, "hexpiretime", "Returns the time at which fields expire.", |view, args| {
        get(view, args, 1_000, true)
    }),
    time(292, "hpexpiretime", "Returns the time in milliseconds at which fields expire.", |view, args| {
        get(view, args, 1, true)
    }),
    of_fields(Spec::write(293, "hpersist", -5, Keys::FIRST, persist))
        .access(WRITES)
        .about("key FIELDS numfields field [field ...]", "Lets fields exist forever."),
];

const MISSING: i64 = -2;
const NEVER: i64 = -1;

/// The arguments after `FIELDS numfields`. `not_positive` is the error for an invalid `numfields`.
pub(super) fn fields_after<'a>(
    args: &'a Args<'a>,
    not_positive: ErrorText,
) -> Result<&'a Args<'a>, CommandError> {
    let [word, count, fields @ ..] = args else { return Err(ErrorText::FieldsMissing.into()) };
    if !is_word(word, "fields") {
        return Err(ErrorText::FieldsMissing.into());
    }
    let count = integer(count).ok().and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or(not_positive)?;
    if count == fields.len() { Ok(fields) } else { Err(ErrorText::FieldCountWrong.into()) }
}

/// An array reply with one integer for each field.
fn each(fields: &Args<'_>, answer: impl FnMut(&&[u8]) -> i64) -> Reply {
    Reply::Array(fields.iter().map(answer).map(Reply::Integer).collect())
}

fn get(view: &View<'_>, args: &Args<'_>, unit_ms: u64, is_absolute: bool) -> CommandResult {
    let fields = fields_after(&args[1..], ErrorText::NumberOfFields)?;
    view.context.charge(fields.len() as u64 * ITEM_WORK)?;
    let hash = view.hash(args[0])?;
    let now_ms = view.context.clock_ms;
    Ok(each(fields, |field| {
        let Some(hash) = hash.as_ref().filter(|hash| hash.contains(field)) else { return MISSING };
        let Some(deadline_ms) = hash.deadline(field) else { return NEVER };
        let ms = if is_absolute { deadline_ms } else { deadline_ms.saturating_sub(now_ms) };
        // Rounds up, so a fraction of a second counts as a second.
        ms.div_ceil(unit_ms).cast_signed()
    }))
}

/// The condition under which a deadline is set: the option `NX`, `XX`, `GT` or `LT`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    IfNone,
    IfPresent,
    IfLater,
    IfEarlier,
}

impl Condition {
    fn parse(word: &[u8]) -> Self {
        match word {
            _ if is_word(word, "nx") => Self::IfNone,
            _ if is_word(word, "xx") => Self::IfPresent,
            _ if is_word(word, "gt") => Self::IfLater,
            _ if is_word(word, "lt") => Self::IfEarlier,
            _ => Self::Always,
        }
    }

    /// Whether the deadline may change from `old` to `new`. A missing deadline counts as later than any time.
    fn allows(self, old: Option<u64>, new: u64) -> bool {
        match self {
            Self::Always => true,
            Self::IfNone => old.is_none(),
            Self::IfPresent => old.is_some(),
            Self::IfLater => old.is_some_and(|old| new > old),
            Self::IfEarlier => old.is_none_or(|old| new < old),
        }
    }
}

fn set(
    edit: &mut Edit<'_>,
    args: &Args<'_>,
    (command, unit_ms, is_absolute): (u16, u64, bool),
) -> CommandResult {
    let time = u64::try_from(integer(args[1])?).map_err(|_| ErrorText::ExpireTimeIsNegative)?;
    let condition = Condition::parse(args[2]);
    let fields = &args[if condition == Condition::Always { 2 } else { 3 }..];
    let fields = fields_after(fields, ErrorText::FieldCountNotPositive)?;
    let now_ms = edit.now_ms();
    let deadline_ms =
        time.checked_mul(unit_ms).and_then(|ms| ms.checked_add(if is_absolute { 0 } else { now_ms }));
    let too_late = CommandError::InvalidExpireTime { command };
    let deadline_ms = deadline_ms.filter(|ms| *ms < DEADLINE_MS_MAX).ok_or(too_late)?;
    edit.context.charge(fields.len() as u64 * 3 * ITEM_WORK)?;
    let is_past = edit.is_past(deadline_ms);
    let view = edit.view();
    let hash = view.hash(args[0])?;
    let answer = |hash: &Collection, field: &[u8]| match () {
        () if !hash.contains(field) => MISSING,
        () if !condition.allows(hash.deadline(field), deadline_ms) => 0,
        () if is_past => 2,
        () => 1,
    };
    let Some(hash) = hash.filter(|hash| fields.iter().any(|field| answer(hash, field) > 0)) else {
        let hash = edit.view().hash(args[0])?;
        return Ok(each(fields, |field| hash.as_ref().map_or(MISSING, |hash| answer(hash, field))));
    };
    let sets = fields.iter().any(|field| answer(&hash, field) == 1);
    drop(hash);
    edit.admit(args[0], Kind::Hash, fields)?;
    edit.event = if sets { "hexpire" } else { "hdel" };
    edit.field_ttls(args[0], |hash| {
        each(fields, |field| {
            let answer = answer(hash, field);
            match answer {
                1 => hash.set_deadline(field, Some(deadline_ms)),
                2 => drop(hash.remove(field)),
                _ => {}
            }
            answer
        })
    })
}

fn persist(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let fields = fields_after(&args[1..], ErrorText::NumberOfFields)?;
    edit.context.charge(fields.len() as u64 * ITEM_WORK)?;
    let hash = edit.view().hash(args[0])?;
    let answer = |hash: &Collection, field: &[u8]| match hash.deadline(field) {
        Some(_) => 1,
        None if hash.contains(field) => NEVER,
        None => MISSING,
    };
    if !hash.as_ref().is_some_and(|hash| fields.iter().any(|field| answer(hash, field) == 1)) {
        return Ok(each(fields, |field| hash.as_ref().map_or(MISSING, |hash| answer(hash, field))));
    }
    // The answers are computed during the change, because a field that is named twice gets two different
    // answers.
    edit.field_ttls(args[0], |hash| {
        each(fields, |field| {
            let answer = answer(hash, field);
            if answer == 1 {
                hash.set_deadline(field, None);
            }
            answer
        })
    })
}
