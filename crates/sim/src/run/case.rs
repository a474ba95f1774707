//! A run as the command line describes it: a seed, perhaps with a deliberate bug and changed options. It
//! prints itself in the form that the command line accepts.

use std::fmt;

use crate::report::trace::Trace;
use crate::run::options::Options;
use crate::run::overrides::{Override, Refused, apply};
use crate::run::{Report, run_with};
use crate::sabotage::Sabotage;
use crate::world::prng::Prng;

#[derive(Clone)]
pub struct Case {
    pub seed: u64,
    /// The deliberate bug. The options are drawn so that the bug can have an effect.
    pub sabotage: Option<&'static Sabotage>,
    /// Changed options, in this order.
    pub overrides: Vec<Override>,
}

impl Case {
    pub fn of_seed(seed: u64) -> Self {
        Self { seed, sabotage: None, overrides: Vec::new() }
    }

    /// The options, and the random stream for the rest of the run.
    pub fn options(&self) -> Result<(Options, Prng), Refused> {
        let (mut options, prng) = match self.sabotage {
            Some(sabotage) => sabotage.swarm(self.seed),
            None => {
                let mut prng = Prng::new(self.seed);
                (Options::swarm(&mut prng), prng)
            }
        };
        apply(&self.overrides, &mut options)?;
        Ok((options, prng))
    }

    pub fn run(&self, trace: Trace) -> Result<Report, Refused> {
        let (options, mut prng) = self.options()?;
        Ok(match self.sabotage {
            Some(sabotage) => sabotage.run_with(self.seed, options, &mut prng, trace),
            None => run_with(self.seed, options, &mut prng, trace),
        })
    }
}

/// Prints, for example, `--seed 4 --sabotage read-without-round --set nodes=3`.
impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--seed {}", self.seed)?;
        if let Some(sabotage) = self.sabotage {
            write!(f, " --sabotage {}", sabotage.name)?;
        }
        self.overrides.iter().try_for_each(|one| match one.value.contains('[') {
            // The shell would expand the brackets.
            true => write!(f, " --set '{one}'"),
            false => write!(f, " --set {one}"),
        })
    }
}
