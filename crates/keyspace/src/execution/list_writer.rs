//! Writes the list with which a command replies.
//!
//! **Its charges are part of the log format**, because a read can run in a script or a transaction. Change
//! them only for a new format level.

use bytes::Bytes;
use quorate_resp::{put_bulk, put_length, with_double_text};

use crate::basics::data_budget::BYTES_MAX;
use crate::execution::view::Context;
use crate::values::encoded_list::{EncodedList, ListKind};
use crate::values::reply::{ITEM_BYTES, Reply, charge_for_value};

/// The most bytes of a text's length and line ends, if the text has less than 1,000 bytes.
const FRAMING_BYTES: usize = 8;
/// This fraction (1/n) of a longer text has room for the further digits of its length.
const LONG_FRAMING_PART: usize = 128;
/// A finished list keeps unused memory up to this many bytes, or up to half of its size.
const SPARE_BYTES_MAX: usize = 64;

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
            return Reply::Encoded(Box::new(EncodedList::new(kind, 0, value_bytes, Bytes::new())));
        };
        // Only the length counts towards the memory of a client that does not read.
        if items.capacity() - items.len() > SPARE_BYTES_MAX.max(items.len() / 2) {
            items.shrink_to_fit();
        }
        Reply::Encoded(Box::new(EncodedList::new(kind, count, value_bytes, items.into())))
    }
}

#[cfg(test)]
mod tests;
