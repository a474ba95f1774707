//! Results that changed with a format level, and must stay as they were at the lower levels.

use quorate_keyspace::{Command, Context, Events, Keyspace, Reply, Wanted};

use crate::checked::{LIMITS, run_in};
use crate::common::text;

struct Database {
    keyspace: Keyspace,
    level: u16,
    now_ms: u64,
}

impl Database {
    fn new(level: u16) -> Self {
        Self { keyspace: Keyspace::new(7), level, now_ms: 0 }
    }

    fn run(&mut self, line: &str) -> Reply {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        self.run_words(&words)
    }

    fn run_words(&mut self, words: &[&[u8]]) -> Reply {
        let command = Command::of(words).unwrap();
        let context = Context::new(LIMITS, self.now_ms, 1).at_level(self.level);
        run_in(&mut self.keyspace, &command, &context)
    }

    fn text(&mut self, line: &str) -> String {
        format!("{:?}", self.run(line))
    }
}

fn names(reply: &Reply) -> Vec<String> {
    let Reply::Array(items) = reply else { panic!("{reply:?}") };
    let name = |item: &Reply| {
        let Reply::Value(value) = item else { panic!("{item:?}") };
        String::from_utf8(value.to_bytes().to_vec()).unwrap()
    };
    items.iter().map(name).collect()
}

#[test]
fn infinite_scores_that_cancel_each_other_out_are_0() {
    for (level, sum) in [(1, f64::INFINITY), (9, 0.0)] {
        let mut data = Database::new(level);
        data.run("zadd k1 inf m");
        data.run("zadd k2 -inf m");
        assert_eq!(data.run("zinterstore d 2 k1 k2 weights 1 0"), Reply::Integer(1));
        assert_eq!(data.run("zscore d m"), Reply::Double(sum.to_bits()), "level {level}");
    }
}

/// The last digit of a sum depends on the order.
#[test]
fn scores_of_the_smallest_set_are_added_first() {
    for (level, sum) in [(9, 0.600_000_000_000_000_1), (10, 0.6)] {
        let mut data = Database::new(level);
        data.run("zadd k1 0.1 m 1 a 1 b");
        data.run("zadd k2 0.2 m 1 a");
        data.run("zadd k3 0.3 m");
        assert_eq!(data.run("zunionstore d 3 k1 k2 k3"), Reply::Integer(3));
        assert_eq!(data.run("zscore d m"), Reply::Double(f64::to_bits(sum)), "level {level}");
    }
}

#[test]
fn ranges_of_names_work_if_the_scores_differ() {
    let mut data = Database::new(9);
    data.run("zadd z 1 a 2 b 3 c 4 d");
    assert_eq!(names(&data.run("zrangebylex z [b [c")), ["b", "c"]);
    assert_eq!(names(&data.run("zrangebylex z - +")), ["a", "b", "c", "d"]);
    assert_eq!(names(&data.run("zrange z (a (d bylex")), ["b", "c"]);
    assert_eq!(names(&data.run("zrevrangebylex z + [c")), ["d", "c"]);
    assert_eq!(data.run("zlexcount z [x +"), Reply::Integer(0));
    assert_eq!(data.run("zrangestore d z [b [c bylex"), Reply::Integer(2));
    assert_eq!(data.run("zremrangebylex z [b [c"), Reply::Integer(2));
    assert_eq!(names(&data.run("zrange z 0 -1")), ["a", "d"]);
    let mut older = Database::new(1);
    older.run("zadd z 1 a 2 b 3 c 4 d");
    assert_eq!(older.run("zrangestore d z [b [c bylex"), Reply::Integer(0));
}

#[test]
fn a_scan_of_a_small_sorted_set_has_the_order_of_the_scores() {
    let mut data = Database::new(9);
    data.run("zadd z 3 a 1 b 2 c 107243889697683480 d");
    let reply = data.run("zscan z 0 count 1");
    let Reply::Array(parts) = &reply else { panic!("{reply:?}") };
    assert_eq!(names(&parts[1]), ["b", "1", "c", "2", "a", "3", "d", "107243889697683488"]);
    let mut older = Database::new(1);
    older.run("zadd z 107243889697683480 d");
    assert!(older.text("zscan z 0").contains("1.0724388969768349e17"));
}

