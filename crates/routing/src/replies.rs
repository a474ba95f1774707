//! Commands and replies as bytes. Most replies are passed on without being decoded.

use bytes::{Bytes, BytesMut};
use quorate_resp::{Encoder, Frame, Protocol, ReplyDecoder, ReplyLimits, encode_command};

use crate::Words;

pub(crate) const OK: Bytes = Bytes::from_static(b"+OK\r\n");
pub(crate) const QUEUED: Bytes = Bytes::from_static(b"+QUEUED\r\n");

pub(crate) fn command(words: &[impl AsRef<[u8]>]) -> Bytes {
    let mut bytes = BytesMut::new();
    encode_command(&mut bytes, words);
    bytes.freeze()
}

/// The reverse of [`command`]. The words share the memory of `command`.
pub(crate) fn words_of(command: &Bytes) -> Words {
    let mut rest = head(command, b'*').map_or(&[][..], |(_, words)| words);
    std::iter::from_fn(|| {
        let (length, after) = head(rest, b'$')?;
        rest = after.get(length + 2..)?;
        Some(command.slice_ref(&after[..length]))
    })
    .collect()
}

/// Encodes a reply that is identical in RESP2 and RESP3.
pub(crate) fn encoded(put: impl FnOnce(&mut Encoder<'_>)) -> Bytes {
    let mut bytes = BytesMut::new();
    put(&mut Encoder::new(&mut bytes, Protocol::Resp2));
    bytes.freeze()
}

pub(crate) fn error(text: &str) -> Bytes {
    encoded(|encoder| encoder.error(text))
}

pub(crate) fn is_error(reply: &[u8]) -> bool {
    matches!(reply.first(), Some(b'-' | b'!'))
}

/// The text of an error.
pub(crate) fn text_of(error: &[u8]) -> String {
    String::from_utf8_lossy(error.get(1..).unwrap_or_default()).trim_end().to_owned()
}

/// Decodes a reply. Only for small replies.
pub(crate) fn decoded(reply: &[u8]) -> Frame {
    ReplyDecoder::new(ReplyLimits::default()).decode(&mut reply.into()).ok().flatten().unwrap_or(Frame::Null)
}

/// The number in the first line of a reply of this type, and what follows that line.
pub(crate) fn head(reply: &[u8], kind: u8) -> Option<(usize, &[u8])> {
    let line = reply.strip_prefix(&[kind])?;
    let end = line.iter().position(|byte| *byte == b'\r')?;
    Some((std::str::from_utf8(&line[..end]).ok()?.parse().ok()?, line.get(end + 2..)?))
}

/// The first item of a list or a push if it is a text, and the items after it.
pub(crate) fn first_text(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    let (_, items) = head(reply, b'*').or_else(|| head(reply, b'>'))?;
    let (length, rest) = head(items, b'$')?;
    Some((rest.get(..length)?, rest.get(length + 2..)?))
}

/// Adds the group to an error about a lack of memory or disk space. The client cannot know which group has
/// its key, and the other groups may have room.
pub(crate) fn name_full_group(reply: Bytes, group: u8) -> Bytes {
    match reply.strip_suffix(b"\r\n").filter(|line| line.starts_with(b"-OOM ")) {
        Some(line) => [line, format!(" (in group {group})\r\n").as_bytes()].concat().into(),
        None => reply,
    }
}
