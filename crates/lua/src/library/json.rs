//! `cjson`: encoding and decoding of JSON.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use super::Row;
use crate::machine::{Arguments, Host, Machine, Result};
use crate::number;
use crate::value::Value;

pub(super) const FUNCTIONS: &[Row] = &[("cjson", "decode", decode), ("cjson", "encode", encode)];

/// The deepest nesting of tables.
const DEPTH_MAX: usize = 1_000;
/// A list is too sparse to encode if its highest index exceeds both [`SPARSE_MIN`] and `SPARSE_RATIO` times
/// the number of its elements.
const SPARSE_RATIO: u64 = 2;
const SPARSE_MIN: u64 = 10;

// --- encoding ---

fn encode(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    if arguments.count != 1 {
        return machine.wrong_argument(1, "expected 1 argument");
    }
    let mut text = Vec::new();
    append(machine, machine.argument(arguments, 1), 0, &mut text)?;
    let text = machine.text(&text)?;
    machine.give(arguments, &[text])
}

fn not_possible<T>(machine: &mut Machine, value: Value, reason: &str) -> Result<T> {
    machine.raise(&format!("Cannot serialise {}: {reason}", value.type_name()))
}

fn append(machine: &mut Machine, value: Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    machine.charge(6, 8)?;
    match value {
        Value::Nil | Value::Null => out.extend(b"null"),
        Value::Bool(bit) => out.extend(if bit { &b"true"[..] } else { b"false" }),
        Value::Number(number) if number.is_finite() => {
            machine.charge(10, 24)?;
            number::write(number, out);
        }
        Value::Number(_) => return not_possible(machine, value, "must not be NaN or Inf"),
        Value::Text(text) => {
            let length = machine.strings.length(text) as u64;
            machine.charge(length / 8, length)?;
            let before = out.len();
            append_text(machine.strings.get(text)?, out);
            machine.charge(0, ((out.len() - before) as u64).saturating_sub(length))?;
        }
        Value::Table(table) => {
            if depth >= DEPTH_MAX {
                return machine.raise(&format!("Cannot serialise, excessive depth ({})", depth + 1));
            }
            match list_length(machine, table)? {
                Some(length) => {
                    out.push(b'[');
                    for index in 1..=length {
                        if index > 1 {
                            out.push(b',');
                        }
                        let value = machine.raw_get(table, Value::Number(index as f64))?;
                        append(machine, value, depth + 1, out)?;
                    }
                    out.push(b']');
                }
                None => append_object(machine, table, depth, out)?,
            }
        }
        Value::Function(_) | Value::Native(_) | Value::Bound(_) | Value::Thread(_) | Value::Cell(_) => {
            return not_possible(machine, value, "type not supported");
        }
    }
    Ok(())
}

/// The length of a table that is encoded as a list. `None` if the table is empty, or is not a list.
fn list_length(machine: &mut Machine, table: u32) -> Result<Option<u64>> {
    let (mut length, mut elements, mut position) = (0, 0, 0);
    while let Some((key, _, after)) = machine.tables[table as usize].entry(position, &machine.strings)? {
        machine.charge((after - position) as u64 / 4 + 1, 0)?;
        position = after;
        match key {
            Value::Number(key) if key >= 1.0 && key.is_finite() && key.trunc() == key => {
                length = (key as u64).max(length);
            }
            _ => return Ok(None),
        }
        elements += 1;
    }
    if length > elements * SPARSE_RATIO && length > SPARSE_MIN {
        return not_possible(machine, Value::Table(table), "excessively sparse array");
    }
    Ok(Some(length).filter(|length| *length > 0))
}

fn append_object(machine: &mut Machine, table: u32, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    out.push(b'{');
    let mut position = 0;
    while let Some((key, value, after)) = machine.tables[table as usize].entry(position, &machine.strings)? {
        if position > 0 && out.last() != Some(&b'{') {
            out.push(b',');
        }
        position = after;
        match key {
            Value::Number(key) if !key.is_finite() => {
                return not_possible(machine, Value::Number(key), "must not be NaN or Inf");
            }
            Value::Number(key) => {
                machine.charge(10, 24)?;
                out.push(b'"');
                number::write(key, out);
                out.push(b'"');
            }
            Value::Text(_) => append(machine, key, depth, out)?,
            _ => {
                let at_fault = if machine.edition.is_exact() { key } else { Value::Table(table) };
                return not_possible(machine, at_fault, "table key must be a number or string");
            }
        }
        out.push(b':');
        append(machine, value, depth + 1, out)?;
    }
    out.push(b'}');
    Ok(())
}

