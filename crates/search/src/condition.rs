//! A parsed query, and whether a document matches it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_json::Meter;

use crate::definition::Definition;
use crate::document::Document;
use crate::error::{SearchError, charge};
use crate::geo::{Circle, POINT_NS};
use crate::pattern::Pattern;
use crate::text::{COMPARISON_NS, Frequencies, reading_ns};
use crate::vector::Probe;

/// The costs of a condition, of each value that it skips or reads, and of looking a tag up.
const CONDITION_NS: usize = 15;
const VALUE_NS: usize = 4;
const TAG_NS: usize = 40;

/// What a query asks of a document. Fields are named by their numbers. If a field has several values, one of
/// them must match.
#[derive(Debug)]
pub enum Condition<'a> {
    /// All of these conditions. Without any, every document matches.
    And(Vec<Self>),
    /// One of these conditions. Without any, no document matches.
    Or(Vec<Self>),
    /// The opposite of this condition.
    Not(Box<Self>),
    /// The field has one of these tags, which are [comparable](crate::Field::comparable), or a tag that
    /// matches one of these patterns.
    Tags(u8, BTreeSet<Vec<u8>>, Vec<Pattern>),
    /// The field has a number in this range.
    Range(u8, RangeInclusive<f64>),
    /// The key does not have this field.
    Missing(u8),
    /// The field has a value other than null.
    Present(u8),
    /// The field has coordinates in this circle.
    Within(u8, Circle),
    /// The phrase with this number among those of the query occurs.
    Phrase(usize),
    /// A vector is within this distance.
    Near(Probe<'a>, f64),
}

impl Condition<'_> {
    pub(crate) const ALL: Self = Self::And(Vec::new());
    pub(crate) const NONE: Self = Self::Or(Vec::new());

    /// Passes the conditions to `visit` that together are this condition.
    pub(crate) fn each_part(self, visit: &mut impl FnMut(Self)) {
        if let Self::And(all) = self {
            all.into_iter().for_each(|it| it.each_part(visit));
        } else {
            visit(self);
        }
    }

    pub(crate) fn has_phrase(&self) -> bool {
        match self {
            Self::And(all) | Self::Or(all) => all.iter().any(Self::has_phrase),
            Self::Not(inner) => inner.has_phrase(),
            Self::Phrase(_) => true,
            Self::Tags(..)
            | Self::Range(..)
            | Self::Missing(_)
            | Self::Present(_)
            | Self::Within(..)
            | Self::Near(..) => false,
        }
    }
}

/// A document that is being tested.
pub(crate) struct Candidate<'a> {
    definition: &'a Definition,
    document: Document<'a>,
    /// Memory that is fetched into the processor's cache while a distance is computed.
    upcoming: &'a [u8],
    /// Must be set before a condition with a phrase is tested.
    pub(crate) frequencies: Frequencies,
    condition_ns: usize,
    meter: Meter,
}

impl<'a> Candidate<'a> {
    pub(crate) fn new(
        definition: &'a Definition,
        document: Document<'a>,
        upcoming: &'a [u8],
        meter: Meter,
    ) -> Self {
        let condition_ns = CONDITION_NS + VALUE_NS * document.entries().count();
        Self { definition, document, upcoming, frequencies: Frequencies::default(), condition_ns, meter }
    }

    pub(crate) fn matches(&self, condition: &Condition<'_>) -> Result<bool, SearchError> {
        charge(self.meter, self.condition_ns)?;
        Ok(match condition {
            Condition::And(all) => !any(all, |it| Ok(!self.matches(it)?))?,
            Condition::Or(all) => any(all, |it| self.matches(it))?,
            Condition::Not(inner) => !self.matches(inner)?,
            Condition::Tags(field, tags, patterns) => self.has_tag(*field, tags, patterns)?,
            Condition::Range(field, range) => self.document.numbers(*field).any(|it| range.contains(&it)),
            Condition::Missing(field) => self.document.entries().all(|(number, _)| number != *field),
            Condition::Present(field) => self.document.values(*field).next().is_some(),
            Condition::Within(field, circle) => any(self.document.values(*field), |it| {
                charge(self.meter, POINT_NS).map(|()| circle.contains(it))
            })?,
            Condition::Phrase(number) => self.frequencies.of_phrases[*number].is_some(),
            Condition::Near(probe, radius) => {
                distance_of((self.document, self.upcoming), (probe, *radius), self.meter)?
                    .is_some_and(|distance| distance <= *radius)
            }
        })
    }

    fn has_tag(
        &self,
        number: u8,
        tags: &BTreeSet<Vec<u8>>,
        patterns: &[Pattern],
    ) -> Result<bool, SearchError> {
        let (field, meter) = (self.definition.at(number), self.meter);
        let tag_ns = TAG_NS + COMPARISON_NS * (tags.len() + 1).ilog2() as usize;
        any(self.document.values(number), |value| {
            charge(meter, reading_ns(value))?;
            any(field.tags(value), |tag| {
                charge(meter, tag_ns + patterns.iter().map(Pattern::cost_ns).sum::<usize>())?;
                let tag = field.comparable(tag);
                Ok(tags.contains(&*tag) || any(patterns, |pattern| pattern.matches(&tag, meter))?)
            })
        })
    }
}

/// The distance to the nearest vector of the document, if it has one. It is exact up to `wanted_max`.
#[inline(always)]
pub(crate) fn distance_of(
    (document, upcoming): (Document<'_>, &[u8]),
    (probe, wanted_max): (&Probe<'_>, f64),
    meter: Meter,
) -> Result<Option<f64>, SearchError> {
    let (mut nearest, mut work_ns) = (None, CONDITION_NS);
    for (field, value) in document.entries() {
        work_ns += VALUE_NS;
        if let Some(vector) = value.filter(|_| field == probe.field) {
            work_ns += TAG_NS + probe.distance_ns;
            let distance = probe.distance(vector, upcoming, wanted_max);
            nearest = Some(nearest.map_or(distance, |other| distance.min(other)));
        }
    }
    charge(meter, work_ns).map(|()| nearest)
}

fn any<T>(
    items: impl IntoIterator<Item = T>,
    test: impl Fn(T) -> Result<bool, SearchError>,
) -> Result<bool, SearchError> {
    for item in items {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}
