//! A list in a reply whose items are already encoded for the client.
//!
//! A read of a collection copies its elements into one buffer, in RESP2. The server sends these bytes as they
//! are. A tree of [`Reply`] would need an allocation for each element, and a pass to measure it.
//!
//! **The size and the charges of a list equal those of its [expanded](Reply::expanded) form.** They are part
//! of the log format, because a read can run in a script or a transaction.

use bytes::{Buf, Bytes};
use quorate_resp::{put_bulk, put_length, with_double_text};

use crate::data_budget::BYTES_MAX;
use crate::geohash::NO_DISTANCE;
use crate::reply::{ITEM_BYTES, Reply, charge_for_value};
use crate::value::Value;
use crate::view::Context;

/// The most bytes of a text's length and line ends, if the text has less than 1,000 bytes.
const FRAMING_BYTES: usize = 8;
/// This fraction (1/n) of a longer text has room for the further digits of its length.
const LONG_FRAMING_PART: usize = 128;
/// A finished list keeps unused memory up to this many bytes, or up to half of its size.
const SPARE_BYTES_MAX: usize = 64;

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

/// Writes an [`EncodedList`], and charges for each text as [`Reply::bytes`] does.
pub(crate) struct ListWriter {
    kind: ListKind,
    count: usize,
    value_bytes: usize,
    /// `None` if the reply is [unused](Context::without_reply).
    items: Option<Vec<u8>>,
}

impl ListWriter {
    /// A writer for about `texts` texts, which have at most about `bytes` bytes together.
    pub(crate) fn new(context: &Context, kind: ListKind, texts: usize, bytes: usize) -> Self {
        // A buffer that grows needs its memory twice while it is copied.
        let wanted = bytes + bytes / LONG_FRAMING_PART + texts * FRAMING_BYTES;
        let items = (!context.is_reply_unused).then(|| Vec::with_capacity(wanted.min(BYTES_MAX as usize)));
        Self { kind, count: 0, value_bytes: 0, items }
    }

    /// A list of these texts.
    pub(crate) fn of<'a>(
        context: &Context,
        kind: ListKind,
        texts: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    ) -> Reply {
        let mut list = Self::new(context, kind, texts.len(), texts.clone().map(<[u8]>::len).sum());
        texts.for_each(|text| list.push(text));
        list.finish()
    }

    #[inline]
    pub(crate) fn push(&mut self, text: &[u8]) {
        debug_assert!(self.kind != ListKind::Scored, "each member needs a score");
        self.count += 1;
        self.put_text(text);
    }

    #[inline]
    pub(crate) fn push_scored(&mut self, member: &[u8], score: f64) {
        debug_assert!(self.kind == ListKind::Scored, "only such a list has scores");
        self.count += 2;
        self.put_text(member);
        self.value_bytes += ITEM_BYTES;
        if let Some(items) = &mut self.items {
            with_double_text(score, |text| put_bulk(items, text));
        }
    }

    /// Appends an entry of a stream: an array of its id, and of an array of its fields and values.
    pub(crate) fn push_entry(&mut self, id: &[u8], fields: &[impl AsRef<[u8]>]) {
        debug_assert!(self.kind == ListKind::Array, "entries form an array");
        self.count += 1;
        self.put_array(2);
        self.put_text(id);
        self.put_array(fields.len());
        fields.iter().for_each(|field| self.put_text(field.as_ref()));
    }

    #[inline]
    fn put_array(&mut self, count: usize) {
        self.value_bytes += ITEM_BYTES;
        if let Some(items) = &mut self.items {
            put_length(items, b'*', count);
        }
    }

    #[inline]
    fn put_text(&mut self, text: &[u8]) {
        // If the budget is exhausted, an error replaces the reply anyway.
        let text = if charge_for_value(text.len()) { text } else { &[] };
        self.value_bytes += ITEM_BYTES + text.len();
        if let Some(items) = &mut self.items {
            put_bulk(items, text);
        }
    }

    pub(crate) fn finish(self) -> Reply {
        let Self { kind, count, value_bytes, items } = self;
        if count == 0 {
            return kind.with(Vec::new());
        }
        let Some(mut items) = items else {
            return Reply::Encoded(Box::new(EncodedList {
                kind,
                count: 0,
                value_bytes,
                items: Bytes::new(),
            }));
        };
        // Only the length counts towards the memory of a client that does not read.
        if items.capacity() - items.len() > SPARE_BYTES_MAX.max(items.len() / 2) {
            items.shrink_to_fit();
        }
        Reply::Encoded(Box::new(EncodedList { kind, count, value_bytes, items: items.into() }))
    }
}

#[cfg(test)]
mod tests;
