//! The compact encodings of Redis (listpack, ziplist, zipmap and intset), which store several short texts or
//! numbers in one piece of memory. All decoders return `None` for malformed input.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::load::{Reader, charge_for_text};

/// The elements of a listpack. Numbers become texts.
pub(super) fn listpack(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut reader = Reader::new(bytes);
    let (length, _count) = (reader.u32()?, reader.array::<2>()?);
    if length as usize != bytes.len() {
        return None;
    }
    let mut elements = Vec::new();
    loop {
        charge_for_text(0)?;
        let before = reader.left();
        let first = reader.byte()?;
        let element = match first {
            0xff => return (reader.left() == 0).then_some(elements),
            0..0x80 => text(i64::from(first)),
            0x80..0xc0 => reader.take(usize::from(first & 0x3f))?.to_vec(),
            0xc0..0xe0 => {
                // A signed 13-bit number.
                let bits = i64::from(first & 0x1f) << 8 | i64::from(reader.byte()?);
                text(bits << 51 >> 51)
            }
            0xe0..0xf0 => {
                let length = usize::from(first & 0x0f) << 8 | usize::from(reader.byte()?);
                reader.take(length)?.to_vec()
            }
            0xf0 => {
                let length = reader.u32()?;
                reader.take(length as usize)?.to_vec()
            }
            0xf1 => text(reader.signed(2)?),
            0xf2 => text(reader.signed(3)?),
            0xf3 => text(reader.signed(4)?),
            0xf4 => text(reader.signed(8)?),
            0xf5.. => return None,
        };
        let bytes = before - reader.left();
        reader.take(length_bytes(bytes))?;
        elements.push(element);
    }
}

fn text(number: i64) -> Vec<u8> {
    itoa::Buffer::new().format(number).as_bytes().to_vec()
}

/// How many bytes the trailing length of a listpack element takes. That length lets Redis read backwards.
fn length_bytes(length: usize) -> usize {
    match length {
        0..128 => 1,
        128..16_384 => 2,
        16_384..2_097_152 => 3,
        2_097_152..268_435_456 => 4,
        _ => 5,
    }
}

/// Writes a listpack.
#[derive(Default)]
pub(super) struct Listpack {
    elements: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub(super) fn bytes(&self) -> usize {
        self.elements.len()
    }

    pub(super) fn number(&mut self, number: i64) {
        let start = self.elements.len();
        match u8::try_from(number) {
            Ok(small @ 0..0x80) => self.elements.push(small),
            _ => {
                self.elements.push(0xf4);
                self.elements.extend_from_slice(&number.to_le_bytes());
            }
        }
        self.end(start);
    }

    pub(super) fn text(&mut self, text: &[u8]) {
        let start = self.elements.len();
        let length = text.len();
        match length {
            0..64 => self.elements.push(0x80 | length as u8),
            64..4_096 => self.elements.extend_from_slice(&(0xe000 | length as u16).to_be_bytes()),
            _ => {
                self.elements.push(0xf0);
                self.elements.extend_from_slice(&(length as u32).to_le_bytes());
            }
        }
        self.elements.extend_from_slice(text);
        self.end(start);
    }

    pub(super) fn append(&mut self, mut other: Self) {
        self.elements.append(&mut other.elements);
        self.count += other.count;
    }

    fn end(&mut self, start: usize) {
        let length = self.elements.len() - start;
        let digits = length_bytes(length);
        for digit in (0..digits).rev() {
            let more = if digit + 1 == digits { 0 } else { 0x80 };
            self.elements.push((length >> (7 * digit)) as u8 & 0x7f | more);
        }
        self.count += 1;
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let length = 4 + 2 + self.elements.len() + 1;
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&(length as u32).to_le_bytes()[..], &count.to_le_bytes(), &self.elements, &[0xff]].concat()
    }
}

/// The elements of a ziplist, the predecessor of the listpack.
pub(super) fn ziplist(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut reader = Reader::new(bytes);
    reader.take(4 + 4 + 2)?;
    let mut elements = Vec::new();
    loop {
        charge_for_text(0)?;
        match reader.byte()? {
            0xff => return (reader.left() == 0).then_some(elements),
            // Skips the length of the previous element.
            0xfe => drop(reader.take(4)?),
            _ => {}
        }
        let first = reader.byte()?;
        elements.push(match first {
            0..0x40 => reader.take(first.into())?.to_vec(),
            0x40..0x80 => {
                let length = usize::from(first & 0x3f) << 8 | usize::from(reader.byte()?);
                reader.take(length)?.to_vec()
            }
            0x80 => {
                let length = u32::from_be_bytes(reader.array()?);
                reader.take(length as usize)?.to_vec()
            }
            0xc0 => text(reader.signed(2)?),
            0xd0 => text(reader.signed(4)?),
            0xe0 => text(reader.signed(8)?),
            0xf0 => text(reader.signed(3)?),
            0xfe => text(reader.signed(1)?),
            0xf1..=0xfd => text(i64::from(first & 0x0f) - 1),
            _ => return None,
        });
    }
}

