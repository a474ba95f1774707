//! The command line of the simulator. Only the binary reads the real clock and starts threads; a run is one
//! thread.

mod cli;

use std::io::{self, Write as _};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::anyhow;
use clap::{Parser, Subcommand};
use cli::parallel;
use cli::report::print_report;
use cli::sabotage::Search;
use cli::scenarios::{self, SeedArgs};
use cli::show::{CaseArgs, OutputArgs, check, show};
use quorate_sim::lab::{Outcome, SCENARIOS};
use quorate_sim::report::trace::Trace;
use quorate_sim::run::case::Case;
use quorate_sim::run::overrides::Override;
use quorate_sim::run::shrink;
use quorate_sim::run::speed::{self, CALM_OPERATIONS_A_SECOND_MIN, Calm};
use quorate_sim::run::{Report, SERVED_QUICKLY_MIN};
use quorate_sim::world::schedule::SECOND;
use quorate_sim::{explore, migrations, sabotage};

/// Runs whole clusters on a virtual clock, injects faults, and checks what the database promises.
#[derive(Parser)]
#[command(name = "quorate-sim", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs one seed.
    Run {
        #[command(flatten)]
        which: CaseArgs,
        #[command(flatten)]
        shown: OutputArgs,
    },
    /// Finds a smaller run that fails in the same way: fewer faults, servers, clients and operations.
    Shrink {
        #[command(flatten)]
        which: CaseArgs,
        /// How many runs to try.
        #[arg(long, default_value_t = shrink::ATTEMPTS)]
        attempts: u64,
    },
    /// Checks a history that `run --history` wrote.
    Check {
        /// The history file.
        file: PathBuf,
    },
    /// Runs many seeds; stops at the first violation.
    Seeds {
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// How many seeds.
        #[arg(long)]
        count: u64,
        /// How many seeds to run in parallel.
        #[arg(long, default_value_t = parallel::JOBS)]
        jobs: u64,
        /// Continue after a violation.
        #[arg(long)]
        keep_going: bool,
        /// Change an option of every seed, as for `run`; can be repeated.
        #[arg(long, value_name = "PATH=VALUE")]
        set: Vec<Override>,
    },
    /// Runs the tests of the MIT course, each with the limits of the course and our own.
    Lab {
        /// Run only this test.
        name: Option<String>,
        /// Print the names of the tests and run nothing.
        #[arg(long)]
        list: bool,
        /// Decides everything that the test scripts leave open.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Switches a deliberate bug on and tries seeds until the bug is found.
    Sabotage {
        /// The name of the bug.
        #[arg(required_unless_present_any = ["list", "all"])]
        name: Option<String>,
        /// Print the names of the bugs, each with the simulation that finds it.
        #[arg(long)]
        list: bool,
        /// Find every bug of every simulation, two at a time.
        #[arg(long, conflicts_with = "name")]
        all: bool,
        /// The first seed [default: the recorded seed of the bug, and then 1]
        #[arg(long)]
        from: Option<u64>,
        /// The bug must be found within this many seeds.
        #[arg(long, default_value_t = sabotage::SEEDS)]
        seeds: u64,
        /// Run only the first seed, and print one line per event.
        #[arg(long)]
        trace: bool,
    },
    /// Simulates migrations between a source and a cluster, with commands that crash, sleep and come late.
    Moves {
        #[command(flatten)]
        seeds: SeedArgs,
        /// Let two sources with users compete for the same databases.
        #[arg(long, conflicts_with = "sabotage")]
        shared: bool,
        /// The source is a Redis Cluster whose slots move and whose masters fail
        #[arg(long, conflicts_with = "shared")]
        redis_cluster: bool,
    },
    /// Simulates a sharded cluster behind two proxies, while its servers are killed and frozen.
    Groups {
        #[command(flatten)]
        seeds: SeedArgs,
        /// Print what applications, proxies and servers send each other during the first seed.
        #[arg(long, conflicts_with = "sabotage")]
        trace: bool,
        /// Give the proxies the setting of the same name.
        #[arg(long, conflicts_with = "sabotage")]
        parallel_groups: bool,
        /// Give most clusters the setting of the same name.
        #[arg(long, conflicts_with_all = ["sabotage", "parallel_groups"])]
        whole_database_0: bool,
        /// Split groups while applications use them.
        #[arg(long, conflicts_with_all = ["parallel_groups", "whole_database_0"])]
        splits: bool,
    },
    /// Simulates groups that move between machines, with commands that are killed and run at once.
    Machines {
        #[command(flatten)]
        seeds: SeedArgs,
    },
    /// Tries every order of events of a few real nodes. Takes minutes and up to half a gigabyte of memory.
    Explore {
        /// Only the searches for stale reads, with and without their deliberate bugs.
        #[arg(long)]
        reads: bool,
    },
    /// Measures the speed of the simulator on one thread: five servers, five Clerks, faults and checks.
    Speed {
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// How many seeds.
        #[arg(long, default_value_t = 10)]
        count: u64,
    },
    /// Runs one seed twice and compares the traces byte by byte.
    Determinism {
        /// The seed.
        #[arg(long)]
        seed: u64,
    },
}

