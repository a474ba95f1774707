//! Reads the payload of `RESTORE`.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::packed::{decompress, intset, listpack, ziplist, zipmap};
use super::{EXPIRING_HASH, FOOTER_BYTES, HASH, LIST, SET, SORTED_SET, STREAM, STRING, checksum, streams};
use crate::basics::costs::{TEXT_NS, charge_for};
use crate::basics::data_budget::charge_bytes;
use crate::basics::limits::STRING_BYTES_MAX;
use crate::cluster::levels::{LEVEL_MAX, LEVEL_OF_DATA_BUDGETS, LEVEL_OF_WHOLE_STREAMS};
use crate::values::collection::{COLLECTION_BYTES_MAX, Collection, DEADLINE_MS_MAX, Kind};

/// The newest payload version that is completely supported, that of Redis 7.4. Newer versions keep its types
/// and add further types.
const VERSION_MAX: u16 = 12;
/// The payload version of Redis 8.6, the first that has [`PRODUCERS_STREAM`].
pub(super) const PRODUCERS_VERSION: u16 = VERSION_MAX + 1;
/// Versions from this number on belong to Valkey, in which some types have other numbers.
pub(super) const VALKEY_VERSION: u16 = 80;

// The compact forms.
const OLD_SORTED_SET: u8 = 3;
const HASH_ZIPMAP: u8 = 9;
const LIST_ZIPLIST: u8 = 10;
const SET_INTSET: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_OF_ZIPLISTS: u8 = 14;
pub(super) const OLD_STREAM: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const LIST_OF_LISTPACKS: u8 = 18;
const SET_LISTPACK: u8 = 20;
const NEW_STREAM: u8 = 21;
/// A stream with its idempotent producers.
pub(super) const PRODUCERS_STREAM: u8 = 26;
/// A stream with entries that consumers have given back without acknowledging them.
const REFUSALS_STREAM: u8 = 27;
/// Hashes whose fields precede the values, because Redis keeps one template of fields for many hashes. In the
/// first encoding, the values are in a listpack.
const TEMPLATE_HASH_LISTPACK: u8 = 29;
const TEMPLATE_HASH: u8 = 31;
/// A hash with field TTLs, as Valkey writes it.
pub(super) const VALKEY_HASH: u8 = 22;
const EXPIRING_HASH_LISTPACK: u8 = 25;

/// The memory charged for each decoded text in addition to its bytes. The texts are kept until the collection
/// is built.
const TEXT_BYTES: usize = 48;

/// The value in a payload.
pub(crate) enum Content {
    String(Vec<u8>),
    Collection(Box<Collection>),
}

/// Why a payload cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The checksum is wrong or, at a lower format level, the version is too new.
    Footer,
    /// The payload has an unknown type, and a version that is too new. The field is that version.
    Version(u16),
    /// The content is malformed, or has a type that is not known here.
    Content,
}

