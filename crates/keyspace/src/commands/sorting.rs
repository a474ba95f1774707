//! `SORT`: the elements of a list, a set or a sorted set in another order, perhaps with values of other keys.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::sorted_sets::number;
use super::{integer, is_word, syntax};
use crate::basics::costs::{ITEM_NS, charged};
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::{LEVEL_OF_REAL_WORK, LEVEL_OF_RELEASE};
use crate::execution::categories::Categories;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec};
use crate::execution::view::View;
use crate::values::collection::{Collection, Kind};
use crate::values::record::Record;
use crate::values::reply::Reply;

/// The memory that is charged for a sorted element and for an item of the reply. Both numbers are part of the
/// log format.
const SORTED_BYTES: usize = 48;
const REPLY_BYTES: usize = 32;

const fn sorts(spec: Spec) -> Spec {
    spec.level(LEVEL_OF_RELEASE)
        .also(Categories::SET.and(Categories::SORTED_SET).and(Categories::LIST).and(Categories::DANGEROUS))
}

pub(super) static COMMANDS: &[Spec] = &[
    sorts(Spec::write(283, "sort", -2, Keys::FIRST, sort))
    .grows()
    .event("sortstore")
    .other_keys(other_keys)
    .reads_as(284, |_, args| !stores(args))
    .about(
        "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] [STORE destination]",
        "Returns or stores the elements of a list, a set or a sorted set in another order.",
    ),
    sorts(Spec::read(284, "sort_ro", -2, Keys::FIRST, |view, args| {
        let options = Options::parse(&args[1..], false)?;
        Ok(Reply::Array(sorted(view, args[0], &options)?))
    }))
    .since("7.0.0")
    .other_keys(other_keys)
    .about(
        "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA]",
        "The same as SORT, but stores nothing.",
    ),
];

/// The estimated work of sorting, for each element.
const SORTED_WORK: u64 = 4;
/// The cost of comparing two elements that are not in the processor's cache.
const COMPARED_NS: u64 = 25;
/// The assumed number of comparisons per element while the first elements are selected for `LIMIT`. Only the
/// selected elements are then sorted.
const SELECTING: u64 = 4;

#[derive(Default)]
struct Options<'a> {
    by: Option<&'a [u8]>,
    /// The offset and the count of `LIMIT`. A negative count means all.
    limit: Option<(i64, i64)>,
    gets: Vec<&'a [u8]>,
    is_reverse: bool,
    is_text: bool,
    destination: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(mut rest: &'a Args<'a>, stores: bool) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while let [option, more @ ..] = rest {
            let is = |word: &str| is_word(option, word);
            rest = match more {
                _ if is("asc") || is("desc") => {
                    options.is_reverse = is("desc");
                    more
                }
                _ if is("alpha") => {
                    options.is_text = true;
                    more
                }
                [start, count, more @ ..] if is("limit") => {
                    options.limit = Some((integer(start)?, integer(count)?));
                    more
                }
                [key, more @ ..] if stores && is("store") => {
                    options.destination = Some(key);
                    more
                }
                [pattern, more @ ..] if is("by") => {
                    options.by = Some(pattern);
                    more
                }
                [pattern, more @ ..] if is("get") => {
                    options.gets.push(pattern);
                    more
                }
                _ => return syntax(),
            };
        }
        Ok(options)
    }

    /// Whether the elements must be sorted. A `BY` pattern without a star gives all elements the same weight,
    /// so they need no sorting.
    fn sorts(&self) -> bool {
        self.by.is_none_or(|pattern| pattern.contains(&b'*'))
    }

    /// The indexes of the elements that `LIMIT` selects.
    fn places(&self, length: usize) -> std::ops::Range<usize> {
        let Some((start, count)) = self.limit else { return 0..length };
        let start = usize::try_from(start).unwrap_or(0).min(length);
        let end = usize::try_from(count).map_or(length, |count| start.saturating_add(count).min(length));
        start..end
    }
}

