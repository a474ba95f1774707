//! Tests with writes that crash or block the servers that run them. The servers must agree to skip these
//! writes, or copy the data of a server that has run them, and then serve again.

use quorate_sim::report::trace::Trace;
use quorate_sim::run::options::{FaultOptions, Options};
use quorate_sim::run::run_with;
use quorate_sim::sabotage::Sabotage;
use quorate_sim::world::poison::Poison;
use quorate_sim::world::prng::Prng;
use quorate_sim::world::schedule::{MS, SECOND};

use crate::support::{fresh_seeds, numbered};

/// Bytes of the trace in the message of a failed test.
const TRACE_SHOWN: usize = 8_000;

/// How often a line with this text occurs.
fn count(trace: &str, text: &str) -> usize {
    trace.lines().filter(|line| line.contains(text)).count()
}

/// Runs a seed in which a few writes are dangerous, and returns its trace. Panics at a violation.
fn passing_trace(seed: u64, change: impl Fn(&mut Options, &mut Poison, &mut Prng)) -> String {
    let mut prng = Prng::new(seed);
    let mut options = Options::swarm(&mut prng).without_changes().without_faults();
    options.nodes = 3;
    options.faults_last = 30 * SECOND;
    options.faults = FaultOptions::default();
    // The other workloads would report an error reply as a bug.
    let workload = &mut options.workload;
    (workload.transactions, workload.visitors, workload.regulars, workload.relayed, workload.guests) =
        (0, 0, 0, 0, 0);
    workload.known_replies = 0;
    workload.clerks = workload.clerks.max(3);
    workload.operations_max = None;
    let from = prng.between(20, 200);
    let mut poison = Poison { from, to: from + 100, every: 50, blocks: false, spares_from: u64::MAX };
    change(&mut options, &mut poison, &mut prng);
    options.faults.flags.poison = Some(poison);
    let report = run_with(seed, options, &mut prng, Trace::kept());
    if let Some(violation) = report.violation {
        let important = ["crashes in", " starts ", " logs:", "‼", "⇩ Held", "✗", "operator"];
        let lines = report.trace.lines().filter(|line| important.iter().any(|text| line.contains(text)));
        let lines: String = lines.map(|line| format!("{line}\n")).collect();
        // The end of the trace shows what is missing.
        let hidden = lines.chars().count().saturating_sub(TRACE_SHOWN);
        let shown: String = lines.chars().skip(hidden).collect();
        panic!("seed {seed}: {violation}\n{shown}");
    }
    report.trace
}

/// Runs `seeds` and the fresh seeds. Returns, as means for each of `seeds`, how often the dangerous writes
/// have crashed servers, how often a server has learned that a write is skipped, and how many snapshots were
/// installed.
fn passes_with(seeds: &[u64], change: impl Fn(&mut Options, &mut Poison, &mut Prng)) -> (f64, f64, f64) {
    let mut counts = (0, 0, 0);
    for &seed in seeds {
        let trace = passing_trace(seed, &change);
        counts.0 += count(&trace, "crashes in write");
        counts.1 += count(&trace, "no server runs");
        counts.2 += count(&trace, "installed the snapshot");
    }
    for seed in fresh_seeds() {
        passing_trace(seed, &change);
    }
    let mean = |count: usize| count as f64 / seeds.len() as f64;
    (mean(counts.0), mean(counts.1), mean(counts.2))
}

#[test]
fn a_write_that_ends_every_server_is_skipped() {
    let (ends, skips, _) = passes_with(&numbered(1..=8), |_, _, _| ());
    assert!(ends >= 5.0 && skips >= 3.0, "{ends} ends, {skips} skips");
}

#[test]
fn a_write_that_never_ends_is_skipped() {
    let (ends, skips, _) = passes_with(&numbered(11..=18), |_, poison, _| poison.blocks = true);
    assert!(ends >= 5.0 && skips >= 3.0, "{ends} ends, {skips} skips");
}

#[test]
fn a_write_that_one_server_has_run_is_never_skipped() {
    let (ends, skips, snapshots) = passes_with(&numbered(21..=28), |_, poison, _| poison.spares_from = 3);
    assert!(
        ends >= 2.5 && skips == 0.0 && snapshots >= 1.25,
        "{ends} ends, {skips} skips, {snapshots} snapshots"
    );
}

/// Crashes at any time, leader changes, cut links, and short logs.
fn trouble(options: &mut Options, _: &mut Poison, prng: &mut Prng) {
    options.faults = FaultOptions {
        process_crash: Some(prng.between(500, 4_000) * MS),
        power_crash: Some(prng.between(2_000, 10_000) * MS),
        leader_crash: Some(prng.between(1_000, 5_000) * MS),
        partition: Some(prng.between(1_000, 5_000) * MS),
        leave: Some(5 * SECOND),
        lasts_min: 10 * MS,
        lasts_max: 2_000 * MS,
        ..FaultOptions::default()
    };
    options.host.crash_at_effect = 0.001;
    options.host.log_bytes_max = prng.between(10_000, 200_000);
}

/// Like [`trouble`], and one server has enough memory to survive the dangerous writes.
fn trouble_with_one_survivor(options: &mut Options, poison: &mut Poison, prng: &mut Prng) {
    trouble(options, poison, prng);
    poison.spares_from = 3;
}

#[test]
fn the_servers_agree_in_spite_of_crashes() {
    passes_with(&numbered(101..=130), trouble);
}

#[test]
fn the_servers_take_over_data_in_spite_of_crashes() {
    passes_with(&numbered(201..=230), trouble_with_one_survivor);
}

/// The only server that can run the write is behind the start of the others' logs. It cannot promise
/// anything, because it has lost power.
#[test]
fn a_leader_that_has_stopped_at_a_write_sends_its_snapshot() {
    let snapshots = count(&passing_trace(1_417_000_006, trouble_with_one_survivor), "installed the snapshot");
    assert!(snapshots >= 3, "{snapshots} snapshots");
}

/// Runs the correct code under the conditions of a deliberate bug. That the simulator finds the bug shows
/// that these conditions damage the snapshot of such a leader.
#[test]
fn a_leader_that_has_stopped_at_a_write_replaces_its_damaged_snapshot() {
    let conditions = Sabotage::named("stopped-leader-keeps-damage").expect("the catalogue has this bug");
    for seed in numbered(1..=20).into_iter().chain(fresh_seeds()) {
        assert_eq!(conditions.violation(seed), None, "seed {seed}");
    }
}

#[test]
fn the_operator_decides_if_a_server_never_returns() {
    let (ends, skips, _) = passes_with(&numbered(401..=420), |options, poison, prng| {
        trouble(options, poison, prng);
        options.faults.lost = 1;
    });
    assert!(ends >= 2.0 && skips >= 1.0, "{ends} ends, {skips} skips");
}
