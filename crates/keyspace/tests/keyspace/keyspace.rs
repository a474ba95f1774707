//! Commands on a keyspace, without a log.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::load::KeyLoader;
use quorate_keyspace::{Command, CommandError, ErrorText, Keyspace, Limits, Reply, Transaction};

use crate::checked::{LIMITS, check, command, run, run_command, run_old};
use crate::common::text;

#[test]
fn strings() {
    check(
        r#"
        set k hello → OK
        append k !! → 7
        get k → "hello!!"
        set k x nx → nil
        set k x xx get → "hello!!"
        set k y ifeq z → nil
        set k y ifeq x get → "x"
        set n 1 nx get → nil
        getrange k 0 -1 → "y"
        setrange k 3 ab → 5
        get k → "y\x00\x00ab"
        delifeq k y → 0
        getdel k → "y\x00\x00ab"
        getdel k → nil
        mset a 1 b 2 → OK
        msetnx b 3 c 4 → 0
        mget a b c → ["1" "2" nil]
        incr a → 2
        decrby a 5 → -3
        incrbyfloat a 0.5 → "-2.5"
        incr a → (ERR value is not an integer or out of range)
        set a 9223372036854775807 → OK
        incr a → (ERR increment or decrement would overflow)
        mset a 1 b → (ERR wrong number of arguments for 'mset' command)
        set x ohmytext → OK
        set y mynewtext → OK
        lcs x y → "mytext"
        lcs x y len → 6
        lcs x y idx minmatchlen 4 withmatchlen → {matches=[[[4 7] [5 8] 4]] len=6}
        "#,
    );
}

#[test]
fn hashes() {
    check(
        r#"
        hset h a 1 b 2 → 2
        hset h a 3 c 4 → 1
        hmset h d 5 → OK
        hsetnx h a 9 → 0
        hget h a → "3"
        hmget h a x c → ["3" nil "4"]
        hlen h → 4
        hexists h a → 1
        hstrlen h a → 1
        hdel h a b x → 2
        hdel h c d → 2
        exists h → 0
        hgetall h → {}
        hincrby h n 5 → 5
        hincrbyfloat h n 0.5 → "5.5"
        hincrby h n 1 → (ERR hash value is not an integer)
        hgetall h → {"n" "5.5"}
        hscan h 0 → ["0" ["n" "5.5"]]
        hrandfield h 5 withvalues → couples["n" "5.5"]
        hset h a 1 b → (ERR wrong number of arguments for 'hset' command)
        get h → (WRONGTYPE Operation against a key holding the wrong kind of value)
        mget h → [nil]
        type h → hash
        set h v → OK
        hget h a → (WRONGTYPE Operation against a key holding the wrong kind of value)
        "#,
    );
}

#[test]
fn sets() {
    check(
        r#"
        sadd a 1 2 3 2 → 3
        sadd a 1 → 0
        sadd b 2 3 4 → 3
        smismember a 1 5 → [1 0]
        sinter a b → set["2" "3"]
        sdiff a b → set["1"]
        sintercard 2 a b limit 1 → 1
        sunionstore c a b → 4
        scard c → 4
        sdiffstore c a a → 0
        exists c → 0
        smove a b 1 → 1
        smove a b 1 → 0
        srem a 2 3 4 → 2
        type a → none
        spop b 9 → set["4" "2" "3" "1"]
        object encoding b → nil
        "#,
    );
}

