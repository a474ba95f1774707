//! The geospatial commands, on sorted sets whose scores encode locations on the earth.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::sorted_sets::number;
use super::zadd::zadd;
use super::{integer, is_word, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::{LEVEL_OF_REAL_WORK, LEVEL_OF_RELEASE};
use crate::execution::categories::Categories;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::list_writer::ListWriter;
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec};
use crate::execution::view::{Context, View};
use crate::structures::geohash::{Place, Shape};
use crate::values::collection::{self, Collection, Kind};
use crate::values::encoded_list::ListKind;
use crate::values::reply::Reply;

/// The estimated work (`Context::charge`) of computing one distance.
const PLACE_WORK: u64 = 2;

type Read = fn(&View<'_>, &Args<'_>) -> CommandResult;
type Write = fn(&mut Edit<'_>, &Args<'_>) -> CommandResult;

const fn read(number: u16, name: &'static str, arity: i32, run: Read) -> Spec {
    of_places(Spec::read(number, name, arity, Keys::FIRST, run))
}

const fn write(number: u16, name: &'static str, arity: i32, run: Write) -> Spec {
    of_places(Spec::write(number, name, arity, Keys::FIRST, run))
}

const fn of_places(spec: Spec) -> Spec {
    spec.group("geo").since("3.2.0").level(LEVEL_OF_RELEASE).also(Categories::GEO)
}

pub(super) static COMMANDS: &[Spec] = &[
    write(270, "geoadd", -5, geoadd)
        .grows()
        .event("zadd")
        .access(super::WRITES)
        .about(
            "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
            "Adds members at places, or moves them.",
        ),
    read(271, "geodist", -4, geodist).about("key member1 member2 [M | KM | FT | MI]", "Returns the distance of two members."),
    read(272, "geohash", -2, |view, args| {
        of_members(view, args, &Reply::Nil, |place| Reply::bytes(place.text().as_bytes()))
    })
    .about("key [member [member ...]]", "Returns the places of members as short texts."),
    read(273, "geopos", -2, |view, args| of_members(view, args, &Reply::NilArray, position))
        .about("key [member [member ...]]", "Returns the longitudes and latitudes of members."),
    read(274, "geosearch", -7, |view, args| search(view, args, &Query::SEARCH)).since("6.2.0").about(
        "key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius M | KM | FT | MI | BYBOX width height M | KM | FT | MI \
         [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        "Returns the members in an area.",
    ),
    write(275, "geosearchstore", -8, |edit, args| store(edit, args, Some(args[0]), &Query::SEARCH_STORE))
        .grows()
        .keys(Keys::range(1, 2, 1))
        .since("6.2.0")
        .access(|_| [Access::WRITE, Access::READ])
        .about(
            "destination source FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius M | KM | FT | MI | BYBOX width height \
             M | KM | FT | MI [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
            "Stores the members in an area.",
        ),
    write(276, "georadius", -6, |edit, args| store(edit, args, None, &Query::RADIUS))
        .grows()
        .event("georadiusstore")
        .other_keys(|args| stored(args, false))
        .reads_as(278, |_, args| destination(args, false).is_none())
        .about(
        "key longitude latitude radius M | KM | FT | MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] \
         [STORE key | STOREDIST key]",
        "Returns the members in a circle. An old form of GEOSEARCH.",
    ),
    write(277, "georadiusbymember", -5, |edit, args| store(edit, args, None, &Query::BY_MEMBER))
        .grows()
        .event("georadiusstore")
        .other_keys(|args| stored(args, true))
        .reads_as(279, |_, args| destination(args, true).is_none())
        .about(
            "key member radius M | KM | FT | MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] \
             [STORE key | STOREDIST key]",
            "Returns the members in a circle around one of them. An old form of GEOSEARCH.",
        ),
    read(278, "georadius_ro", -6, |view, args| search(view, args, &Query { stores: false, ..Query::RADIUS }))
        .since("3.2.10")
        .about(
            "key longitude latitude radius M | KM | FT | MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
            "The same as GEORADIUS, but stores nothing.",
        ),
    read(279, "georadiusbymember_ro", -5, |view, args| {
        search(view, args, &Query { stores: false, ..Query::BY_MEMBER })
    })
    .since("3.2.10")
    .about(
        "key member radius M | KM | FT | MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        "The same as GEORADIUSBYMEMBER, but stores nothing.",
    ),
];

