//! The `quorate` binary: the server, the proxy, a demo cluster, and the command-line tools. The tools use a
//! cluster like any other client.
//!
//! This file defines the subcommands and dispatches them. The modules under `cli` implement the subcommands
//! that have no crate of their own:
//!
//! | module | subcommands |
//! |---|---|
//! | `demo` | `demo`: servers on this machine, for a first look and for tests |
//! | `keys` | `put`, `append`, `get` and `del` |
//! | `status` | `status`: the health of the cluster |
//! | `top` | `top`: what causes the work |
//! | `init`, `machines` | the settings of a new cluster, and which machines hold which groups |
//! | `installation` | the settings file of this machine, from which the tools take their defaults |
//! | `config` | `config set`: changes a setting on all servers |
//! | `members`, `upgrade` | membership changes and rolling upgrades |
//! | `proxy`, `check` | `proxy`, and `--check` of the server and the proxy |
//! | `snapshot`, `restore` | snapshots on demand, restores and point-in-time recovery |
//! | `recover`, `skip` | last resorts after a lost majority or a quarantined write |
//! | `certs`, `users` | certificates and passwords |
//! | `import` | `import`, which the crate `quorate-migration` performs |
//! | `debug`, `bench`, `generate` | `debug bundle`, `bench`, `completions` and `man` |
//! | `suggestions` | a test that every command suggested by a message parses |

#![forbid(unsafe_code)]

mod cli;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use quorate::ServeConfig;
use quorate_basis::settings::{self, Notes};

use cli::{demo, recover, restore};
use quorate_backup::verify;
#[cfg(feature = "jemalloc")]
use tikv_jemallocator::Jemalloc;

/// jemalloc returns the memory of deleted keys to the operating system.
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
    /// Writes the settings, the key and the first password of a new cluster, for all its machines
    Init(cli::InitArgs),
    /// Runs a server. In a sharded cluster, runs all servers of this machine and a proxy
    Serve(Box<ServeConfig>),
    /// Runs a proxy that looks like one Redis server to an application, and keeps each write exactly-once
    /// when servers fail
    Proxy(cli::ProxyArgs),
    /// Runs a cluster on this machine, until Ctrl-C. With --temporary, it uses free ports and keeps no data
    Demo(demo::DemoArgs),
    /// Sets the value of a key
    Put(cli::WriteArgs),
    /// Appends to the value of a key and prints its new length in bytes
    Append(cli::WriteArgs),
    /// Prints the value of a key. Exits with 4 if the key does not exist
    Get(cli::KeyArgs),
    /// Deletes a key. Prints 1, or 0 if the key did not exist
    Del(cli::KeyArgs),
    /// Shows whether the cluster serves, and the state of each server. Exits with 1 if the cluster does not
    /// serve
    Status(cli::StatusArgs),
    /// Shows which databases, users, clients, commands, scripts and keys cause the work, and who waits
    Top(cli::TopArgs),
    /// Creates the cluster, and lists, adds, replaces and removes its machines
    Machines(cli::MachinesArgs),
    /// Lists, adds, removes and replaces the servers of one group
    Members(cli::MembersArgs),
    /// Changes a setting on all running servers
    Config(cli::ConfigArgs),
    /// Lists the databases, and sets their memory limits and eviction policies
    Databases(cli::DatabasesArgs),
    /// Guides a rolling upgrade of the machines, one after another
    Upgrade(cli::UpgradeArgs),
    /// Makes servers take a snapshot, and waits until it is durable
    Snapshot(cli::SnapshotArgs),
    /// Migrates a running Redis, Valkey or Quorate into the cluster, or loads RDB files
    Import(cli::ImportArgs),
    /// Writes all data to an RDB file or into a Redis Cluster, or migrates back to Redis or Valkey
    Export(cli::ExportArgs),
    /// Takes a consistent backup while the cluster serves, or keeps an archive for point-in-time recovery
    Backup(cli::BackupArgs),
    /// Lists the writes in an archive of `quorate backup --continuous`: what changed, when, and by which user
    History(cli::HistoryArgs),
    /// Creates a data directory for a new cluster from a backup, or recovers a point in time from an archive
    Restore(restore::RestoreArgs),
    /// Checks every byte of a backup, an archive, or the data directory of a stopped server
    Verify(verify::VerifyArgs),
    /// Creates the cluster key, and certificates for servers and clients
    Certs(cli::CertsArgs),
    /// Sets a user's password without logging in, on the machine of a server
    Users(cli::UsersArgs),
    /// Skips a quarantined write, which has crashed or blocked servers, even if a server cannot confirm that
    /// it has not run the write
    Skip(cli::SkipArgs),
    /// Starts a new cluster from the data of one server, after a majority of the servers was permanently lost
    Recover(recover::RecoverArgs),
    /// Collects diagnostic information from all servers
    Debug(cli::DebugArgs),
    /// Measures how fast servers answer, with the separate binary quorate-bench
    Bench(cli::BenchArgs),
    /// Prints a script that completes quorate's subcommands and flags in a shell
    Completions(cli::CompletionsArgs),
    /// Writes the manual pages of all subcommands to a directory
    Man(cli::ManArgs),
}

fn main() -> ExitCode {
    let (command, notes) = parse(std::env::args_os().collect()).unwrap_or_else(|error| error.exit());
    // A server and a proxy write the warnings to their log output.
    if !matches!(command, Command::Serve(_) | Command::Proxy(_)) {
        notes.warnings().for_each(|warning| quorate_tool::complain(&format!("warning: {warning}")));
    }
    match command {
        Command::Serve(config) if config.check => cli::exit(cli::check(&config)),
        Command::Serve(config) => quorate_supervisor::run(*config),
        Command::Init(args) => cli::exit(cli::init(&args)),
        Command::Machines(args) => cli::exit(cli::machines(&args)),
        Command::Top(args) => cli::exit(cli::top(&args)),
        Command::Databases(args) => cli::exit(cli::databases(&args)),
        Command::Config(args) => cli::exit(cli::config(&args)),
        Command::Proxy(args) => cli::exit(cli::proxy(&args, &notes)),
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

fn parse(mut arguments: Vec<OsString>) -> Result<(Command, Notes), clap::Error> {
    let mut cli = Cli::command();
    let (mut matches, mut notes) = settings::read(&cli, arguments.clone())?;
    let defaults = cli::installation::defaults(&matches);
    let settings_file = defaults.is_some().then(cli::installation::settings_file);
    if let Some(defaults) = defaults {
        let end = arguments.iter().position(|word| word == "--").unwrap_or(arguments.len());
        arguments.splice(end..end, defaults);
        (matches, notes) = settings::read(&cli, arguments)?;
    }
    let mut command = Cli::from_arg_matches(&matches)?.command;
    if let (Command::Restore(args), Some(given)) = (&mut command, matches.subcommand_matches("restore")) {
        args.has_servers = given.value_source("servers") != Some(ValueSource::DefaultValue);
    }
    if let Command::Status(args) = &mut command {
        args.settings = settings_file;
    }
    if let Command::Serve(config) = &mut command {
        config.complete(&mut cli, &matches, notes.clone())?;
    }
    Ok((command, notes))
}
