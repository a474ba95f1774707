//! Sorted sets: keys whose values consist of distinct members with scores.
//!
//! A *place* is the index of a member in the order of the scores, counted from 0.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::ops::Range;

use quorate_resp::double_text;

use super::collection_commands::{
    charge_names, counted_keys, not_negative, random_options, random_places, scan,
};
use super::sets::remove;
use super::zadd::zadd;
use super::{collection_commands, integer, is_word, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_REAL_WORK;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::list_writer::ListWriter;
use crate::execution::spec::{Args, CommandResult, Keys, Spec, TOUCHES, WRITES};
use crate::execution::view::{Context, View};
use crate::values::collection::{Collection, Found, Kind, Portion, score_from_bytes};
use crate::values::encoded_list::ListKind;
use crate::values::reply::Reply;

type Read = fn(&View<'_>, &Args<'_>) -> CommandResult;
type Write = fn(&mut Edit<'_>, &Args<'_>) -> CommandResult;

const fn read(number: u16, name: &'static str, arity: i32, run: Read) -> Spec {
    Spec::read(number, name, arity, Keys::FIRST, run).group("sorted set").since("2.0.0")
}

const fn write(number: u16, name: &'static str, arity: i32, run: Write) -> Spec {
    Spec::write(number, name, arity, Keys::FIRST, run).group("sorted set").since("2.0.0")
}

// The numbers of commands whose errors contain their name.
const ZADD: u16 = 160;
const ZRANK: u16 = 166;
const ZREVRANK: u16 = 167;

pub(super) static COMMANDS: &[Spec] = &[
    write(ZADD, "zadd", -4, zadd).grows().fast().since("1.2.0").access(WRITES).about(
        "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
        "Adds members, or changes their scores.",
    ),
    write(161, "zincrby", 4, |edit, args| zadd(edit, &[args[0], b"incr", args[1], args[2]]))
        .grows()
        .fast()
        .since("1.2.0")
        .about("key increment member", "Adds to the score of a member. A missing member has 0."),
    write(162, "zrem", -3, |edit, args| {
        edit.context.charge(args.len() as u64 * ITEM_WORK)?;
        remove(edit, args[0], Kind::SortedSet, &args[1..]).map(Reply::count)
    })
    .fast()
    .since("1.2.0")
    .access(WRITES)
    .about("key member [member ...]", "Removes members, and returns how many existed."),
    read(163, "zcard", 2, |view, args| view.count(args[0], Kind::SortedSet))
        .fast()
        .since("1.2.0")
        .access(TOUCHES)
        .about("key", "Returns the number of members."),
    read(164, "zscore", 3, |view, args| Ok(score(find(view, args[0])?.as_ref(), args[1])))
        .fast()
        .since("1.2.0")
        .about("key member", "Returns the score of a member."),
    read(165, "zmscore", -3, zmscore)
        .fast()
        .since("6.2.0")
        .about("key member [member ...]", "Returns the scores of members."),
    read(ZRANK, "zrank", -3, |view, args| rank(view, args, ZRANK))
        .first_arguments(2)
        .fast()
        .about("key member [WITHSCORE]", "Returns how many members come before this one."),
    read(ZREVRANK, "zrevrank", -3, |view, args| rank(view, args, ZREVRANK))
        .first_arguments(2)
        .fast()
        .about("key member [WITHSCORE]", "Returns how many members come after this one."),
    read(168, "zcount", 4, |view, args| count(view, args, By::Score))
        .fast()
        .about("key min max", "Returns how many members have scores in a range."),
    read(169, "zlexcount", 4, |view, args| count(view, args, By::Member)).fast().since("2.8.9").about(
        "key min max",
        "Returns how many members are in a range of names. All must have the same score.",
    ),
    read(170, "zrange", -4, |view, args| {
        let options = Options::parse(&args[3..], By::Place, false, true)?;
        select(view, args[0], [args[1], args[2]], &options)
    })
    .since("1.2.0")
    .about(
        "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        "Returns members in a range.",
    ),
    read(171, "zrevrange", -4, |view, args| {
        let mut options = Options { is_reverse: true, ..Options::new(By::Place) };
        match &args[3..] {
            [] => {}
            [option] if is_word(option, "withscores") => options.has_scores = true,
            _ => return syntax(),
        }
        select(view, args[0], [args[1], args[2]], &options)
    })
    .since("1.2.0")
    .about("key start stop [WITHSCORES]", "Returns members in a range, the highest score first."),
    read(172, "zrangebyscore", -4, |view, args| by(view, args, By::Score, false))
        .since("1.0.5")
        .about("key min max [WITHSCORES] [LIMIT offset count]", "Returns members with scores in a range."),
    read(173, "zrevrangebyscore", -4, |view, args| by(view, args, By::Score, true))
        .since("2.2.0")
        .about("key max min [WITHSCORES] [LIMIT offset count]", "The same, the highest score first."),
    read(174, "zrangebylex", -4, |view, args| by(view, args, By::Member, false))
        .since("2.8.9")
        .about("key min max [LIMIT offset count]", "Returns members in a range of names."),
    read(175, "zrevrangebylex", -4, |view, args| by(view, args, By::Member, true))
        .since("2.8.9")
        .about("key max min [LIMIT offset count]", "The same, the last name first."),
    write(176, "zrangestore", -5, zrangestore)
        .grows()
        .keys(Keys::range(1, 2, 1))
        .since("6.2.0")
        .access(super::sets::STORES)
        .about("dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]", "Stores members in a range."),
    write(177, "zremrangebyrank", 4, |edit, args| remove_range(edit, args, By::Place))
        .access(WRITES)
        .about("key start stop", "Removes members by their places."),
    write(178, "zremrangebyscore", 4, |edit, args| remove_range(edit, args, By::Score))
        .since("1.2.0")
        .access(WRITES)
        .about("key min max", "Removes members with scores in a range."),
    write(179, "zremrangebylex", 4, |edit, args| remove_range(edit, args, By::Member))
        .since("2.8.9")
        .access(WRITES)
        .about("key min max", "Removes members in a range of names."),
    write(180, "zpopmin", -2, |edit, args| pop(edit, args, false))
        .fast()
        .since("5.0.0")
        .about("key [count]", "Removes the members with the lowest scores and returns them."),
    write(181, "zpopmax", -2, |edit, args| pop(edit, args, true))
        .fast()
        .since("5.0.0")
        .about("key [count]", "Removes the members with the highest scores and returns them."),
    write(182, "zmpop", -4, zmpop).keys(Keys::NONE.counted_by(1)).since("7.0.0").about(
        "numkeys key [key ...] MIN | MAX [COUNT count]",
        "Removes members from the first sorted set that exists, and returns them.",
    ),
    read(183, "zrandmember", -2, zrandmember)
        .since("6.2.0")
        .about("key [count [WITHSCORES]]", "Returns random members."),
    read(184, "zscan", -3, |view, args| {
        scan(view, args, Kind::SortedSet, |items, member, score| {
            items.extend([
                Reply::bytes(member),
                Reply::bytes(score_text(view.context, score_from_bytes(score)).as_bytes()),
            ]);
        })
    })
    .since("2.8.0")
    .about(
        "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        "Returns a part of the members, and a cursor for the next one.",
    ),
];

/// Formats a score. Below `LEVEL_OF_RELEASE`, very large and very small scores have another text. That text
/// must not change, because a session can store the reply.
fn score_text(context: &Context, score: f64) -> String {
    let size = score.abs();
    match context.is_released() || size < 1e17 && (size >= 1e-5 || score == 0.0) || score.is_infinite() {
        true => double_text(score),
        false => format!("{score:e}"),
    }
}

/// Members with their scores.
pub(super) type Scored = [(Vec<u8>, f64)];

/// How the limits of a range are interpreted: by rank, by score or by member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Place,
    Score,
    /// By the bytes of the members, which must all have the same score.
    Member,
}

