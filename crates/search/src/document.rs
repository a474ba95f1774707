//! The values that an index takes from one key.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_json::{JsonError, JsonType, Meter, Node};

use crate::definition::Definition;
use crate::field::{Field, FieldFlag, FieldType};
use crate::vector::{Integers, VectorType};
use crate::words::number;

/// The cost of a value besides its bytes, and that of looking for a field in a JSON text.
const VALUE_NS: usize = 40;
const FIELD_NS: u64 = 100;
/// Takes the place of a length: the field exists, but is null or an empty array.
const NO_VALUE: u8 = 254;
/// Takes the place of a length, which follows in four bytes.
const LONG: u8 = 255;

/// The indexed values of one key, in the order of their fields. Each has the number of its field (1), its
/// length, and its bytes. Numbers are little-endian.
#[derive(Clone, Copy, Debug)]
pub struct Document<'a>(pub &'a [u8]);

/// A value by which an index can find a document.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Term<'a> {
    Tag(&'a [u8]),
    Number(f64),
}

/// Why a key has no document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unindexed {
    /// A value does not have the type of the field with this number. As in Redis, no search finds the key.
    WrongType(u8),
    /// The budget of the [`Meter`] is exhausted.
    OverBudget,
}

impl<'a> Document<'a> {
    #[inline]
    pub(crate) fn entries(self) -> impl Iterator<Item = (u8, Option<&'a [u8]>)> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let &[field, length] = rest.split_off(..2)?.as_array()?;
            let length = match length {
                NO_VALUE => return Some((field, None)),
                LONG => u32::from_le_bytes(*rest.split_off(..4)?.as_array()?) as usize,
                short => short.into(),
            };
            Some((field, Some(rest.split_off(..length)?)))
        })
    }

    #[inline]
    pub(crate) fn values(self, field: u8) -> impl Iterator<Item = &'a [u8]> {
        let entries = self.entries().take_while(move |(number, _)| *number <= field);
        entries.filter_map(move |(number, value)| value.filter(|_| number == field))
    }

    pub(crate) fn numbers(self, field: u8) -> impl Iterator<Item = f64> {
        self.values(field).map(number_in)
    }

    /// Passes each tag and number to `visit`, with the number of its field.
    pub fn each_term(self, definition: &Definition, visit: &mut dyn FnMut(u8, Term<'a>)) {
        for (number, value) in self.entries() {
            let field = definition.at(number);
            let Some(value) = value.filter(|_| !field.has(FieldFlag::NoIndex)) else { continue };
            match field.field_type {
                FieldType::Tag(_) => field.tags(value).for_each(|tag| visit(number, Term::Tag(tag))),
                FieldType::Numeric => visit(number, Term::Number(number_in(value))),
                FieldType::Text(_) | FieldType::Vector(_) | FieldType::Geo => {}
            }
        }
    }
}

/// The bytes of one of a document's entries.
#[inline]
pub(crate) fn stored_bytes(value: Option<&[u8]>) -> usize {
    let length = value.map_or(0, <[u8]>::len);
    length + if length < usize::from(NO_VALUE) { 2 } else { 6 }
}

pub(crate) fn number_in(value: &[u8]) -> f64 {
    f64::from_le_bytes(value.as_array().copied().unwrap_or_default())
}

impl Definition {
    /// Appends the document of a hash to `out`. `get` returns the value of a field of the hash.
    ///
    /// # Errors
    /// If the hash has no document.
    pub fn extract_hash<'a>(
        &self,
        get: &dyn Fn(&[u8]) -> Option<&'a [u8]>,
        out: &mut Vec<u8>,
        meter: Meter,
    ) -> Result<(), Unindexed> {
        for (at, field) in self.numbered() {
            let Some(value) = get(&field.source.identifier) else { continue };
            let (mut writer, wrong) = (Writer { out, field: at, meter }, Unindexed::WrongType(at));
            match &field.field_type {
                FieldType::Numeric => writer.put(&number(value).ok_or(wrong)?.to_le_bytes())?,
                FieldType::Vector(vector) if vector.bytes() != value.len() => return Err(wrong),
                FieldType::Tag(_) | FieldType::Text(_) | FieldType::Vector(_) | FieldType::Geo => {
                    writer.put(value)?;
                }
            }
        }
        Ok(())
    }

    /// Whether [`Self::extract_hash`] would give this document. Copies nothing, and stops at the first
    /// difference.
    pub fn has_document<'a>(&self, get: &dyn Fn(&[u8]) -> Option<&'a [u8]>, document: Document<'_>) -> bool {
        let mut stored = document.entries();
        let is_stored = |(at, field): (u8, &Field)| {
            let Some(value) = get(&field.source.identifier) else { return true };
            if matches!(field.field_type, FieldType::Numeric) {
                number(value).is_some_and(|it| stored.next() == Some((at, Some(&it.to_le_bytes()))))
            } else {
                stored.next() == Some((at, Some(value)))
            }
        };
        self.numbered().all(is_stored) && stored.next().is_none()
    }

    /// Appends the document of a canonical JSON text to `out`.
    ///
    /// # Errors
    /// If the text has no document.
    pub fn extract_json(
        &self,
        text: &[u8],
        integers: Integers,
        out: &mut Vec<u8>,
        meter: Meter,
    ) -> Result<(), Unindexed> {
        for (at, field) in self.numbered() {
            let Some(path) = &field.source.path else { continue };
            (meter.work)(FIELD_NS).then_some(()).ok_or(Unindexed::OverBudget)?;
            let (before, mut writer) = (out.len(), Writer { out, field: at, meter });
            let nodes = writer.checked(path.select(text, meter))?;
            nodes.iter().try_for_each(|node| writer.put_match(&field.field_type, integers, *node))?;
            if !nodes.is_empty() && out.len() == before {
                out.extend([at, NO_VALUE]);
            }
        }
        Ok(())
    }
}

