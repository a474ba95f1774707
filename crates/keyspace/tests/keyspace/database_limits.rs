//! The memory limit and the eviction policy of each database.

use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::long_strings::VALUE_BYTES_MAX;
use quorate_keyspace::{
    Call, Command, CommandError, Context, DatabaseLimits, ErrorText, EvictionPolicy, Keyspace, LimitTable,
    Limits, Placement, Reply, Transaction,
};

const LIMITS: Limits =
    Limits { key_bytes_max: 100, value_bytes_max: VALUE_BYTES_MAX, memory_bytes_max: 0, other_bytes: 0 };
const FULL: Reply = Reply::Error(CommandError::DatabaseFull { database: 1, limit: 1_000 });

/// The words of `line` are separated by `|` if it has one, and otherwise by spaces.
fn call(database: u8, line: &str) -> Call {
    let words = line.split(if line.contains('|') { '|' } else { ' ' }).map(str::as_bytes);
    let mut call = Command::of(&Vec::from_iter(words)).unwrap().calls()[0].clone();
    call.database = database;
    call
}

fn write(keyspace: &mut Keyspace, command: &Command) -> Reply {
    keyspace.write(command, &Context::new(LIMITS, 1, 1).at_level(LEVEL_MAX))
}

fn run(keyspace: &mut Keyspace, database: u8, line: &str) -> Reply {
    write(keyspace, &Command::Single(call(database, line)))
}

/// Database 1 exceeds its limit with the key `large`, and database 2 has no limit.
fn with_full_database() -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    keyspace.set_level(LEVEL_MAX);
    for (database, line) in [(0, "database setlimits 1 maxmemory 1k"), (1, "set small v"), (2, "set other v")]
    {
        assert_eq!(run(&mut keyspace, database, line), Reply::Ok);
    }
    assert_eq!(run(&mut keyspace, 1, &format!("set large {}", "v".repeat(1_000))), Reply::Ok);
    keyspace
}

#[test]
fn a_full_database_refuses_only_what_adds_data_to_it() {
    let mut keyspace = with_full_database();
    let script = "eval|redis.call('select', 1) redis.call('set', 'k', 'v')|0";
    let refused =
        [(1, "set k v"), (1, "copy small k"), (2, "move other 1"), (2, "copy other k db 1"), (2, script)];
    for (database, line) in refused {
        let reply = run(&mut keyspace, database, line);
        let is_named =
            matches!(&reply, Reply::OtherError(text) if text.starts_with(b"OOM") && line == script);
        assert!(reply == FULL || is_named, "{line}: {reply:?}");
        assert_eq!((keyspace.keys_in(1), keyspace.keys_in(2)), (2, 1), "{line}");
    }
    assert_eq!(run(&mut keyspace, 2, "set k v"), Reply::Ok);
    assert!(matches!(run(&mut keyspace, 1, "script|load|return 1"), Reply::Value(_)));
    for line in ["copy small copied db 2", "move small 2", "del large"] {
        assert_eq!(run(&mut keyspace, 1, line), Reply::Integer(1), "{line}");
    }
    assert_eq!(run(&mut keyspace, 1, "set k v"), Reply::Ok);
}

#[test]
fn a_refused_transaction_leaves_its_keys_and_settings_as_they_were() {
    let mut keyspace = with_full_database();
    let commands =
        vec![call(2, "set k v"), call(0, "database setlimits 2 policy allkeys-lfu"), call(1, "set k v")];
    let transaction = Command::Transaction(Transaction { watched: Vec::new(), commands }.into());
    assert_eq!(write(&mut keyspace, &transaction), FULL);
    assert_eq!((keyspace.keys_in(2), keyspace.limit_table().of(2)), (1, DatabaseLimits::default()));
}

#[test]
fn no_command_takes_a_database_far_over_its_limit() {
    let mut keyspace = with_full_database();
    assert_eq!(run(&mut keyspace, 1, "del large"), Reply::Integer(1));
    assert_eq!(run(&mut keyspace, 2, "bf.reserve filter 0.01 50000000"), Reply::Ok);
    let copies = "eval|redis.call('del', 'other') redis.call('copy', 'filter', 'f', 'db', 1) redis.call('select', 1) \
                  for i = 1, 5 do redis.call('bf.reserve', 'k' .. i, 0.01, 50000000) end|0";
    for (database, line) in [(1, "setrange k 400000000 v"), (2, copies)] {
        let reply = run(&mut keyspace, database, line);
        assert_eq!((reply, keyspace.keys_in(1), keyspace.keys_in(2)), (FULL, 1, 2), "{line}");
    }
}

