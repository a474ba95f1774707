//! `OBJECT` and `MEMORY USAGE`, which describe how a key is stored.

use quorate_resp::parse_integer;

use super::{integer, is_word, syntax};
use crate::basics::error::ErrorText;
use crate::execution::flags::Flags;
use crate::execution::spec::{Args, CommandResult, Keys, Spec, TOUCHES};
use crate::execution::view::View;
use crate::values::collection::{Collection, Kind};
use crate::values::reply::Reply;

/// The key after the name of a subcommand.
const KEY: Keys = Keys::range(2, 2, 1);
/// Redis reports the encoding `embstr` only for strings up to this length.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Redis reports the encoding `listpack` for a small collection only if no item is longer than this.
const SHORT_BYTES_MAX: usize = 64;

pub(super) static COMMANDS: &[Spec] = &[
    Spec::read(100, "object|encoding", 3, KEY, encoding)
        .with(Flags::INSPECTS)
        .since("2.2.3")
        .access(TOUCHES)
        .about("key", "Returns the name that Redis has for the way in which it would store this value."),
    Spec::read(101, "object|refcount", 3, KEY, refcount)
        .with(Flags::INSPECTS)
        .since("2.2.3")
        .access(TOUCHES)
        .about("key", "Returns 1 if the key exists."),
    Spec::read(102, "object|idletime", 3, KEY, idletime)
        .with(Flags::INSPECTS)
        .since("2.2.3")
        .access(TOUCHES)
        .about("key", "Returns how many seconds ago the key was used."),
    Spec::read(103, "object|freq", 3, KEY, freq)
        .with(Flags::INSPECTS)
        .since("4.0.0")
        .access(TOUCHES)
        .about("key", "Returns how often the key was used recently, in a database with an LFU policy."),
    Spec::read(104, "memory|usage", -3, KEY, usage)
        .with(Flags::INSPECTS)
        .group("server")
        .since("4.0.0")
        .access(TOUCHES)
        .about("key [SAMPLES count]", "Returns how much memory a key and its value use, by a fixed formula."),
];

fn encoding(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let Some(value) = view.get(args[0])? else { return Ok(Reply::Nil) };
    let name = match value.len() {
        _ if let Some(collection) = value.collection(view.state()?.seed()) => {
            encoding_of(&collection, view.context.is_corrected())
        }
        length if length > EMBEDDED_BYTES_MAX || value.kind().is_some() => "raw",
        _ if parse_integer(&value.to_bytes()).is_some() => "int",
        _ => "embstr",
    };
    Ok(Reply::bytes(name.as_bytes()))
}

/// The encoding that Redis 7.4 would report with its default settings. Below format level 10, the encoding is
/// that of Redis 7.0.
fn encoding_of(collection: &Collection, is_corrected: bool) -> &'static str {
    let are_short = |size: usize| {
        let mut names = collection.names(0..collection.len());
        collection.len() <= size && names.all(|(name, value)| name.len().max(value.len()) <= SHORT_BYTES_MAX)
    };
    match collection.kind() {
        Kind::List if is_corrected && is_packed_list(collection) => "listpack",
        Kind::List => "quicklist",
        Kind::Stream => "stream",
        Kind::Json | Kind::Bloom => "raw",
        Kind::Hash if are_short(512) && is_corrected && collection.next_deadline().is_some() => "listpackex",
        Kind::Hash if are_short(512) => "listpack",
        Kind::SortedSet if are_short(128) => "listpack",
        Kind::SortedSet => "skiplist",
        Kind::Set if collection.len() <= 512 => {
            let mut members = collection.names(0..collection.len());
            let are_integers = members.all(|(member, _)| parse_integer(member).is_some());
            match are_integers {
                true => "intset",
                false if is_corrected && are_short(128) => "listpack",
                false => "hashtable",
            }
        }
        Kind::Hash | Kind::Set => "hashtable",
    }
}

/// Whether Redis would keep the list in one listpack. A listpack has at most 8 KiB, and at least two bytes of
/// overhead for each element.
fn is_packed_list(list: &Collection) -> bool {
    const BYTES_MAX: usize = 8 << 10;
    list.bytes_between(0..list.len()) + 2 * list.len() <= BYTES_MAX
}

fn refcount(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    Ok(if view.get(args[0])?.is_some() { Reply::Integer(1) } else { Reply::Nil })
}

fn idletime(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    if view.get(args[0])?.is_some() { Err(ErrorText::NotTracked.into()) } else { Ok(Reply::Nil) }
}

/// The counts are not replicated, so the server replaces this error if the command is a read by itself.
fn freq(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    if view.get(args[0])?.is_some() { Err(ErrorText::NoFrequencies.into()) } else { Ok(Reply::Nil) }
}

fn usage(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    match args {
        [_] => {}
        [_, option, count] if is_word(option, "samples") => {
            if integer(count)? < 0 {
                return syntax();
            }
        }
        _ => return syntax(),
    }
    let Some(value) = view.get(args[0])? else { return Ok(Reply::Nil) };
    Ok(Reply::Integer(value.used_bytes(view.context.level()).cast_signed()))
}
