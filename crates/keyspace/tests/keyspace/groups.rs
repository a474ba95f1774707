//! In a sharded cluster, a group touches only its own keys, and only one slot or database at a time.

use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::{Call, Command, Context, Keyspace, Limits, Placement, Reply, Sharding};

use crate::checked::{command, transaction};

const LIMITS: Limits =
    Limits { key_bytes_max: 100, value_bytes_max: 1_000, memory_bytes_max: 0, other_bytes: 0 };

/// The second of two groups. It has databases 1 and 3, and the keys `a` and `d` of database 0; `b` and
/// database 2 are in the other one.
fn second() -> Keyspace {
    let mut keyspace = Keyspace::new(1);
    keyspace.set_placement(Placement::new(2, 2).unwrap());
    for line in ["0 set a 1", "0 set d 1", "0 rpush {a}list 1", "1 set b 1"] {
        assert_eq!(run(&mut keyspace, &[line]), "ok");
    }
    keyspace
}

/// Each line begins with its database; several lines are a transaction. Returns the class of the error.
fn run(keyspace: &mut Keyspace, lines: &[&str]) -> String {
    run_at(LEVEL_MAX, keyspace, lines)
}

/// Runs these commands as entries of a log at this level.
fn run_at(level: u16, keyspace: &mut Keyspace, lines: &[&str]) -> String {
    let call = |line: &&str| {
        let (database, line) = line.split_once(' ').unwrap();
        let mut call = command(line).calls()[0].clone();
        call.database = database.parse().unwrap();
        call
    };
    let commands: Vec<Call> = lines.iter().map(call).collect();
    let command = match &commands[..] {
        [call] => Command::Single(call.clone()),
        _ => transaction(commands),
    };
    let context = Context::new(LIMITS, 0, 0);
    let reply = match command.is_write() {
        true => keyspace.write(&command, &context.at_level(level)),
        false => keyspace.read(&command, &context),
    };
    let Reply::Error(error) = reply else { return "ok".to_owned() };
    error.to_string().split(' ').next().unwrap().to_owned()
}

#[test]
fn a_command_that_proxies_split_may_use_several_slots_only_by_itself() {
    for line in ["mget a d", "mset a 2 d 2", "del a d", "unlink a d", "exists a d", "touch a d"] {
        let single = format!("0 {line}");
        assert_eq!(run(&mut second(), &[&single]), "ok", "{line}");
        assert_eq!(run(&mut second(), &["0 get a", &single]), "CROSSSLOT", "{line}");
        assert_eq!(run(&mut second(), &[&format!("{single} b b")]), "CROSSSLOT", "{line}");
        let script = format!("0 eval redis.call(unpack(ARGV)) 0 {line}");
        assert_eq!(run(&mut second(), &[&script]), "CROSSSLOT", "{line}");
        let command = command(line);
        let context = || Context::new(LIMITS, 0, 0);
        for context in [context().at_level(11), context().at_level(LEVEL_MAX).wrapped(true)] {
            assert!(matches!(second().write(&command, &context), Reply::Error(_)), "{line}");
        }
    }
}

#[test]
fn a_whole_database_0_is_like_the_other_databases() {
    let cases: [(&[&str], [&str; 2]); 10] = [
        (&["0 msetnx a 1 b 1"], ["ok", "WRONGGROUP"]),
        (&["0 incr a", "0 incr b", "0 dbsize"], ["ok", "WRONGGROUP"]),
        (&["0 eval redis.call('set','a',1)redis.call('keys','*') 0"], ["ok", "WRONGGROUP"]),
        (&["0 eval redis.call('dbsize') 0"], ["ok", "WRONGGROUP"]),
        (&["0 xread streams __changes@0__:* $"], ["ok", "WRONGGROUP"]),
        (&["0 eval redis.call('flushall') 0"], ["CROSSSLOT", "CROSSSLOT"]),
        (&["0 incr a", "0 copy a a db 2"], ["CROSSSLOT", "WRONGGROUP"]),
        // The second group must not answer that database 0 is empty.
        (&["1 incr a", "0 dbsize"], ["WRONGGROUP", "CROSSSLOT"]),
        // Health checks send this command to every group.
        (&["0 dbsize"], ["ok", "ok"]),
        (&["0 flushall"], ["ok", "ok"]),
    ];
    for (lines, classes) in cases {
        for (placement, class) in Sharding::new(2, true).unwrap().placements().zip(classes) {
            let mut keyspace = Keyspace::new(1);
            keyspace.set_placement(placement);
            assert_eq!(run(&mut keyspace, lines), class, "{lines:?} in {placement}");
        }
    }
}