/// The keys that the command accesses besides its first key: all keys that a pattern can match, and the
/// destination.
fn other_keys<'a>(args: &'a Args<'a>) -> Vec<(&'a [u8], Access)> {
    let Ok(options) = Options::parse(args.get(1..).unwrap_or_default(), true) else { return Vec::new() };
    let patterns = options.gets.iter().chain(&options.by).filter_map(|pattern| {
        let star = pattern.iter().position(|byte| *byte == b'*')?;
        Some((&pattern[..star], Access { begins: true, ..Access::READ }))
    });
    patterns.chain(options.destination.map(|key| (key, Access::WRITE))).collect()
}

/// Whether the command stores its result.
fn stores(args: &Args<'_>) -> bool {
    Options::parse(args.get(1..).unwrap_or_default(), true)
        .map_or(true, |options| options.destination.is_some())
}

/// A pattern of `BY` or `GET`. `#` is the element itself, `*` is replaced by the element, and `->` introduces
/// a field of a hash.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    Element,
    Nothing,
    /// The parts of the key before and after the element, and the field.
    Key([&'a [u8]; 2], Option<&'a [u8]>),
}

impl<'a> Pattern<'a> {
    fn parse(pattern: &'a [u8]) -> Self {
        if pattern == b"#" {
            return Self::Element;
        }
        let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Self::Nothing };
        let (before, after) = (&pattern[..star], &pattern[star + 1..]);
        match after.windows(2).position(|two| two == b"->").filter(|at| at + 2 < after.len()) {
            Some(at) => Self::Key([before, &after[..at]], Some(&after[at + 2..])),
            None => Self::Key([before, after], None),
        }
    }
}

/// The value for which a pattern stands.
fn resolve<'a>(
    view: &View<'a>,
    pattern: Pattern<'_>,
    element: &'a [u8],
) -> Result<Option<Cow<'a, [u8]>>, CommandError> {
    let ([before, after], field) = match pattern {
        Pattern::Element => return Ok(Some(Cow::Borrowed(element))),
        Pattern::Nothing => return Ok(None),
        Pattern::Key(parts, field) => (parts, field),
    };
    let key = [before, element, after].concat();
    view.context.charge(ITEM_WORK)?;
    let Some(value) = view.get(&key)? else { return Ok(None) };
    let found = match (field, value.kind()) {
        (None, None) => Some(view.context.whole(value)?),
        (Some(field), Some(Kind::Hash)) => {
            view.hash(&key)?.and_then(|hash| hash.value(field).map(|value| Cow::Owned(value.to_vec())))
        }
        _ => None,
    };
    view.context.charge_bytes(found.as_ref().map_or(0, |found| found.len()))?;
    Ok(found)
}

/// The value by which an element is sorted.
enum Weight<'a> {
    Number(f64),
    Text(Option<Cow<'a, [u8]>>),
}

impl Weight<'_> {
    fn compare(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Number(one), Self::Number(other)) => one.partial_cmp(other).unwrap_or(Ordering::Equal),
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::Number(_), Self::Text(_)) | (Self::Text(_), Self::Number(_)) => Ordering::Equal,
        }
    }
}

/// The elements in the order in which they are stored. A sorted set is ordered by score.
fn elements(collection: &Collection) -> Vec<&[u8]> {
    let all = 0..collection.len();
    match collection.kind() {
        Kind::List => collection.elements(all).collect(),
        Kind::SortedSet => collection.scored(all).map(|(member, _)| member).collect(),
        Kind::Set | Kind::Hash | Kind::Stream | Kind::Json | Kind::Bloom => {
            collection.names(all).map(|(member, _)| member).collect()
        }
    }
}

