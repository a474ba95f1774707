//! The commands `BF.*`, for [Bloom filters](crate::values::bloom).
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_resp::parse_integer;

use super::{is_word, syntax};
use crate::basics::costs::charged;
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::{LEVEL_OF_CHEAPER_WORK, LEVEL_OF_MODULE_TYPES};
use crate::execution::edit::Edit;
use crate::execution::spec::{Args, CommandResult, Keys, Spec, WRITES};
use crate::execution::view::View;
use crate::values::bloom::{DUMPED_BYTES_MAX, Filter, ITEM_BYTES, Layer, OpenFilter};
use crate::values::collection::Kind;
use crate::values::record::Record;
use crate::values::reply::Reply;

/// The numbers of the commands that check the number of their arguments themselves.
const RESERVE: u16 = 360;
const INSERT: u16 = 363;
const INFO: u16 = 367;

const fn row(spec: Spec) -> Spec {
    spec.group("bloom").since("8.0.0").level(LEVEL_OF_MODULE_TYPES)
}

pub(super) static COMMANDS: &[Spec] = &[
    row(Spec::write(RESERVE, "bf.reserve", -4, Keys::FIRST, reserve)).grows().access(WRITES).about(
        "key error-rate capacity [EXPANSION expansion] [NONSCALING]",
        "Creates an empty Bloom filter.",
    ),
    row(Spec::write(361, "bf.add", 3, Keys::FIRST, add))
        .grows()
        .about("key item", "Adds an item to a Bloom filter, and creates the filter if necessary."),
    row(Spec::write(362, "bf.madd", -3, Keys::FIRST, madd))
        .grows()
        .about("key item [item ...]", "Adds items to a Bloom filter, and creates the filter if necessary."),
    row(Spec::write(INSERT, "bf.insert", -4, Keys::FIRST, insert)).grows().about(
        "key [CAPACITY capacity] [ERROR error-rate] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item [item ...]",
        "Adds items to a Bloom filter, and creates the filter with these options if necessary.",
    ),
    row(Spec::read(364, "bf.exists", 3, Keys::FIRST, exists))
        .fast()
        .about("key item", "Returns whether an item may have been added to a Bloom filter."),
    row(Spec::read(365, "bf.mexists", -3, Keys::FIRST, mexists))
        .about("key item [item ...]", "Returns for each item whether it may have been added to a Bloom filter."),
    row(Spec::read(366, "bf.card", 2, Keys::FIRST, card))
        .fast()
        .about("key", "Counts the items that a Bloom filter has taken as new."),
    row(Spec::read(INFO, "bf.info", -2, Keys::FIRST, info))
        .fast()
        .about("key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]", "Describes a Bloom filter."),
    row(Spec::read(368, "bf.debug", 2, Keys::FIRST, debug)).about("key", "Describes each layer of a Bloom filter."),
    row(Spec::read(369, "bf.scandump", 3, Keys::FIRST, scandump))
        .about("key iterator", "Returns a Bloom filter in chunks, for BF.LOADCHUNK."),
    row(Spec::write(370, "bf.loadchunk", 4, Keys::FIRST, loadchunk))
        .grows()
        .access(WRITES)
        .about("key iterator data", "Restores a chunk that BF.SCANDUMP has returned, here or in Redis."),
];

/// The highest expansion, as in Redis 8.
const EXPANSION_MAX: u32 = 32_768;
/// The most bytes of the text of an error rate.
const RATE_BYTES_MAX: usize = 512;
/// What Redis counts for a filter and for each layer in `BF.INFO`, besides the bits.
const FILTER_BYTES: u64 = 32;
const LAYER_BYTES: u64 = 64;
/// The cost of describing a layer in `BF.DEBUG`, and of the names in `BF.INFO`.
const DESCRIPTION_NS: u64 = 5_000;
const NAMES_NS: u64 = 1_000;

/// The options with which a filter is created.
#[derive(Clone, Copy)]
struct Creation {
    capacity: u64,
    error_rate: f64,
    /// 0 if the filter does not scale.
    expansion: u32,
    is_nonscaling: bool,
}

