//! Applies a change to all matches of a path.
//!
//! Matches that lie beside each other become [`Splices`] of the old text. If one match contains or repeats
//! another, its change must see the result for the other. Then a copy of the document is built from its end,
//! so that the values before the current one are still where the path has found them, and a value is changed
//! after the values inside it. The first edition always builds that copy.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition. The code
//! of both editions is interleaved here (`Meter::is_first_edition`), and each must keep its own charges.

use std::borrow::Cow;

use crate::array::Array;
use crate::change::{Change, Outcome, Splice, check_depth};
use crate::error::JsonError;
use crate::merge::merge_in_place;
use crate::meter::Meter;
use crate::node::{JsonType, Node};
use crate::splices::{Splicer, Splices};

/// The work and the memory for each value that is changed.
const VALUE_NS: u64 = 80;
const VALUE_BYTES: usize = 64;
/// Bytes that a splice moves or copies in one nanosecond.
const MOVED_BYTES_PER_NS: usize = 4;
/// Most changes add fewer bytes than this, and so need no second buffer.
const SPARE_BYTES: usize = 256;

/// The result of a change.
#[derive(Debug)]
pub struct Rewritten {
    /// The outcome for each value, in the order of the matches.
    pub outcomes: Vec<Outcome>,
    /// `None` if nothing has changed.
    pub text: Option<NewText<'static>>,
}

/// The canonical text of a document after a change.
#[derive(Debug)]
pub enum NewText<'a> {
    /// The text itself.
    Whole(Cow<'a, [u8]>),
    /// How the text differs from the old text.
    Spliced(Splices),
}

impl NewText<'_> {
    /// The length of the text.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Whole(text) => text.len(),
            Self::Spliced(splices) => splices.bytes(),
        }
    }

    /// The text in one piece. `old` is the document to which the change was applied. Joining splices is a
    /// copy, for which the caller must charge.
    pub fn joined(&self, old: &[u8]) -> Cow<'_, [u8]> {
        match self {
            Self::Whole(text) => Cow::Borrowed(text),
            Self::Spliced(splices) => {
                let mut text = Vec::with_capacity(splices.bytes());
                splices.parts(old).for_each(|part| text.extend_from_slice(part));
                Cow::Owned(text)
            }
        }
    }
}

/// A copy of a document that is built from its end.
struct Backwards {
    /// `buffer[front..]` is the part of the new text that is built.
    buffer: Vec<u8>,
    front: usize,
    /// The length of the start of the old text that is not in the buffer yet. It never exceeds `front`.
    uncopied: usize,
    is_changed: bool,
}