struct Options {
    by: By,
    is_reverse: bool,
    has_scores: bool,
    /// How many members to skip, and how many to return (negative: all).
    limit: Option<(i64, i64)>,
}

impl Options {
    fn new(by: By) -> Self {
        Self { by, is_reverse: false, has_scores: false, limit: None }
    }

    /// Parses the options. `is_general` also allows the options of `ZRANGE`, the command that replaces all
    /// other range commands.
    fn parse(mut rest: &Args<'_>, by: By, is_reverse: bool, is_general: bool) -> Result<Self, CommandError> {
        let mut options = Self { is_reverse, ..Self::new(by) };
        while let [option, after @ ..] = rest {
            rest = after;
            if is_word(option, "withscores") && (is_general || by != By::Member) {
                options.has_scores = true;
            } else if let [offset, count, after @ ..] = after
                && is_word(option, "limit")
            {
                options.limit = Some((integer(offset)?, integer(count)?));
                rest = after;
            } else if is_general && is_word(option, "rev") {
                options.is_reverse = true;
            } else if is_general && is_word(option, "byscore") {
                options.by = By::Score;
            } else if is_general && is_word(option, "bylex") {
                options.by = By::Member;
            } else {
                return syntax();
            }
        }
        match options.by {
            By::Place if options.limit.is_some() => Err(ErrorText::LimitWithoutRange.into()),
            By::Member if options.has_scores => Err(ErrorText::LexWithScores.into()),
            By::Place | By::Score | By::Member => Ok(options),
        }
    }
}

