//! `BITFIELD`: integers of any width inside a string.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::bits::{READ_BYTES_MAX, offset};
use super::{integer, is_word, syntax};
use crate::basics::error::{CommandError, ErrorText};
use crate::execution::edit::{CHANGE_WORK, Edit};
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec};
use crate::execution::view::View;
use crate::values::record::Record;
use crate::values::reply::Reply;

pub(super) static COMMANDS: &[Spec] = &[
    Spec::write(85, "bitfield", -2, Keys::FIRST, bitfield)
        .grows()
        .group("bitmap")
        .since("3.2.0")
        .access(access_of_bitfield)
        .about(
            "key [GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | \
         INCRBY encoding offset increment> [GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] \
         <SET encoding offset value | INCRBY encoding offset increment> ...]]",
            "Reads and changes integers of any width inside a value.",
        ),
    Spec::read(86, "bitfield_ro", -2, Keys::FIRST, bitfield_ro).fast().group("bitmap").since("6.0.0").about(
        "key [GET encoding offset [GET encoding offset ...]]",
        "Reads integers of any width inside a value.",
    ),
];

/// The type and location of an integer inside a string.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    bits: usize,
    /// The bit offset at which the integer begins.
    at: usize,
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

impl Field {
    fn parse(encoding: &[u8], place: &[u8], value_bytes_max: u64) -> Result<Self, CommandError> {
        let (is_signed, bits_max, bits) = match encoding {
            [b'i', bits @ ..] => (true, 64, bits),
            [b'u', bits @ ..] => (false, 63, bits),
            _ => return Err(ErrorText::BitFieldType.into()),
        };
        let bits = integer(bits).ok().and_then(|bits| usize::try_from(bits).ok());
        let bits = bits.filter(|bits| (1..=bits_max).contains(bits)).ok_or(ErrorText::BitFieldType)?;
        let at = match place {
            // `#n` means an offset of n times the width of the field.
            [b'#', place @ ..] => {
                let at = offset(place, value_bytes_max)?.saturating_mul(bits);
                offset(at.to_string().as_bytes(), value_bytes_max)?
            }
            place => offset(place, value_bytes_max)?,
        };
        Ok(Self { is_signed, bits, at })
    }

    fn end_byte(self) -> usize {
        (self.at + self.bits).div_ceil(8)
    }

    /// The bytes that contain the field, as one number, and how many bits of that number follow the field.
    fn window(self, value: Option<Record<'_>>) -> (u128, usize) {
        let (start, end) = (self.at / 8, self.end_byte());
        let bytes = value.into_iter().flat_map(|value| value.pieces(start, end)).flatten();
        let bytes = bytes.chain(std::iter::repeat(&0)).take(end - start);
        let window = bytes.fold(0, |window: u128, byte| window << 8 | u128::from(*byte));
        (window, end * 8 - self.at - self.bits)
    }

    fn mask(self) -> u128 {
        (1 << self.bits) - 1
    }

    fn limits(self) -> (i128, i128) {
        let half = 1_i128 << (self.bits - 1);
        if self.is_signed { (-half, half - 1) } else { (0, 2 * half - 1) }
    }

    fn get(self, value: Option<Record<'_>>) -> i128 {
        let (window, after) = self.window(value);
        self.number(window >> after & self.mask())
    }

    fn number(self, bits: u128) -> i128 {
        let number = bits.cast_signed();
        if number > self.limits().1 { number - (1 << self.bits) } else { number }
    }

    /// Applies the overflow rule to a number. `None` if the number does not fit and the rule is `FAIL`.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i128> {
        let (min, max) = self.limits();
        if (min..=max).contains(&number) {
            return Some(number);
        }
        match overflow {
            Overflow::Wrap => Some(self.number(number.cast_unsigned() & self.mask())),
            Overflow::Saturate => Some(number.clamp(min, max)),
            Overflow::Fail => None,
        }
    }

    fn set(self, edit: &mut Edit<'_>, key: &[u8], number: i128) -> Result<(), CommandError> {
        let (window, after) = self.window(edit.string(key)?);
        let bits = number.cast_unsigned() & self.mask();
        let window = window & !(self.mask() << after) | bits << after;
        let bytes = window.to_be_bytes();
        edit.write_at(key, self.at / 8, &bytes[bytes.len() - (self.end_byte() - self.at / 8)..])
    }
}

