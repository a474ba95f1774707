//! `string.format`, with the conversions of C's `printf`.
//!
//! **The charges in this file are part of the log format.** Change them only for a new edition.

use crate::machine::{Arguments, Host, Machine, Result};
use crate::number;
use crate::value::to_unsigned;

/// Strings of at least this many bytes are never padded.
const LONG_TEXT: usize = 100;

/// The flags, width and precision of a conversion such as `%-5.2f`.
#[derive(Default)]
struct Directive {
    is_left: bool,
    has_sign: bool,
    has_space: bool,
    is_alternative: bool,
    has_zeros: bool,
    width: usize,
    precision: Option<usize>,
}

const DIRECTIVE_COST: u64 = 4;

pub(super) fn format(machine: &mut Machine, _: &mut dyn Host, arguments: Arguments) -> Result<usize> {
    let template = machine.text_argument(arguments, 1)?;
    let template = machine.strings.get(template)?.to_vec();
    machine.charge(template.len() as u64 / 8, template.len() as u64)?;
    let (mut result, mut at, mut argument) = (Vec::new(), 0, 1);
    while at < template.len() {
        let byte = template[at];
        at += 1;
        if byte != b'%' {
            result.push(byte);
            continue;
        }
        if template.get(at) == Some(&b'%') {
            result.push(b'%');
            at += 1;
            continue;
        }
        argument += 1;
        if argument > arguments.count && machine.edition.is_exact() {
            return machine.wrong_argument(argument, "no value");
        }
        let directive = match parse(&template, &mut at) {
            Ok(directive) => directive,
            Err(text) => return machine.raise(text),
        };
        let kind = template.get(at).copied().unwrap_or(0);
        at += 1;
        let before = result.len();
        convert(machine, arguments, argument, (&directive, kind), &mut result)?;
        machine.charge(8, (result.len() - before) as u64)?;
        machine.burn(DIRECTIVE_COST)?;
    }
    let result = machine.text(&result)?;
    machine.give(arguments, &[result])
}

fn parse(template: &[u8], at: &mut usize) -> std::result::Result<Directive, &'static str> {
    let mut directive = Directive::default();
    let begin = *at;
    loop {
        match template.get(*at) {
            Some(b'-') => directive.is_left = true,
            Some(b'+') => directive.has_sign = true,
            Some(b' ') => directive.has_space = true,
            Some(b'#') => directive.is_alternative = true,
            Some(b'0') => directive.has_zeros = true,
            _ => break,
        }
        *at += 1;
    }
    if *at - begin > 5 {
        return Err("invalid format (repeated flags)");
    }
    directive.width = two_digits(template, at);
    if template.get(*at) == Some(&b'.') {
        *at += 1;
        directive.precision = Some(two_digits(template, at));
    }
    match template.get(*at) {
        Some(b'0'..=b'9') => Err("invalid format (width or precision too long)"),
        _ => Ok(directive),
    }
}

/// Reads a number of at most two digits. Returns 0 if there is no digit.
fn two_digits(template: &[u8], at: &mut usize) -> usize {
    let mut number = 0;
    for _ in 0..2 {
        if let Some(digit @ b'0'..=b'9') = template.get(*at) {
            number = number * 10 + usize::from(digit - b'0');
            *at += 1;
        }
    }
    number
}

