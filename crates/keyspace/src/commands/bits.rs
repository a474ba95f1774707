//! Strings as sequences of bits. Bit 0 is the highest bit of the first byte.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::ops::Range;

use super::{clamped_range, integer, is_word, range, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_CHEAPER_WORK;
use crate::execution::edit::{Deadline, Edit};
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec};
use crate::execution::view::{Context, View};
use crate::values::record::Record;
use crate::values::reply::Reply;
use crate::values::value::large::CHUNK_BYTES;

pub(super) static COMMANDS: &[Spec] = &[
    Spec::write(80, "setbit", 4, Keys::FIRST, setbit)
        .grows()
        .group("bitmap")
        .since("2.2.0")
        .about("key offset value", "Sets a bit and returns the old one."),
    Spec::read(81, "getbit", 3, Keys::FIRST, getbit)
        .fast()
        .group("bitmap")
        .since("2.2.0")
        .about("key offset", "Returns a bit."),
    Spec::read(82, "bitcount", -2, Keys::FIRST, bitcount)
        .group("bitmap")
        .since("2.6.0")
        .about("key [start [end [BYTE | BIT]]]", "Counts the bits that are 1."),
    Spec::read(83, "bitpos", -3, Keys::FIRST, bitpos)
        .group("bitmap")
        .since("2.8.7")
        .about("key bit [start [end [BYTE | BIT]]]", "Finds the first bit that is 0 or 1."),
    Spec::write(84, "bitop", -4, Keys::range(2, -1, 1), bitop)
        .grows()
        .group("bitmap")
        .since("2.6.0")
        .access(|_| [Access::WRITE, Access::READ])
        .event("set")
        .about(
            "<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...]",
            "Combines values bit by bit and stores the result.",
        ),
];

/// Parses the offset of a bit. Fails if the bit lies beyond the largest allowed value.
pub(super) fn offset(argument: &[u8], value_bytes_max: u64) -> Result<usize, CommandError> {
    let offset = integer(argument).ok().and_then(|offset| u64::try_from(offset).ok());
    let offset = offset.filter(|offset| offset / 8 < value_bytes_max).ok_or(ErrorText::BitOffset)?;
    Ok(usize::try_from(offset).map_err(|_| ErrorText::BitOffset)?)
}

/// The size of the largest value in Redis. Reads may use offsets up to this size, because the bits after the
/// end of a value are 0.
pub(super) const READ_BYTES_MAX: u64 = 512 << 20;

fn byte_at(value: Option<Record<'_>>, place: usize) -> u8 {
    value.and_then(|value| value.piece_at(place).first()).copied().unwrap_or(0)
}

fn setbit(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let offset = offset(args[1], edit.context.string_bytes_max())?;
    let bit = match args[2] {
        b"0" => 0,
        b"1" => 1,
        _ => return Err(ErrorText::BitValue.into()),
    };
    let (place, shift) = (offset / 8, 7 - offset % 8);
    let old = byte_at(edit.string(args[0])?, place);
    let new = old & !(1 << shift) | bit << shift;
    if new == old && edit.string(args[0])?.is_some_and(|value| place < value.len()) {
        if edit.context.is_corrected() {
            return Ok(Reply::Integer(bit.into()));
        }
        edit.event = "";
    }
    edit.write_at(args[0], place, &[new])?;
    Ok(Reply::Integer((old >> shift & 1).into()))
}

fn getbit(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let offset = offset(args[1], READ_BYTES_MAX)?;
    let byte = byte_at(view.string(args[0])?, offset / 8);
    Ok(Reply::Integer((byte >> (7 - offset % 8) & 1).into()))
}

/// Whether a range counts bits. The default is bytes.
fn counts_bits(unit: &Args<'_>) -> Result<bool, CommandError> {
    match unit {
        [] => Ok(false),
        [unit] if is_word(unit, "byte") => Ok(false),
        [unit] if is_word(unit, "bit") => Ok(true),
        _ => syntax(),
    }
}

