//! Streams: entries with fields in the order of their ids.
//!
//! A *place* is the index of an entry in its stream.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::ops::Range;

use quorate_resp::parse_integer;

use super::feeds::read_feeds;
use super::trimming::{TrimOptions, trim};
use super::{integer, is_word, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::basics::hashing::Hasher;
use crate::cluster::levels::LEVEL_OF_RELEASE;
use crate::databases::keyspace::Keyspace;
use crate::execution::edit::{Edit, ITEM_WORK};
use crate::execution::feed::Feed;
use crate::execution::flags::Flags;
use crate::execution::list_writer::ListWriter;
use crate::execution::spec::{Args, CommandResult, Keys, Spec, TOUCHES, WRITES};
use crate::execution::view::{Context, View};
use crate::structures::tree::put_length;
use crate::values::collection::{Collection, Id, Kind, Portion};
use crate::values::encoded_list::ListKind;
use crate::values::record::Record;
use crate::values::reply::Reply;

type Read = fn(&View<'_>, &Args<'_>) -> CommandResult;
type Write = fn(&mut Edit<'_>, &Args<'_>) -> CommandResult;

pub(super) const fn read(number: u16, name: &'static str, arity: i32, run: Read) -> Spec {
    Spec::read(number, name, arity, Keys::FIRST, run).group("stream").since("5.0.0").level(LEVEL_OF_RELEASE)
}

pub(super) const fn write(number: u16, name: &'static str, arity: i32, run: Write) -> Spec {
    Spec::write(number, name, arity, Keys::FIRST, run).group("stream").since("5.0.0").level(LEVEL_OF_RELEASE)
}

pub(super) static COMMANDS: &[Spec] = &[
    write(246, "xadd", -5, xadd).grows().fast().access(WRITES).about(
        "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer-id | IDMP producer-id idempotent-id] \
         [MAXLEN | MINID [= | ~] threshold [LIMIT count]] * | id field value [field value ...]",
        "Appends an entry, but only once if the producer gives it an id.",
    ),
    read(247, "xlen", 2, |view, args| Ok(Reply::count(find(view, args[0])?.map_or(0, Collection::len))))
        .fast()
        .access(TOUCHES)
        .about("key", "Returns the number of entries."),
    read(248, "xrange", -4, |view, args| range(view, args, false))
        .about("key start end [COUNT count]", "Returns the entries with ids in a range."),
    read(249, "xrevrange", -4, |view, args| range(view, args, true))
        .about("key end start [COUNT count]", "Returns the entries with ids in a range, the last one first."),
    write(250, "xdel", -3, xdel).fast().access(WRITES).about("key id [id ...]", "Removes entries."),
    write(251, "xtrim", -4, xtrim).access(WRITES).about(
        "key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
        "Removes the oldest entries.",
    ),
    write(252, "xsetid", -3, xsetid).fast().access(WRITES).about(
        "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        "Sets the id from which the next ones follow.",
    ),
    read(253, "xread", -4, xread)
        .keys(Keys::after_streams(1))
        .waits(Kind::Stream)
        .with(Flags::READS_FEEDS)
        .about(
            "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
            "Returns the entries after an id of each stream, or waits for some.",
        ),
    write(267, "xcfgset", -4, configure).fast().access(WRITES).since("8.6.0").about(
        "key [IDMP-DURATION idmp-duration] [IDMP-MAXSIZE idmp-maxsize]",
        "Sets for how long and how many ids of each producer a stream remembers.",
    ),
];

pub(super) fn find<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<&'a Collection>, CommandError> {
    // A stream is never packed into one block of bytes, as other small collections are.
    Ok(view.of_kind(key, Kind::Stream)?.and_then(Record::unpacked))
}

