//! The `string` library.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::Row;
use super::pattern::Match;
use crate::edition::Edition;
use crate::machine::{Arguments, Host, Machine, Result};
use crate::value::{Text, Value};

pub(super) const FUNCTIONS: &[Row] = &[
    ("string", "byte", byte),
    ("string", "char", char),
    ("string", "dump", |machine, _, _| machine.raise("unable to dump given function")),
    ("string", "find", |machine, _, arguments| find(machine, arguments, true)),
    ("string", "format", super::format::format),
    ("string", "gfind", gmatch),
    ("string", "gmatch", gmatch),
    ("string", "gsub", gsub),
    ("string", "len", len),
    ("string", "lower", |machine, _, arguments| changed(machine, arguments, <[u8]>::make_ascii_lowercase)),
    ("string", "match", |machine, _, arguments| find(machine, arguments, false)),
    ("string", "rep", repeat),
    ("string", "reverse", |machine, _, arguments| changed(machine, arguments, <[u8]>::reverse)),
    ("string", "sub", part),
    ("string", "upper", |machine, _, arguments| changed(machine, arguments, <[u8]>::make_ascii_uppercase)),
];

/// Resolves a position in a string. A negative position counts from the end.
fn place(place: i64, length: usize) -> i64 {
    if place < 0 { (length as i64 + place + 1).max(0) } else { place }
}

/// The positions in arguments 2 and 3 as a range of bytes.
fn range(
    machine: &mut Machine,
    arguments: Arguments,
    defaults: (i64, i64),
    length: usize,
) -> Result<(usize, usize)> {
    let from = machine.integer_or(arguments, 2, defaults.0)?;
    let to = machine.integer_or(arguments, 3, defaults.1)?;
    let from = place(from, length).max(1) as usize;
    let to = place(to, length).min(length as i64) as usize;
    Ok((from - 1, to.max(from - 1)))
}

fn len(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let text = machine.text_argument(arguments, 1)?;
    let length = machine.strings.length(text);
    machine.give(arguments, &[Value::Number(length as f64)])
}

fn part(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let text = machine.text_argument(arguments, 1)?;
    let length = machine.strings.length(text);
    machine.integer_argument(arguments, 2)?;
    let (from, to) = range(machine, arguments, (1, -1), length)?;
    machine.charge(1, 16)?;
    let part =
        if from >= to { machine.strings.part(text, 0, 0) } else { machine.strings.part(text, from, to) };
    machine.give(arguments, &[Value::Text(part)])
}

fn byte(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let text = machine.text_argument(arguments, 1)?;
    let length = machine.strings.length(text);
    let from = machine.integer_or(arguments, 2, 1)?;
    let (from, to) = range(machine, arguments, (1, place(from, length)), length)?;
    if to - from.min(to) > machine.edition.results_max(arguments.count) {
        let is_old = machine.edition < Edition::Exact;
        return machine.raise(if is_old {
            "string slice too long"
        } else {
            "stack overflow (string slice too long)"
        });
    }
    machine.charge((to - from.min(to)) as u64, 0)?;
    let bytes = if from < to { machine.strings.get_part(text, from..to)? } else { &[] };
    let values: Vec<Value> = bytes.iter().map(|byte| Value::Number(f64::from(*byte))).collect();
    machine.give(arguments, &values)
}

fn char(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let mut text = Vec::with_capacity(arguments.count);
    for number in 1..=arguments.count {
        match u8::try_from(machine.integer_argument(arguments, number)?) {
            Ok(byte) => text.push(byte),
            Err(_) => return machine.wrong_argument(number, "invalid value"),
        }
    }
    let text = machine.text(&text)?;
    machine.give(arguments, &[text])
}

/// Returns a copy of a string to which `change` was applied.
fn changed(machine: &mut Machine, arguments: Arguments, change: fn(&mut [u8])) -> Result<usize> {
    let text = machine.text_argument(arguments, 1)?;
    let length = machine.strings.length(text) as u64;
    machine.charge(length / 16, length)?;
    let mut text = machine.strings.copied(text)?.to_vec();
    change(&mut text);
    let text = machine.text(&text)?;
    machine.give(arguments, &[text])
}