/// The bytes that are still to be read.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    /// How many more bytes the compressed texts may expand to.
    room: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(rest: &'a [u8]) -> Self {
        Self { rest, room: COLLECTION_BYTES_MAX as usize }
    }

    /// A reader whose compressed texts may expand to the size of the longest string.
    pub(super) fn for_long_texts(rest: &'a [u8]) -> Self {
        Self { rest, room: STRING_BYTES_MAX as usize }
    }

    pub(super) fn left(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a signed little-endian number of `width` bytes.
    pub(super) fn signed(&mut self, width: usize) -> Option<i64> {
        let mut bytes = [0; 8];
        bytes.get_mut(8 - width..)?.copy_from_slice(self.take(width)?);
        Some(i64::from_le_bytes(bytes) >> (64 - 8 * width))
    }

    /// Reads a length. For a text that is encoded as a number or compressed, returns `Err` with that
    /// encoding.
    fn length_or_kind(&mut self) -> Option<Result<u64, u8>> {
        let first = self.byte()?;
        Some(Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u64::from(first & 0x3f) << 8 | u64::from(self.byte()?),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            0xc0.. => return Some(Err(first & 0x3f)),
            _ => return None,
        }))
    }

    pub(super) fn length(&mut self) -> Option<u64> {
        self.length_or_kind()?.ok()
    }

    /// Reads the number of elements that follow. `None` if fewer bytes are left, because each element has at
    /// least one byte.
    pub(super) fn count(&mut self) -> Option<usize> {
        usize::try_from(self.length()?).ok().filter(|count| *count <= self.left())
    }

    pub(super) fn text(&mut self) -> Option<Vec<u8>> {
        const COMPRESSED: u8 = 3;
        charge_for_text(0)?;
        let number = |number: i64| itoa::Buffer::new().format(number).as_bytes().to_vec();
        match self.length_or_kind()? {
            Ok(length) => self.take(usize::try_from(length).ok()?).map(<[u8]>::to_vec),
            Err(kind @ 0..=2) => self.signed(1 << kind).map(number),
            Err(COMPRESSED) => {
                let (compressed, length) = (self.length()?, usize::try_from(self.length()?).ok()?);
                self.room = self.room.checked_sub(length)?;
                charge_for_text(length)?;
                decompress(self.take(usize::try_from(compressed).ok()?)?, length)
            }
            Err(_) => None,
        }
    }

    fn texts(&mut self, count: usize) -> Option<Vec<Vec<u8>>> {
        (0..count).map(|_| self.text()).collect()
    }

    /// Reads a score in the old encoding: its length and its digits, or a single byte for NaN or an infinity.
    fn old_score(&mut self) -> Option<f64> {
        match self.byte()? {
            255 => Some(f64::NEG_INFINITY),
            254 => Some(f64::INFINITY),
            253 => None,
            length => score(self.take(length.into())?),
        }
    }
}

/// Charges for decoding a text of this length. `None` if the budget is exhausted.
pub(super) fn charge_for_text(bytes: usize) -> Option<()> {
    (charge_for(TEXT_NS, bytes) && charge_bytes(TEXT_BYTES + bytes)).then_some(())
}

fn score(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok().filter(|score: &f64| !score.is_nan())
}

/// Decodes a payload of `DUMP` from Quorate, Redis or Valkey, by the rules of this format level.
///
/// # Errors
/// If the payload is malformed.
pub(crate) fn load(payload: &[u8], seed: u64, level: u16) -> Result<Content, Fault> {
    load_as(payload, seed, level, false)
}

/// Decodes one part of a large collection, see [`pieces_of_part`](super::pieces_of_part).
pub(super) fn load_part(payload: &[u8]) -> Result<Content, Fault> {
    load_as(payload, 0, LEVEL_MAX, true)
}

fn load_as(payload: &[u8], seed: u64, level: u16, is_part: bool) -> Result<Content, Fault> {
    let (is_corrected, has_whole_streams) = (level >= LEVEL_OF_DATA_BUDGETS, level >= LEVEL_OF_WHOLE_STREAMS);
    let (bytes, version) = checked(payload, is_corrected)?;
    let fault = if version > VERSION_MAX { Fault::Version(version) } else { Fault::Content };
    content(bytes, seed, &Format { version, is_corrected, has_whole_streams, is_part }).ok_or(fault)
}

/// Decodes the payload of a string, which may expand to more than `RESTORE` accepts. `None` if the payload is
/// malformed, or has another type.
pub(super) fn long_string(payload: &[u8]) -> Option<Vec<u8>> {
    payload.first().filter(|kind| **kind == STRING)?;
    let (bytes, _) = checked(payload, true).ok()?;
    let mut reader = Reader::for_long_texts(bytes.get(1..)?);
    reader.text().filter(|_| reader.left() == 0)
}

/// Checks the footer of a payload. Returns the bytes before the footer, and the version.
pub(super) fn checked(payload: &[u8], is_corrected: bool) -> Result<(&[u8], u16), Fault> {
    let end = payload.len().checked_sub(FOOTER_BYTES).ok_or(Fault::Footer)?;
    let mut footer = Reader::new(&payload[end..]);
    let (version, sum) = (footer.array().map_or(u16::MAX, u16::from_le_bytes), footer.u64());
    // Redis writes 0 if checksums are turned off.
    let is_valid = (version <= VERSION_MAX || is_corrected)
        && sum.is_some_and(|sum| sum == 0 || sum == checksum(&payload[..end + 2]));
    if is_valid { Ok((&payload[..end], version)) } else { Err(Fault::Footer) }
}