#[test]
fn what_is_refused_changes_nothing() {
    let script = "0 eval redis.call('incr','a')redis.pcall('set',ARGV[1],2) 1 a";
    let refused: [(&[&str], &str); 18] = [
        (&["0 set b 1"], "WRONGGROUP"),
        (&["0 get b"], "WRONGGROUP"),
        (&["2 get a"], "WRONGGROUP"),
        (&["2 dbsize"], "WRONGGROUP"),
        (&["2 flushdb"], "WRONGGROUP"),
        (&["0 xread streams __changes@2__:* 0"], "WRONGGROUP"),
        (&["0 eval redis.call('set','b',1) 0"], "WRONGGROUP"),
        (&["0 msetnx a 2 d 2"], "CROSSSLOT"),
        (&["0 del a b"], "CROSSSLOT"),
        (&["0 sort {a}list store d"], "CROSSSLOT"),
        (&["0 sort {a}list get d*"], "CROSSSLOT"),
        (&["1 move b 3"], "CROSSSLOT"),
        (&["0 copy a a db 1"], "CROSSSLOT"),
        (&["1 swapdb 1 3"], "CROSSSLOT"),
        (&["0 incr a", "0 incr d"], "CROSSSLOT"),
        (&["1 get b", "3 get b"], "CROSSSLOT"),
        (&[&format!("{script} d")], "CROSSSLOT"),
        (&[&format!("{script} b")], "CROSSSLOT"),
    ];
    for (lines, class) in refused {
        let mut keyspace = second();
        let content = |keyspace: &Keyspace| {
            let all =
                (0..4).flat_map(|database| keyspace.iter(database).map(move |(key, it)| (database, key, it)));
            let mut all: Vec<_> =
                all.map(|(database, key, it)| (database, key.to_vec(), it.to_bytes().to_vec())).collect();
            all.sort();
            all
        };
        let before = content(&keyspace);
        assert_eq!(run(&mut keyspace, lines), class, "{lines:?}");
        assert_eq!(content(&keyspace), before, "{lines:?}");
    }
}

#[test]
fn one_slot_or_one_database_needs_no_other_group() {
    let allowed: [&[&str]; 7] = [
        &["0 mset a 2 {a}x 2"],
        &["0 sort {a}list get {a}* store {a}sorted"],
        &["1 mset a 1 b 2", "1 rename b c", "1 dbsize"],
        &["1 eval redis.call('set','x',1)redis.call('set','y',1) 0"],
        &["0 dbsize"],
        &["2 publish b text"],
        &["2 flushall"],
    ];
    for lines in allowed {
        assert_eq!(run(&mut second(), lines), "ok", "{lines:?}");
    }
}

/// Long reads run on such a copy.
#[test]
fn a_frozen_state_has_the_same_keys() {
    assert_eq!(run(&mut second().frozen(), &["0 get b"]), "WRONGGROUP");
}

/// The keys of the databases 0 and 1.
fn sizes(keyspace: &Keyspace) -> [usize; 2] {
    [0, 1].map(|database| keyspace.iter(database).count())
}

#[test]
fn a_script_does_not_take_one_group_for_the_whole_database() {
    let calls = ["'keys','*'", "'scan',0", "'randomkey'", "'dbsize'", "'flushdb'", "'flushall'"];
    let mut lines: Vec<String> = calls
        .iter()
        .flat_map(|call| {
            [
                format!("0 eval redis.call('del','a')redis.pcall({call}) 0"),
                format!("1 eval redis.call('select',0)redis.call({call}) 0"),
            ]
        })
        .collect();
    lines.extend(
        [
            "1 eval redis.call('flushall') 0",
            "1 eval redis.call('flushall') 1 b",
            "0 eval redis.call('flushall') 1 a",
            "1 eval redis.call('select',0)redis.call('flushdb') 1 quorate:import",
            // The key is a pattern, or its beginning.
            "0 eval redis.call('keys',KEYS[1]) 1 a*",
            "0 eval redis.call('scan',0,'match',KEYS[1]..'*') 1 a",
        ]
        .map(str::to_owned),
    );
    for line in &lines {
        let mut keyspace = second();
        assert_eq!(run(&mut keyspace, &[line]), "CROSSSLOT", "{line}");
        assert_eq!(run(&mut keyspace, &["0 del a", line]), "CROSSSLOT", "{line}");
        assert_eq!(sizes(&keyspace), [3, 1], "{line}");
        assert_eq!(run_at(11, &mut keyspace, &[line]), "ok", "an old entry has its old effect: {line}");
        assert_eq!(run(&mut Keyspace::new(1), &[line]), "ok", "with one group: {line}");
    }
    assert_eq!(run(&mut second(), &["0 eval_ro redis.call('dbsize') 0"]), "CROSSSLOT");
}

#[test]
fn a_script_whose_caller_has_chosen_a_slot_or_a_database_sees_its_group() {
    for (line, left) in [
        ("0 eval redis.call('del',unpack(redis.call('keys',KEYS[1]..'*'))) 1 {a}", [2, 1]),
        ("0 eval assert(redis.call('dbsize')==3) 1 a", [3, 1]),
        ("0 eval redis.call('flushdb') 1 a", [0, 1]),
        ("1 eval redis.call('flushdb') 0", [3, 0]),
    ] {
        let mut keyspace = second();
        assert_eq!((run(&mut keyspace, &[line]).as_str(), sizes(&keyspace)), ("ok", left), "{line}");
    }
}

#[test]
fn a_script_for_the_whole_group_uses_all_its_slots_and_no_others() {
    let clear = "0 eval assert(#KEYS==0)redis.call('del',unpack(redis.call('keys',ARGV[1]))) GROUP *";
    let cases: [(&[&str], &str, [usize; 2]); 4] = [
        (&[clear], "ok", [0, 1]),
        (&["0 eval redis.call('flushall') GROUP"], "ok", [0, 0]),
        (&["0 eval redis.call('del','a')redis.call('del','b') GROUP"], "WRONGGROUP", [3, 1]),
        (&[clear, "0 set a 1", "0 set d 1"], "CROSSSLOT", [3, 1]),
    ];
    for (lines, class, left) in cases {
        let mut keyspace = second();
        assert_eq!((run(&mut keyspace, lines).as_str(), sizes(&keyspace)), (class, left), "{lines:?}");
    }
    assert_eq!(
        run_at(11, &mut second(), &[clear]),
        "ERR",
        "an older program takes the word for a wrong number"
    );
}