/// The work of an intersection depends on the smallest set, or on the limit.
#[test]
fn intersections_with_a_small_set_are_allowed() {
    let mut data = Database::new(9);
    for start in (0..200_000).step_by(1_000) {
        let members = |score: &str| -> String {
            (start..start + 1_000).map(|member| format!(" {score}m{member}")).collect()
        };
        data.run(&format!("zadd big{}", members("1 ")));
        data.run(&format!("sadd one{}", members("")));
        data.run(&format!("sadd two{}", members("")));
    }
    data.run("zadd small 1 m7 2 m8 3 x");
    assert_eq!(data.run("zinterstore d 2 big small"), Reply::Integer(2));
    assert_eq!(data.run("sintercard 2 one two limit 1"), Reply::Integer(1));
    assert_eq!(data.run("zintercard 2 big one limit 3"), Reply::Integer(3));
    assert!(data.text("sintercard 2 one two").contains("TooMuchWork"));
    data.level = 1;
    assert!(data.text("zinterstore d 2 big small").contains("TooMuchWork"), "an older server refuses it");
}

/// A server of an older version in the same cluster does not know the newer commands.
#[test]
fn scripts_know_only_the_commands_of_the_level() {
    let script = "return redis.pcall('xadd',KEYS[1],'1-1','f','v')";
    for (level, is_known) in [(1, false), (9, true)] {
        let mut data = Database::new(level);
        let words: [&[u8]; 4] = [b"eval", script.as_bytes(), b"1", b"s"];
        let context = Context::new(LIMITS, 0, 1).at_level(level);
        let reply = format!("{:?}", data.keyspace.write(&Command::of(&words).unwrap(), &context));
        assert_eq!(reply.contains("1-1"), is_known, "{reply}");
        assert_eq!(data.run("exists s"), Reply::Integer(is_known.into()));
    }
}

/// Each line has a preparation, a command, and its replies at format levels 9 and 10.
fn check_corrections(lines: &[(&str, &str, &str, &str)]) {
    for (before, line, old, new) in lines {
        for (level, expected) in [(9, old), (10, new)] {
            let mut data = Database::new(level);
            before.lines().for_each(|line| drop(data.run(line.trim())));
            assert_eq!(text(&data.run(line)), **expected, "{line} at level {level}");
        }
    }
}

#[test]
fn a_group_knows_how_many_entries_it_has_not_got() {
    let three = "xgroup create s g $ mkstream\nxadd s 1-0 f a\nxreadgroup group g c streams s >\nxadd s 2-0 f b\nxadd s 3-0 f c";
    let groups = |read: &str, lag: &str, last: &str, rest: &str| {
        format!(
            r#"[{{"name" "g" "consumers" 1 "pending" {rest} "last-delivered-id" "{last}" "entries-read" {read} "lag" {lag}}}]"#
        )
    };
    for (more, old, new) in [
        // Deleted entries no longer count towards the lag.
        ("xdel s 1-0\nxdel s 2-0", groups("1", "2", "1-0", "1"), groups("1", "1", "1-0", "1")),
        ("xtrim s maxlen 1", groups("1", "2", "1-0", "1"), groups("1", "1", "1-0", "1")),
        ("xtrim s maxlen 0", groups("1", "2", "1-0", "1"), groups("1", "0", "1-0", "1")),
        ("xdel s 2-0", groups("1", "nil", "1-0", "1"), groups("1", "nil", "1-0", "1")),
        (
            "xdel s 2-0\nxreadgroup group g c streams s >",
            groups("2", "1", "3-0", "2"),
            groups("3", "0", "3-0", "2"),
        ),
        (
            "xtrim s maxlen 1\nxreadgroup group g c streams s >",
            groups("2", "1", "3-0", "2"),
            groups("3", "0", "3-0", "2"),
        ),
        (
            "xgroup setid s g 0 entriesread 1000000",
            groups("1000000", "-999997", "0-0", "1"),
            groups("1000000", "3", "0-0", "1"),
        ),
    ] {
        for (level, expected) in [(9, old), (10, new)] {
            let mut data = Database::new(level);
            three.lines().chain(more.lines()).for_each(|line| drop(data.run(line)));
            assert_eq!(text(&data.run("xinfo groups s")), expected, "{more} at level {level}");
        }
    }
}