/// Converts a range that is given in bits (`in_bits`) or in bytes to a range of bits.
fn bits(length: usize, in_bits: bool, range: impl Fn(usize) -> Range<usize>) -> Range<usize> {
    if in_bits {
        return range(length * 8);
    }
    let bytes = range(length);
    bytes.start * 8..bytes.end * 8
}

/// The bytes that contain a range of bits, each with its offset. In the first and the last byte, the bits
/// outside the range are set to `fill`.
fn masked(value: Record<'_>, bits: Range<usize>, fill: bool) -> impl Iterator<Item = (usize, u8)> {
    let bytes = value.pieces(bits.start / 8, bits.end.div_ceil(8)).flatten().copied();
    (bits.start / 8..).zip(bytes).map(move |(place, byte)| {
        let first = bits.start.saturating_sub(place * 8).min(8);
        let last = (bits.end - place * 8).min(8);
        let mask = (0xff_u16 >> first & !(0xff >> last)) as u8;
        (place, if fill { byte | !mask } else { byte & mask })
    })
}

fn bitcount(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    // As in Redis, wrong arguments matter only if the key exists.
    let Some(value) = view.string(args[0])? else { return Ok(Reply::Integer(0)) };
    let (start, last, unit) = match args {
        [_] => (0, -1, &[][..]),
        [_, start] if view.context.has_extensions() => (integer(start)?, -1, &[][..]),
        [_, start, last, unit @ ..] if unit.len() < 2 => (integer(start)?, integer(last)?, unit),
        _ => return syntax(),
    };
    if start < 0 && last < 0 && start > last {
        return Ok(Reply::Integer(0));
    }
    let in_bits = counts_bits(unit)?;
    let bits = bits(value.len(), in_bits, |length| range(start, last, length));
    view.context.charge_scan(bits.len() / 8)?;
    let whole = bits.start.div_ceil(8)..bits.end / 8;
    if whole.start >= whole.end {
        return Ok(Reply::Integer(
            masked(value, bits, false).map(|(_, byte)| i64::from(byte.count_ones())).sum(),
        ));
    }
    // Counts eight bytes at once where all bits belong to the range.
    let edges = [bits.start..whole.start * 8, whole.end * 8..bits.end];
    let edges = edges.into_iter().filter(|edge| !edge.is_empty()).flat_map(|edge| masked(value, edge, false));
    let mut count: u64 = edges.map(|(_, byte)| u64::from(byte.count_ones())).sum();
    for piece in value.pieces(whole.start, whole.end) {
        let (words, rest) = piece.as_chunks::<8>();
        count += words.iter().map(|word| u64::from(u64::from_le_bytes(*word).count_ones())).sum::<u64>();
        count += rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>();
    }
    Ok(Reply::Integer(count as i64))
}

/// How many bytes at the start of a range are equal to `byte`.
fn equal_bytes(value: Record<'_>, places: Range<usize>, byte: u8) -> usize {
    let mut count = 0;
    for piece in value.pieces(places.start, places.end) {
        let (blocks, _) = piece.as_chunks::<64>();
        let equal = 64 * blocks.iter().take_while(|block| **block == [byte; 64]).count();
        let equal = equal + piece[equal..].iter().take_while(|other| **other == byte).count();
        count += equal;
        if equal < piece.len() {
            break;
        }
    }
    count
}