#[test]
fn the_settings_belong_to_the_number_of_the_database() {
    let mut keyspace = with_full_database();
    let (table, digest) = (*keyspace.limit_table(), keyspace.data_digest());
    assert_eq!(run(&mut keyspace, 0, "swapdb 1 2"), Reply::Error(ErrorText::OtherLimits.into()));
    assert_eq!(run(&mut keyspace, 0, "database setlimits 1 policy volatile-lfu"), Reply::Ok);
    assert_eq!(
        keyspace.limit_table().of(1),
        DatabaseLimits { bytes_max: 1_000, policy: Some(EvictionPolicy::VolatileLfu) }
    );
    assert_ne!(keyspace.data_digest(), digest);
    let parsed = LimitTable::parse(&keyspace.limit_table().to_bytes()).unwrap();
    assert_eq!(parsed.of(1), keyspace.limit_table().of(1));
    assert_eq!(run(&mut keyspace, 0, "database setlimits 1 policy default"), Reply::Ok);
    assert_eq!(keyspace.data_digest(), digest);
    assert_eq!(run(&mut keyspace, 0, "flushall"), Reply::Ok);
    assert_eq!(keyspace.limit_table().to_bytes(), table.to_bytes());
    assert_eq!(run(&mut keyspace, 0, "database setlimits 2 maxmemory 1000"), Reply::Ok);
    assert_eq!(run(&mut keyspace, 0, "swapdb 1 2"), Reply::Ok);
    for wrong in ["16", "-1", "1 maxmemory", "1 maxmemory -1", "1 maxmemory 1tb", "1 policy lru", "1 other 1"]
    {
        assert!(
            matches!(run(&mut keyspace, 0, &format!("database setlimits {wrong}")), Reply::Error(_)),
            "{wrong}"
        );
    }
}

#[test]
fn an_eviction_counts_only_if_the_present_policy_allows_it() {
    let mut keyspace = with_full_database();
    assert_eq!(run(&mut keyspace, 1, "expire small 100"), Reply::Integer(1));
    // For a key with and without a TTL, chosen by the database's own policy and by that of the servers.
    let cases = [
        ("default", [false, false, true, true]),
        ("noeviction", [false; 4]),
        ("volatile-ttl", [true, false, true, false]),
        ("allkeys-lfu", [true; 4]),
    ];
    for (policy, expected) in cases {
        run(&mut keyspace, 0, &format!("database setlimits 1 policy {policy}"));
        let allowed = [("small", true), ("large", true), ("small", false), ("large", false)]
            .map(|(key, is_own)| keyspace.allows_eviction(1, key.as_bytes(), is_own));
        assert_eq!(allowed, expected, "{policy}");
    }
}

#[test]
fn only_a_spread_database_has_its_limit_divided() {
    let mut keyspace = with_full_database();
    run(&mut keyspace, 0, "database setlimits 0 maxmemory 4000");
    assert_eq!(keyspace.share_of_limit(0), 4_000);
    keyspace.set_placement(Placement::new(2, 4).unwrap());
    assert_eq!([0, 1, 2].map(|database| keyspace.share_of_limit(database)), [1_000, 1_000, 0]);
}

#[test]
fn a_change_for_an_older_version_is_refused() {
    let mut keyspace = Keyspace::new(1);
    let late = "database setlimits 1 maxmemory 1000 ifversion 0";
    // Older format levels know no version, and their snapshots have no room for one.
    let older = Context::new(LIMITS, 1, 1).at_level(13);
    assert_eq!(
        keyspace.write(&Command::Single(call(0, late)), &older),
        Reply::Error(ErrorText::Syntax.into())
    );
    assert_eq!(
        keyspace.write(&Command::Single(call(0, "database setlimits 2 maxmemory 5")), &older),
        Reply::Ok
    );
    assert_eq!(keyspace.limit_table().version, 0);
    // Even a change that leaves the settings as they are is newer.
    assert_eq!(run(&mut keyspace, 0, "database setlimits 1 maxmemory 0"), Reply::Ok);
    assert_eq!(run(&mut keyspace, 0, late), Reply::Error(CommandError::OtherVersion { version: 1 }));
    assert_eq!(keyspace.limit_table().of(1).bytes_max, 0);
    assert_eq!(run(&mut keyspace, 0, "database setlimits 1 maxmemory 2000 ifversion 1"), Reply::Ok);
    assert_eq!((keyspace.limit_table().of(1).bytes_max, keyspace.limit_table().version), (2_000, 2));
}
