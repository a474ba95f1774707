//! `cmsgpack`: encoding and decoding of `MessagePack`.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::Row;
use crate::machine::{Arguments, Host, Machine, Result};
use crate::nan;
use crate::value::Value;

pub(super) const FUNCTIONS: &[Row] = &[
    ("cmsgpack", "pack", pack),
    ("cmsgpack", "unpack", |machine, _, arguments| unpack(machine, arguments, None)),
    ("cmsgpack", "unpack_limit", |machine, _, arguments| {
        let limit = machine.integer_argument(arguments, 2)?;
        unpack(machine, arguments, Some((limit, 3)))
    }),
    ("cmsgpack", "unpack_one", |machine, _, arguments| unpack(machine, arguments, Some((1, 2)))),
];

/// The deepest nesting of tables that is packed. Deeper tables are packed as `nil`.
const PACKED_DEPTH_MAX: usize = 16;
const DEPTH_MAX: usize = 1_000;

fn pack(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    if arguments.count == 0 {
        return machine.wrong_argument(0, "MessagePack pack needs input.");
    }
    let mut out = Vec::new();
    for number in 1..=arguments.count {
        append(machine, machine.argument(arguments, number), 0, &mut out)?;
    }
    let text = machine.text(&out)?;
    machine.give(arguments, &[text])
}

/// Writes the type and length of a string, list or map. A length below `short` shares one byte with the type
/// `first`. `longer` has the types for lengths of 1, 2 and 4 bytes.
fn head(out: &mut Vec<u8>, length: usize, (short, first): (usize, u8), longer: [Option<u8>; 3]) {
    let (length, [one, two, four]) = (length as u64, longer);
    if length < short as u64 {
        out.push(first | length as u8);
    } else if let Some(kind) = one.filter(|_| length <= 0xFF) {
        out.extend([kind, length as u8]);
    } else if let Some(kind) = two.filter(|_| length <= 0xFFFF) {
        out.push(kind);
        out.extend((length as u16).to_be_bytes());
    } else {
        out.push(four.expect("there is a form for all lengths"));
        out.extend((length as u32).to_be_bytes());
    }
}

fn append(machine: &mut Machine, value: Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    machine.charge(2, 9)?;
    machine.burn(1)?;
    match value {
        Value::Bool(bit) => out.push(if bit { 0xC3 } else { 0xC2 }),
        Value::Number(number) => append_number(number, out),
        Value::Text(text) => {
            let length = machine.strings.length(text);
            machine.charge(length as u64 / 64, length as u64)?;
            head(out, length, (32, 0xA0), [Some(0xD9), Some(0xDA), Some(0xDB)]);
            out.extend_from_slice(machine.strings.copied(text)?);
        }
        Value::Table(table) if depth < PACKED_DEPTH_MAX => append_table(machine, table, depth, out)?,
        Value::Table(_)
        | Value::Nil
        | Value::Null
        | Value::Function(_)
        | Value::Native(_)
        | Value::Bound(_)
        | Value::Thread(_)
        | Value::Cell(_) => out.push(0xC0),
    }
    Ok(())
}

fn append_number(number: f64, out: &mut Vec<u8>) {
    if number.trunc() != number || number.abs() >= 9.2e18 {
        if f64::from(number as f32) == number {
            out.push(0xCA);
            out.extend((number as f32).to_be_bytes());
        } else {
            out.push(0xCB);
            out.extend(number.to_be_bytes());
        }
        return;
    }
    let number = number as i64;
    match number {
        -32..=0x7F => out.push(number as u8),
        0x80..=0xFF => out.extend([0xCC, number as u8]),
        0x100..=0xFFFF => {
            out.push(0xCD);
            out.extend((number as u16).to_be_bytes());
        }
        0x1_0000..=0xFFFF_FFFF => {
            out.push(0xCE);
            out.extend((number as u32).to_be_bytes());
        }
        0x1_0000_0000.. => {
            out.push(0xCF);
            out.extend((number as u64).to_be_bytes());
        }
        -128..=-33 => out.extend([0xD0, number as u8]),
        -32_768..=-129 => {
            out.push(0xD1);
            out.extend((number as i16).to_be_bytes());
        }
        -2_147_483_648..=-32_769 => {
            out.push(0xD2);
            out.extend((number as i32).to_be_bytes());
        }
        _ => {
            out.push(0xD3);
            out.extend(number.to_be_bytes());
        }
    }
}

fn append_table(machine: &mut Machine, table: u32, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let (mut length, mut elements, mut position, mut is_list) = (0, 0, 0, true);
    while let Some((key, _, after)) = machine.tables[table as usize].entry(position, &machine.strings)? {
        machine.charge((after - position) as u64 / 4 + 1, 0)?;
        position = after;
        elements += 1;
        match key {
            Value::Number(key) if key >= 1.0 && key.trunc() == key => length = (key as usize).max(length),
            _ => is_list = false,
        }
    }
    if is_list && length == elements {
        head(out, length, (16, 0x90), [None, Some(0xDC), Some(0xDD)]);
        for index in 1..=length {
            let value = machine.raw_get(table, Value::Number(index as f64))?;
            append(machine, value, depth + 1, out)?;
        }
        return Ok(());
    }
    head(out, elements, (16, 0x80), [None, Some(0xDE), Some(0xDF)]);
    let mut position = 0;
    while let Some((key, value, after)) = machine.tables[table as usize].entry(position, &machine.strings)? {
        position = after;
        append(machine, key, depth + 1, out)?;
        append(machine, value, depth + 1, out)?;
    }
    Ok(())
}

