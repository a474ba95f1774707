//! `quorate-sim groups`, `machines` and `moves`: run seeds of the simulations beside the main one. Each
//! function returns false if a seed fails.

use std::fmt::Display;
use std::io::{self, Write};

use clap::Args;
use quorate_sim::groups::{self, Setup};
use quorate_sim::machines;
use quorate_sim::migrations::{self, Summary};
use quorate_sim::sabotage::SEEDS;

use super::sabotage::Search;

#[derive(Args, Clone, Copy)]
pub(crate) struct SeedArgs {
    /// The first seed [default: 1]
    #[arg(long)]
    from: Option<u64>,
    /// How many seeds.
    #[arg(long, default_value_t = 1_000)]
    count: u64,
    /// Find every deliberate bug of this simulation instead.
    #[arg(long)]
    pub(crate) sabotage: bool,
}

impl SeedArgs {
    fn first(self) -> u64 {
        self.from.unwrap_or(1)
    }

    pub(crate) fn search(self) -> Search {
        Search { from: self.from, seeds: SEEDS }
    }

    /// Runs the seeds, and prints the first violation. Returns true if all seeds pass.
    fn pass<E: Display>(
        self,
        out: &mut impl Write,
        mut run: impl FnMut(u64) -> Result<(), E>,
    ) -> io::Result<bool> {
        for seed in self.first()..self.first().saturating_add(self.count) {
            if let Err(violation) = run(seed) {
                writeln!(out, "{violation}\nseed {seed} fails")?;
                return Ok(false);
            }
        }
        Ok(true)
    }
}

pub(crate) fn setup(parallel_groups: bool, whole_database_0: bool, splits: bool) -> Setup {
    match (parallel_groups, whole_database_0) {
        _ if splits => Setup::Splits,
        (_, true) => Setup::WholeDatabase0,
        (true, false) => Setup::ParallelGroups,
        (false, false) => Setup::Default,
    }
}

pub(crate) fn groups(out: &mut impl Write, seeds: SeedArgs, setup: Setup) -> io::Result<bool> {
    let mut writes = 0;
    let pass =
        seeds.pass(out, |seed| groups::run(seed, setup).map(|more| writes += more.iter().sum::<u64>()))?;
    if pass {
        writeln!(out, "{} seeds pass: {writes} writes", seeds.count)?;
    }
    Ok(pass)
}

/// Runs the first seed and prints its trace.
pub(crate) fn trace_groups(out: &mut impl Write, seeds: SeedArgs, setup: Setup) -> io::Result<bool> {
    out.write_all(groups::trace(seeds.first(), setup).as_bytes())?;
    groups(out, SeedArgs { count: 1, ..seeds }, setup)
}

pub(crate) fn machines(out: &mut impl Write, seeds: SeedArgs) -> io::Result<bool> {
    let mut changes = 0;
    let pass = seeds.pass(out, |seed| machines::run(seed).map(|more| changes += more))?;
    if pass {
        writeln!(out, "{} seeds pass: {changes} changes of members", seeds.count)?;
    }
    Ok(pass)
}

pub(crate) fn moves(out: &mut impl Write, seeds: SeedArgs, run: migrations::Scenario) -> io::Result<bool> {
    let mut all = Summary::default();
    let mut add = |Summary { confirmed, taken_over, given_back, handed_over }| {
        all.confirmed += confirmed;
        all.taken_over += taken_over;
        all.given_back += given_back;
        all.handed_over += handed_over;
    };
    if !seeds.pass(out, |seed| run(seed).map(&mut add))? {
        return Ok(false);
    }
    let count = seeds.count;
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
