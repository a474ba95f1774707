//! Work that is cheap for its size: removing many pending entries or missing keys, combining bitmaps, and
//! many small changes of one large value.

use quorate_keyspace::Command;

use crate::commands::{endless, numbers, times};
use crate::extensions::{fill_groups, fill_pending};
use crate::store::{Case, DRAIN, Store, command, fill_jobs, script, transaction, words};

const PENDING: usize = 500_000;

/// Runs a command on a new copy of the key `x`, until a limit ends the script.
fn on_copies(arguments: &str) -> Command {
    script(&format!("for i = 1, 1e9 do redis.call('copy', 'x', i) redis.call({arguments}) end"))
}

/// Two consumers have the pending entries by turns.
fn fill_alternating(store: &mut Store) {
    fill_pending(store, PENDING);
    for first in (1..PENDING).step_by(100_000) {
        let ids = (first..first + 100_000).step_by(2).map(|id| id.to_string());
        store.run(&words(&["xclaim", "x", "g", "d", "0"], ids.chain(["justid".to_owned()])));
    }
}

/// Strings of 30 MB that share no memory, and together fit into no cache.
fn set_bitmaps(store: &mut Store) {
    numbers(16).for_each(|key| drop(store.run(&["set", &key, &"a".repeat(30_000_000)])));
}

fn bitop_of_most(name: &str) -> Command {
    command(&words(&["bitop", name, "d"], (0..75).map(|number| (number % 16).to_string())))
}

/// The string `x` of 240 MB, whose chunks share no memory.
fn set_long(store: &mut Store) {
    (0..8).for_each(|_| drop(store.run(&["append", "x", &"a".repeat(30_000_000)])));
}

pub(crate) const CASES: &[Case] = &[
    Case("XGROUP DESTROY of copies", |store| {
        fill_pending(store, PENDING);
        on_copies("'xgroup', 'destroy', i, 'g'")
    }),
    Case("XGROUP DELCONSUMER of copies", |store| {
        fill_alternating(store);
        on_copies("'xgroup', 'delconsumer', i, 'g', 'd'")
    }),
    Case("XTRIM DELREF of copies", |store| {
        fill_alternating(store);
        on_copies("'xtrim', i, 'maxlen', 1, 'delref'")
    }),
    Case("XTRIM DELREF with a consumer for each entry", |store| {
        fill_pending(store, 100_000);
        for first in (1..100_000).step_by(20_000) {
            let claim = "redis.call('xclaim', 'x', 'g', i * 7919 % 100003, 0, i, 'justid')";
            store.run_command(&script(&format!("for i = {first}, {first} + 19999 do {claim} end")));
        }
        on_copies("'xtrim', i, 'maxlen', 1, 'delref'")
    }),
    Case("XTRIM ACKED of copies", |store| {
        fill_alternating(store);
        store.run(&["xgroup", "delconsumer", "x", "g", "c"]);
        on_copies("'xtrim', i, 'maxlen', 1, 'acked'")
    }),
    Case("XADD DELREF of single pending entries in a script", |store| {
        fill_pending(store, PENDING);
        endless(&format!("'xadd', 'x', 'delref', 'maxlen', {PENDING}, '*', 'a', 1"))
    }),
    Case("XADD DELREF with many groups in a script", |store| {
        fill_groups(store);
        endless("'xadd', 'x', 'delref', 'maxlen', 2000, '*', 'a', 1")
    }),
    Case("BITOP AND of the most bytes", |store| {
        set_bitmaps(store);
        bitop_of_most("and")
    }),
    Case("BITOP ONE of the most bytes", |store| {
        set_bitmaps(store);
        bitop_of_most("one")
    }),
    Case("BITOP AND of many short sources and a long one", |store| {
        store.run(&["setrange", "long", "99999999", "x"]);
        store.run(&["set", "short", "x"]);
        let sources = vec!["short".to_owned(); 300_000].into_iter().chain(["long".to_owned()]);
        command(&words(&["bitop", "and", "d"], sources))
    }),
    Case("BITCOUNT of many strings in a transaction", |store| {
        set_bitmaps(store);
        transaction((0..200).map(|number| command(&["bitcount", &(number % 16).to_string()])))
    }),
    Case("SETRANGE all over a long string in a script", |store| {
        set_long(store);
        endless("'setrange', 'x', i * 1000003 % 239000000, 1e15 + i")
    }),
    Case("SETRANGE of longer pieces in a script", |store| {
        set_long(store);
        endless("'setrange', 'x', i * 1000003 % 239000000, s:sub(1, 65)")
    }),
    Case("LPUSH of a million elements to a list of two million", |store| {
        let elements = || (0..1_000_000).map(|number: u32| number.to_string());
        for _ in 0..2 {
            store.run(&words(&["rpush", "x"], elements()).iter().map(String::as_str).collect::<Vec<_>>());
        }
        command(&words(&["lpush", "x"], elements()))
    }),
    Case("BITFIELD all over a long string", |store| {
        set_long(store);
        let change = |at: u64| {
            ["incrby", "i64", &(at * 1_000_003 % 1_900_000_000).to_string(), "-1"].map(str::to_owned)
        };
        command(&words(&["bitfield", "x"], (0..250_000).flat_map(change)))
    }),
    Case("COPY and SETBIT in a script", |store| {
        store.run(&["set", "x", &"a".repeat(100_000)]);
        on_copies("'setbit', 'x', 0, i % 2")
    }),
    Case("BF.ADD all over a filter of 240 MB in a transaction", |store| {
        store.run(&["bf.reserve", "f", "0.01", "175000000"]);
        transaction(numbers(200_000).map(|item| command(&["bf.add", "f", &item])))
    }),
    Case("DEL of missing keys in a script", |store| {
        for part in 0..10 {
            store.run(&words(&["mset"], (0..200_000).map(|number| format!("{part} {number}"))));
        }
        endless("'del', i, -i, i + 0.5, 'a', 'b', 'c'")
    }),
    Case("DEL of many missing keys in a transaction", |_| {
        let keys = words(&["del"], numbers(1_000));
        times(4_000, &keys.iter().map(String::as_str).collect::<Vec<_>>())
    }),
    Case("draining a long queue", |store| {
        fill_jobs(store, 200_000);
        script(DRAIN)
    }),
    Case("SADD of the most members that fit", |_| command(&words(&["sadd", "s"], numbers(900_000)))),
];