fn find<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<collection::Found<'a>>, CommandError> {
    view.collection(key, Kind::SortedSet)
}

fn degrees(longitude: &[u8], latitude: &[u8]) -> Result<Place, CommandError> {
    let [Some(longitude), Some(latitude)] = [longitude, latitude].map(number) else {
        return Err(ErrorText::NotAFloat.into());
    };
    let [longitude_bits, latitude_bits] = [longitude, latitude].map(f64::to_bits);
    let wrong = CommandError::InvalidPlace { longitude: longitude_bits, latitude: latitude_bits };
    Place::new(longitude, latitude).ok_or(wrong)
}

/// The largest coordinate that an error text shows. For huge coordinates, the error text of Redis has
/// hundreds of digits.
const SHOWN_DEGREES_MAX: f64 = 1e9;

/// Replaces the error about huge coordinates by an error with a short text, because a script can cause the
/// error many times.
fn shortened(context: &Context, error: CommandError) -> CommandError {
    let CommandError::InvalidPlace { longitude, latitude } = error else { return error };
    let is_short = |bits| f64::from_bits(bits).abs() <= SHOWN_DEGREES_MAX;
    let stays = !context.has_level(LEVEL_OF_REAL_WORK) || is_short(longitude) && is_short(latitude);
    if stays { error } else { ErrorText::PlaceOutOfRange.into() }
}

fn meters(unit: &[u8]) -> Result<f64, CommandError> {
    let units = [("m", 1.0), ("km", 1_000.0), ("ft", 0.3048), ("mi", 1_609.34)];
    let found = units.into_iter().find(|(name, _)| is_word(unit, name));
    found.map(|(_, meters)| meters).ok_or(ErrorText::InvalidUnit.into())
}

fn length(text: &[u8], error: ErrorText) -> Result<f64, CommandError> {
    number(text).ok_or(error.into())
}

fn geoadd(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let is_option = |argument: &&&[u8]| ["nx", "xx", "ch"].iter().any(|word| is_word(argument, word));
    let options = args[1..].iter().take_while(is_option).count();
    let (options, places) = args[1..].split_at(options);
    let has = |word: &str| options.iter().any(|option| is_word(option, word));
    if places.is_empty() || !places.len().is_multiple_of(3) || has("nx") && has("xx") {
        return syntax();
    }
    let mut scores = Vec::with_capacity(places.len() / 3);
    for place in places.chunks(3) {
        let place = degrees(place[0], place[1]).map_err(|error| shortened(edit.context, error))?;
        scores.push(place.score().to_string());
    }
    let scored = scores.iter().zip(places.chunks(3)).flat_map(|(score, place)| [score.as_bytes(), place[2]]);
    let args: Vec<&[u8]> = args[..1].iter().chain(options).copied().chain(scored).collect();
    zadd(edit, &args)
}

/// The location of a member with this score.
fn place_of(is_corrected: bool, score: f64) -> Place {
    if is_corrected { Place::of_score(score) } else { Place::of_old_score(score) }
}

fn distance_text(meters: f64) -> Reply {
    Reply::bytes(format!("{meters:.4}").as_bytes())
}

fn position(place: Place) -> Reply {
    Reply::Array(vec![Reply::double(place.longitude), Reply::double(place.latitude)])
}

fn geodist(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let unit = match &args[3..] {
        [] => 1.0,
        [unit] => meters(unit)?,
        _ => return syntax(),
    };
    let Some(set) = find(view, args[0])? else { return Ok(Reply::Nil) };
    let [Some(one), Some(other)] = [args[1], args[2]].map(|member| set.score(member)) else {
        return Ok(Reply::Nil);
    };
    let is_corrected = view.context.is_corrected();
    let [one, other] = [one, other].map(|score| place_of(is_corrected, score));
    let distance = if is_corrected { one.exact_distance(other) } else { one.distance(other) };
    Ok(distance_text(distance / unit))
}

