//! Unions, intersections and differences of sorted sets. Members of ordinary sets count with score 1.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::collection_commands::{charge_names, common, counted_keys, not_negative};
use super::sorted_sets::{Scored, number, store};
use super::{integer, is_word, syntax};
use crate::basics::costs::{SORTED_KEY_NS, charged};
use crate::basics::data_budget::is_exceeded;
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_REAL_WORK;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec};
use crate::execution::view::{Context, View};
use crate::values::collection::{Collection, Found, Kind, score_from_bytes};
use crate::values::reply::Reply;

/// The cost of sorting a member twice: by name to find it in the other sets, and by score for the result.
const MAPPED_NS: u64 = 2 * SORTED_KEY_NS;

const KEYS: Keys = Keys::NONE.counted_by(1);
const DESTINATION_AND_KEYS: Keys = Keys::FIRST.counted_by(2);

type Read = fn(&View<'_>, &Args<'_>) -> CommandResult;
type Write = fn(&mut Edit<'_>, &Args<'_>) -> CommandResult;

const fn read(number: u16, name: &'static str, run: Read) -> Spec {
    Spec::read(number, name, -3, KEYS, run).group("sorted set").since("6.2.0")
}

const fn write(number: u16, name: &'static str, run: Write) -> Spec {
    let spec = Spec::write(number, name, -4, DESTINATION_AND_KEYS, run).grows().group("sorted set");
    spec.access(|_| [Access::WRITE, Access::READ]).since("2.0.0")
}

// The numbers of commands whose errors contain their name.
const ZUNION: u16 = 185;
const ZINTER: u16 = 186;
const ZDIFF: u16 = 187;
const ZUNIONSTORE: u16 = 188;
const ZINTERSTORE: u16 = 189;
const ZDIFFSTORE: u16 = 190;

const OPTIONS: &str =
    "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]";
const STORE_OPTIONS: &str =
    "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX | COUNT]";

pub(super) static COMMANDS: &[Spec] = &[
    read(ZUNION, "zunion", |view, args| answer(view, args, (ZUNION, Combination::Union)))
        .about(OPTIONS, "Returns the members of all sorted sets."),
    read(ZINTER, "zinter", |view, args| answer(view, args, (ZINTER, Combination::Intersection)))
        .about(OPTIONS, "Returns the members that all sorted sets have."),
    read(ZDIFF, "zdiff", |view, args| answer(view, args, (ZDIFF, Combination::Difference))).about(
        "numkeys key [key ...] [WITHSCORES]",
        "Returns the members of the first sorted set that no other one has.",
    ),
    write(ZUNIONSTORE, "zunionstore", |edit, args| put(edit, args, (ZUNIONSTORE, Combination::Union)))
        .about(STORE_OPTIONS, "Stores the members of all sorted sets."),
    write(ZINTERSTORE, "zinterstore", |edit, args| put(edit, args, (ZINTERSTORE, Combination::Intersection)))
        .about(STORE_OPTIONS, "Stores the members that all sorted sets have."),
    write(ZDIFFSTORE, "zdiffstore", |edit, args| put(edit, args, (ZDIFFSTORE, Combination::Difference)))
        .since("6.2.0")
        .about(
            "destination numkeys key [key ...]",
            "Stores the members of the first sorted set that no other one has.",
        ),
    read(191, "zintercard", zintercard).since("7.0.0").about(
        "numkeys key [key ...] [LIMIT limit]",
        "Returns how many members all sorted sets have, or the limit.",
    ),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Combination {
    Union,
    Intersection,
    Difference,
}

/// How the scores of one member are combined.
#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// Like `Sum`, but every score counts as 1.
    Count,
}

impl Aggregate {
    /// What a score contributes to the result.
    fn weighted(self, score: f64, weight: f64) -> f64 {
        if matches!(self, Self::Count) { weight } else { score * weight }
    }

    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            // The sum of `inf` and `-inf` is NaN, which counts as 0.
            Self::Sum | Self::Count => zero_if_nan(one + other),
            // Adding 0.0 turns -0.0 into 0.0. Otherwise, the sign of a zero result could differ.
            Self::Min => (one + 0.0).min(other + 0.0),
            Self::Max => (one + 0.0).max(other + 0.0),
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The options after the keys.
struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    has_scores: bool,
}

