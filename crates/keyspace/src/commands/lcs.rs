//! `LCS`: the longest common subsequence of two strings.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::{integer, is_word, syntax};
use crate::basics::costs::charged;
use crate::basics::data_budget::charge_bytes;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_REAL_WORK;
use crate::execution::spec::{Args, CommandResult, Keys, Spec};
use crate::execution::view::View;
use crate::values::record::Record;
use crate::values::reply::Reply;

pub(super) static COMMANDS: &[Spec] = &[Spec::read(18, "lcs", -3, Keys::range(1, 2, 1), lcs)
    .group("string")
    .since("7.0.0")
    .group("string")
    .about(
        "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
        "Returns the longest common subsequence of two values.",
    )];

/// Comparing this number of pairs of characters counts as one unit of estimated work. Below the format level
/// `LEVEL_OF_REAL_WORK`, the memory of `Lengths` is not charged, and only the limit on estimated work keeps
/// that table within 64 MB.
const CELLS_PER_WORK: u64 = 8;
/// The cost of comparing one pair of characters, and storing the result.
const CELL_NS: u64 = 3;

#[derive(Default)]
struct Options {
    length: bool,
    matches: bool,
    with_lengths: bool,
    length_min: i64,
}

fn options(args: &Args<'_>) -> Result<Options, CommandError> {
    let mut options = Options::default();
    let mut rest = args;
    while let [option, after @ ..] = rest {
        rest = after;
        if is_word(option, "idx") {
            options.matches = true;
        } else if is_word(option, "len") {
            options.length = true;
        } else if is_word(option, "withmatchlen") {
            options.with_lengths = true;
        } else if let [length, after @ ..] = after
            && is_word(option, "minmatchlen")
        {
            options.length_min = integer(length)?.max(0);
            rest = after;
        } else {
            return syntax();
        }
    }
    if options.matches && options.length { Err(ErrorText::LcsOptions.into()) } else { Ok(options) }
}

/// The lengths of the longest common subsequences of all pairs of prefixes.
struct Lengths {
    lengths: Vec<u32>,
    width: usize,
}

impl Lengths {
    fn new(first: &[u8], second: &[u8]) -> Self {
        let width = second.len() + 1;
        let mut lengths = vec![0; (first.len() + 1) * width];
        for (row, a) in first.iter().enumerate() {
            for (column, b) in second.iter().enumerate() {
                let at = (row + 1) * width + column + 1;
                lengths[at] = if a == b {
                    lengths[at - width - 1] + 1
                } else {
                    lengths[at - width].max(lengths[at - 1])
                };
            }
        }
        Self { lengths, width }
    }

    fn at(&self, first: usize, second: usize) -> u32 {
        self.lengths[first * self.width + second]
    }
}

/// A common part: its end in both strings, and its length.
struct Match {
    ends: (usize, usize),
    length: usize,
}

fn lcs(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let options = options(&args[2..])?;
    let (first, second) = (view.string(args[0])?, view.string(args[1])?);
    let length = |value: Option<Record<'_>>| value.map_or(0, Record::len) as u64 + 1;
    let cells = length(first).saturating_mul(length(second));
    view.context.compute(cells.saturating_mul(CELL_NS), cells / CELLS_PER_WORK)?;
    if view.context.has_level(LEVEL_OF_REAL_WORK) {
        charged(charge_bytes(cells as usize * size_of::<u32>()))?;
    }
    let text =
        |value: Option<Record<'_>>| value.map(|value| value.to_bytes().into_owned()).unwrap_or_default();
    let (first, second) = (text(first), text(second));
    let lengths = Lengths::new(&first, &second);
    let length = lengths.at(first.len(), second.len());
    if options.length {
        return Ok(Reply::Integer(length.into()));
    }
    // The table is read from the end, as in Redis, so that Quorate and Redis choose the same subsequence if
    // several are equally long.
    let mut common = Vec::new();
    let mut matches: Vec<Match> = Vec::new();
    let mut is_open = false;
    let (mut i, mut j) = (first.len(), second.len());
    while i > 0 && j > 0 {
        if first[i - 1] == second[j - 1] {
            match matches.last_mut().filter(|_| is_open) {
                Some(last) => last.length += 1,
                None => matches.push(Match { ends: (i - 1, j - 1), length: 1 }),
            }
            is_open = true;
            common.push(first[i - 1]);
            (i, j) = (i - 1, j - 1);
        } else {
            is_open = false;
            if lengths.at(i - 1, j) > lengths.at(i, j - 1) { i -= 1 } else { j -= 1 }
        }
    }
    if !options.matches {
        common.reverse();
        return Ok(Reply::bytes(&common));
    }
    let is_long = |found: &&Match| found.length as i64 >= options.length_min;
    let matches = matches.iter().filter(is_long).map(|found| describe(found, options.with_lengths)).collect();
    Ok(Reply::Map(vec![("matches", Reply::Array(matches)), ("len", Reply::Integer(length.into()))]))
}

fn describe(found: &Match, with_length: bool) -> Reply {
    let range = |end: usize| Reply::Array(vec![Reply::count(end + 1 - found.length), Reply::count(end)]);
    let mut parts = vec![range(found.ends.0), range(found.ends.1)];
    if with_length {
        parts.push(Reply::count(found.length));
    }
    Reply::Array(parts)
}