fn convert(
    machine: &mut Machine,
    arguments: Arguments,
    argument: usize,
    (directive, kind): (&Directive, u8),
    result: &mut Vec<u8>,
) -> Result<()> {
    match kind {
        b'c' => {
            let number = machine.integer_argument(arguments, argument)?;
            // C converts a number that does not fit to the smallest integer.
            let is_lost = machine.edition.is_exact() && i32::try_from(number).is_err();
            let byte = if is_lost { 0 } else { number as u8 };
            let before = result.len();
            directive.pad(&[byte], result);
            if byte == 0 && machine.edition.is_exact() {
                // In C, the zero byte ends the text.
                let end = result[before..].iter().position(|byte| *byte == 0);
                result.truncate(before + end.unwrap_or_default());
            }
        }
        b'd' | b'i' => {
            let number = machine.integer_argument(arguments, argument)?;
            directive.integer(number < 0, &number.unsigned_abs().to_string(), result);
        }
        b'u' | b'o' | b'x' | b'X' => {
            let number = to_unsigned(machine.number_argument(arguments, argument)?);
            let (text, prefix) = match kind {
                b'u' => (number.to_string(), ""),
                b'o' => (format!("{number:o}"), "0"),
                b'x' => (format!("{number:x}"), "0x"),
                _ => (format!("{number:X}"), "0X"),
            };
            let prefix = if directive.is_alternative && number != 0 { prefix } else { "" };
            let unsigned = Directive { has_sign: false, has_space: false, ..*directive };
            unsigned.integer(false, &format!("{prefix}{text}"), result);
        }
        b'e' | b'E' | b'f' | b'g' | b'G' => {
            let number = machine.number_argument(arguments, argument)?;
            machine.burn(directive.float_cost(number, kind))?;
            directive.float(number, kind, result);
        }
        b'q' => {
            let text = machine.text_argument(arguments, argument)?;
            quote(machine.strings.get(text)?, result);
        }
        b's' => {
            // In Redis, `%s` accepts only strings and numbers.
            let text = machine.text_argument(arguments, argument)?;
            let length = machine.strings.length(text);
            if directive.precision.is_none() && length >= LONG_TEXT {
                result.extend_from_slice(machine.strings.copied(text)?);
                return Ok(());
            }
            let text =
                machine.strings.get_part(text, 0..directive.precision.unwrap_or(length).min(length))?;
            // In C, the first zero byte ends the text.
            directive.pad(text.split(|byte| *byte == 0).next().unwrap_or_default(), result);
        }
        other => {
            let option = char::from(other);
            return machine.raise(&format!("invalid option '%{option}' to 'format'"));
        }
    }
    Ok(())
}

fn quote(text: &[u8], result: &mut Vec<u8>) {
    result.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'\n' => result.extend([b'\\', *byte]),
            b'\r' => result.extend(b"\\r"),
            0 => result.extend(b"\\000"),
            other => result.push(*other),
        }
    }
    result.push(b'"');
}

impl Directive {
    fn pad(&self, text: &[u8], result: &mut Vec<u8>) {
        let spaces = vec![b' '; self.width.saturating_sub(text.len())];
        let parts = if self.is_left { [text, &spaces] } else { [&spaces, text] };
        result.extend(parts.concat());
    }

    fn sign(&self, is_negative: bool) -> &'static str {
        match (is_negative, self.has_sign, self.has_space) {
            (true, ..) => "-",
            (false, true, _) => "+",
            (false, false, true) => " ",
            (false, false, false) => "",
        }
    }

    fn integer(&self, is_negative: bool, digits: &str, result: &mut Vec<u8>) {
        let least = self.precision.unwrap_or(1);
        let digits = if self.precision == Some(0) && digits == "0" { "" } else { digits };
        let zeros = "0".repeat(least.saturating_sub(digits.len()));
        let has_zeros = self.has_zeros && self.precision.is_none();
        self.number(self.sign(is_negative), &format!("{zeros}{digits}"), has_zeros, result);
    }

    /// Writes a number, padded to the width. Zeros for padding come between the sign and the digits.
    fn number(&self, sign: &str, digits: &str, has_zeros: bool, result: &mut Vec<u8>) {
        let missing = self.width.saturating_sub(sign.len() + digits.len());
        let zeros = if has_zeros && !self.is_left { "0".repeat(missing) } else { String::new() };
        self.pad(format!("{sign}{zeros}{digits}").as_bytes(), result);
    }

    /// The cost of formatting a float. It is quadratic in the number of digits, because each digit is
    /// computed exactly.
    fn float_cost(&self, number: f64, kind: u8) -> u64 {
        let before_point = if kind == b'f' { number.abs().max(1.0).log2() as u64 / 3 } else { 0 };
        let digits = self.precision.unwrap_or(6) as u64 + before_point.min(400);
        8 + digits * digits / 25
    }

    fn float(&self, number: f64, kind: u8, result: &mut Vec<u8>) {
        let precision = self.precision.unwrap_or(6);
        let size = number.abs();
        let (mut digits, is_finite) = match (number::special(size), kind) {
            (Some(text), _) => (text.to_owned(), false),
            (None, b'f') => (format!("{size:.precision$}"), true),
            (None, b'e' | b'E') => (number::exponential(size, precision), true),
            (None, _) => (number::general(size, precision, self.is_alternative), true),
        };
        if kind.is_ascii_uppercase() {
            digits.make_ascii_uppercase();
        }
        self.number(self.sign(number.is_sign_negative()), &digits, self.has_zeros && is_finite, result);
    }
}