// --- unpacking ---

struct Reader {
    bytes: Vec<u8>,
    at: usize,
    depth: usize,
}

/// Unpacks values. `limit` is a pair: the most values to unpack, and which argument holds the offset to start
/// at.
fn unpack(machine: &mut Machine, arguments: Arguments, limit: Option<(i64, usize)>) -> Result<usize> {
    let text = machine.text_argument(arguments, 1)?;
    let length = machine.strings.length(text);
    machine.charge(length as u64 / 16, length as u64)?;
    let from = match limit {
        Some((_, argument)) => machine.integer_or(arguments, argument, 0)?,
        None => 0,
    };
    if from < 0 || from > length as i64 {
        return machine.raise(&format!("Start offset {from} greater than input length {length}."));
    }
    let mut reader = Reader { bytes: machine.strings.copied(text)?.to_vec(), at: from as usize, depth: 0 };
    let most = limit.map_or(i64::MAX, |(count, _)| if count == 0 { i64::MAX } else { count });
    let mut values = Vec::new();
    while reader.at < length && (values.len() as i64) < most {
        values.push(reader.value(machine)?);
    }
    if limit.is_some() {
        let next = if reader.at < length { reader.at as f64 } else { -1.0 };
        values.insert(0, Value::Number(next));
    }
    machine.give(arguments, &values)
}

impl Reader {
    fn take(&mut self, machine: &mut Machine, count: usize) -> Result<&[u8]> {
        if count > self.bytes.len() - self.at {
            return machine.raise("Missing bytes in input.");
        }
        self.at += count;
        Ok(&self.bytes[self.at - count..self.at])
    }

    /// Reads a big-endian number whose length in bytes is `bytes`.
    fn number(&mut self, machine: &mut Machine, bytes: usize) -> Result<u64> {
        let bytes = self.take(machine, bytes)?;
        Ok(bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn value(&mut self, machine: &mut Machine) -> Result<Value> {
        machine.charge(2, 0)?;
        let kind = self.take(machine, 1)?[0];
        Ok(match kind {
            0..=0x7F => Value::Number(f64::from(kind)),
            0xE0..=0xFF => Value::Number(f64::from(kind.cast_signed())),
            0x80..=0x8F => self.map(machine, usize::from(kind & 0xF))?,
            0x90..=0x9F => self.list(machine, usize::from(kind & 0xF))?,
            0xA0..=0xBF => self.text(machine, usize::from(kind & 0x1F))?,
            0xC0 => Value::Nil,
            0xC2 | 0xC3 => Value::Bool(kind == 0xC3),
            0xCA => Value::Number(nan::widened(f32::from_bits(self.number(machine, 4)? as u32))),
            0xCB => Value::Number(f64::from_bits(self.number(machine, 8)?)),
            0xCC..=0xCF => Value::Number(self.number(machine, 1 << (kind - 0xCC))? as f64),
            0xD0..=0xD3 => {
                let bytes = 1 << (kind - 0xD0);
                let unused = 64 - 8 * bytes as u32;
                let number = self.number(machine, bytes)?;
                Value::Number(((number << unused).cast_signed() >> unused) as f64)
            }
            0xD9..=0xDB => {
                let length = self.number(machine, 1 << (kind - 0xD9))?;
                self.text(machine, length as usize)?
            }
            0xDC | 0xDD => {
                let length = self.number(machine, 2 << (kind - 0xDC))?;
                self.list(machine, length as usize)?
            }
            0xDE | 0xDF => {
                let length = self.number(machine, 2 << (kind - 0xDE))?;
                self.map(machine, length as usize)?
            }
            0xC1 | 0xC4..=0xC9 | 0xD4..=0xD8 => return machine.raise("Bad data format in input."),
        })
    }

    fn text(&mut self, machine: &mut Machine, length: usize) -> Result<Value> {
        let text = self.take(machine, length)?.to_vec();
        machine.text(&text)
    }

    fn enter(&mut self, machine: &mut Machine) -> Result<u32> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return machine.raise("Bad data format in input.");
        }
        machine.new_table(0, 0)
    }

    fn list(&mut self, machine: &mut Machine, length: usize) -> Result<Value> {
        let table = self.enter(machine)?;
        for index in 1..=length {
            let value = self.value(machine)?;
            machine.raw_set(table, Value::Number(index as f64), value)?;
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    fn map(&mut self, machine: &mut Machine, length: usize) -> Result<Value> {
        let table = self.enter(machine)?;
        for _ in 0..length {
            let (key, value) = (self.value(machine)?, self.value(machine)?);
            machine.raw_set(table, key, value)?;
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }
}
