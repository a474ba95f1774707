//! The work of search indexes that no command asks for: builds, starts and expiry.

use std::time::Duration;

use quorate_keyspace::Keyspace;
use quorate_keyspace::indexes::{INDEXES_OF_KEY_MAX, IndexHeads};

use crate::commands::numbers;
use crate::measure::{MIB, thread_time};
use crate::search::create;
use crate::store::{LIMITS, Store};

/// The time of all commands of a [`Store`].
const BEGIN_MS: u64 = 1_700_000_000_000;
/// The distance of the log entries, and the expired keys that each may remove.
const ENTRY_MS: u64 = 10;
const EXPIRED_MAX: u64 = 1_000;
/// The most processor time of one entry, and that of a start for each MiB of accounted memory.
const ENTRY_TIME_MAX: Duration = Duration::from_millis(500);
const START_TIME_MAX: Duration = Duration::from_secs(4);
/// The largest parts of the time, in percent: twice what the charges allow, because machines differ in speed.
const BUILD_PERCENT_MAX: u128 = 40;
const EXPIRY_PERCENT_MAX: u128 = 100;

struct Input {
    name: &'static str,
    keys: usize,
    /// The command that writes each key, and its arguments after the key.
    write: Vec<String>,
    indexes: usize,
    definition: String,
}

fn joined(count: usize, separator: &str, part: impl Fn(String) -> String) -> String {
    Vec::from_iter(numbers(count).map(part)).join(separator)
}

fn inputs() -> [Input; 5] {
    let hash = |value: &str| ["hset", "n", "wrong", "f", value].map(str::to_owned).to_vec();
    let json = |value: &str| ["json.set", "$", value].map(str::to_owned).to_vec();
    let deep_paths =
        format!("on json schema {}", joined(50, " ", |it| format!("$..a..a..x{it} as f{it} tag")));
    let nested = format!("{}1{}", "{\"a\":".repeat(100), "}".repeat(100));
    [
        Input {
            name: "the most long tags that are not ASCII",
            keys: 10,
            write: hash(&joined(9_999, ",", |it| "Ä".repeat(40) + &it)),
            indexes: INDEXES_OF_KEY_MAX,
            definition: "schema f tag".to_owned(),
        },
        Input {
            name: "as many tags as each of the most indexes takes",
            keys: 20,
            write: hash(&joined(1_400, ",", |it| it)),
            indexes: INDEXES_OF_KEY_MAX,
            definition: "schema f tag".to_owned(),
        },
        Input {
            name: "a wrong field that hides 240 copies of a text",
            keys: 300,
            write: hash(&"t".repeat(4_000)),
            indexes: 8,
            definition: format!("schema n numeric {}", joined(240, " ", |it| format!("f as f{it} text"))),
        },
        Input {
            name: "slow paths in tiny keys",
            keys: 2_000,
            write: json(&nested),
            indexes: 1,
            definition: deep_paths.clone(),
        },
        Input {
            name: "slow paths in large keys",
            keys: 5,
            write: json(&format!("[{}]", joined(500, ",", |_| nested.clone()))),
            indexes: 4,
            definition: deep_paths,
        },
    ]
}

/// Applies empty log entries while `goes_on` holds, and checks their processor time.
fn check_entries(
    what: &str,
    keyspace: &mut Keyspace,
    percent_max: u128,
    goes_on: impl Fn(&Keyspace) -> bool,
) {
    let mut times = Vec::new();
    while goes_on(keyspace) {
        let before_ms = keyspace.now_ms();
        let begun = thread_time();
        keyspace.advance(before_ms + ENTRY_MS, EXPIRED_MAX);
        keyspace.continue_build(before_ms, &LIMITS);
        times.push(thread_time() - begun);
    }
    let longest = times.iter().max().copied().unwrap_or_default();
    // The pause for the last entry would come after the end.
    let before_last: Duration = times.iter().rev().skip(1).sum();
    let percent = before_last.as_millis() * 100 / (times.len().max(1) as u128 * u128::from(ENTRY_MS));
    println!("  {what}: {} entries, the longest {longest:.0?}, {percent} % of the time", times.len());
    assert!(longest <= ENTRY_TIME_MAX && percent <= percent_max);
}

fn check_start(keyspace: &Keyspace) {
    let snapshot = keyspace.snapshot();
    let mut loaded = keyspace.clone();
    let begun = thread_time();
    let mut heads = IndexHeads::parse(&snapshot.indexes).unwrap();
    snapshot.entries.iter().flat_map(|it| it.marks(0)).for_each(|mark| heads.add_mark(mark));
    loaded.load_indexes(heads, true);
    let time = thread_time() - begun;
    let mebibytes = keyspace.bytes_of(0) as f64 / MIB as f64;
    println!("  start: {time:.0?} for {mebibytes:.1} MiB");
    assert!(time <= START_TIME_MAX.mul_f64(mebibytes) && loaded.digest() == keyspace.digest());
}

#[test]
fn builds_starts_and_expiry_are_bounded() {
    for Input { name, keys, write, indexes, definition } in inputs() {
        println!("{name}");
        let mut store = Store::new();
        for key in numbers(keys) {
            store.run(&[&write[..1], std::slice::from_ref(&key), &write[1..]].concat());
            store.run(&["expire", &key, "2000"]);
            if write[0] == "hset" {
                store.run(&["hexpire", &key, "1000", "fields", "1", "n"]);
            }
        }
        create(&mut store, indexes, &definition);
        let keyspace = &mut store.keyspace;
        check_entries("build", keyspace, BUILD_PERCENT_MAX, |it| it.is_building(0));
        check_start(keyspace);
        for (what, seconds) in [("expiry of fields", 1_000), ("expiry of keys", 2_000)] {
            let bytes = keyspace.bytes_of(0);
            keyspace.advance(BEGIN_MS + seconds * 1_000, 0);
            let is_due = |it: &Keyspace| it.next_deadline_ms().is_some_and(|due| due <= it.now_ms());
            check_entries(what, keyspace, EXPIRY_PERCENT_MAX, is_due);
            assert!(keyspace.bytes_of(0) <= bytes);
        }
        assert_eq!(keyspace.keys(), 0);
    }
}
