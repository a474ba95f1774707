//! The runs with which `quorate-sim speed` measures the simulator.

use quorate_sim::report::trace::Trace;
use quorate_sim::run::run_watched;
use quorate_sim::run::speed::{CALM_OPERATIONS_A_SECOND_MIN, run, setting};
use quorate_sim::world::prng::Prng;

#[test]
fn the_speed_test_has_busy_clients_and_enough_faults() {
    let (report, calm) = run(1);
    assert_eq!(report.violation, None);
    assert!(calm.a_second() >= CALM_OPERATIONS_A_SECOND_MIN, "{calm:?}");
    // Both kinds of time must occur.
    let faults_last = setting().faults_last;
    assert!(calm.lasted >= faults_last / 10 && calm.lasted <= faults_last * 9 / 10, "{calm:?}");
    assert!(report.counts.crashes >= 10 && report.counts.partitions >= 5, "{:?}", report.counts);
}

#[test]
fn watching_a_run_does_not_change_it() {
    let (watched, _) = run(2);
    let unwatched = run_watched(2, setting(), &mut Prng::new(2), Trace::default(), |_| ());
    assert_eq!(watched.counts.events, unwatched.counts.events);
    assert_eq!(watched.operations, unwatched.operations);
}