fn bitpos(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let wanted = match integer(args[1])? {
        0 => false,
        1 => true,
        _ => return Err(ErrorText::BitArgument.into()),
    };
    let Some(value) = view.string(args[0])? else { return Ok(Reply::Integer(if wanted { -1 } else { 0 })) };
    let (start, last, unit) = match args {
        [_, _] => (0, None, &[][..]),
        [_, _, start] => (integer(start)?, None, &[][..]),
        [_, _, start, last, unit @ ..] if unit.len() < 2 => (integer(start)?, Some(last), unit),
        _ => return syntax(),
    };
    let in_bits = counts_bits(unit)?;
    let last = last.map(|last| integer(last)).transpose()?;
    let bits = bits(value.len(), in_bits, |length| clamped_range(start, last.unwrap_or(-1), length));
    view.context.charge_scan(bits.len() / 8)?;
    if bits.is_empty() {
        return Ok(Reply::Integer(-1));
    }
    let search = |bits: Range<usize>| {
        let bytes = masked(value, bits, !wanted);
        bytes.map(|(place, byte)| (place, if wanted { byte } else { !byte })).find(|(_, byte)| *byte != 0)
    };
    let whole = bits.start.div_ceil(8)..bits.end / 8;
    let found = search(bits.start..bits.end.min(whole.start * 8)).or_else(|| {
        let skipped = equal_bytes(value, whole.clone(), if wanted { 0 } else { 0xff });
        search((whole.start + skipped) * 8..bits.end)
    });
    Ok(match found {
        Some((place, byte)) => Reply::count(place * 8 + byte.leading_zeros() as usize),
        // If the command gives no end, the value counts as followed by zeros.
        None if !wanted && last.is_none() => Reply::count(value.len() * 8),
        None => Reply::Integer(-1),
    })
}

type Combine = fn(&mut [u8], &[u8]);

/// Combines `new` into `old`, byte by byte. If `new` is shorter, it counts as padded with zeros.
fn combine(old: &mut [u8], new: &[u8], operation: impl Fn(u8, u8) -> u8) {
    let (both, rest) = old.split_at_mut(new.len());
    both.iter_mut().zip(new).for_each(|(old, new)| *old = operation(*old, *new));
    rest.iter_mut().for_each(|old| *old = operation(*old, 0));
}

/// An operation of `BITOP`.
#[derive(Clone, Copy)]
enum Operation {
    And,
    /// Combines all sources, one after the other, in a way in which zeros change nothing.
    All(Combine),
    Not,
    /// Combines the union of the other sources with the first source. The text is the name of the operation.
    WithFirst(&'static str, Combine),
    /// Keeps the bits that exactly one source has.
    One,
}

// Each operation has its own function over whole chunks, so that the compiler can combine many bytes at once.
const AND: Combine = |old, new| combine(old, new, |a, b| a & b);
const OR: Combine = |old, new| combine(old, new, |a, b| a | b);
const AND_NOT: Combine = |old, new| combine(old, new, |a, b| a & !b);

impl Operation {
    fn parse(context: &Context, name: &[u8]) -> Option<Self> {
        Some(match name {
            _ if is_word(name, "and") => Self::And,
            _ if is_word(name, "or") => Self::All(OR),
            _ if is_word(name, "xor") => Self::All(|old, new| combine(old, new, |a, b| a ^ b)),
            _ if is_word(name, "not") => Self::Not,
            _ if context.is_extension(name, "diff") => {
                Self::WithFirst("DIFF", |others, first| combine(others, first, |a, b| !a & b))
            }
            _ if context.is_extension(name, "diff1") => Self::WithFirst("DIFF1", AND_NOT),
            _ if context.is_extension(name, "andor") => Self::WithFirst("ANDOR", AND),
            _ if context.is_extension(name, "one") => Self::One,
            _ => return None,
        })
    }

