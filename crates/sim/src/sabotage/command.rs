//! The output of `quorate-sim sabotage`.

use std::io::{self, Write};

use super::{Found, SABOTAGES, Sabotage};
use crate::invariants::Violation;

pub fn list(out: &mut impl Write) -> io::Result<bool> {
    SABOTAGES.iter().try_for_each(|sabotage| writeln!(out, "{sabotage}"))?;
    Ok(true)
}

/// Looks for one bug. Returns false if it was not found.
pub fn one(out: &mut impl Write, name: &str, from: u64, seeds: u64) -> io::Result<bool> {
    let Some(sabotage) = Sabotage::named(name) else {
        writeln!(out, "{name}: no such bug; see --list")?;
        return Ok(false);
    };
    let Some(found) = sabotage.hunt(from, seeds) else {
        writeln!(out, "{name}: NOT FOUND within {seeds} seeds from {from}")?;
        return Ok(false);
    };
    let Found { seed, tried, ref void, .. } = found;
    let (invariant, details) = found.by();
    writeln!(out, "{name}: found by seed {seed}, {tried} tried: {invariant}: {details}")?;
    for (seed, Violation { invariant, details }) in void {
        let details = details.lines().next().unwrap_or_default();
        writeln!(out, "  seed {seed} also fails without the bug: {invariant}: {details}")?;
    }
    writeln!(out, "  replay: quorate-sim sabotage {name} --from {seed} --trace")?;
    writeln!(out, "  shrink: quorate-sim shrink --seed {seed} --sabotage {name}")?;
    Ok(true)
}

/// Looks for every bug, one after the other, and prints a table. Returns false if one was not found.
pub fn all(out: &mut impl Write, from: u64, seeds: u64) -> io::Result<bool> {
    let mut are_found = true;
    writeln!(out, "| switch | seeds needed | found by |\n|---|---|---|")?;
    for sabotage in SABOTAGES.iter() {
        match sabotage.hunt(from, seeds) {
            Some(found) => writeln!(out, "| `{}` | {} | {} |", sabotage.name, found.tried, found.by().0)?,
            None => {
                are_found = false;
                writeln!(out, "| `{}` | not found in {seeds} | |", sabotage.name)?;
            }
        }
        out.flush()?;
    }
    Ok(are_found)
}