pub(super) fn find<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<Found<'a>>, CommandError> {
    view.collection(key, Kind::SortedSet)
}

fn score(set: Option<&Found<'_>>, member: &[u8]) -> Reply {
    set.and_then(|set| set.score(member)).map_or(Reply::Nil, Reply::double)
}

fn zmscore(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let set = find(view, args[0])?;
    view.context.charge(args.len() as u64 * ITEM_WORK)?;
    Ok(Reply::Array(args[1..].iter().map(|member| score(set.as_ref(), member)).collect()))
}

fn rank(view: &View<'_>, args: &Args<'_>, command: u16) -> CommandResult {
    let has_score = match &args[2..] {
        [] => false,
        [option] if is_word(option, "withscore") && view.context.is_released() => true,
        _ if view.context.is_released() => return syntax(),
        _ => return Err(CommandError::ArgumentCount { command }),
    };
    let set = find(view, args[0])?;
    let found = set.as_deref().and_then(|set| Some((set.len(), set.rank(args[1])?)));
    Ok(match found {
        None if has_score => Reply::NilArray,
        None => Reply::Nil,
        Some((length, (place, score))) => {
            let place = Reply::count(if command == ZREVRANK { length - 1 - place } else { place });
            if has_score { Reply::Array(vec![place, Reply::double(score)]) } else { place }
        }
    })
}

/// Parses a floating-point number as C does, but refuses NaN.
pub(super) fn number(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let number = text.parse::<f64>().ok().filter(|number| !number.is_nan())?;
    // A number that overflows is an error, and not infinity.
    (number.is_finite() || !text.contains(|letter: char| letter.is_ascii_digit())).then_some(number)
}

// --- changes ---

