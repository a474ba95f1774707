//! The `struct` library, which packs values into binary strings and unpacks them.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::Row;
use crate::machine::{Arguments, Host, Machine, Result};
use crate::nan;
use crate::value::{Text, Value, to_integer};

pub(super) const FUNCTIONS: &[Row] =
    &[("struct", "pack", pack), ("struct", "size", size), ("struct", "unpack", unpack)];

const INTEGER_BYTES_MAX: usize = 32;

/// One field of a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Integer {
        bytes: usize,
        is_signed: bool,
    },
    Float,
    Double,
    /// A byte without meaning.
    Padding,
    /// A fixed number of characters. 0 means all characters when packing, and as many as the previous number
    /// says when unpacking.
    Characters(usize),
    /// A string that ends with a zero byte.
    Text,
}

/// Reads the fields of a format one after the other.
struct Format {
    format: Vec<u8>,
    at: usize,
    is_big: bool,
    alignment: usize,
}

impl Format {
    fn of(machine: &mut Machine, arguments: Arguments) -> Result<Self> {
        let format = machine.text_argument(arguments, 1)?;
        let format = machine.strings.get(format)?.to_vec();
        machine.charge(format.len() as u64, format.len() as u64)?;
        Ok(Self { format, at: 0, is_big: false, alignment: 1 })
    }

    fn number(&mut self, machine: &mut Machine, default: usize) -> Result<usize> {
        let digits = self.format[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return Ok(default);
        }
        let text = String::from_utf8_lossy(&self.format[self.at..self.at + digits]).into_owned();
        self.at += digits;
        match text.parse::<i32>() {
            Ok(number) => Ok(number as usize),
            Err(_) => machine.raise("integral size overflow"),
        }
    }

    /// The next field, and the number of padding bytes that align it after `length` bytes of data.
    fn next(&mut self, machine: &mut Machine, length: usize) -> Result<Option<(Field, usize)>> {
        loop {
            let Some(kind) = self.format.get(self.at).copied() else { return Ok(None) };
            self.at += 1;
            let integer = |bytes, is_signed| Field::Integer { bytes, is_signed };
            let (field, bytes) = match kind {
                b' ' => continue,
                b'>' | b'<' => {
                    self.is_big = kind == b'>';
                    continue;
                }
                b'!' => {
                    let alignment = self.number(machine, 8)?;
                    if !alignment.is_power_of_two() {
                        return machine.raise("alignment is not a power of 2");
                    }
                    self.alignment = alignment;
                    continue;
                }
                b'b' | b'B' => (integer(1, kind == b'b'), 1),
                b'h' | b'H' => (integer(2, kind == b'h'), 2),
                b'l' | b'L' => (integer(8, kind == b'l'), 8),
                b'T' => (integer(8, false), 8),
                b'f' => (Field::Float, 4),
                b'd' => (Field::Double, 8),
                b'x' => (Field::Padding, 1),
                b'c' => (Field::Characters(self.number(machine, 1)?), 0),
                b's' => (Field::Text, 0),
                b'i' | b'I' => {
                    let bytes = self.number(machine, 4)?;
                    if !(1..=INTEGER_BYTES_MAX).contains(&bytes) {
                        return machine.raise(&format!(
                            "integral size {bytes} is larger than limit of {INTEGER_BYTES_MAX}"
                        ));
                    }
                    (integer(bytes, kind == b'i'), bytes)
                }
                other => {
                    let option = char::from(other);
                    return machine.wrong_argument(1, &format!("invalid format option '{option}'"));
                }
            };
            let alignment = self.alignment.min(bytes);
            let skipped = if alignment > 1 { length.wrapping_neg() & (alignment - 1) } else { 0 };
            return Ok(Some((field, skipped)));
        }
    }

    /// Reverses little-endian bytes if the format is big-endian.
    fn order(&self, bytes: &mut [u8]) {
        if self.is_big {
            bytes.reverse();
        }
    }
}

