//! Decides whether an aggregation can run on [tallies](crate::tally). That depends only on the command, so
//! all servers take the same way.

use super::plan::{Plan, Step};
use super::reducer::{Reducer, Reduction};
use crate::field::FieldType;
use crate::tally::Need;

impl Plan<'_> {
    /// Lets the reducers of the first `GROUPBY` read tallies, and returns what they need of each field.
    /// Changes nothing and returns `None` if a step needs a row for each document.
    pub(super) fn use_tallies(&mut self) -> Option<Vec<Need>> {
        // The field that each column has loaded, and how many uses of that column need its value in the row.
        let mut loaded = vec![None; self.columns.len()];
        let mut steps = self.steps.iter_mut();
        let reducers = loop {
            match steps.next()? {
                Step::Load(column, origin) => {
                    loaded[*column] = Some((origin.field_in_document()?, self.columns[*column].uses));
                }
                Step::Apply(..) | Step::Filter(_) => {}
                Step::Group { reducers, .. } => break reducers,
                Step::Arrange(..) => return None,
            }
        };
        let mut needs = vec![Need::default(); self.definition.fields.len()];
        let mut places = 0..;
        let for_tallies = |reducer: &Reducer| match *reducer {
            Reducer::Count => Some(Reducer::CountOfTallies),
            Reducer::Of(column, Reduction::Numbers(statistic)) => {
                let (field, uses) = loaded[column].as_mut()?;
                matches!(self.definition.at(*field).field_type, FieldType::Numeric).then_some(())?;
                *uses -= 1;
                let place = &mut needs[usize::from(*field)].place;
                *place = place.or_else(|| places.next());
                Some(Reducer::OfTallies((*place)?, statistic))
            }
            // A later document with the same values changes none of these.
            Reducer::Of(_, Reduction::Distinct | Reduction::List | Reduction::First(_)) => Some(*reducer),
            Reducer::Of(_, Reduction::Sample(_)) | Reducer::CountOfTallies | Reducer::OfTallies(..) => None,
        };
        *reducers = reducers.iter().map(for_tallies).collect::<Option<_>>()?;
        for (field, uses) in loaded.into_iter().flatten() {
            needs[usize::from(field)].separates |= uses > 0;
        }
        Some(needs)
    }
}
