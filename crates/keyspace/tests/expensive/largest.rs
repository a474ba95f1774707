//! Commands and values of 30 MiB, strings of 512 MiB, and collections above 256 MiB.

use quorate_keyspace::long_strings::VALUE_BYTES_MAX;

use crate::commands::{endless, numbers, restore, times};
use crate::store::{Case, Store, command, compressed, transaction, words};

const VALUE_BYTES: usize = VALUE_BYTES_MAX as usize;
/// The most arguments of one byte in a command. Each takes 7 bytes of the protocol.
const SHORT_WORDS: usize = VALUE_BYTES / 7;
/// The most numbers of up to seven digits in a command.
const NUMBERS: usize = VALUE_BYTES / 13;
/// The most commands in a transaction.
const COMMANDS: usize = 300_000;

fn set_largest(store: &mut Store) {
    store.run(&["set", "value", &"a".repeat(VALUE_BYTES)]);
}

/// A bitmap of 512 MiB.
fn set_longest(store: &mut Store) {
    store.run(&["setbit", "bits", "4294967295", "1"]);
}

/// Adds 300 MB to one collection. `item` gets a different text each time.
fn fill_huge(store: &mut Store, name: &[&str], item: fn(String) -> Vec<String>) {
    for part in 0..30 {
        let text = |number| format!("{}{part:02}{number:04}", "a".repeat(4_994));
        store.run(&words(name, (0..2_000).map(text).flat_map(item)));
    }
}

fn huge_list(store: &mut Store) {
    fill_huge(store, &["rpush", "huge"], |text| vec![text]);
}

fn huge_set(store: &mut Store) {
    fill_huge(store, &["sadd", "huge"], |text| vec![text]);
}

fn huge_sorted_set(store: &mut Store) {
    fill_huge(store, &["zadd", "huge"], |text| vec!["0".to_owned(), text]);
}

pub(crate) const CASES: &[Case] = &[
    // The most arguments.
    Case("EXISTS of the most keys", |_| command(&words(&["exists"], vec!["a".to_owned(); SHORT_WORDS]))),
    Case("MGET of the most keys", |_| command(&words(&["mget"], vec!["a".to_owned(); SHORT_WORDS]))),
    Case("DEL of the most keys", |_| command(&words(&["del"], numbers(NUMBERS)))),
    Case("MSET of the most keys", |_| command(&words(&["mset"], numbers(NUMBERS / 2 * 2)))),
    Case("RPUSH of the most items", |_| command(&words(&["rpush", "l"], vec!["a".to_owned(); SHORT_WORDS]))),
    Case("SADD of the most members", |_| command(&words(&["sadd", "s"], numbers(NUMBERS)))),
    Case("ZADD of the most members", |_| command(&words(&["zadd", "z"], numbers(NUMBERS / 2 * 2)))),
    Case("EVAL with the most arguments", |_| {
        command(&words(&["eval", "return #ARGV", "0"], vec!["a".to_owned(); SHORT_WORDS]))
    }),
    Case("SET in the longest transaction", |_| {
        transaction(numbers(COMMANDS).map(|key| command(&["set", &key, "1"])))
    }),
    // The largest value.
    Case("SET of the largest value", |_| command(&["set", "value", &"a".repeat(VALUE_BYTES)])),
    Case("GET of the largest value in a transaction", |store| {
        set_largest(store);
        times(COMMANDS, &["get", "value"])
    }),
    Case("COPY of the largest value to new keys in a script", |store| {
        set_largest(store);
        endless("'copy', 'value', i")
    }),
    Case("DUMP of the largest value in a transaction", |store| {
        set_largest(store);
        times(100, &["dump", "value"])
    }),
    Case("RESTORE of a string of 440 MB that is compressed", |_| restore(&compressed(5_000_000))),
    // The longest string.
    Case("SETBIT of the last bit of new keys in a script", |_| endless("'setbit', i, 4294967295, 1")),
    Case("SETBIT all over the longest string in a script", |store| {
        set_longest(store);
        endless("'setbit', 'bits', i * 1000003 % 4294967296, 1")
    }),
    Case("BITFIELD all over the longest string", |store| {
        set_longest(store);
        let change = |at: u64| ["set", "u8", &(at * 8_000).to_string(), "1"].map(str::to_owned);
        command(&words(&["bitfield", "bits"], (0..500_000).flat_map(change)))
    }),
    Case("BITCOUNT of the longest string in a transaction", |store| {
        set_longest(store);
        times(100, &["bitcount", "bits"])
    }),
    Case("BITPOS in the longest string in a script", |store| {
        set_longest(store);
        endless("'bitpos', 'bits', 1")
    }),
    Case("COPY of the longest string in a script", |store| {
        set_longest(store);
        endless("'copy', 'bits', i")
    }),
    Case("EXPIRE of the longest string in a script", |store| {
        set_longest(store);
        endless("'pexpire', 'bits', i + 1000")
    }),
    // Collections above 256 MiB.
    Case("LRANGE of a huge list", |store| {
        huge_list(store);
        command(&["lrange", "huge", "0", "-1"])
    }),
    Case("LREM in a huge list in a script", |store| {
        huge_list(store);
        endless("'lrem', 'huge', 0, i")
    }),
    Case("COPY and LTRIM of a huge list in a transaction", |store| {
        huge_list(store);
        let both = [command(&["copy", "huge", "d", "replace"]), command(&["ltrim", "d", "30000", "-1"])];
        transaction((0..1_000).flat_map(|_| both.clone()))
    }),
    Case("SORT of a huge list", |store| {
        huge_list(store);
        command(&["sort", "huge", "alpha", "store", "d"])
    }),
    Case("SUNIONSTORE of a huge set", |store| {
        huge_set(store);
        command(&["sunionstore", "d", "huge"])
    }),
    Case("ZREMRANGEBYRANK of half of a huge sorted set", |store| {
        huge_sorted_set(store);
        command(&["zremrangebyrank", "huge", "0", "30000"])
    }),
];
