//! The values of a script. A value is small, and is copied freely. The data to which it refers is in the
//! vectors of the machine.

/// The memory that a script is charged for a value. This number is part of the log format.
pub(crate) const VALUE_BYTES: usize = 16;

/// A value. Strings, tables, functions and coroutines are indexes into the machine's vectors.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Value {
    #[default]
    Nil,
    /// `cjson.null`.
    Null,
    Bool(bool),
    Number(f64),
    Text(Text),
    Table(u32),
    /// A function of the script.
    Function(u32),
    /// A built-in library function, such as `string.format`.
    Native(u16),
    /// A library function with bound values, for example the iterator of `gmatch`.
    Bound(u32),
    Thread(u32),
    /// A variable that an inner function has captured. Scripts never see this value itself.
    Cell(u32),
}

/// A string: its index in [`Strings`](crate::strings::Strings).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Text(pub(crate) u32);

impl Value {
    /// Everything except `nil` and `false` is true.
    pub(crate) fn is_true(self) -> bool {
        !matches!(self, Self::Nil | Self::Bool(false))
    }

    pub(crate) fn is_nil(self) -> bool {
        matches!(self, Self::Nil)
    }

    /// The result of `type`.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Null => "userdata",
            Self::Bool(_) => "boolean",
            Self::Number(_) => "number",
            Self::Text(_) => "string",
            Self::Table(_) => "table",
            Self::Function(_) | Self::Native(_) | Self::Bound(_) => "function",
            Self::Thread(_) => "thread",
            Self::Cell(_) => unreachable!("scripts see only what is in a cell"),
        }
    }
}

/// 2^63
const LIMIT: f64 = 9_223_372_036_854_775_808.0;

/// Converts a number to an unsigned integer as C does.
pub(crate) fn to_unsigned(number: f64) -> u64 {
    match number >= LIMIT {
        true if number < 2.0 * LIMIT => number as u64,
        true => 0,
        false => to_integer(number).cast_unsigned(),
    }
}

/// Converts a number to an integer as C does: to the smallest integer if the number does not fit.
pub(crate) fn to_integer(number: f64) -> i64 {
    if (-LIMIT..LIMIT).contains(&number) { number as i64 } else { i64::MIN }
}
