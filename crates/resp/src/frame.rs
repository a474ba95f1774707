//! Replies as values, and the two versions of the protocol.

use bytes::Bytes;

/// The protocol version of a connection. `HELLO` changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// The initial version.
    #[default]
    Resp2,
    /// After `HELLO 3`: adds maps, sets, doubles, booleans and push messages.
    Resp3,
}

impl Protocol {
    /// The version with this number, if it exists.
    #[must_use]
    pub fn from_number(number: i64) -> Option<Self> {
        match number {
            2 => Some(Self::Resp2),
            3 => Some(Self::Resp3),
            _ => None,
        }
    }

    /// The number of this version in `HELLO`.
    #[must_use]
    pub fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// A reply. RESP2 has no [`Frame::Map`], [`Frame::Double`] and others; in RESP2, such replies are encoded in
/// the way of Redis, for example a map as a list.
#[derive(Debug, Clone, PartialEq)]
pub enum Frame {
    /// A status such as `OK`.
    Simple(Bytes),
    /// An error; its first word is the class.
    Error(Bytes),
    /// An integer.
    Integer(i64),
    /// A byte string.
    Bulk(Bytes),
    /// Null: the null bulk string and null array of RESP2, and the null of RESP3.
    Null,
    /// A list.
    Array(Vec<Frame>),
    /// Pairs of keys and values, in the order of the reply.
    Map(Vec<(Frame, Frame)>),
    /// A list without a defined order.
    Set(Vec<Frame>),
    /// A floating point number.
    Double(f64),
    /// A boolean.
    Boolean(bool),
    /// Text with a format of three letters, such as `txt` or `mkd`.
    Verbatim {
        /// The format.
        format: [u8; 3],
        /// The text.
        text: Bytes,
    },
    /// A message that answers no command.
    Push(Vec<Frame>),
    /// The digits of an integer of any size.
    BigNumber(Bytes),
}

impl Frame {
    /// A status.
    #[must_use]
    pub fn simple(text: &'static str) -> Self {
        Self::Simple(Bytes::from_static(text.as_bytes()))
    }

    /// A byte string.
    #[must_use]
    pub fn bulk(text: impl Into<Bytes>) -> Self {
        Self::Bulk(text.into())
    }

    /// The content of a simple, bulk or verbatim string.
    #[must_use]
    pub fn as_text(&self) -> Option<&Bytes> {
        match self {
            Self::Simple(text) | Self::Bulk(text) | Self::Verbatim { text, .. } => Some(text),
            Self::Error(_)
            | Self::Integer(_)
            | Self::Null
            | Self::Array(_)
            | Self::Map(_)
            | Self::Set(_)
            | Self::Double(_)
            | Self::Boolean(_)
            | Self::Push(_)
            | Self::BigNumber(_) => None,
        }
    }
}
