//! Reads a large collection in parts, so that it is never in memory as a whole.

use std::io::Read;

use quorate_keyspace::dump::{put_length, seal};

use crate::types::{Part, version_of};
use crate::{Foreign, RdbError, Reader};

/// A collection with more bytes is cut into parts of about this size.
pub(crate) const PART_BYTES: u64 = 1 << 20;

/// A collection whose items are being read.
pub(crate) struct Items {
    /// The type, and everything else before the number of the items.
    head: Vec<u8>,
    /// The layout of one item, and of what follows the last item.
    item: &'static [Part],
    tail: (&'static [Part], &'static [&'static [Part]]),
    /// The number of items that were not read yet.
    left: u64,
}

impl Items {
    pub(crate) fn is_complete(&self) -> bool {
        self.left == 0
    }
}

impl<R: Read> Reader<R> {
    /// Reads a value up to its first item. `None`, without reading anything, if the value is one text.
    pub(crate) fn begin_items(
        &mut self,
        kind: u8,
        layout: &'static [&'static [Part]],
    ) -> Result<Option<Items>, RdbError> {
        let [first, later @ ..] = layout else { return Ok(None) };
        let (head, item, rest) = match *first {
            [Part::Each(item), rest @ ..] => (&first[..0], *item, rest),
            [Part::Bytes(_), Part::Each(item), rest @ ..] => (&first[..1], *item, rest),
            _ => return Ok(None),
        };
        self.source.begin_value(kind);
        self.source.pass_all(head)?;
        let head = self.source.end_value().expect("a few bytes");
        Ok(Some(Items { head, item, tail: (rest, later), left: self.source.length()? }))
    }

    /// Reads the next items. Returns a payload with these items, and after the last item with the tail.
    pub(crate) fn next_items(&mut self, items: &mut Items) -> Result<Result<Vec<u8>, Foreign>, RdbError> {
        let (kind, mut count) = (items.head[0], 0);
        self.source.begin_value(kind);
        while count < items.left && self.source.value_bytes() <= PART_BYTES {
            self.source.pass_all(items.item)?;
            count += 1;
        }
        items.left -= count;
        if items.is_complete() {
            let (rest, later) = items.tail;
            [rest].iter().chain(later).try_for_each(|parts| self.source.pass_all(parts))?;
        }
        Ok(self.source.end_value().map_err(Foreign::TooLarge).map(|mut payload| {
            let mut head = items.head.clone();
            put_length(&mut head, count);
            payload.splice(..1, head);
            seal(&mut payload, version_of(kind));
            payload
        }))
    }
}
