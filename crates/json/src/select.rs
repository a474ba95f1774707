//! Finds the values that a path matches.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use std::cmp::Ordering;

use crate::error::JsonError;
use crate::meter::Meter;
use crate::node::{JsonType, Node};
use crate::number::Number;
use crate::path::{Comparison, Filter, Path, Step, Term};
use crate::regex::Regex;

/// The costs of a step with its list of matches, and of a condition in a filter.
const STEP_NS: u64 = 60;
const CONDITION_NS: u64 = 30;
/// The memory of a match in a list that grows.
const MATCH_BYTES: usize = 64;

/// An object to which a member can be added.
#[derive(Clone, Copy, Debug)]
pub struct Gap<'a> {
    /// The value in which the search has ended. It can have another type.
    pub object: Node<'a>,
    /// The position of its closing bracket, counted from its start.
    pub end: usize,
}

impl Path {
    /// The values that the path matches in a canonical text. A value can occur several times.
    ///
    /// # Errors
    /// If the search exceeds the budget, or a filter takes an invalid regular expression from the document.
    pub fn select<'a>(&self, document: &'a [u8], meter: Meter) -> Result<Vec<Node<'a>>, JsonError> {
        let root = Node::root(document);
        Search { root, meter }.follow(root, &self.steps)
    }

    /// Like [`Path::select`]. If a static path lacks only its last name, this also returns the object that
    /// the search has read to its end, except in the first edition.
    ///
    /// # Errors
    /// As for [`Path::select`].
    pub fn select_or_gap<'a>(
        &self,
        document: &'a [u8],
        meter: Meter,
    ) -> Result<(Vec<Node<'a>>, Option<Gap<'a>>), JsonError> {
        let Some(name) = self.last_name().filter(|_| self.is_static() && !meter.is_first_edition()) else {
            return Ok((self.select(document, meter)?, None));
        };
        let [object] = self.select_parents(document, meter)?[..] else { return Ok((Vec::new(), None)) };
        meter.charge(STEP_NS)?;
        let (member, end) = object.member_or_end(name, meter)?;
        Ok((Vec::from_iter(member), member.is_none().then_some(Gap { object, end })))
    }

    /// Whether the path consists of single names and indexes, so that it matches at most one value.
    pub fn is_static(&self) -> bool {
        self.steps.iter().all(|step| {
            matches!(step, Step::Names(names) if names.len() == 1)
                || matches!(step, Step::Indexes(indexes) if indexes.len() == 1)
        })
    }

    /// If the path ends in a name: the canonical text of that name.
    pub fn last_name(&self) -> Option<&[u8]> {
        if let Step::Names(names) = self.steps.last()? { names.last().map(Vec::as_slice) } else { None }
    }

    /// The values that the path matches without its last step.
    ///
    /// # Errors
    /// As for [`Path::select`].
    pub fn select_parents<'a>(&self, document: &'a [u8], meter: Meter) -> Result<Vec<Node<'a>>, JsonError> {
        let root = Node::root(document);
        Search { root, meter }.follow(root, &self.steps[..self.steps.len().saturating_sub(1)])
    }
}

#[derive(Clone, Copy)]
struct Search<'a> {
    root: Node<'a>,
    meter: Meter,
}