fn of_members(view: &View<'_>, args: &Args<'_>, missing: &Reply, reply: fn(Place) -> Reply) -> CommandResult {
    let set = find(view, args[0])?;
    view.context.charge(args.len() as u64 * ITEM_WORK)?;
    let of_member = |member: &&[u8]| match set.as_ref().and_then(|set| set.score(member)) {
        Some(score) => reply(place_of(view.context.is_corrected(), score)),
        None => missing.clone(),
    };
    Ok(Reply::Array(args[1..].iter().map(of_member).collect()))
}

/// Which syntax a search command accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Query {
    /// The center and the area are given as options, as in `GEOSEARCH`.
    is_search: bool,
    /// The center is the name of a member. Only relevant without `is_search`.
    is_member: bool,
    /// The result can be stored.
    stores: bool,
}

impl Query {
    const SEARCH: Self = Self { is_search: true, is_member: false, stores: false };
    const SEARCH_STORE: Self = Self { stores: true, ..Self::SEARCH };
    const RADIUS: Self = Self { is_search: false, ..Self::SEARCH_STORE };
    const BY_MEMBER: Self = Self { is_member: true, ..Self::RADIUS };
}

#[derive(Default)]
struct Options<'a> {
    /// The center of the search. `None` if the sorted set does not exist.
    center: Option<Place>,
    has_center: bool,
    shape: Option<Shape>,
    /// The length of the command's unit in meters, such as 1,000 for `KM`.
    unit: f64,
    shows_distance: bool,
    shows_score: bool,
    shows_place: bool,
    count: Option<usize>,
    takes_any: bool,
    /// `Some(true)` if the farthest comes first.
    is_reverse: Option<bool>,
    destination: Option<&'a [u8]>,
    stores_distance: bool,
    /// Whether the format level is one at which results were corrected to match those of Redis, see
    /// [`Context::is_corrected`](crate::execution::view::Context::is_corrected).
    is_corrected: bool,
}

/// A member in the area.
struct Found<'a> {
    member: &'a [u8],
    score: f64,
    distance: f64,
}

impl<'a> Options<'a> {
    /// Parses the arguments after the key.
    fn parse(
        set: Option<&Collection>,
        mut rest: &'a Args<'a>,
        query: &Query,
        is_corrected: bool,
    ) -> Result<Self, CommandError> {
        let mut options = Self { unit: 1.0, is_corrected, ..Self::default() };
        if !query.is_search {
            let length = if query.is_member { 1 } else { 2 };
            let (center, after) = rest.split_at_checked(length).ok_or(ErrorText::Syntax)?;
            match center {
                [member] => options.set_member(set, member)?,
                _ => options.set_center(degrees(center[0], center[1])?),
            }
            let [radius, unit, after @ ..] = after else { return syntax() };
            options.set_circle(radius, unit)?;
            rest = after;
        }
        while let [option, more @ ..] = rest {
            rest = more;
            let flag = match option {
                _ if is_word(option, "withdist") => &mut options.shows_distance,
                _ if is_word(option, "withhash") => &mut options.shows_score,
                _ if is_word(option, "withcoord") => &mut options.shows_place,
                _ if is_word(option, "any") => &mut options.takes_any,
                _ if is_word(option, "storedist") && query.is_search && query.stores => {
                    &mut options.stores_distance
                }
                _ => {
                    rest = options.take(set, option, more, query)?;
                    continue;
                }
            };
            *flag = true;
        }
        Ok(options)
    }

