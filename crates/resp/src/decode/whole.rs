//! A shortcut for the usual command: one with few arguments, which has arrived completely. It is cut out of
//! the buffer in one piece. The shortcut reports no errors, and leaves everything unusual to the incremental
//! decoder.

use bytes::{Bytes, BytesMut};

use super::command::CommandLimits;

/// The most arguments for the shortcut.
const ARGUMENTS_MAX: usize = 12;
/// The most digits of a length for the shortcut.
const DIGITS_MAX: usize = 6;

/// Removes the first command from the buffer. If the shortcut does not apply, the buffer is unchanged.
#[inline]
pub(super) fn take(buffer: &mut BytesMut, limits: &CommandLimits) -> Option<Vec<Bytes>> {
    let mut ranges = [(0, 0); ARGUMENTS_MAX];
    let (count, mut at) = number(buffer, 0, b'*')?;
    let ranges = ranges.get_mut(..count)?;
    for range in &mut *ranges {
        let (bytes, start) = number(buffer, at, b'$')?;
        (*range, at) = ((start, start + bytes), start + bytes + 2);
        if buffer.get(at - 2..at)? != b"\r\n" {
            return None;
        }
    }
    let bytes_max = limits.command_bytes_max.min(limits.protocol_bulk_bytes_max);
    let arguments_max = limits.arguments_max.min(limits.protocol_arguments_max);
    if at as u64 > bytes_max || count as u64 > arguments_max || limits.inline_bytes_max <= DIGITS_MAX {
        return None;
    }
    let command = buffer.split_to(at).freeze();
    Some(ranges.iter().map(|(start, end)| command.slice(*start..*end)).collect())
}

/// Reads a line such as `$100` that begins at `at`, if its number is positive. Returns the number, and the
/// offset of the next line.
#[inline]
fn number(buffer: &[u8], at: usize, marker: u8) -> Option<(usize, usize)> {
    let [first, digit @ b'1'..=b'9', rest @ ..] = buffer.get(at..)? else { return None };
    let mut number = usize::from(digit - b'0');
    for (offset, byte) in rest.iter().take(DIGITS_MAX).enumerate() {
        if !byte.is_ascii_digit() {
            let is_line = *first == marker && *byte == b'\r' && rest.get(offset + 1) == Some(&b'\n');
            return is_line.then_some((number, at + offset + 4));
        }
        number = number * 10 + usize::from(byte - b'0');
    }
    None
}
