//! Runs one seed: the fault phase, the recovery, and the checks at the end.

pub mod case;
pub mod duration;
pub mod flags;
pub mod options;
pub mod overrides;
pub mod shrink;
pub mod speed;
mod swarm;

use std::panic::{self, AssertUnwindSafe};

use crate::checks::effects::Effects;
use crate::checks::history::History;
use crate::checks::liveness::ELECTION_TIMEOUT;
use crate::invariants::Violation;
use crate::report::explain::Explanation;
use crate::report::timeline::Timeline;
use crate::report::trace::Trace;
use crate::run::options::Options;
use crate::world::prng::Prng;
use crate::world::schedule::Micros;
use crate::world::{Counts, World};

/// In at least this share of the seeds, [`Report::has_served_quickly`] must hold.
pub const SERVED_QUICKLY_MIN: f64 = 0.95;

#[derive(Debug)]
pub struct Report {
    pub seed: u64,
    /// How long the run lasted, in virtual time.
    pub simulated: Micros,
    /// The time from the end of the faults to the first operation that was served.
    pub served_after: Option<Micros>,
    /// The number of all operations, and the number of operations with a known outcome.
    pub operations: (usize, usize),
    pub counts: Counts,
    pub violation: Option<Violation>,
    /// The lines of the trace, if they were kept.
    pub trace: String,
    pub history: History,
    /// When each operation took effect, according to the log.
    pub effects: Option<Effects>,
    pub timeline: Timeline,
    /// The operations that contradict each other, if the clients' history is wrong.
    pub explanation: Option<Explanation>,
}

impl Report {
    /// The cluster has served again within two election timeouts after the faults ended.
    pub fn has_served_quickly(&self) -> bool {
        self.served_after.is_some_and(|after| after <= 2 * ELECTION_TIMEOUT)
    }
}

pub fn run(seed: u64, trace: Trace) -> Report {
    let mut prng = Prng::new(seed);
    let options = Options::swarm(&mut prng);
    run_with(seed, options, &mut prng, trace)
}

pub fn run_with(seed: u64, options: Options, prng: &mut Prng, trace: Trace) -> Report {
    run_watched(seed, options, prng, trace, |_| ())
}

/// Runs one seed, and calls `watch` after each event of the fault phase.
pub fn run_watched(
    seed: u64,
    options: Options,
    prng: &mut Prng,
    mut trace: Trace,
    watch: impl Fn(&World),
) -> Report {
    trace.line(0, format_args!("seed {seed}: {options:?}"));
    if options.variation != 0 {
        *prng = Prng::new(prng.draw() ^ options.variation);
    }
    let mut world = World::new(options, prng, trace);
    // A failed assertion in the code under test is a result like any other. It must not hide the trace.
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| whole(&mut world, watch)));
    let (served_after, violation) = match outcome {
        Ok(Ok(served_after)) => (Some(served_after), None),
        Ok(Err(violation)) => (None, Some(violation)),
        Err(payload) => (None, Some(Violation::of_panic(&*payload))),
    };
    if let Some(violation) = &violation {
        let details = violation.to_string();
        world.line(format_args!("✗ {details}"));
    }
    let operations = (world.history().operations().len(), world.history().completed());
    Report {
        seed,
        simulated: world.now(),
        served_after,
        operations,
        counts: world.counts(),
        violation,
        trace: world.trace.into_text(),
        history: world.history,
        effects: world.effects,
        timeline: world.timeline,
        explanation: world.explanation,
    }
}

fn whole(world: &mut World, watch: impl Fn(&World)) -> Result<Micros, Violation> {
    let look_on = |world: &World| {
        watch(world);
        false
    };
    world.run_until(world.options.faults_last, look_on)?;
    world.recover()
}
