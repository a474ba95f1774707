//! Applies a change to many values, with one copy of the document.
//!
//! The new text is built from its end. So the values before the current one are still where the path has
//! found them, and a value is changed after the values inside it.

use crate::change::{Change, Outcome, Splice};
use crate::error::JsonError;
use crate::meter::Meter;
use crate::node::Node;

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
        let front = if nodes.is_empty() { 0 } else { document.len() + SPARE_BYTES };
        meter.allocate(front + nodes.len() * VALUE_BYTES)?;
        let outcomes = vec![Outcome::Unchanged; nodes.len()];
        let mut new = Rewritten {
            outcomes,
            buffer: vec![0; front],
            front,
            uncopied: document.len(),
            is_changed: false,
        };
        for index in self.order(nodes, meter)? {
            meter.charge(VALUE_NS)?;
            let node = nodes[index];
            new.copy_from(document, document.len() - node.rest.len())?;
            let (outcome, splice) = self.plan(Node { rest: &new.buffer[new.front..], ..node }, meter)?;
            new.outcomes[index] = outcome;
            let Some(splice) = splice else { continue };
            new.splice(&splice, bytes_max, meter)?;
            if matches!(self, Self::Remove) {
                new.remove_name_and_comma(document, node);
            }
        }
        if new.is_changed {
            new.copy_from(document, 0)?;
        }
        Ok(new)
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

impl Rewritten {
    /// The new canonical text. `None` if nothing has changed.
    pub fn text(&self) -> Option<&[u8]> {
        self.is_changed.then(|| &self.buffer[self.front..])
    }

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