/// Parses `ms-seq`, or `ms` alone, which gets `missing_seq` as its second part.
pub(super) fn id(argument: &[u8], missing_seq: u64) -> Result<Id, CommandError> {
    let number = |digits: &[u8]| {
        let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
        std::str::from_utf8(digits).ok().filter(|_| is_number)?.parse().ok()
    };
    let mut parts = argument.splitn(2, |byte| *byte == b'-');
    let ms = parts.next().and_then(number);
    let seq = parts.next().map_or(Some(missing_seq), number);
    let id = ms.zip(seq).map(|(ms, seq)| Id { ms, seq });
    id.ok_or(ErrorText::InvalidStreamId.into())
}

/// Parses the id after which a client wants to read. `None` for a symbol such as `$`, the last entry.
pub(crate) fn known_id(argument: &[u8]) -> Option<Id> {
    id(argument, 0).ok()
}

/// Parses the ends of a range: `-` and `+` are the lowest and the highest id, and `(` excludes an end.
pub(super) fn interval(start: &[u8], end: &[u8]) -> Result<(Id, Id), CommandError> {
    let parse = |argument: &[u8], missing_seq| match argument {
        b"-" => Ok(Id::default()),
        b"+" => Ok(Id::MAX),
        _ => id(argument, missing_seq),
    };
    let start = match start.strip_prefix(b"(") {
        Some(start) => id(start, 0)?.next().ok_or(ErrorText::InvalidIntervalStart)?,
        None => parse(start, 0)?,
    };
    let end = match end.strip_prefix(b"(") {
        Some(end) => id(end, u64::MAX)?.previous().ok_or(ErrorText::InvalidIntervalEnd)?,
        None => parse(end, u64::MAX)?,
    };
    Ok((start, end))
}

/// Passes the text of an id to `then`.
fn with_id_text<R>(id: Id, then: impl FnOnce(&[u8]) -> R) -> R {
    // Each of the two numbers has at most 20 digits.
    let mut text = [b'-'; 41];
    let mut put = |at: usize, number: u64| {
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(number).as_bytes();
        text[at..at + digits.len()].copy_from_slice(digits);
        at + digits.len()
    };
    let dash = put(0, id.ms);
    let end = put(dash + 1, id.seq);
    then(&text[..end])
}

pub(crate) fn id_reply(id: Id) -> Reply {
    with_id_text(id, Reply::bytes)
}

/// The places of the entries from one id to another.
pub(super) fn places(stream: &Collection, start: Id, end: Id) -> Range<usize> {
    let end = end.next().map_or(stream.len(), |after| stream.place_from(after));
    stream.place_from(start).min(end)..end
}

/// Adds the work of reading these entries to the command's estimate, and returns their bytes.
fn charge_entries(
    context: &Context,
    stream: &Collection,
    places: Range<usize>,
) -> Result<usize, CommandError> {
    context.note_places(stream, &places, Portion::COPIED);
    context.charge(places.len() as u64 * ITEM_WORK)?;
    let bytes = stream.bytes_between(places);
    context.charge_bytes(bytes).map(|()| bytes)
}

/// The reply to a read of these entries.
fn entry_list(
    context: &Context,
    stream: &Collection,
    places: Range<usize>,
    is_reversed: bool,
) -> CommandResult {
    /// An entry with one field has two arrays and three texts, and its id is longer as text.
    const TEXTS_OF_ENTRY: usize = 6;
    let bytes = charge_entries(context, stream, places.clone())?;
    let mut list = ListWriter::new(context, ListKind::Array, TEXTS_OF_ENTRY * places.len(), bytes);
    let push = |(id, fields): (Id, Vec<_>)| with_id_text(id, |id| list.push_entry(id, &fields));
    match is_reversed {
        true => Vec::from_iter(stream.entries(places)).into_iter().rev().for_each(push),
        false => stream.entries(places).for_each(push),
    }
    Ok(list.finish())
}