/// How to read a payload.
pub(super) struct Format {
    version: u16,
    /// Newer versions and zipmaps are accepted.
    pub(super) is_corrected: bool,
    /// The rules of [`LEVEL_OF_WHOLE_STREAMS`] apply.
    pub(super) has_whole_streams: bool,
    /// The payload has only some of the items. A stream can then end after its entries.
    pub(super) is_part: bool,
}

impl Format {
    /// Whether the payload has the version of Redis 8.6 or later, which has additional types.
    fn is_of_redis_8_6(&self) -> bool {
        (PRODUCERS_VERSION..VALKEY_VERSION).contains(&self.version)
    }
}

/// Whether this is the payload of a stream.
pub fn is_stream(payload: &[u8]) -> bool {
    matches!(payload.first(), Some(&(STREAM | OLD_STREAM | NEW_STREAM | PRODUCERS_STREAM | REFUSALS_STREAM)))
}

fn content(bytes: &[u8], seed: u64, format: &Format) -> Option<Content> {
    let mut reader = Reader::new(bytes);
    let kind = reader.byte()?;
    if kind == STRING {
        let text = reader.text()?;
        return (reader.left() == 0).then_some(Content::String(text));
    }
    let collection = match kind {
        LIST | SET | HASH => {
            let count = reader.count()?;
            let texts = reader.texts(if kind == HASH { 2 * count } else { count })?;
            match kind {
                LIST => Collection::of_elements(seed, &texts),
                SET => named(Kind::Set, seed, texts)?,
                _ => named(Kind::Hash, seed, texts)?,
            }
        }
        SORTED_SET | OLD_SORTED_SET => {
            let mut members = Vec::new();
            for _ in 0..reader.count()? {
                let member = reader.text()?;
                let score = if kind == SORTED_SET {
                    reader.array().map(f64::from_le_bytes)
                } else {
                    reader.old_score()
                };
                members.push((member, score.filter(|score| !score.is_nan())?));
            }
            Collection::of_scored(seed, &members)?
        }
        LIST_OF_ZIPLISTS | LIST_OF_LISTPACKS => {
            let mut elements = Vec::new();
            for _ in 0..reader.count()? {
                let is_plain = kind == LIST_OF_LISTPACKS && reader.length()? == 1;
                let node = reader.text()?;
                match kind {
                    _ if is_plain => elements.push(node),
                    LIST_OF_ZIPLISTS => elements.extend(ziplist(&node)?),
                    _ => elements.extend(listpack(&node)?),
                }
            }
            Collection::of_elements(seed, &elements)
        }
        PRODUCERS_STREAM | REFUSALS_STREAM if !format.is_of_redis_8_6() => return None,
        STREAM | OLD_STREAM | NEW_STREAM | PRODUCERS_STREAM | REFUSALS_STREAM => {
            let version = match kind {
                OLD_STREAM => 1,
                STREAM => 2,
                NEW_STREAM => 3,
                PRODUCERS_STREAM => 4,
                _ => 5,
            };
            streams::load(&mut reader, version, Collection::new(Kind::Stream, seed), format)?
        }
        TEMPLATE_HASH | TEMPLATE_HASH_LISTPACK if format.is_of_redis_8_6() => {
            template_hash(&mut reader, kind, seed)?
        }
        VALKEY_HASH if format.version >= VALKEY_VERSION => valkey_hash(&mut reader, seed)?,
        EXPIRING_HASH | EXPIRING_HASH_LISTPACK if format.version >= VALKEY_VERSION => return None,
        EXPIRING_HASH | EXPIRING_HASH_LISTPACK => expiring_hash(&mut reader, kind, seed)?,
        HASH_ZIPMAP if !format.is_corrected => return None,
        _ => packed(kind, &reader.text()?, seed)?,
    };
    // An empty collection cannot exist.
    (reader.left() == 0 && (format.is_part || !collection.is_empty()))
        .then(|| Content::Collection(Box::new(collection)))
}

