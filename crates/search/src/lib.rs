//! The definitions of secondary indexes, and the query language of Redis's `FT.SEARCH` and `FT.AGGREGATE`.
//!
//! A [`Definition`] extracts a [`Document`] from a hash or a JSON text. A [`Search`] says which documents it
//! wants, and a [`Collector`] tests each document that it gets, and sorts the hits. The crate stores
//! nothing. Its caller chooses the candidates, and may pass documents that do not match.
//!
//! # Definitions and documents are part of the log format
//!
//! Every server parses each definition and extracts each document itself. So the results, errors and charges
//! of the modules `definition`, `field`, `words` and `document` decide the effect of a log entry, and may
//! change only with a new format level. They use no tables of Unicode. A search never runs in the log, so
//! queries, stems and scores can change in any version.
//!
//! # Modules
//!
//! | module | what it holds |
//! |---|---|
//! | `definition`, `field` | The arguments of `FT.CREATE` |
//! | `document` | The indexed values of one key, and how they are extracted |
//! | `search` | The arguments of `FT.SEARCH` |
//! | `query`, `condition` | The parser of queries, and whether a document matches |
//! | `text` | Words, stems and phrases |
//! | `pattern` | Parts of words, wildcards and fuzzy words |
//! | `geo` | Coordinates, and distances on the earth |
//! | `vector` | The types of vectors, and distances |
//! | `collector`, `hit` | Scores, sorting and paging |
//! | `tally` | One hit for all documents that an aggregation need not tell apart |
//! | `aggregation` | The steps of `FT.AGGREGATE`, which turn the hits into rows |
//! | `words`, `error` | Reading arguments, and the errors |

mod aggregation;
mod collector;
mod condition;
mod definition;
mod document;
mod error;
mod field;
mod geo;
mod hit;
mod pattern;
mod query;
mod search;
mod tally;
mod text;
mod vector;
mod words;

pub use aggregation::{Aggregation, Datum, Keys, Row, number_text};
pub use collector::Collector;
pub use condition::Condition;
pub use definition::{Definition, KeyType};
pub use document::{Document, Term, Unindexed};
pub use error::SearchError;
pub use field::{Field, FieldFlag, FieldType, Source};
pub use geo::Circle;
pub use hit::Hit;
pub use pattern::Pattern;
pub use search::{Extras, Returned, Search};
pub use vector::{Integers, VectorType, prefetch};

/// The most fields of an index. A field's number is one byte, and the higher numbers are free for the caller.
pub const FIELDS_MAX: usize = 250;
/// The most prefixes of an index.
pub const PREFIXES_MAX: usize = 64;
/// The most bytes of the arguments that define an index, with one more for each argument.
pub const DEFINITION_BYTES_MAX: usize = 64 << 10;
/// The most elements of a vector.
pub const DIMENSIONS_MAX: usize = 32_768;
/// The most bytes of a query.
pub const QUERY_BYTES_MAX: usize = 1 << 20;
/// The most levels of parentheses and operators in a query.
pub const QUERY_NESTING_MAX: usize = 128;
/// The most distances that a query can name.
pub const DISTANCES_MAX: usize = 256;
/// The highest sum of the offset and the count of `LIMIT`.
pub const RESULTS_MAX: usize = 1_000_000;