/// Entries with their ids, for a command that examines or changes them before it replies.
pub(super) fn entries(
    context: &Context,
    stream: &Collection,
    places: Range<usize>,
) -> Result<Vec<Reply>, CommandError> {
    charge_entries(context, stream, places.clone())?;
    let entries = stream.entries(places);
    let entries = entries.map(|(id, fields)| {
        let fields = fields.iter().map(|field| Reply::bytes(field)).collect();
        Reply::Array(vec![id_reply(id), Reply::Array(fields)])
    });
    Ok(entries.collect())
}

/// The most entries that a reader without `COUNT` gets at once, from all streams together. **Part of the log
/// format**, like the next limit: `XREADGROUP` records which entries it has delivered.
const ENTRIES_AT_ONCE: usize = 50_000;
/// The approximate limit for the bytes that a reader without `COUNT` gets at once.
const BYTES_AT_ONCE: usize = 32 << 20;

/// How much one command may still read. The next command gets the rest.
pub(super) struct Room {
    entries: usize,
    bytes: usize,
    /// The size of the entries in the reply so far, if a session stores the reply.
    pub(super) stored_bytes: u64,
}

impl Room {
    pub(super) fn new() -> Self {
        Self { entries: ENTRIES_AT_ONCE, bytes: BYTES_AT_ONCE, stored_bytes: 0 }
    }

    /// How many entries the command may still read: at least one, as in [`Room::take`].
    pub(super) fn entries_left(&self) -> usize {
        self.entries.max(1)
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    /// Shortens these places to the entries that the command may still read, but keeps at least one entry.
    pub(super) fn take(&mut self, stream: &Collection, mut places: Range<usize>) -> Range<usize> {
        if places.is_empty() {
            return places;
        }
        places.end = places.end.min(places.start.saturating_add(self.entries.max(1)));
        if stream.bytes() > self.bytes {
            while places.len() > 1 && stream.bytes_between(places.clone()) > self.bytes {
                places.end = places.start + places.len() / 2;
            }
            self.bytes = self.bytes.saturating_sub(stream.bytes_between(places.clone()));
        }
        self.entries = self.entries.saturating_sub(places.len());
        places
    }
}

/// Parses the value of `COUNT`. A negative number counts as 0.
pub(super) fn count(argument: &[u8]) -> Result<usize, CommandError> {
    Ok(usize::try_from(integer(argument)?).unwrap_or(0))
}

// --- commands ---

/// The id of a new entry.
fn new_id(argument: &[u8], last: Id, now_ms: u64) -> Result<Id, CommandError> {
    if last == Id::MAX {
        return Err(ErrorText::StreamExhausted.into());
    }
    let new = match argument.strip_suffix(b"-*") {
        _ if argument == b"*" && now_ms > last.ms => Some(Id { ms: now_ms, seq: 0 }),
        _ if argument == b"*" => last.next(),
        Some(ms) => match id(ms, 0)? {
            Id { ms, .. } if ms == last.ms => last.next().filter(|next| next.ms == ms),
            new => Some(new),
        },
        None => Some(id(argument, 0)?),
    };
    new.filter(|new| *new > last).ok_or(ErrorText::StreamIdTooSmall.into())
}

fn xadd(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (options, rest) = TrimOptions::parse(edit.context, &args[1..], true)?;
    let [name, fields @ ..] = rest else {
        return Err(CommandError::ArgumentCount { command: 246 });
    };
    // Invalid arguments are reported before the data is read.
    if *name != b"*" {
        let parsed = id(name.strip_suffix(b"-*").unwrap_or(name), 0)?;
        if parsed == Id::default() && !name.ends_with(b"-*") {
            return Err(ErrorText::StreamIdIsZero.into());
        }
    }
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(CommandError::ArgumentCount { command: 246 });
    }
    if options.sent.is_some() && *name != b"*" {
        return Err(ErrorText::SentWithOwnId.into());
    }
    edit.admit(args[0], Kind::Stream, &args[1..])?;
    let sent = options
        .sent
        .map(|(producer, given)| (producer, given.map_or_else(|| content(edit, fields), <[u8]>::to_vec)));
    let now_ms = edit.now_ms();
    if let Some((producer, given)) = &sent
        && let Some(id) = find(&edit.view(), args[0])?.and_then(|stream| stream.sent(producer, given, now_ms))
    {
        edit.event = "";
        edit.collection(args[0], Kind::Stream, Collection::note_duplicate)?;
        return Ok(id_reply(id));
    }
    let view = edit.view();
    let old = find(&view, args[0])?;
    if old.is_none() && options.creates_nothing {
        return Ok(Reply::Nil);
    }
    let id = new_id(name, old.map(Collection::state).unwrap_or_default().last, now_ms)?;
    // The trimming is charged first, because nothing may fail after the entry is added.
    old.map_or(Ok(()), |stream| options.charge(edit, stream))?;
    edit.collection(args[0], Kind::Stream, |stream| {
        stream.begin_at(id.ms);
        stream.add_entry(id, fields);
        if let Some((producer, given)) = &sent {
            stream.remember(producer, given, id, now_ms);
        }
    })?;
    trim(edit, args[0], &options)?;
    Ok(id_reply(id))
}

