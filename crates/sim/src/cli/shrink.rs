//! `quorate-sim shrink`: simplifies a failing run as far as the run still fails.

use std::io;

use quorate_sim::run::case::Case;
use quorate_sim::run::shrink::{Progress, shrink};

/// Shrinks a run and prints the command that replays the result. Returns true if the run fails.
pub(crate) fn shrink_and_print(out: &mut impl io::Write, case: &Case, attempts: u64) -> anyhow::Result<bool> {
    let mut heard = Ok(());
    let shrunk = shrink(case, attempts, |Progress { attempts, step, left }| {
        // If the output is closed, the error is reported at the end.
        if heard.is_ok() {
            heard = writeln!(out, "{attempts:>5}  {step:<34} {left}").and_then(|()| out.flush());
        }
    })?;
    heard?;
    let Some((left, used)) = shrunk else {
        writeln!(out, "seed {}: passes; there is nothing to shrink", case.seed)?;
        return Ok(false);
    };
    writeln!(out, "after {used} runs: {left}")?;
    writeln!(out, "  VIOLATION of {}", left.violation.to_string().replace('\n', "\n  "))?;
    writeln!(out, "  replay: quorate-sim run {} --trace", left.case)?;
    writeln!(out, "  look:   quorate-sim run {} --html seed-{}.html", left.case, case.seed)?;
    Ok(true)
}
