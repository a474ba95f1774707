//! Aggregations with many rows, groups and steps.

use quorate_keyspace::{Command, mix};

use crate::commands::numbers;
use crate::queries::fill;
use crate::store::{Case, Store, command, words};

fn aggregate(steps: &str) -> Command {
    command(&words(&["ft.aggregate", "0", "*"], steps.split_whitespace().map(str::to_owned)))
}

fn shuffled(number: &str) -> String {
    mix(number.parse().unwrap()).to_string()
}

/// Each row computes this expression very often.
fn repeated(store: &mut Store, expression: &str) -> Command {
    fill(store, "schema f numeric", 10_000, str::to_owned);
    aggregate(&format!("filter {}0", format!("{expression}==null||").repeat(10_000)))
}

pub(crate) const CASES: &[Case] = &[
    Case("FT.AGGREGATE with a group for each row", |store| {
        fill(store, "schema f tag", 200_000, shuffled);
        aggregate(&"groupby 1 @f reduce tolist 1 @f as l ".repeat(100))
    }),
    Case("FT.AGGREGATE sorts again and again", |store| {
        fill(store, "schema f tag", 200_000, shuffled);
        aggregate(&"sortby 1 @f sortby 1 @__key ".repeat(100))
    }),
    Case("FT.AGGREGATE with many reducers", |store| {
        fill(store, "schema f tag", 200_000, shuffled);
        let reducers = numbers(1_000)
            .map(|it| format!(" reduce stddev 1 @f as s{it} reduce count_distinct 1 @f as c{it}"));
        aggregate(&format!("groupby 0{}", String::from_iter(reducers)))
    }),
    Case("FT.AGGREGATE with many sums of many tallies", |store| {
        fill(store, "schema f numeric", 200_000, shuffled);
        let reducers = numbers(1_000).map(|it| format!(" reduce sum 1 @f as s{it} reduce count 0 as c{it}"));
        aggregate(&format!("filter @f>0 groupby 0{}", String::from_iter(reducers)))
    }),
    Case("FT.AGGREGATE groups by long lists", |store| {
        fill(store, "schema f text", 1, |_| Vec::from_iter(numbers(100_000)).join(","));
        aggregate("apply split(@f) as a apply @a as b groupby 2 @a @b")
    }),
    Case("FT.AGGREGATE loads many missing fields", |store| {
        fill(store, "schema f numeric", 100_000, str::to_owned);
        aggregate(&format!("load 4000 {}", Vec::from_iter(numbers(4_000)).join(" ")))
    }),
    Case("FT.AGGREGATE returns many rows", |store| {
        fill(store, "schema f numeric", 200_000, str::to_owned);
        aggregate("load * apply @f/7 as a")
    }),
    Case("FT.AGGREGATE with many remainders", |store| repeated(store, "1.7e308%3e-320")),
    Case("FT.AGGREGATE writes many numbers", |store| repeated(store, "to_str(@f/7e300)")),
    Case("FT.AGGREGATE writes many times", |store| repeated(store, "timefmt(month(@f),'%c%c%c%c')")),
    Case("FT.TAGVALS with many tags", |store| {
        fill(store, "schema f tag", 300, |key| {
            Vec::from_iter(numbers(9_000).map(|it| shuffled(&(it + key)))).join(",")
        });
        command(&["ft.tagvals", "0", "f"])
    }),
];
