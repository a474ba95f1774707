//! The commands that set, read and remove the TTL of a key. For a write, "now" is the timestamp of its log
//! entry.

use super::{integer, is_word};
use crate::basics::error::{CommandError, ErrorText};
use crate::execution::edit::Edit;
use crate::execution::flags::Flags;
use crate::execution::spec::{Args, CommandResult, Keys, Spec, WRITES};
use crate::execution::view::View;
use crate::values::reply::Reply;

pub(super) static COMMANDS: &[Spec] = &[
    Spec::write(40, "expire", -3, Keys::FIRST, |edit, args| expire(edit, args, 40, Unit::Seconds))
        .fast()
        .access(WRITES)
        .about("key seconds [NX | XX | GT | LT]", "Sets when a key expires, in seconds from now."),
    Spec::write(41, "pexpire", -3, Keys::FIRST, |edit, args| expire(edit, args, 41, Unit::Milliseconds))
        .fast()
        .since("2.6.0")
        .access(WRITES)
        .about("key milliseconds [NX | XX | GT | LT]", "Sets when a key expires, in milliseconds from now."),
    Spec::write(42, "expireat", -3, Keys::FIRST, |edit, args| expire(edit, args, 42, Unit::UnixSeconds))
        .fast()
        .since("1.2.0")
        .access(WRITES)
        .about("key unix-time-seconds [NX | XX | GT | LT]", "Sets when a key expires, as a Unix time."),
    Spec::write(43, "pexpireat", -3, Keys::FIRST, |edit, args| {
        expire(edit, args, 43, Unit::UnixMilliseconds)
    })
    .fast()
    .since("2.6.0")
    .access(WRITES)
    .about(
        "key unix-time-milliseconds [NX | XX | GT | LT]",
        "Sets when a key expires, as a Unix time in milliseconds.",
    ),
    Spec::write(44, "persist", 2, Keys::FIRST, persist)
        .fast()
        .since("2.2.0")
        .access(WRITES)
        .about("key", "Lets a key never expire."),
    Spec::read(45, "ttl", 2, Keys::FIRST, |view, args| left(view, args, 1_000))
        .with(Flags::INSPECTS)
        .fast()
        .about("key", "Returns in how many seconds a key expires."),
    Spec::read(46, "pttl", 2, Keys::FIRST, |view, args| left(view, args, 1))
        .with(Flags::INSPECTS)
        .fast()
        .since("2.6.0")
        .about("key", "Returns in how many milliseconds a key expires."),
    Spec::read(47, "expiretime", 2, Keys::FIRST, |view, args| due(view, args, 1_000))
        .with(Flags::INSPECTS)
        .fast()
        .since("7.0.0")
        .about("key", "Returns the Unix time at which a key expires."),
    Spec::read(48, "pexpiretime", 2, Keys::FIRST, |view, args| due(view, args, 1))
        .with(Flags::INSPECTS)
        .fast()
        .since("7.0.0")
        .about("key", "Returns the Unix time in milliseconds at which a key expires."),
];

/// How a command gives a time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

impl Unit {
    /// The unit of an option of `SET` and `GETEX`.
    pub(super) fn of(option: &[u8]) -> Option<Self> {
        let units = [
            ("ex", Self::Seconds),
            ("px", Self::Milliseconds),
            ("exat", Self::UnixSeconds),
            ("pxat", Self::UnixMilliseconds),
        ];
        units.into_iter().find(|(word, _)| is_word(option, word)).map(|(_, unit)| unit)
    }

    /// Converts a time in this unit to replicated time in milliseconds. `None` if the result needs more than
    /// 63 bits.
    pub(super) fn resolve(self, time: i64, now_ms: u64) -> Option<i64> {
        let is_in_seconds = matches!(self, Self::Seconds | Self::UnixSeconds);
        let time_ms = if is_in_seconds { time.checked_mul(1_000)? } else { time };
        match self {
            Self::Seconds | Self::Milliseconds => time_ms.checked_add(i64::try_from(now_ms).ok()?),
            Self::UnixSeconds | Self::UnixMilliseconds => Some(time_ms),
        }
    }
}

/// Converts a time argument of `SET` or a similar command to a deadline. The argument must be positive.
/// `command` is the number of the command, for the error.
pub(super) fn deadline(
    edit: &Edit<'_>,
    command: u16,
    unit: Unit,
    argument: &[u8],
) -> Result<u64, CommandError> {
    let time = integer(argument)?;
    let due = (time > 0).then(|| unit.resolve(time, edit.now_ms())).flatten();
    due.and_then(|due| u64::try_from(due).ok()).ok_or(CommandError::InvalidExpireTime { command })
}

/// The options of `SET` and `GETEX` about when a key expires.
#[derive(Clone, Copy, Default)]
pub(super) struct Ttl<'a> {
    time: Option<(Unit, &'a [u8])>,
    /// The option `KEEPTTL` or `PERSIST` was given.
    pub(super) has_word: bool,
}

