//! Why a text, a path or a change is refused.

use std::fmt;

use crate::{DEPTH_MAX, NESTING_MAX, PATH_BYTES_MAX, REGEX_INSTRUCTIONS_MAX};

/// Why an operation has failed. The texts can be part of stored replies, so they are part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonError {
    /// The text is not JSON.
    Syntax {
        /// A description of the mistake.
        problem: &'static str,
        /// The line, counted from 1.
        line: usize,
        /// The byte in that line, counted from 1.
        column: usize,
    },
    /// The document would have more than [`DEPTH_MAX`] levels.
    TooDeep,
    /// The document would exceed this limit in bytes.
    TooLarge(usize),
    /// The path is malformed at this byte, counted from 1.
    PathSyntax(usize),
    /// The path has more than [`PATH_BYTES_MAX`] bytes, or more than [`NESTING_MAX`] levels.
    PathTooLarge,
    /// A regular expression is malformed, or uses a feature that does not exist here.
    RegexSyntax,
    /// A regular expression has more than [`REGEX_INSTRUCTIONS_MAX`] instructions, or more than
    /// [`NESTING_MAX`] levels.
    RegexTooLarge,
    /// An index is outside of its array.
    OutOfBounds,
    /// The result of a computation with integers is not an integer of 64 bits.
    Overflow,
    /// The result of a computation with floats is not finite.
    NotANumber,
    /// A text that should be canonical is not.
    Damaged,
    /// The [`Meter`](crate::Meter) has refused a charge.
    OverBudget,
}

impl fmt::Display for JsonError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax { problem, line, column } => write!(f, "{problem} at line {line} column {column}"),
            Self::TooDeep => write!(
                f,
                "recursion limit exceeded: a document can have at most {DEPTH_MAX} levels of arrays and objects"
            ),
            Self::TooLarge(limit) => write!(f, "the document would be too large, the limit is {limit} bytes"),
            Self::PathSyntax(at) => write!(f, "Error occurred on position {at} of the path: invalid syntax"),
            Self::PathTooLarge => write!(
                f,
                "a path can have at most {PATH_BYTES_MAX} bytes, and {NESTING_MAX} levels of filters and parentheses"
            ),
            Self::RegexSyntax => {
                f.write_str("the regular expression in the path is invalid or not supported")
            }
            Self::RegexTooLarge => write!(
                f,
                "a regular expression can have at most {REGEX_INSTRUCTIONS_MAX} instructions, and {NESTING_MAX} levels of groups"
            ),
            Self::OutOfBounds => f.write_str("index out of bounds"),
            Self::Overflow => f.write_str("numeric overflow"),
            Self::NotANumber => f.write_str("result is not a number"),
            Self::Damaged => f.write_str("the stored document is damaged"),
            Self::OverBudget => f.write_str("the document needs too much work or memory"),
        }
    }
}

impl std::error::Error for JsonError {}