#[test]
fn ids_of_streams_are_checked_as_in_redis() {
    let deleted = "xadd s 1-1 f v\nxadd s 5-1 f v\nxdel s 5-1";
    let group = "xadd s 1-1 f v\nxgroup create s g 1-1";
    let invalid = "(ERR Invalid stream ID specified as stream command argument)";
    check_corrections(&[
        (
            deleted,
            "xsetid s 4-1",
            "OK",
            "(ERR The ID specified in XSETID is smaller than current max_deleted_entry_id)",
        ),
        (deleted, "xsetid s 5-1", "OK", "OK"),
        (group, "xgroup setid s g -", invalid, "OK"),
        (group, "xgroup setid s g +", invalid, "OK"),
        (group, "xgroup create s h -", invalid, invalid),
    ]);
}

/// A transaction that watches the key must run, and clients that keep the value need not read it again.
#[test]
fn a_command_that_changes_nothing_leaves_the_version_of_its_key() {
    for (before, line) in [
        ("setbit k 3 1", "setbit k 3 1"),
        ("setbit k 3 0", "setbit k 4 0"),
        ("setbit k 3 1", "bitfield k set u8 0 16"),
        ("setbit k 3 1", "bitfield k incrby u8 0 0 set u4 4 0"),
        ("setbit k 3 1", "bitfield k overflow fail incrby u8 0 255"),
        ("set k v", "getex k persist"),
        ("zadd k 1 m", "zincrby k 0 m"),
        ("zadd k 1 m", "zadd k incr 0 m"),
    ] {
        for level in [9, 10] {
            let mut data = Database::new(level);
            data.run(before);
            let watched = data.keyspace.watch(0, b"k");
            data.run(line);
            let is_same = data.keyspace.watch(0, b"k").version == watched.version;
            // The lower level has one exception: this command refuses every change.
            assert!(is_same == (level == 10) || line.contains("fail"), "{line} at level {level}");
        }
    }
    let mut data = Database::new(10);
    data.run("setbit k 3 0");
    let watched = data.keyspace.watch(0, b"k");
    data.run("setbit k 30 0");
    assert!(data.keyspace.watch(0, b"k").version > watched.version, "the value is longer");
}

#[test]
fn subscribers_are_told_the_events_of_redis() {
    let moved = ["__keyevent@0__:move_from", "__keyevent@1__:move_to"];
    for (before, line, old, new) in [
        ("set k v", "getex k exat 1", &["__keyevent@0__:expire"][..], &["__keyevent@0__:del"][..]),
        ("set k v", "getex k pxat 1", &["__keyevent@0__:expire"], &["__keyevent@0__:del"]),
        ("set k v", "move k 1", &[moved[1], moved[0]], &moved),
    ] {
        for (level, expected) in [(9, old), (10, new)] {
            let mut data = Database::new(level);
            data.now_ms = 5_000;
            data.run(before);
            let events = Events::parse(b"AE").unwrap();
            data.keyspace.want(Wanted { events, ..Wanted::default() });
            data.run(line);
            let messages = data.keyspace.take_published().messages;
            let channels: Vec<&[u8]> = messages.iter().map(|message| &message.channel[..]).collect();
            let expected: Vec<&[u8]> = expected.iter().map(|name| name.as_bytes()).collect();
            assert_eq!(channels, expected, "{line} at level {level}");
        }
    }
}