fn append_text(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend([b'\\', *byte]),
            8 => out.extend(b"\\b"),
            b'\t' => out.extend(b"\\t"),
            b'\n' => out.extend(b"\\n"),
            12 => out.extend(b"\\f"),
            b'\r' => out.extend(b"\\r"),
            0..0x20 | 0x7F => {
                let digit = |bits: u8| b"0123456789abcdef"[usize::from(bits)];
                out.extend([b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 0xF)]);
            }
            other => out.push(*other),
        }
    }
    out.push(b'"');
}

// --- decoding ---

#[derive(Debug, PartialEq)]
enum Token {
    Text(Vec<u8>),
    Number(f64),
    Bool(bool),
    Null,
    Sign(u8),
    End,
    /// Invalid input, with the reason.
    Wrong(&'static str),
}

impl Token {
    fn name(&self) -> &'static str {
        match self {
            Self::Text(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Bool(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Sign(b'{') => "T_OBJ_BEGIN",
            Self::Sign(b'}') => "T_OBJ_END",
            Self::Sign(b'[') => "T_ARR_BEGIN",
            Self::Sign(b']') => "T_ARR_END",
            Self::Sign(b':') => "T_COLON",
            Self::Sign(_) => "T_COMMA",
            Self::End => "T_END",
            Self::Wrong(why) => why,
        }
    }
}

struct Reader {
    text: Vec<u8>,
    at: usize,
    /// The beginning of the latest token.
    begin: usize,
    depth: usize,
}

fn decode(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    if arguments.count != 1 {
        return machine.wrong_argument(1, "expected 1 argument");
    }
    let text = machine.text_argument(arguments, 1)?;
    let length = machine.strings.length(text) as u64;
    machine.charge(length / 4, length)?;
    let text = machine.strings.get(text)?.to_vec();
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return machine.raise("JSON parser does not support UTF-16 or UTF-32");
    }
    let mut reader = Reader { text, at: 0, begin: 0, depth: 0 };
    let token = reader.token();
    let value = reader.value(machine, token)?;
    let token = reader.token();
    if token != Token::End {
        return reader.unexpected(machine, "the end", &token);
    }
    machine.give(arguments, &[value])
}

impl Reader {
    fn unexpected<T>(&self, machine: &mut Machine, expected: &str, token: &Token) -> Result<T> {
        let place = self.begin + 1;
        machine.raise(&format!("Expected {expected} but found {} at character {place}", token.name()))
    }

    fn value(&mut self, machine: &mut Machine, token: Token) -> Result<Value> {
        machine.charge(2, 0)?;
        match token {
            Token::Text(text) => machine.text(&text),
            Token::Number(number) => Ok(Value::Number(number)),
            Token::Bool(bit) => Ok(Value::Bool(bit)),
            Token::Null => Ok(Value::Null),
            Token::Sign(sign @ (b'{' | b'[')) => {
                self.depth += 1;
                if self.depth > DEPTH_MAX {
                    let (depth, place) = (self.depth, self.at);
                    return machine.raise(&format!(
                        "Found too many nested data structures ({depth}) at character {place}"
                    ));
                }
                let table = machine.new_table(0, 0)?;
                if sign == b'{' {
                    self.object(machine, table)?;
                } else {
                    self.list(machine, table)?;
                }
                self.depth -= 1;
                Ok(Value::Table(table))
            }
            Token::Sign(_) | Token::End | Token::Wrong(_) => self.unexpected(machine, "value", &token),
        }
    }

    fn object(&mut self, machine: &mut Machine, table: u32) -> Result<()> {
        let mut token = self.token();
        if token == Token::Sign(b'}') {
            return Ok(());
        }
        loop {
            let Token::Text(name) = token else {
                return self.unexpected(machine, "object key string", &token);
            };
            let name = machine.text(&name)?;
            token = self.token();
            if token != Token::Sign(b':') {
                return self.unexpected(machine, "colon", &token);
            }
            token = self.token();
            let value = self.value(machine, token)?;
            machine.raw_set(table, name, value)?;
            token = self.token();
            match token {
                Token::Sign(b'}') => return Ok(()),
                Token::Sign(b',') => token = self.token(),
                _ => return self.unexpected(machine, "comma or object end", &token),
            }
        }
    }

    fn list(&mut self, machine: &mut Machine, table: u32) -> Result<()> {
        let mut token = self.token();
        if token == Token::Sign(b']') {
            return Ok(());
        }
        for index in 1.. {
            let value = self.value(machine, token)?;
            machine.raw_set(table, Value::Number(f64::from(index)), value)?;
            token = self.token();
            match token {
                Token::Sign(b']') => break,
                Token::Sign(b',') => token = self.token(),
                _ => return self.unexpected(machine, "comma or array end", &token),
            }
        }
        Ok(())
    }

