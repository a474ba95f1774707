//! The commands and options that come from Redis 8 and Valkey. Unless a comment says otherwise, the replies
//! are those of Redis 8.8 or Valkey 9.1.

use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_EXTENSIONS};
use quorate_keyspace::{Context, Keyspace, Reply};

use crate::checked::{LIMITS, check, command, of_words, run, run_command};
use crate::common::text;

fn reply(keyspace: &mut Keyspace, line: &str) -> String {
    text(&run(keyspace, line))
}

#[test]
fn a_lock_changes_only_if_the_comparison_holds() {
    check(
        r#"
        digest k → nil
        set k v ifdeq f7042be43fb80714 → nil
        set k v ifne v → OK
        digest k → "f7042be43fb80714"
        set k w ifne v → nil
        set k w ifdne F7042BE43FB80714 get → "v"
        set k 12 ifdeq f7042be43fb80714 px 500 → OK
        pttl k → 500
        digest k → "7ecd2e572c949f74"
        set k v ifdeq 7ecd → (ERR must be exactly 16 hexadecimal characters)
        set k v nx ifne w → (ERR syntax error)
        set k v ifne w ifeq 12 → (ERR syntax error)
        delex k ifeq 13 → 0
        delex k ifne 12 → 0
        delex k ifdne 7ecd2e572c949f74 → 0
        delex k ifeq → (ERR wrong number of arguments for 'delex' command)
        delex k if 12 → (ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE)
        delex k ifdeq 7ecd2e572c949f74 → 1
        delex k ifne 12 → 0
        rpush l a → 1
        set l v ifne a → (WRONGTYPE Operation against a key holding the wrong kind of value)
        delex l ifne a → (ERR Key should be of string type if conditions are specified)
        delex l → 1
        "#,
    );
}

#[test]
fn the_digest_of_a_value_in_many_chunks_is_that_of_its_bytes() {
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "setrange k 300000 end");
    let expected = twox_hash::XxHash3_64::oneshot(&[&[0; 300_000][..], b"end"].concat());
    assert_eq!(reply(&mut keyspace, "digest k"), format!("\"{expected:016x}\""));
}

#[test]
fn increx_stays_within_its_bounds() {
    check(
        r#"
        increx n byint 5 ubound 3 ex 9 → [0 0]
        exists n → 0
        increx n ubound 2 px 100 enx → [1 1]
        @30
        increx n ubound 2 px 100 enx → [2 1]
        increx n ubound 2 px 100 → [2 0]
        pttl n → 70
        increx n byint -9 lbound -1 saturate → [-1 -3]
        pttl n → 70
        increx n lbound 10 saturate persist → [10 11]
        pttl n → -1
        increx n byint 9223372036854775807 → [10 0]
        increx n byint 9223372036854775807 saturate → [9223372036854775807 9223372036854775797]
        increx n ubound -9223372036854775808 saturate → (ERR applied increment would overflow)
        increx n byint -7 pxat 1 → [9223372036854775800 -7]
        exists n → 0
        increx f byfloat 1.5 lbound -inf ubound 1e300 → [1.5 1.5]
        increx f byfloat 0.25 ubound 1.6 → [1.5 0.0]
        increx f byfloat 0.25 ubound 1.6 saturate → [1.6 0.1]
        get f → "1.6"
        increx f → (ERR value is not an integer or out of range)
        increx f byfloat inf → (ERR BYFLOAT increment cannot be Infinity)
        increx f byfloat nan → (ERR Increment is not a valid float)
        increx n lbound 1.5 → (ERR LBOUND is not an integer or out of range)
        increx n lbound 2 ubound 1 → (ERR LBOUND can't be greater than UBOUND)
        increx n enx → (ERR ENX flag requires an expiration)
        increx n ex 1 persist → (ERR syntax error)
        increx n byint 1 byfloat 1 → (ERR syntax error)
        increx n ex 0 → (ERR invalid expire time in 'increx' command)
        "#,
    );
    // Redis has a wider range.
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "set f 9e20");
    for line in ["byfloat 9e20", "byfloat 1e30", "byfloat 1 ubound -1e30 saturate"] {
        assert!(
            reply(&mut keyspace, &format!("increx f {line}")).contains("between -1e21 and 1e21"),
            "{line}"
        );
    }
}

