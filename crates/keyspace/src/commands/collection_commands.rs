//! Helpers that the commands for hashes, sets and sorted sets share.
//!
//! A *name* is a field of a hash, or a member of a set or sorted set. A *place* is the index of an item in
//! its collection. A *unit of work* is the unit in which a command estimates its own work
//! (`Context::charge`).
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{integer, is_word, syntax};
use crate::basics::costs::SORTED_KEY_NS;
use crate::basics::error::{CommandError, ErrorText};
use crate::execution::edit::ITEM_WORK;
use crate::execution::spec::{Args, CommandResult};
use crate::execution::view::{Context, View};
use crate::structures::glob::{matches, steps_max};
use crate::values::collection::{Collection, Kind, Portion};
use crate::values::reply::Reply;

/// The number of steps of [`matches`] that count as one unit of work.
pub(super) const STEPS_PER_WORK: usize = 100;
/// The most keys or fields that one scan call examines, whatever `COUNT` says, because nothing else runs
/// meanwhile. **Part of the log format:** what a script writes can depend on the reply.
pub(super) const SCANNED_MAX: usize = 10_000;

/// The options of `SCAN` and its relatives.
pub(super) struct ScanOptions<'a> {
    pub(super) cursor: u64,
    pub(super) pattern: Option<&'a [u8]>,
    pub(super) count: usize,
}

impl<'a> ScanOptions<'a> {
    /// Parses the cursor and the options. `own` parses the options of one particular command: it gets an
    /// option with all following arguments, and returns how many arguments it has used, or 0 if the option is
    /// unknown.
    pub(super) fn parse(
        cursor: &[u8],
        mut rest: &'a Args<'a>,
        mut own: impl FnMut(&'a Args<'a>) -> usize,
    ) -> Result<Self, CommandError> {
        let cursor = std::str::from_utf8(cursor).ok().and_then(|text| text.parse::<u64>().ok());
        let mut options = Self { cursor: cursor.ok_or(ErrorText::InvalidCursor)?, pattern: None, count: 10 };
        while let Some(option) = rest.first() {
            let used = match rest.get(1) {
                Some(pattern) if is_word(option, "match") => {
                    options.pattern = Some(pattern);
                    2
                }
                Some(count) if is_word(option, "count") => {
                    let count = usize::try_from(integer(count)?).ok().filter(|count| *count > 0);
                    options.count = count.ok_or(ErrorText::Syntax)?.min(SCANNED_MAX);
                    2
                }
                _ => own(rest),
            };
            if used == 0 {
                return syntax();
            }
            rest = &rest[used..];
        }
        Ok(options)
    }
}

/// `ZSCAN` returns a sorted set with at most this many members in one reply, ordered by score. Some Redis
/// clients rely on that order.
const ORDERED_MAX: usize = 128;

/// Runs `HSCAN`, `SSCAN` or `ZSCAN`. `item` adds a name and its value to the reply.
pub(super) fn scan(
    view: &View<'_>,
    args: &Args<'_>,
    kind: Kind,
    item: impl Fn(&mut Vec<Reply>, &[u8], &[u8]),
) -> CommandResult {
    let mut is_short = false;
    let ScanOptions { cursor, pattern, count } = ScanOptions::parse(args[1], &args[2..], |rest| {
        if kind == Kind::SortedSet {
            let is_known = view.context.is_extension(rest[0], "noscores");
            is_short |= is_known;
            return is_known.into();
        }
        let has_level = view.context.is_released();
        is_short |= kind == Kind::Hash && has_level && is_word(rest[0], "novalues");
        is_short.into()
    })?;
    let (mut next, mut items) = (0, Vec::new());
    let found = match kind {
        Kind::Hash => view.hash(args[0])?,
        Kind::Set | Kind::SortedSet | Kind::List | Kind::Stream | Kind::Json | Kind::Bloom => {
            view.collection(args[0], kind)?
        }
    };
    if let Some(collection) = found {
        let is_small =
            kind == Kind::SortedSet && collection.len() <= ORDERED_MAX && view.context.is_released();
        let places = if is_small && cursor == 0 {
            0..collection.len()
        } else {
            let places;
            (next, places) = collection.scan(cursor, count);
            places
        };
        let bytes: usize =
            collection.names(places.clone()).map(|(name, value)| name.len() + value.len()).sum();
        view.context.charge(places.len() as u64)?;
        view.context.charge_bytes(bytes)?;
        let mut names: Vec<_> = collection.names(places).collect();
        if is_small {
            names.sort_unstable_by_key(|(name, score)| (*score, *name));
        }
        for (name, value) in names {
            if let Some(pattern) = pattern {
                let steps = steps_max(pattern, name.len());
                view.context.compute(steps as u64, (steps / STEPS_PER_WORK) as u64)?;
                if !matches(pattern, name) {
                    continue;
                }
            }
            item(&mut items, name, value);
            if is_short {
                // `NOVALUES` drops the value, and `NOSCORES` the score.
                items.pop();
            }
        }
    }
    Ok(Reply::Array(vec![Reply::bytes(next.to_string().as_bytes()), Reply::Array(items)]))
}

