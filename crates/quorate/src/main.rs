//! The program `quorate`: a server, a demo cluster, and the command-line tools, which use a cluster like any client.

#![forbid(unsafe_code)]

mod cli;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use quorate::ServeConfig;
use quorate_basis::log_output;
use quorate_basis::settings::{self, Notes};

use cli::{demo, recover, restore};
use quorate_backup::verify;
#[cfg(feature = "jemalloc")]
use tikv_jemallocator::Jemalloc;

/// Gives the memory of deleted keys back to the system.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// A replicated key/value database with the Redis protocol
#[derive(Parser)]
#[command(name = "quorate", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs a server
    Serve(Box<ServeConfig>),
    /// Runs beside an application as a Redis server that is always there: each write runs once, whatever happens to the servers
    Proxy(cli::ProxyArgs),
    /// Runs a cluster of three servers on this machine, until Ctrl-C
    Demo(demo::DemoArgs),
    /// Sets the value of a key
    Put(cli::WriteArgs),
    /// Appends to the value of a key and prints its new length in bytes
    Append(cli::WriteArgs),
    /// Prints the value of a key; exits with 4 if there is none
    Get(cli::KeyArgs),
    /// Deletes a key and prints 1, or 0 if there was none
    Del(cli::KeyArgs),
    /// Shows whether the cluster serves, and the state of each server; exits with 1 if it does not serve
    Status(cli::StatusArgs),
    /// Lists, adds, removes and replaces the servers of the cluster
    Members(cli::MembersArgs),
    /// Leads through an upgrade of all servers, one after the other
    Upgrade(cli::UpgradeArgs),
    /// Makes servers take a snapshot now
    Snapshot(cli::SnapshotArgs),
    /// Copies the data of a Redis or Valkey server into the cluster
    Import(cli::ImportArgs),
    /// Writes all data to a file that Redis and Valkey load
    Export(cli::ExportArgs),
    /// Writes a consistent copy of all data to a file, while the cluster serves
    Backup(cli::BackupArgs),
    /// Shows what has happened in a cluster, from the folder of `quorate backup --continuous`
    History(cli::HistoryArgs),
    /// Creates a data folder for a new cluster from a backup
    Restore(restore::RestoreArgs),
    /// Checks every byte of a stopped server's data folder, or of a backup
    Verify(verify::VerifyArgs),
    /// Creates the key with which the servers of a cluster recognise each other
    Certs(cli::CertsArgs),
    /// Sets passwords without knowing one, on the machine of a server
    Users(cli::UsersArgs),
    /// Skips a write that has ended servers, although one of them cannot be asked
    Skip(cli::SkipArgs),
    /// Starts a new cluster from one server's data, after a majority was lost for good
    Recover(recover::RecoverArgs),
    /// Collects information about a problem
    Debug(cli::DebugArgs),
    /// Measures how fast servers answer, with the program quorate-bench
    Bench(cli::BenchArgs),
    /// Prints a script that completes commands in a shell
    Completions(cli::CompletionsArgs),
    /// Writes the manual pages
    Man(cli::ManArgs),
}

fn main() -> ExitCode {
    let (command, notes) = parse(std::env::args_os().collect()).unwrap_or_else(|error| error.exit());
    // A server and a proxy write the warnings to their log.
    if !matches!(command, Command::Serve(_) | Command::Proxy(_)) {
        notes.warnings().for_each(|warning| quorate_tool::complain(&format!("warning: {warning}")));
    }
    match command {
        Command::Serve(config) if config.check => cli::exit(cli::check(&config)),
        Command::Serve(config) => {
            log_output::start(config.log_format);
            quorate::serve(*config)
        }
        Command::Proxy(args) => cli::exit(cli::proxy(args, &notes)),
        Command::Status(args) => cli::status(&args),
        Command::Demo(args) => cli::exit(demo::demo(&args)),
        Command::Put(args) => cli::exit(cli::put(args)),
        Command::Append(args) => cli::exit(cli::append(args)),
        Command::Get(args) => cli::exit(cli::get(args)),
        Command::Del(args) => cli::exit(cli::del(args)),
        Command::Members(args) => cli::exit(cli::members(args)),
        Command::Upgrade(args) => cli::exit(cli::upgrade(args)),
        Command::Snapshot(args) => cli::exit(cli::snapshot(&args)),
        Command::Import(args) => cli::exit(cli::import(&args)),
        Command::Export(args) => cli::exit(cli::export(&args)),
        Command::Backup(args) => cli::exit(cli::backup(&args)),
        Command::History(args) => cli::exit(quorate_backup::history::history(&args)),
        Command::Restore(args) => cli::exit(restore::restore(&args)),
        Command::Verify(args) => cli::exit(verify::verify(&args)),
        Command::Certs(args) => cli::exit(cli::certs(&args)),
        Command::Users(args) => cli::exit(cli::users(&args)),
        Command::Skip(args) => cli::exit(cli::skip(&args)),
        Command::Recover(args) => cli::exit(recover::recover(&args)),
        Command::Debug(args) => cli::exit(cli::debug(args)),
        Command::Bench(args) => cli::exit(cli::bench(&args)),
        Command::Completions(args) => cli::exit(cli::completions(&args, Cli::command())),
        Command::Man(args) => cli::exit(cli::man(&args, Cli::command())),
    }
}

fn parse(arguments: Vec<OsString>) -> Result<(Command, Notes), clap::Error> {
    let mut cli = Cli::command();
    let (matches, notes) = settings::read(&cli, arguments)?;
    let mut command = Cli::from_arg_matches(&matches)?.command;
    if let (Command::Restore(args), Some(given)) = (&mut command, matches.subcommand_matches("restore")) {
        args.has_servers = given.value_source("servers") != Some(ValueSource::DefaultValue);
    }
    if let Command::Serve(config) = &mut command {
        config.complete(&mut cli, &matches, notes.clone())?;
    }
    Ok((command, notes))
}
