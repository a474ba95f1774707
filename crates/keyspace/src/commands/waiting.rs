//! The blocking commands, such as `BLPOP`. The server makes the client wait. The functions in this file never
//! wait: they take an element if there is one. In transactions and sessions, the server does not make the
//! client wait either.

pub(crate) mod followers;
pub(crate) mod wanted_entries;

use super::lists::{End, end, lmpop, move_element, take as take_elements};
use super::sorted_sets::{number, take as take_members, zmpop};
use super::streams::read_options;
use crate::basics::error::{CommandError, ErrorText};
use crate::execution::command::Command;
use crate::execution::edit::Edit;
use crate::execution::flags::Flags;
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec};
use crate::values::collection::Kind;
use crate::values::reply::Reply;

/// The longest time to wait, in seconds: about 292 million years, as in Redis.
const SECONDS_MAX: f64 = (i64::MAX / 1_000) as f64;

type Write = fn(&mut Edit<'_>, &Args<'_>) -> CommandResult;

const fn list(number: u16, name: &'static str, arity: i32, run: Write) -> Spec {
    let spec = Spec::write(number, name, arity, Keys::range(1, -2, 1), run).waits(Kind::List);
    spec.group("list").since("2.0.0")
}

const fn members(number: u16, name: &'static str, arity: i32, run: Write) -> Spec {
    let spec = Spec::write(number, name, arity, Keys::range(1, -2, 1), run).waits(Kind::SortedSet);
    spec.group("sorted set").since("5.0.0")
}

/// The blocking commands. In scripts, they do not wait.
pub(super) static COMMANDS: &[Spec] = &[
    list(217, "blpop", -3, |edit, args| pop(edit, args, End::Left))
        .about("key [key ...] timeout", "Removes the first element of a list, or waits for one."),
    list(218, "brpop", -3, |edit, args| pop(edit, args, End::Right))
        .about("key [key ...] timeout", "Removes the last element of a list, or waits for one."),
    list(219, "blmove", 6, |edit, args| {
        timeout_ms(args[4])?;
        move_element(edit, args, end(args[2])?, end(args[3])?)
    })
    .with(Flags::GROWS)
    .keys(Keys::range(1, 2, 1))
    .since("6.2.0")
    .access(|_| [Access::BOTH, Access::WRITE])
    .about(
        "source destination LEFT | RIGHT LEFT | RIGHT timeout",
        "Moves an element to another list, or waits for one.",
    ),
    list(220, "brpoplpush", 4, |edit, args| {
        timeout_ms(args[2])?;
        move_element(edit, args, End::Right, End::Left)
    })
    .with(Flags::GROWS)
    .keys(Keys::range(1, 2, 1))
    .since("2.2.0")
    .access(|_| [Access::BOTH, Access::WRITE])
    .about("source destination timeout", "Moves the last element to another list, or waits for one."),
    list(221, "blmpop", -5, |edit, args| {
        timeout_ms(args[0])?;
        lmpop(edit, &args[1..])
    })
    .keys(Keys::NONE.counted_by(2))
    .with(Flags::TIMEOUT_FIRST)
    .since("7.0.0")
    .about(
        "timeout numkeys key [key ...] LEFT | RIGHT [COUNT count]",
        "Removes elements from the first list that exists, or waits for one.",
    ),
    members(192, "bzpopmin", -3, |edit, args| pop_member(edit, args, false))
        .with(Flags::FAST)
        .about("key [key ...] timeout", "Removes the member with the lowest score, or waits for one."),
    members(193, "bzpopmax", -3, |edit, args| pop_member(edit, args, true))
        .with(Flags::FAST)
        .about("key [key ...] timeout", "Removes the member with the highest score, or waits for one."),
    members(194, "bzmpop", -5, |edit, args| {
        timeout_ms(args[0])?;
        zmpop(edit, &args[1..])
    })
    .keys(Keys::NONE.counted_by(2))
    .with(Flags::TIMEOUT_FIRST)
    .since("7.0.0")
    .about(
        "timeout numkeys key [key ...] MIN | MAX [COUNT count]",
        "Removes members from the first sorted set that exists, or waits for one.",
    ),
];

/// Parses a timeout in seconds, and returns it in milliseconds; 0 = forever.
pub(crate) fn timeout_ms(argument: &[u8]) -> Result<u64, CommandError> {
    let seconds =
        number(argument).filter(|seconds| *seconds <= SECONDS_MAX).ok_or(ErrorText::InvalidTimeout)?;
    if seconds < 0.0 {
        return Err(ErrorText::TimeoutIsNegative.into());
    }
    // Round up, so that a tiny timeout does not become 0, which means forever.
    Ok((seconds * 1_000.0).ceil() as u64)
}

fn pop(edit: &mut Edit<'_>, args: &Args<'_>, end: End) -> CommandResult {
    let (timeout, keys) = args.split_last().ok_or(ErrorText::Syntax)?;
    timeout_ms(timeout)?;
    for key in keys {
        if let Some(element) = take_elements(edit, key, end, 1)?.pop() {
            return Ok(Reply::Array(vec![Reply::bytes(key), element]));
        }
    }
    Ok(Reply::NilArray)
}

fn pop_member(edit: &mut Edit<'_>, args: &Args<'_>, is_last: bool) -> CommandResult {
    let (timeout, keys) = args.split_last().ok_or(ErrorText::Syntax)?;
    timeout_ms(timeout)?;
    for key in keys {
        let taken = take_members(edit, key, is_last, 1)?;
        if !taken.is_empty() {
            return Ok(Reply::Array([Reply::bytes(key)].into_iter().chain(taken).collect()));
        }
    }
    Ok(Reply::NilArray)
}

impl Spec {
    /// How long a client waits with these arguments if there is no element; 0 = forever. `None` if the client
    /// does not wait.
    pub fn wait_ms(&self, arguments: &Args<'_>) -> Option<u64> {
        if self.waits_for? == Kind::Stream {
            let (options, wait_ms) = read_options(None, arguments, self.is_write()).ok()?;
            // A consumer that asks for its pending entries never waits.
            let is_new = |id: &&[u8]| **id == *b">";
            return wait_ms.filter(|_| options.group.is_none() || options.ids.iter().all(is_new));
        }
        let is_first = self.has(Flags::TIMEOUT_FIRST);
        let timeout = if is_first { arguments.first() } else { arguments.last() };
        timeout_ms(timeout?).ok()
    }
}

impl Command {
    /// Whether the command waits if it finds nothing. `XREAD` and `XREADGROUP` do so only with `BLOCK`.
    pub fn may_wait(&self) -> bool {
        matches!(self, Self::Single(call) if call.spec.is_blocking() && call.spec.wait_ms(&call.arguments()).is_some())
    }
}