fn main() -> ExitCode {
    // A panic of the code under test is reported with its seed.
    std::panic::set_hook(Box::new(|_| {}));
    match execute(Arguments::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let is_closed_pipe = error
                .downcast_ref::<io::Error>()
                .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe);
            // A reader that closes the pipe early (`| head`) has seen enough.
            if !is_closed_pipe {
                let _ = writeln!(io::stderr(), "{error:#}");
            }
            ExitCode::from(2)
        }
    }
}

/// Returns true if nothing was violated.
fn execute(command: Command) -> anyhow::Result<bool> {
    let mut out = io::stdout().lock();
    let done = match command {
        Command::Run { which, shown } => return show(&mut out, &which.case(), &shown),
        Command::Shrink { which, attempts } => {
            return cli::shrink::shrink_and_print(&mut out, &which.case(), attempts);
        }
        Command::Check { file } => return check(&mut out, &file),
        Command::Seeds { from, count, jobs, keep_going, set } => {
            let first = Case { overrides: set, ..Case::of_seed(from) };
            first.options()?;
            run_seeds(&mut out, &first, count, jobs, keep_going)
        }
        Command::Lab { list: true, .. } => {
            SCENARIOS.iter().try_for_each(|test| writeln!(out, "{test}")).map(|()| true)
        }
        Command::Lab { name, list: false, seed } => lab(&mut out, name.as_deref(), seed),
        Command::Sabotage { list: true, .. } => cli::sabotage::list(&mut out),
        Command::Sabotage { all: true, from, seeds, .. } => Search { from, seeds }.all(&mut out, None),
        Command::Sabotage { name, from, trace: true, .. } => {
            let name = name.unwrap_or_default();
            let sabotage = cli::show::sabotage(&name).map_err(|why| anyhow!("{name}: {why}"))?;
            let seed = from.or(sabotage.seed).unwrap_or(1);
            let case = Case { sabotage: Some(sabotage), ..Case::of_seed(seed) };
            // Here a violation is the expected result.
            return Ok(!show(&mut out, &case, &OutputArgs { trace: true, ..OutputArgs::default() })?);
        }
        Command::Sabotage { name, from, seeds, .. } => {
            Search { from, seeds }.one(&mut out, &name.unwrap_or_default())
        }
        Command::Groups { seeds, .. } if seeds.sabotage => seeds.search().all(&mut out, Some("groups")),
        Command::Groups { seeds, trace, parallel_groups, whole_database_0, splits } => {
            let setup = scenarios::setup(parallel_groups, whole_database_0, splits);
            let run = if trace { scenarios::trace_groups } else { scenarios::groups };
            run(&mut out, seeds, setup)
        }
        Command::Machines { seeds } if seeds.sabotage => seeds.search().all(&mut out, Some("machines")),
        Command::Machines { seeds } => scenarios::machines(&mut out, seeds),
        Command::Moves { seeds, .. } if seeds.sabotage => seeds.search().all(&mut out, Some("moves")),
        Command::Moves { seeds, shared: true, .. } => {
            scenarios::moves(&mut out, seeds, migrations::run_shared)
        }
        Command::Moves { seeds, redis_cluster: true, .. } => {
            scenarios::moves(&mut out, seeds, migrations::run_sharded)
        }
        Command::Moves { seeds, .. } => scenarios::moves(&mut out, seeds, migrations::run),
        Command::Explore { reads } => explore_all(&mut out, reads),
        Command::Speed { from, count } => speed(&mut out, from, count),
        Command::Determinism { seed } => cli::determinism::compare(&mut out, seed),
    };
    Ok(done?)
}

fn explore_all(out: &mut impl io::Write, is_reads_only: bool) -> io::Result<bool> {
    let mut is_sound = true;
    for (bug, bounds) in explore::read_bugs() {
        let report = explore::run_sabotaged(&bounds, explore::Sabotage::Named(bug));
        writeln!(out, "with the deliberate bug {bug}: {bounds}\n{report}")?;
        is_sound &= report.violation.is_some();
    }
    let mut searches = Vec::from(explore::read_bugs().map(|(_, bounds)| bounds));
    searches.extend(explore::reads_by_hand());
    searches.extend(if is_reads_only { Vec::new() } else { explore::by_hand().into() });
    for bounds in searches {
        let report = explore::run(&bounds);
        writeln!(out, "{bounds}\n{report}")?;
        is_sound &= report.violation.is_none() && report.is_complete;
    }
    Ok(is_sound)
}

#[derive(Default)]
struct Totals {
    seeds: u64,
    violations: u64,
    simulated: u64,
    operations: usize,
    crashes: u64,
    partitions: u64,
    served_quickly: u64,
}

/// The fewest seeds for which `SERVED_QUICKLY_MIN` is checked.
const SHARE_MEANS_SOMETHING_FROM: u64 = 100;