impl<'a> Search<'a> {
    /// Takes one step after the other for all matches, so that a long path needs no recursion.
    fn follow(self, start: Node<'a>, steps: &[Step]) -> Result<Vec<Node<'a>>, JsonError> {
        let mut nodes = vec![start];
        for step in steps {
            self.meter.charge(STEP_NS)?;
            for node in std::mem::take(&mut nodes) {
                self.step(node, step, &mut nodes)?;
            }
        }
        Ok(nodes)
    }

    fn add(self, node: Option<Node<'a>>, found: &mut Vec<Node<'a>>) -> Result<(), JsonError> {
        let Some(node) = node else { return Ok(()) };
        self.meter.allocate(MATCH_BYTES)?;
        found.push(node);
        Ok(())
    }

    fn step(self, node: Node<'a>, step: &Step, found: &mut Vec<Node<'a>>) -> Result<(), JsonError> {
        let (meter, mut children) = (self.meter, node.children(self.meter));
        match step {
            Step::Names(names) => {
                names.iter().try_for_each(|name| self.add(node.member(name, meter)?, found))?;
            }
            Step::Indexes(_) | Step::Slice { .. } if node.json_type() != JsonType::Array => {}
            Step::Indexes(indexes) => {
                for index in indexes {
                    self.add(node.element(*index, meter)?, found)?;
                }
            }
            Step::Slice { start, end, step } => {
                let mut skipped = from_start(node, *start, meter)?;
                for _ in (skipped..from_start(node, *end, meter)?).step_by(*step) {
                    let Some((_, element)) = children.after(skipped)? else { break };
                    self.add(Some(element), found)?;
                    skipped = step - 1;
                }
            }
            Step::Children => {
                while let Some((_, child)) = children.next_child()? {
                    self.add(Some(child), found)?;
                }
            }
            Step::Descendants { has_scalars: false } if !node.is_container() => {}
            Step::Descendants { .. } => {
                self.add(Some(node), found)?;
                while let Some((_, child)) = children.next_child()? {
                    self.step(child, step, found)?;
                }
            }
            // The first edition tests a value that has no children itself.
            Step::Filter(filter) if !node.is_container() && meter.is_first_edition() => {
                self.add(self.holds(filter, node)?.then_some(node), found)?;
            }
            Step::Filter(filter) => {
                while let Some((_, child)) = children.next_child()? {
                    self.add(self.holds(filter, child)?.then_some(child), found)?;
                }
            }
        }
        Ok(())
    }

    fn holds(self, filter: &Filter, current: Node<'a>) -> Result<bool, JsonError> {
        let meter = self.meter;
        meter.charge(CONDITION_NS)?;
        match filter {
            Filter::AnyOfAll(any) => {
                'any: for all in any {
                    for filter in all {
                        if !self.holds(filter, current)? {
                            continue 'any;
                        }
                    }
                    return Ok(true);
                }
                Ok(false)
            }
            Filter::Exists(term) => Ok(!self.values(term, current)?.all().is_empty()),
            Filter::Compare(left, comparison, right) => {
                let (left, right) = (self.values(left, current)?, self.values(right, current)?);
                let holds_for = |left| right.any(meter, |right| compare(left, *comparison, right, meter));
                Ok(left.any(meter, holds_for)? != (*comparison == Comparison::NotEqual))
            }
            Filter::Matches(left, right, compiled) => self.values(left, current)?.any(meter, |left| {
                let Some(string) = left.string(meter)? else { return Ok(false) };
                if let Some(regex) = compiled {
                    return regex.is_found_in(&string, meter);
                }
                self.values(right, current)?.any(meter, |right| {
                    Regex::of(right, meter)?.map_or(Ok(false), |regex| regex.is_found_in(&string, meter))
                })
            }),
        }
    }

    /// In the first edition, a path with several matches has no value.
    fn values<'b>(self, term: &'b Term, current: Node<'a>) -> Result<Values<'b>, JsonError>
    where
        'a: 'b,
    {
        self.meter.charge(CONDITION_NS)?;
        let mut found = match term {
            Term::Literal(text) => return Ok(Values::Literal(Node::root(text))),
            Term::Current(steps) => self.follow(current, steps)?,
            Term::Root(steps) => self.follow(self.root, steps)?,
        };
        if found.len() > 1 && self.meter.is_first_edition() {
            found.clear();
        }
        Ok(Values::Matches(found))
    }
}

