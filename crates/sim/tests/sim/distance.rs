//! Servers that are 100 ms apart, with the default settings.

#![allow(clippy::print_stdout, reason = "the results are printed")]

use std::cell::OnceCell;

use quorate_sim::report::trace::Trace;
use quorate_sim::run::options::Options;
use quorate_sim::run::{Report, run_watched, speed};
use quorate_sim::world::prng::Prng;
use quorate_sim::world::schedule::{MS, Micros, SECOND};

const ROUND_TRIP: Micros = 100 * MS;
/// By this time, the cluster is founded.
const FOUNDED: Micros = 5 * SECOND;

/// Three servers without faults, and clients at all of them. Each message is delayed by half a round trip,
/// plus or minus `jitter`.
fn options(lasts: Micros, jitter: Micros) -> Options {
    let mut options = speed::setting().without_faults();
    (options.nodes, options.faults_last) = (3, FOUNDED + lasts);
    (options.network.delay_min, options.network.delay_max) =
        (ROUND_TRIP / 2 - jitter, ROUND_TRIP / 2 + jitter);
    (options.host.segment_bytes, options.host.log_bytes_max) = (64 << 10, 1 << 20);
    (options.workload.pipelined_clients, options.workload.pipeline_depth) = (12, 1);
    (options.workload.reads, options.workload.append_keys, options.workload.mixed_keys) = (0.6, 8, 8);
    options
}

/// Runs the cluster, and fails if its term changes after it was founded.
fn run_without_election(options: Options) -> Report {
    let founded_in = OnceCell::new();
    let report = run_watched(1, options, &mut Prng::new(1), Trace::default(), |world| {
        if world.now() >= FOUNDED {
            let term = world.highest_term();
            assert_eq!(*founded_in.get_or_init(|| term), term, "an election at {}", world.now());
        }
    });
    assert!(report.violation.is_none(), "{:?}", report.violation);
    report
}

/// `./check --long` sets `QUORATE_DISTANCE_SECONDS` to an hour.
#[test]
#[expect(clippy::disallowed_methods, reason = "the variable only makes the run longer")]
fn jitter_and_load_cause_no_election() {
    let seconds =
        std::env::var("QUORATE_DISTANCE_SECONDS").map_or(60, |text| text.parse().expect("a number"));
    let mut options = options(seconds * SECOND, 25 * MS);
    (options.host.slow_sync, options.host.wake_max) = (0.001, 2 * MS);
    let (_, operations) = run_without_election(options).operations;
    println!("{operations} operations in {seconds} s");
    assert!(operations as u64 > 50 * seconds, "only {operations} operations");
}

#[test]
fn a_read_takes_one_round_trip_at_any_server_while_others_write() {
    let options = options(10 * SECOND, MS);
    let (end, report) = (options.faults_last, run_without_election(options));
    let reads = report.history.operations().iter().filter(|it| it.is_complete() && !it.is_write());
    let timed = reads.filter(|read| (FOUNDED..end).contains(&read.call_at));
    let times: Vec<Micros> = timed.map(|read| read.returned_at - read.call_at).collect();
    assert!(times.len() > 200, "only {} reads", times.len());
    let round_trips = times.iter().sum::<Micros>() as f64 / times.len() as f64 / ROUND_TRIP as f64;
    assert!(round_trips < 1.2, "{round_trips} round trips");
}
