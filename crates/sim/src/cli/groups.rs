//! `quorate-sim groups`: runs seeds of a sharded cluster.

use std::io;

use quorate_sim::groups::{self, BUGS};

/// Runs `count` seeds, beginning with `from`. Returns false if a seed fails.
pub(crate) fn run(out: &mut impl io::Write, from: u64, count: u64, is_parallel: bool) -> io::Result<bool> {
    let scenarios = if is_parallel { groups::run_parallel } else { groups::run };
    let run = |seed| {
        scenarios(seed)
            .map(|writes| writes.iter().sum::<u64>())
            .map_err(|violation| format!("{violation}\nseed {seed} fails"))
    };
    let writes: Result<u64, String> = (from..from.saturating_add(count)).map(run).sum();
    match &writes {
        Ok(writes) => writeln!(out, "{count} seeds pass: {writes} writes")?,
        Err(violation) => writeln!(out, "{violation}")?,
    }
    Ok(writes.is_ok())
}

/// Runs one seed and prints its trace. Returns false if it fails.
pub(crate) fn trace(out: &mut impl io::Write, seed: u64, is_parallel: bool) -> io::Result<bool> {
    out.write_all(groups::trace(seed, is_parallel).as_bytes())?;
    run(out, seed, 1, is_parallel)
}

/// Searches for a seed that finds each deliberate bug. Returns false if a bug is not found.
pub(crate) fn hunt(out: &mut impl io::Write, from: u64) -> io::Result<bool> {
    super::migrations::hunt_all(out, &BUGS.map(|(bug, about, _)| (bug, about)), |bug| groups::hunt(bug, from))
}
