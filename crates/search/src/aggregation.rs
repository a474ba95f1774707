//! `FT.AGGREGATE`: a search finds all hits, and a list of steps turns them into rows.
//!
//! The hits arrive in the order of their writes, or of their distances with `KNN`. Each step keeps that order
//! among equal rows. So sums and the order of groups are equal on all servers, whichever postings a server
//! has used, and however far its index is built.
//!
//! | module | what it holds |
//! |---|---|
//! | `arguments` | Divides the arguments into options and clauses |
//! | `plan` | Turns the clauses into steps, and names into columns |
//! | `tallying` | Decides whether one hit can stand for many documents |
//! | `table` | Runs the steps |
//! | `expression`, `syntax`, `functions` | The expressions of `APPLY` and `FILTER` |
//! | `reducer`, `statistic` | The functions of `REDUCE` |
//! | `datum` | The value of one column in one row |

mod arguments;
mod datum;
mod expression;
mod functions;
mod plan;
mod reducer;
mod statistic;
mod syntax;
mod table;
mod tallying;

use quorate_json::Meter;

use crate::definition::Definition;
use crate::error::{SearchError, allocate};
use crate::field::Source;
use crate::hit::Hit;
use crate::query::Query;
use crate::search::{ARGUMENT_BYTES, Search};
use crate::tally::Needs;
use crate::words::Words;
use arguments::Arguments;
pub use datum::{Datum, number_text};
use plan::Plan;
use table::Table;

/// Reads the first value at a place in the key with this name.
pub type Keys<'a> = &'a dyn Fn(&[u8], &Source) -> Result<Datum<'static>, SearchError>;

/// A query with its steps.
pub struct Aggregation<'a> {
    /// The search whose hits the steps need.
    pub search: Search<'a>,
    /// The client has asked for a cursor.
    pub has_cursor: bool,
    plan: Plan<'a>,
}

/// One row of the result.
pub struct Row<'a> {
    /// The names and values. Each number has become a text.
    pub values: Vec<(&'a [u8], Datum<'a>)>,
    /// With `LOAD *`: the key whose other fields follow.
    pub whole_key: Option<&'a [u8]>,
}

impl<'a> Aggregation<'a> {
    /// Reads the arguments after the name of the index. `seed` must be unknown to clients, and changes no
    /// result.
    ///
    /// # Errors
    /// If the arguments are wrong, exceed a limit, or ask for something that Quorate lacks.
    pub fn parse(
        definition: &'a Definition,
        words: &'a [&'a [u8]],
        seed: u64,
        meter: Meter,
    ) -> Result<Self, SearchError> {
        allocate(meter, words.len() * ARGUMENT_BYTES)?;
        let mut words = Words(words);
        let text = words.value("FT.AGGREGATE")?;
        let arguments = Arguments::parse(words)?;
        let query = Query::parse(text, definition, &arguments.query, meter)?;
        let mut plan = Plan::of(definition, &query, &arguments, meter)?;
        let needs = query
            .nearest
            .is_none()
            .then(|| plan.use_tallies())
            .flatten()
            .map(|of_fields| Needs { of_fields, seed });
        Ok(Self {
            search: Search { needs, ..Search::for_all_hits(definition, query) },
            has_cursor: arguments.has_cursor,
            plan,
        })
    }

    /// The number of rows before the last `LIMIT` or `MAX`, and the rows after it.
    ///
    /// # Errors
    /// If an expression fails in any row, or the budget is exhausted.
    pub fn run<'b>(
        &'b self,
        hits: &'b [Hit<'_>],
        keys: Keys<'_>,
        meter: Meter,
    ) -> Result<(usize, Vec<Row<'b>>), SearchError> {
        Table::new(&self.plan, hits, meter).run(keys)
    }
}
