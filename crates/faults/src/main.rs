//! The command line of `quorate-faults`.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line tool")]

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use quorate_faults::run::{self, Verdict};
use quorate_faults::series::Series;
use quorate_faults::setup::{BUILT_IN, Setup};

const EXIT_VIOLATED: u8 = 1;
/// Also the exit code of a wrong command line.
const EXIT_ERROR: u8 = 2;
const EXIT_UNDECIDED: u8 = 3;

/// Kills, freezes and partitions real servers, and checks what their clients saw
#[derive(Parser)]
#[command(name = "quorate-faults", version)]
enum Command {
    /// Runs the test. Exits with 1 after a violation, 2 after an error, and 3 after an undecided run
    Run(Series),
    /// Lists the built-in set-ups
    List,
    /// One run, as `run` starts it
    #[command(hide = true)]
    InNamespaces { directory: PathBuf },
}

fn main() -> ExitCode {
    execute(Command::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(EXIT_ERROR)
    })
}

fn execute(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(series) => match series.run()? {
            Verdict::Passed => {}
            Verdict::Undecided => return Ok(EXIT_UNDECIDED.into()),
            Verdict::Violated => return Ok(EXIT_VIOLATED.into()),
        },
        Command::List => {
            for (name, _) in BUILT_IN {
                println!("{name:21}{}", Setup::load(name)?.description);
            }
        }
        Command::InNamespaces { directory } => run::in_namespaces(&directory)?,
    }
    Ok(ExitCode::SUCCESS)
}
