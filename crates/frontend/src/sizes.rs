//! Estimates the memory that answers to clients use.

use quorate_keyspace::{Reply as Data, Value};

/// Memory of an answer without its values.
pub(crate) const SLOT_BYTES: usize = 112;

pub(crate) fn items_bytes(items: &[Data]) -> usize {
    items.iter().map(|item| SLOT_BYTES + data_bytes(item)).sum()
}

/// Bytes of all values, and the memory of list items.
pub(crate) fn data_bytes(data: &Data) -> usize {
    match data {
        Data::Value(value) => value.memory_bytes(),
        Data::OtherStatus(text) | Data::OtherError(text) => text.len(),
        Data::Array(items)
        | Data::Set(items)
        | Data::Pairs(items)
        | Data::Couples(items)
        | Data::Keyed(items) => items_bytes(items),
        Data::ByProtocol(both) => items_bytes(&both[..]),
        Data::Hits(hits) => items_bytes(&hits.page),
        Data::Encoded(list) => list.encoded_bytes(),
        Data::Map(pairs) => {
            pairs.iter().map(|(name, item)| 2 * SLOT_BYTES + name.len() + data_bytes(item)).sum()
        }
        Data::Ok
        | Data::Nil
        | Data::NilArray
        | Data::Integer(_)
        | Data::Double(_)
        | Data::Status(_)
        | Data::Bool(_)
        | Data::Error(_) => 0,
    }
}

/// The part of [`data_bytes`] that is attributed to other holders of the same values, such as the keyspace or
/// other clients.
pub(crate) fn shared_bytes(data: &Data) -> usize {
    match data {
        Data::Value(value) => shared_value_bytes(value),
        Data::Array(items)
        | Data::Set(items)
        | Data::Pairs(items)
        | Data::Couples(items)
        | Data::Keyed(items) => items.iter().map(shared_bytes).sum(),
        Data::ByProtocol(both) => both.iter().map(shared_bytes).sum(),
        Data::Hits(hits) => hits.page.iter().map(shared_bytes).sum(),
        Data::Map(pairs) => pairs.iter().map(|(_, item)| shared_bytes(item)).sum(),
        Data::Ok
        | Data::Nil
        | Data::NilArray
        | Data::Integer(_)
        | Data::Double(_)
        | Data::Status(_)
        | Data::OtherStatus(_)
        | Data::OtherError(_)
        | Data::Encoded(_)
        | Data::Bool(_)
        | Data::Error(_) => 0,
    }
}

pub(crate) fn shared_value_bytes(value: &Value) -> usize {
    value.memory_bytes() - value.memory_bytes() / value.holders()
}
