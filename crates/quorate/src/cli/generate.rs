//! `quorate completions` and `quorate man`: generates shell completions and manual pages from the definitions
//! of the subcommands.

use std::path::PathBuf;

use anyhow::Context as _;
use clap::{Args, Command};
use clap_complete::Shell;

use super::{Failed, print};

#[derive(Args, Debug)]
pub(crate) struct CompletionsArgs {
    /// The shell for which to print the script
    shell: Shell,
}

#[derive(Args, Debug)]
pub(crate) struct ManArgs {
    /// The directory in which to write the manual pages
    #[arg(id = "folder", value_name = "DIR")]
    directory: PathBuf,
}

pub(crate) fn completions(args: &CompletionsArgs, mut program: Command) -> Result<(), Failed> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut program, "quorate", &mut script);
    Ok(print(script)?)
}

pub(crate) fn man(args: &ManArgs, program: Command) -> Result<(), Failed> {
    std::fs::create_dir_all(&args.directory)
        .and_then(|()| clap_mangen::generate_to(program, &args.directory))
        .with_context(|| args.directory.display().to_string())?;
    Ok(())
}
