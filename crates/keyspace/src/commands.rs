//! The command table. Each file in `commands/` has the definitions (`Spec`) and functions of one family of
//! commands.
//!
//! The number of a command is part of the log format. `tests/command_numbers.txt` protects the numbers.
//!
//! **The costs in these files are part of the log format, too**, such as the constants that end in `_NS` or
//! `_WORK`. A cost decides whether a command exceeds its budget, and every server must decide alike, also
//! when it replays the log. This holds for reads as well, because a script or a transaction in the log can
//! contain them. Change a cost or a reply only for a new format level.

mod bitfield;
mod bits;
mod bloom_filters;
mod claims;
mod collection_commands;
mod combined_sets;
mod comparisons;
mod consumer_groups;
mod counters;
mod databases;
mod dumps;
mod expiry;
mod feeds;
mod field_expiry;
mod field_ttls;
mod functions;
mod geo;
mod hashes;
mod hyperloglogs;
mod increx;
mod json;
mod keys;
mod lcs;
mod lists;
pub mod messages;
mod object;
mod read_forms;
mod redelivery;
mod references;
mod scans;
mod scripting;
pub(crate) mod scripts;
pub(crate) mod search;
mod sets;
mod sorted_sets;
mod sorting;
mod stream_info;
mod streams;
mod strings;
mod trimming;
pub(crate) mod waiting;
mod zadd;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::LazyLock;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use quorate_resp::parse_integer;

pub use crate::basics::arguments::is_word;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_REAL_WORK;
use crate::execution::spec::{Spec, WRITES};
use crate::execution::view::Context;
pub(crate) use redelivery::time_to_claim_ms;
pub(crate) use streams::{id_reply, known_id as stream_id, read_options};

const FAMILIES: &[&[Spec]] = &[
    strings::COMMANDS,
    comparisons::COMMANDS,
    counters::COMMANDS,
    increx::COMMANDS,
    lcs::COMMANDS,
    expiry::COMMANDS,
    keys::COMMANDS,
    sorting::COMMANDS,
    dumps::COMMANDS,
    databases::COMMANDS,
    bits::COMMANDS,
    bitfield::COMMANDS,
    hyperloglogs::COMMANDS,
    bloom_filters::COMMANDS,
    object::COMMANDS,
    json::COMMANDS,
    search::COMMANDS,
    hashes::COMMANDS,
    field_expiry::COMMANDS,
    field_ttls::COMMANDS,
    sets::COMMANDS,
    sorted_sets::COMMANDS,
    combined_sets::COMMANDS,
    geo::COMMANDS,
    lists::COMMANDS,
    streams::COMMANDS,
    consumer_groups::COMMANDS,
    claims::COMMANDS,
    redelivery::COMMANDS,
    references::COMMANDS,
    stream_info::COMMANDS,
    waiting::COMMANDS,
    messages::COMMANDS,
    scripting::COMMANDS,
    functions::COMMANDS,
];

/// The numbers of the commands that run scripts and functions without changing anything.
pub(crate) const EVAL_RO: u16 = 232;
pub(crate) const EVALSHA_RO: u16 = 233;
pub(crate) const FCALL_RO: u16 = 238;

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 32;

/// Finds commands by their names in upper or lower case. The hash map has a fixed seed, and nothing depends
/// on its order.
#[derive(Debug)]
pub struct ByName<T>(HashMap<&'static [u8], T, FixedState>);

impl<T: Copy> ByName<T> {
    /// A table of these commands. The names must be in lower case.
    pub fn new(all: impl Iterator<Item = (&'static str, T)>) -> Self {
        Self(all.map(|(name, command)| (name.as_bytes(), command)).collect())
    }

    /// The command with this name; for a subcommand `container|name`.
    pub fn get(&self, name: &[u8]) -> Option<T> {
        let mut lower = [0; NAME_BYTES_MAX];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        self.0.get(&*lower).copied()
    }

    /// The subcommand with this name.
    pub fn subcommand(&self, container: &[u8], name: &[u8]) -> Option<T> {
        let is_possible = container.len() + name.len() < NAME_BYTES_MAX;
        if is_possible { self.get(&[container, b"|", name].concat()) } else { None }
    }
}

static BY_NAME: LazyLock<ByName<&'static Spec>> =
    LazyLock::new(|| ByName::new(all().map(|spec| (spec.name, spec))));
static BY_NUMBER: LazyLock<Vec<Option<&'static Spec>>> = LazyLock::new(|| {
    let last = all().map(|spec| usize::from(spec.number)).max().unwrap_or(0);
    let mut table = vec![None; last + 1];
    for spec in all() {
        let previous = table[usize::from(spec.number)].replace(spec);
        assert!(previous.is_none(), "two commands have number {}", spec.number);
    }
    table
});