impl Change<'_> {
    /// Changes these values, which a path has found in `document`. The document may not grow beyond
    /// `bytes_max`.
    ///
    /// # Errors
    /// If the change fails for any of the values, or exceeds the budget.
    pub fn apply(
        self,
        document: &[u8],
        nodes: &[Node<'_>],
        bytes_max: usize,
        meter: Meter,
    ) -> Result<Rewritten, JsonError> {
        let copy_bytes = if nodes.is_empty() { 0 } else { document.len() + SPARE_BYTES };
        meter.allocate(nodes.len() * VALUE_BYTES + if meter.is_first_edition() { copy_bytes } else { 0 })?;
        let order = self.order(nodes, meter)?;
        let mut outcomes = vec![Outcome::Unchanged; nodes.len()];
        if meter.is_first_edition() || self.overlaps(nodes, &order, meter)? {
            meter.allocate(if meter.is_first_edition() { 0 } else { copy_bytes })?;
            let matches = order.into_iter().map(|index| (index, nodes[index]));
            let text = self.copy(document, matches, &mut outcomes, bytes_max, meter)?;
            return Ok(Rewritten { outcomes, text: text.map(|text| NewText::Whole(text.into())) });
        }
        let mut splicer = Splicer::new(document, bytes_max, meter);
        for index in order.into_iter().rev() {
            meter.charge(VALUE_NS)?;
            outcomes[index] = self.splice(nodes[index], &mut splicer)?;
        }
        let is_changed = outcomes.iter().any(|it| !matches!(it, Outcome::WrongType | Outcome::Unchanged));
        let splices = splicer.finish()?;
        Ok(Rewritten { outcomes, text: is_changed.then_some(NewText::Spliced(splices)) })
    }

    /// Whether a value that may change contains or repeats another match.
    fn overlaps(self, nodes: &[Node<'_>], order: &[usize], meter: Meter) -> Result<bool, JsonError> {
        let reaches_inside =
            matches!(self, Self::Merge(_) | Self::Insert(..) | Self::Pop(_) | Self::Trim(..));
        for pair in order.windows(2) {
            let [later, earlier] = [pair[0], pair[1]].map(|index| nodes[index]);
            let length =
                if reaches_inside && earlier.is_container() { earlier.text(meter)?.len() } else { 1 };
            if earlier.rest.len() - later.rest.len() < length {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Changes one value, and leaves all parts of it in place that stay.
    fn splice(self, node: Node<'_>, splicer: &mut Splicer<'_>) -> Result<Outcome, JsonError> {
        match (self, node.json_type()) {
            (Self::Remove, _) if !node.is_root() => splicer.remove(node).map(|()| Outcome::Done),
            (Self::Merge(patch), _) => {
                check_depth(node.depth, patch)?;
                merge_in_place(node, Node::root(&patch.text), splicer).map(|()| Outcome::Done)
            }
            (Self::Trim(first, last), JsonType::Array) => {
                let array = Array::of(node, splicer.meter)?;
                let (count, kept) = array.kept(first, last)?;
                for removed in [1..kept.start, kept.end..array.end].into_iter().filter(|it| !it.is_empty()) {
                    splicer.replace(node, removed, b"")?;
                }
                Ok(Outcome::Length(count))
            }
            _ => {
                let (outcome, splice) = self.plan(node, splicer.meter)?;
                splice.map_or(Ok(()), |Splice { range, text }| splicer.replace(node, range, &text))?;
                Ok(outcome)
            }
        }
    }

    /// Builds the new text from its end. `matches` has the index of the outcome of each value.
    fn copy<'a>(
        self,
        document: &[u8],
        matches: impl Iterator<Item = (usize, Node<'a>)>,
        outcomes: &mut [Outcome],
        bytes_max: usize,
        meter: Meter,
    ) -> Result<Option<Vec<u8>>, JsonError> {
        let front = if outcomes.is_empty() { 0 } else { document.len() + SPARE_BYTES };
        let mut new =
            Backwards { buffer: vec![0; front], front, uncopied: document.len(), is_changed: false };
        for (index, node) in matches {
            meter.charge(VALUE_NS)?;
            new.copy_from(document, document.len() - node.rest.len())?;
            let (outcome, splice) = self.plan(Node { rest: &new.buffer[new.front..], ..node }, meter)?;
            outcomes[index] = outcome;
            let Some(splice) = splice else { continue };
            new.splice(&splice, bytes_max, meter)?;
            if matches!(self, Self::Remove) {
                new.remove_name_and_comma(document, node);
            }
        }
        if !new.is_changed {
            return Ok(None);
        }
        new.copy_from(document, 0)?;
        new.buffer.drain(..new.front);
        Ok(Some(new.buffer))
    }

    /// The indexes of the values to change, from the end of the document to its start.
    fn order(self, nodes: &[Node<'_>], meter: Meter) -> Result<Vec<usize>, JsonError> {
        meter.sort(nodes.len(), 0)?;
        let mut order: Vec<usize> = (0..nodes.len()).collect();
        order.sort_unstable_by_key(|index| (nodes[*index].rest.len(), *index));
        if nodes.len() == 1 || !matches!(self, Self::Set(_) | Self::Remove | Self::Clear) {
            return Ok(order);
        }
        // These changes discard a value with all that it contains, so only the outermost matches count.
        let (mut outermost, mut after) = (Vec::new(), usize::MAX);
        for index in order.into_iter().rev() {
            let node = nodes[index];
            if node.rest.len() <= after {
                after = node.rest.len() - node.text(meter)?.len();
                outermost.push(index);
            }
        }
        outermost.reverse();
        Ok(outermost)
    }
}

impl Backwards {
    /// Extends the new text with the old text from this position on.
    fn copy_from(&mut self, document: &[u8], position: usize) -> Result<(), JsonError> {
        let part = document.get(position..self.uncopied).ok_or(JsonError::Damaged)?;
        self.buffer[self.front - part.len()..self.front].copy_from_slice(part);
        (self.front, self.uncopied) = (self.front - part.len(), position);
        Ok(())
    }

    /// Changes the value at the front. Only the bytes before the range move.
    fn splice(
        &mut self,
        Splice { range, text }: &Splice<'_>,
        bytes_max: usize,
        meter: Meter,
    ) -> Result<(), JsonError> {
        let (growth, built) = (text.len().saturating_sub(range.len()), self.buffer.len() - self.front);
        let bytes = self.uncopied + built + growth;
        if growth > 0 && bytes > bytes_max {
            return Err(JsonError::TooLarge(bytes_max));
        }
        if self.front < self.uncopied + growth {
            let front = self.uncopied + growth + bytes / 2;
            meter.allocate(front + built)?;
            let mut buffer = vec![0; front + built];
            buffer[front..].copy_from_slice(&self.buffer[self.front..]);
            (self.buffer, self.front) = (buffer, front);
        }
        meter.charge(((range.start + text.len()) / MOVED_BYTES_PER_NS) as u64)?;
        let front = self.front + range.len() - text.len();
        self.buffer.copy_within(self.front..self.front + range.start, front);
        self.buffer[front + range.start..][..text.len()].copy_from_slice(text);
        (self.front, self.is_changed) = (front, true);
        Ok(())
    }

    /// Removes what is left of a child whose value was at the front.
    fn remove_name_and_comma(&mut self, document: &[u8], node: Node<'_>) {
        self.uncopied -= node.name_bytes;
        if self.buffer.get(self.front) == Some(&b',') {
            self.front += 1;
        } else if document[..self.uncopied].ends_with(b",") {
            self.uncopied -= 1;
        }
    }
}