/// Decodes a collection that is one listpack, ziplist, zipmap or intset.
fn packed(kind: u8, bytes: &[u8], seed: u64) -> Option<Collection> {
    let elements = match kind {
        SET_INTSET => intset(bytes)?,
        LIST_ZIPLIST | SORTED_SET_ZIPLIST | HASH_ZIPLIST => ziplist(bytes)?,
        SET_LISTPACK | SORTED_SET_LISTPACK | HASH_LISTPACK => listpack(bytes)?,
        HASH_ZIPMAP => zipmap(bytes)?,
        _ => return None,
    };
    match kind {
        LIST_ZIPLIST => Some(Collection::of_elements(seed, &elements)),
        SET_INTSET | SET_LISTPACK => named(Kind::Set, seed, elements),
        HASH_ZIPLIST | HASH_LISTPACK | HASH_ZIPMAP => named(Kind::Hash, seed, elements),
        _ => {
            let mut members = Vec::new();
            for pair in elements.chunks(2) {
                let [member, text] = pair else { return None };
                members.push((member.clone(), score(text)?));
            }
            Collection::of_scored(seed, &members)
        }
    }
}

/// Reads a hash with field TTLs. The earliest deadline comes first. In `EXPIRING_HASH`, the other deadlines
/// are relative to it.
fn expiring_hash(reader: &mut Reader<'_>, kind: u8, seed: u64) -> Option<Collection> {
    let first_ms = reader.u64()?;
    let (mut names, mut deadlines) = (Vec::new(), Vec::new());
    if kind == EXPIRING_HASH {
        for _ in 0..reader.count()? {
            let after = reader.length()?;
            names.push((reader.text()?, reader.text()?));
            deadlines.push(after.checked_sub(1).map(|after| first_ms.saturating_add(after)));
        }
    } else {
        for field in listpack(&reader.text()?)?.chunks(3) {
            let [name, value, deadline] = field else { return None };
            names.push((name.clone(), value.clone()));
            let deadline = quorate_resp::parse_integer(deadline).and_then(|ms| u64::try_from(ms).ok())?;
            deadlines.push(Some(deadline).filter(|ms| *ms > 0));
        }
    }
    with_deadlines(seed, &names, deadlines)
}

/// Reads a hash with field TTLs from Valkey: each field with its value and its deadline (-1 for a field
/// without a TTL).
fn valkey_hash(reader: &mut Reader<'_>, seed: u64) -> Option<Collection> {
    let (mut names, mut deadlines) = (Vec::new(), Vec::new());
    for _ in 0..reader.count()? {
        names.push((reader.text()?, reader.text()?));
        deadlines.push(Some(reader.u64()?).filter(|ms| *ms != u64::MAX));
    }
    with_deadlines(seed, &names, deadlines)
}

/// Reads a hash that has a template in Redis: first its fields, and then the values.
fn template_hash(reader: &mut Reader<'_>, kind: u8, seed: u64) -> Option<Collection> {
    let fields = match reader.length()? {
        0 => listpack(&reader.text()?)?,
        1 => {
            let count = reader.count()?;
            reader.texts(count)?
        }
        _ => return None,
    };
    let values = if kind == TEMPLATE_HASH {
        reader.texts(fields.len())?
    } else {
        // The first element is the number of the template.
        listpack(&reader.text()?)?.into_iter().skip(1).collect()
    };
    let is_complete = fields.len() == values.len();
    let pairs: Vec<_> = fields.into_iter().zip(values).collect();
    if is_complete { Collection::of_names(Kind::Hash, seed, &pairs) } else { None }
}

fn with_deadlines(
    seed: u64,
    names: &[(Vec<u8>, Vec<u8>)],
    deadlines: Vec<Option<u64>>,
) -> Option<Collection> {
    let is_valid = |deadline: &u64| (1..DEADLINE_MS_MAX).contains(deadline);
    deadlines.iter().flatten().all(is_valid).then_some(())?;
    let mut hash = Collection::of_names(Kind::Hash, seed, names)?;
    for ((name, _), deadline) in names.iter().zip(deadlines).filter(|(_, deadline)| deadline.is_some()) {
        hash.set_deadline(name, deadline);
    }
    Some(hash)
}

fn named(kind: Kind, seed: u64, texts: Vec<Vec<u8>>) -> Option<Collection> {
    let mut pairs = Vec::new();
    let mut texts = texts.into_iter();
    while let Some(name) = texts.next() {
        pairs.push((name, if kind == Kind::Hash { texts.next()? } else { Vec::new() }));
    }
    Collection::of_names(kind, seed, &pairs)
}
