//! The largest commands in real use. Redis needs a fraction of a second for each of them, and so must every
//! server.
//!
//! Each is a quarter larger than what must work. `cargo test --profile expensive -p quorate-keyspace --test
//! everyday -- --nocapture --test-threads 1` shows how much time they take.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]
#![allow(clippy::print_stdout, reason = "the figures are for people")]

#[path = "../expensive/measure.rs"]
#[expect(dead_code, reason = "only some of it is needed here")]
mod measure;
#[path = "../expensive/store.rs"]
#[expect(dead_code, reason = "only some of it is needed here")]
mod store;

use measure::{MIB, measure};
use peak_alloc::PeakAlloc;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::{Command, Context, Keyspace, Reply};
use store::{Case, LIMITS, Store, command, script, transaction, words};

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;
const HAS_OPTIMISATIONS: bool = !cfg!(debug_assertions);

/// 100,000 and a quarter.
const MANY: usize = 125_000;
/// A million and a quarter.
const MILLION: usize = 1_250_000;

fn numbers(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("member:{number}"))
}

/// The items of a command, each with its value or its score.
fn pairs(name: &str, count: usize) -> Vec<String> {
    numbers(count)
        .enumerate()
        .flat_map(|(number, member)| match name {
            "hset" | "mset" => vec![member, format!("value {number}")],
            "zadd" => vec![(number * 7 % 1_000_003).to_string(), member],
            _ => vec![member],
        })
        .collect()
}

/// A collection with many items.
fn fill(store: &mut Store, name: &str, key: &str, count: usize) {
    let all = pairs(name, count);
    for part in all.chunks(20_000) {
        store.run(&words(&[name, key], part.iter().cloned()));
    }
}

/// Keys with short values.
fn fill_keys(store: &mut Store, count: usize) {
    for part in pairs("mset", count).chunks(20_000) {
        store.run(&words(&["mset"], part.iter().cloned()));
    }
}

/// Two sets that have half of their members in common.
fn two_sets(store: &mut Store, name: &str) {
    fill(store, name, "a", MANY);
    let (add, item) = if name == "zadd" { ("zadd", "1 ") } else { ("sadd", "") };
    let others = (MANY / 2..MANY + MANY / 2).flat_map(|number| {
        format!("{item}member:{number}").split(' ').map(str::to_owned).collect::<Vec<_>>()
    });
    for part in others.collect::<Vec<_>>().chunks(20_000) {
        store.run(&words(&[add, "b"], part.iter().cloned()));
    }
}

fn with_two_sets(store: &mut Store, words: &str) -> Command {
    two_sets(store, "sadd");
    line(words)
}

fn with_two_sorted_sets(store: &mut Store, words: &str) -> Command {
    two_sets(store, "zadd");
    line(words)
}

fn line(words: &str) -> Command {
    command(&words.split(' ').collect::<Vec<_>>())
}

fn with(store: &mut Store, name: &str, count: usize, words: &str) -> Command {
    fill(store, name, "k", count);
    line(words)
}

/// A command whose arguments are many items.
fn many(name: &str, count: usize) -> Command {
    let first: &[&str] =
        if matches!(name, "mset" | "del" | "mget" | "unlink" | "exists") { &[name] } else { &[name, "k"] };
    command(&words(first, pairs(name, count)))
}