    fn token(&mut self) -> Token {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.begin = self.at;
        let rest = &self.text[self.at..];
        let Some(first) = rest.first() else { return Token::End };
        match first {
            0 => Token::End,
            b'{' | b'}' | b'[' | b']' | b':' | b',' => {
                self.at += 1;
                Token::Sign(*first)
            }
            b'"' => self.string(),
            b'-' | b'0'..=b'9' | b'i' | b'I' | b'N' => self.number(),
            b'n' if rest.starts_with(b"nan") => self.number(),
            _ => {
                let words = [
                    (&b"true"[..], Token::Bool(true)),
                    (b"false", Token::Bool(false)),
                    (b"null", Token::Null),
                ];
                for (word, token) in words {
                    if rest.starts_with(word) {
                        self.at += word.len();
                        return token;
                    }
                }
                Token::Wrong("invalid token")
            }
        }
    }

    /// Reads a number. It consumes the same bytes as `strtod`.
    fn number(&mut self) -> Token {
        let rest = &self.text[self.at..];
        let sign = usize::from(rest[0] == b'-');
        let digits = &rest[sign..];
        let lower: Vec<u8> = digits.iter().take(8).map(u8::to_ascii_lowercase).collect();
        let count =
            |from: usize, is: fn(&u8) -> bool| digits[from..].iter().take_while(|byte| is(byte)).count();
        let length = if lower.starts_with(b"infinity") {
            8
        } else if lower.starts_with(b"inf") || lower.starts_with(b"nan") {
            3
        } else if lower.starts_with(b"0x") && digits.get(2).is_some_and(u8::is_ascii_hexdigit) {
            2 + count(2, u8::is_ascii_hexdigit)
        } else {
            let mut length = count(0, u8::is_ascii_digit);
            if digits.get(length) == Some(&b'.') {
                length += 1 + count(length + 1, u8::is_ascii_digit);
            }
            if matches!(digits.get(length), Some(b'e' | b'E')) {
                let after = length + 1 + usize::from(matches!(digits.get(length + 1), Some(b'+' | b'-')));
                let exponent = digits.get(after..).map_or(0, |_| count(after, u8::is_ascii_digit));
                if exponent > 0 {
                    length = after + exponent;
                }
            }
            length
        };
        match number::parse(&rest[..sign + length]) {
            Some(number) if length > 0 => {
                self.at += sign + length;
                Token::Number(number)
            }
            _ => Token::Wrong(if sign == 1 || digits[0].is_ascii_digit() {
                "invalid number"
            } else {
                "invalid token"
            }),
        }
    }

    fn string(&mut self) -> Token {
        let mut text = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = rest.iter().take_while(|byte| !matches!(**byte, b'"' | b'\\' | 0)).count();
            text.extend_from_slice(&rest[..plain]);
            self.at += plain;
            match rest.get(plain) {
                Some(b'"') => {
                    self.at += 1;
                    return Token::Text(text);
                }
                Some(b'\\') => {
                    if let Err(why) = self.escape(&mut text) {
                        self.begin = self.at;
                        return Token::Wrong(why);
                    }
                }
                _ => {
                    self.begin = self.at;
                    return Token::Wrong("unexpected end of string");
                }
            }
        }
    }

    fn escape(&mut self, text: &mut Vec<u8>) -> std::result::Result<(), &'static str> {
        let byte = match self.text.get(self.at + 1) {
            Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
            Some(b'b') => 8,
            Some(b'f') => 12,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'u') => return self.unicode(text).ok_or("invalid unicode escape code"),
            _ => return Err("invalid escape code"),
        };
        text.push(byte);
        self.at += 2;
        Ok(())
    }

    /// Decodes an escape such as `\u00e9`, or a surrogate pair.
    fn unicode(&mut self, text: &mut Vec<u8>) -> Option<()> {
        let code = |at: usize| {
            let digits = std::str::from_utf8(self.text.get(at..at + 4)?).ok()?;
            if digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                u32::from_str_radix(digits, 16).ok()
            } else {
                None
            }
        };
        let first = code(self.at + 2)?;
        let (character, length) = if (0xD800..0xDC00).contains(&first) {
            let second = self.text.get(self.at + 6..self.at + 8).filter(|sign| *sign == b"\\u");
            let second =
                second.and_then(|_| code(self.at + 8)).filter(|code| (0xDC00..0xE000).contains(code))?;
            (0x1_0000 + ((first - 0xD800) << 10) + (second - 0xDC00), 12)
        } else {
            (first, 6)
        };
        let character = char::from_u32(character)?;
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        self.at += length;
        Some(())
    }
}
