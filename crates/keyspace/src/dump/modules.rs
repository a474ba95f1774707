//! The payloads of JSON documents and Bloom filters, which Redis has as modules.
//!
//! Such a payload begins with the id of the module's type. Numbers and texts follow, each preceded by a mark
//! that says which of them it is.

use super::{put_length, put_range};
use crate::bloom::Filter;
use crate::collection::Kind;
use crate::record::Record;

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

/// The id of a type: the nine letters of its name, and its encoding.
fn id_of(kind: Kind, encoding: u64) -> u64 {
    let places = kind.name().bytes().filter_map(|letter| LETTERS.iter().position(|known| *known == letter));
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
        put_length(out, id_of(Kind::Json, JSON_ENCODING));
        out.push(TEXT);
        put_range(out, value, 0..value.len(), spill);
    } else {
        put_length(out, id_of(Kind::Bloom, BLOOM_ENCODING));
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
        put_number(out, 0);
        out.push(TEXT);
        put_range(out, value, range, spill);
        put_number(out, layer.items);
    }
}
