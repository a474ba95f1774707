//! The properties of a reply that a relay inspects, and raw replies that are passed on without decoding.

use bytes::{Bytes, BytesMut};
use memchr::{memchr, memmem};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits};

/// The properties of a reply that a relay inspects.
pub trait Reply {
    /// The text of the error, if the reply is an error.
    fn error(&self) -> Option<&[u8]>;
    /// Whether this is a push message, which answers no command.
    fn is_push(&self) -> bool;
    /// Whether the reply is nil.
    fn is_nil(&self) -> bool;
    /// The string, if the reply is a string.
    fn text(&self) -> Option<Bytes>;
    /// The second string in the reply, at any depth.
    fn second_text(&self) -> Option<Bytes>;
    /// Whether the reply confirms that the client has no subscriptions of one kind left.
    fn ends_listening(&self) -> bool;
    /// For a confirmation that a subscription begins or ends: whether the channel is sharded, and how many
    /// subscriptions the client has. Sharded channels are counted separately from other channels.
    fn subscriptions(&self) -> Option<(bool, i64)> {
        None
    }
    /// The number of items, if the reply is an array.
    fn length(&self) -> Option<usize> {
        None
    }
    /// About how many bytes the reply has.
    fn size(&self) -> usize {
        0
    }
}

/// The fewest bytes around a value: its type, and the end of its line.
const FRAMING_BYTES: usize = 3;

impl Reply for Frame {
    fn error(&self) -> Option<&[u8]> {
        if let Self::Error(text) = self { Some(text) } else { None }
    }

    fn is_push(&self) -> bool {
        matches!(self, Self::Push(_))
    }

    fn is_nil(&self) -> bool {
        *self == Self::Null
    }

    fn text(&self) -> Option<Bytes> {
        self.as_text().cloned()
    }

    fn second_text(&self) -> Option<Bytes> {
        texts(self).nth(1).cloned()
    }

    fn ends_listening(&self) -> bool {
        self.subscriptions().is_some_and(|(_, count)| count == 0)
    }

    fn subscriptions(&self) -> Option<(bool, i64)> {
        let (Self::Array(items) | Self::Push(items)) = self else { return None };
        let [kind, _, Self::Integer(count)] = &items[..] else { return None };
        match &**kind.as_text()? {
            b"ssubscribe" | b"sunsubscribe" => Some((true, *count)),
            b"subscribe" | b"unsubscribe" | b"psubscribe" | b"punsubscribe" => Some((false, *count)),
            _ => None,
        }
    }

    fn length(&self) -> Option<usize> {
        if let Self::Array(items) = self { Some(items.len()) } else { None }
    }

    fn size(&self) -> usize {
        let content = match self {
            Self::Array(items) | Self::Set(items) | Self::Push(items) => items.iter().map(Self::size).sum(),
            Self::Map(pairs) => pairs.iter().map(|(key, value)| key.size() + value.size()).sum(),
            Self::Simple(text) | Self::Error(text) | Self::Bulk(text) | Self::Verbatim { text, .. } => {
                text.len()
            }
            Self::Integer(_) | Self::Null | Self::Double(_) | Self::Boolean(_) | Self::BigNumber(_) => 0,
        };
        FRAMING_BYTES + content
    }
}

/// All strings in the frame, in order.
fn texts(frame: &Frame) -> Box<dyn Iterator<Item = &Bytes> + '_> {
    match frame {
        Frame::Array(items) | Frame::Set(items) | Frame::Push(items) => {
            Box::new(items.iter().flat_map(texts))
        }
        Frame::Map(pairs) => Box::new(pairs.iter().flat_map(|(key, value)| texts(key).chain(texts(value)))),
        Frame::Simple(_)
        | Frame::Error(_)
        | Frame::Integer(_)
        | Frame::Bulk(_)
        | Frame::Null
        | Frame::Double(_)
        | Frame::Boolean(_)
        | Frame::Verbatim { .. }
        | Frame::BigNumber(_) => Box::new(frame.as_text().into_iter()),
    }
}

/// The reply that confirms the start or end of a subscription begins with the command's name. This is the
/// size of the longest such name, with its length prefix.
const CONFIRMATION_START_BYTES: usize = "12\r\npunsubscribe\r\n".len();

/// A reply as the server has sent it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawReply(pub Bytes);

impl RawReply {
    fn decoded(&self) -> Frame {
        let mut bytes = BytesMut::from(&*self.0);
        ReplyDecoder::new(ReplyLimits::default()).decode(&mut bytes).ok().flatten().unwrap_or(Frame::Null)
    }
}