/// Parses the number of items that a command removes and returns.
pub(super) fn not_negative(count: &[u8]) -> Result<usize, CommandError> {
    let count = integer(count).ok().and_then(|count| usize::try_from(count).ok());
    count.ok_or(ErrorText::NotPositive.into())
}

/// Splits `numkeys key [key ...] rest` into the keys and the rest.
pub(super) fn counted_keys<'a>(args: &'a Args<'a>) -> Result<(&'a Args<'a>, &'a Args<'a>), CommandError> {
    let [number, rest @ ..] = args else { return syntax() };
    let number = integer(number).ok().and_then(|number| usize::try_from(number).ok()).unwrap_or(0);
    if number == 0 {
        return Err(ErrorText::InvalidNumberOfKeys.into());
    }
    rest.split_at_checked(number).ok_or(ErrorText::TooManyKeys.into())
}

/// The intersection of these collections, with at most `count_max` names. Iterates over the smallest
/// collection.
pub(super) fn common<'a>(
    context: &Context,
    collections: &[Option<&'a Collection>],
    count_max: usize,
) -> Result<Vec<&'a [u8]>, CommandError> {
    let length = |at: &usize| collections[*at].map_or(0, Collection::len);
    let smallest = (0..collections.len()).min_by_key(length).unwrap_or(0);
    let Some(first) = collections.get(smallest).copied().flatten() else { return Ok(Vec::new()) };
    let work = ITEM_WORK * collections.len() as u64;
    let is_short = count_max < first.len();
    if !is_short {
        context.charge(first.len() as u64 * work)?;
        charge_names(context, first, 0..first.len())?;
    }
    let is_other = |(at, _): &(usize, &Option<&Collection>)| *at != smallest;
    let mut found = Vec::new();
    for (name, _) in first.names(0..first.len()) {
        if found.len() >= count_max {
            break;
        }
        if is_short {
            context.charge(work)?;
            context.charge_bytes(name.len())?;
        }
        let mut others = collections.iter().enumerate().filter(is_other);
        if others.all(|(_, other)| other.is_some_and(|other| other.contains(name))) {
            found.push(name);
        }
    }
    Ok(found)
}

/// Adds the work of reading these items to the command's estimate, and returns their bytes.
pub(super) fn charge_names(
    context: &Context,
    collection: &Collection,
    places: Range<usize>,
) -> Result<usize, CommandError> {
    context.note_places(collection, &places, Portion::COPIED);
    context.charge(places.len() as u64)?;
    let bytes = collection.bytes_between(places);
    context.charge_bytes(bytes).map(|()| bytes)
}

/// A copy of these bytes as a reply.
pub(super) fn copy(context: &Context, bytes: &[u8]) -> CommandResult {
    context.charge_bytes(bytes.len())?;
    Ok(Reply::bytes(bytes))
}

/// Converts the inclusive range from `start` to `last` to a range of places. Negative numbers count from the
/// end.
pub(super) fn places(start: i64, last: i64, length: usize) -> Range<usize> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let from_end = |place: i64| if place < 0 { place.saturating_add(length) } else { place };
    let (start, end) = (from_end(start).max(0), from_end(last).saturating_add(1).min(length));
    if start >= end { 0..0 } else { start as usize..end as usize }
}

/// Parses `key [count [word]]`. Returns the count, and whether the word is present.
pub(super) fn random_options(args: &Args<'_>, word: &str) -> Result<(Option<i64>, bool), CommandError> {
    let [_, count, options @ ..] = args else { return Ok((None, false)) };
    let count = integer(count)?;
    match options {
        [] => Ok((Some(count), false)),
        [option] if is_word(option, word) => Ok((Some(count), true)),
        _ => syntax(),
    }
}

/// Random places below `length`. With a positive `count`, the places are distinct. With a negative `count`, a
/// place can occur several times.
pub(super) fn random_places(
    context: &Context,
    length: usize,
    count: i64,
) -> Result<Vec<usize>, CommandError> {
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let number = if count < 0 { wanted } else { wanted.min(length) };
    if length == 0 {
        return Ok(Vec::new());
    }
    context.note_items(number, Portion::COPIED.items());
    context.compute(number as u64 * SORTED_KEY_NS, number as u64)?;
    let below = |limit: usize| (context.random() % limit as u64) as usize;
    if count < 0 {
        return Ok((0..number).map(|_| below(length)).collect());
    }
    // Each number below `length` is equally probable, and none occurs twice (Floyd's algorithm).
    let mut chosen = BTreeSet::new();
    for last in length - number..length {
        let place = below(last + 1);
        chosen.insert(if chosen.contains(&place) { last } else { place });
    }
    Ok(chosen.into_iter().collect())
}
