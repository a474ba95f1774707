//! Reads the values that a search returns from the key of a hit.

use std::borrow::Cow;

use quorate_json::{JsonError, JsonType, Node};
use quorate_search::{Datum, SearchError, Source};

use super::SearchResult;
use crate::basics::data_budget::charge_ns;
use crate::basics::error::CommandError;
use crate::databases::indexes::entry::METER;
use crate::execution::view::View;
use crate::values::collection::Found;
use crate::values::reply::Reply;

/// The cost of comparing two names.
const NAME_NS: usize = 10;

/// The value of a hit's key.
pub(super) enum Stored<'a> {
    Hash(Found<'a>),
    Json(Cow<'a, [u8]>),
}

impl<'a> Stored<'a> {
    pub(super) fn of(view: &View<'a>, key: &[u8]) -> Result<Option<Self>, CommandError> {
        let Some(record) = view.get(key)? else { return Ok(None) };
        Ok(Some(view.unexpired_fields(record)?.map_or_else(|| Self::Json(record.to_bytes()), Self::Hash)))
    }

    fn first_node(&self, source: &Source) -> Result<Option<Node<'_>>, JsonError> {
        let (Self::Json(text), Some(path)) = (self, &source.path) else { return Ok(None) };
        Ok(path.select(text, METER)?.first().copied())
    }

    /// The first value at this place. As in Redis, a string has no quotes, and a boolean is 1 or 0.
    pub(super) fn reply(&self, source: &Source) -> SearchResult<Option<Reply>> {
        if let Self::Hash(hash) = self {
            return Ok(hash.value(&source.identifier).map(Reply::bytes));
        }
        let Some(node) = self.first_node(source)? else { return Ok(None) };
        Ok(Some(match node.json_type() {
            JsonType::Null => Reply::Nil,
            JsonType::Boolean => Reply::bytes(if node.is_true() { b"1" } else { b"0" }),
            JsonType::String => Reply::bytes(&node.string(METER)?.unwrap_or_default()),
            JsonType::Number | JsonType::Array | JsonType::Object => {
                let text = node.text(METER)?;
                Reply::bytes(text.strip_suffix(b".0").unwrap_or(text))
            }
        }))
    }

    /// The first value at this place, for an aggregation.
    pub(super) fn datum(&self, source: &Source) -> Result<Datum<'static>, SearchError> {
        if let Self::Hash(hash) = self {
            return hash.value(&source.identifier).map_or(Ok(Datum::Missing), |it| Datum::copy_of(it, METER));
        }
        let Some(node) = self.first_node(source)? else { return Ok(Datum::Missing) };
        Ok(match node.json_type() {
            JsonType::Null => Datum::Null,
            JsonType::Boolean => Datum::Number(u8::from(node.is_true()).into()),
            JsonType::Number => node.number(METER)?.map_or(Datum::Null, |it| Datum::Number(it.to_float())),
            JsonType::String => Datum::copy_of(&node.string(METER)?.unwrap_or_default(), METER)?,
            JsonType::Array | JsonType::Object => Datum::copy_of(node.text(METER)?, METER)?,
        })
    }

    /// Appends all fields of a hash, or the whole JSON text, except for the names that `pairs` already has.
    pub(super) fn append_all(&self, pairs: &mut Vec<Reply>) {
        let earlier = pairs.len();
        let mut append = |(name, value): (&[u8], &[u8])| {
            charge_ns((earlier * (NAME_NS + name.len() / 16)) as u64);
            let name = Reply::bytes(name);
            if pairs[..earlier].iter().step_by(2).all(|known| *known != name) {
                pairs.extend([name, Reply::bytes(value)]);
            }
        };
        match self {
            Self::Hash(hash) => hash.fields().for_each(append),
            Self::Json(text) => append((b"$", text)),
        }
    }
}