/// Appends the values of one field.
struct Writer<'a> {
    out: &'a mut Vec<u8>,
    field: u8,
    meter: Meter,
}

impl Writer<'_> {
    fn checked<T>(&self, result: Result<T, JsonError>) -> Result<T, Unindexed> {
        result.map_err(
            |error| if error == JsonError::OverBudget { Unindexed::OverBudget } else { self.wrong() },
        )
    }

    fn wrong(&self) -> Unindexed {
        Unindexed::WrongType(self.field)
    }

    fn put(&mut self, value: &[u8]) -> Result<(), Unindexed> {
        let Meter { work, memory, .. } = self.meter;
        if !work((VALUE_NS + value.len() / 4) as u64) || !memory(value.len() + 6) {
            return Err(Unindexed::OverBudget);
        }
        match u8::try_from(value.len()) {
            Ok(short) if short < NO_VALUE => self.out.extend([self.field, short]),
            Ok(_) | Err(_) => {
                self.out.extend([self.field, LONG]);
                self.out.extend((value.len() as u32).to_le_bytes());
            }
        }
        self.out.extend_from_slice(value);
        Ok(())
    }

    /// Appends a value that the path has matched. An array stands for its elements, unless it is a vector.
    fn put_match(
        &mut self,
        field_type: &FieldType,
        integers: Integers,
        node: Node<'_>,
    ) -> Result<(), Unindexed> {
        if node.json_type() != JsonType::Array {
            return self.put_scalar(field_type, node);
        }
        if let FieldType::Vector(vector) = field_type {
            return self.put_vector(vector, integers, node);
        }
        let mut children = node.children(self.meter);
        while let Some((_, child)) = self.checked(children.next_child())? {
            self.put_scalar(field_type, child)?;
        }
        Ok(())
    }

    fn put_scalar(&mut self, field_type: &FieldType, node: Node<'_>) -> Result<(), Unindexed> {
        match (node.json_type(), field_type) {
            (JsonType::Null, _) => Ok(()),
            (JsonType::Boolean, FieldType::Tag(_)) => {
                self.put(if node.is_true() { b"true" } else { b"false" })
            }
            (JsonType::String, FieldType::Tag(_) | FieldType::Text(_) | FieldType::Geo) => {
                self.put(&self.checked(node.string(self.meter))?.unwrap_or_default())
            }
            (_, FieldType::Numeric) => self.put(&self.number(node)?.to_le_bytes()),
            _ => Err(self.wrong()),
        }
    }

    fn number(&self, node: Node<'_>) -> Result<f64, Unindexed> {
        // The addition removes the sign of a zero.
        Ok(self.checked(node.number(self.meter))?.ok_or(self.wrong())?.to_float() + 0.0)
    }

    fn put_vector(
        &mut self,
        vector: &VectorType,
        integers: Integers,
        array: Node<'_>,
    ) -> Result<(), Unindexed> {
        let (mut bytes, mut children) = (Vec::with_capacity(vector.bytes()), array.children(self.meter));
        while bytes.len() <= vector.bytes()
            && let Some((_, child)) = self.checked(children.next_child())?
        {
            let number = self.number(child)?;
            if integers == Integers::Exact && vector.truncates(number) {
                return Err(self.wrong());
            }
            vector.push(number, &mut bytes);
        }
        if bytes.len() == vector.bytes() { self.put(&bytes) } else { Err(self.wrong()) }
    }
}