fn pack(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let mut format = Format::of(machine, arguments)?;
    let (mut out, mut argument) = (Vec::new(), 1);
    while let Some((field, skipped)) = format.next(machine, out.len())? {
        machine.charge(4, 48)?;
        out.resize(out.len() + skipped, 0);
        if field == Field::Padding {
            out.push(0);
            continue;
        }
        argument += 1;
        let from = out.len();
        match field {
            Field::Integer { bytes, .. } => {
                let number = machine.number_argument(arguments, argument)?;
                let number = if number < 0.0 { to_integer(number).cast_unsigned() } else { number as u64 };
                let fill = if number.cast_signed() < 0 { 0xFF } else { 0 };
                out.extend(number.to_le_bytes().into_iter().chain([fill; INTEGER_BYTES_MAX]).take(bytes));
            }
            Field::Float => {
                out.extend(nan::narrowed(machine.number_argument(arguments, argument)?).to_le_bytes());
            }
            Field::Double => out.extend(machine.number_argument(arguments, argument)?.to_le_bytes()),
            Field::Characters(_) | Field::Text => {
                let text = machine.text_argument(arguments, argument)?;
                let length = machine.strings.length(text);
                machine.charge(length as u64 / 64, length as u64)?;
                let wanted = if let Field::Characters(1..) = field { field.length() } else { length };
                if wanted > length {
                    return machine.wrong_argument(argument, "string too short");
                }
                out.extend_from_slice(machine.strings.copied_part(text, 0..wanted)?);
                if field == Field::Text {
                    out.push(0);
                }
                continue;
            }
            Field::Padding => unreachable!("it has no argument"),
        }
        format.order(&mut out[from..]);
    }
    let text = machine.text(&out)?;
    machine.give(arguments, &[text])
}

impl Field {
    fn length(self) -> usize {
        match self {
            Self::Integer { bytes, .. } => bytes,
            Self::Float => 4,
            Self::Double => 8,
            Self::Padding => 1,
            Self::Characters(count) => count,
            Self::Text => 0,
        }
    }
}

fn size(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let mut format = Format::of(machine, arguments)?;
    let mut length = 0_usize;
    while let Some((field, skipped)) = format.next(machine, length)? {
        if matches!(field, Field::Text | Field::Characters(0)) {
            return machine.wrong_argument(1, "variable-length format");
        }
        length = length.saturating_add(skipped).saturating_add(field.length());
    }
    machine.give(arguments, &[Value::Number(length as f64)])
}

fn unpack(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let mut format = Format::of(machine, arguments)?;
    let data = machine.text_argument(arguments, 2)?;
    let length = machine.strings.length(data);
    let from = machine.integer_or(arguments, 3, 1)?;
    if from < 1 {
        return machine.wrong_argument(3, "offset must be 1 or greater");
    }
    let mut at = from as usize - 1;
    let mut values: Vec<Value> = Vec::new();
    while let Some((field, skipped)) = format.next(machine, at)? {
        machine.charge(4, 32)?;
        at = at.saturating_add(skipped);
        let mut wanted = field.length();
        if field == Field::Characters(0) {
            match values.pop() {
                Some(Value::Number(number)) if number >= 0.0 => wanted = number as usize,
                _ => return machine.raise("format 'c0' needs a previous size"),
            }
        }
        if at > length || wanted > length - at {
            return machine.wrong_argument(2, "data string too short");
        }
        let value = match field {
            Field::Padding => {
                at += 1;
                continue;
            }
            Field::Characters(_) => Value::Text(machine.strings.part(data, at, at + wanted)),
            Field::Text => {
                let Some(end) = end_of_text(machine, data, at)? else {
                    return machine.raise("unfinished string in data");
                };
                machine.charge(end as u64 / 16, 0)?;
                wanted = end + 1;
                Value::Text(machine.strings.part(data, at, at + end))
            }
            Field::Integer { .. } | Field::Float | Field::Double => {
                let mut bytes = machine.strings.copied_part(data, at..at + wanted)?.to_vec();
                format.order(&mut bytes);
                Value::Number(number_of(field, &bytes))
            }
        };
        at += wanted;
        values.push(value);
    }
    values.push(Value::Number((at + 1) as f64));
    machine.give(arguments, &values)
}

/// The distance from `from` to the next zero byte.
fn end_of_text(machine: &Machine, data: Text, from: usize) -> Result<Option<usize>> {
    const PART: usize = 1 << 10;
    let length = machine.strings.length(data);
    for at in (from..length).step_by(PART) {
        let part = machine.strings.get_part(data, at..length.min(at + PART))?;
        if let Some(place) = part.iter().position(|byte| *byte == 0) {
            return Ok(Some(at - from + place));
        }
    }
    Ok(None)
}

/// The number in these little-endian bytes.
fn number_of(field: Field, bytes: &[u8]) -> f64 {
    let mut whole = [0; 8];
    let count = bytes.len().min(8);
    whole[..count].copy_from_slice(&bytes[..count]);
    let number = u64::from_le_bytes(whole);
    match field {
        Field::Float => nan::widened(f32::from_bits(number as u32)),
        Field::Double => f64::from_bits(number),
        Field::Integer { is_signed: true, .. } => {
            let unused = 64 - 8 * count as u32;
            ((number << unused).cast_signed() >> unused) as f64
        }
        Field::Integer { .. } | Field::Padding | Field::Characters(_) | Field::Text => number as f64,
    }
}
