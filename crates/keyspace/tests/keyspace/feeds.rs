//! The feeds of changes that clients follow, on a keyspace without a log. The simulator follows them across
//! crashes and changes of servers.

use quorate_keyspace::history::{HISTORY_BYTES_MAX, History};
use quorate_keyspace::{Context, Keyspace, Reply};

use crate::checked::{LIMITS, check, command, run};
use crate::common::text;

/// The changes that a reader gets after an id, without the name of the feed: for each change its id and
/// fields.
fn changes(keyspace: &mut Keyspace, feed: &str, after: &str) -> Vec<(String, Vec<String>)> {
    let reply = run(keyspace, &format!("xread streams {feed} {after}"));
    let Reply::Keyed(parts) = &reply else { return Vec::new() };
    let Reply::Array(entries) = &parts[1] else { panic!("{}", text(&reply)) };
    let plain = |reply: &Reply| text(reply).trim_matches('"').to_owned();
    let entry = |entry: &Reply| {
        let Reply::Array(parts) = entry else { panic!("{}", text(entry)) };
        let Reply::Array(fields) = &parts[1] else { panic!("{}", text(entry)) };
        (plain(&parts[0]), fields.iter().map(plain).collect())
    };
    entries.iter().map(entry).collect()
}

fn followed(keyspace: &mut Keyspace, feed: &str) -> Vec<String> {
    let changes = changes(keyspace, feed, "0");
    changes.into_iter().map(|(_, fields)| fields.join(" ")).collect()
}

#[test]
fn a_feed_has_every_change_and_the_newest_values() {
    let mut keyspace = Keyspace::new(7);
    let commands =
        ["set a:1 x", "set b 1", "incr b", "set a:2 y px 500", "rename a:1 a:3", "del a:3 missing"];
    commands.iter().for_each(|command| drop(run(&mut keyspace, command)));
    assert_eq!(
        followed(&mut keyspace, "__changes@0__:*"),
        [
            "event set key a:1",
            "event set key b",
            "event incrby key b type string value 2",
            "event set key a:2 type string expires 500 value y",
            "event rename_from key a:1 type none",
            "event rename_to key a:3",
            "event del key a:3 type none",
        ]
    );
    assert_eq!(followed(&mut keyspace, "__changes@0__:b").len(), 2);
    assert_eq!(followed(&mut keyspace, "__changes@0__:a:*").len(), 5);
    assert!(followed(&mut keyspace, "__changes@1__:*").is_empty());
    let last = changes(&mut keyspace, "__changes@0__:*", "0").pop().unwrap().0;
    // Before it is set again, the old value expires.
    keyspace.advance(600, 0);
    run(&mut keyspace, "set a:2 z");
    run(&mut keyspace, "flushdb");
    let later: Vec<String> =
        changes(&mut keyspace, "__changes@0__:a*", &last).into_iter().map(|it| it.1.join(" ")).collect();
    assert_eq!(later, ["event expired key a:2 type none", "event set key a:2", "event flushdb"]);
}

/// With `+`, a reader learns where it can begin.
#[test]
fn a_plus_stands_for_the_current_position() {
    check(
        r#"
        xread streams __changes@0__:* + → keyed["__changes@0__:*" [["0-0" ["event" "mark"]]]]
        set a 1 → OK
        xread streams __changes@0__:a + → keyed["__changes@0__:a" [["0-1" ["event" "mark"]]]]
        xread streams __changes@0__:a 0-1 → no list
        "#,
    );
}

#[test]
fn what_fails_is_not_in_the_feed() {
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "set a 1");
    let script =
        "redis.call('set', KEYS[1], 2) redis.call('set', KEYS[2], 2) local endless = ('x'):rep(2^30)";
    let failing =
        quorate_keyspace::Command::of(&[&b"eval"[..], script.as_bytes(), b"2", b"a", b"b"]).unwrap();
    let context = Context::new(LIMITS, 1, 1);
    assert!(text(&keyspace.write(&failing, &context)).contains("memory"));
    assert_eq!(followed(&mut keyspace, "__changes@0__:*"), ["event set key a type string value 1"]);
}

#[test]
fn a_reader_that_comes_too_late_is_told_where_to_go_on() {
    let mut keyspace = Keyspace::new(7);
    *keyspace.history_mut() = History::new(9, 0);
    keyspace.history_mut().begin(1);
    run(&mut keyspace, "set quiet 1");
    let first = changes(&mut keyspace, "__changes@0__:quiet", "0").pop().unwrap().0;
    let value = "x".repeat(1_000);
    let mut entry = 1;
    // Its reader gets nothing new, but a newer position, so that it does not fall behind.
    let mark = loop {
        entry += 1;
        keyspace.history_mut().begin(entry);
        run(&mut keyspace, &format!("set {value}{entry} 1"));
        if let Some((id, fields)) = changes(&mut keyspace, "__changes@0__:quiet", &first).pop() {
            assert_eq!(fields, ["event", "mark"]);
            break id;
        }
    };
    assert!(entry as usize * 1_000 > HISTORY_BYTES_MAX / 3);
    for _ in 0..entry * 3 / 2 {
        entry += 1;
        keyspace.history_mut().begin(entry);
        run(&mut keyspace, &format!("set {value}{entry} 1"));
    }
    assert!(!changes(&mut keyspace, "__changes@0__:*", &mark).is_empty());
    let error = text(&run(&mut keyspace, &format!("xread streams __changes@0__:quiet {first}")));
    let (text, position) = error.split_once("changed since ").unwrap();
    assert!(text.starts_with("(CHANGESLOST "), "{text}");
    let position = position.trim_end_matches(')');
    assert!(changes(&mut keyspace, "__changes@0__:*", position).is_empty());
    run(&mut keyspace, "set quiet 2");
    assert_eq!(changes(&mut keyspace, "__changes@0__:quiet", position).len(), 1);
    // After two databases were swapped, it is unknown which keys have changed.
    run(&mut keyspace, "swapdb 0 1");
    assert!(
        self::text(&run(&mut keyspace, &format!("xread streams __changes@0__:* {position}")))
            .contains("CHANGESLOST")
    );
}

/// The history differs from server to server, so nothing in the log may depend on it.
#[test]
fn the_log_contains_no_feeds() {
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "set a 1");
    let read = command("xread streams __changes@0__:* 0");
    let context = Context::new(LIMITS, 1, 1).at_level(9);
    assert!(text(&keyspace.read(&read, &context)).contains("separate XREAD"));
}