    /// Combines a piece of each source into `result`, which consists of zeros. A short piece takes only the
    /// time for its own bytes.
    fn apply<'a>(self, result: &mut [u8], first: &[u8], others: impl Iterator<Item = &'a [u8]>) {
        let add =
            |combine: Combine, result: &mut [u8], piece: &[u8]| combine(&mut result[..piece.len()], piece);
        match self {
            Self::And => {
                add(OR, result, first);
                // The bytes from `end` on are zeros.
                let mut end = first.len();
                for piece in others {
                    AND(&mut result[..end], &piece[..end.min(piece.len())]);
                    end = end.min(piece.len());
                }
            }
            Self::All(combine) => {
                add(OR, result, first);
                others.for_each(|piece| add(combine, result, piece));
            }
            Self::Not => combine(result, first, |_, byte| !byte),
            Self::WithFirst(_, combine) => {
                others.for_each(|piece| add(OR, result, piece));
                combine(result, first);
            }
            Self::One => {
                let mut several = vec![0; result.len()];
                add(OR, result, first);
                for piece in others {
                    for ((any, several), byte) in result.iter_mut().zip(&mut several).zip(piece) {
                        *several |= *any & byte;
                        *any |= byte;
                    }
                }
                AND_NOT(result, &several);
            }
        }
    }
}

/// Charges for a source as the format levels below [`LEVEL_OF_CHEAPER_WORK`] do: for a copy, and for
/// combining it with the `length` bytes of the sources before it.
fn charge_as_copy(
    context: &Context,
    operation: Operation,
    source: Option<Record<'_>>,
    length: usize,
) -> Result<(), CommandError> {
    let (own, is_one) = (source.map_or(0, Record::len), matches!(operation, Operation::One));
    context.charge_bytes(if is_one { own } else { own.max(length) })?;
    drop(source.map(Record::to_bytes));
    if is_one { context.charge_bytes(own) } else { Ok(()) }
}

/// Finds the sources, and charges for combining them. Also returns the length of the result.
fn sources<'a>(
    view: &View<'a>,
    operation: Operation,
    keys: &Args<'_>,
) -> Result<(Vec<Option<Record<'a>>>, usize), CommandError> {
    let is_copied = !view.context.has_level(LEVEL_OF_CHEAPER_WORK);
    // The order matters for the charges of a copy.
    let postponed = usize::from(matches!(operation, Operation::WithFirst(..)));
    let (mut sources, mut length, mut sum) = (Vec::new(), 0, 0);
    for key in keys[postponed..].iter().chain(&keys[..postponed]) {
        let source = view.string(key)?;
        if is_copied {
            charge_as_copy(view.context, operation, source, length)?;
        }
        length = length.max(source.map_or(0, Record::len));
        sum += source.map_or(0, Record::len);
        sources.push(source);
    }
    sources.rotate_right(postponed);
    if !is_copied {
        view.context.charge_bytes(length)?;
        view.context.charge_scan(sum)?;
    }
    Ok((sources, length))
}

fn bitop(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let [operation, destination, keys @ ..] = args else { return syntax() };
    let operation = Operation::parse(edit.context, operation).ok_or(ErrorText::Syntax)?;
    match (operation, keys) {
        (Operation::Not, [_, _, ..]) => return Err(ErrorText::BitOpNot.into()),
        (Operation::WithFirst(name, _), [_]) => {
            let text = format!("ERR BITOP {name} must be called with at least two source keys.");
            return Ok(Reply::other_error(text));
        }
        _ => {}
    }
    let (mut others, length) = sources(&edit.view(), operation, keys)?;
    let first = others.remove(0);
    let mut result = vec![0; length];
    // One chunk of the result stays in the processor's cache while all sources pass.
    for (at, chunk) in (0..).step_by(CHUNK_BYTES).zip(result.chunks_mut(CHUNK_BYTES)) {
        // One empty piece stands for all sources that have ended.
        others.retain(|source| source.is_some_and(|source| source.len() > at));
        let ended = (others.len() + 1 < keys.len()).then_some(&[][..]);
        let pieces = others.iter().flatten().map(|source| source.piece_at(at)).chain(ended);
        operation.apply(chunk, first.map_or(&[], |first| first.piece_at(at)), pieces);
    }
    if result.is_empty() {
        edit.remove(destination)?;
    } else {
        edit.set_computed(destination, &result, Deadline::Never)?;
    }
    Ok(Reply::count(result.len()))
}