#[test]
fn bits_and_scores_are_combined_in_more_ways() {
    check(
        r#"
        mset x 77 y 1 z 22 → OK
        bitop diff d x y z → 2
        get d → "\x04\x05"
        bitop diff1 d y x missing → 2
        get d → "\x067"
        bitop andor d x y z → 2
        get d → "32"
        bitop one d x y z → 2
        get d → "\x04\x05"
        bitop one d missing → 0
        exists d → 0
        bitop andor d x → (ERR BITOP ANDOR must be called with at least two source keys.)
        bitcount x 1 → 5
        bitcount x -9 → 10
        zadd a 5 m 6 n → 2
        zadd b inf m → 1
        zunion 2 a b aggregate count withscores → couples["n" 1.0 "m" 2.0]
        zinter 2 a b weights 2 3 aggregate count withscores → couples["m" 5.0]
        zscan a 0 noscores → ["0" ["m" "n"]]
        zscan a 0 noscores nonsense → (ERR syntax error)
        "#,
    );
}

#[test]
fn hsetex_can_depend_on_its_key() {
    check(
        "
        hsetex h xx fields 1 a 1 → 0
        hsetex h nx fxx fields 1 a 1 → 0
        hsetex h nx px 5 fields 1 a 1 → 1
        hsetex h nx fields 1 b 1 → 0
        hsetex h nx xx fields 1 b 1 → (ERR syntax error)
        @9
        hsetex h xx fields 1 b 1 → 0
        hsetex h nx fields 1 b 1 → 1
        hsetex h xx fnx fields 1 c 1 → 1
        ",
    );
}

#[test]
fn scripts_and_libraries_know_the_name_server() {
    let mut keyspace = Keyspace::new(7);
    let mut call = |words: &[&str]| text(&run_command(&mut keyspace, &of_words(words), LIMITS));
    assert_eq!(call(&["eval", "return _G.server == redis and server.call('incr', 'n')", "0"]), "1");
    let library =
        "#!lua name=l\nserver.register_function('f', function() return server.call('get', 'n') end)";
    assert_eq!(call(&["function", "load", library]), "\"l\"");
    assert_eq!(call(&["fcall", "f", "0"]), "\"1\"");
    let name = call(&["script", "load", "return 1"]);
    assert_eq!(call(&["script", "show", name.trim_matches('"')]), "\"return 1\"");
    assert!(call(&["script", "show", "x"]).starts_with("(NOSCRIPT"));
}

/// The entries 1 to 6, of which the consumer `c` of the group `g` has received four at the time 1,000.
const STREAM: &str = r#"
    @1000
    xadd s 1 a 1 → "1-0"
    xadd s 2 a 2 → "2-0"
    xadd s 3 a 3 → "3-0"
    xadd s 4 a 4 → "4-0"
    xadd s 5 a 5 → "5-0"
    xadd s 6 a 6 → "6-0"
    xgroup create s g 0 → OK
    xreadgroup group g c count 4 streams s > → keyed["s" [["1-0" ["a" "1"]] ["2-0" ["a" "2"]] ["3-0" ["a" "3"]] ["4-0" ["a" "4"]]]]
"#;

fn check_stream(script: &str) {
    check(&format!("{STREAM}{script}"));
}

#[test]
fn entries_are_deleted_with_or_without_their_references() {
    check_stream(
        r#"
        xdelex missing ids 2 1 2 → [-1 -1]
        xackdel s missing ids 1 1 → [-1]
        xdelex s acked ids 3 1 5 9 → [2 2 2]
        xdelex s ids 2 1 1 → [1 -1]
        xpending s g → [4 "1-0" "4-0" [["c" "4"]]]
        xdelex s delref ids 1 1 → [-1]
        xpending s g → [3 "2-0" "4-0" [["c" "3"]]]
        xgroup create s h 0 → OK
        xackdel s g acked ids 3 2 2 5 → [2 -1 -1]
        xreadgroup group h c count 3 streams s > → keyed["s" [["2-0" ["a" "2"]] ["3-0" ["a" "3"]] ["4-0" ["a" "4"]]]]
        xackdel s h acked ids 2 2 3 → [1 2]
        xackdel s g ids 1 4 delref → [1]
        xpending s h → [0 nil nil no list]
        xackdel s g ids 1 3 → [1]
        xrange s - + → [["5-0" ["a" "5"]] ["6-0" ["a" "6"]]]
        xsetid s 3 → (ERR The ID specified in XSETID is smaller than current max_deleted_entry_id)
        xdelex s ids 2 5 → (ERR The `numids` parameter must match the number of arguments)
        xdelex s ids 0 5 → (ERR Number of IDs must be a positive integer)
        xdelex s acked delref ids 1 5 → (ERR syntax error)
        "#,
    );
}