/// The values of a term in a filter.
enum Values<'a> {
    Literal(Node<'a>),
    Matches(Vec<Node<'a>>),
}

impl<'a> Values<'a> {
    fn all(&self) -> &[Node<'a>] {
        match self {
            Self::Literal(node) => std::slice::from_ref(node),
            Self::Matches(nodes) => nodes,
        }
    }

    /// Whether the test holds for any value. The condition has paid for the first test.
    fn any(
        &self,
        meter: Meter,
        test: impl Fn(Node<'a>) -> Result<bool, JsonError>,
    ) -> Result<bool, JsonError> {
        for (index, node) in self.all().iter().enumerate() {
            if index > 0 {
                meter.charge(CONDITION_NS)?;
            }
            if test(*node)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Converts an index that can count from the end of the array. An index before the start becomes 0.
fn from_start(array: Node<'_>, index: i64, meter: Meter) -> Result<usize, JsonError> {
    let distance = index.unsigned_abs() as usize;
    Ok(if index < 0 { array.count(meter)?.saturating_sub(distance) } else { distance })
}

/// For `!=`, this tests `==`, and the caller negates the result for all values together.
fn compare(left: Node<'_>, comparison: Comparison, right: Node<'_>, meter: Meter) -> Result<bool, JsonError> {
    let order = match left.json_type() {
        json_type if json_type != right.json_type() => None,
        JsonType::Null => Some(Ordering::Equal),
        JsonType::Boolean => Some(left.is_true().cmp(&right.is_true())),
        JsonType::Number => match left.number(meter)?.zip(right.number(meter)?) {
            Some((Number::Integer(left), Number::Integer(right))) => Some(left.cmp(&right)),
            both => both.and_then(|(left, right)| left.to_float().partial_cmp(&right.to_float())),
        },
        JsonType::String => Some(left.string(meter)?.cmp(&right.string(meter)?)),
        JsonType::Array | JsonType::Object => {
            let is_for_equality = matches!(comparison, Comparison::Equal | Comparison::NotEqual);
            (is_for_equality && left.equals(right, meter)?).then_some(Ordering::Equal)
        }
    };
    Ok(match comparison {
        Comparison::Equal | Comparison::NotEqual => order == Some(Ordering::Equal),
        Comparison::Less => order.is_some_and(Ordering::is_lt),
        Comparison::LessOrEqual => order.is_some_and(Ordering::is_le),
        Comparison::Greater => order.is_some_and(Ordering::is_gt),
        Comparison::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
    })
}

impl Node<'_> {
    /// Whether two values are equal. The order of members does not count, and `1` differs from `1.0`.
    fn equals(self, other: Node<'_>, meter: Meter) -> Result<bool, JsonError> {
        meter.charge(CONDITION_NS)?;
        if self.json_type() != other.json_type() {
            return Ok(false);
        }
        // Equal values have canonical texts of the same length, even if their members differ in order.
        let (text, other_text) = (self.text(meter)?, other.text(meter)?);
        meter.charge(text.len().min(other_text.len()) as u64 / 8)?;
        if text.len() != other_text.len() || text == other_text || !self.is_container() {
            return Ok(text == other_text);
        }
        // The elements of arrays have empty names, so sorting leaves them in their order.
        let (members, others) = (self.sorted_members(meter)?, other.sorted_members(meter)?);
        for (member, other) in members.iter().zip(&others) {
            if member.0 != other.0 || !member.1.equals(other.1, meter)? {
                return Ok(false);
            }
        }
        Ok(members.len() == others.len())
    }

    /// The index of the first element from `start` to before `end` that equals `wanted`. Negative numbers
    /// count from the end of the array, and an `end` of 0 means that end.
    ///
    /// # Errors
    /// If the search exceeds the budget.
    pub fn index_of(
        self,
        wanted: Node<'_>,
        [start, end]: [i64; 2],
        meter: Meter,
    ) -> Result<Option<usize>, JsonError> {
        // As in Redis, a start after the end of the array means its last element.
        let last = if start > 0 { self.count(meter)?.saturating_sub(1) } else { usize::MAX };
        let start = from_start(self, start, meter)?.min(last);
        let end = if end == 0 { usize::MAX } else { from_start(self, end, meter)? };
        let (mut children, mut skipped) = (self.children(meter), start);
        for index in start..end {
            let Some((_, element)) = children.after(std::mem::take(&mut skipped))? else { break };
            if element.equals(wanted, meter)? {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }
}
