//! Shows one run as a trace, a history or an HTML page.

use std::io::{self, BufWriter, Write as _};
use std::path::PathBuf;

use anyhow::Context as _;
use clap::Args;
use quorate_sim::checks::verdict;
use quorate_sim::report::trace::{LEGEND, LEGEND_OF_ALL, Trace};
use quorate_sim::report::{html, jsonl};
use quorate_sim::run::Report;
use quorate_sim::run::case::Case;
use quorate_sim::run::overrides::{Listed, Override};
use quorate_sim::sabotage::Sabotage;
use quorate_sim::world::schedule::{Micros, SECOND};

use super::report::print_report;

#[derive(Args)]
pub(crate) struct CaseArgs {
    /// The seed.
    #[arg(long)]
    pub(crate) seed: u64,
    /// Switch this deliberate bug on, with options in which it can show; see `sabotage --list`.
    #[arg(long, value_name = "NAME", value_parser = sabotage)]
    pub(crate) sabotage: Option<&'static Sabotage>,
    /// Change an option of the seed; can be repeated. `--options` lists them.
    #[arg(long, value_name = "PATH=VALUE")]
    pub(crate) set: Vec<Override>,
}

impl CaseArgs {
    pub(crate) fn case(self) -> Case {
        Case { seed: self.seed, sabotage: self.sabotage, overrides: self.set }
    }
}

pub(crate) fn sabotage(name: &str) -> Result<&'static Sabotage, String> {
    Sabotage::named(name)
        .ok_or_else(|| "the simulation `seeds` has no such bug; see `quorate-sim sabotage --list`".to_owned())
}

#[derive(Args, Default)]
pub(crate) struct OutputArgs {
    /// Print one line per event.
    #[arg(long)]
    pub(crate) trace: bool,
    /// Print a complete trace, with heartbeats and sent messages.
    #[arg(long, requires = "trace")]
    pub(crate) all: bool,
    /// Begin the trace at this simulated second.
    #[arg(long, value_name = "SECOND", requires = "trace")]
    pub(crate) from: Option<f64>,
    /// End the trace at this simulated second.
    #[arg(long, value_name = "SECOND", requires = "trace")]
    pub(crate) to: Option<f64>,
    /// Print only the last seconds of the trace. This runs the seed twice.
    #[arg(long, value_name = "SECONDS", requires = "trace", conflicts_with_all = ["from", "to"])]
    pub(crate) last: Option<f64>,
    /// Write what the clients did and saw to this file, one operation per line.
    #[arg(long, value_name = "FILE")]
    pub(crate) history: Option<PathBuf>,
    /// Write a page with servers, faults and clients over time to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Print the options in the form of `--set`, and run nothing.
    #[arg(long)]
    pub(crate) options: bool,
}

/// Runs the case and writes the requested outputs. Returns true if nothing was violated.
pub(crate) fn show(out: &mut impl io::Write, case: &Case, shown: &OutputArgs) -> anyhow::Result<bool> {
    let (options, _) = case.options()?;
    if shown.options {
        writeln!(out, "{}", Listed(&options))?;
        return Ok(true);
    }
    let trace = trace(out, case, shown)?;
    let report = case.run(trace)?;
    print_report(out, Some(case), &report)?;
    if let Some(path) = &shown.history {
        let ranks = ranks(&report);
        write_file(path, |to| jsonl::write(to, report.history.operations(), &ranks))?;
        writeln!(out, "  history: {}", path.display())?;
    }
    if let Some(path) = &shown.html {
        write_file(path, |to| html::write(to, &case.to_string(), &options, &report))?;
        writeln!(out, "  page: {}", path.display())?;
    }
    Ok(report.violation.is_none())
}

fn ranks(report: &Report) -> Vec<Option<u64>> {
    let operations = report.history.operations();
    match &report.effects {
        Some(effects) => verdict::ranks(operations, effects),
        None => vec![None; operations.len()],
    }
}

fn trace(out: &mut impl io::Write, case: &Case, shown: &OutputArgs) -> anyhow::Result<Trace> {
    if !shown.trace {
        return Ok(Trace::default());
    }
    let micros = |seconds: f64| (seconds.max(0.0) * SECOND as f64) as Micros;
    let mut window = shown.from.map_or(0, micros)..shown.to.map_or(Micros::MAX, micros);
    if let Some(last) = shown.last {
        let end = case.run(Trace::default())?.simulated;
        window = end.saturating_sub(micros(last))..Micros::MAX;
    }
    write!(out, "{LEGEND}{}", if shown.all { LEGEND_OF_ALL } else { "" })?;
    out.flush()?;
    let trace = Trace::streamed(BufWriter::new(io::stdout())).within(window);
    Ok(if shown.all { trace.with_all() } else { trace })
}

#[expect(clippy::disallowed_types, reason = "a file of the user")]
fn write_file(
    path: &PathBuf,
    write: impl FnOnce(&mut BufWriter<std::fs::File>) -> io::Result<()>,
) -> anyhow::Result<()> {
    let file = std::fs::File::create(path).and_then(|file| {
        let mut file = BufWriter::new(file);
        write(&mut file)?;
        file.flush()
    });
    file.with_context(|| format!("{} cannot be written", path.display()))
}

/// Checks a history from a file. Returns true if every key is linearizable.
#[expect(clippy::disallowed_types, reason = "a file of the user")]
pub(crate) fn check(out: &mut impl io::Write, path: &PathBuf) -> anyhow::Result<bool> {
    let file = std::fs::File::open(path).with_context(|| format!("{} cannot be read", path.display()))?;
    let (operations, ranks) =
        jsonl::read(io::BufReader::new(file)).with_context(|| path.display().to_string())?;
    match verdict::check_keys(&operations, &ranks) {
        Ok(()) => {
            writeln!(out, "{} operations: every key is linearizable", operations.len())?;
            Ok(true)
        }
        Err(bad) => {
            writeln!(out, "{} operations: VIOLATION of {}", operations.len(), bad.violation)?;
            Ok(false)
        }
    }
}
