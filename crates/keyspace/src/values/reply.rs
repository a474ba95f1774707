//! Replies as data. The server encodes them for the client's protocol; sessions and snapshots store them.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use bytes::{Buf, BufMut, BytesMut};

use crate::basics::costs::{ITEM_NS, charge_for};
use crate::basics::data_budget::charge_bytes;
use crate::basics::error::CommandError;
use crate::basics::hashing::mix;
use crate::values::encoded_list::EncodedList;
use crate::values::hits::Hits;
use crate::values::value::Value;

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// `OK`.
    Ok,
    /// There is no value.
    Nil,
    /// The null array, for example of a transaction that was aborted.
    NilArray,
    /// A number.
    Integer(i64),
    /// A status such as the type of a key.
    Status(&'static str),
    /// A string of bytes. Often the bytes are shared with their key, not copied.
    Value(Value),
    /// Several replies.
    Array(Vec<Reply>),
    /// Names and replies, for a command whose reply is a map in RESP3.
    Map(Vec<(&'static str, Reply)>),
    /// Alternating names and values: a map in RESP3, and a flat array in RESP2.
    Pairs(Vec<Reply>),
    /// Alternating names and values: an array of two-element arrays in RESP3, and a flat array in RESP2.
    Couples(Vec<Reply>),
    /// Alternating names and values: a map in RESP3, and an array of two-element arrays in RESP2.
    Keyed(Vec<Reply>),
    /// Several replies, which are a set in RESP3.
    Set(Vec<Reply>),
    /// The bits of a floating-point number.
    Double(u64),
    /// An error. The command changed nothing.
    Error(CommandError),
    /// A status with any text.
    OtherStatus(Box<[u8]>),
    /// An error with any text, which begins with its class. A script that returns such an error may have
    /// changed data.
    OtherError(Box<[u8]>),
    /// A boolean, which is a number in RESP2.
    Bool(bool),
    /// The reply in RESP2, and the reply in RESP3. A command does not know the protocol of its client.
    ByProtocol(Box<[Reply; 2]>),
    /// The reply to a search or an aggregation.
    Hits(Box<Hits>),
    /// A list whose items are already encoded. Code that examines the items needs [`Reply::expanded`].
    Encoded(Box<EncodedList>),
}

/// The accounted size of an item of an array besides its bytes. Part of the replicated state, so it must
/// never change.
pub(crate) const ITEM_BYTES: usize = 32;
/// The accounted size of a pair of a map besides its bytes. Part of the replicated state, so it must never
/// change.
const PAIR_BYTES: usize = 48;
/// The memory charged for a value in a reply besides its bytes. Part of the log format.
const VALUE_BYTES: usize = 64;

// `Reply` must stay small, because each command moves its reply several times.
const _: () = assert!(size_of::<Reply>() <= 32);

/// The deepest nesting of arrays in a stored reply. A JSON document has the most levels. Its paths, their
/// matches and a transaction add one each.
const DEPTH_MAX: usize = quorate_json::DEPTH_MAX + 4;

/// The texts of [`Reply::Status`] and the names in [`Reply::Map`]. Their indexes in this list are part of the
/// snapshot format.
const WORDS: &[&str] = &[
    "string",
    "none",
    "QUEUED",
    "matches",
    "len",
    "PONG",
    "hash",
    "set",
    "zset",
    "list",
    "stream",
    "ReJSON-RL",
    "MBbloom--",
    "id",
    "score",
    "sortkey",
    "extra_attributes",
    "values",
];

const OK: u8 = 1;
const NIL: u8 = 2;
const INTEGER: u8 = 3;
const VALUE: u8 = 4;
const NIL_ARRAY: u8 = 5;
const STATUS: u8 = 6;
const ARRAY: u8 = 7;
const MAP: u8 = 8;
const ERROR: u8 = 9;
const PAIRS: u8 = 10;
const SET: u8 = 11;
const DOUBLE: u8 = 12;
const COUPLES: u8 = 13;
const OTHER_STATUS: u8 = 14;
const OTHER_ERROR: u8 = 15;
const BOOL: u8 = 16;
const KEYED: u8 = 17;
const BY_PROTOCOL: u8 = 18;

/// Charges for a copy of this many bytes in a reply. Returns whether the budget sufficed.
#[inline]
pub(crate) fn charge_for_value(bytes: usize) -> bool {
    charge_for(ITEM_NS, bytes) && charge_bytes(VALUE_BYTES + bytes)
}

impl Reply {
    /// A copy of these bytes.
    pub fn bytes(bytes: &[u8]) -> Self {
        // If the budget is exhausted, an error replaces the reply anyway.
        if charge_for_value(bytes.len()) { Self::Value(Value::copy_from(bytes)) } else { Self::Nil }
    }

    /// A status with this text.
    pub(crate) fn other_status(text: impl Into<Vec<u8>>) -> Self {
        Self::OtherStatus(text.into().into())
    }

    /// An error with this text, which must begin with the class of the error.
    pub fn other_error(text: impl Into<Vec<u8>>) -> Self {
        Self::OtherError(text.into().into())
    }

    /// A reply whose forms in the two protocols have too little in common for any other variant.
    pub(crate) fn by_protocol(in_resp2: Self, in_resp3: Self) -> Self {
        Self::ByProtocol(Box::new([in_resp2, in_resp3]))
    }

    /// A length or a count. Both are far below 2^63, because the data fits into memory.
    pub fn count(number: usize) -> Self {
        Self::Integer(i64::try_from(number).unwrap_or(i64::MAX))
    }

    /// A floating-point number.
    pub fn double(number: f64) -> Self {
        Self::Double(number.to_bits())
    }

    /// The size of all values in the reply, with a fixed overhead for each item.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Ok
            | Self::Nil
            | Self::NilArray
            | Self::Integer(_)
            | Self::Double(_)
            | Self::Status(_)
            | Self::Bool(_)
            | Self::Error(_) => 0,
            Self::Value(value) => value.len(),
            Self::OtherStatus(text) | Self::OtherError(text) => text.len(),
            Self::Array(items)
            | Self::Pairs(items)
            | Self::Couples(items)
            | Self::Keyed(items)
            | Self::Set(items) => items.iter().map(|item| ITEM_BYTES + item.value_bytes()).sum(),
            Self::Map(pairs) => pairs.iter().map(|(_, item)| PAIR_BYTES + item.value_bytes()).sum(),
            Self::ByProtocol(both) => both.iter().map(Self::value_bytes).sum(),
            Self::Hits(hits) => hits.page.iter().map(|hit| ITEM_BYTES + hit.value_bytes()).sum(),
            Self::Encoded(list) => list.value_bytes(),
        }
    }

    /// The same reply without [`Reply::Encoded`]: each item of a list is a reply of its own.
    #[must_use]
    pub fn expanded(self) -> Self {
        let all = |items: Vec<Self>| items.into_iter().map(Self::expanded).collect();
        // No other variant contains the reply to a read of a collection.
        if let Self::Encoded(list) = self {
            list.expanded()
        } else if let Self::Array(items) = self {
            Self::Array(all(items))
        } else if let Self::Keyed(items) = self {
            Self::Keyed(all(items))
        } else {
            self
        }
    }

    /// Bytes of the values in the reply that are shared with their keys instead of copied.
    #[inline]
    pub(crate) fn shared_bytes(&self) -> usize {
        if let Self::Value(value) = self {
            return if value.is_of_key { value.len() } else { 0 };
        }
        // Besides a single value, only arrays contain values that belong to a key.
        if let Self::Array(items) = self { items.iter().map(Self::shared_bytes).sum() } else { 0 }
    }

    /// A copy of the reply for storing. It equals a reply that was loaded from a snapshot: it is expanded,
    /// and its values count as belonging to no key.
    #[must_use]
    pub fn stored(&self) -> Self {
        // Only a single value, or a value in an array, can belong to a key.
        if let Self::Array(items) = self {
            Self::Array(items.iter().map(Self::stored).collect())
        } else if let Self::Value(value) = self {
            Self::Value(Value { is_of_key: false, ..value.clone() })
        } else {
            self.clone().expanded()
        }
    }

    /// A digest of the reply, for the digest of the state.
    pub fn digest(&self) -> u64 {
        match self {
            // Most stored replies are numbers, so this case has to be fast.
            Self::Integer(number) => mix(number.cast_unsigned() ^ mix(u64::from(INTEGER))),
            Self::Ok => mix(u64::from(OK)),
            Self::Nil => mix(u64::from(NIL)),
            Self::NilArray
            | Self::Status(_)
            | Self::Value(_)
            | Self::Array(_)
            | Self::Map(_)
            | Self::Pairs(_)
            | Self::Couples(_)
            | Self::Keyed(_)
            | Self::Set(_)
            | Self::Double(_)
            | Self::OtherStatus(_)
            | Self::OtherError(_)
            | Self::Bool(_)
            | Self::ByProtocol(_)
            | Self::Hits(_)
            | Self::Encoded(_)
            | Self::Error(_) => {
                let mut bytes = BytesMut::new();
                self.encode(&mut bytes);
                mix(u64::from(crc32c::crc32c(&bytes)) | (bytes.len() as u64) << 32)
            }
        }
    }

    /// Appends the reply in its stored form:
    ///
    /// | first byte | then |
    /// |---|---|
    /// | 1 `OK`, 2 nil, 5 no list | |
    /// | 3 integer | the number (8) |
    /// | 4 value | length (4), bytes |
    /// | 6 status | its place in the list of words (1) |
    /// | 7 array | count (4), replies |
    /// | 8 map | count (4), for each pair the place of its name in the list of words (1) and the reply |
    /// | 9 error | code (1), two numbers (8 each) |
    /// | 10 pairs, 11 set, 13 couples, 17 names with values | count (4), replies |
    /// | 12 floating-point number | its bits (8) |
    /// | 14 status, 15 error with any text | length (4), text |
    /// | 16 truth value | 0 or 1 (1) |
    /// | 18 by protocol | the reply in RESP2, the reply in RESP3 |
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Ok => out.put_u8(OK),
            Self::Nil => out.put_u8(NIL),
            Self::NilArray => out.put_u8(NIL_ARRAY),
            Self::Integer(number) => {
                out.put_u8(INTEGER);
                out.put_i64_le(*number);
            }
            Self::Status(text) => {
                out.put_u8(STATUS);
                put_word(out, text);
            }
            Self::Value(value) => {
                out.put_u8(VALUE);
                put_count(out, value.len());
                value.pieces(0, value.len()).for_each(|piece| out.put_slice(piece));
            }
            Self::Array(items) => put_items(out, ARRAY, items),
            Self::Pairs(items) => put_items(out, PAIRS, items),
            Self::Couples(items) => put_items(out, COUPLES, items),
            Self::Keyed(items) => put_items(out, KEYED, items),
            Self::Set(items) => put_items(out, SET, items),
            Self::Double(bits) => {
                out.put_u8(DOUBLE);
                out.put_u64_le(*bits);
            }
            Self::OtherStatus(text) => put_text(out, OTHER_STATUS, text),
            Self::OtherError(text) => put_text(out, OTHER_ERROR, text),
            Self::Bool(bit) => out.put_slice(&[BOOL, u8::from(*bit)]),
            // A search never runs in the log, so this needs no stored form of its own.
            Self::Hits(hits) => {
                Self::by_protocol(hits.clone().in_resp2(), hits.clone().in_resp3()).encode(out);
            }
            Self::Encoded(list) => list.expanded().encode(out),
            Self::ByProtocol(both) => {
                out.put_u8(BY_PROTOCOL);
                both.iter().for_each(|reply| reply.encode(out));
            }
            Self::Map(pairs) => {
                out.put_u8(MAP);
                put_count(out, pairs.len());
                for (name, item) in pairs {
                    put_word(out, name);
                    item.encode(out);
                }
            }
            Self::Error(error) => {
                let (code, numbers) = error.encode();
                out.put_u8(ERROR);
                out.put_u8(code);
                numbers.into_iter().for_each(|number| out.put_u64_le(number));
            }
        }
    }

    /// The inverse of [`Reply::encode`]; `None` if the bytes are not exactly one reply.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let reply = Self::decode_from(&mut bytes, DEPTH_MAX)?;
        bytes.is_empty().then_some(reply)
    }

    fn decode_from(bytes: &mut &[u8], depth: usize) -> Option<Self> {
        Some(match bytes.try_get_u8().ok()? {
            OK => Self::Ok,
            NIL => Self::Nil,
            NIL_ARRAY => Self::NilArray,
            INTEGER => Self::Integer(bytes.try_get_i64_le().ok()?),
            STATUS => Self::Status(take_word(bytes)?),
            OTHER_STATUS => Self::OtherStatus(take_text(bytes)?.into()),
            OTHER_ERROR => Self::OtherError(take_text(bytes)?.into()),
            BOOL => Self::Bool(bytes.try_get_u8().ok()? != 0),
            VALUE => Self::bytes(take_text(bytes)?),
            kind @ (ARRAY | PAIRS | COUPLES | KEYED | SET) => {
                let count = bytes.try_get_u32_le().ok()?;
                let depth = depth.checked_sub(1)?;
                let items = (0..count).map(|_| Self::decode_from(bytes, depth)).collect::<Option<_>>()?;
                match kind {
                    ARRAY => Self::Array(items),
                    PAIRS => Self::Pairs(items),
                    COUPLES => Self::Couples(items),
                    KEYED => Self::Keyed(items),
                    _ => Self::Set(items),
                }
            }
            BY_PROTOCOL => {
                let depth = depth.checked_sub(1)?;
                Self::by_protocol(Self::decode_from(bytes, depth)?, Self::decode_from(bytes, depth)?)
            }
            DOUBLE => Self::Double(bytes.try_get_u64_le().ok()?),
            MAP => {
                let count = bytes.try_get_u32_le().ok()?;
                let depth = depth.checked_sub(1)?;
                let pair = |_| Some((take_word(bytes)?, Self::decode_from(bytes, depth)?));
                Self::Map((0..count).map(pair).collect::<Option<_>>()?)
            }
            ERROR => {
                let code = bytes.try_get_u8().ok()?;
                let numbers = [bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?];
                Self::Error(CommandError::decode(code, numbers)?)
            }
            _ => return None,
        })
    }
}

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(u32::try_from(count).expect("limits keep every reply far below 4 GiB"));
}