impl Totals {
    fn mostly_served_quickly(&self) -> bool {
        self.served_quickly as f64 >= SERVED_QUICKLY_MIN * self.seeds as f64
    }

    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.violations += u64::from(report.violation.is_some());
        self.simulated += report.simulated;
        self.operations += report.operations.1;
        self.crashes += report.counts.crashes;
        self.partitions += report.counts.partitions;
        self.served_quickly += u64::from(report.has_served_quickly());
    }
}

#[expect(clippy::disallowed_types, reason = "the speed of the seeds is reported")]
fn run_seeds(
    out: &mut impl io::Write,
    first: &Case,
    count: u64,
    jobs: u64,
    keep_going: bool,
) -> io::Result<bool> {
    let from = first.seed;
    let began = std::time::Instant::now();
    let mut totals = Totals::default();
    let cases = (from..from.saturating_add(count)).map(|seed| Case { seed, ..first.clone() });
    let run = |case: Case| (case.run(Trace::default()), case);
    parallel::run(cases, jobs, run, |(report, case)| {
        let report = report.map_err(io::Error::other)?;
        totals.add(&report);
        if report.violation.is_some() {
            print_report(&mut io::stderr(), Some(&case), &report)?;
            if !keep_going {
                return Ok(ControlFlow::Break(()));
            }
        } else if totals.seeds % 100 == 0 {
            let rate = totals.seeds as f64 / began.elapsed().as_secs_f64();
            writeln!(io::stderr(), "{} of {count} seeds, {rate:.1} per second", totals.seeds)?;
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let seconds = began.elapsed().as_secs_f64();
    writeln!(
        out,
        "{} seeds from {from}: {} violations; {:.2} simulated hours in {seconds:.1} s ({:.0} simulated seconds per \
         second, {:.1} seeds per second); {} operations, {} crashes; served within 2 election timeouts after the \
         faults in {:.1} %",
        totals.seeds,
        totals.violations,
        totals.simulated as f64 / SECOND as f64 / 3_600.0,
        totals.simulated as f64 / SECOND as f64 / seconds,
        totals.seeds as f64 / seconds,
        totals.operations,
        totals.crashes,
        100.0 * totals.served_quickly as f64 / totals.seeds.max(1) as f64,
    )?;
    if totals.seeds >= SHARE_MEANS_SOMETHING_FROM && !totals.mostly_served_quickly() {
        writeln!(out, "VIOLATION of liveness: less than {:.0} %", 100.0 * SERVED_QUICKLY_MIN)?;
        return Ok(false);
    }
    Ok(totals.violations == 0)
}

#[expect(clippy::disallowed_types, reason = "this measures real time")]
fn speed(out: &mut impl io::Write, from: u64, count: u64) -> io::Result<bool> {
    let mut totals = Totals::default();
    let mut calm = Calm::default();
    let (began, spent) = (std::time::Instant::now(), processor_time());
    for seed in from..from.saturating_add(count) {
        let (report, its_calm) = speed::run(seed);
        totals.add(&report);
        calm.lasted += its_calm.lasted;
        calm.operations += its_calm.operations;
        if report.violation.is_some() {
            print_report(out, None, &report)?;
            return Ok(false);
        }
    }
    let (seconds, processor_seconds) = (began.elapsed().as_secs_f64(), processor_time() - spent);
    let simulated = totals.simulated as f64 / SECOND as f64;
    let (calm_seconds, calm_rate) = (calm.lasted as f64 / SECOND as f64, calm.a_second());
    writeln!(
        out,
        "{} runs of five servers and five Clerks from seed {from}: {simulated:.1} simulated seconds in \
         {seconds:.2} s ({:.0} per second) and {processor_seconds:.2} s of CPU time ({:.0} per second); \
         {} operations, {} crashes, {} partitions; without an active fault ({calm_seconds:.1} simulated \
         seconds): {} operations, {calm_rate:.1} per simulated second",
        totals.seeds,
        simulated / seconds,
        simulated / processor_seconds,
        totals.operations,
        totals.crashes,
        totals.partitions,
        calm.operations,
    )?;
    Ok(calm_rate >= CALM_OPERATIONS_A_SECOND_MIN)
}

/// The CPU time of this thread in seconds.
fn processor_time() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn lab(out: &mut impl io::Write, name: Option<&str>, seed: u64) -> io::Result<bool> {
    let mut wanted = SCENARIOS.iter().filter(|test| name.is_none_or(|name| name == test.name)).peekable();
    if wanted.peek().is_none() {
        writeln!(out, "no such test; see `quorate-sim lab --list`")?;
        return Ok(false);
    }
    let mut all_hold = true;
    for test in wanted {
        let outcome = test.run(seed);
        all_hold &= !matches!(outcome, Outcome::Failed(_));
        writeln!(out, "{}  {outcome}", test.name)?;
        out.flush()?;
    }
    Ok(all_hold)
}
