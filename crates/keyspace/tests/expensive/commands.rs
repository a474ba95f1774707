//! Commands with their largest arguments, on large data, and many times in a transaction or a script.

use quorate_keyspace::Command;

use crate::store::{Case, Store, command, compressed, compressed_list, script, sent_ids, transaction, words};

const MIB: usize = 1 << 20;

pub(crate) fn numbers(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| number.to_string())
}

/// One command many times in a transaction.
pub(crate) fn times(count: usize, words: &[&str]) -> Command {
    transaction(vec![command(words); count])
}

/// One command in a script, repeated until a limit ends it. `s` is a text of a million bytes, and `i` a
/// number.
pub(crate) fn endless(arguments: &str) -> Command {
    script(&format!("local s, i = ('a'):rep(1e6), 0 while true do i = i + 1 redis.pcall({arguments}) end"))
}

/// A string of 8 MiB, which a command may copy several times.
fn set_big(store: &mut Store) {
    store.run(&["set", "big", &"a".repeat(8 * MIB)]);
}

/// A collection with many small items.
fn fill(store: &mut Store, name: &str, key: &str, count: usize) {
    for part in 0..count / 50_000 {
        let item = |number: usize| match name {
            "hset" | "zadd" => vec![number.to_string(), (number * 7).to_string()],
            _ => vec![number.to_string()],
        };
        store.run(&words(&[name, key], (part * 50_000..(part + 1) * 50_000).flat_map(item)));
    }
}

/// A collection with long items that differ at their end.
fn fill_long(store: &mut Store, name: &[&str], count: usize, bytes: usize) {
    let beginning = "a".repeat(bytes);
    for number in 0..count {
        store.run(&words(name, [format!("{beginning}{number:06}")]));
    }
}

fn load_libraries(store: &mut Store) {
    for number in 0..7 {
        let text = format!("#!lua name=l{number}\nredis.register_function('f{number}', function() end) --");
        store.run(&["function", "load", &format!("{text}{}", "x".repeat(MIB - 200))]);
    }
}