const CASES: &[Case] = &[
    Case("SINTER", |store| with_two_sets(store, "sinter a b")),
    Case("SUNION", |store| with_two_sets(store, "sunion a b")),
    Case("SDIFF", |store| with_two_sets(store, "sdiff a b")),
    Case("SINTERCARD", |store| with_two_sets(store, "sintercard 2 a b")),
    Case("SINTERSTORE", |store| with_two_sets(store, "sinterstore d a b")),
    Case("SUNIONSTORE", |store| with_two_sets(store, "sunionstore d a b")),
    Case("SDIFFSTORE", |store| with_two_sets(store, "sdiffstore d a b")),
    Case("ZINTER", |store| with_two_sorted_sets(store, "zinter 2 a b")),
    Case("ZUNION", |store| with_two_sorted_sets(store, "zunion 2 a b")),
    Case("ZDIFF", |store| with_two_sorted_sets(store, "zdiff 2 a b")),
    Case("ZINTERCARD", |store| with_two_sorted_sets(store, "zintercard 2 a b")),
    Case("ZINTERSTORE", |store| with_two_sorted_sets(store, "zinterstore d 2 a b")),
    Case("ZUNIONSTORE", |store| with_two_sorted_sets(store, "zunionstore d 2 a b")),
    Case("ZDIFFSTORE", |store| with_two_sorted_sets(store, "zdiffstore d 2 a b")),
    Case("ZRANGESTORE", |store| with(store, "zadd", MANY, "zrangestore d k 0 -1")),
    Case("ZREMRANGEBYRANK", |store| with(store, "zadd", 2 * MANY, "zremrangebyrank k 0 -1001")),
    Case("ZREMRANGEBYSCORE", |store| with(store, "zadd", 2 * MANY, "zremrangebyscore k -inf 999000")),
    Case("ZREMRANGEBYRANK of half", |store| with(store, "zadd", 2 * MANY, "zremrangebyrank k 0 125000")),
    Case("ZPOPMIN", |store| with(store, "zadd", MANY, "zpopmin k 124000")),
    Case("SPOP", |store| with(store, "sadd", MANY, "spop k 124000")),
    Case("LPOP", |store| with(store, "rpush", MANY, "lpop k 124000")),
    Case("LTRIM", |store| with(store, "rpush", MILLION, "ltrim k 0 999")),
    Case("HSET", |_| many("hset", MANY)),
    Case("ZADD", |_| many("zadd", MANY)),
    Case("MSET", |_| many("mset", MANY)),
    Case("SADD", |_| many("sadd", 2 * MANY)),
    Case("RPUSH", |_| many("rpush", 2 * MANY)),
    Case("PFADD", |_| many("pfadd", MANY)),
    Case("DEL", |store| {
        fill_keys(store, 2 * MANY);
        many("del", 2 * MANY)
    }),
    Case("EXISTS", |store| {
        fill_keys(store, 2 * MANY);
        many("exists", 2 * MANY)
    }),
    Case("MGET", |store| {
        fill_keys(store, MANY);
        many("mget", MANY)
    }),
    Case("HDEL", |store| {
        fill(store, "hset", "k", MANY);
        many("hdel", MANY)
    }),
    Case("HMGET", |store| {
        fill(store, "hset", "k", MANY);
        many("hmget", MANY)
    }),
    Case("SREM", |store| {
        fill(store, "sadd", "k", MANY);
        many("srem", MANY)
    }),
    Case("ZREM", |store| {
        fill(store, "zadd", "k", MANY);
        many("zrem", MANY)
    }),
    Case("a script with many SETs", |_| {
        script(&format!("for i = 1, {MANY} do redis.call('set', 'key:' .. i, i) end"))
    }),
    Case("a script with many ZADDs", |_| {
        script(&format!("for i = 1, {MANY} do redis.call('zadd', 'k', i, 'member:' .. i) end"))
    }),
    Case("MULTI with many SETs", |_| {
        transaction((0..MANY).map(|number| command(&["set", &format!("key:{number}"), "value"])))
    }),
    Case("LREM", |store| with(store, "rpush", MILLION, "lrem k 0 member:600000")),
    Case("LINSERT", |store| with(store, "rpush", MILLION, "linsert k before member:600000 x")),
    Case("LPOS", |store| with(store, "rpush", MILLION, "lpos k member:900000")),
    Case("LRANGE", |store| with(store, "rpush", MILLION, "lrange k 0 -1")),
    Case("SMEMBERS", |store| with(store, "sadd", MILLION, "smembers k")),
    Case("HGETALL", |store| with(store, "hset", MILLION, "hgetall k")),
    Case("ZRANGE", |store| with(store, "zadd", MILLION, "zrange k 0 -1 withscores")),
    Case("ZRANGEBYLEX", |store| with(store, "zadd", MILLION, "zlexcount k - +")),
    Case("SORT ALPHA LIMIT", |store| with(store, "rpush", MILLION, "sort k alpha limit 0 10")),
    Case("SORT ALPHA STORE", |store| with(store, "rpush", MANY, "sort k alpha store d")),
    Case("KEYS", |store| {
        fill_keys(store, MILLION);
        line("keys *")
    }),
    Case("COPY", |store| with(store, "zadd", MILLION, "copy k d")),
    Case("DUMP", |store| with(store, "zadd", MANY, "dump k")),
    Case("SETBIT", |_| line("setbit k 125000000 1")),
    Case("SETRANGE", |_| line("setrange k 15000000 x")),
    Case("BITCOUNT", |store| {
        store.run(&["set", "k", &"a".repeat(8 << 20)]);
        line("bitcount k")
    }),
    Case("INCRBYFLOAT", |store| {
        store.run(&["set", "k", "3e21"]);
        line("incrbyfloat k 1")
    }),
    Case("XTRIM", |store| {
        for _ in 0..10 {
            let add = "for i = 1, 12500 do redis.call('xadd', 'k', '*', 'field', 'value') end";
            store.run(&["eval", add, "0"]);
        }
        line("xtrim k maxlen 1000")
    }),
];

/// Runs a write at the newest format level, or a read outside of the log. Returns the error.
fn run(name: &str, keyspace: &mut Keyspace, command: &Command) -> Option<String> {
    let (kind, before) = (if command.is_write() { "write" } else { "read" }, context());
    let context = if command.is_write() { context().at_level(LEVEL_MAX) } else { context() };
    let check = || command.calls().iter().try_for_each(|call| Keyspace::check(call, &before));
    let (reply, time, memory) = measure(|| {
        if let Err(error) = check() {
            Reply::Error(error)
        } else if command.is_write() {
            keyspace.write(command, &context)
        } else {
            keyspace.read(command, &context)
        }
    });
    let error = if let Reply::Error(error) = &reply {
        Some(error.to_string())
    } else if let Reply::OtherError(error) = &reply {
        Some(String::from_utf8_lossy(error).into_owned())
    } else {
        None
    };
    let (time, charged) = (time.as_secs_f64() * 1e3, context.charged().0 as f64 / 1e4);
    let error_text = error.as_deref().unwrap_or_default();
    println!("{name:26} {kind:5} {time:7.1} ms, {charged:7.1} ms paid, {:4} MiB {error_text}", memory / MIB);
    error
}

fn context() -> Context {
    Context::new(LIMITS, 1_700_000_000_000, 1)
}

/// Runs every fourth case. All cases together would take too long for one test.
fn run_quarter(first: usize) {
    let mut refused = Vec::new();
    for Case(name, prepare) in CASES.iter().skip(first).step_by(4) {
        let mut store = Store::new();
        let command = prepare(&mut store);
        refused.extend(run(name, &mut store.keyspace, &command).map(|error| format!("{name}: {error}")));
    }
    assert!(refused.is_empty(), "{} are refused:\n{}", refused.len(), refused.join("\n"));
}

#[test]
fn large_everyday_commands_run_part_1() {
    run_quarter(0);
}

#[test]
fn large_everyday_commands_run_part_2() {
    run_quarter(1);
}

#[test]
fn large_everyday_commands_run_part_3() {
    run_quarter(2);
}

#[test]
fn large_everyday_commands_run_part_4() {
    run_quarter(3);
}
