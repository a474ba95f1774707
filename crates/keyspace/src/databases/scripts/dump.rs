//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`. The format is that of Redis, so libraries can be
//! copied in both directions.
//!
//! Each library is the byte 245, the length of its text and the text. The version of the format (2 bytes) and
//! a checksum (8) follow the last library.

const LIBRARY: u8 = 245;
/// The version that Redis 7.0 writes.
const VERSION: u16 = 10;
/// The version that Redis 7.4 writes. Later versions may contain something else.
const VERSION_MAX: u16 = 12;
/// The most bytes of all texts after decompression.
const BYTES_MAX: usize = 16 << 20;

/// Builds the payload from the texts of libraries.
pub(crate) fn pack<'a>(texts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for text in texts {
        out.extend([LIBRARY, 0x80]);
        out.extend((text.len() as u32).to_be_bytes());
        out.extend(text);
    }
    out.extend(VERSION.to_le_bytes());
    out.extend(checksum(&out).to_le_bytes());
    out
}

/// The inverse of [`pack`]. `None` if the bytes are damaged, or of another kind.
pub(crate) fn unpack(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (content, sum) = bytes.split_last_chunk()?;
    let (mut rest, version) = content.split_last_chunk()?;
    if u64::from_le_bytes(*sum) != checksum(content) || u16::from_le_bytes(*version) > VERSION_MAX {
        return None;
    }
    let (mut texts, mut total) = (Vec::new(), 0);
    while let Some((kind, after)) = rest.split_first() {
        rest = after;
        let text = if *kind == LIBRARY { take_text(&mut rest)? } else { return None };
        total += text.len();
        if total > BYTES_MAX {
            return None;
        }
        texts.push(text);
    }
    Some(texts)
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let (taken, after) = rest.split_at_checked(count)?;
    *rest = after;
    Some(taken)
}

/// Reads a length. `None` if the first byte announces another encoding.
fn take_length(rest: &mut &[u8]) -> Option<usize> {
    let first = usize::from(*take(rest, 1)?.first()?);
    match first >> 6 {
        0 => Some(first),
        1 => Some((first & 0x3F) << 8 | usize::from(take(rest, 1)?[0])),
        _ if first == 0x80 => Some(u32::from_be_bytes(take(rest, 4)?.try_into().ok()?) as usize),
        _ => None,
    }
}

fn take_text(rest: &mut &[u8]) -> Option<Vec<u8>> {
    const COMPRESSED: u8 = 0xC3;
    if rest.first() != Some(&COMPRESSED) {
        let length = take_length(rest)?;
        return take(rest, length).map(<[u8]>::to_vec);
    }
    take(rest, 1)?;
    let (packed, length) = (take_length(rest)?, take_length(rest)?);
    let text = expand(take(rest, packed)?, length.min(BYTES_MAX))?;
    (text.len() == length).then_some(text)
}

/// Decompresses LZF data, which consists of literal bytes and references to earlier output.
fn expand(mut packed: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some(control) = take(&mut packed, 1) {
        let control = usize::from(control[0]);
        if control < 32 {
            out.extend(take(&mut packed, control + 1)?);
        } else {
            let mut count = (control >> 5) + 2;
            if count == 9 {
                count += usize::from(take(&mut packed, 1)?[0]);
            }
            let back = (control & 0x1F) << 8 | usize::from(take(&mut packed, 1)?[0]);
            let from = out.len().checked_sub(back + 1)?;
            (from..from + count).for_each(|at| out.push(out[at]));
        }
        if out.len() > length {
            return None;
        }
    }
    Some(out)
}

/// The CRC-64 that Redis uses.
fn checksum(bytes: &[u8]) -> u64 {
    static TABLE: [u64; 256] = {
        let (mut table, mut byte) = ([0; 256], 0);
        while byte < 256 {
            let (mut sum, mut bit) = (byte as u64, 0);
            while bit < 8 {
                sum = if sum & 1 == 1 { sum >> 1 ^ 0x95AC_9329_AC4B_C9B5 } else { sum >> 1 };
                bit += 1;
            }
            table[byte] = sum;
            byte += 1;
        }
        table
    };
    bytes.iter().fold(0, |sum, byte| TABLE[usize::from(sum as u8 ^ byte)] ^ sum >> 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `FUNCTION DUMP` of redis-server 7.0.15.
    const RECORDED: &str = "f5c3408e40a41f23216c7561206e616d653d6d796c69620a6c6f63616c2074203d207b7d20666f127220693d312c343020646f20745b695d3d2761e00a001f2720656e642072656469732e72656769737465725f66756e6374696f6e28276602272c20e0000d0a6b6579732c2061726773292031037475726e200640382077056c2827676574202d4024035b315d2920570164290a002df27718d75b1385";

    fn recorded() -> Vec<u8> {
        let digits = RECORDED.as_bytes().chunks(2);
        digits.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap()).collect()
    }

    #[test]
    fn a_dump_of_redis_is_read() {
        let text = "#!lua name=mylib\nlocal t = {} for i=1,40 do t[i]='aaaaaaaaaaaaaaaaaaaa' end redis.register_function('f', \
                    function(keys, args) return redis.call('get', keys[1]) end)";
        assert_eq!(unpack(&recorded()), Some(vec![text.as_bytes().to_vec()]));
    }

    #[test]
    fn own_dumps_are_read_and_damaged_ones_refused() {
        let texts = [&b"one"[..], b"", &[7; 20_000]];
        let packed = pack(texts.into_iter());
        assert_eq!(unpack(&packed).unwrap(), texts);
        assert_eq!(unpack(&pack(std::iter::empty())), Some(Vec::new()));
        for bytes in [recorded(), packed] {
            for at in (0..bytes.len()).step_by(97) {
                let mut wrong = bytes.clone();
                wrong[at] ^= 1;
                assert_eq!(unpack(&wrong), None);
                assert_eq!(unpack(&bytes[..at]), None);
                // Damaged bytes with a correct checksum must not cause a panic either.
                let end = wrong.len() - 8;
                let sum = checksum(&wrong[..end]);
                wrong[end..].copy_from_slice(&sum.to_le_bytes());
                unpack(&wrong);
            }
        }
    }
}