pub(crate) const CASES: &[Case] = &[
    // Many keys, and many commands.
    Case("EXISTS of 1.5 million keys", |_| command(&words(&["exists"], vec!["a".to_owned(); 1_500_000]))),
    Case("MGET of 1.5 million missing keys", |_| command(&words(&["mget"], vec!["a".to_owned(); 1_500_000]))),
    Case("MGET of a long value many times", |store| {
        set_big(store);
        command(&words(&["mget"], vec!["big".to_owned(); 1_000_000]))
    }),
    Case("DEL of 500,000 keys", |store| {
        for part in 0..5 {
            let pairs =
                (0..100_000).flat_map(|number| [(part * 100_000 + number).to_string(), String::new()]);
            store.run(&words(&["mset"], pairs));
        }
        command(&words(&["del"], numbers(500_000)))
    }),
    Case("GET in a transaction", |_| times(700_000, &["get", "a"])),
    Case("INCR in a transaction", |_| times(700_000, &["incr", "a"])),
    Case("SWAPDB in a transaction", |_| times(500_000, &["swapdb", "0", "1"])),
    Case("SET and FLUSHDB in a transaction", |_| {
        transaction((0..50_000).flat_map(|_| [command(&["set", "a", "1"]), command(&["flushdb"])]))
    }),
    Case("PUBLISH in a transaction", |_| times(500_000, &["publish", "a", "b"])),
    Case("EVAL in a transaction", |_| times(300_000, &["eval", "return 1", "0"])),
    Case("RANDOMKEY in a script", |store| {
        store.run(&["set", "a", "1"]);
        endless("'randomkey'")
    }),
    Case("KEYS in a script", |store| {
        fill(store, "sadd", "s", 50_000);
        store.run(&words(&["mset"], (0..50_000).flat_map(|number| [number.to_string(), String::new()])));
        endless("'keys', '*1*2*3*4*5*6*7*8*9*'")
    }),
    Case("a long key in a script", |_| {
        script("local k = ('k'):rep(65536) while true do redis.pcall('incr', k) end")
    }),
    // Strings.
    Case("SETRANGE far behind the end, in a transaction", |_| {
        transaction((0..50_000).map(|number| command(&["setrange", &number.to_string(), "8388607", "x"])))
    }),
    Case("SETRANGE far behind the end, in a script", |_| endless("'setrange', i, 8388607, 'x'")),
    Case("SETBIT far behind the end, in a script", |_| endless("'setbit', i, 67108863, 1")),
    Case("BITFIELD far behind the end, in a script", |_| endless("'bitfield', i, 'set', 'u8', 67108856, 1")),
    Case("APPEND to a long value in a script", |store| {
        store.run(&["set", "big", &"a".repeat(7 * MIB)]);
        endless("'append', 'big', 'x'")
    }),
    Case("COPY of a long value in a script", |store| {
        set_big(store);
        endless("'copy', 'big', 'd', 'replace'")
    }),
    Case("COPY of a long value to new keys in a script", |store| {
        set_big(store);
        endless("'copy', 'big', i")
    }),
    Case("RENAME of a long value in a script", |store| {
        set_big(store);
        script("while true do redis.call('rename', 'big', 'd') redis.call('rename', 'd', 'big') end")
    }),
    Case("EXPIRE of a long value in a script", |store| {
        set_big(store);
        endless("'pexpire', 'big', i + 1000")
    }),
    Case("SET IFEQ with a long value in a script", |store| {
        store.run(&["set", "k", &"a".repeat(1_000_000)]);
        endless("'set', 'k', s, 'ifeq', s")
    }),
    Case("BITPOS in a transaction", |store| {
        store.run(&["setrange", "zeros", "8388607", "\0"]);
        times(23, &["bitpos", "zeros", "1"])
    }),
    Case("BITOP of many long values", |store| {
        set_big(store);
        command(&words(&["bitop", "xor", "d"], vec!["big".to_owned(); 22]))
    }),
    Case("BITFIELD_RO with 400,000 fields", |_| {
        command(&words(
            &["bitfield_ro", "a"],
            (0..400_000).flat_map(|_| ["get", "u1", "0"].map(str::to_owned)),
        ))
    }),
    Case("BITFIELD with 70,000 changes", |store| {
        set_big(store);
        let action = ["incrby", "u8", "1", "1"].map(str::to_owned);
        command(&words(&["bitfield", "big"], (0..70_000).flat_map(|_| action.clone())))
    }),
    Case("LCS of two texts", |store| {
        store.run(&["mset", "a", &"ab".repeat(1_990), "b", &"ba".repeat(1_990)]);
        command(&["lcs", "a", "b"])
    }),
    Case("PFCOUNT of many keys", |store| {
        store.run(&words(&["pfadd", "m"], numbers(50_000)));
        command(&words(&["pfcount"], vec!["m".to_owned(); 1_000_000]))
    }),
    Case("PFCOUNT of a missing key in a transaction", |_| times(250_000, &["pfcount", "a"])),
    Case("PFADD of many elements", |_| command(&words(&["pfadd", "m"], numbers(190_000)))),
    // Lists, and sorting.
    Case("LPOS of a long element in a script", |store| {
        fill_long(store, &["rpush", "l"], 100, 999_994);
        endless("'lpos', 'l', s")
    }),
    Case("LINSERT in the middle in a script", |store| {
        fill(store, "rpush", "l", 100_000);
        endless("'linsert', 'l', 'before', '50000', i")
    }),
    Case("SORT ALPHA of long texts with the same beginning", |store| {
        fill_long(store, &["rpush", "l"], 5_000, 40_000);
        command(&["sort", "l", "alpha", "store", "d"])
    }),
    Case("SORT with many patterns", |store| {
        fill(store, "rpush", "l", 50_000);
        command(&words(
            &["sort", "l", "store", "d"],
            (0..2_000).flat_map(|_| ["get", "a*"].map(str::to_owned)),
        ))
    }),
    Case("SORT of a large list in a transaction", |store| {
        fill(store, "rpush", "l", 200_000);
        times(20, &["sort", "l", "desc", "store", "d"])
    }),
    Case("SORT_RO with many missing values in a transaction", |store| {
        store.run(&words(&["rpush", "l"], (0..60).map(|number| number.to_string())));
        let gets = ["get", "nothing"].repeat(100);
        times(1_000, &[&["sort_ro", "l"][..], &gets].concat())
    }),
    // Hashes and sets.
    Case("HGETALL in a transaction", |store| {
        fill(store, "hset", "h", 100_000);
        times(1_000, &["hgetall", "h"])
    }),
    Case("HRANDFIELD of many fields", |store| {
        fill(store, "hset", "h", 100_000);
        command(&["hrandfield", "h", "-1900000", "withvalues"])
    }),
    Case("HGET of a hash with expired fields in a script", |store| {
        fill(store, "hset", "h", 50_000);
        store.run(&words(&["hpexpire", "h", "1", "fields", "30000"], numbers(30_000)));
        store.keyspace.advance(1_700_000_001_000, 0);
        endless("'hget', 'h', '49999'")
    }),
    Case("SISMEMBER of a long member in a script", |store| {
        store.run(&["sadd", "k", &"a".repeat(1_000_000)]);
        endless("'sismember', 'k', s")
    }),
    Case("SUNION of one set many times", |store| {
        fill(store, "sadd", "k", 50_000);
        command(&words(&["sunionstore", "d"], vec!["k".to_owned(); 1_000]))
    }),
    Case("SDIFF of long members", |store| {
        fill_long(store, &["sadd", "k"], 8, MIB);
        store.run(&["sadd", "other", "x"]);
        command(&words(&["sdiffstore", "d", "k"], vec!["other".to_owned(); 10_000]))
    }),
    Case("SRANDMEMBER of many members", |store| {
        fill(store, "sadd", "k", 50_000);
        command(&["srandmember", "k", "-1900000"])
    }),
    // Sorted sets and places.
    Case("ZRANK of a long member in a script", |store| {
        fill_long(store, &["zadd", "z", "0"], 100, 999_994);
        endless("'zrank', 'z', s")
    }),
    Case("ZLEXCOUNT with a long member in a script", |store| {
        fill_long(store, &["zadd", "z", "0"], 100, 999_994);
        endless("'zlexcount', 'z', '[' .. s, '+'")
    }),
    Case("ZUNIONSTORE of long members", |store| {
        fill_long(store, &["zadd", "z", "0"], 2_000, 50_000);
        command(&["zunionstore", "d", "2", "z", "z"])
    }),
    Case("ZUNIONSTORE of a large set", |store| {
        fill(store, "zadd", "z", 150_000);
        command(&["zunionstore", "d", "1", "z"])
    }),
    Case("GEOSEARCH of everywhere in a transaction", |store| {
        fill(store, "zadd", "z", 100_000);
        times(9, &["geosearch", "z", "fromlonlat", "0", "0", "byradius", "22000", "km", "count", "1"])
    }),
    // Streams.
    Case("XADD with many fields", |_| command(&words(&["xadd", "x", "*"], numbers(190_000)))),
    Case("XRANGE in a transaction", |store| {
        store.run(&words(&["xadd", "x", "1-1"], numbers(150_000)));
        times(1_000, &["xrange", "x", "-", "+"])
    }),
    Case("XREAD of many streams", |store| {
        store.run(&["xadd", "x", "1-1", "a", "b"]);
        let streams = vec!["x".to_owned(); 700_000].into_iter().chain(vec!["0".to_owned(); 700_000]);
        command(&words(&["xread", "streams"], streams))
    }),
    Case("XINFO GROUPS of many groups in a transaction", |store| {
        store.run(&["xadd", "x", "1-1", "a", "b"]);
        for _ in 0..2 {
            let first = store.keyspace.version();
            let group =
                |number: u64| command(&["xgroup", "create", "x", &(first + number * 1_000).to_string(), "0"]);
            store.run_command(&transaction((0..15_000).map(group)));
        }
        times(30, &["xinfo", "groups", "x"])
    }),
    Case("XGROUP CREATE in a transaction", |store| {
        store.run(&["xadd", "x", "1-1", "a", "b"]);
        transaction((0..200_000).map(|number| command(&["xgroup", "create", "x", &number.to_string(), "0"])))
    }),
    // Dumps.
    Case("DUMP of a long value in a transaction", |store| {
        set_big(store);
        times(23, &["dump", "big"])
    }),
    Case("RESTORE of a long compressed string", |_| restore(&compressed(1_000_000))),
    Case("RESTORE of long compressed strings in a transaction", |_| {
        let payload = compressed(1_000_000);
        transaction((0..9).map(|_| restore(&payload)))
    }),
    Case("RESTORE of compressed lists in a transaction", |_| {
        let payload = compressed_list(10_000);
        transaction((0..900).map(|_| restore(&payload)))
    }),
    Case("RESTORE of 50,000 ids of producers", |_| restore(&sent_ids(50_000))),
    Case("RESTORE of 600,000 ids of producers", |_| restore(&sent_ids(600_000))),
    // Scripts and libraries.
    Case("FUNCTION DUMP in a transaction", |store| {
        load_libraries(store);
        times(1_000, &["function", "dump"])
    }),
    Case("FUNCTION LIST in a transaction", |store| {
        load_libraries(store);
        times(1_000, &["function", "list", "withcode"])
    }),
    Case("FCALL with 10,000 libraries in a transaction", |store| {
        store.load_libraries(10_000);
        times(100_000, &["fcall", "f7777", "0"])
    }),
    Case("FCALL of a missing function with 10,000 libraries in a transaction", |store| {
        store.load_libraries(10_000);
        times(100_000, &["fcall", "nosuch", "0"])
    }),
    Case("FUNCTION STATS with 10,000 libraries in a transaction", |store| {
        store.load_libraries(10_000);
        times(100_000, &["function", "stats"])
    }),
    Case("FUNCTION LIST of no library with 10,000 in a transaction", |store| {
        store.load_libraries(10_000);
        times(100_000, &["function", "list", "libraryname", "*x*y*"])
    }),
    Case("FUNCTION LOAD and DELETE with 10,000 libraries in a transaction", |store| {
        store.load_libraries(10_000);
        let load =
            command(&["function", "load", "#!lua name=l\nredis.register_function('f', function() end)"]);
        transaction((0..10_000).flat_map(|_| [load.clone(), command(&["function", "delete", "l"])]))
    }),
    Case("FUNCTION RESTORE that replaces 15,000 libraries", |store| {
        store.load_libraries(15_000);
        let quorate_keyspace::Reply::Value(payload) = store.run(&["function", "dump"]) else {
            panic!("no payload")
        };
        command(&[&b"function"[..], b"restore", &payload.to_bytes(), b"replace"])
    }),
    Case("SCRIPT EXISTS with many names", |_| {
        command(&words(
            &["script", "exists"],
            vec!["e0e1f9fabfc9d4800c877a703b823ac0578ff8db".to_owned(); 200_000],
        ))
    }),
    Case("FUNCTION LOAD and DELETE in a transaction", |_| {
        let load =
            command(&["function", "load", "#!lua name=l\nredis.register_function('f', function() end)"]);
        transaction((0..50_000).flat_map(|_| [load.clone(), command(&["function", "delete", "l"])]))
    }),
];

pub(crate) fn restore(payload: &[u8]) -> Command {
    command(&["restore".as_bytes(), b"l", b"0", payload, b"replace"])
}