/// These locations are not in the cell at which the coordinates wrap around.
#[test]
fn the_highest_latitude_and_longitude_are_places_of_their_own() {
    let places = "geoadd g 180 85.05112878 a -180 -85.05112878 b";
    check_corrections(&[
        (places, "geosearch g frommember a byradius 1 km", r#"["b"]"#, r#"["a"]"#),
        (places, "geosearch g frommember b byradius 1 km", r#"["b"]"#, r#"["b"]"#),
        (places, "geosearch g fromlonlat 180 85.05112878 byradius 1 km", "[]", r#"["a"]"#),
        (places, "georadiusbymember g a 1 km store d", "1", "1"),
        (places, "geodist g a b km", r#""0.0000""#, r#""18919.8446""#),
    ]);
}

#[test]
fn scripts_can_answer_all_kinds_of_texts() {
    check_corrections(&[
        ("", "eval return{big_number='123'} 0", "[]", r#""123""#),
        ("", "eval return{verbatim_string={format='txt',string='hi'}} 0", "[]", r#""hi""#),
        ("", "eval return{verbatim_string={string='hi'}} 0", "[]", "[]"),
        (
            "",
            "eval return{redis.REDIS_VERSION,redis.REDIS_VERSION_NUM} 0",
            r#"["7.0.15" 458767]"#,
            r#"["7.4.0" 459776]"#,
        ),
        // The first line has the quotes of a shell.
        (
            "",
            "eval #!lua\tflags=\"no-writes\"\nreturn\t1 0",
            "(ERR Unexpected flag in script shebang: \"no-writes\")",
            "1",
        ),
        (
            "",
            "function load #!lua\tname=\"foo\"\nredis.register_function('f',function()end)",
            "(ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long)",
            r#""foo""#,
        ),
    ]);
}

/// A payload with a checksum of 0, which Redis writes if checksums are turned off.
fn payload(content: &[u8], version: u16) -> Vec<u8> {
    [content, &version.to_le_bytes(), &[0; 8]].concat()
}

#[test]
fn values_of_newer_servers_can_be_restored() {
    let wrong = "(ERR DUMP payload version or checksum are wrong)";
    let unknown = |version: u16| {
        format!(
            "(ERR this value has a type of a newer Redis or Valkey (version {version} of the format), which is not known here)"
        )
    };
    let field = |deadline: i64| [&b"\x16\x01\x01f\x01v"[..], &deadline.to_le_bytes()].concat();
    for (content, version, new) in [
        (b"\x00\x01v".to_vec(), 80, "OK".to_owned()),
        (b"\x00\x01v".to_vec(), 14, "OK".to_owned()),
        (b"\x01\x01\x01v".to_vec(), 80, "OK".to_owned()),
        (field(-1), 80, "OK".to_owned()),
        (field(99_999), 80, "OK".to_owned()),
        (field(99_999), 13, unknown(13)),
        (b"\x1b\x01v".to_vec(), 14, unknown(14)),
    ] {
        for (level, expected) in [(9, wrong), (10, &new)] {
            let mut data = Database::new(level);
            let reply = data.run_words(&[b"restore", b"k", b"0", &payload(&content, version)]);
            assert_eq!(text(&reply), expected, "{content:?} at level {level}");
        }
    }
    let mut data = Database::new(10);
    data.run_words(&[b"restore", b"k", b"0", &payload(&field(99_999), 80)]);
    assert_eq!(text(&data.run("hpexpiretime k fields 1 f")), "[99999]");
}

#[test]
fn an_entry_that_was_sent_to_another_redis_is_recognised() {
    let mut data = Database::new(10);
    data.run("xadd s 1-1 f v");
    let Reply::Value(value) = data.run("dump s") else { panic!("no value") };
    let bytes = value.to_bytes();
    // 100 seconds, 100 ids, and one producer `p`, which has given the id `i` to this entry.
    let producers = b"\x40\x64\x40\x64\x01\x01p\x01\x01i\x01\x01\x01\x00";
    let stream = [&[26], &bytes[1..bytes.len() - 10], producers].concat();
    assert_eq!(text(&data.run_words(&[b"restore", b"t", b"0", &payload(&stream, 13)])), "OK");
    assert_eq!(text(&data.run("xadd t idmp p i * f v")), "\"1-1\"");
    assert_eq!(text(&data.run("xadd t idmp p j * f v")), "\"1-2\"");
    assert!(text(&data.run_words(&[b"restore", b"u", b"0", &payload(&stream, 80)])).contains("version 80"));
}

/// Redis 5 has not counted what its groups have read.
#[test]
fn groups_of_an_old_redis_are_counted_when_they_are_restored() {
    for (level, read) in [(9, "nil"), (10, "2")] {
        let mut data = Database::new(level);
        for line in ["xadd s 1-1 f v", "xadd s 2-1 f v", "xgroup create s g 2-1 entriesread 2"] {
            data.run(line);
        }
        let Reply::Value(value) = data.run("dump s") else { panic!("no value") };
        let bytes = value.to_bytes();
        // Each number has one byte. The old form lacks those after the last id, and that of the entries which
        // the group has read.
        let (packs, numbers) = bytes[..bytes.len() - 10].split_at(bytes.len() - 26);
        let old = [&[15], &packs[1..], &numbers[..3], &numbers[8..13], &numbers[14..]].concat();
        assert_eq!(text(&data.run_words(&[b"restore", b"t", b"0", &payload(&old, 9)])), "OK");
        let groups = text(&data.run("xinfo groups t"));
        assert!(groups.contains(&format!(r#""entries-read" {read}"#)), "{groups}");
    }
}

/// The texts of level 10 are those of Redis 7.4.7, and the others those of 7.0.15.
#[test]
fn numbers_in_scripts_become_words_with_few_digits() {
    for (number, old, new) in [
        ("19.99", "19.989999999999998", "19.99"),
        ("1700000000123*1000000", "1.7000000001230001e+18", "1700000000123000064"),
        ("1e17", "1e+17", "100000000000000000"),
        ("2^63", "9.2233720368547758e+18", "9223372036854776000"),
        ("4.7e18", "4.7e+18", "4.7e+18"),
        ("1e300", "1.0000000000000001e+300", "1e+300"),
        ("-1/3", "-0.33333333333333331", "-0.3333333333333333"),
        ("0.00001234", "1.234e-05", "1.234e-5"),
        ("0.000123456789", "0.000123456789", "1.23456789e-4"),
        ("1700000000.1234567", "1700000000.1234567", "1.7000000001234567e+9"),
        ("123456.789012", "123456.78901199999", "123456.789012"),
        ("-0.0", "-0", "0"),
        ("1/0", "inf", "inf"),
        ("7", "7", "7"),
    ] {
        for (level, expected) in [(9, old), (10, new)] {
            let script = format!("redis.call('set', 'k', {number})");
            let mut data = Database::new(level);
            data.run_words(&[b"eval", script.as_bytes(), b"0"]);
            assert_eq!(text(&data.run("get k")), format!("{expected:?}"), "{number}, level {level}");
        }
    }
}

#[test]
fn scripts_take_what_is_there_from_lists() {
    let script = "redis.call('rpush','l','1','2') return {redis.pcall('blpop','l',0), redis.pcall('blmove','l','m','LEFT','RIGHT',0), \\
                  redis.pcall('bzpopmin','z',0)}".replace("\\\n", "");
    for (level, is_allowed) in [(9, false), (10, true)] {
        let reply = Database::new(level).run_words(&[b"eval", script.as_bytes(), b"0"]);
        let shown = text(&reply);
        assert_eq!(shown == r#"[["l" "1"] "2" nil]"#, is_allowed, "{shown}");
        assert_eq!(shown.contains("not allowed from script"), !is_allowed, "{shown}");
    }
}

#[test]
fn encodings_have_the_names_of_redis_7_4() {
    for (line, key, old, new) in [
        ("sadd s a", "s", "hashtable", "listpack"),
        ("sadd i 1", "i", "intset", "intset"),
        ("rpush l a", "l", "quicklist", "listpack"),
        ("hset h f v", "h", "listpack", "listpack"),
    ] {
        for (level, expected) in [(9, old), (10, new)] {
            let mut data = Database::new(level);
            data.run(line);
            assert_eq!(text(&data.run(&format!("object encoding {key}"))), format!("{expected:?}"), "{line}");
        }
    }
}

#[test]
fn a_deleted_entry_keeps_its_deliveries_and_its_idle_time() {
    for (level, idle_and_deliveries) in [(13, "0 2"), (14, "50 1")] {
        let mut data = Database::new(level);
        data.run("xgroup create s g 0 mkstream");
        data.run("xadd s 1 f v");
        data.run("xadd s 2 f v");
        data.run("xreadgroup group g c streams s >");
        data.run("xdel s 1");
        data.now_ms = 50;
        data.run("xreadgroup group g c streams s 0");
        let expected = format!(r#"[["1-0" "c" {idle_and_deliveries}] ["2-0" "c" 0 2]]"#);
        assert_eq!(text(&data.run("xpending s g - + 9")), expected);
    }
}
