//! The worst-case processor time and memory of commands and scripts.
//!
//! A server applies a write on the thread that also sends heartbeats, and every server applies it. So
//! whatever a client sends must end soon.
//!
//! Time means something only with optimisations, so only `./check --long costs` runs this test.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]
#![allow(clippy::print_stdout, reason = "the figures are for people")]

mod aggregations;
mod backlogs;
mod bloom_filters;
mod commands;
mod extensions;
mod generator;
mod index_upkeep;
mod issue;
mod json;
mod largest;
mod measure;
mod queries;
mod scripts;
mod search;
mod store;

use std::ops::Range;
use std::time::Duration;

use generator::Program;
use measure::{Cost, MIB, measure_in_children, measure_seeds};
use peak_alloc::PeakAlloc;
use store::{Case, Store};

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// The most processor time of one command on each server: twice its budget, because machines differ in speed.
/// So the test does not find a cost that is only a little too low.
const TIME_MAX: Duration = Duration::from_millis(1_200);
/// A read outside of the log has this many times the budget of a write.
const READ_FACTOR: u32 = 2;
/// A search that is charged less than this was probably refused for a mistake in its case.
const QUERY_WORK_MIN: u64 = 1_000_000;
/// Memory that a command may use while it runs: that of a script, and what [`quorate_keyspace`] allows for
/// copies and for undoing.
const MEMORY_MAX: u64 = SCRIPT_MEMORY_MAX + 256 * MIB;
/// The share of the script itself, plus what the process needs besides, such as the growing list of a reply.
const SCRIPT_MEMORY_MAX: u64 = (64 + 24) * MIB;

fn cases() -> impl Iterator<Item = &'static Case> {
    issue::CASES
        .iter()
        .chain(scripts::CASES)
        .chain(commands::CASES)
        .chain(bloom_filters::CASES)
        .chain(search::CASES)
        .chain(queries::CASES)
        .chain(aggregations::CASES)
        .chain(json::CASES)
        .chain(largest::CASES)
        .chain(extensions::CASES)
        .chain(backlogs::CASES)
}

fn is_query(name: &str) -> bool {
    queries::CASES.iter().chain(aggregations::CASES).any(|case| case.0 == name)
}

/// Why the cost of a case is not acceptable.
fn fault_of_case(name: &str, cost: &Cost) -> Option<&'static str> {
    if is_query(name) {
        let is_refused = cost.work < QUERY_WORK_MIN;
        return fault(&Cost { time: cost.time / READ_FACTOR, ..cost.clone() })
            .or(is_refused.then_some("ends too early to show anything"));
    }
    let is_script = scripts::CASES.iter().any(|case| case.0 == name);
    match fault(cost) {
        None if is_script && cost.memory > SCRIPT_MEMORY_MAX => Some("needs too much memory for a script"),
        fault => fault,
    }
}

/// Why a cost is not acceptable.
fn fault(cost: &Cost) -> Option<&'static str> {
    match cost {
        Cost { end: Some(_), .. } => Some("never ends, or fails"),
        Cost { time, .. } if *time > TIME_MAX => Some("takes too long"),
        Cost { memory, .. } if *memory > MEMORY_MAX => Some("needs too much memory"),
        _ => None,
    }
}

#[test]
fn no_command_is_too_expensive() {
    let names: Vec<&str> = cases().map(|case| case.0).collect();
    let mut faults = Vec::new();
    for (name, cost) in measure_in_children(&names) {
        let fault = fault_of_case(name, &cost);
        println!("{cost}  {name}{}", fault.map(|fault| format!(": {fault}")).unwrap_or_default());
        faults.extend(fault.map(|fault| format!("{name}: {fault}: {cost}")));
    }
    assert!(faults.is_empty(), "{} cases are too expensive:\n{}", faults.len(), faults.join("\n"));
}

