//! Streams in the `DUMP` format of Redis: the entries in listpacks, and then the consumer groups.
//!
//! A listpack begins with the number of its entries, the number of deleted entries, the number of fields of
//! the first entry, the names of those fields, and a 0. Each entry consists of flags, its id minus the id of
//! the listpack, its fields, and the number of listpack elements that these parts take.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::load::{Format, Reader};
use super::packed::{Listpack, listpack};
use super::{Spill, put_length, put_text};
use crate::basics::costs::{CHANGED_ITEM_NS, charge_for};
use crate::values::collection::{Collection, Group, Id, Pending, Producers};

/// The flags of an entry: the entry was deleted, or its field names are those at the start of the listpack.
const IS_DELETED: i64 = 1;
const HAS_COMMON_NAMES: i64 = 2;

/// The most entries of one listpack.
const ENTRIES_MAX: usize = 100;
/// A listpack with more bytes than this gets no further entry.
const LISTPACK_BYTES: usize = 4_096;

pub(super) fn put_id(out: &mut Vec<u8>, id: Id) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

/// An id as 16 bytes.
pub(super) fn whole(id: Id) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

fn names<'a>(fields: &[Cow<'a, [u8]>]) -> Vec<Cow<'a, [u8]>> {
    fields.iter().step_by(2).cloned().collect()
}

/// Writes one listpack with the entries from `start` on. Returns the index of the next entry.
fn put_entries(out: &mut Vec<u8>, stream: &Collection, start: usize) -> usize {
    let entries = stream.entries(start..stream.len().min(start + ENTRIES_MAX));
    let (mut packed, mut count, mut head) = (Listpack::default(), 0, None);
    for (id, fields) in entries {
        let (first, common) = head.get_or_insert_with(|| (id, names(&fields)));
        let own = names(&fields);
        let is_common = own == *common;
        packed.number(if is_common { HAS_COMMON_NAMES } else { 0 });
        packed.number(id.ms.wrapping_sub(first.ms).cast_signed());
        packed.number(id.seq.wrapping_sub(first.seq).cast_signed());
        if is_common {
            fields.iter().skip(1).step_by(2).for_each(|value| packed.text(value));
        } else {
            packed.number(own.len() as i64);
            fields.iter().for_each(|field| packed.text(field));
        }
        packed.number((if is_common { own.len() } else { 1 + 2 * own.len() }) as i64 + 3);
        count += 1;
        if packed.bytes() > LISTPACK_BYTES {
            break;
        }
    }
    let (first, common) = head.unwrap_or_default();
    let mut all = Listpack::default();
    all.number(count as i64);
    all.number(0);
    all.number(common.len() as i64);
    common.iter().for_each(|name| all.text(name));
    all.number(0);
    all.append(packed);
    put_text(out, &whole(first));
    put_text(out, &all.finish());
    start + count
}

/// Writes all listpacks, and calls `after_each` after each. Returns their number.
fn put_listpacks(out: &mut Vec<u8>, stream: &Collection, after_each: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
    let (mut count, mut place) = (0, 0);
    while place < stream.len() {
        let after = put_entries(out, stream, place);
        if after == place {
            // The budget is exhausted, so the iterator returns no more entries.
            break;
        }
        after_each(out);
        place = after;
        count += 1;
    }
    count
}

/// Writes a stream. `has_counts` adds the counters that Redis has known since version 7.0.
pub(super) fn put(out: &mut Vec<u8>, stream: &Collection, has_counts: bool, mut spill: Spill<'_>) {
    let mut packs = Vec::new();
    if let Some(spill) = &mut spill {
        // The number of listpacks comes first, so they are encoded twice instead of being kept.
        put_length(out, put_listpacks(&mut packs, stream, &mut Vec::clear));
        put_listpacks(out, stream, spill);
    } else {
        put_length(out, put_listpacks(&mut packs, stream, &mut |_| {}));
        out.append(&mut packs);
    }
    put_length(out, stream.len() as u64);
    let state = stream.state();
    put_id(out, state.last);
    if has_counts {
        put_id(out, stream.id_at(0).unwrap_or_default());
        put_id(out, state.deleted);
        put_length(out, state.added);
    }
    put_length(out, stream.groups().len() as u64);
    for (name, group) in stream.groups() {
        put_text(out, name);
        put_id(out, group.last);
        if has_counts {
            put_length(out, group.read.unwrap_or(u64::MAX));
        }
        let mut of_consumers: BTreeMap<&[u8], Vec<u8>> = BTreeMap::new();
        let mut has_released = false;
        put_length(out, stream.pending(&group, Id::default()).len() as u64);
        for (id, pending) in stream.pending(&group, Id::default()) {
            out.extend_from_slice(&whole(id));
            out.extend_from_slice(&pending.delivered_ms.to_le_bytes());
            put_length(out, pending.times);
            has_released |= pending.is_released();
            let owner = stream.owner(&group, &pending).map_or(&b""[..], |(name, _)| name);
            of_consumers.entry(owner).or_default().extend_from_slice(&whole(id));
            spill.iter_mut().for_each(|spill| spill(out));
        }
        // Before Redis 8.8, every pending entry needs a consumer. Released entries get a placeholder.
        let needs_placeholder = has_released && stream.consumer(&group, b"").is_none();
        put_length(out, stream.count_consumers(&group) as u64 + u64::from(needs_placeholder));
        let consumers = stream.consumers(&group).map(|(name, consumer)| (name, consumer.seen_ms));
        for (name, seen_ms) in needs_placeholder.then_some((&b""[..], 0)).into_iter().chain(consumers) {
            put_text(out, name);
            out.extend_from_slice(&seen_ms.to_le_bytes());
            let own = of_consumers.remove(name).unwrap_or_default();
            put_length(out, (own.len() / 16) as u64);
            out.extend_from_slice(&own);
        }
    }
}