impl Options {
    fn parse(
        context: &Context,
        mut rest: &Args<'_>,
        keys: usize,
        combination: Combination,
        stores: bool,
    ) -> Result<Self, CommandError> {
        let has_weights = combination != Combination::Difference;
        let mut options = Self { weights: vec![1.0; keys], aggregate: Aggregate::Sum, has_scores: false };
        while let [option, after @ ..] = rest {
            rest = after;
            if has_weights && is_word(option, "weights") && after.len() >= keys {
                let (weights, after) = after.split_at(keys);
                let weights: Option<Vec<f64>> = weights.iter().map(|weight| number(weight)).collect();
                options.weights = weights.ok_or(ErrorText::WeightNotAFloat)?;
                rest = after;
            } else if let [word, after @ ..] = after
                && has_weights
                && is_word(option, "aggregate")
            {
                options.aggregate = match word {
                    _ if is_word(word, "sum") => Aggregate::Sum,
                    _ if is_word(word, "min") => Aggregate::Min,
                    _ if is_word(word, "max") => Aggregate::Max,
                    _ if is_word(word, "count") && context.has_extensions() => Aggregate::Count,
                    _ => return syntax(),
                };
                rest = after;
            } else if !stores && is_word(option, "withscores") {
                options.has_scores = true;
            } else {
                return syntax();
            }
        }
        Ok(options)
    }
}

/// Finds the set or sorted set with this key.
fn find<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<Found<'a>>, CommandError> {
    view.collection(key, Kind::SortedSet).or_else(|error| match view.collection(key, Kind::Set) {
        Ok(set) => Ok(set),
        Err(_) => Err(error),
    })
}

/// The score of a member, from its value in [`Collection::names`].
fn score_of(set: &Collection, value: &[u8]) -> f64 {
    if set.kind() == Kind::SortedSet { score_from_bytes(value) } else { 1.0 }
}

fn score(set: &Collection, member: &[u8]) -> Option<f64> {
    match set.kind() {
        Kind::SortedSet => set.score(member),
        Kind::Set | Kind::Hash | Kind::List | Kind::Stream | Kind::Json | Kind::Bloom => {
            set.contains(member).then_some(1.0)
        }
    }
}

/// Computes the union, intersection or difference. Returns its members in the order of their scores, and the
/// parsed options.
fn combine(
    view: &View<'_>,
    args: &Args<'_>,
    (command, combination): (u16, Combination),
    stores: bool,
) -> Result<(Box<Scored>, Options), CommandError> {
    if integer(args[0])? < 1 {
        return Err(CommandError::NoKeys { command });
    }
    let (keys, rest) = counted_keys(args).map_err(|_| ErrorText::Syntax)?;
    let find_all = || keys.iter().map(|key| find(view, key)).collect::<Result<Vec<_>, _>>();
    let options = Options::parse(view.context, rest, keys.len(), combination, stores);
    if view.context.is_released() {
        // As in Redis, a wrong type is reported before invalid options.
        find_all()?;
    }
    let options = options?;
    let found = find_all()?;
    let sets: Vec<Option<&Collection>> = found.iter().map(Option::as_deref).collect();
    if combination == Combination::Intersection && view.context.is_released() {
        let members = common(view.context, &sets, usize::MAX)?;
        return Ok((intersect(members, &sets, &options), options));
    }
    let mut scores: Vec<(&[u8], f64)> = Vec::new();
    let first = if combination == Combination::Union { sets.len() } else { 1 };
    let mut added: Vec<_> = sets.iter().zip(&options.weights).take(first).collect();
    if view.context.is_corrected() {
        // Redis adds the scores of the smallest set first, and the last digit of a sum depends on the order.
        added.sort_by_key(|(set, _)| set.map_or(0, Collection::len));
    }
    for (set, weight) in added {
        let Some(set) = set else { continue };
        charge_names(view.context, set, 0..set.len())?;
        // For an intersection or a difference, each member is looked up in all other sets.
        let lookups = if combination == Combination::Union { 1 } else { sets.len() };
        let count = set.len() as u64;
        view.context.compute(count * MAPPED_NS, count * ITEM_WORK * lookups as u64)?;
        for (member, value) in set.names(0..set.len()) {
            // Lower format levels charge for a second lookup of the member, so the lookup must stay at those
            // levels.
            let is_found = view.context.has_level(LEVEL_OF_REAL_WORK);
            let own = if is_found { score_of(set, value) } else { score(set, member).unwrap_or(1.0) };
            scores.push((member, zero_if_nan(options.aggregate.weighted(own, *weight))));
        }
    }
    // The sort is stable, so the scores of one member stay in the order of their sets.
    scores.sort_by_key(|(member, _)| *member);
    scores.dedup_by(|(member, own), (other, sum)| {
        let is_same = member == other;
        if is_same {
            *sum = options.aggregate.of(*sum, *own);
        }
        is_same
    });
    for (set, weight) in sets.iter().zip(&options.weights).skip(first) {
        charged(!is_exceeded())?;
        scores.retain_mut(|(member, sum)| {
            let other = set.and_then(|set| score(set, member));
            match other {
                Some(other) if combination == Combination::Intersection => {
                    *sum = options.aggregate.of(*sum, zero_if_nan(other * weight));
                    true
                }
                other => other.is_none() && combination == Combination::Difference,
            }
        });
    }
    Ok((in_order(scores.into_iter().map(|(member, score)| (member.to_vec(), score)).collect()), options))
}

