//! The errors of definitions and searches.

use std::borrow::Cow;
use std::fmt::Display;

use quorate_json::{JsonError, Meter};

/// The most bytes of an argument that an error quotes.
const SHOWN_BYTES_MAX: usize = 128;

/// Why a definition or a search has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchError {
    /// The budget of the [`Meter`] is exhausted.
    OverBudget,
    /// The arguments are wrong, or ask for something that Quorate does not have. The text is for the client.
    Refused(String),
}

impl From<JsonError> for SearchError {
    fn from(error: JsonError) -> Self {
        if error == JsonError::OverBudget { Self::OverBudget } else { Self::Refused(error.to_string()) }
    }
}

pub(crate) fn refuse<T>(text: impl Display) -> Result<T, SearchError> {
    Err(SearchError::Refused(text.to_string()))
}

/// Refuses a feature of Redis by its name.
pub(crate) fn lack<T>(feature: impl Display) -> Result<T, SearchError> {
    refuse(format_args!(
        "Quorate's search does not have {feature}; the manual's page on search lists what it has"
    ))
}

pub(crate) fn shown(argument: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&argument[..argument.len().min(SHOWN_BYTES_MAX)])
}

#[inline]
pub(crate) fn charge(meter: Meter, work_ns: usize) -> Result<(), SearchError> {
    if (meter.work)(work_ns as u64) { Ok(()) } else { Err(SearchError::OverBudget) }
}

/// Charges for new memory, and for filling it.
pub(crate) fn allocate(meter: Meter, bytes: usize) -> Result<(), SearchError> {
    if (meter.memory)(bytes) { charge(meter, bytes / 2) } else { Err(SearchError::OverBudget) }
}
