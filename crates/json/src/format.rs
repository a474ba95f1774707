//! Builds the texts of replies.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::error::JsonError;
use crate::meter::Meter;
use crate::node::{Node, scalar_length, string_length};
use crate::strings::quoted;

/// The cost of appending a part, besides its bytes.
const PART_NS: u64 = 8;

/// Appends to a text that grows by doubling, and so needs up to twice its length.
pub(crate) fn append(out: &mut Vec<u8>, parts: &[&[u8]], meter: Meter) -> Result<(), JsonError> {
    meter.charge(parts.len() as u64 * PART_NS)?;
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    meter.allocate(2 * bytes)?;
    // The room for a last bracket saves a copy of a large value.
    out.reserve(bytes + 1);
    parts.iter().for_each(|part| out.extend_from_slice(part));
    Ok(())
}

/// The canonical text of an array of these values.
///
/// # Errors
/// If the text exceeds the budget.
pub fn array_of(values: &[Node<'_>], meter: Meter) -> Result<Vec<u8>, JsonError> {
    let mut out = Vec::new();
    for value in values {
        let separator = if out.is_empty() { b"[" } else { b"," };
        append(&mut out, &[separator, value.text(meter)?], meter)?;
    }
    out.extend_from_slice(if values.is_empty() { b"[]" } else { b"]" });
    Ok(out)
}

/// The text of an object with these names, and these canonical texts as values.
///
/// # Errors
/// If the text exceeds the budget.
pub fn object_of(members: &[(&str, Vec<u8>)], meter: Meter) -> Result<Vec<u8>, JsonError> {
    let mut out = vec![b'{'];
    for (index, (name, value)) in members.iter().enumerate() {
        meter.charge(name.len() as u64 * PART_NS)?;
        append(&mut out, &[if index == 0 { b"" } else { b"," }, &quoted(name), b":", value], meter)?;
    }
    out.push(b'}');
    Ok(out)
}

/// The white space with which `JSON.GET` writes a text. A client can choose any bytes for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spacing<'a> {
    /// Begins a line once for each level.
    pub indent: &'a [u8],
    /// Ends a line.
    pub newline: &'a [u8],
    /// Follows the colon of a member.
    pub space: &'a [u8],
}

impl Spacing<'_> {
    /// A canonical text with this white space.
    ///
    /// # Errors
    /// If the text exceeds the budget.
    pub fn apply(self, mut text: &[u8], meter: Meter) -> Result<Vec<u8>, JsonError> {
        let (mut out, mut depth) = (Vec::new(), 0usize);
        let new_line = |out: &mut Vec<u8>, depth: usize| {
            append(out, &[self.newline], meter)?;
            (0..depth).try_for_each(|_| append(out, &[self.indent], meter))
        };
        while !text.is_empty() {
            let length = match text {
                [b'"', ..] => string_length(text, meter)?,
                [b'[', b']', ..] | [b'{', b'}', ..] => 2,
                [b'[' | b'{' | b']' | b'}' | b',' | b':', ..] => 1,
                _ => scalar_length(text)?,
            };
            let (token, rest) = text.split_at(length);
            if matches!(token, b"]" | b"}") {
                depth = depth.saturating_sub(1);
                new_line(&mut out, depth)?;
            }
            append(&mut out, &[token, if token == b":" { self.space } else { b"" }], meter)?;
            if matches!(token, b"[" | b"{" | b",") {
                depth += usize::from(token != b",");
                new_line(&mut out, depth)?;
            }
            text = rest;
        }
        Ok(out)
    }
}
