//! `quorate-sim machines`: runs seeds of groups that move between machines.

use std::io;

use quorate_sim::machines::{self, BUGS};

/// Runs `count` seeds, beginning with `from`. Returns false if a seed fails.
pub(crate) fn run(out: &mut impl io::Write, from: u64, count: u64) -> io::Result<bool> {
    let run = |seed| machines::run(seed).map_err(|violation| format!("{violation}\nseed {seed} fails"));
    let changes: Result<u64, String> = (from..from.saturating_add(count)).map(run).sum();
    match &changes {
        Ok(changes) => writeln!(out, "{count} seeds pass: {changes} changes of members")?,
        Err(violation) => writeln!(out, "{violation}")?,
    }
    Ok(changes.is_ok())
}

/// Searches for a seed that finds each deliberate bug. Returns false if a bug is not found.
pub(crate) fn hunt(out: &mut impl io::Write, from: u64) -> io::Result<bool> {
    super::migrations::hunt_all(out, &BUGS, |bug| machines::hunt(bug, from))
}