fn id(reader: &mut Reader<'_>) -> Option<Id> {
    Some(Id { ms: reader.length()?, seq: reader.length()? })
}

fn whole_id(reader: &mut Reader<'_>) -> Option<Id> {
    let id = u128::from_be_bytes(reader.array()?);
    Some(Id { ms: (id >> 64) as u64, seq: id as u64 })
}

/// Reads a counter. As in Redis, it must fit into 63 bits, so that it can still grow.
fn counter(reader: &mut Reader<'_>) -> Option<u64> {
    reader.length().filter(|number| i64::try_from(*number).is_ok())
}

/// Decodes the entries of a listpack, and appends them to `stream`.
fn load_entries(stream: &mut Collection, first: Id, packed: &[u8], last: &mut Id) -> Option<()> {
    let origin_ms = stream.state().origin_ms;
    let elements = listpack(packed)?;
    let mut elements = elements.iter();
    let mut number = || -> Option<i64> { quorate_resp::parse_integer(elements.next()?) };
    let _counts = (number()?, number()?);
    let count = usize::try_from(number()?).ok()?;
    let names: Vec<&Vec<u8>> = elements.by_ref().take(count).collect();
    elements.next()?;
    while let Some(flags) = elements.next() {
        let flags = quorate_resp::parse_integer(flags)?;
        let mut number = || -> Option<i64> { quorate_resp::parse_integer(elements.next()?) };
        let (ms, seq) = (number()?, number()?);
        let is_common = flags & HAS_COMMON_NAMES != 0;
        let count = if is_common { names.len() } else { usize::try_from(number()?).ok()? };
        if count == 0 || count > elements.len() {
            return None;
        }
        let mut fields: Vec<&[u8]> = Vec::new();
        let mut common = names.iter().copied();
        for _ in 0..count {
            fields.push(if is_common { common.next()? } else { elements.next()? });
            fields.push(elements.next()?);
        }
        elements.next()?;
        let id = Id { ms: first.ms.wrapping_add_signed(ms), seq: first.seq.wrapping_add_signed(seq) };
        if flags & IS_DELETED == 0 {
            if id <= *last || id.ms < origin_ms {
                return None;
            }
            stream.push_entry(id, &fields, origin_ms);
            *last = id;
        }
    }
    Some(())
}

/// Reads a stream into the empty `stream`. Version 2 of the encoding adds counters, version 3 the time at
/// which each consumer was active, version 4 producers, and version 5 entries that consumers gave back.
pub(super) fn load(
    reader: &mut Reader<'_>,
    version: usize,
    mut stream: Collection,
    format: &Format,
) -> Option<Collection> {
    let mut last = Id::default();
    for _ in 0..reader.count()? {
        let first = whole_id(&mut Reader::new(&reader.text()?))?;
        let packed = reader.text()?;
        stream.begin_at(first.ms);
        load_entries(&mut stream, first, &packed, &mut last)?;
    }
    if format.is_part && reader.left() == 0 {
        return Some(stream);
    }
    let length = reader.length()?;
    let mut state = stream.state();
    state.last = id(reader)?;
    state.added = length.min(i64::MAX.cast_unsigned());
    if version >= 2 {
        let _first = id(reader)?;
        state.deleted = id(reader)?;
        state.added = counter(reader)?;
    }
    // Redis 7.0.0 could trim entries without counting them, so a length that is too high is no damage.
    let found = stream.len() as u64;
    let is_counted = length == found || format.is_part || length > found && format.has_whole_streams;
    if !is_counted || state.last < last {
        return None;
    }
    stream.set_state(state);
    for _ in 0..reader.count()? {
        load_group(&mut stream, reader, version, format)?;
    }
    if version >= 4 {
        load_producers(&mut stream, reader, format)?;
    }
    Some(stream)
}