fn repeat(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let text = machine.text_argument(arguments, 1)?;
    let count = machine.integer_argument(arguments, 2)?.max(0) as u64;
    let length = (machine.strings.length(text) as u64).saturating_mul(count);
    // The bytes are charged twice, because the string is built before it is stored.
    machine.charge(length / 32, length.saturating_mul(2))?;
    machine.burn(length / 64 + if length > 0 { count / 16 } else { 0 })?;
    let text = if length == 0 { Vec::new() } else { machine.strings.copied(text)?.repeat(count as usize) };
    let text = machine.text(&text)?;
    machine.give(arguments, &[text])
}

fn find(machine: &mut Machine, arguments: Arguments, gives_places: bool) -> Result<usize> {
    let (text, pattern) = (machine.text_argument(arguments, 1)?, machine.text_argument(arguments, 2)?);
    let length = machine.strings.length(text);
    let from = machine.integer_or(arguments, 3, 1)?;
    let from = (place(from, length) - 1).clamp(0, length as i64) as usize;
    let is_plain =
        |byte: &u8| !matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-');
    if gives_places
        && (machine.argument(arguments, 4).is_true() || machine.strings.get(pattern)?.iter().all(is_plain))
    {
        return find_plain(machine, arguments, (text, pattern), from);
    }
    let Some(found) = machine.search((text, pattern), from, true)? else {
        return machine.give(arguments, &[Value::Nil]);
    };
    let mut values = Vec::new();
    if gives_places {
        values = vec![Value::Number((found.from + 1) as f64), Value::Number(found.to as f64)];
    }
    let captures = match Machine::capture_count(&found) {
        _ if gives_places && machine.edition.is_exact() => found.captures.len(),
        1 if gives_places && !machine.strings.get(pattern)?.contains(&b'(') => 0,
        count => count,
    };
    for number in 0..captures {
        values.push(machine.capture(text, &found, number)?);
    }
    machine.give(arguments, &values)
}

fn find_plain(
    machine: &mut Machine,
    arguments: Arguments,
    (text, pattern): (Text, Text),
    from: usize,
) -> Result<usize> {
    let (length, wanted) = (machine.strings.length(text), machine.strings.length(pattern));
    // In the worst case, nearly the whole pattern matches at each position.
    let steps = (length - from) as u64 / 8 * (1 + wanted.min(64) as u64 / 8);
    machine.charge(steps, 0)?;
    let found = match wanted {
        0 => Some(0),
        // The pattern cannot fit, so reading it would be wasted work.
        _ if wanted > length - from => None,
        _ => {
            machine.lend(size_of::<u32>() * wanted)?;
            let text = machine.strings.get_part(text, from..length)?;
            search(text, machine.strings.get(pattern)?)
        }
    };
    match found.map(|found| found + from) {
        Some(found) => {
            let (first, last) = (found + 1, found + wanted);
            machine.give(arguments, &[Value::Number(first as f64), Value::Number(last as f64)])
        }
        None => machine.give(arguments, &[Value::Nil]),
    }
}

/// The first occurrence of a plain pattern (Knuth-Morris-Pratt). The time is linear in the sum of both
/// lengths.
fn search(text: &[u8], pattern: &[u8]) -> Option<usize> {
    let mut borders = vec![0_u32; pattern.len()];
    let mut length = 0;
    for at in 1..pattern.len() {
        while length > 0 && pattern[at] != pattern[length] {
            length = borders[length - 1] as usize;
        }
        length += usize::from(pattern[at] == pattern[length]);
        borders[at] = length as u32;
    }
    let mut length = 0;
    for (at, byte) in text.iter().enumerate() {
        while length > 0 && *byte != pattern[length] {
            length = borders[length - 1] as usize;
        }
        length += usize::from(*byte == pattern[length]);
        if length == pattern.len() {
            return Some(at + 1 - length);
        }
    }
    None
}

fn gmatch(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let (text, pattern) = (machine.text_argument(arguments, 1)?, machine.text_argument(arguments, 2)?);
    let iterator = machine.bind(next_match, [Value::Text(text), Value::Text(pattern), Value::Number(0.0)])?;
    machine.give(arguments, &[iterator])
}