/// The id for `IDMPAUTO`: a hash of the fields that does not depend on their order. All servers have the same
/// secret seed.
fn content(edit: &Edit<'_>, fields: &[&[u8]]) -> Vec<u8> {
    let seed = edit.view().state().map_or(0, Keyspace::seed);
    let mut sums = [0u64; 2];
    for field in fields.chunks(2) {
        let mut pair = Vec::new();
        put_length(&mut pair, field[0].len());
        field.iter().for_each(|part| pair.extend_from_slice(part));
        for (sum, seed) in sums.iter_mut().zip([seed, !seed]) {
            *sum = sum.wrapping_add(Hasher::new(seed).hash(&pair));
        }
    }
    sums.into_iter().flat_map(u64::to_be_bytes).collect()
}

fn configure(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (mut seconds, mut ids_max) = (None, None);
    for option in args[1..].chunks(2) {
        let [name, number] = option else { return syntax() };
        let number = u64::try_from(integer(number)?).unwrap_or(0);
        if is_word(name, "idmp-duration") {
            seconds =
                Some(Some(number).filter(|it| (1..=86_400).contains(it)).ok_or(ErrorText::IdmpDuration)?);
        } else if is_word(name, "idmp-maxsize") {
            ids_max =
                Some(Some(number).filter(|it| (1..=10_000).contains(it)).ok_or(ErrorText::IdmpMaxSize)?);
        } else {
            return syntax();
        }
    }
    let view = edit.view();
    let stream = find(&view, args[0])?.ok_or(ErrorText::NoSuchKey)?;
    edit.context.charge((stream.remembered() as u64).saturating_mul(3 * ITEM_WORK))?;
    edit.event = "";
    edit.collection(args[0], Kind::Stream, |stream| stream.configure_producers(seconds, ids_max))?;
    Ok(Reply::Ok)
}

fn range(view: &View<'_>, args: &Args<'_>, is_reversed: bool) -> CommandResult {
    let (start, end) = if is_reversed { (args[2], args[1]) } else { (args[1], args[2]) };
    let (start, end) = interval(start, end)?;
    let count_max = match &args[3..] {
        [] => usize::MAX,
        [option, number] if is_word(option, "count") => count(number)?,
        _ => return syntax(),
    };
    let Some(stream) = find(view, args[0])? else { return Ok(Reply::Array(Vec::new())) };
    if count_max == 0 {
        return Ok(Reply::NilArray);
    }
    let mut places = places(stream, start, end);
    if is_reversed {
        places.start = places.start.max(places.end.saturating_sub(count_max));
    } else {
        places.end = places.end.min(places.start.saturating_add(count_max));
    }
    entry_list(view.context, stream, places, is_reversed)
}

