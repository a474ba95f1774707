//! Servers that shut down without any other fault: no write is lost, and no client gets an error, apart from
//! closed connections. Normal runs shut servers down during all faults.

use quorate_sim::world::schedule::{MS, SECOND};

use crate::support::{numbered, passed};

#[test]
fn a_shutdown_causes_no_client_errors() {
    let (seeds, mut left, mut operations) = (numbered(1..=12), 0, 0);
    for &seed in &seeds {
        let report = passed(seed, |options| {
            *options = options.without_faults();
            options.nodes = if seed % 2 == 0 { 3 } else { 5 };
            options.faults_last = 20 * SECOND;
            options.workload.clerks = 4;
            options.workload.pipelined_clients = 3;
            options.faults.leave = Some(2 * SECOND);
            options.faults.lasts_min = 100 * MS;
            options.faults.lasts_max = 500 * MS;
        });
        assert_eq!(report.counts.errors, 0, "seed {seed}: clients got errors");
        left += report.counts.left;
        operations += report.operations.1;
    }
    assert!(3 * left > 20 * seeds.len() as u64, "only {left} servers shut down cleanly");
    assert!(operations > 170 * seeds.len(), "{operations} operations");
}
