//! Streams on a keyspace, without a log. `differential.rs` of the server compares them with Redis.

use quorate_keyspace::{Context, Keyspace, Reply};

use crate::checked::{LIMITS, check, command, run, run_command, run_old};
use crate::common::text;

/// An id is the time of the log entry, and never goes back.
#[test]
fn ids_follow_the_time_of_the_log() {
    check(
        r#"
        @1000
        xadd s * f 1 → "1000-0"
        xadd s * f 2 → "1000-1"
        @2000
        xadd s * f 3 g 4 → "2000-0"
        xadd s 5000-1 f 5 → "5000-1"
        xadd s * f 6 → "5000-2"
        xrange s 1000-1 2000 → [["1000-1" ["f" "2"]] ["2000-0" ["f" "3" "g" "4"]]]
        xread streams s + → keyed["s" [["5000-2" ["f" "6"]]]]
        xtrim s maxlen ~ 2 → 3
        xlen s → 2
        "#,
    );
}

#[test]
fn an_entry_that_is_sent_twice_is_stored_once() {
    check(
        r#"
        @1000
        xadd s idmp p 1 * f a → "1000-0"
        xadd s idmp q 1 * f b → "1000-1"
        @50000
        xadd s idmp p 1 * f c → "1000-0"
        xadd s idmpauto p * f a g b → "50000-0"
        xadd s idmpauto p * g b f a → "50000-0"
        xadd s idmpauto p * g a f b → "50000-1"
        xlen s → 4
        xinfo stream t → (ERR no such key)
        xadd t nomkstream idmp p 1 * f a → nil
        xadd s idmp p 1 5-5 f a → (ERR IDMP/IDMPAUTO can be used only with auto-generated IDs)
        xadd s idmp p 1 idmpauto p * f a → (ERR IDMP/IDMPAUTO specified multiple times)
        xadd s idmp p 1 f a → (ERR Invalid stream ID specified as stream command argument)
        @101000
        xadd s idmp p 1 * f d → "101000-0"
        xcfgset s idmp-maxsize 2 → OK
        xadd s idmp p 1 * f a → "101000-1"
        xadd s idmp p 2 * f a → "101000-2"
        xadd s idmp p 3 * f a → "101000-3"
        xadd s idmp p 2 * f a → "101000-2"
        xadd s idmp p 1 * f a → "101000-4"
        xcfgset s idmp-duration 0 → (ERR IDMP-DURATION must be between 1 and 86400 seconds)
        xcfgset t idmp-duration 5 → (ERR no such key)
        "#,
    );
}

/// Expired ids use no memory.
#[test]
fn old_ids_of_producers_are_forgotten() {
    let mut keyspace = Keyspace::new(7);
    for producer in 0..500 {
        keyspace.advance(1_000 * (producer + 1), 0);
        run(&mut keyspace, &format!("xadd s idmp p{producer} 1 * f a"));
    }
    let facts = text(&run(&mut keyspace, "xinfo stream s"));
    assert!(facts.contains(r#""pids-tracked" 100 "iids-tracked" 100 "iids-added" 500"#), "{facts}");
}

/// The time of one command is limited, however many entries there are.
#[test]
fn expensive_commands_on_streams_are_refused() {
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "xgroup create s g 0 mkstream");
    for _ in 0..400_000 {
        run_command(&mut keyspace, &command("xadd s * f a"), LIMITS);
    }
    assert!(text(&run_old(&mut keyspace, &command("xrange s - +"))).contains("too long"));
    // Readers get a part, and the rest later.
    for command in ["xread streams s 0", "xreadgroup group g c streams s >"] {
        let reply = run(&mut keyspace, command);
        let Reply::Keyed(parts) = &reply else { panic!("{}", text(&reply)) };
        let Reply::Array(entries) = &parts[1] else { panic!("no entries") };
        assert_eq!(entries.len(), 50_000);
    }
    assert!(text(&run(&mut keyspace, "xpending s g")).starts_with("[50000 "));
    // The deliveries from the first stream are undone, too.
    run(&mut keyspace, "xgroup create t g 0 mkstream");
    run(&mut keyspace, "xadd t 1-1 f a");
    let context = Context::new(LIMITS, keyspace.now_ms(), 1).within(300);
    let read = command("xreadgroup group g c streams t s > >");
    assert!(text(&keyspace.write(&read, &context)).contains("too long"));
    assert_eq!(
        text(&run(&mut keyspace, "xreadgroup group g c streams t >")),
        r#"keyed["t" [["1-1" ["f" "a"]]]]"#
    );
    assert_eq!(text(&run(&mut keyspace, "xtrim s maxlen 10")), "399990");
}

#[test]
fn an_entry_is_not_added_if_the_others_cannot_be_trimmed() {
    let mut keyspace = Keyspace::new(7);
    (0..1_000).for_each(|_| drop(run(&mut keyspace, "xadd s * f a")));
    let context = Context::new(LIMITS, keyspace.now_ms(), 1).within(300);
    assert!(text(&keyspace.write(&command("xadd s maxlen 500 * f a"), &context)).contains("too long"));
    assert_eq!(text(&run(&mut keyspace, "xlen s")), "1000");
}

/// At the format levels that limit a stream, reading is how the consumers of a full stream make room in it.
#[test]
fn a_full_stream_can_still_be_read() {
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "xgroup create s g 0 mkstream");
    let add = command(&format!("xadd s * f {}", "v".repeat(8_000_000)));
    assert!((0..40).any(|_| text(&run_old(&mut keyspace, &add)).contains("the limit for")));
    let read = command("xreadgroup group g c count 1 streams s >");
    assert!(text(&run_old(&mut keyspace, &read)).starts_with("keyed"));
    assert_eq!(text(&run(&mut keyspace, "xack s g 0-1")), "1");
}