/// All commands.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    FAMILIES.iter().copied().flatten()
}

/// The command with this name in upper or lower case; for a subcommand `container|name`.
pub fn by_name(name: &[u8]) -> Option<&'static Spec> {
    BY_NAME.get(name)
}

/// The command that these words begin with.
pub fn find(words: &[impl AsRef<[u8]>]) -> Option<&'static Spec> {
    let name = words.first()?.as_ref();
    by_name(name).or_else(|| BY_NAME.subcommand(name, words.get(1)?.as_ref()))
}

/// The command with this number in the log.
pub fn by_number(number: u16) -> Option<&'static Spec> {
    BY_NUMBER.get(usize::from(number)).copied().flatten()
}

// --- what several families use ---

/// Parses a size in the notation of Redis: `100mb` is 100 × 2^20 bytes, and `100m` is 100 × 10^6.
pub fn memory_size(argument: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(argument).ok()?;
    let digits = text.trim_end_matches(|unit: char| unit.is_ascii_alphabetic());
    let unit = match &*text[digits.len()..].to_lowercase() {
        "" | "b" => 1,
        "k" => 1_000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

fn integer(argument: &[u8]) -> Result<i64, CommandError> {
    parse_integer(argument).ok_or(ErrorText::NotAnInteger.into())
}

fn syntax<T>() -> Result<T, CommandError> {
    Err(ErrorText::Syntax.into())
}

/// Converts a range of Redis, in which negative numbers count from the end, to `start..end`.
fn range(start: i64, last: i64, length: usize) -> Range<usize> {
    if start < 0 && last < 0 && start > last { 0..0 } else { clamped_range(start, last, length) }
}

/// Converts a range like [`range`], but for `BITPOS`: a range that lies before the beginning selects the
/// first element.
fn clamped_range(start: i64, last: i64, length: usize) -> Range<usize> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let from_end = |place: i64| if place < 0 { place.saturating_add(length).max(0) } else { place };
    let (start, end) = (from_end(start), from_end(last).saturating_add(1).min(length));
    if start >= end { 0..0 } else { start as usize..end as usize }
}

/// The most bytes of an argument that an error text quotes.
const SHOWN_BYTES_MAX: usize = 128;

/// The part of an argument that an error text quotes. It is limited, because a script can cause the same
/// error many times.
fn shown<'a>(context: &Context, argument: &'a [u8]) -> Cow<'a, str> {
    let length_max = if context.has_level(LEVEL_OF_REAL_WORK) { SHOWN_BYTES_MAX } else { usize::MAX };
    String::from_utf8_lossy(&argument[..argument.len().min(length_max)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_by_name_and_number() {
        assert_eq!(find(&["gEt", "k"]).unwrap().name, "get");
        assert_eq!(find(&["OBJECT", "Encoding", "k"]).unwrap().name, "object|encoding");
        assert!(find(&["object"]).is_none() && find(&["gett"]).is_none());
        assert!(by_name(&[b'x'; 1_000]).is_none());
        assert!(all().all(|spec| by_number(spec.number) == Some(spec)));
    }

    /// Finding the keys must not panic, even if the arguments make no sense.
    #[test]
    fn keys_are_looked_for_with_any_number_of_arguments() {
        for spec in all() {
            for count in 0..9 {
                spec.needs(&vec![&b"1"[..]; count]);
            }
        }
    }

    /// A changed number would give old log entries another meaning.
    #[test]
    fn numbers_never_change() {
        let mut lines: Vec<String> = all().map(|spec| format!("{} {}\n", spec.number, spec.name)).collect();
        lines.sort_by_key(|line| line.split(' ').next().and_then(|number| number.parse::<u16>().ok()));
        let expected = include_str!("../tests/command_numbers.txt");
        assert_eq!(lines.concat(), expected, "only add lines to tests/command_numbers.txt, never change one");
    }

    #[test]
    fn every_row_is_complete() {
        for spec in all() {
            assert!(!spec.summary.is_empty() && spec.summary.ends_with('.'), "{spec:?}");
            assert_eq!(spec.name, spec.name.to_lowercase());
            assert!(spec.arity != 0 && spec.arity.unsigned_abs() as usize >= spec.names(), "{spec:?}");
        }
    }
}