#[test]
fn trimming_can_respect_or_remove_references() {
    check_stream(
        r#"
        xack s g 2 4 → 2
        xtrim s minid 2 acked → 0
        xtrim s maxlen 5 acked → 1
        xadd s acked maxlen 0 7 a 7 → "7-0"
        xrange s - 5 → [["1-0" ["a" "1"]] ["3-0" ["a" "3"]] ["5-0" ["a" "5"]]]
        xdel s 1 → 1
        xtrim s delref minid 6 → 2
        xpending s g → [1 "1-0" "1-0" [["c" "1"]]]
        xgroup setid s g 99 → OK
        xtrim s maxlen ~ 0 limit 1 acked → 1
        xadd s maxlen 0 acked 8 a 8 → "8-0"
        xlen s → 0
        xtrim s acked keepref maxlen 0 → (ERR syntax error)
        "#,
    );
}

#[test]
fn a_large_stream_keeps_exactly_its_pending_entries() {
    let mut keyspace = Keyspace::new(7);
    let script = "for i = 1, 3000 do redis.call('xadd', 's', i, 'a', ('x'):rep(2000)) end \
                  redis.call('xgroup', 'create', 's', 'g', 0) \
                  redis.call('xreadgroup', 'group', 'g', 'c', 'count', 2900, 'streams', 's', '>') \
                  for i = 1, 2900 do if i < 2000 or i % 100 > 0 then redis.call('xack', 's', 'g', i) end end";
    assert_eq!(run_command(&mut keyspace, &of_words(&["eval", script, "0"]), LIMITS), Reply::Nil);
    assert_eq!(reply(&mut keyspace, "xtrim s maxlen 0 acked"), "2890");
    let Reply::Array(rest) = run(&mut keyspace, "xrange s - +") else { panic!("no entries") };
    let ids = (2_000..2_900).step_by(100).chain(2_900..=3_000);
    assert_eq!(rest.len(), 110);
    assert!(rest.iter().zip(ids).all(|(entry, id)| text(entry).starts_with(&format!("[\"{id}-0\""))));
}

#[test]
fn released_entries_belong_to_no_consumer() {
    check_stream(
        r#"
        xnack s g silent ids 2 1 5 → 1
        xnack s g fatal ids 1 2 → 1
        xnack s g fail ids 3 3 6 9 force → 2
        xnack s g fatal ids 1 6 retrycount 7 → 1
        xpending s g → [5 "1-0" "6-0" [["c" "1"]]]
        xpending s g idle 5000 - + 9 → [["1-0" "" -1 0] ["2-0" "" -1 9223372036854775807] ["3-0" "" -1 1] ["6-0" "" -1 7]]
        xreadgroup group g c streams s 0 → keyed["s" [["4-0" ["a" "4"]]]]
        xclaim s g d 5000 2 4 → [["2-0" ["a" "2"]]]
        xautoclaim s g d 5000 0 count 1 justid → ["2-0" ["1-0"] []]
        xack s g 3 → 1
        xgroup delconsumer s g c → 1
        xpending s g - + 9 → [["1-0" "d" 0 0] ["2-0" "d" 0 9223372036854775807] ["6-0" "" -1 7]]
        xnack s h fail ids 1 1 → (NOGROUP No such key 's' or consumer group 'h')
        xnack s g later ids 1 1 → (ERR mode must be SILENT, FAIL, or FATAL)
        xnack s g fail ids 1 1 2 → (ERR Unrecognized XNACK option '2')
        "#,
    );
}