fn xdel(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let ids = args[1..].iter().map(|argument| id(argument, 0)).collect::<Result<Vec<_>, _>>()?;
    edit.context.charge(ids.len() as u64 * ITEM_WORK)?;
    let view = edit.view();
    let Some(stream) = find(&view, args[0])? else { return Ok(Reply::Integer(0)) };
    if ids.iter().all(|id| stream.entry_place(*id).is_none()) {
        return Ok(Reply::Integer(0));
    }
    edit.collection(args[0], Kind::Stream, |stream| {
        let mut state = stream.state();
        let mut removed = 0;
        for id in ids {
            if let Some(place) = stream.entry_place(id) {
                stream.remove_entry(place);
                state.deleted = state.deleted.max(id);
                removed += 1;
            }
        }
        stream.set_state(state);
        Reply::Integer(removed)
    })
}

fn xtrim(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let (options, rest) = TrimOptions::parse(edit.context, &args[1..], false)?;
    if !rest.is_empty() {
        return syntax();
    }
    if options.kept.is_none() {
        return Err(ErrorText::TrimWithoutStrategy.into());
    }
    let view = edit.view();
    let Some(stream) = find(&view, args[0])? else { return Ok(Reply::Integer(0)) };
    options.charge(edit, stream)?;
    trim(edit, args[0], &options).map(Reply::count)
}

fn xsetid(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let last = id(args[1], 0)?;
    let (mut added, mut deleted) = (None, None);
    for option in args[2..].chunks(2) {
        match option {
            [name, number] if is_word(name, "entriesadded") => {
                added = Some(u64::try_from(integer(number)?).map_err(|_| ErrorText::EntriesAddedIsNegative)?);
            }
            [name, argument] if is_word(name, "maxdeletedid") => {
                let id = id(argument, 0)?;
                if last < id {
                    return Err(ErrorText::SetIdBelowGivenDeleted.into());
                }
                deleted = Some(id);
            }
            _ => return syntax(),
        }
    }
    let view = edit.view();
    let stream = find(&view, args[0])?.ok_or(ErrorText::NoSuchKey)?;
    let mut state = stream.state();
    if last < state.deleted && edit.context.is_corrected() {
        return Err(ErrorText::SetIdBelowDeleted.into());
    }
    if stream.len().checked_sub(1).and_then(|place| stream.id_at(place)).is_some_and(|top| last < top) {
        return Err(ErrorText::SetIdBelowTop.into());
    }
    if added.is_some_and(|added| added < stream.len() as u64) {
        return Err(ErrorText::EntriesAddedBelowLength.into());
    }
    state.last = last;
    state.added = added.unwrap_or(state.added);
    state.deleted = deleted.filter(|deleted| *deleted != Id::default()).unwrap_or(state.deleted);
    edit.collection(args[0], Kind::Stream, |stream| stream.set_state(state))?;
    Ok(Reply::Ok)
}

/// The options of `XREAD` and `XREADGROUP`, with as many ids as keys.
pub(crate) struct ReadOptions<'a> {
    pub(super) count: usize,
    /// The group and the consumer.
    pub(crate) group: Option<[&'a [u8]; 2]>,
    pub(super) needs_no_confirmation: bool,
    /// The value of `CLAIM`: pending entries that have been idle for this long are delivered, too.
    pub(crate) least_idle_ms: Option<u64>,
    pub(crate) keys: &'a Args<'a>,
    pub(crate) ids: &'a Args<'a>,
}