fn sorted(view: &View<'_>, key: &[u8], options: &Options<'_>) -> Result<Vec<Reply>, CommandError> {
    let kind = match view.get(key)?.map(Record::kind) {
        None => return Ok(Vec::new()),
        Some(Some(kind @ (Kind::List | Kind::Set | Kind::SortedSet))) => kind,
        Some(_) => return Err(ErrorText::WrongType.into()),
    };
    let Some(collection) = view.collection(key, kind)? else { return Ok(Vec::new()) };
    let length = collection.len() as u64;
    let (first, all) = (options.places(collection.len()).end as u64, u64::from(length.max(2).ilog2()));
    let comparisons = (length * SELECTING + first * all).min(length * all);
    view.context.compute(comparisons * COMPARED_NS, length * SORTED_WORK)?;
    view.context.charge_bytes(collection.bytes())?;
    if view.context.has_level(LEVEL_OF_REAL_WORK) {
        charged(charge_bytes(collection.len() * SORTED_BYTES))?;
    }
    let mut elements = elements(&collection);
    // A set has no order of its own. A command that goes through the log therefore sorts a set even if `BY`
    // asks for no sorting.
    let is_forced = !options.sorts() && collection.kind() == Kind::Set && view.context.is_logged();
    if options.sorts() || is_forced {
        elements = order(view, elements, options, is_forced)?;
    } else if options.is_reverse && collection.kind() != Kind::Set {
        elements.reverse();
    }
    let mut found = Vec::new();
    let gets: Vec<Pattern<'_>> = options.gets.iter().map(|pattern| Pattern::parse(pattern)).collect();
    for element in &elements[options.places(elements.len())] {
        if options.gets.is_empty() {
            found.push(Reply::bytes(element));
        }
        for pattern in &gets {
            // Charges for the item here, because nothing else charges for a missing value.
            charged(charge_ns(ITEM_NS) && charge_bytes(REPLY_BYTES))?;
            found.push(resolve(view, *pattern, element)?.map_or(Reply::Nil, |value| Reply::bytes(&value)));
        }
    }
    Ok(found)
}

fn order<'a>(
    view: &View<'a>,
    elements: Vec<&'a [u8]>,
    options: &Options<'_>,
    is_forced: bool,
) -> Result<Vec<&'a [u8]>, CommandError> {
    let is_text = options.is_text || is_forced;
    let by = options.by.filter(|_| !is_forced).map(Pattern::parse);
    let mut weighted = Vec::with_capacity(elements.len());
    for (place, element) in elements.into_iter().enumerate() {
        let weight = match by {
            Some(pattern) => resolve(view, pattern, element)?,
            None => Some(Cow::Borrowed(element)),
        };
        let weight = match weight {
            weight if is_text => Weight::Text(weight),
            None => Weight::Number(0.0),
            // An empty text counts as 0, as in C.
            Some(text) if text.is_empty() => Weight::Number(0.0),
            Some(text) => Weight::Number(number(text.trim_ascii_start()).ok_or(ErrorText::SortNotAFloat)?),
        };
        weighted.push((weight, element, place));
    }
    let compare = |(one, element, place): &(_, &[u8], _), (other, other_element, other_place): &(_, _, _)| {
        let order = Weight::compare(one, other);
        let order = if is_text { order } else { order.then_with(|| element.cmp(other_element)) };
        let order = if options.is_reverse { order.reverse() } else { order };
        order.then_with(|| usize::cmp(place, other_place))
    };
    let end = options.places(weighted.len()).end;
    if end < weighted.len() {
        // `LIMIT` needs only the first elements in order.
        weighted.select_nth_unstable_by(end, compare);
        weighted.truncate(end);
    }
    weighted.sort_unstable_by(compare);
    Ok(weighted.into_iter().map(|(_, element, _)| element).collect())
}

fn sort(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let options = Options::parse(&args[1..], true)?;
    let found = sorted(&edit.view(), args[0], &options)?;
    let Some(destination) = options.destination else { return Ok(Reply::Array(found)) };
    edit.check_key(destination)?;
    let bytes = |reply: &Reply| {
        if let Reply::Value(value) = reply { value.to_bytes().into_owned() } else { Vec::new() }
    };
    let elements: Vec<Vec<u8>> = found.iter().map(bytes).collect();
    let names: Vec<&[u8]> = elements.iter().map(Vec::as_slice).collect();
    edit.replace(destination, Kind::List, &names, |list| list.append_elements(&names))?;
    Ok(Reply::count(elements.len()))
}