#[test]
fn claim_delivers_idle_entries_before_new_ones() {
    check_stream(
        r#"
        @1050
        xreadgroup group g d claim 100 count 1 streams s > → keyed["s" [["5-0" ["a" "5"] 0 0]]]
        xclaim s g d 0 1 justid → ["1-0"]
        xdel s 2 → 1
        @1100
        xnack s g fail ids 1 4 → 1
        xreadgroup group g e claim 100 count 1 streams s > → keyed["s" [["4-0" ["a" "4"] 1100 1]]]
        xreadgroup group g e claim 100 noack streams s > → keyed["s" [["3-0" ["a" "3"] 100 1] ["6-0" ["a" "6"] 0 0]]]
        xreadgroup group g e claim 100 streams s > → no list
        xreadgroup group g e claim 0 streams s 0 → keyed["s" [["3-0" ["a" "3"]] ["4-0" ["a" "4"]]]]
        xreadgroup group g f claim 50 count 1 streams s > → keyed["s" [["1-0" ["a" "1"] 50 1]]]
        xclaim s g d 0 3 idle 900 justid → ["3-0"]
        xreadgroup group g f claim 800 streams s > → keyed["s" [["3-0" ["a" "3"] 900 3]]]
        xpending s g → [5 "1-0" "5-0" [["c" "1"] ["d" "1"] ["e" "1"] ["f" "2"]]]
        xreadgroup group g f claim -1 streams s > → (ERR min-idle-time must be a positive integer)
        xread claim 1 streams s 0 → (ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.)
        "#,
    );
}

/// A search that stops early must not make the next call overlook the rest.
#[test]
fn claim_delivers_a_long_backlog_exactly_once() {
    let mut keyspace = Keyspace::new(7);
    keyspace.advance(1_000, 0);
    run(&mut keyspace, "xgroup create s g 0 mkstream");
    (1..=2_500).for_each(|id| drop(run(&mut keyspace, &format!("xadd s {id} a 1"))));
    run(&mut keyspace, "xreadgroup group g c streams s >");
    keyspace.advance(2_000, 0);
    for _ in 0..5 {
        let entries = reply(&mut keyspace, "xreadgroup group g d claim 500 count 500 streams s >");
        assert_eq!(entries.matches("] 1000 1]").count(), 500);
    }
    assert_eq!(reply(&mut keyspace, "xreadgroup group g d claim 500 streams s >"), "no list");
    assert_eq!(reply(&mut keyspace, "xpending s g"), r#"[2500 "1-0" "2500-0" [["d" "2500"]]]"#);
}

/// Otherwise, the reply would be refused again and again.
#[test]
fn in_a_session_a_claimed_entry_leaves_a_large_new_entry_for_the_next_call() {
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "xgroup create s g 0 mkstream");
    run(&mut keyspace, &format!("xadd s 1 a {}", "x".repeat(4_000)));
    run(&mut keyspace, "xreadgroup group g c streams s >");
    run(&mut keyspace, "xnack s g fail ids 1 1");
    run(&mut keyspace, &format!("xadd s 2 a {}", "x".repeat(8_000)));
    for id in ["1-0", "2-0"] {
        let context = Context::new(LIMITS, 0, 1).at_level(LEVEL_MAX).storing(Some(10_000));
        let entries = text(&keyspace.write(&command("xreadgroup group g d claim 99 streams s >"), &context));
        assert!(entries.contains(id) && entries.matches("-0").count() == 1, "{entries:.60}");
    }
}

#[test]
fn released_entries_survive_dump_and_restore() {
    let mut keyspace = Keyspace::new(7);
    keyspace.advance(1_000, 0);
    for line in ["xadd s 1 a 1", "xadd s 2 a 2", "xgroup create s g 0", "xreadgroup group g c streams s >"] {
        run(&mut keyspace, line);
    }
    run(&mut keyspace, "xnack s g fatal ids 1 2");
    let copy =
        of_words(&["eval", "return redis.call('restore', 't', 0, redis.call('dump', 's'), 'replace')", "0"]);
    for (level, consumers, released) in [
        (LEVEL_OF_EXTENSIONS, r#"[["c" "1"]]"#, -1),
        // Like Redis 7, this format level gives the entry to a consumer with an empty name.
        (LEVEL_OF_EXTENSIONS - 1, r#"[["" "1"] ["c" "1"]]"#, 1_000),
    ] {
        assert_eq!(text(&keyspace.write(&copy, &Context::new(LIMITS, 1_000, 1).at_level(level))), "OK");
        assert_eq!(reply(&mut keyspace, "xpending t g"), format!(r#"[2 "1-0" "2-0" {consumers}]"#));
        assert_eq!(
            reply(&mut keyspace, "xpending t g 2 2 1"),
            format!(r#"[["2-0" "" {released} {}]]"#, i64::MAX)
        );
    }
}