/// Removes the members at these places.
fn remove_places(edit: &mut Edit<'_>, key: &[u8], places: Range<usize>) -> Result<(), CommandError> {
    edit.context.charge(places.len() as u64 * ITEM_WORK)?;
    let view = edit.view();
    let Some(set) = find(&view, key)?.filter(|_| !places.is_empty()) else { return Ok(()) };
    if let Found::Open(set) = &set {
        edit.context.note_places(set, &places, Portion::COPIED);
    }
    if edit.context.has_level(LEVEL_OF_REAL_WORK) {
        return edit.collection(key, Kind::SortedSet, |set| set.remove_places(places));
    }
    let members: Vec<Vec<u8>> = set.scored(places).map(|(member, _)| member.to_vec()).collect();
    edit.collection(key, Kind::SortedSet, |set| {
        members.iter().for_each(|member| {
            set.remove(member);
        });
    })
}

fn remove_range(edit: &mut Edit<'_>, args: &Args<'_>, by: By) -> CommandResult {
    let places = places(&edit.view(), args[0], [args[1], args[2]], &Options::new(by))?;
    let count = places.len();
    remove_places(edit, args[0], places)?;
    Ok(Reply::count(count))
}

/// Removes up to `count` members with the lowest scores (with `is_last`: the highest scores), and returns
/// them with their scores.
pub(super) fn take(
    edit: &mut Edit<'_>,
    key: &[u8],
    is_last: bool,
    count: usize,
) -> Result<Vec<Reply>, CommandError> {
    let view = edit.view();
    let Some(set) = find(&view, key)? else { return Ok(Vec::new()) };
    let count = count.min(set.len());
    let places = if is_last { set.len() - count..set.len() } else { 0..count };
    charge_names(edit.context, &set, places.clone())?;
    let taken = items(&set, places.clone(), is_last, true);
    edit.event = if is_last { "zpopmax" } else { "zpopmin" };
    remove_places(edit, key, places)?;
    Ok(taken)
}

fn pop(edit: &mut Edit<'_>, args: &Args<'_>, is_last: bool) -> CommandResult {
    let count = match args {
        [_] => None,
        [_, count] => Some(not_negative(count)?),
        _ => return syntax(),
    };
    let taken = take(edit, args[0], is_last, count.unwrap_or(1))?;
    Ok(if count.is_some() { Reply::Couples(taken) } else { Reply::Array(taken) })
}

pub(super) fn zmpop(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (keys, options) = counted_keys(args)?;
    let is_last = |word: &[u8]| match word {
        _ if is_word(word, "min") => Ok(false),
        _ if is_word(word, "max") => Ok(true),
        _ => syntax(),
    };
    let (is_last, count) = match options {
        [end] => (is_last(end)?, 1),
        [end, option, count] if is_word(option, "count") => {
            let count = integer(count).ok().and_then(|count| usize::try_from(count).ok());
            (is_last(end)?, count.filter(|count| *count > 0).ok_or(ErrorText::CountNotPositive)?)
        }
        _ => return syntax(),
    };
    for key in keys {
        let taken = take(edit, key, is_last, count)?;
        if !taken.is_empty() {
            let couples = taken.chunks(2).map(|couple| Reply::Array(couple.to_vec()));
            return Ok(Reply::Array(vec![Reply::bytes(key), Reply::Array(couples.collect())]));
        }
    }
    Ok(Reply::NilArray)
}

// --- ranges ---

/// Parses one limit of a score range. Also returns whether the limit is exclusive (it begins with `(`).
fn score_limit(text: &[u8]) -> Result<(f64, bool), CommandError> {
    let (text, is_open) = text.strip_prefix(b"(").map_or((text, false), |text| (text, true));
    // As in C, an empty text is 0.
    let limit = if text.is_empty() { Some(0.0) } else { number(text) };
    Ok((limit.ok_or(ErrorText::ScoreNotAFloat)?, is_open))
}

