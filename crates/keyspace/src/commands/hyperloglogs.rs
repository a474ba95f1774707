//! The `HyperLogLog` commands, on strings that estimate how many distinct elements were added.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use crate::basics::error::{CommandError, ErrorText};
use crate::cluster::levels::LEVEL_OF_RELEASE;
use crate::execution::categories::Categories;
use crate::execution::edit::{Deadline, Edit, ITEM_WORK};
use crate::execution::spec::{Access, Args, CommandResult, Keys, Spec};
use crate::execution::view::View;
use crate::values::hyperloglog::{
    DENSE_BYTES, Registers, count_of, dense_place, is_dense, is_valid, place_of,
};
use crate::values::record::{Content, Record};
use crate::values::reply::Reply;

const fn counts(spec: Spec) -> Spec {
    spec.group("hyperloglog").since("2.8.9").level(LEVEL_OF_RELEASE).also(Categories::HYPERLOGLOG)
}

pub(super) static COMMANDS: &[Spec] = &[
    counts(Spec::write(280, "pfadd", -2, Keys::FIRST, pfadd)).grows().fast().access(super::WRITES).about(
        "key [element [element ...]]",
        "Adds elements, and returns 1 if the estimate may have changed.",
    ),
    counts(Spec::read(281, "pfcount", -2, Keys::ALL, pfcount)).about(
        "key [key ...]",
        "Estimates how many different elements there are, with an error of about 0.8%.",
    ),
    counts(Spec::write(282, "pfmerge", -2, Keys::ALL, pfmerge))
        .grows()
        .access(|_| [Access::BOTH, Access::READ])
        .about("destkey [sourcekey [sourcekey ...]]", "Adds the elements that other keys have counted."),
];

/// The estimated work (`Context::charge`) of reading all registers of a `HyperLogLog`.
const REGISTERS_WORK: u64 = 100;

fn find<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<Record<'a>>, CommandError> {
    match view.string(key)? {
        Some(value) if !is_valid(value.piece_at(0), value.len()) => Err(ErrorText::NotHyperLogLog.into()),
        value => Ok(value),
    }
}

fn registers(view: &View<'_>, value: Record<'_>) -> Result<Registers, CommandError> {
    view.context.charge(REGISTERS_WORK)?;
    Registers::parse(&view.context.whole(value)?).ok_or(ErrorText::DamagedHyperLogLog.into())
}

fn merged(view: &View<'_>, keys: &Args<'_>) -> Result<Registers, CommandError> {
    let mut all = Registers::new();
    for key in keys {
        if let Some(value) = find(view, key)? {
            all.merge(&registers(view, value)?);
        }
    }
    Ok(all)
}

fn pfcount(view: &View<'_>, args: &Args<'_>) -> CommandResult {
    let count = match args {
        [key] => find(view, key)?.map_or_else(|| Ok(Registers::new().count()), |value| count(view, value))?,
        _ => merged(view, args)?.count(),
    };
    Ok(Reply::Integer(count.cast_signed()))
}

/// The estimate of one key. The charges do not depend on whether this server has cached it.
fn count(view: &View<'_>, value: Record<'_>) -> Result<u64, CommandError> {
    view.context.charge(REGISTERS_WORK)?;
    let known = if let Content::Large(large) = value.content() { Some(large.distinct_count()) } else { None };
    count_of(&view.context.whole(value)?, known).ok_or(ErrorText::DamagedHyperLogLog.into())
}

fn pfadd(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let elements = &args[1..];
    edit.context.charge(elements.len() as u64 * ITEM_WORK)?;
    edit.context.charge_bytes(elements.iter().map(|element| element.len()).sum())?;
    let view = edit.view();
    let Some(value) = find(&view, args[0])? else {
        let mut new = Registers::new();
        for element in elements {
            new.raise(place_of(element));
        }
        edit.set(args[0], &new.encode(), Deadline::Never)?;
        return Ok(Reply::Integer(1));
    };
    if is_dense(value.piece_at(0)) {
        return add_dense(edit, args[0], elements);
    }
    let mut registers = registers(&view, value)?;
    let mut changes = false;
    for element in elements {
        changes |= registers.raise(place_of(element));
    }
    if changes {
        edit.set(args[0], &registers.encode(), Deadline::Keep)?;
    }
    Ok(Reply::Integer(changes.into()))
}

/// Adds elements to a dense `HyperLogLog` by changing single registers in place.
fn add_dense(edit: &mut Edit<'_>, key: &[u8], elements: &Args<'_>) -> CommandResult {
    let mut changes = false;
    for element in elements {
        let (register, new) = place_of(element);
        let (byte, bit) = dense_place(register);
        let view = edit.view();
        let Some(value) = view.string(key)? else { break };
        let end = DENSE_BYTES.min(byte + 2);
        let mut old = [0; 2];
        for (own, byte) in old.iter_mut().zip(value.pieces(byte, end).flatten()) {
            *own = *byte;
        }
        let bits = u16::from_le_bytes(old);
        if (bits >> bit & 0x3f) < u16::from(new) {
            let bits = bits & !(0x3f << bit) | u16::from(new) << bit;
            edit.write_at(key, byte, &bits.to_le_bytes()[..end - byte])?;
            changes = true;
            // The command emits only one keyspace notification.
            edit.event = "";
        }
    }
    Ok(Reply::Integer(changes.into()))
}

fn pfmerge(edit: &mut Edit<'_>, args: &Args<'_>) -> CommandResult {
    let all = merged(&edit.view(), args)?;
    edit.event = "pfadd";
    edit.set(args[0], &all.encode(), Deadline::Keep)?;
    Ok(Reply::Ok)
}