/// The fields and values of a hash, as Redis stored them before version 2.6.
pub(super) fn zipmap(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut reader = Reader::new(bytes);
    let _count = reader.byte()?;
    let mut elements = Vec::new();
    loop {
        charge_for_text(0)?;
        let length = match reader.byte()? {
            0xff => return (reader.left() == 0).then_some(elements),
            0xfe => reader.u32()?,
            length => length.into(),
        };
        // Unused bytes can follow a value. This byte gives their number.
        let free = if elements.len() % 2 == 1 { reader.byte()? } else { 0 };
        elements.push(reader.take(length as usize)?.to_vec());
        reader.take(free.into())?;
    }
}

/// The members of a set of numbers.
pub(super) fn intset(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut reader = Reader::new(bytes);
    let (width, count) = (reader.u32()? as usize, reader.u32()? as usize);
    let is_valid = matches!(width, 2 | 4 | 8) && reader.left() == width.checked_mul(count)?;
    is_valid.then_some(())?;
    (0..count).map(|_| charge_for_text(0).and_then(|()| reader.signed(width)).map(text)).collect()
}

/// Decompresses LZF. `length` is the length of the result.
pub(super) fn decompress(mut bytes: &[u8], length: usize) -> Option<Vec<u8>> {
    // Three compressed bytes expand to at most 264 bytes.
    if length > bytes.len().saturating_mul(88) {
        return None;
    }
    let mut out = Vec::with_capacity(length);
    while let [control, rest @ ..] = bytes {
        let control = usize::from(*control);
        if control < 32 {
            let (literal, rest) = rest.split_at_checked(control + 1)?;
            out.extend_from_slice(literal);
            bytes = rest;
        } else {
            let (mut copied, mut rest) = (control >> 5, rest);
            if copied == 7 {
                let (more, after) = rest.split_first()?;
                (copied, rest) = (copied + usize::from(*more), after);
            }
            let (low, rest) = rest.split_first()?;
            let back = (control & 0x1f) << 8 | usize::from(*low);
            let from = out.len().checked_sub(back + 1)?;
            // The copy can overlap with its source, which then repeats itself.
            let end = out.len() + copied + 2;
            while out.len() < end {
                let part = (end - out.len()).min(out.len() - from);
                out.extend_from_within(from..from + part);
            }
            bytes = rest;
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listpack_contains_texts_and_numbers() {
        let texts = [0, 1, 63, 64, 127, 128, 4_095, 4_096, 20_000].map(|length| vec![b'x'; length]);
        let numbers = [0, 1, 127, 128, -1, 4_095, -4_096, 1 << 40, i64::MIN, i64::MAX];
        let mut pack = Listpack::default();
        texts.iter().for_each(|text| pack.text(text));
        numbers.iter().for_each(|number| pack.number(*number));
        let expected: Vec<Vec<u8>> = texts.into_iter().chain(numbers.map(text)).collect();
        assert_eq!(listpack(&pack.finish()).unwrap(), expected);
    }

    #[test]
    fn a_zipmap_has_free_bytes_behind_its_values() {
        let long = vec![b'x'; 300];
        let bytes = [&b"\x02\x01a\x02\x01vw?\xfe\x2c\x01\0\0"[..], &long, b"\0\0\xff"].concat();
        assert_eq!(zipmap(&bytes).unwrap(), [b"a".to_vec(), b"vw".to_vec(), long, Vec::new()]);
        assert_eq!(zipmap(&bytes[..bytes.len() - 1]), None);
    }

    #[test]
    fn compressed_text_repeats_itself() {
        assert_eq!(decompress(&[1, b'a', b'b', 0xe0, 3, 1], 14).unwrap(), b"ababababababab");
        assert_eq!(decompress(&[1, b'a', b'b', 0xe0, 3, 2], 14), None);
        assert_eq!(decompress(&[0, b'a'], 2), None);
    }
}