#[test]
fn sorted_sets() {
    check(
        r#"
        zadd z 1 a 2 b 3 c → 3
        zadd z xx ch 5 a 1 x → 1
        zadd z gt ch 4 a 9 b → 1
        zadd z incr 1 a → 6.0
        zadd z nx incr 1 a → nil
        zadd z nx gt 1 a → (ERR GT, LT, and/or NX options at the same time are not compatible)
        zrange z 0 -1 withscores → couples["c" 3.0 "a" 6.0 "b" 9.0]
        zrange z (3 +inf byscore limit 1 5 → ["b"]
        zrange z 9 3 byscore rev limit 0 2 → ["b" "a"]
        zrevrangebyscore z +inf -inf withscores limit 1 1 → couples["a" 6.0]
        zrank z b → 2
        zrevrank z b → 0
        zcount z (3 9 → 2
        zincrby z -6 a → 0.0
        zrangestore y z 0 1 → 2
        zunion 2 z y weights 1 2 withscores → couples["a" 0.0 "b" 9.0 "c" 9.0]
        zinterstore x 2 z y aggregate max → 2
        zdiff 2 z x → ["b"]
        zunion 0 z → (ERR at least 1 input key is needed for 'zunion' command)
        zpopmin z → ["a" 0.0]
        zpopmax z 5 → couples["b" 9.0 "c" 3.0]
        zscore z c → nil
        zadd l 0 a 0 b 0 c 0 d → 4
        zrangebylex l (a [c → ["b" "c"]
        zrevrangebylex l + [c → ["d" "c"]
        zlexcount l - + → 4
        zremrangebylex l [b (d → 2
        zremrangebyrank l 0 0 → 1
        zmpop 2 z l min count 3 → ["l" [["d" 0.0]]]
        "#,
    );
}

#[test]
fn lists() {
    check(
        r#"
        rpush l a b c → 3
        lpush l x y → 5
        lrange l 0 -1 → ["y" "x" "a" "b" "c"]
        lpushx m a → 0
        lindex l -1 → "c"
        lindex l 5 → nil
        lset l 1 a → OK
        lset l 9 a → (ERR index out of range)
        lpos l a → 1
        lpos l a rank -1 → 2
        lpos l a count 0 → [1 2]
        linsert l after b d → 6
        linsert l before q d → -1
        lrem l -1 a → 1
        lrange l 0 -1 → ["y" "a" "b" "d" "c"]
        lmove l m left right → "y"
        rpoplpush m m → "y"
        lrange m 0 -1 → ["y"]
        ltrim l 1 2 → OK
        lrange l 0 -1 → ["b" "d"]
        rpop l 5 → ["d" "b"]
        lpop l 1 → no list
        lpop l → nil
        lmpop 2 l m right → ["m" ["y"]]
        blpop l m 0 → no list
        rpush m a b c → 3
        brpop l m 0.5 → ["m" "c"]
        blmove m l left right 0 → "a"
        blmpop 0 2 x l left → ["l" ["a"]]
        blpop m -1 → (ERR timeout is negative)
        brpoplpush m m x → (ERR timeout is not a float or out of range)
        del m → 1
        zadd z 1 a → 1
        bzpopmin z 0 → ["z" "a" 1.0]
        exists l m → 0
        "#,
    );
}

#[test]
fn keys_expire_at_their_deadline() {
    check(
        r#"
        @1000
        set k v px 500 → OK
        pttl k → 500
        @1499
        get k → "v"
        append k w → 2
        pttl k → 1
        @1500
        get k → nil
        exists k → 0
        ttl k → -2
        append k x → 1
        ttl k → -1
        expire k 10 xx → 0
        expire k 10 gt → 0
        expire k 10 lt → 1
        expire k 20 lt → 0
        expire k 20 gt → 1
        expire k 20 nx → 0
        expire k 1 nx gt → (ERR NX and XX, GT or LT options at the same time are not compatible)
        pexpiretime k → 21500
        persist k → 1
        persist k → 0
        expireat k 1 → 1
        exists k → 0
        set k v ex 0 → (ERR invalid expire time in 'set' command)
        set k v ex 9223372036854775807 → (ERR invalid expire time in 'set' command)
        "#,
    );
}

#[test]
fn keys_and_databases() {
    check(
        r#"
        mset a 1 b 2 → OK
        rename a c → OK
        rename a c → (ERR no such key)
        renamenx c b → 0
        copy c d → 1
        copy c d → 0
        copy c c → (ERR source and destination objects are the same)
        copy c d db 3 replace → 1
        move c 3 → 1
        dbsize → 2
        swapdb 0 3 → OK
        mget a b c d → [nil nil "1" "1"]
        flushdb → OK
        dbsize → 0
        swapdb 0 3 → OK
        del b b x → 1
        randomkey → "d"
        keys * → ["d"]
        type d → string
        object encoding d → "int"
        "#,
    );
}

#[test]
fn bits() {
    check(
        r#"
        setbit k 7 1 → 0
        setbit k 7 1 → 1
        getbit k 7 → 1
        getbit k 700 → 0
        getbit k 4294967295 → 0
        get k → "\x01"
        setbit k 20 1 → 0
        bitcount k → 2
        bitcount k 1 1 → 0
        bitcount k 5 20 bit → 2
        bitpos k 1 → 7
        bitpos k 1 1 → 20
        bitpos k 0 → 0
        bitop not n k → 3
        get n → "\xfe\xff\xf7"
        bitpos n 0 → 7
        bitop xor all k n → 3
        bitpos all 0 → 24
        bitpos all 0 0 -1 → -1
        bitcount all → 24
        bitop and all k missing → 3
        bitcount all → 0
        bitop not x k n → (ERR BITOP NOT must be called with a single source key.)
        bitfield f set u8 0 200 incrby u8 0 100 get i8 0 → [0 44 44]
        bitfield f overflow sat incrby i5 #3 100 overflow fail incrby i5 #3 1 → [15 nil]
        bitfield_ro f get i5 15 → [15]
        bitfield f get u64 0 → (ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.)
        "#,
    );
}

#[test]
fn scan_returns_every_key_once() {
    let mut keyspace = Keyspace::new(3);
    for key in 0..5_000 {
        run(&mut keyspace, &format!("set key{key} v"));
    }
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let Reply::Array(parts) = run(&mut keyspace, &format!("scan {cursor} count 100 match key*")) else {
            panic!("a list")
        };
        let [Reply::Value(next), Reply::Array(keys)] = &parts[..] else { panic!("a cursor and keys") };
        assert!(keys.len() < 200);
        found.extend(keys.iter().map(text));
        cursor = String::from_utf8(next.to_bytes().into_owned()).unwrap();
        if cursor == "0" {
            break;
        }
    }
    found.sort();
    found.dedup();
    assert_eq!(found.len(), 5_000);
}

fn transaction(watched: Vec<quorate_keyspace::WatchedKey>, lines: &[&str]) -> Command {
    let commands = lines.iter().flat_map(|line| command(line).calls().to_vec()).collect();
    Command::Transaction(Box::new(Transaction { watched, commands }))
}

#[test]
fn a_transaction_fails_if_a_watched_key_has_changed() {
    // What happens between WATCH and EXEC, and whether EXEC runs.
    for (between, runs) in [
        ("set other x", true),
        ("set k v", false),
        ("append k v", false),
        ("del k", false),
        ("expire k 5", false),
        ("set missing v", false),
        ("flushdb", false),
        ("swapdb 0 1", false),
        ("get k", true),
    ] {
        let mut keyspace = Keyspace::new(1);
        run(&mut keyspace, "set k v");
        let watched = vec![keyspace.watch(0, b"k"), keyspace.watch(0, b"missing")];
        run(&mut keyspace, between);
        let reply = run_command(&mut keyspace, &transaction(watched, &["set done 1", "get done"]), LIMITS);
        assert_eq!(text(&reply) != "no list", runs, "{between}: {reply:?}");
        assert_eq!(run(&mut keyspace, "exists done"), Reply::Integer(runs.into()));
    }
}

/// The client may have read the key while it existed.
#[test]
fn a_transaction_fails_if_a_missing_key_existed_in_between() {
    let mut keyspace = Keyspace::new(1);
    run(&mut keyspace, "set old v");
    let watched = vec![keyspace.watch(0, b"k")];
    run(&mut keyspace, "set k v px 10");
    keyspace.advance(10, 0);
    let exec = transaction(watched, &["set done 1"]);
    assert_eq!(run_command(&mut keyspace, &exec, LIMITS), Reply::NilArray, "expired, but not removed yet");
    keyspace.advance(10, 1);
    assert_eq!(run_command(&mut keyspace, &exec, LIMITS), Reply::NilArray, "removed");
}

#[test]
fn a_transaction_that_does_too_much_changes_nothing() {
    let mut keyspace = Keyspace::new(1);
    run(&mut keyspace, "setrange big 8000000 x");
    run(&mut keyspace, "set k old px 100");
    run(&mut keyspace, "set gone v");
    let before: Vec<_> =
        keyspace.iter(0).map(|(key, value)| (key.to_vec(), value.value(), value.meta())).collect();
    let mut lines =
        vec!["set k new", "del gone", "set new v", "flushdb", "swapdb 0 1", "set big v", "swapdb 0 1"];
    assert!(matches!(
        run_command(&mut keyspace.clone(), &transaction(vec![], &lines), LIMITS),
        Reply::Array(_)
    ));
    lines.truncate(3);
    lines.extend(["bitop not copy big"; 40]);
    lines.push("flushdb");
    let reply = run_old(&mut keyspace, &transaction(vec![], &lines));
    assert_eq!(reply, Reply::Error(ErrorText::TooMuchWork.into()));
    let mut after: Vec<_> =
        keyspace.iter(0).map(|(key, value)| (key.to_vec(), value.value(), value.meta())).collect();
    let mut before = before;
    before.sort_by(|a, b| a.0.cmp(&b.0));
    after.sort_by(|a, b| a.0.cmp(&b.0));
    assert!(before == after);
}

#[test]
fn no_command_can_bypass_the_memory_limit() {
    let limits = Limits { memory_bytes_max: 10 << 20, ..LIMITS };
    let grow = ["setrange k1 8000000 x", "copy k1 k2", "bitop not k3 k1", "set k4 v", "rename k1 k5"];
    let mut keyspace = Keyspace::new(1);
    let replies = grow.map(|line| run_command(&mut keyspace, &command(line), limits));
    assert!(matches!(replies[0], Reply::Integer(_)) && replies[1] == Reply::Integer(1));
    let is_refused = |reply: &Reply| matches!(reply, Reply::Error(CommandError::OutOfMemory { .. }));
    assert!(replies[2..].iter().all(is_refused), "{replies:?}");
    let mut keyspace = Keyspace::new(1);
    assert!(is_refused(&run_command(&mut keyspace, &transaction(vec![], &grow), limits)));
    assert_eq!(keyspace.keys(), 0, "the transaction was undone");
    assert_eq!(run_command(&mut keyspace, &command("del k1 k2"), limits), Reply::Integer(0));
}

fn any_line() -> impl Strategy<Value = String> {
    let key = || prop::sample::select(vec!["a", "b", "c", "d"]);
    prop_oneof![
        (key(), "[a-z0-9]{1,3}").prop_map(|(key, value)| format!("set {key} {value}")),
        (key(), 0..50u32).prop_map(|(key, time)| format!("set {key} 1 px {}", time + 1)),
        (key(), "[a-z]{1,3}").prop_map(|(key, value)| format!("append {key} {value}")),
        key().prop_map(|key| format!("incr {key}")),
        (key(), 0..50u32).prop_map(|(key, time)| format!("pexpire {key} {time}")),
        (key(), key()).prop_map(|(from, to)| format!("rename {from} {to}")),
        (key(), 0..3u8).prop_map(|(key, to)| format!("move {key} {to}")),
        (key(), key()).prop_map(|(from, to)| format!("copy {from} {to} db 1 replace")),
        (key(), 0..100_000u32).prop_map(|(key, at)| format!("setrange {key} {at} xyz")),
        key().prop_map(|key| format!("del {key}")),
        (key(), "[a-z]{1,2}", 0..50u8).prop_map(|(key, field, value)| format!("hset {key} {field} {value}")),
        (key(), "[a-z]{1,2}").prop_map(|(key, field)| format!("hdel {key} {field}")),
        (key(), "[a-z]{1,2}").prop_map(|(key, member)| format!("sadd {key} {member}")),
        (key(), 0..5u8).prop_map(|(key, count)| format!("spop {key} {count}")),
        (key(), 0..5u8, "[a-z]{1,2}").prop_map(|(key, score, member)| format!("zadd {key} {score} {member}")),
        key().prop_map(|key| format!("zpopmax {key}")),
        (key(), "[a-z]{1,2}").prop_map(|(key, element)| format!("rpush {key} {element} x {element}")),
        (key(), "[a-z]{1,2}").prop_map(|(key, element)| format!("linsert {key} before x {element}")),
        key().prop_map(|key| format!("lpop {key}")),
        Just("swapdb 0 1".to_owned()),
        Just("flushdb".to_owned()),
    ]
}

proptest! {
    /// A server that loads a snapshot must have exactly the state of the others.
    #[test]
    fn a_loaded_snapshot_is_the_same_state(
        steps in prop::collection::vec((any_line(), 0..20u64), 0..80),
        threads in 1usize..4,
    ) {
        let mut keyspace = Keyspace::new(5);
        for (line, pause) in &steps {
            let now = keyspace.now_ms() + pause;
            keyspace.advance(now, 1);
            run(&mut keyspace, line);
        }
        let snapshot = keyspace.snapshot();
        let mut loaders: Vec<KeyLoader> = (0..threads).map(|_| KeyLoader::default()).collect();
        let values = snapshot.key_tables.iter().flat_map(|key_table| key_table.records(0).map(|value| (key_table.database, value)));
        for (number, (database, value)) in values.enumerate() {
            let mut bytes = Vec::new();
            value.write_to(5, |piece| bytes.extend_from_slice(piece));
            prop_assert!(loaders[number % threads].add(5, (database, value.key(), value.meta()), value.kind(), &bytes));
        }
        let state = (snapshot.seed, snapshot.version, keyspace.now_ms());
        let mut loaded = KeyLoader::join(loaders, state, snapshot.heads).unwrap();
        prop_assert_eq!(loaded.digest(), keyspace.digest());
        prop_assert_eq!((loaded.keys(), loaded.data_bytes()), (keyspace.keys(), keyspace.data_bytes()));
        prop_assert_eq!([9, 10, 11, LEVEL_MAX].map(|level| loaded.used_bytes(level)), [9, 10, 11, LEVEL_MAX].map(|level| keyspace.used_bytes(level)));
        prop_assert_eq!(loaded.next_deadline_ms(), keyspace.next_deadline_ms());
        for (line, _) in &steps {
            prop_assert_eq!(run(&mut loaded, line), run(&mut keyspace, line));
        }
        prop_assert_eq!(loaded.digest(), keyspace.digest());
    }

    #[test]
    fn a_command_is_read_back_from_the_log(lines in prop::collection::vec(any_line(), 1..5)) {
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        let watched = vec![Keyspace::new(1).watch(3, b"key")];
        for command in [command(lines[0]), transaction(watched, &lines)] {
            let mut bytes = BytesMut::new();
            command.encode(&mut bytes);
            prop_assert_eq!(bytes.len(), command.bytes());
            let mut bytes = bytes.freeze();
            for end in 0..bytes.len() {
                prop_assert!(Command::decode(&mut bytes.slice(..end)).is_err());
            }
            prop_assert_eq!(Command::decode(&mut bytes).unwrap(), command);
            prop_assert!(bytes.is_empty());
        }
    }

    #[test]
    fn malformed_commands_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
        let _ = Command::decode(&mut Bytes::from(bytes));
    }
}

/// Two keys with the same deadline in the same key table must not be confused.
#[test]
fn many_keys_with_one_deadline_expire_completely() {
    const KEYS: usize = 60_000;
    let filled = || {
        let mut keyspace = Keyspace::new(7);
        for key in 0..KEYS {
            run(&mut keyspace, &format!("set k{key} v pxat 1000"));
        }
        keyspace
    };
    let (mut expired, mut deleted) = (filled(), filled());
    while expired.keys() > 0 {
        expired.advance(1_000, 500);
    }
    for key in 0..KEYS {
        run(&mut deleted, &format!("del k{key}"));
    }
    assert_eq!(expired.data_digest(), deleted.data_digest());
}

/// Each of these would take minutes if its time depended on the square of the length.
#[test]
fn long_lists_are_changed_at_both_ends() {
    const ELEMENTS: usize = 400_000;
    let mut keyspace = Keyspace::new(7);
    let elements: String = (0..1_000).map(|element| format!(" {element}")).collect();
    for _ in 0..ELEMENTS / 1_000 {
        run(&mut keyspace, &format!("rpush l{elements}"));
    }
    run(&mut keyspace, "copy l m");
    for (line, left) in [
        ("lpop l 100000", 300_000),
        ("rpop l 100", 299_900),
        ("ltrim l 5 -1", 299_895),
        ("lrem l 0 7", 299_595),
        ("ltrim l 149000 149010", 11),
        ("rpop m 300000", 100_000),
    ] {
        assert!(!text(&run(&mut keyspace, line)).starts_with('('), "{line}");
        let key = line.split(' ').nth(1).unwrap();
        assert_eq!(run(&mut keyspace, &format!("llen {key}")), Reply::count(left), "{line}");
    }
}

#[test]
fn a_transaction_fails_if_a_watched_key_was_swapped() {
    let mut keyspace = Keyspace::new(7);
    let mut commands = [command("set k a").calls(), command("set k b").calls()].concat();
    commands[1].database = 1;
    let in_both = Command::Transaction(Box::new(Transaction { watched: Vec::new(), commands }));
    run_command(&mut keyspace, &in_both, LIMITS);
    let watched = vec![keyspace.watch(0, b"k")];
    run(&mut keyspace, "swapdb 0 1");
    assert_eq!(run_command(&mut keyspace, &transaction(watched, &["set x 1"]), LIMITS), Reply::NilArray);
}

#[test]
fn many_members_at_once_give_the_same_sorted_set() {
    for (repeated, options) in [("", ""), ("5 m7 ", ""), ("", "nx ch "), ("", "gt ")] {
        let members = |from: usize, to: usize| {
            (from..to).map(|at| format!("{} m{at}", at * 7 % 1_009)).collect::<Vec<_>>().join(" ")
        };
        let [mut one, mut parts] = [(); 2].map(|()| Keyspace::new(7));
        let all = format!("zadd k {options}{repeated}{}", members(0, 2_000));
        assert_eq!(text(&run(&mut one, &all)), "2000");
        run(&mut parts, &format!("zadd k {options}{repeated}{}", members(0, 900)));
        run(&mut parts, &format!("zadd k {options}{}", members(900, 1_800)));
        run(&mut parts, &format!("zadd k {options}{}", members(1_800, 2_000)));
        let range = "zrange k 0 -1 withscores";
        assert_eq!(text(&run(&mut one, range)), text(&run(&mut parts, range)));
    }
}

/// Short commands that would keep all servers busy, or need much memory. Higher format levels allow some of
/// them.
#[test]
fn expensive_commands_are_refused() {
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "setrange a 14000 x");
    run(&mut keyspace, "setrange b 14000 x");
    run(&mut keyspace, &format!("set {} v", "a".repeat(1_000)));
    for key in 0..1_000 {
        run(&mut keyspace, &format!("setrange big{key} 200000 x"));
    }
    let pattern = format!("keys *{}b", "a".repeat(500));
    let changes = (0..1_000).map(|key| format!("setbit big{key} 7 1"));
    let changes: Vec<String> = std::iter::repeat_n(changes, 2).flatten().collect();
    let class = format!("keys [{}", "x".repeat(300_000));
    let bits = format!("bitfield a{}", " set u1 0 1".repeat(90_000));
    for lines in [
        vec!["lcs a b"],
        vec![&bits],
        vec![&pattern; 500],
        vec![&class],
        changes.iter().map(|it| &**it).collect(),
    ] {
        let reply = run_old(&mut keyspace, &transaction(Vec::new(), &lines));
        assert!(text(&reply).contains("busy for too long"), "{}", lines[0]);
    }
    run(&mut keyspace, &format!("hset hash f {}", "x".repeat(1_000_000)));
    run(&mut keyspace, &format!("zadd sorted 1 {}", "x".repeat(1_000_000)));
    for line in [format!("hmget hash{}", " f".repeat(500)), "zrandmember sorted -500".to_owned()] {
        assert!(text(&run_old(&mut keyspace, &command(&line))).contains("busy for too long"));
    }
    let pipeline = vec!["setbit big1 7 1"; 10_000];
    let reply = run_command(&mut keyspace, &transaction(Vec::new(), &pipeline), LIMITS);
    assert!(matches!(reply, Reply::Array(_)), "{reply:?}");
}
