//! Clerks that append to keys, and the check that each append has run exactly once.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_client::blocking::Clerk;
use quorate_harness::{Client, text};

/// Checks that each acknowledged append is there exactly once, and those of one Clerk to one key in order.
/// Returns how many there are.
#[track_caller]
pub(crate) fn each_append_is_there_once(
    client: &mut Client,
    acknowledged: &[Vec<(usize, String)>],
    keys: usize,
) -> usize {
    let mut all = 0;
    for key in 0..keys {
        let value = text(&client.call(&["GET", &format!("key{key}")]));
        let mut places: BTreeMap<&str, usize> = BTreeMap::new();
        for (place, word) in value.split_terminator(',').enumerate() {
            assert_eq!(places.insert(word, place), None, "{word} was appended twice to key {key}");
        }
        for words in acknowledged {
            let own: Vec<usize> = words
                .iter()
                .filter(|(at, _)| *at == key)
                .map(|(_, word)| *places.get(word.as_str()).unwrap_or_else(|| panic!("{word} is lost")))
                .collect();
            assert!(own.is_sorted(), "a Clerk's appends to key {key} stand out of order");
            all += own.len();
        }
    }
    all
}

/// Appends until `over` is set, and returns the acknowledged appends.
pub(crate) fn append_until(
    clerk: usize,
    servers: &[String],
    over: &AtomicBool,
    keys: usize,
) -> Vec<(usize, String)> {
    let connection = Clerk::connect(servers.iter().cloned()).unwrap();
    let mut acknowledged = Vec::new();
    let mut number = 0;
    while !over.load(Ordering::Relaxed) {
        number += 1;
        let key = (clerk + number) % keys;
        let word = format!("c{clerk}n{number}");
        match connection.append(format!("key{key}"), format!("{word},"), Duration::from_secs(60)) {
            Ok(_) => acknowledged.push((key, word)),
            Err(failure) => panic!("Clerk {clerk} gave up: {failure}"),
        }
    }
    acknowledged
}
