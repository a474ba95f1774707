//! The payloads of JSON documents and Bloom filters, which Redis has as modules.
//!
//! Such a payload begins with the id of the module's type. Numbers and texts follow, each preceded by a mark
//! that says which of them it is.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_json::{Edition, Meter};

use super::load::{Reader, checked};
use super::{Fault, VERSIONS, put_length, put_range, put_text, seal};
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::values::bloom::{Filter, Layer};
use crate::values::collection::Kind;
use crate::values::record::Record;

/// The type of a payload that belongs to a module.
const MODULE: u8 = 7;

// The marks.
const END: u8 = 0;
const NUMBER: u8 = 2;
const FLOAT: u8 = 4;
const TEXT: u8 = 5;

/// The letters in the name of a module's type, six bits each.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// The lowest bits of an id are the encoding.
const ENCODING_BITS: u32 = 10;
/// The encoding in which a document is its text.
const JSON_ENCODING: u64 = 3;
const BLOOM_ENCODING: u64 = 4;

/// The name of Valkey's type for Bloom filters.
const VALKEY_BLOOM: &str = "bloomfltr";

/// The types of modules that Quorate recognises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModuleType {
    /// A JSON document as text, as Valkey and Redis up to 8.6 write it.
    Json,
    /// A JSON document as Redis 8.8 writes it. Quorate cannot decode it.
    BinaryJson,
    /// A Bloom filter of Redis.
    Bloom,
    /// A Bloom filter of Valkey. Quorate cannot use it, because it has another hash function.
    ValkeyBloom,
}

impl ModuleType {
    /// The type with this id.
    pub fn of_id(id: u64) -> Option<Self> {
        let is_named = |name: &str| id >> ENCODING_BITS == id_of(name, 0) >> ENCODING_BITS;
        match id % (1 << ENCODING_BITS) {
            JSON_ENCODING if is_named(Kind::Json.name()) => Some(Self::Json),
            JSON_ENCODING.. if is_named(Kind::Json.name()) => Some(Self::BinaryJson),
            BLOOM_ENCODING if is_named(Kind::Bloom.name()) => Some(Self::Bloom),
            _ => is_named(VALKEY_BLOOM).then_some(Self::ValkeyBloom),
        }
    }

    /// The type of the value in a payload of `DUMP`.
    pub fn of_payload(payload: &[u8]) -> Option<Self> {
        Self::of_id(Reader::new(payload.strip_prefix(&[MODULE])?).length()?)
    }
}

/// The value in the payload of a module.
pub(crate) enum ModuleValue {
    /// The canonical text of a JSON document.
    Document(Vec<u8>),
    /// A Bloom filter, and the bits of each layer.
    Filter(Filter, Vec<Vec<u8>>),
}

/// The id of a type: the nine letters of its name, and its encoding.
fn id_of(name: &str, encoding: u64) -> u64 {
    let places = name.bytes().filter_map(|letter| LETTERS.iter().position(|known| *known == letter));
    places.fold(0, |id, place| id << 6 | place as u64) << ENCODING_BITS | encoding
}

fn put_number(out: &mut Vec<u8>, number: u64) {
    out.push(NUMBER);
    put_length(out, number);
}

fn put_float(out: &mut Vec<u8>, number: f64) {
    out.push(FLOAT);
    out.extend_from_slice(&number.to_le_bytes());
}

/// Appends the type and the content of a JSON document or a Bloom filter.
pub(super) fn put(out: &mut Vec<u8>, value: Record<'_>, spill: &mut dyn FnMut(&mut Vec<u8>)) {
    out.push(MODULE);
    if value.kind() == Some(Kind::Json) {
        put_length(out, id_of(Kind::Json.name(), JSON_ENCODING));
        out.push(TEXT);
        put_range(out, value, 0..value.len(), spill);
    } else {
        put_length(out, id_of(Kind::Bloom.name(), BLOOM_ENCODING));
        if let Some(filter) = Filter::of(value) {
            put_filter(out, &filter, value, spill);
        }
    }
    out.push(END);
}