/// Reads the ids that producers have given to entries, so that an entry that is sent again is still
/// recognised.
fn load_producers(stream: &mut Collection, reader: &mut Reader<'_>, format: &Format) -> Option<()> {
    let seconds = Some(reader.length()?).filter(|seconds| (1..=86_400).contains(seconds));
    let ids_max = Some(reader.length()?).filter(|count| (1..=10_000).contains(count));
    let mut sent = BTreeMap::new();
    for _ in 0..reader.count()? {
        let producer = reader.text()?;
        for _ in 0..reader.count()? {
            let given = reader.text()?;
            charge_for(CHANGED_ITEM_NS, producer.len()).then_some(())?;
            sent.insert((id(reader)?, producer.clone()), given);
        }
    }
    let counts = [reader.length()?, reader.length()?];
    if !sent.is_empty() {
        stream.configure_producers(Some(seconds?), Some(ids_max?));
    }
    for ((id, producer), given) in &sent {
        // Without this check, a command whose budget is exhausted would continue to the end of the loop.
        charge_for(4 * CHANGED_ITEM_NS, producer.len() + given.len()).then_some(())?;
        // Only an entry whose id was generated from the time can have a producer, so `id.ms` is its time of
        // arrival.
        stream.remember(producer, given, *id, id.ms);
    }
    // Redis writes the settings even for a stream that has never had a producer.
    let usual = Producers::default();
    let is_configured =
        seconds.is_some_and(|it| it != usual.seconds) || ids_max.is_some_and(|it| it != usual.ids_max);
    if format.has_whole_streams && (is_configured || counts != [0, 0]) {
        stream.configure_producers(seconds, ids_max);
        stream.raise_producer_counts(counts);
    }
    Some(())
}

fn load_group(
    stream: &mut Collection,
    reader: &mut Reader<'_>,
    version: usize,
    format: &Format,
) -> Option<()> {
    let name = reader.text()?;
    let last = id(reader)?;
    let read = match version {
        2.. => Some(reader.length()?).filter(|read| *read != u64::MAX),
        // Older versions of Redis did not count the entries that a group has read.
        _ if format.is_corrected && !format.is_part => stream.counted_up_to(last),
        _ => None,
    };
    if read.is_some_and(|read| i64::try_from(read).is_err()) {
        return None;
    }
    if stream.group(&name).is_some() {
        return None;
    }
    stream.create_group(&name, last, read);
    let mut group = stream.group(&name)?;
    let mut pending: BTreeMap<Id, (u64, u64)> = BTreeMap::new();
    for _ in 0..reader.count()? {
        pending.insert(whole_id(reader)?, (reader.u64()?, counter(reader)?));
    }
    group.pending = pending.len() as u64;
    for _ in 0..reader.count()? {
        let (name, seen_ms) = (reader.text()?, reader.u64()?);
        let active_ms = if version >= 3 { Some(reader.u64()?).filter(|ms| *ms != u64::MAX) } else { None };
        if stream.consumer(&group, &name).is_some() {
            return None;
        }
        let mut consumer = stream.create_consumer(&mut group, &name, seen_ms);
        (consumer.active_ms, consumer.pending) = (active_ms, reader.count()? as u64);
        for _ in 0..consumer.pending {
            let id = whole_id(reader)?;
            let (delivered_ms, times) = pending.remove(&id)?;
            let entry: Pending = consumer.gets(delivered_ms, times);
            stream.set_pending(&group, id, &entry);
        }
        stream.set_consumer(&group, &name, &consumer);
    }
    if version >= 5 {
        load_refused(stream, &mut group, &mut pending, reader)?;
    }
    stream.set_group(&name, &group);
    pending.is_empty().then_some(())
}

/// Reads the entries that consumers have released. They go to a consumer with an empty name, because not
/// every format level has entries without a consumer. See [`Collection::release_placeholders`].
fn load_refused(
    stream: &mut Collection,
    group: &mut Group,
    pending: &mut BTreeMap<Id, (u64, u64)>,
    reader: &mut Reader<'_>,
) -> Option<()> {
    let count = reader.count()? as u64;
    if count == 0 {
        return Some(());
    }
    let mut nameless = match stream.consumer(group, b"") {
        Some(consumer) => consumer,
        None => stream.create_consumer(group, b"", 0),
    };
    for _ in 0..count {
        let id = whole_id(reader)?;
        let (delivered_ms, times) = pending.remove(&id)?;
        stream.set_pending(group, id, &nameless.gets(delivered_ms, times));
    }
    nameless.pending += count;
    stream.set_consumer(group, b"", &nameless);
    Some(())
}