fn parse(mut args: &Args<'_>, value_bytes_max: u64) -> Result<Vec<(Field, Action)>, CommandError> {
    let mut overflow = Overflow::Wrap;
    let mut actions = Vec::new();
    while let [name, after @ ..] = args {
        args = match after {
            [kind, rest @ ..] if is_word(name, "overflow") => {
                let kinds = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
                let known = kinds.into_iter().find(|(word, _)| is_word(kind, word));
                overflow = known.ok_or(ErrorText::BitFieldOverflow)?.1;
                rest
            }
            [encoding, place, rest @ ..] if is_word(name, "get") => {
                actions.push((Field::parse(encoding, place, READ_BYTES_MAX)?, Action::Get));
                rest
            }
            [encoding, place, number, rest @ ..] if is_word(name, "set") || is_word(name, "incrby") => {
                let field = Field::parse(encoding, place, value_bytes_max)?;
                let number = integer(number)?;
                let action = if is_word(name, "set") { Action::Set } else { Action::Add };
                actions.push((field, action(number, overflow)));
                rest
            }
            _ => return syntax(),
        };
    }
    Ok(actions)
}

fn reply(number: i128) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// `BITFIELD` needs the permission to write unless all its operations are `GET`.
fn access_of_bitfield(args: &Args<'_>) -> [Access; 2] {
    let operations = args.get(1..).unwrap_or_default().chunks(3);
    let writes =
        !operations.into_iter().all(|operation| operation.len() == 3 && is_word(operation[0], "get"));
    [if writes { Access::BOTH } else { Access::READ }; 2]
}

fn bitfield(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let key = args[0];
    let actions = parse(&args[1..], edit.context.string_bytes_max())?;
    edit.context.charge(actions.len() as u64 * CHANGE_WORK)?;
    // The value is extended for all changes at once, even for those that fail, as in Redis.
    let changed = actions.iter().filter(|(_, action)| !matches!(action, Action::Get));
    let end = changed.map(|(field, _)| field.end_byte()).max().unwrap_or(0);
    let grows = edit.string(key)?.map_or(0, Record::len) < end;
    let mut changes = false;
    // Suppress the key event of each single change. One event is published at the end.
    edit.event = "";
    if grows {
        edit.write_at(key, end - 1, &[0])?;
    }
    let mut replies = Vec::with_capacity(actions.len());
    for (field, action) in actions {
        let old = field.get(edit.string(key)?);
        let (number, overflow) = match action {
            Action::Get => {
                replies.push(reply(old));
                continue;
            }
            // For an unsigned field, a negative number is cast to `u64`, and so overflows the field.
            Action::Set(number, overflow) if field.is_signed => (i128::from(number), overflow),
            Action::Set(number, overflow) => (i128::from(number.cast_unsigned()), overflow),
            Action::Add(number, overflow) => (old + i128::from(number), overflow),
        };
        replies.push(match field.fit(number, overflow) {
            None => Reply::Nil,
            Some(new) => {
                if new != old || !edit.context.is_corrected() {
                    field.set(edit, key, new)?;
                }
                changes |= grows || new != old;
                reply(if matches!(action, Action::Set(..)) { old } else { new })
            }
        });
    }
    if changes {
        edit.changes(key, "setbit")?;
    }
    Ok(Reply::Array(replies))
}

fn bitfield_ro(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let actions = parse(&args[1..], view.context.string_bytes_max())?;
    if actions.iter().any(|(_, action)| !matches!(action, Action::Get)) {
        return Err(ErrorText::ReadOnlyBitField.into());
    }
    let value = view.string(args[0])?;
    Ok(Reply::Array(actions.into_iter().map(|(field, _)| reply(field.get(value))).collect()))
}