    /// Parses an option that is not a plain flag. Returns the remaining arguments.
    fn take(
        &mut self,
        set: Option<&Collection>,
        option: &[u8],
        more: &'a Args<'a>,
        query: &Query,
    ) -> Result<&'a Args<'a>, CommandError> {
        let is = |word: &str| is_word(option, word);
        if is("asc") || is("desc") {
            self.is_reverse = Some(is("desc"));
            return Ok(more);
        }
        match more {
            [count, rest @ ..] if is("count") => {
                let count = usize::try_from(integer(count)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(ErrorText::CountOfXautoclaim)?);
                Ok(rest)
            }
            [key, rest @ ..] if (is("store") || is("storedist")) && query.stores && !query.is_search => {
                (self.destination, self.stores_distance) = (Some(*key), is("storedist"));
                Ok(rest)
            }
            [member, rest @ ..] if is("frommember") && query.is_search && !self.has_center => {
                self.set_member(set, member)?;
                Ok(rest)
            }
            [longitude, latitude, rest @ ..] if is("fromlonlat") && query.is_search && !self.has_center => {
                self.set_center(degrees(longitude, latitude)?);
                Ok(rest)
            }
            [radius, unit, rest @ ..] if is("byradius") && query.is_search && self.shape.is_none() => {
                self.set_circle(radius, unit)?;
                Ok(rest)
            }
            [width, height, unit, rest @ ..] if is("bybox") && query.is_search && self.shape.is_none() => {
                let width = length(width, ErrorText::WidthNotAFloat)?;
                let height = length(height, ErrorText::HeightNotAFloat)?;
                if width < 0.0 || height < 0.0 {
                    return Err(ErrorText::BoxIsNegative.into());
                }
                self.unit = meters(unit)?;
                self.shape = Some(Shape::Box(width * self.unit, height * self.unit));
                Ok(rest)
            }
            _ => syntax(),
        }
    }

    fn set_center(&mut self, place: Place) {
        (self.center, self.has_center) = (Some(place), true);
    }

    fn set_member(&mut self, set: Option<&Collection>, member: &[u8]) -> Result<(), CommandError> {
        self.has_center = true;
        if let Some(set) = set {
            let score = set.score(member).ok_or(ErrorText::NoSuchPlace)?;
            self.center = Some(place_of(self.is_corrected, score));
        }
        Ok(())
    }

    fn set_circle(&mut self, radius: &[u8], unit: &[u8]) -> Result<(), CommandError> {
        let radius = length(radius, ErrorText::RadiusNotAFloat)?;
        if radius < 0.0 {
            return Err(ErrorText::RadiusIsNegative.into());
        }
        self.unit = meters(unit)?;
        self.shape = Some(Shape::Circle(radius * self.unit));
        Ok(())
    }

    /// Whether the reply has more than the names of the members.
    fn shows_details(&self) -> bool {
        self.shows_distance || self.shows_score || self.shows_place
    }

    fn check(&self, command: u16, query: &Query) -> Result<(), CommandError> {
        let shows = self.shows_details();
        let is_stored = self.destination.is_some() || query.is_search && query.stores;
        match () {
            () if is_stored && shows && query.is_search => Err(ErrorText::GeosearchstoreOptions.into()),
            () if is_stored && shows => Err(ErrorText::GeoradiusOptions.into()),
            () if !self.has_center => Err(CommandError::NoCenter { command }),
            () if self.shape.is_none() => Err(CommandError::NoArea { command }),
            () if self.takes_any && self.count.is_none() => Err(ErrorText::AnyWithoutCount.into()),
            () => Ok(()),
        }
    }

    /// The members in the area.
    fn find<'s>(&self, view: &View<'_>, set: &'s Collection) -> Result<Vec<Found<'s>>, CommandError> {
        let (Some(center), Some(shape)) = (self.center, self.shape) else { return Ok(Vec::new()) };
        let count_max = self.count.unwrap_or(usize::MAX);
        let (mut found, enough) = (Vec::new(), if self.takes_any { count_max } else { usize::MAX });
        for (start, end) in shape.scores(center, self.is_corrected) {
            let [start, end] = [start, end].map(|score| {
                let (Ok(place) | Err(place)) = set.place_of(score as f64, b"");
                place
            });
            view.context.charge((end - start) as u64 * PLACE_WORK)?;
            for (member, score) in set.scored(start..end) {
                if found.len() < enough
                    && let Some(distance) = shape.distance(center, place_of(self.is_corrected, score))
                {
                    view.context.charge_bytes(member.len())?;
                    found.push(Found { member, score, distance });
                }
            }
        }
        let is_sorted = self.is_reverse.is_some() || self.count.is_some() && !self.takes_any;
        if is_sorted {
            found.sort_by(|one, other| one.distance.total_cmp(&other.distance));
        }
        if self.is_reverse == Some(true) {
            found.reverse();
        }
        found.truncate(count_max);
        Ok(found)
    }