impl Creation {
    /// The defaults of Redis.
    const DEFAULT: Self = Self { capacity: 100, error_rate: 0.01, expansion: 2, is_nonscaling: false };

    fn open<'a>(self, bytes_max: u64) -> Result<OpenFilter<'a>, CommandError> {
        let scales = !self.is_nonscaling && self.expansion > 0;
        let filter = Filter::new(self.capacity, self.error_rate, self.expansion, scales);
        OpenFilter::new(filter.ok_or(ErrorText::FilterTooLarge)?, bytes_max)
    }
}

fn error_rate(text: &[u8]) -> Result<f64, ErrorText> {
    let text = Some(text).filter(|text| text.len() <= RATE_BYTES_MAX);
    let rate = text.and_then(|text| std::str::from_utf8(text).ok()?.parse::<f64>().ok());
    let rate = rate.filter(|rate| !rate.is_nan()).ok_or(ErrorText::BadErrorRate)?;
    if rate > 0.0 && rate < 1.0 { Ok(rate) } else { Err(ErrorText::ErrorRateOutOfRange) }
}

fn capacity(text: &[u8]) -> Result<u64, ErrorText> {
    let capacity = parse_integer(text).ok_or(ErrorText::BadCapacity)?;
    if capacity > 0 { Ok(capacity.unsigned_abs()) } else { Err(ErrorText::CapacityNotPositive) }
}

fn expansion(text: &[u8]) -> Result<u32, ErrorText> {
    let expansion = u32::try_from(parse_integer(text).ok_or(ErrorText::BadExpansion)?).ok();
    expansion.filter(|expansion| *expansion <= EXPANSION_MAX).ok_or(ErrorText::ExpansionOutOfRange)
}

/// A key that must exist, with the heads of its filter.
fn existing<'a>(view: &View<'a>, key: &[u8]) -> Result<(Record<'a>, Filter), CommandError> {
    let value = view.of_kind(key, Kind::Bloom)?.ok_or(ErrorText::NoSuchFilter)?;
    Ok((value, OpenFilter::of(value)?.filter))
}