fn put_filter(out: &mut Vec<u8>, filter: &Filter, value: Record<'_>, spill: &mut dyn FnMut(&mut Vec<u8>)) {
    for number in [filter.items, filter.layers.len() as u64, filter.options.into(), filter.expansion.into()] {
        put_number(out, number);
    }
    for (layer, range) in filter.placed_layers() {
        put_number(out, layer.capacity);
        put_float(out, layer.error_rate);
        put_number(out, layer.hashes.into());
        put_float(out, layer.bits_per_item);
        put_number(out, layer.bits);
        // Only filters whose sizes are powers of two have an exponent here.
        put_number(out, 0);
        out.push(TEXT);
        put_range(out, value, range, spill);
        put_number(out, layer.items);
    }
}

/// The payload of `DUMP` for a JSON document with this text.
pub fn of_document(text: &[u8]) -> Vec<u8> {
    let mut out = vec![MODULE];
    put_length(&mut out, id_of(Kind::Json.name(), JSON_ENCODING));
    out.push(TEXT);
    put_text(&mut out, text);
    out.push(END);
    seal(&mut out, VERSIONS[0]);
    out
}

/// Decodes the payload of a JSON document or a Bloom filter. `None` if the payload has any other type, and
/// nothing is charged then.
pub(crate) fn load_module(payload: &[u8]) -> Option<Result<ModuleValue, Fault>> {
    let take = match ModuleType::of_payload(payload)? {
        ModuleType::Json => take_document,
        ModuleType::Bloom => take_filter,
        ModuleType::BinaryJson | ModuleType::ValkeyBloom => return None,
    };
    let content = |bytes| {
        let mut reader = Reader::for_long_texts(bytes);
        let (_type, _id) = (reader.byte()?, reader.length()?);
        let value = take(&mut reader)?;
        (reader.byte()? == END && reader.left() == 0).then_some(value)
    };
    Some(checked(payload, true).and_then(|(bytes, _)| content(bytes).ok_or(Fault::Content)))
}

fn take_mark(reader: &mut Reader<'_>, mark: u8) -> Option<()> {
    (reader.byte()? == mark).then_some(())
}

fn take_number<T: TryFrom<u64>>(reader: &mut Reader<'_>) -> Option<T> {
    take_mark(reader, NUMBER)?;
    reader.length()?.try_into().ok()
}

fn take_float(reader: &mut Reader<'_>) -> Option<f64> {
    take_mark(reader, FLOAT)?;
    reader.u64().map(f64::from_bits)
}

/// Also charges for the copy of the text that becomes the value of a key.
fn take_text(reader: &mut Reader<'_>) -> Option<Vec<u8>> {
    take_mark(reader, TEXT)?;
    reader.text().filter(|text| charge_ns(text.len() as u64) && charge_bytes(text.len()))
}

fn take_document(reader: &mut Reader<'_>) -> Option<ModuleValue> {
    let text = take_text(reader)?;
    // All editions accept the same texts.
    let meter = Meter { work: charge_ns, memory: charge_bytes, edition: Edition::First };
    let parsed = quorate_json::parse(&text, meter).ok()?;
    Some(ModuleValue::Document(parsed.text.into_owned()))
}

fn take_filter(reader: &mut Reader<'_>) -> Option<ModuleValue> {
    let (items, count) = (take_number(reader)?, take_number::<u16>(reader)?);
    let (options, expansion) = (take_number(reader)?, take_number(reader)?);
    let (layers, bits) = (0..count).map(|_| take_layer(reader)).collect::<Option<_>>()?;
    let filter = Filter { items, options, expansion, layers };
    filter.is_valid().then_some(ModuleValue::Filter(filter, bits))
}

fn take_layer(reader: &mut Reader<'_>) -> Option<(Layer, Vec<u8>)> {
    let (capacity, error_rate) = (take_number(reader)?, take_float(reader)?);
    let (hashes, bits_per_item) = (take_number(reader)?, take_float(reader)?);
    let (bits, exponent) = (take_number(reader)?, take_number::<u8>(reader)?);
    let (content, items) = (take_text(reader)?, take_number(reader)?);
    let layer =
        Layer { bytes: content.len() as u64, bits, items, error_rate, bits_per_item, hashes, capacity };
    (exponent == 0).then_some((layer, content))
}
