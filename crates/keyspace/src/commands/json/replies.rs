//! Converts JSON values to replies.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_json::{JsonType, Node, Number};

use super::{Failure, JsonResult, REPLY_METER};
use crate::basics::arguments::is_word;
use crate::basics::costs::{ITEM_NS, charged};
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::values::reply::Reply;

/// The memory of an item in a list that grows.
const ITEM_BYTES: usize = 64;

/// How a value is returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// As JSON.
    Text,
    /// `FORMAT EXPAND1`: numbers, booleans and null as their types of RESP3, and other values as JSON.
    Scalars,
    /// `FORMAT EXPAND`: all values as types of RESP3.
    Expanded,
    /// `JSON.RESP`: arrays and objects as arrays that begin with a bracket.
    Bracketed,
}

impl Format {
    /// Reads the argument of `FORMAT`. `text` is the command's word for [`Format::Text`].
    pub(super) fn named(name: &[u8], text: &str) -> JsonResult<Self> {
        let all = [(text, Self::Text), ("expand1", Self::Scalars), ("expand", Self::Expanded)];
        let found = all.into_iter().find(|(word, _)| is_word(name, word));
        found.map(|(_, format)| format).ok_or_else(|| Failure::err("wrong reply format"))
    }

    /// The recursion ends at the depth limit of a document.
    pub(super) fn reply(self, node: Node<'_>) -> JsonResult {
        Ok(match (self, node.json_type()) {
            (Self::Text, _) | (Self::Scalars, JsonType::String | JsonType::Array | JsonType::Object) => {
                Reply::bytes(node.text(REPLY_METER)?)
            }
            (_, JsonType::Null) => Reply::Nil,
            (Self::Bracketed, JsonType::Boolean) => status(node.text(REPLY_METER)?)?,
            (_, JsonType::Boolean) => Reply::Bool(node.is_true()),
            (_, JsonType::Number) => node.number(REPLY_METER)?.map_or(Reply::Nil, number),
            (_, JsonType::String) => string(node)?,
            (_, JsonType::Array | JsonType::Object) => self.container(node)?,
        })
    }

    fn container(self, node: Node<'_>) -> JsonResult {
        let (mut items, mut children) = (Vec::new(), node.children(REPLY_METER));
        let is_object = node.json_type() == JsonType::Object;
        if self == Self::Bracketed {
            push(&mut items, status(if is_object { b"{" } else { b"[" })?)?;
        }
        while let Some((name, value)) = children.next_child()? {
            if is_object {
                push(&mut items, string(name)?)?;
            }
            push(&mut items, self.reply(value)?)?;
        }
        Ok(if is_object && self == Self::Expanded { Reply::Pairs(items) } else { Reply::Array(items) })
    }
}

/// Charges for an item of an array, and adds it.
pub(super) fn push(items: &mut Vec<Reply>, item: Reply) -> JsonResult<()> {
    // The first item makes room for four.
    charged(charge_ns(ITEM_NS) && charge_bytes(if items.is_empty() { 2 * ITEM_BYTES } else { ITEM_BYTES }))?;
    items.push(item);
    Ok(())
}

/// An array with one reply for each item.
pub(super) fn array<T>(all: &[T], mut reply: impl FnMut(&T) -> JsonResult) -> JsonResult {
    let mut items = Vec::new();
    all.iter().try_for_each(|item| push(&mut items, reply(item)?))?;
    Ok(Reply::Array(items))
}

fn status(text: &[u8]) -> JsonResult {
    charged(charge_bytes(ITEM_BYTES))?;
    Ok(Reply::other_status(text))
}

fn number(number: Number) -> Reply {
    match number {
        Number::Integer(integer) => {
            i64::try_from(integer).map_or(Reply::double(number.to_float()), Reply::Integer)
        }
        Number::Float(float) => Reply::double(float),
    }
}

/// The content of a string, without quotes and escapes.
pub(super) fn string(node: Node<'_>) -> JsonResult {
    Ok(node.string(REPLY_METER)?.map_or(Reply::Nil, |string| Reply::bytes(&string)))
}

pub(super) fn type_name(node: Node<'_>) -> JsonResult<&'static str> {
    Ok(match node.json_type() {
        JsonType::Null => "null",
        JsonType::Boolean => "boolean",
        JsonType::Number if matches!(node.number(REPLY_METER)?, Some(Number::Integer(_))) => "integer",
        JsonType::Number => "number",
        JsonType::String => "string",
        JsonType::Array => "array",
        JsonType::Object => "object",
    })
}