impl Reply for RawReply {
    fn error(&self) -> Option<&[u8]> {
        match self.0.first() {
            Some(b'-') => self.0[1..].strip_suffix(b"\r\n"),
            // A blob error: the length, a line end, and the text.
            Some(b'!') => {
                let start = memchr(b'\n', &self.0)? + 1;
                self.0[start..].strip_suffix(b"\r\n")
            }
            _ => None,
        }
    }

    fn is_push(&self) -> bool {
        self.0.first() == Some(&b'>')
    }

    fn is_nil(&self) -> bool {
        [&b"$-1\r\n"[..], b"*-1\r\n", b"_\r\n"].contains(&&*self.0)
    }

    fn text(&self) -> Option<Bytes> {
        self.decoded().text()
    }

    fn second_text(&self) -> Option<Bytes> {
        self.decoded().second_text()
    }

    fn ends_listening(&self) -> bool {
        self.subscriptions().is_some_and(|(_, count)| count == 0)
    }

    fn subscriptions(&self) -> Option<(bool, i64)> {
        // This runs for every message to a subscriber. To save time, decode only what looks like a
        // confirmation.
        let rest = self.0.strip_prefix(b"*3\r\n$").or_else(|| self.0.strip_prefix(b">3\r\n$"))?;
        memmem::find(&rest[..rest.len().min(CONFIRMATION_START_BYTES)], b"subscribe\r\n")?;
        self.decoded().subscriptions()
    }

    fn length(&self) -> Option<usize> {
        let line = self.0.strip_prefix(b"*")?;
        length(&line[..memchr(b'\r', line)?]).ok()?
    }

    fn size(&self) -> usize {
        self.0.len()
    }
}

/// Splits what a server sends into replies.
#[derive(Debug)]
pub struct RawReplies {
    /// How many bytes of the current reply are already scanned.
    at: usize,
    /// How many values the current reply still lacks.
    missing: usize,
}

impl Default for RawReplies {
    fn default() -> Self {
        Self { at: 0, missing: 1 }
    }
}

impl RawReplies {
    /// The next reply in `buffer`; `None` if the reply is incomplete.
    ///
    /// # Errors
    /// If the bytes are not in the Redis protocol.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<RawReply>, NotRedis> {
        while self.missing > 0 {
            let rest = buffer.get(self.at..).unwrap_or_default();
            let Some(end) = memchr(b'\n', &rest[..rest.len().min(LINE_BYTES_MAX)]) else {
                return if rest.len() < LINE_BYTES_MAX { Ok(None) } else { Err(NotRedis) };
            };
            let line = rest[..end].strip_suffix(b"\r").ok_or(NotRedis)?;
            let (kind, number) = line.split_first().ok_or(NotRedis)?;
            let (mut bytes, mut values) = (end + 1, 0);
            match kind {
                b'$' | b'=' | b'!' => {
                    if let Some(length) = length(number)? {
                        bytes += length + 2;
                        if rest.len() < bytes {
                            buffer.reserve(bytes - rest.len());
                            return Ok(None);
                        }
                    }
                }
                b'*' | b'~' | b'>' => values = length(number)?.unwrap_or(0),
                b'%' => values = 2 * length(number)?.unwrap_or(0),
                // An attribute belongs to the value that follows it.
                b'|' => values = 2 * length(number)?.unwrap_or(0) + 1,
                b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => {}
                _ => return Err(NotRedis),
            }
            self.at += bytes;
            self.missing = self.missing - 1 + values;
        }
        let reply = buffer.split_to(std::mem::take(&mut self.at)).freeze();
        self.missing = 1;
        Ok(Some(RawReply(reply)))
    }
}

/// The longest line of a reply. Errors are short, and bulk strings are read by their length.
const LINE_BYTES_MAX: usize = 1 << 20;
/// The largest length of a string or an array in a reply. A string has at most 512 MiB.
const LENGTH_MAX: usize = 1 << 29;

/// The server has sent bytes that are not in the Redis protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not the protocol of Redis")]
pub struct NotRedis;

/// The length of a string or an array; `None` for nil.
fn length(text: &[u8]) -> Result<Option<usize>, NotRedis> {
    if text == b"-1" {
        return Ok(None);
    }
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.filter(|length| *length <= LENGTH_MAX).map(Some).ok_or(NotRedis)
}