fn put_text(out: &mut BytesMut, kind: u8, text: &[u8]) {
    out.put_u8(kind);
    put_count(out, text.len());
    out.put_slice(text);
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u32_le().ok()? as usize;
    let (text, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(text)
}

fn put_items(out: &mut BytesMut, kind: u8, items: &[Reply]) {
    out.put_u8(kind);
    put_count(out, items.len());
    items.iter().for_each(|item| item.encode(out));
}

fn put_word(out: &mut BytesMut, word: &str) {
    let place = WORDS.iter().position(|known| *known == word).expect("every word of a reply is in WORDS");
    out.put_u8(u8::try_from(place).expect("there are fewer than 256 words"));
}

fn take_word(bytes: &mut &[u8]) -> Option<&'static str> {
    WORDS.get(usize::from(bytes.try_get_u8().ok()?)).copied()
}

impl From<Result<Self, CommandError>> for Reply {
    fn from(result: Result<Self, CommandError>) -> Self {
        result.unwrap_or_else(Self::Error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::basics::error::ErrorText;

    #[test]
    fn a_stored_reply_is_read_back() {
        let error = CommandError::InvalidExpireTime { command: 1 };
        let reply = Reply::Array(vec![
            Reply::Ok,
            Reply::Nil,
            Reply::NilArray,
            Reply::Integer(-7),
            Reply::Status("string"),
            Reply::bytes(&[b'x'; 100_000]),
            Reply::Map(vec![("len", Reply::Integer(3)), ("matches", Reply::Array(Vec::new()))]),
            Reply::Pairs(vec![Reply::bytes(b"field"), Reply::Set(vec![Reply::double(-0.5)])]),
            Reply::Error(error),
            Reply::other_status("fine"),
            Reply::other_error(*b"ERR \xff"),
            Reply::Bool(true),
            Reply::Error(ErrorText::Syntax.into()),
        ]);
        let mut bytes = BytesMut::new();
        reply.encode(&mut bytes);
        assert_eq!(Reply::decode(&bytes), Some(reply));
        assert!((0..bytes.len().min(500)).all(|end| Reply::decode(&bytes[..end]).is_none()));
    }

    #[test]
    fn deep_nesting_is_refused() {
        let deep = [ARRAY, 1, 0, 0, 0].repeat(100_000);
        assert_eq!(Reply::decode(&deep), None);
    }
}
