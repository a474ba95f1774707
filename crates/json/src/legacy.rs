//! Chooses the match with which a write replies if its legacy path has several.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use std::cmp::Reverse;

use crate::change::{Change, Outcome};
use crate::error::JsonError;
use crate::meter::Meter;
use crate::node::Node;

impl Change<'_> {
    /// The index of the value of the right type that Redis changes last. `outcomes` is the result of applying
    /// this change to `nodes`.
    ///
    /// # Errors
    /// If the search exceeds the budget.
    pub fn last_changed(
        self,
        document: &[u8],
        nodes: &[Node<'_>],
        outcomes: &[Outcome],
        meter: Meter,
    ) -> Result<Option<usize>, JsonError> {
        let mut changed = (0..outcomes.len()).filter(|index| outcomes[*index] != Outcome::WrongType);
        let moves_elements = matches!(self, Self::Insert(Some(_), _) | Self::Pop(_) | Self::Trim(..));
        if meter.is_first_edition() || !moves_elements {
            return Ok(changed.next_back());
        }
        let mut starts: Vec<_> =
            changed.map(|index| (document.len() - nodes[index].rest.len(), index)).collect();
        meter.sort(starts.len(), 0)?;
        starts.sort_unstable_by_key(|(start, index)| (*start, Reverse(*index)));
        // Redis sorts the paths of the arrays, so that no change moves an array that is still to be changed.
        // An array comes after the arrays inside it.
        let (mut parent, mut inside) = (Node::root(document), &starts[..]);
        while let [(start, _), _, ..] = inside
            && *start != document.len() - parent.rest.len()
        {
            (parent, inside) = last_child(document, parent, inside, meter)?;
        }
        Ok(inside.first().map(|(_, index)| *index))
    }
}

/// The positions of matches in ascending order, each with its index.
type Starts = [(usize, usize)];

/// Of the children that contain matches, the one that Redis sorts last, and its matches. Names ascend, then
/// indexes and names that are numbers descend.
fn last_child<'a, 'b>(
    document: &[u8],
    parent: Node<'a>,
    mut starts: &'b Starts,
    meter: Meter,
) -> Result<(Node<'a>, &'b Starts), JsonError> {
    let (mut children, mut last) = (parent.children(meter), None);
    while !starts.is_empty()
        && let Some((name, child)) = children.next_child()?
    {
        let end = document.len() - child.rest.len() + child.text(meter)?.len();
        let inside;
        (inside, starts) = starts.split_at(starts.iter().take_while(|(start, _)| *start < end).count());
        if inside.is_empty() {
            continue;
        }
        meter.charge(inside.len() as u64)?;
        let Some(name) = name.string(meter)? else { return Ok((child, inside)) };
        let number = std::str::from_utf8(&name).ok().and_then(|name| name.parse::<u64>().ok());
        let rank = (number.map(Reverse), name);
        if last.as_ref().is_none_or(|(highest, _)| *highest < rank) {
            last = Some((rank, (child, inside)));
        }
    }
    last.map(|(_, child)| child).ok_or(JsonError::Damaged)
}
