//! `quorate-sim sabotage`: lists the deliberate bugs, and searches for them.

use std::io::{self, Write};
use std::ops::ControlFlow;

use quorate_sim::sabotage::{Found, SABOTAGES, Sabotage, Simulation};

use super::parallel;

pub(crate) fn list(out: &mut impl Write) -> io::Result<bool> {
    SABOTAGES.iter().try_for_each(|sabotage| writeln!(out, "{sabotage}"))?;
    Ok(true)
}

/// The seeds that a search tries.
#[derive(Clone, Copy)]
pub(crate) struct Search {
    /// Without a first seed, the search tries the recorded seed, and then begins at 1.
    pub(crate) from: Option<u64>,
    pub(crate) seeds: u64,
}

impl Search {
    fn first(self) -> u64 {
        self.from.unwrap_or(1)
    }

    fn find(self, sabotage: &Sabotage) -> Option<Found> {
        let recorded = sabotage.seed.filter(|_| self.from.is_none());
        sabotage.hunt(recorded.into_iter().chain(self.first()..self.first().saturating_add(self.seeds)))
    }

    fn print(self, out: &mut impl Write, sabotage: &Sabotage, found: Option<&Found>) -> io::Result<()> {
        let (name, simulation, from) = (sabotage.name, sabotage.simulation.subcommand(), self.first());
        match found {
            Some(Found { seed, by, void }) => {
                writeln!(out, "{name} ({simulation}): found by seed {seed}: {by}")?;
                if self.from.is_none() && sabotage.seed != Some(*seed) {
                    writeln!(out, "  record seed {seed} in the catalogue")?;
                }
                for (seed, violation) in void {
                    writeln!(out, "  seed {seed} also fails without the bug: {violation}")?;
                }
            }
            None => {
                writeln!(out, "{name} ({simulation}): NOT FOUND within {} seeds from {from}", self.seeds)?;
            }
        }
        out.flush()
    }

    /// Looks for the bug with this name. Returns false if it was not found.
    pub(crate) fn one(self, out: &mut impl Write, name: &str) -> io::Result<bool> {
        if !SABOTAGES.iter().any(|sabotage| sabotage.name == name) {
            writeln!(out, "{name}: no such bug; see --list")?;
            return Ok(false);
        }
        for sabotage in SABOTAGES.iter().filter(|sabotage| sabotage.name == name) {
            let found = self.find(sabotage);
            self.print(out, sabotage, found.as_ref())?;
            let Some(Found { seed, .. }) = found else { return Ok(false) };
            if let Simulation::Clusters(_) = sabotage.simulation {
                writeln!(out, "  replay: quorate-sim sabotage {name} --from {seed} --trace")?;
                writeln!(out, "  shrink: quorate-sim shrink --seed {seed} --sabotage {name}")?;
            }
        }
        Ok(true)
    }

    /// Looks for every bug, or for those of the simulation with this subcommand. Returns false if one was not
    /// found.
    pub(crate) fn all(self, out: &mut impl Write, subcommand: Option<&str>) -> io::Result<bool> {
        let is_wanted = |it: &&Sabotage| subcommand.is_none_or(|name| name == it.simulation.subcommand());
        let mut are_found = true;
        let search = |sabotage| (sabotage, self.find(sabotage));
        parallel::run(SABOTAGES.iter().filter(is_wanted), parallel::JOBS, search, |(sabotage, found)| {
            are_found &= found.is_some();
            self.print(out, sabotage, found.as_ref()).map(|()| ControlFlow::Continue(()))
        })?;
        Ok(are_found)
    }
}
