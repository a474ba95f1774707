//! A new text as a list of replacements in the old text, so that a small change of a large document copies
//! nothing.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use std::ops::Range;

use crate::error::JsonError;
use crate::format::append;
use crate::meter::Meter;
use crate::node::Node;

/// The memory of a replacement besides its text.
const REPLACEMENT_BYTES: usize = 32;

/// The replacements that turn an old text into a new text.
#[derive(Debug)]
pub struct Splices {
    /// Ascending ranges of the old text, each with the end of its replacement in `texts`.
    replacements: Vec<(Range<usize>, usize)>,
    texts: Vec<u8>,
    old_bytes: usize,
    new_bytes: usize,
}

impl Splices {
    /// The length of the new text.
    pub fn bytes(&self) -> usize {
        self.new_bytes
    }

    /// A range of the new text outside of which each byte is the same as at that position in the old text.
    pub fn changed(&self) -> Range<usize> {
        let Some(((first, _), (last, _))) = self.replacements.first().zip(self.replacements.last()) else {
            return 0..0;
        };
        first.start..if self.new_bytes == self.old_bytes { last.end } else { self.new_bytes }
    }

    /// The new text in parts. `old` is the document to which the change was applied.
    pub fn parts<'a>(&'a self, old: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let kept = |range: Range<usize>| old.get(range).unwrap_or_default();
        let (mut old_at, mut text_at) = (0, 0);
        let parts = self.replacements.iter().flat_map(move |(range, text_end)| {
            let parts = [kept(old_at..range.start), &self.texts[text_at..*text_end]];
            (old_at, text_at) = (range.end, *text_end);
            parts
        });
        parts.chain([kept(self.replaced_end()..old.len())])
    }

    fn replaced_end(&self) -> usize {
        self.replacements.last().map_or(0, |(range, _)| range.end)
    }
}

/// Collects replacements, from the start of a document to its end.
pub(crate) struct Splicer<'a> {
    document: &'a [u8],
    splices: Splices,
    bytes_max: usize,
    pub(crate) meter: Meter,
}

impl<'a> Splicer<'a> {
    /// The document may not grow beyond `bytes_max`.
    pub(crate) fn new(document: &'a [u8], bytes_max: usize, meter: Meter) -> Self {
        let (old_bytes, new_bytes) = (document.len(), document.len());
        let splices = Splices { replacements: Vec::new(), texts: Vec::new(), old_bytes, new_bytes };
        Self { document, splices, bytes_max, meter }
    }

    fn start_of(&self, node: Node<'_>) -> usize {
        self.document.len() - node.rest.len()
    }

    /// Replaces a range that is counted from the start of a value.
    pub(crate) fn replace(
        &mut self,
        node: Node<'_>,
        range: Range<usize>,
        text: &[u8],
    ) -> Result<(), JsonError> {
        let start = self.start_of(node);
        self.add(start + range.start..start + range.end, text)
    }

    /// Removes a child with its name, and with the comma after it. The last children that are removed take
    /// the comma before them along instead.
    pub(crate) fn remove(&mut self, child: Node<'_>) -> Result<(), JsonError> {
        let (start, end) = (self.start_of(child), self.start_of(child) + child.text(self.meter)?.len());
        let is_last = self.document.get(end) != Some(&b',');
        self.add(start - child.name_bytes..end + usize::from(!is_last), b"")?;
        if is_last
            && let Some(((range, _), earlier)) = self.splices.replacements.split_last_mut()
            && self.document[earlier.last().map_or(0, |(range, _)| range.end)..range.start].ends_with(b",")
        {
            range.start -= 1;
            self.splices.new_bytes -= 1;
        }
        Ok(())
    }

    /// Whether no child is left in a container whose closing bracket is at `end`.
    pub(crate) fn is_emptied(&self, container: Node<'_>, end: usize) -> bool {
        let inside = self.start_of(container) + 1..self.start_of(container) + end;
        inside.is_empty() || self.splices.replacements.last().is_some_and(|(range, _)| *range == inside)
    }

    fn add(&mut self, range: Range<usize>, text: &[u8]) -> Result<(), JsonError> {
        if range.start < self.splices.replaced_end()
            || range.end < range.start
            || range.end > self.document.len()
        {
            return Err(JsonError::Damaged);
        }
        self.check_size(self.splices.texts.len() + text.len())?;
        let Splices { replacements, texts, new_bytes, .. } = &mut self.splices;
        *new_bytes = *new_bytes - range.len() + text.len();
        append(texts, &[text], self.meter)?;
        match replacements.last_mut() {
            Some((last, text_end)) if last.end == range.start => {
                (last.end, *text_end) = (range.end, texts.len());
            }
            _ => {
                self.meter.allocate(REPLACEMENT_BYTES)?;
                replacements.push((range, texts.len()));
            }
        }
        Ok(())
    }

    /// A document that is above the limit already can still shrink.
    fn check_size(&self, bytes: usize) -> Result<(), JsonError> {
        let is_too_large = bytes > self.bytes_max.max(self.document.len());
        if is_too_large { Err(JsonError::TooLarge(self.bytes_max)) } else { Ok(()) }
    }

    pub(crate) fn finish(self) -> Result<Splices, JsonError> {
        self.check_size(self.splices.new_bytes).map(|()| self.splices)
    }
}