fn count(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn create(edit: &mut Edit<'_>, key: &[u8], empty: OpenFilter<'_>) -> CommandResult {
    if let Some(flips) = empty.into_flips() {
        edit.flip(key, Kind::Bloom, &flips)?;
    }
    Ok(Reply::Ok)
}

fn reserve(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let [key, rate, items, options @ ..] = args else { return syntax() };
    if options.len() > 3 {
        return Err(CommandError::ArgumentCount { command: RESERVE });
    }
    let mut creation =
        Creation { error_rate: error_rate(rate)?, capacity: capacity(items)?, ..Creation::DEFAULT };
    let (mut options, mut expands) = (options.iter(), false);
    while let Some(option) = options.next() {
        if is_word(option, "nonscaling") {
            creation.is_nonscaling = true;
        } else if is_word(option, "expansion") {
            creation.expansion = expansion(options.next().ok_or(ErrorText::NoExpansion)?)?;
            expands = creation.expansion > 0;
        } else if parse_integer(option).is_none() || !edit.context.has_level(LEVEL_OF_CHEAPER_WORK) {
            // `NRedisStack` sends an expansion without its keyword, and Redis ignores that number.
            return syntax();
        }
    }
    if expands && creation.is_nonscaling {
        return Err(ErrorText::NonscalingExpands.into());
    }
    if edit.view().of_kind(key, Kind::Bloom)?.is_some() {
        return Err(ErrorText::FilterExists.into());
    }
    let empty = creation.open(edit.context.string_bytes_max())?;
    create(edit, key, empty)
}

/// Adds items, and returns for each whether it was new. If the filter is full, the last reply is an error,
/// and the items after it are not added. Without `creation`, the filter must exist.
fn add_all(
    edit: &mut Edit<'_>,
    key: &[u8],
    creation: Option<Creation>,
    items: &Args<'_>,
) -> Result<Vec<Reply>, CommandError> {
    let bytes_max = edit.context.string_bytes_max();
    let mut open = match edit.view().of_kind(key, Kind::Bloom)? {
        Some(value) => OpenFilter::of(value)?,
        None => creation.ok_or(ErrorText::NoSuchFilter)?.open(bytes_max)?,
    };
    let mut replies = Vec::new();
    for item in items {
        match open.add(item, bytes_max) {
            Ok(is_new) => replies.push(Reply::Bool(is_new)),
            Err(error) if error.undoes() => return Err(error),
            Err(error) => {
                replies.push(Reply::Error(error));
                break;
            }
        }
    }
    if let Some(flips) = open.into_flips() {
        edit.flip(key, Kind::Bloom, &flips)?;
    }
    Ok(replies)
}

fn add(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let reply = add_all(edit, args[0], Some(Creation::DEFAULT), &args[1..])?.swap_remove(0);
    if let Reply::Error(error) = reply { Err(error) } else { Ok(reply) }
}

fn madd(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    add_all(edit, args[0], Some(Creation::DEFAULT), &args[1..]).map(Reply::Array)
}

fn insert(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let too_few = CommandError::ArgumentCount { command: INSERT };
    let (mut creation, mut creates, mut words) = (Creation::DEFAULT, true, args[1..].iter());
    loop {
        let option = words.next().ok_or(too_few)?;
        match option {
            _ if is_word(option, "items") => break,
            _ if is_word(option, "nocreate") => creates = false,
            _ if is_word(option, "nonscaling") => creation.is_nonscaling = true,
            _ if is_word(option, "capacity") => creation.capacity = capacity(words.next().ok_or(too_few)?)?,
            _ if is_word(option, "error") => creation.error_rate = error_rate(words.next().ok_or(too_few)?)?,
            _ if is_word(option, "expansion") => {
                creation.expansion = expansion(words.next().ok_or(too_few)?)?;
            }
            _ => return syntax(),
        }
    }
    if words.as_slice().is_empty() {
        return Err(too_few);
    }
    add_all(edit, args[0], creates.then_some(creation), words.as_slice()).map(Reply::Array)
}

/// As in Redis, a key of another type has no items, and causes no error.
fn look_for(view: &View<'_>, key: &[u8], items: &Args<'_>) -> Result<Vec<Reply>, CommandError> {
    let Some(value) = view.get(key)?.filter(|value| value.kind() == Some(Kind::Bloom)) else {
        charged(charge_bytes(items.len() * ITEM_BYTES))?;
        return Ok(vec![Reply::Bool(false); items.len()]);
    };
    let open = OpenFilter::of(value)?;
    items.iter().map(|item| open.contains(item).map(Reply::Bool)).collect()
}

fn exists(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    Ok(look_for(view, args[0], &args[1..])?.swap_remove(0))
}

fn mexists(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    look_for(view, args[0], &args[1..]).map(Reply::Array)
}

fn card(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let open = view.of_kind(args[0], Kind::Bloom)?.map(OpenFilter::of).transpose()?;
    Ok(count(open.map_or(0, |open| open.filter.items)))
}

fn info(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 2 {
        return Err(CommandError::ArgumentCount { command: INFO });
    }
    let (_, filter) = existing(view, args[0])?;
    charged(charge_ns(NAMES_NS))?;
    let sum = |part: fn(&Layer) -> u64| filter.layers.iter().map(part).fold(0, u64::saturating_add);
    let expansion = if filter.scales() { count(filter.expansion.into()) } else { Reply::Nil };
    let fields = [
        ("capacity", "Capacity", count(sum(|layer| layer.capacity))),
        ("size", "Size", count(FILTER_BYTES + sum(|layer| LAYER_BYTES + layer.bytes))),
        ("filters", "Number of filters", Reply::count(filter.layers.len())),
        ("items", "Number of items inserted", count(filter.items)),
        ("expansion", "Expansion rate", expansion),
    ];
    let Some(wanted) = args.get(1) else {
        let pairs = fields.into_iter().flat_map(|(_, name, value)| [Reply::other_status(name), value]);
        return Ok(Reply::Pairs(pairs.collect()));
    };
    let found = fields.into_iter().find(|(option, ..)| is_word(wanted, option));
    let (_, name, value) = found.ok_or(ErrorText::UnknownFilterField)?;
    Ok(Reply::by_protocol(
        Reply::Array(vec![value.clone()]),
        Reply::Pairs(vec![Reply::other_status(name), value]),
    ))
}

/// Formats a number between 0 and 1 like `%g` of C: with six significant digits, and no trailing zeros.
fn short_rate(rate: f64) -> String {
    let trimmed = |digits: &str| digits.trim_end_matches('0').trim_end_matches('.').to_owned();
    let scientific = format!("{rate:.5e}");
    let Some((digits, places)) = scientific.split_once("e-") else { return "1".to_owned() };
    match places.parse::<usize>() {
        Ok(places @ ..=4) => trimmed(&format!("{rate:.*}", places + 5)),
        _ => format!("{}e-{places:0>2}", trimmed(digits)),
    }
}

fn debug(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (_, filter) = existing(view, args[0])?;
    charged(charge_ns(filter.layers.len() as u64 * DESCRIPTION_NS))?;
    let describe = |Layer { bytes, bits, items, error_rate, hashes, capacity, .. }: &Layer| {
        let rate = short_rate(*error_rate);
        format!(
            "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} size:{items} ratio:{rate}"
        )
    };
    let lines = [format!("size:{}", filter.items)].into_iter().chain(filter.layers.iter().map(describe));
    Ok(Reply::Array(lines.map(|line| Reply::bytes(line.as_bytes())).collect()))
}

/// The iterator of `BF.SCANDUMP` is 0 at the beginning and at the end. Otherwise, it is 1 plus the number of
/// bytes of bits that were returned. The first chunk has no bits, but all heads.
fn scandump(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (value, filter) = existing(view, args[0])?;
    let iterator = parse_integer(args[1]).ok_or(ErrorText::IteratorNotNumeric)?;
    let reply = |next: i64, chunk: &[u8]| Ok(Reply::Array(vec![Reply::Integer(next), Reply::bytes(chunk)]));
    if iterator == 0 {
        return reply(1, &filter.heads());
    }
    let rest = usize::try_from(iterator).ok().and_then(|iterator| filter.rest_of_layer(iterator - 1));
    let Some(rest) = rest else { return reply(0, b"") };
    let length = rest.len().min(DUMPED_BYTES_MAX);
    view.context.charge_bytes(length)?;
    charged(charge_ns(length as u64 / 2))?;
    reply(
        iterator + length as i64,
        &value.pieces(rest.start, rest.start + length).collect::<Vec<_>>().concat(),
    )
}

/// The iterator is the one that `BF.SCANDUMP` has returned with the chunk, so it names the end of the chunk.
fn loadchunk(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let [key, iterator, chunk] = args else { return syntax() };
    let iterator = parse_integer(iterator).ok_or(ErrorText::IteratorNotNumeric)?;
    if iterator == 1 && edit.view().of_kind(key, Kind::Bloom)?.is_none() {
        let filter = Filter::of_heads(chunk).ok_or(ErrorText::BadFilterData)?;
        let empty = OpenFilter::new(filter, edit.context.string_bytes_max())?;
        return create(edit, key, empty);
    }
    let (_, filter) = existing(&edit.view(), key)?;
    let end = usize::try_from(iterator).ok().filter(|end| *end > 0);
    let start = end.and_then(|end| end.checked_sub(chunk.len())).ok_or(ErrorText::BadFilterData)?;
    let rest = start.checked_sub(1).and_then(|offset| filter.rest_of_layer(offset));
    let rest = rest.ok_or(ErrorText::ChunkOutsideFilter)?;
    if chunk.len() > rest.len() {
        return Err(ErrorText::ChunkTooLarge.into());
    }
    edit.overwrite(key, Kind::Bloom, rest.start, chunk)?;
    Ok(Reply::Ok)
}