/// Parses the options. Also returns the value of `BLOCK` in milliseconds; 0 = forever. Without a `context`,
/// all options are known.
pub(crate) fn read_options<'a>(
    context: Option<&Context>,
    mut rest: &'a Args<'a>,
    is_group: bool,
) -> Result<(ReadOptions<'a>, Option<u64>), CommandError> {
    let mut options = ReadOptions {
        count: usize::MAX,
        group: None,
        needs_no_confirmation: false,
        least_idle_ms: None,
        keys: &[],
        ids: &[],
    };
    let mut wait_ms = None;
    while let [option, more @ ..] = rest {
        if is_word(option, "streams") && !more.is_empty() {
            if more.len() % 2 == 1 {
                return Err(ErrorText::UnbalancedStreams.into());
            }
            (options.keys, options.ids) = more.split_at(more.len() / 2);
            rest = &[];
        } else if let [number, after @ ..] = more
            && is_word(option, "block")
        {
            let ms = parse_integer(number).ok_or(ErrorText::TimeoutNotAnInteger)?;
            (wait_ms, rest) = (Some(u64::try_from(ms).map_err(|_| ErrorText::TimeoutIsNegative)?), after);
        } else if let [number, after @ ..] = more
            && is_word(option, "count")
        {
            options.count = Some(count(number)?).filter(|count| *count > 0).unwrap_or(usize::MAX);
            rest = after;
        } else if let [group, consumer, after @ ..] = more
            && is_word(option, "group")
        {
            if !is_group {
                return Err(ErrorText::GroupOfXread.into());
            }
            (options.group, rest) = (Some([*group, *consumer]), after);
        } else if let [number, after @ ..] = more
            && is_word(option, "claim")
            && context.is_none_or(Context::has_extensions)
        {
            if !is_group {
                return Err(ErrorText::ClaimOfXread.into());
            }
            let ms = parse_integer(number).ok_or(ErrorText::IdleTimeNotAnInteger)?;
            options.least_idle_ms = Some(u64::try_from(ms).map_err(|_| ErrorText::IdleTimeIsNegative)?);
            rest = after;
        } else if is_word(option, "noack") {
            if !is_group {
                return Err(ErrorText::NoackOfXread.into());
            }
            (options.needs_no_confirmation, rest) = (true, more);
        } else {
            return syntax();
        }
    }
    if options.keys.is_empty() {
        return syntax();
    }
    Ok((options, wait_ms))
}

fn xread(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let (options, _) = read_options(Some(view.context), args, false)?;
    let mut found = Vec::new();
    let starts = options.ids.iter().map(|argument| match *argument {
        b"$" => Ok(None),
        // `+` means the last entry.
        b"+" => Ok(Some(Id::MAX)),
        b">" => Err(ErrorText::IdOfXread.into()),
        argument => id(argument, 0).map(Some),
    });
    let starts = starts.collect::<Result<Vec<_>, CommandError>>()?;
    let mut room = Room::new();
    let feeds = options.keys.iter().zip(&starts).filter(|_| !view.context.is_logged());
    let feeds = feeds.filter_map(|(key, start)| Some((Feed::of(key)?, (*start)?)));
    let mut changes = read_feeds(view, feeds, options.count)?.into_iter();
    for ((key, start), argument) in options.keys.iter().zip(starts).zip(options.ids) {
        if Feed::of(key).is_some() {
            if view.context.is_logged() {
                return Err(ErrorText::FeedInLog.into());
            }
            let changes = start.and_then(|_| changes.next()).flatten();
            found.extend(changes.into_iter().flat_map(|changes| [Reply::bytes(key), changes]));
            continue;
        }
        let (Some(stream), Some(start)) = (find(view, key)?, start) else { continue };
        let from = match start.next() {
            _ if *argument == b"+" => stream.len().saturating_sub(1),
            Some(next) => stream.place_from(next),
            None => stream.len(),
        };
        let places = room.take(stream, from..stream.len().min(from.saturating_add(options.count)));
        if !places.is_empty() {
            found.extend([Reply::bytes(key), entry_list(view.context, stream, places, false)?]);
        }
    }
    Ok(if found.is_empty() { Reply::NilArray } else { Reply::Keyed(found) })
}
