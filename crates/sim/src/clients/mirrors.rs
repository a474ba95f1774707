//! Simulates transactions that add and remove the same elements in a list, a hash, a set and a sorted set,
//! and checks that all four collections always have the same size. The workload also removes random members
//! from a second set, and all servers must choose the same members.

use quorate_keyspace::{Command, Keyspace, Record, Reply as Data};

use super::transactions::{call, transaction};
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;

const MIRRORS: [&str; 4] = ["mirror.list", "mirror.hash", "mirror.set", "mirror.zset"];
const LOTTERY: &str = "lottery";
/// The number of different elements that each client uses.
const ELEMENTS: u64 = 40;

/// Returns a random write. Usually it adds an element to all four collections, or removes it from them;
/// sometimes it changes the second set.
pub(super) fn change(client: usize, prng: &mut Prng) -> Command {
    let element = format!("{client}.{}", prng.below(ELEMENTS));
    if prng.chance(0.3) {
        let words: &[&str] =
            if prng.chance(0.5) { &["sadd", LOTTERY, &element, "other"] } else { &["spop", LOTTERY] };
        return Command::Single(call(words));
    }
    let [list, hash, set, sorted_set] = MIRRORS;
    let score = prng.below(5).to_string();
    let remove = call(&["lrem", list, "0", &element]);
    transaction(match prng.chance(0.6) {
        true => vec![
            remove,
            call(&["rpush", list, &element]),
            call(&["hset", hash, &element, &score]),
            call(&["sadd", set, &element]),
            call(&["zadd", sorted_set, &score, &element]),
        ],
        false => vec![
            remove,
            call(&["hdel", hash, &element]),
            call(&["srem", set, &element]),
            call(&["zrem", sorted_set, &element]),
        ],
    })
}

/// Reads all elements. On some servers this is a long read, which runs on another thread.
pub(super) fn elements() -> Command {
    let [list, hash, set, sorted_set] = MIRRORS;
    transaction(vec![
        call(&["lrange", list, "0", "-1"]),
        call(&["hkeys", hash]),
        call(&["smembers", set]),
        call(&["zrange", sorted_set, "0", "-1"]),
    ])
}

/// Checks the reply to [`elements`].
pub(super) fn check_elements(replies: &[Data]) -> Result<(), Violation> {
    let size = |reply: &Data| {
        if let Data::Array(elements) | Data::Set(elements) = reply {
            Data::Integer(elements.len() as i64)
        } else {
            reply.clone()
        }
    };
    check_sizes(&replies.iter().map(size).collect::<Vec<_>>())
}

fn check_sizes(sizes: &[Data]) -> Result<(), Violation> {
    match sizes.iter().all(|size| *size == sizes[0]) {
        true => Ok(()),
        false => {
            violation("transactions", format!("a list, a hash, a set and a sorted set differ: {sizes:?}"))
        }
    }
}

/// Checks the sizes at the end of a run.
pub(super) fn check(keyspace: &Keyspace) -> Result<(), Violation> {
    let size = |key: &str| Data::count(keyspace.get(0, key.as_bytes()).map_or(0, Record::items));
    check_sizes(&MIRRORS.map(size))
}