/// Parses one limit of a range of members. The returned function finds the first place of the range, or with
/// `is_end` the place after its end.
fn member_limit(text: &[u8], is_end: bool) -> Result<impl Fn(&Collection) -> usize, CommandError> {
    let valid = match text {
        b"-" | b"+" | [b'[' | b'(', ..] => text.to_vec(),
        _ => return Err(ErrorText::InvalidLexRange.into()),
    };
    Ok(move |set: &Collection| {
        let score = set.scored(0..1).next().map_or(0.0, |(_, score)| score);
        match &valid[..] {
            b"-" => 0,
            b"+" => set.len(),
            limit => match set.place_of(score, &limit[1..]) {
                Err(place) => place,
                // The member itself is in the range if the limit begins with `[`.
                Ok(place) => place + usize::from(is_end == (limit[0] == b'[')),
            },
        }
    })
}

fn has_different_scores(set: &Collection) -> bool {
    let score_at = |place: usize| set.scored(place..place + 1).next().map(|(_, score)| score);
    score_at(0) != score_at(set.len() - 1)
}

/// The places of a range of members, in a set whose scores are not all equal. As in Redis, the result begins
/// with the first member that is not before the range, and ends before the next member that is after the
/// range. The result is empty if the last member is before the range, or the first member is after it.
fn places_by_member(
    context: &Context,
    set: &Collection,
    [min, max]: [&[u8]; 2],
) -> Result<Range<usize>, CommandError> {
    charge_names(context, set, 0..set.len())?;
    let has_begun = |member: &[u8]| match min {
        b"-" => true,
        [b'[', min @ ..] => member >= min,
        [b'(', min @ ..] => member > min,
        _ => false,
    };
    let is_over = |member: &[u8]| match max {
        b"+" => false,
        [b'[', max @ ..] => member > max,
        [b'(', max @ ..] => member >= max,
        _ => true,
    };
    let members = || set.scored(0..set.len()).map(|(member, _)| member).enumerate();
    let end_at = |place: usize| set.scored(place..place + 1).next().map_or(&[][..], |(member, _)| member);
    if !has_begun(end_at(set.len() - 1)) || is_over(end_at(0)) {
        return Ok(0..0);
    }
    let start = members().find(|(_, member)| has_begun(member)).map_or(set.len(), |(place, _)| place);
    let end = members().skip(start).find(|(_, member)| is_over(member));
    Ok(start..end.map_or(set.len(), |(place, _)| place))
}

/// The places of a range, in ascending order even if it is read in reverse.
fn places(
    view: &View<'_>,
    key: &[u8],
    limits: [&[u8]; 2],
    options: &Options,
) -> Result<Range<usize>, CommandError> {
    let [first, last] = limits;
    let [min, max] = if options.is_reverse { [last, first] } else { [first, last] };
    let places = match options.by {
        By::Place => {
            let (start, last) = (integer(first)?, integer(last)?);
            let Some(set) = find(view, key)? else { return Ok(0..0) };
            let places = collection_commands::places(start, last, set.len());
            if options.is_reverse { set.len() - places.end..set.len() - places.start } else { places }
        }
        By::Score => {
            let ((min, min_is_open), (max, max_is_open)) = (score_limit(min)?, score_limit(max)?);
            let Some(set) = find(view, key)? else { return Ok(0..0) };
            let before = |score| match set.place_of(score, b"") {
                Ok(place) | Err(place) => place,
            };
            let start = if min_is_open { set.place_after(min) } else { before(min) };
            let end = if max_is_open { before(max) } else { set.place_after(max) };
            start..end
        }
        By::Member => {
            let (start, end) = (member_limit(min, false)?, member_limit(max, true)?);
            let Some(set) = find(view, key)? else { return Ok(0..0) };
            match view.context.is_released() && has_different_scores(&set) {
                true => places_by_member(view.context, &set, [min, max])?,
                false => start(&set)..end(&set),
            }
        }
    };
    let Some((offset, count)) = options.limit else { return Ok(places.start..places.end.max(places.start)) };
    let Ok(offset) = usize::try_from(offset) else { return Ok(0..0) };
    let length = places.len();
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(length.saturating_sub(offset));
    let start = if options.is_reverse { length.saturating_sub(offset) - count } else { offset.min(length) };
    Ok(places.start + start..places.start + start + count)
}

