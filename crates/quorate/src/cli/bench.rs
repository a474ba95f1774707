//! `quorate bench`: starts the separate binary `quorate-bench`, which measures how fast servers answer.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use clap::Args;

use super::Failed;

const PROGRAM: &str = "quorate-bench";

/// The arguments of `quorate bench`.
#[derive(Args, Debug)]
#[command(disable_help_flag = true)]
pub(crate) struct BenchArgs {
    /// The arguments of quorate-bench
    #[arg(value_name = "ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Replaces this process with `quorate-bench`. Returns only if that binary cannot be started.
pub(crate) fn bench(args: &BenchArgs) -> Result<(), Failed> {
    let own = std::env::current_exe().unwrap_or_default();
    let beside = own.with_file_name(PROGRAM);
    let program = if beside.is_file() { beside } else { PathBuf::from(PROGRAM) };
    let error = Command::new(&program).args(&args.arguments).exec();
    Err(Failed::not_executed(format!(
        "{}: {error}. The benchmark is a separate binary: build it from the source code with `cargo build \
         --release -p {PROGRAM}`, and put it in the directory of the quorate binary",
        program.display()
    )))
}
