//! A list in a reply whose items are already encoded for the client.
//!
//! A read of a collection copies its elements into one buffer, in RESP2. The server sends these bytes as they
//! are. A tree of [`Reply`] would need an allocation for each element, and a pass to measure it.
//!
//! **The size and the charges of a list equal those of its [expanded](Reply::expanded) form.** They are part
//! of the log format, because a read can run in a script or a transaction.

use bytes::{Buf, Bytes};
use quorate_resp::{put_bulk, put_length};

use crate::structures::geohash::NO_DISTANCE;
use crate::values::reply::Reply;
use crate::values::value::Value;

/// The variant of [`Reply`] for which an [`EncodedList`] stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListKind {
    /// [`Reply::Array`].
    Array,
    /// [`Reply::Set`].
    Set,
    /// [`Reply::Pairs`].
    Pairs,
    /// [`Reply::Couples`] of a member and its score.
    Scored,
}

/// The items of a list. Clones share their bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedList {
    kind: ListKind,
    /// The number of items, without those of inner arrays.
    count: usize,
    /// [`Reply::value_bytes`].
    value_bytes: usize,
    /// Bulk strings and arrays in RESP2, without the head of the list itself.
    items: Bytes,
}

/// One step of a walk through a list.
pub(crate) enum Item<'a> {
    Text(&'a [u8]),
    /// The text of a score.
    Score(&'a [u8]),
    /// This many of the following items form an inner array.
    Array(usize),
}

impl EncodedList {
    pub(crate) fn new(kind: ListKind, count: usize, value_bytes: usize, items: Bytes) -> Self {
        Self { kind, count, value_bytes, items }
    }

    /// The variant for which the list stands.
    pub fn kind(&self) -> ListKind {
        self.kind
    }

    /// The number of items. A member with its score counts as two.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The size of the items in RESP2.
    pub fn encoded_bytes(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    /// The items in RESP2, without the head of the list. Unless the list has scores, they are equal in RESP3.
    pub fn into_items(self) -> Bytes {
        self.items
    }

    /// Removes members from the front of a list with scores, until their size reaches `bytes`. Returns each
    /// member with its score as an array in RESP3.
    pub fn take_scored(&mut self, bytes: usize) -> Bytes {
        let mut out = Vec::with_capacity(bytes.min(self.items.len()) + self.count.min(bytes));
        let mut rest = &self.items[..];
        while out.len() < bytes
            && let Some(Item::Text(member)) = take_item(&mut rest)
            && let Some(Item::Text(score)) = take_item(&mut rest)
        {
            put_length(&mut out, b'*', 2);
            put_bulk(&mut out, member);
            out.push(b',');
            out.extend_from_slice(score);
            out.extend_from_slice(b"\r\n");
        }
        self.items.advance(self.items.len() - rest.len());
        out.into()
    }

    /// All items, including those of inner arrays.
    pub(crate) fn walk(&self) -> impl Iterator<Item = Item<'_>> {
        let mut rest = &self.items[..];
        let items = std::iter::from_fn(move || take_item(&mut rest));
        items.enumerate().map(|(place, item)| match item {
            Item::Text(text) if self.kind == ListKind::Scored && place % 2 == 1 => Item::Score(text),
            Item::Text(_) | Item::Score(_) | Item::Array(_) => item,
        })
    }

    /// Converts each item into a node of some tree.
    pub(crate) fn convert<T>(&self, conversion: &Conversion<T>) -> Vec<T> {
        conversion.take(&mut self.walk(), self.count)
    }

    pub(crate) fn expanded(&self) -> Reply {
        let items = self.convert(&Conversion {
            text: |text| Reply::Value(Value::copy_from(text)),
            score: |text| Reply::double(parse_score(text)),
            array: Reply::Array,
        });
        self.kind.with(items)
    }
}

/// Removes a bulk string or the head of an array from the front of `rest`.
#[inline]
fn take_item<'a>(rest: &mut &'a [u8]) -> Option<Item<'a>> {
    let marker = *rest.split_off_first()?;
    let mut length = 0;
    while let digit @ b'0'..=b'9' = *rest.split_off_first()? {
        length = length * 10 + usize::from(digit - b'0');
    }
    rest.advance(b"\n".len());
    if marker == b'*' {
        return Some(Item::Array(length));
    }
    let text = rest.split_off(..length)?;
    rest.advance(b"\r\n".len());
    Some(Item::Text(text))
}

/// The number in an [`Item::Score`].
pub(crate) fn parse_score(text: &[u8]) -> f64 {
    // The text of a NaN has no sign. Only `STOREDIST` can store a NaN, and always this one.
    if text == b"nan" {
        return NO_DISTANCE;
    }
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.expect("the text of a double parses to the same number")
}

/// The node for each variant of [`Item`].
pub(crate) struct Conversion<T> {
    pub(crate) text: fn(&[u8]) -> T,
    pub(crate) score: fn(&[u8]) -> T,
    pub(crate) array: fn(Vec<T>) -> T,
}

impl<T> Conversion<T> {
    fn take<'a>(&self, items: &mut impl Iterator<Item = Item<'a>>, count: usize) -> Vec<T> {
        let next = |_| match items.next().expect("the writer has counted the items") {
            Item::Text(text) => (self.text)(text),
            Item::Score(text) => (self.score)(text),
            Item::Array(count) => (self.array)(self.take(items, count)),
        };
        (0..count).map(next).collect()
    }
}

impl ListKind {
    /// A list of this kind that is not encoded.
    pub(crate) fn with(self, items: Vec<Reply>) -> Reply {
        match self {
            Self::Array => Reply::Array(items),
            Self::Set => Reply::Set(items),
            Self::Pairs => Reply::Pairs(items),
            Self::Scored => Reply::Couples(items),
        }
    }
}