fn next_match(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let [Value::Text(text), Value::Text(pattern), Value::Number(from)] = *machine.own_values(arguments)
    else {
        unreachable!("it was bound")
    };
    let found = match from as usize {
        from if from > machine.strings.length(text) => None,
        from => machine.search((text, pattern), from, false)?,
    };
    let Some(found) = found else { return machine.give(arguments, &[Value::Nil]) };
    let next = if found.to == found.from { found.to + 1 } else { found.to };
    machine.own_values(arguments)[2] = Value::Number(next as f64);
    let mut values = Vec::new();
    for number in 0..Machine::capture_count(&found) {
        values.push(machine.capture(text, &found, number)?);
    }
    machine.give(arguments, &values)
}

fn gsub(machine: &mut Machine, host: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let (text, pattern) = (machine.text_argument(arguments, 1)?, machine.text_argument(arguments, 2)?);
    let length = machine.strings.length(text);
    let replacement = match machine.argument(arguments, 3) {
        value @ (Value::Table(_) | Value::Text(_)) => value,
        value @ Value::Number(_) => Value::Text(machine.text_of(value)?.expect("a number")),
        value if value.type_name() == "function" => value,
        _ => return machine.wrong_argument(3, "string/function/table expected"),
    };
    let most = machine.integer_or(arguments, 4, length as i64 + 1)?.max(0) as usize;
    let is_anchored = machine.strings.byte(pattern, 0) == Some(b'^');
    let (mut result, mut at, mut count) = (Vec::new(), 0, 0);
    while count < most {
        let Some(found) = machine.search((text, pattern), at, true)? else { break };
        count += 1;
        machine.charge(2, (found.from - at) as u64)?;
        result.extend_from_slice(machine.strings.copied_part(text, at..found.from)?);
        replace(machine, host, (text, replacement), &found, &mut result)?;
        at = found.to;
        if found.to == found.from {
            // After an empty match, the next character is copied unchanged, so that the search advances.
            if at >= length {
                at = length + 1;
                break;
            }
            result.extend(machine.strings.byte(text, at));
            at += 1;
        }
        if is_anchored || at > length {
            break;
        }
    }
    if at < length {
        result.extend_from_slice(machine.strings.copied_part(text, at..length)?);
    }
    let result = machine.text(&result)?;
    machine.give(arguments, &[result, Value::Number(count as f64)])
}

fn replace(
    machine: &mut Machine,
    host: &mut dyn Host,
    (text, replacement): (Text, Value),
    found: &Match,
    result: &mut Vec<u8>,
) -> Result<()> {
    if let Value::Text(template) = replacement {
        return expand(machine, (text, template), found, result);
    }
    let value = if let Value::Table(_) = replacement {
        let key = machine.capture(text, found, 0)?;
        machine.index(host, replacement, key, None)?
    } else {
        let mut captures = Vec::new();
        for number in 0..Machine::capture_count(found) {
            captures.push(machine.capture(text, found, number)?);
        }
        machine.call_with(host, replacement, &captures)?
    };
    let value = if value.is_true() {
        match machine.text_of(value)? {
            Some(value) => value,
            None => {
                return machine.raise(&format!("invalid replacement value (a {})", value.type_name()));
            }
        }
    } else {
        machine.strings.part(text, found.from, found.to)
    };
    machine.charge(1, machine.strings.length(value) as u64)?;
    result.extend_from_slice(machine.strings.copied(value)?);
    Ok(())
}

/// Appends a replacement string to `result`, with references such as `%1` replaced by their captures.
fn expand(
    machine: &mut Machine,
    (text, template): (Text, Text),
    found: &Match,
    result: &mut Vec<u8>,
) -> Result<()> {
    let length = machine.strings.length(template);
    machine.charge(length as u64, length as u64)?;
    let mut at = 0;
    while at < length {
        let byte = machine.strings.byte(template, at).unwrap_or(0);
        at += 1;
        if byte != b'%' {
            result.push(byte);
            continue;
        }
        let byte = machine.strings.byte(template, at).unwrap_or(0);
        at += 1;
        if !byte.is_ascii_digit() {
            result.push(byte);
            continue;
        }
        let value = if byte == b'0' {
            Value::Text(machine.strings.part(text, found.from, found.to))
        } else {
            machine.capture(text, found, usize::from(byte - b'1'))?
        };
        let value = machine.text_of(value)?.expect("captures are strings or places");
        machine.charge(1, machine.strings.length(value) as u64)?;
        result.extend_from_slice(machine.strings.copied(value)?);
    }
    Ok(())
}