/// Sorts members by score, and members with equal scores by name.
fn in_order(mut members: Vec<(Vec<u8>, f64)>) -> Box<Scored> {
    members.sort_by(|(name, one), (other_name, other)| {
        (one + 0.0).total_cmp(&(other + 0.0)).then_with(|| name.cmp(other_name))
    });
    members.into()
}

/// Computes the combined scores of the members of an intersection. Redis adds the scores of the smallest set
/// first, which matters for infinite scores.
fn intersect(members: Vec<&[u8]>, sets: &[Option<&Collection>], options: &Options) -> Box<Scored> {
    let mut sets: Vec<(&Collection, f64)> =
        sets.iter().zip(&options.weights).filter_map(|(set, weight)| Some(((*set)?, *weight))).collect();
    sets.sort_by_key(|(set, _)| set.len());
    let scored = members.into_iter().map(|member| {
        let mut scores = sets
            .iter()
            .map(|(set, weight)| options.aggregate.weighted(score(set, member).unwrap_or(1.0), *weight));
        let first = zero_if_nan(scores.next().unwrap_or_default());
        (member.to_vec(), scores.fold(first, |sum, other| options.aggregate.of(sum, other)))
    });
    in_order(scored.collect())
}

fn answer(view: &View<'_>, args: &Args<'_>, command: (u16, Combination)) -> CommandResult {
    let (members, options) = combine(view, args, command, false)?;
    let item = |(member, score): &(Vec<u8>, f64)| {
        [Reply::bytes(member)].into_iter().chain(options.has_scores.then(|| Reply::double(*score)))
    };
    let items = members.iter().flat_map(item).collect();
    Ok(if options.has_scores { Reply::Couples(items) } else { Reply::Array(items) })
}

fn put(edit: &mut Edit<'_>, args: &Args<'_>, command: (u16, Combination)) -> CommandResult {
    let (members, _) = combine(&edit.view(), &args[1..], command, true)?;
    store(edit, args[0], &members)
}

fn zintercard(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (keys, options) = counted_keys(args).map_err(|error| {
        let is_short = error == ErrorText::TooManyKeys.into();
        if is_short { ErrorText::Syntax.into() } else { error }
    })?;
    if view.context.is_released() {
        // As in Redis, a wrong type is reported before invalid options.
        let found = keys.iter().map(|key| find(view, key)).collect::<Result<Vec<_>, _>>()?;
        let sets: Vec<Option<&Collection>> = found.iter().map(Option::as_deref).collect();
        return Ok(Reply::count(common(view.context, &sets, card_limit(options)?)?.len()));
    }
    let limit = card_limit(options)?;
    let (members, _) = combine(view, &args[..=keys.len()], (191, Combination::Intersection), false)?;
    Ok(Reply::count(members.len().min(limit)))
}

fn card_limit(options: &Args<'_>) -> Result<usize, CommandError> {
    match options {
        [] => Ok(usize::MAX),
        [option, limit] if is_word(option, "limit") => {
            let limit = not_negative(limit).map_err(|_| ErrorText::LimitIsNegative)?;
            Ok(if limit == 0 { usize::MAX } else { limit })
        }
        _ => syntax(),
    }
}
