//! Servers that shut down without any other fault: no write is lost, and no client gets an error, apart from
//! closed connections. Normal runs shut servers down during all faults.

use quorate_sim::report::trace::Trace;
use quorate_sim::run::options::Options;
use quorate_sim::run::run_with;
use quorate_sim::world::prng::Prng;
use quorate_sim::world::schedule::{MS, SECOND};

#[test]
fn a_shutdown_causes_no_client_errors() {
    let (mut left, mut operations) = (0, 0);
    for seed in 1..=12 {
        let mut prng = Prng::new(seed);
        let mut options = Options::swarm(&mut prng).without_faults();
        options.nodes = if seed % 2 == 0 { 3 } else { 5 };
        options.faults_last = 20 * SECOND;
        options.workload.clerks = 4;
        options.workload.pipelined_clients = 3;
        options.faults.leave = Some(2 * SECOND);
        options.faults.lasts_min = 100 * MS;
        options.faults.lasts_max = 500 * MS;
        let report = run_with(seed, options, &mut prng, Trace::default());
        if let Some(violation) = report.violation {
            panic!("seed {seed}: {violation}");
        }
        assert_eq!(report.counts.errors, 0, "seed {seed}: clients got errors");
        left += report.counts.left;
        operations += report.operations.1;
    }
    assert!(left > 80, "only {left} servers shut down cleanly");
    assert!(operations > 2_000, "{operations} operations");
}
