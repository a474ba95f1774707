//! The simulator finds deliberate bugs with their recorded seeds, and the product contains no such bug.

#![allow(clippy::print_stdout, reason = "the results are printed")]

use std::collections::BTreeSet;
use std::process::Command;

use quorate_sim::sabotage::{Bug, SABOTAGES, SEEDS, Sabotage, Simulation};

use crate::support::numbered;

/// How many seeds of the main simulation a test searches, if this seed has once found the bug. With more
/// seeds, the test would not notice that a bug has become much harder to find.
fn cluster_seeds(recorded: u64) -> u64 {
    (5 * recorded).min(60)
}

/// Returns false if neither the recorded seed nor a search finds the bug.
fn is_found(sabotage: &Sabotage, recorded: u64) -> bool {
    let name = sabotage.name;
    if let Some(found) = sabotage.hunt([recorded]) {
        println!("{name}: seed {recorded}: {}", found.by);
        return true;
    }
    println!("{name}: seed {recorded} no longer finds this bug, so other seeds are tried");
    let seeds =
        if let Simulation::Clusters(_) = sabotage.simulation { cluster_seeds(recorded) } else { SEEDS };
    let found = sabotage.hunt(1..=seeds);
    found.inspect(|found| println!("{name}: record seed {} in the catalogue", found.seed)).is_some()
}

/// Finds the bugs of the simulation with this subcommand. They are divided into `parts`, counted from 1.
fn find(subcommand: &str, part: usize, parts: usize) {
    let own = SABOTAGES.iter().filter(|sabotage| sabotage.simulation.subcommand() == subcommand);
    let tested = own.filter_map(|it| Some((it, it.seed?)));
    let bugs: Vec<_> = tested.skip(part - 1).step_by(parts).collect();
    assert!(!bugs.is_empty(), "this test looks for no bug");
    let missed: Vec<&str> =
        bugs.iter().filter(|(it, seed)| !is_found(it, *seed)).map(|(it, _)| it.name).collect();
    assert!(missed.is_empty(), "not found: {missed:?}; `quorate-sim sabotage NAME` searches for one bug");
}

/// One test for each part, so that they run in parallel.
macro_rules! parts {
    ($($name:ident: $subcommand:literal, $part:literal of $parts:literal,)*) => {
        $(#[test]
        fn $name() {
            find($subcommand, $part, $parts);
        })*
    };
}

parts! {
    the_bugs_of_clusters_are_found_1: "seeds", 1 of 4,
    the_bugs_of_clusters_are_found_2: "seeds", 2 of 4,
    the_bugs_of_clusters_are_found_3: "seeds", 3 of 4,
    the_bugs_of_clusters_are_found_4: "seeds", 4 of 4,
    the_bugs_of_groups_are_found_1: "groups", 1 of 4,
    the_bugs_of_groups_are_found_2: "groups", 2 of 4,
    the_bugs_of_groups_are_found_3: "groups", 3 of 4,
    the_bugs_of_groups_are_found_4: "groups", 4 of 4,
    the_bugs_of_machines_are_found: "machines", 1 of 1,
    the_bugs_of_migrations_are_found: "moves", 1 of 1,
}

fn pass_under_the_conditions_of(bug: &str, seeds: impl IntoIterator<Item = u64>) {
    let sabotage = Sabotage::named(bug).expect("a bug of the list");
    for seed in seeds {
        assert_eq!(sabotage.violation(seed), None, "seed {seed}");
    }
}

#[test]
fn collections_that_span_many_blocks_survive_snapshots() {
    pass_under_the_conditions_of("value-cut-at-block", numbered(2..=4));
}

#[test]
fn a_leader_whose_ticks_are_late_stays_leader() {
    pass_under_the_conditions_of("heartbeat-behind-late-ticks", 1..=5);
}

/// In this seed, the leader also deletes entries that the restarted server has not applied yet.
#[test]
fn a_restarted_server_gets_ready_at_full_load() {
    pass_under_the_conditions_of("slow-backlog-not-paced", [1]);
}

#[test]
fn a_child_that_is_half_as_fast_as_the_writers_catches_up() {
    pass_under_the_conditions_of("child-not-paced", [3]);
}

#[test]
fn a_restarted_server_gets_ready_beside_large_batches() {
    pass_under_the_conditions_of("slow-entry-outruns-pace", [21, 45]);
}

#[test]
fn retries_of_relays_keep_their_promises() {
    pass_under_the_conditions_of("once-overtakes-retry", [1, 2, 3, 50]);
}

#[test]
fn servers_start_from_the_snapshots_that_they_write_at_a_stop() {
    pass_under_the_conditions_of("last-compaction-too-far", numbered(1..=20));
}

/// The conditions of these bugs once drew options with which correct code could not pass.
#[test]
fn conditions_ask_nothing_impossible() {
    pass_under_the_conditions_of("silent-pre-vote", [53]);
    pass_under_the_conditions_of("own-victims", [2]);
    pass_under_the_conditions_of("refused-left-out", [25]);
    pass_under_the_conditions_of("silent-while-busy", (1..=8).chain([83, 137]));
}

/// In this seed, a client loses its element to another server while the next client's command is paused.
#[test]
fn a_pause_lets_no_blocked_client_overtake_an_earlier_one() {
    pass_under_the_conditions_of("message-dropped", [41]);
}

/// `run --sabotage` selects a bug of the main simulation by its name.
#[test]
fn names_are_unique() {
    let mut names = BTreeSet::new();
    for sabotage in SABOTAGES.iter().filter(|it| matches!(it.simulation, Simulation::Clusters(_))) {
        assert!(names.insert(sabotage.name), "{} has two rows", sabotage.name);
    }
}

/// The code asks for a bug by its name, so a misspelled bug would never be on. The tests above notice that
/// only for the bugs that they run.
#[test]
fn the_code_knows_every_bug_by_name() {
    let code = concat!(
        include_str!("../../../raft/src/sabotage.rs"),
        include_str!("../../../replica/src/sabotage.rs"),
        include_str!("../../../replica/src/sabotage/state_machine.rs"),
        include_str!("../../../storage/src/sabotage.rs"),
        include_str!("../../../frontend/src/sabotage.rs"),
        include_str!("../../../client/src/sabotage.rs"),
        include_str!("../../src/clients/regulars.rs"),
        include_str!("../../src/clients/relayed_connection.rs"),
        include_str!("../../src/clients/relayed.rs"),
        include_str!("../../src/world/long_write.rs"),
    );
    let named = SABOTAGES.iter().filter(|sabotage| sabotage.bug == Bug::Named && sabotage.seed.is_none());
    let unknown: Vec<&str> = named
        .map(|sabotage| sabotage.name)
        .filter(|name| !code.contains(&format!("is_on(\"{name}\")")))
        .collect();
    assert!(unknown.is_empty(), "no code asks for {unknown:?}");
}

/// All crates that `cargo build` compiles with these arguments, and their features.
fn features_of(selection: &[&str]) -> String {
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    tree.args(["tree", "--locked", "--edges", "normal,build", "--format", "{lib} {f}"]).args(selection);
    let output = tree.output().expect("cargo can be run");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// The deliberate bugs exist only with the feature `sabotage`.
#[test]
fn the_product_contains_no_deliberate_bugs() {
    assert!(features_of(&["-p", "quorate-sim"]).contains("sabotage"));
    // As in `cargo build --release`, `cargo demo` and `scripts/release`.
    for selection in [&[][..], &["--no-default-features"], &["-p", "quorate"]] {
        let product = features_of(selection);
        assert!(product.contains("quorate_raft") && !product.contains("sabotage"), "{product}");
    }
}