    /// The score that a member gets in the destination key.
    fn score(&self, found: &Found<'_>) -> f64 {
        match self.center {
            _ if !self.stores_distance => found.score,
            Some(center) if self.is_corrected => {
                center.exact_distance(place_of(true, found.score)) / self.unit
            }
            Some(_) | None => found.distance / self.unit,
        }
    }

    fn reply(&self, context: &Context, found: &[Found<'_>]) -> Reply {
        if !self.shows_details() {
            return ListWriter::of(context, ListKind::Array, found.iter().map(|found| found.member));
        }
        let one = |found: &Found<'_>| {
            let mut parts = vec![Reply::bytes(found.member)];
            parts.extend(self.shows_distance.then(|| distance_text(found.distance / self.unit)));
            parts.extend(self.shows_score.then_some(Reply::Integer(found.score as i64)));
            parts.extend(self.shows_place.then(|| position(place_of(self.is_corrected, found.score))));
            Reply::Array(parts)
        };
        Reply::Array(found.iter().map(one).collect())
    }
}

/// Parses the options, and searches the sorted set. Invalid options are detected even without the data.
fn run<'a, 's>(
    view: &View<'_>,
    (set, rest): (&'s Result<Option<collection::Found<'_>>, CommandError>, &'a Args<'a>),
    (command, query): (u16, &Query),
) -> Result<(Options<'a>, Vec<Found<'s>>), CommandError> {
    let known = match set {
        Ok(set) => set.as_deref(),
        Err(error) if *error == ErrorText::NeedsData.into() => None,
        Err(error) => return Err(*error),
    };
    let options = Options::parse(known, rest, query, view.context.is_corrected())
        .map_err(|error| shortened(view.context, error))?;
    options.check(command, query)?;
    let found = set.as_ref().map_err(|error| *error)?;
    let found = found.as_deref().map(|set| options.find(view, set)).transpose()?;
    Ok((options, found.unwrap_or_default()))
}

fn search(view: &View<'_>, args: &Args<'_>, query: &Query) -> CommandResult {
    let set = find(view, args[0]);
    let (options, found) = run(view, (&set, &args[1..]), (274, query))?;
    Ok(options.reply(view.context, &found))
}

/// The key in which `GEORADIUS` and `GEORADIUSBYMEMBER` store what they find.
fn destination<'a>(args: &'a Args<'a>, is_member: bool) -> Option<&'a [u8]> {
    let query = if is_member { Query::BY_MEMBER } else { Query::RADIUS };
    Options::parse(None, args.get(1..)?, &query, true).ok()?.destination
}

fn stored<'a>(args: &'a Args<'a>, is_member: bool) -> Vec<(&'a [u8], Access)> {
    destination(args, is_member).map(|key| (key, Access::WRITE)).into_iter().collect()
}

fn store(edit: &mut Edit<'_>, args: &Args<'_>, destination: Option<&[u8]>, query: &Query) -> CommandResult {
    let source_at = if destination.is_some() { 2 } else { 1 };
    let view = edit.view();
    let set = find(&view, args[source_at - 1]);
    let (options, found) = run(&view, (&set, &args[source_at..]), (275, query))?;
    let Some(destination) = destination.or(options.destination) else {
        return Ok(options.reply(edit.context, &found));
    };
    let members: Vec<(Vec<u8>, f64)> =
        found.iter().map(|found| (found.member.to_vec(), options.score(found))).collect();
    edit.check_key(destination)?;
    let names: Vec<&[u8]> = members.iter().map(|(member, _)| &member[..]).collect();
    edit.replace(destination, Kind::SortedSet, &names, |set| {
        for (member, score) in &members {
            set.set_score(member, *score);
        }
    })?;
    Ok(Reply::count(members.len()))
}
