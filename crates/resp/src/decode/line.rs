//! Finds the end of a line that arrives in pieces.

/// The bytes at the start of a line that are searched one by one.
const SHORT_BYTES: usize = 6;

/// Remembers how much of an incomplete line was searched, so that no byte is searched twice.
///
/// Invariant: the first `scanned` bytes of the buffer contain no terminator.
#[derive(Debug, Default)]
pub(crate) struct LineScan {
    scanned: usize,
}

/// The state of the line at the start of the buffer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// The line is complete. Its terminator starts at this offset.
    Ends(usize),
    /// The line is incomplete.
    Partial,
    /// The line is too long.
    TooLong,
    /// `\r` without `\n`.
    Malformed,
}

impl LineScan {
    /// Finds a line that ends with `\r\n` and has at most `bytes_max` other bytes.
    #[inline]
    pub(crate) fn crlf(&mut self, buffer: &[u8], bytes_max: usize) -> Line {
        // Most lines, such as `$100`, are so short that a search with vector instructions would take longer.
        let short =
            buffer.first_chunk::<SHORT_BYTES>().filter(|_| self.scanned == 0 && bytes_max >= SHORT_BYTES);
        let found = match short.and_then(|short| short.iter().position(|byte| *byte == b'\r')) {
            Some(at) => Line::Ends(at),
            None => self.terminator(buffer, b'\r', bytes_max),
        };
        let Line::Ends(at) = found else { return found };
        match buffer.get(at + 1) {
            Some(b'\n') => Line::Ends(at),
            Some(_) => Line::Malformed,
            None => {
                self.scanned = at;
                Line::Partial
            }
        }
    }

    /// Finds a line that ends with `\n` and has at most `bytes_max` other bytes.
    pub(crate) fn newline(&mut self, buffer: &[u8], bytes_max: usize) -> Line {
        self.terminator(buffer, b'\n', bytes_max)
    }

    fn terminator(&mut self, buffer: &[u8], terminator: u8, bytes_max: usize) -> Line {
        // Search only up to the allowed length, so that the result does not depend on how much has arrived.
        let window = buffer.get(..=bytes_max).unwrap_or(buffer);
        let fresh = window.get(self.scanned..).unwrap_or_default();
        if let Some(at) = memchr::memchr(terminator, fresh) {
            let end = self.scanned + at;
            self.scanned = 0;
            return Line::Ends(end);
        }
        self.scanned = window.len();
        if window.len() > bytes_max { Line::TooLong } else { Line::Partial }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_the_limit_passes_and_one_more_byte_does_not() {
        assert_eq!(LineScan::default().newline(b"abc\n", 3), Line::Ends(3));
        assert_eq!(LineScan::default().newline(b"abc", 3), Line::Partial);
        assert_eq!(LineScan::default().newline(b"abcd", 3), Line::TooLong);
        assert_eq!(LineScan::default().newline(b"abcd\n", 3), Line::TooLong);
    }

    #[test]
    fn the_verdict_on_a_carriage_return_waits_for_its_newline() {
        let mut scan = LineScan::default();
        assert_eq!(scan.crlf(b"ab\r", 3), Line::Partial);
        assert_eq!(scan.crlf(b"ab\r\n", 3), Line::Ends(2));
        assert_eq!(LineScan::default().crlf(b"ab\rx", 3), Line::Malformed);
    }
}