fn count(view: &View<'_>, args: &Args<'_>, by: By) -> CommandResult {
    Ok(Reply::count(places(view, args[0], [args[1], args[2]], &Options::new(by))?.len()))
}

/// The reply items for the members at these places. With `has_scores`, each member is followed by its score.
fn items(set: &Collection, places: Range<usize>, is_reverse: bool, has_scores: bool) -> Vec<Reply> {
    let mut found: Vec<(&[u8], f64)> = set.scored(places).collect();
    if is_reverse {
        found.reverse();
    }
    let item =
        |(member, score)| [Reply::bytes(member)].into_iter().chain(has_scores.then(|| Reply::double(score)));
    found.into_iter().flat_map(item).collect()
}

fn select(view: &View<'_>, key: &[u8], limits: [&[u8]; 2], options: &Options) -> CommandResult {
    let places = places(view, key, limits, options)?;
    let kind = if options.has_scores { ListKind::Scored } else { ListKind::Array };
    let Some(set) = find(view, key)? else { return Ok(kind.with(Vec::new())) };
    let bytes = charge_names(view.context, &set, places.clone())?;
    // As text, a score can be twice as long as in the set, and so needs the room of two items.
    let mut list =
        ListWriter::new(view.context, kind, places.len() * if options.has_scores { 3 } else { 1 }, bytes);
    let push = |(member, score)| match options.has_scores {
        true => list.push_scored(member, score),
        false => list.push(member),
    };
    match options.is_reverse {
        true => Vec::from_iter(set.scored(places)).into_iter().rev().for_each(push),
        false => set.scored(places).for_each(push),
    }
    Ok(list.finish())
}

fn by(view: &View<'_>, args: &Args<'_>, by: By, is_reverse: bool) -> CommandResult {
    let options = Options::parse(&args[3..], by, is_reverse, false)?;
    select(view, args[0], [args[1], args[2]], &options)
}

fn zrangestore(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let options = Options::parse(&args[4..], By::Place, false, true)?;
    if options.has_scores {
        return syntax();
    }
    let view = edit.view();
    let places = places(&view, args[1], [args[2], args[3]], &options)?;
    let mut found: Vec<(Vec<u8>, f64)> = Vec::new();
    if let Some(set) = find(&view, args[1])? {
        charge_names(view.context, &set, places.clone())?;
        found = set.scored(places).map(|(member, score)| (member.to_vec(), score)).collect();
    }
    store(edit, args[0], &found)
}

/// Replaces the value of a key by a sorted set with these members.
pub(super) fn store(edit: &mut Edit<'_>, key: &[u8], members: &Scored) -> CommandResult {
    let names: Vec<&[u8]> = members.iter().map(|(member, _)| &member[..]).collect();
    let is_filled = edit.context.has_level(LEVEL_OF_REAL_WORK);
    edit.replace(key, Kind::SortedSet, &names, |set| match is_filled {
        true => set.fill_scored(members),
        false => members.iter().for_each(|(member, score)| {
            set.set_score(member, *score);
        }),
    })?;
    Ok(Reply::count(members.len()))
}

fn zrandmember(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (count, has_scores) = random_options(args, "withscores")?;
    let known = find(view, args[0])?;
    let set = known.as_deref();
    let places = random_places(view.context, set.map_or(0, Collection::len), count.unwrap_or(1))?;
    let mut found = Vec::new();
    for place in places {
        view.context.charge(ITEM_WORK)?;
        view.context.charge_bytes(set.map_or(0, |set| set.bytes_between(place..place + 1)))?;
        found.extend(set.iter().flat_map(|set| items(set, place..place + 1, false, has_scores)));
    }
    Ok(match count {
        None => found.pop().unwrap_or(Reply::Nil),
        Some(_) if has_scores => Reply::Couples(found),
        Some(_) => Reply::Array(found),
    })
}
