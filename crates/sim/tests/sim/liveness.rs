//! What counts as a cluster that serves again after the faults.

use quorate_raft::Index;
use quorate_sim::report::trace::Trace;
use quorate_sim::run::options::Options;
use quorate_sim::world::World;
use quorate_sim::world::prng::Prng;
use quorate_sim::world::schedule::SECOND;

/// Three servers with full memory, and a leader.
fn refusing(seed: u64) -> World {
    let mut prng = Prng::new(seed);
    let mut options = Options::swarm(&mut prng).without_faults();
    options.nodes = 3;
    options.workload.operations_max = None;
    options.faults.flags.memory_bytes_max = Some(2);
    let mut world = World::new(options, &mut prng, Trace::default());
    let is_led = |world: &World| world.invariants.committed.index() > Index::ZERO && world.is_short_of_memory;
    assert_eq!(world.run_until(30 * SECOND, is_led), Ok(true));
    world
}

#[test]
fn a_cluster_that_refuses_writes_because_of_full_memory_is_alive() {
    refusing(1).recover().unwrap();
}
