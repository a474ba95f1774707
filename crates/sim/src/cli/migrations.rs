//! `quorate-sim migrations`: runs seeds of migrations.

use std::io;

use quorate_sim::migrations::{self, BUGS, SHARDED_BUGS, SHARED_BUGS, Summary, Violation};

/// Runs `count` seeds of one scenario, and returns false if a seed fails.
pub(crate) fn run(
    out: &mut impl io::Write,
    from: u64,
    count: u64,
    run: fn(u64) -> Result<Summary, Violation>,
) -> io::Result<bool> {
    let mut all = Summary::default();
    for seed in from..from.saturating_add(count) {
        match run(seed) {
            Ok(Summary { confirmed, taken_over, given_back, handed_over }) => {
                all.confirmed += confirmed;
                all.taken_over += taken_over;
                all.given_back += given_back;
                all.handed_over += handed_over;
            }
            Err(violation) => {
                writeln!(out, "{violation}\nseed {seed} fails")?;
                return Ok(false);
            }
        }
    }
    let Summary { confirmed, taken_over, given_back, handed_over } = all;
    writeln!(
        out,
        "{count} seeds pass: {confirmed} confirmed numbers; clusters took over {taken_over} times, sources \
         {given_back} times"
    )?;
    if handed_over > 0 {
        writeln!(out, "one migration took a database from another {handed_over} times")?;
    }
    Ok(true)
}

/// Searches for a seed that finds each deliberate bug. Returns false if a bug is not found.
pub(crate) fn hunt(out: &mut impl io::Write, from: u64) -> io::Result<bool> {
    let is_found = hunt_all(out, &SHARED_BUGS, |bug| migrations::hunt_shared(bug, from))?;
    let is_found = hunt_all(out, &SHARDED_BUGS, |bug| migrations::hunt_sharded(bug, from))? && is_found;
    Ok(hunt_all(out, &BUGS, |bug| migrations::hunt(bug, from))? && is_found)
}

/// Prints for each deliberate bug the seed that `hunt` returns. Returns false if a bug is not found.
pub(super) fn hunt_all(
    out: &mut impl io::Write,
    bugs: &[(&'static str, &str)],
    hunt: impl Fn(&'static str) -> Option<u64>,
) -> io::Result<bool> {
    let mut all_found = true;
    for (bug, about) in bugs {
        let found = hunt(bug);
        all_found &= found.is_some();
        let by = found.map_or_else(|| "NOT FOUND".to_owned(), |seed| format!("seed {seed}"));
        writeln!(out, "{by:<10} {bug}: {about}")?;
        out.flush()?;
    }
    Ok(all_found)
}