/// Measures the case that `QUORATE_EXPENSIVE_CASE` names, in this process.
#[test]
fn one_case() {
    let name = measure::setting("QUORATE_EXPENSIVE_CASE").unwrap_or_else(|| "an ordinary script".to_owned());
    let case = cases().find(|case| case.0 == name).unwrap_or_else(|| panic!("no case has the name {name}"));
    let cost = || {
        let mut store = Store::new();
        let command = (case.1)(&mut store);
        Store { is_outside_log: is_query(&name), ..store }.cost(&command)
    };
    let cost = measure::least(cost, |cost| fault_of_case(&name, cost).is_some());
    measure::report(&cost);
    assert!(!cost.reply.is_empty() && cost.work > 0);
}

/// The seeds of the random programs, so that each run tries the same ones.
const SEEDS: Range<u64> = 0..300;
/// The nanoseconds and bytes that a program may use in any case (`FREE`), and for each unit of work that it
/// was charged (`FOR_WORK`). A unit takes 100 ns on the machine for which the costs were set, and another
/// machine may need twice that.
const FREE: (u64, u64) = (15_000_000, 64 * MIB);
const FOR_WORK: (u64, u64) = (200, 128);

/// Why the measurements of a program are not acceptable: by [`fault`], or because the program was charged too
/// little.
fn fault_of_program(cost: &Cost) -> Option<&'static str> {
    let time = cost.time.as_nanos() as u64;
    match fault(cost) {
        None if time > FREE.0 + cost.work * FOR_WORK.0 => Some("pays too little for its time"),
        None if cost.memory > FREE.1 + cost.work * FOR_WORK.1 => Some("pays too little for its memory"),
        fault => fault,
    }
}

/// How many commands are shown: those that used the most time in relation to their charges.
const SHOWN: usize = 25;

/// `QUORATE_EXPENSIVE_SEED` repeats programs in this process: `17`, or `17..20`. In the parent,
/// `QUORATE_EXPENSIVE_SEEDS` names others.
fn check_programs(test: &str, seeds: Range<u64>, program: fn(u64) -> Program) {
    let parse = |text: &str| {
        let (first, end) = text.split_once("..").unwrap_or((text, ""));
        let first: u64 = first.parse().unwrap();
        first..end.parse().unwrap_or(first + 1)
    };
    let Some(own) = measure::setting("QUORATE_EXPENSIVE_SEED") else {
        let seeds = measure::setting("QUORATE_EXPENSIVE_SEEDS").map_or(seeds, |text| parse(&text));
        let mut costs = measure_seeds(test, &seeds);
        costs.sort_by(|(_, one), (_, other)| ratio(other).total_cmp(&ratio(one)));
        for (seed, cost) in costs.iter().take(SHOWN) {
            println!("{:5.2}  {cost}  seed {seed}: {}", ratio(cost), program(*seed).text);
        }
        let faults = costs.iter().filter_map(|(seed, cost)| Some((seed, cost, fault_of_program(cost)?)));
        let faults: Vec<String> = faults
            .map(|(seed, cost, fault)| format!("seed {seed}: {fault}: {cost}\n    {}", program(*seed).text))
            .collect();
        assert!(faults.is_empty(), "{} of {} programs:\n{}", faults.len(), costs.len(), faults.join("\n"));
        return;
    };
    let store = generator::store();
    for seed in parse(&own) {
        let Program { text, command, keys } = program(seed);
        println!("seed {seed}: {text}");
        let cost = || Store { keys: keys.clone(), ..store.clone() }.cost(&command);
        measure::report(&measure::least(cost, |cost| fault_of_program(cost).is_some()));
    }
}

/// The time of a program as a multiple of what it was charged, besides what is free.
fn ratio(cost: &Cost) -> f64 {
    if cost.end.is_some() {
        return f64::INFINITY;
    }
    let time = (cost.time.as_nanos() as u64).saturating_sub(FREE.0);
    time as f64 / (100 * cost.work.max(1)) as f64
}

#[test]
fn random_programs_are_charged_what_they_cost() {
    check_programs("random_programs_are_charged_what_they_cost", SEEDS, Program::of);
}

/// At least three seeds for each command.
const COMMAND_SEEDS: Range<u64> = 0..800;

/// A script can run a command again and again until its budget ends. That must not take much longer than it
/// should.
#[test]
fn every_command_ends_with_the_budget_of_its_script() {
    check_programs("every_command_ends_with_the_budget_of_its_script", COMMAND_SEEDS, Program::of_command);
}
