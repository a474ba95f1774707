//! A value inside a canonical text.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use std::borrow::Cow;

use crate::DEPTH_MAX;
use crate::array::Array;
use crate::error::JsonError;
use crate::meter::Meter;
use crate::number::Number;
use crate::scan::Scan;
use crate::strings::{next_special, unquoted};

/// The costs of visiting a value, of an escape in a string, and of reading a number.
pub(crate) const NODE_NS: u64 = 30;
const ESCAPE_NS: u64 = 12;
const NUMBER_NS: u64 = 80;
/// The cost of comparing the name of a member with the wanted name.
const NAME_NS: u64 = 6;

/// The cost of searching or comparing this many bytes of a string.
fn string_ns(bytes: usize, meter: Meter) -> u64 {
    (if meter.is_first_edition() { bytes / 3 } else { bytes / 5 }) as u64
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of JSON")]
pub enum JsonType {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// A value in a document. It knows where it begins, but not where it ends, because most paths never need
/// the end of a large value.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a> {
    /// The document from the first byte of the value on.
    pub(crate) rest: &'a [u8],
    /// For a member of an object: the length of its name and the colon, which precede the value.
    pub(crate) name_bytes: usize,
    /// How many arrays and objects contain the value.
    pub(crate) depth: usize,
}

/// The name of a member as a JSON string (empty for an element of an array), and its value.
pub type Child<'a> = (Node<'a>, Node<'a>);

impl<'a> Node<'a> {
    /// The root of a canonical text.
    pub fn root(text: &'a [u8]) -> Self {
        Self { rest: text, name_bytes: 0, depth: 0 }
    }

    /// The type of the value.
    pub fn json_type(self) -> JsonType {
        match self.rest.first() {
            Some(b'{') => JsonType::Object,
            Some(b'[') => JsonType::Array,
            Some(b'"') => JsonType::String,
            Some(b't' | b'f') => JsonType::Boolean,
            Some(b'-' | b'0'..=b'9') => JsonType::Number,
            _ => JsonType::Null,
        }
    }

    /// Whether the value is an array or an object.
    pub fn is_container(self) -> bool {
        matches!(self.json_type(), JsonType::Array | JsonType::Object)
    }

    /// Whether the value is the whole document.
    pub fn is_root(self) -> bool {
        self.depth == 0
    }

    /// Whether the value is `true`.
    pub fn is_true(self) -> bool {
        self.rest.first() == Some(&b't')
    }

    /// The canonical text of the value.
    pub fn text(self, meter: Meter) -> Result<&'a [u8], JsonError> {
        let length = match self.json_type() {
            _ if self.is_root() => self.rest.len(),
            JsonType::Array | JsonType::Object => self.measure(meter)?.1 + 1,
            JsonType::String => string_length(self.rest, meter)?,
            JsonType::Null | JsonType::Boolean | JsonType::Number => {
                meter.charge(NODE_NS)?;
                scalar_length(self.rest)?
            }
        };
        Ok(&self.rest[..length])
    }

    /// A copy of the canonical text of the value.
    pub fn copy(self, meter: Meter) -> Result<Vec<u8>, JsonError> {
        let text = self.text(meter)?;
        meter.allocate(text.len()).map(|()| text.to_vec())
    }

    /// The value, if it is a number.
    pub fn number(self, meter: Meter) -> Result<Option<Number>, JsonError> {
        if self.json_type() != JsonType::Number {
            return Ok(None);
        }
        meter.charge(NUMBER_NS)?;
        Number::read(&self.rest[..scalar_length(self.rest)?]).ok_or(JsonError::Damaged).map(Some)
    }

    /// The value in UTF-8, if it is a string.
    pub fn string(self, meter: Meter) -> Result<Option<Cow<'a, [u8]>>, JsonError> {
        if self.json_type() != JsonType::String {
            return Ok(None);
        }
        let text = &self.rest[..string_length(self.rest, meter)?];
        meter.charge(string_ns(text.len(), meter))?;
        Ok(Some(unquoted(text)))
    }

    /// The number of children; 0 for a value that is neither an array nor an object.
    pub fn count(self, meter: Meter) -> Result<usize, JsonError> {
        Ok(if self.is_container() { self.measure(meter)?.0 } else { 0 })
    }

    /// The number of children of a container, and the position of its closing bracket.
    pub(crate) fn measure(self, meter: Meter) -> Result<(usize, usize), JsonError> {
        meter.charge(NODE_NS)?;
        let mut scan = Scan::new(self.rest, meter);
        Ok((scan.pass(usize::MAX)?, scan.at))
    }

    /// The children in their order. A value that is neither an array nor an object has none.
    pub fn children(self, meter: Meter) -> Children<'a> {
        let mut scan = Scan::new(self.rest, meter);
        scan.has_ended |= !self.is_container();
        Children { parent: self, scan, meter, unpassed: 0 }
    }

    /// The canonical texts of the names, each with its value, sorted by name and then by position.
    pub(crate) fn sorted_members(self, meter: Meter) -> Result<Vec<(&'a [u8], Self)>, JsonError> {
        const MEMBER_BYTES: usize = 96;
        let (mut members, mut children) = (Vec::new(), self.children(meter));
        while let Some((name, value)) = children.next_child()? {
            meter.allocate(MEMBER_BYTES)?;
            members.push((name.rest, value));
        }
        meter.sort(2 * members.len(), members.iter().map(|(name, _)| name.len()).sum())?;
        members.sort_by_key(|(name, _)| *name);
        Ok(members)
    }

    /// The member whose name has this canonical text.
    pub(crate) fn member(self, name: &[u8], meter: Meter) -> Result<Option<Self>, JsonError> {
        self.member_or_end(name, meter).map(|(member, _)| member)
    }

    /// Like [`Node::member`]. If an object lacks the member, the position is that of its closing bracket.
    pub(crate) fn member_or_end(self, name: &[u8], meter: Meter) -> Result<(Option<Self>, usize), JsonError> {
        meter.charge(NODE_NS + string_ns(name.len(), meter))?;
        // Names tend to differ at their end. The full comparison ends within the name of the member, for
        // which the scan charges.
        let last = name.len() - 2;
        let is_after = |at: usize| {
            self.rest.get(at + 1 + last) == Some(&name[last]) && self.rest[at + 1..].starts_with(name)
        };
        let mut scan = Scan::new(self.rest, meter);
        scan.has_ended |= self.json_type() != JsonType::Object;
        if !scan.has_ended && !is_after(0) {
            scan.pass_until(NAME_NS, is_after)?;
        }
        Ok(((!scan.has_ended).then(|| self.child_at(scan.at + 1, name.len() + 1)).transpose()?, scan.at))
    }

    /// The element of an array at an index, which counts from the end if it is negative. As in Redis, an
    /// index before the start means the first element.
    pub(crate) fn element(self, index: i64, meter: Meter) -> Result<Option<Self>, JsonError> {
        if index < 0 && !meter.is_first_edition() {
            let array = Array::of(self, meter)?;
            let start = array.start_of(array.count.saturating_sub(index.unsigned_abs() as usize))?;
            return (array.count > 0).then(|| self.child_at(start, 0)).transpose();
        }
        let mut children = self.children(meter);
        if index < 0 {
            children.scan.pass_all_but(index.unsigned_abs() as usize)?;
        }
        Ok(children.after(index.max(0) as usize)?.map(|(_, element)| element))
    }

    pub(crate) fn child_at(self, at: usize, name_bytes: usize) -> Result<Self, JsonError> {
        // Checking the depth here bounds every recursion over a document.
        let rest = self.rest.get(at + name_bytes..).filter(|_| self.depth < DEPTH_MAX);
        Ok(Self { rest: rest.ok_or(JsonError::Damaged)?, name_bytes, depth: self.depth + 1 })
    }
}