impl<'a> Ttl<'a> {
    /// Records `option`, and takes its value from `rest`. Returns `false` if the option is not about expiry,
    /// or contradicts an earlier option. `word` is the option without a value: `KEEPTTL` or `PERSIST`.
    pub(super) fn take(&mut self, option: &[u8], word: &str, rest: &mut &'a Args<'a>) -> bool {
        if is_word(option, word) {
            self.has_word = true;
            return self.time.is_none();
        }
        let (Some(unit), [time, after @ ..]) = (Unit::of(option), *rest) else { return false };
        let is_new = self.time.is_none_or(|(old, _)| old == unit);
        (self.time, *rest) = (Some((unit, *time)), after);
        is_new && !self.has_word
    }

    /// The deadline in milliseconds; `None` if no time was given. `command` is the number of the command.
    pub(super) fn deadline(&self, edit: &Edit<'_>, command: u16) -> Result<Option<u64>, CommandError> {
        self.time.map(|(unit, time)| deadline(edit, command, unit, time)).transpose()
    }
}

/// The options `NX`, `XX`, `GT` and `LT` of `EXPIRE`.
#[derive(Default)]
struct Conditions {
    if_never: bool,
    if_set: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Conditions {
    fn parse(options: &Args<'_>) -> Result<Self, CommandError> {
        let mut conditions = Self::default();
        for option in options {
            let known = [
                ("nx", &mut conditions.if_never),
                ("xx", &mut conditions.if_set),
                ("gt", &mut conditions.if_later),
                ("lt", &mut conditions.if_earlier),
            ];
            let Some((_, condition)) = known.into_iter().find(|(word, _)| is_word(option, word)) else {
                return Err(ErrorText::UnsupportedOption.into());
            };
            *condition = true;
        }
        let Self { if_never, if_set, if_later, if_earlier } = conditions;
        if if_never && (if_set || if_later || if_earlier) {
            return Err(ErrorText::ExpireOptions.into());
        }
        if if_later && if_earlier {
            return Err(ErrorText::ExpireComparison.into());
        }
        Ok(conditions)
    }

    /// Whether the options allow the deadline `new`. `old` is 0 if the key never expires, which counts as
    /// later than any time.
    fn are_met(&self, old: u64, new: i64) -> bool {
        let old = i64::try_from(old).ok().filter(|old| *old != 0);
        !(self.if_never && old.is_some()
            || self.if_set && old.is_none()
            || self.if_later && old.is_none_or(|old| new <= old)
            || self.if_earlier && old.is_some_and(|old| new >= old))
    }
}

fn expire(edit: &mut Edit<'_>, args: &Args<'_>, command: u16, unit: Unit) -> CommandResult {
    let conditions = Conditions::parse(&args[2..])?;
    let time = integer(args[1])?;
    let due = unit.resolve(time, edit.now_ms()).ok_or(CommandError::InvalidExpireTime { command })?;
    let Some(old) = edit.view().get(args[0])?.map(|value| value.meta().deadline_ms) else {
        return Ok(Reply::Integer(0));
    };
    if !conditions.are_met(old, due) {
        return Ok(Reply::Integer(0));
    }
    match u64::try_from(due).ok().filter(|due| !edit.is_past(*due)) {
        Some(due) => edit.set_deadline(args[0], due)?,
        // The deadline has passed already.
        None => drop(edit.remove(args[0])?),
    }
    Ok(Reply::Integer(1))
}

pub(super) fn persist(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let expires = edit.view().get(args[0])?.is_some_and(|value| value.meta().deadline_ms != 0);
    if expires {
        edit.set_deadline(args[0], 0)?;
    }
    Ok(Reply::Integer(expires.into()))
}

/// The deadline of a key in milliseconds, or the reply for a key that is missing (-2) or has no TTL (-1).
fn deadline_of(view: &View<'_>, key: &[u8]) -> Result<Result<u64, Reply>, CommandError> {
    Ok(match view.get(key)?.map(|value| value.meta().deadline_ms) {
        None => Err(Reply::Integer(-2)),
        Some(0) => Err(Reply::Integer(-1)),
        Some(due) => Ok(due),
    })
}

fn rounded(milliseconds: u64, unit_ms: u64) -> Reply {
    Reply::Integer(i64::try_from((milliseconds + unit_ms / 2) / unit_ms).unwrap_or(i64::MAX))
}

fn left(view: &View<'_>, args: &Args<'_>, unit_ms: u64) -> CommandResult {
    let due = deadline_of(view, args[0])?;
    Ok(due.map_or_else(|reply| reply, |due| rounded(due.saturating_sub(view.context.clock_ms), unit_ms)))
}

fn due(view: &View<'_>, args: &Args<'_>, unit_ms: u64) -> CommandResult {
    Ok(deadline_of(view, args[0])?.map_or_else(|reply| reply, |due| rounded(due, unit_ms)))
}
