//! `SCAN` and `RANDOMKEY` in a key table with many keys, as every key table has in a very large database.

use std::collections::BTreeSet;

use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_SHORT_SCANS};
use quorate_keyspace::{Command, Context, KEY_TABLES, Keyspace, Limits, Reply};

use crate::checked::command;

const LIMITS: Limits =
    Limits { key_bytes_max: 99, value_bytes_max: 999, memory_bytes_max: 0, other_bytes: 0 };

/// Returns the reply and the work.
fn run(keyspace: &mut Keyspace, line: &str, seed: u64) -> (Reply, u64) {
    let context = Context::new(LIMITS, 0, seed).at_level(LEVEL_MAX);
    (keyspace.write(&command(line), &context).expanded(), context.charged().0)
}

fn text(reply: &Reply) -> String {
    let Reply::Value(value) = reply else { panic!("no text: {reply:?}") };
    String::from_utf8(value.to_bytes().into_owned()).unwrap()
}

fn scan(keyspace: &mut Keyspace, cursor: &str) -> (String, Vec<String>) {
    let Reply::Array(parts) = run(keyspace, &format!("scan {cursor} count 10"), 0).0 else {
        panic!("no list")
    };
    let [cursor, Reply::Array(keys)] = &parts[..] else { panic!("no cursor and keys") };
    (text(cursor), keys.iter().map(text).collect())
}

/// An empty keyspace, and names that all belong to its first key table.
fn crowd(count: usize) -> (Keyspace, Vec<String>) {
    let mut keyspace = Keyspace::new(7);
    keyspace.set_level(LEVEL_MAX);
    let is_first = |key: &String| ((keyspace.hash(key.as_bytes()) >> 32) as usize).is_multiple_of(KEY_TABLES);
    let names = (0u64..).map(|number| number.to_string()).filter(is_first).take(count).collect();
    (keyspace, names)
}

fn set(keyspace: &mut Keyspace, names: &[String], value: &str) {
    names.iter().for_each(|name| assert_eq!(run(keyspace, &format!("set {name} {value}"), 0).0, Reply::Ok));
}

#[test]
fn a_scan_meets_each_key_once_while_its_key_table_grows_and_shrinks() {
    let (mut keyspace, names) = crowd(600);
    let (staying, others) = names.split_at(200);
    set(&mut keyspace, staying, "v");
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    for step in 0.. {
        match step % 2 {
            0 => set(&mut keyspace, others, &"v".repeat(150)),
            _ => drop(run(&mut keyspace, &format!("del {}", others.join(" ")), 0)),
        }
        let (next, keys) = scan(&mut keyspace, &cursor);
        assert!(keys.len() == 10 || next == "0", "{} keys", keys.len());
        found.extend(keys.into_iter().filter(|key| staying.contains(key)));
        if next == "0" {
            break;
        }
        cursor = next;
    }
    assert_eq!((found.len(), found.iter().collect::<BTreeSet<_>>().len()), (200, 200));
}

#[test]
fn replies_and_costs_depend_neither_on_the_number_of_keys_nor_on_the_pages() {
    let (mut small, names) = crowd(600);
    let [mut large, mut other_pages] = [small.clone(), small.clone()];
    set(&mut small, &names[..30], "v");
    set(&mut large, &names, "v");
    set(&mut other_pages, &names, &"v".repeat(190));
    let mut chosen = BTreeSet::new();
    for seed in 0..300 {
        for line in ["scan 0", "scan 16384000000 count 3 match *1*", "randomkey"] {
            let (reply, work) = run(&mut large, line, seed);
            assert_eq!(run(&mut other_pages, line, seed), (reply.clone(), work));
            assert!(work <= run(&mut small, line, seed).1 + 2, "{line}");
            chosen.extend((line == "randomkey").then(|| text(&reply)));
        }
    }
    assert!(chosen.len() > 200, "{} different keys", chosen.len());
}

/// A server of an older version would end the scan at a cursor with a position.
#[test]
fn a_cursor_names_a_whole_key_table_until_the_upgrade_is_finished() {
    let (mut keyspace, names) = crowd(30);
    set(&mut keyspace, &names, "v");
    keyspace.set_level(LEVEL_OF_SHORT_SCANS - 1);
    let reply = keyspace.frozen().read(&Command::of(&[b"scan", b"0"]).unwrap(), &Context::new(LIMITS, 0, 0));
    assert!(matches!(&reply, Reply::Array(parts) if text(&parts[0]) == "1"), "{reply:?}");
    keyspace.set_level(LEVEL_OF_SHORT_SCANS);
    assert_eq!(scan(&mut keyspace.frozen(), "0").1.len(), 10);
}