/// The children of an array or object.
pub struct Children<'a> {
    parent: Node<'a>,
    scan: Scan<'a>,
    meter: Meter,
    /// The scan passes a child only when a later one is wanted.
    unpassed: usize,
}

impl<'a> Children<'a> {
    /// The next child.
    pub fn next_child(&mut self) -> Result<Option<Child<'a>>, JsonError> {
        self.after(0)
    }

    /// The child that follows the next `skipped` children.
    pub(crate) fn after(&mut self, skipped: usize) -> Result<Option<Child<'a>>, JsonError> {
        self.meter.charge(NODE_NS)?;
        self.scan.pass(std::mem::replace(&mut self.unpassed, 1).saturating_add(skipped))?;
        if self.scan.has_ended {
            return Ok(None);
        }
        let (at, rest) = (self.scan.at + 1, &self.parent.rest[self.scan.at + 1..]);
        let has_name = self.parent.json_type() == JsonType::Object;
        let length = if has_name { string_length(rest, self.meter)? } else { 0 };
        Ok(Some((Node::root(&rest[..length]), self.parent.child_at(at, length + usize::from(has_name))?)))
    }
}

/// The length of the string with which `text` begins, including its quotes.
pub(crate) fn string_length(text: &[u8], meter: Meter) -> Result<usize, JsonError> {
    let (mut at, mut escapes) = (next_special(text, 1), 0);
    while *text.get(at).ok_or(JsonError::Damaged)? != b'"' {
        (at, escapes) = (next_special(text, at + 2), escapes + 1);
    }
    meter.charge(NODE_NS + escapes * ESCAPE_NS + string_ns(at, meter))?;
    Ok(at + 1)
}

/// The length of the number, boolean or null with which `text` begins.
pub(crate) fn scalar_length(text: &[u8]) -> Result<usize, JsonError> {
    const SCALAR_BYTES_MAX: usize = 32;
    let is_inside = |byte: &&u8| !matches!(byte, b',' | b']' | b'}');
    let length = text.iter().take(SCALAR_BYTES_MAX).take_while(is_inside).count();
    if (1..SCALAR_BYTES_MAX).contains(&length) { Ok(length) } else { Err(JsonError::Damaged) }
}
