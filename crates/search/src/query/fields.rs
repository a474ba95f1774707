//! Parses the names of fields. In dialect 2, an unknown field and the syntax of another type are errors. In
//! dialect 1, such a condition matches nothing.

use super::{CONDITION_BYTES, Parsed, Parser};
use crate::condition::Condition;
use crate::definition::Definition;
use crate::error::{SearchError, allocate, charge, refuse, shown};
use crate::field::{Field, FieldFlag, FieldType};
use crate::text::{COMPARISON_NS, unescaped};

/// A field and its number. `None` if no condition on it can match.
pub(super) type Named<'a> = Option<(u8, &'a Field)>;

/// What words and `*` refer to at one place of a query.
#[derive(Clone)]
pub(super) struct Scope {
    /// The fields in which words are searched.
    pub(super) text_fields: Vec<u8>,
    /// The fields after the innermost `@`.
    pub(super) named: Option<Vec<u8>>,
    /// The condition on those fields has no other words.
    pub(super) keeps_stop_words: bool,
}

impl Scope {
    pub(super) fn of_query(definition: &Definition) -> Self {
        let is_text = |it: &Field| matches!(it.field_type, FieldType::Text(_)) && !it.has(FieldFlag::NoIndex);
        let text_fields = definition.numbered().filter(|(_, it)| is_text(it)).map(|(at, _)| at).collect();
        Self { text_fields, named: None, keeps_stop_words: false }
    }
}

impl<'a> Parser<'a, '_> {
    /// The field whose name follows.
    pub(super) fn field(&mut self) -> Result<Named<'a>, SearchError> {
        let offset = self.offset().saturating_sub(1);
        let name = unescaped(self.name()?);
        self.field_named(&name, format_args!("at offset {offset}"))
    }

    pub(super) fn field_named(
        &self,
        name: &[u8],
        place: impl std::fmt::Display,
    ) -> Result<Named<'a>, SearchError> {
        charge(self.meter, self.definition.fields.len() * COMPARISON_NS)?;
        match self.definition.field(name) {
            None if self.options.is_dialect_2 => refuse(format_args!(
                "Unknown field {place} near {}: FT.INFO lists the fields, whose names are case-sensitive",
                shown(name)
            )),
            found => Ok(found),
        }
    }

    /// The field, if it can be searched with the syntax of the type with this keyword.
    pub(super) fn of_type(&self, field: Named<'a>, keyword: &str) -> Result<Named<'a>, SearchError> {
        match field {
            Some((_, it)) if it.field_type.keyword() == keyword => {
                Ok(field.filter(|_| !it.has(FieldFlag::NoIndex)))
            }
            Some((_, it)) if self.options.is_dialect_2 => refuse(format_args!(
                "Expected a {keyword} field, but `{}` is a {} field: write {}",
                shown(&it.name),
                it.field_type.keyword(),
                example_of(&it.field_type)
            )),
            Some(_) | None => Ok(None),
        }
    }

    /// The condition after `@`.
    pub(super) fn of_field(&mut self) -> Parsed<'a> {
        let mut fields = vec![self.field()?];
        while self.takes("|") {
            fields.push(self.field()?);
        }
        match (self.takes(":"), &fields[..]) {
            (false, [field]) => return self.comparison(*field).map(Some),
            (false, _) => return self.fail("`:`"),
            (true, [field]) if self.takes("{") => return self.tags(*field).map(Some),
            (true, [field]) if self.takes("[") => return self.range(*field).map(Some),
            (true, _) => {}
        }
        let mut named = Vec::from_iter(fields.iter().flatten().map(|(number, _)| *number));
        named.sort_unstable();
        named.dedup();
        let text_fields = self.scope.text_fields.iter().copied().filter(|it| named.contains(it)).collect();
        let outer = std::mem::replace(
            &mut self.scope,
            Scope { text_fields, named: Some(named), keeps_stop_words: false },
        );
        let inner = self.words_of_field();
        self.scope = outer;
        inner
    }

    /// If all words are stop words, they are read again and kept. Otherwise the condition would vanish.
    fn words_of_field(&mut self) -> Parsed<'a> {
        let rest = self.rest;
        let [phrases, distances, dropped] = [self.phrases.len(), self.distances.len(), self.dropped_words];
        let inner = if self.options.is_dialect_2 { self.operand() } else { self.union(Self::operand) }?;
        if self.phrases.len() > phrases || self.dropped_words == dropped {
            return Ok(inner);
        }
        self.rest = rest;
        self.distances.truncate(distances);
        self.scope.keeps_stop_words = true;
        self.words_of_field()
    }

    /// The condition of a `*` without a word.
    pub(super) fn any_value(&self) -> Result<Condition<'a>, SearchError> {
        let Some(named) = &self.scope.named else { return Ok(Condition::ALL) };
        allocate(self.meter, named.len() * CONDITION_BYTES)?;
        Ok(Condition::Or(named.iter().copied().map(Condition::Present).collect()))
    }
}

fn example_of(field_type: &FieldType) -> &'static str {
    match field_type {
        FieldType::Tag(_) => "@field:{tag}",
        FieldType::Numeric => "@field:[low high]",
        FieldType::Text(_) => "@field:(words)",
        FieldType::Vector(_) => "@field:[VECTOR_RANGE distance $vector]",
        FieldType::Geo => "@field:[longitude latitude radius unit]",
    }
}
