//! The commands `BF.*`. The expected bytes and sizes are those of `RedisBloom` 2.8.2.

use bytes::BytesMut;
use proptest::prelude::*;
use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_MODULE_TYPES};
use quorate_keyspace::{
    Categories, Command, Context, ErrorText, Events, Keyspace, Limits, Reply, Wanted, commands,
};

use crate::checked::{command, transaction};
use crate::common::text;

const LIMITS: Limits =
    Limits { key_bytes_max: 100, value_bytes_max: 30 << 20, memory_bytes_max: 0, other_bytes: 0 };

fn context() -> Context {
    Context::new(LIMITS, 1, 1).at_level(LEVEL_MAX)
}

fn send(keyspace: &mut Keyspace, words: &[&[u8]]) -> Reply {
    keyspace.write(&Command::of(words).unwrap(), &context())
}

fn run(keyspace: &mut Keyspace, line: &str) -> String {
    text(&keyspace.write(&command(line), &context()))
}

/// Runs lines of the form `command -> reply`.
#[track_caller]
fn check(keyspace: &mut Keyspace, script: &str) {
    for line in script.lines().map(str::trim) {
        let (command, expected) = line.split_once(" -> ").unwrap();
        assert_eq!(run(keyspace, command), expected, "{command}");
    }
}

fn items(numbers: std::ops::Range<usize>) -> String {
    numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(" ")
}

/// The iterators and chunks of `BF.SCANDUMP`.
fn chunks(keyspace: &mut Keyspace, key: &str) -> Vec<(i64, Vec<u8>)> {
    let mut all: Vec<(i64, Vec<u8>)> = Vec::new();
    loop {
        let line = format!("bf.scandump {key} {}", all.last().map_or(0, |last| last.0));
        let Reply::Array(reply) = keyspace.read(&command(&line), &context()) else { panic!("{line}") };
        let [Reply::Integer(next), Reply::Value(chunk)] = &reply[..] else { panic!("{reply:?}") };
        if *next == 0 {
            return all;
        }
        all.push((*next, chunk.to_bytes().into_owned()));
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The key `a` has a filter with two layers.
fn with_two_layers() -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    check(
        &mut keyspace,
        "bf.reserve a 0.01 4 -> OK
        bf.add a x -> true
        bf.madd a 1 2 3 4 5 6 x -> [true true true true true true false]",
    );
    keyspace
}

#[test]
fn a_filter_has_the_bytes_of_redis() {
    let heads = "0700000000000000020000000500000002000000\
        0800000000000000400000000000000004000000000000007b14ae47e17a743fe9862fb2350e264008000000040000000000000000\
        1000000000000000800000000000000003000000000000007b14ae47e17a643f4af7d49edef0284009000000080000000000000000";
    let found = chunks(&mut with_two_layers(), "a");
    let found: Vec<_> = found.iter().map(|(next, chunk)| (*next, hex(chunk))).collect();
    let expected = [(1, heads), (9, "54c24950704571ce"), (25, "010001003908410003d081000520010f")];
    assert_eq!(found, expected.map(|(next, chunk)| (next, chunk.to_owned())));
}

#[test]
fn a_filter_describes_itself() {
    check(
        &mut with_two_layers(),
        r#"bf.info a -> {+Capacity 12 +Size 184 +Number of filters 2 +Number of items inserted 7 +Expansion rate 2}
        bf.info a SIZE -> [184] or {+Size 184}
        bf.info a other -> (ERR Invalid information value)
        bf.info missing -> (ERR not found)
        bf.card a -> 7
        bf.card missing -> 0
        type a -> MBbloom--
        bf.reserve b 0.0001 1000000 -> OK
        bf.debug b -> ["size:0" "bytes:2576608 bits:20612864 hashes:15 hashwidth:64 capacity:1000000 size:0 ratio:5e-05"]
        bf.insert c error 0.99 capacity 1 nonscaling items a -> [true]
        bf.debug c -> ["size:1" "bytes:8 bits:64 hashes:1 hashwidth:64 capacity:1 size:1 ratio:0.99"]
        bf.add d a -> true
        bf.debug d -> ["size:1" "bytes:144 bits:1152 hashes:8 hashwidth:64 capacity:100 size:1 ratio:0.005"]"#,
    );
}

#[test]
fn a_filter_that_does_not_scale_becomes_full() {
    check(
        &mut Keyspace::new(7),
        "bf.reserve n 0.01 2 nonscaling -> OK
        bf.madd n 1 2 3 1 -> [true true (ERR non scaling filter is full)]
        bf.add n 9 -> (ERR non scaling filter is full)
        bf.add n 1 -> false
        bf.mexists n 1 2 3 -> [true true false]
        bf.info n expansion -> [nil] or {+Expansion rate nil}
        bf.insert z capacity 1 expansion 0 items 1 2 -> [true (ERR non scaling filter is full)]",
    );
}

#[test]
fn wrong_arguments_create_nothing() {
    let mut keyspace = with_two_layers();
    check(
        &mut keyspace,
        "bf.reserve q nan 10 -> (ERR bad error rate)
        bf.reserve q 1 10 -> (ERR (0 < error rate range < 1) )
        bf.reserve q 0.1 1.5 -> (ERR bad capacity)
        bf.reserve q 0.1 0 -> (ERR (capacity should be larger than 0))
        bf.reserve q 0.1 10 expansion -> (ERR no expansion)
        bf.reserve q 0.1 10 expansion 32769 -> (ERR expansion must be in the range [0, 32768])
        bf.reserve q 0.1 10 expansion 2 nonscaling -> (ERR Nonscaling filters cannot expand)
        bf.reserve q 0.1 10 other -> (ERR syntax error)
        bf.reserve a 0.1 10 -> (ERR item exists)
        bf.insert q nocreate items a -> (ERR not found)
        bf.insert q nocreate items -> (ERR wrong number of arguments for 'bf.insert' command)
        bf.loadchunk q 1 x -> (ERR received bad data)
        bf.loadchunk q 2 x -> (ERR not found)
        bf.loadchunk a 1 x -> (ERR invalid offset - no link found)
        bf.loadchunk a 26 x -> (ERR invalid offset - no link found)
        bf.loadchunk a -9223372036854775808 x -> (ERR received bad data)
        bf.loadchunk a 10 xx -> (ERR invalid chunk - Too big for current filter)
        bf.scandump a 9223372036854775807 -> [0 \"\"]
        set string x -> OK
        bf.add string x -> (WRONGTYPE Operation against a key holding the wrong kind of value)
        bf.exists string x -> false
        dbsize -> 2",
    );
}

#[test]
fn a_filter_has_the_limit_of_a_string() {
    let mut keyspace = Keyspace::new(7);
    let too_large = format!("({})", ErrorText::FilterTooLarge.text());
    for line in ["0.01 400000000", "0.1 9223372036854775807", "5e-324 1"] {
        assert_eq!(run(&mut keyspace, &format!("bf.reserve f {line}")), too_large);
    }
    run(&mut keyspace, "bf.reserve f 0.000001 10000 expansion 32768");
    let reply = run(&mut keyspace, &format!("bf.madd f {}", items(0..10_005)));
    assert!(reply.ends_with(&format!("true {too_large}]")));
    check(&mut keyspace, "bf.card f -> 10000\nbf.exists f 9999 -> true");
}

#[test]
fn a_huge_filter_must_fit_into_the_memory() {
    let context = Context::new(Limits { memory_bytes_max: 100 << 20, ..LIMITS }, 1, 1).at_level(LEVEL_MAX);
    let mut keyspace = Keyspace::new(7);
    let reply = keyspace.write(&command("bf.reserve f 0.01 100000000"), &context);
    assert!(text(&reply).starts_with("(OOM") && keyspace.keys() == 0, "{reply:?}");
}

/// The filter begins as one block, and ends in several chunks.
#[test]
fn a_growing_filter_forgets_nothing_and_keeps_its_error_rate() {
    let mut keyspace = Keyspace::new(7);
    check(&mut keyspace, "bf.reserve f 0.01 500 -> OK\npexpireat f 5000 -> 1");
    for start in (0..20_000).step_by(500) {
        run(&mut keyspace, &format!("bf.madd f {}", items(start..start + 500)));
    }
    assert!(!run(&mut keyspace, &format!("bf.mexists f {}", items(0..20_000))).contains("false"));
    let wrong =
        run(&mut keyspace, &format!("bf.mexists f {}", items(20_000..30_000))).matches("true").count();
    assert!((1..200).contains(&wrong), "{wrong}");
    assert_eq!(run(&mut keyspace, "pexpiretime f"), "5000");
    for (next, chunk) in chunks(&mut keyspace, "f") {
        assert_eq!(
            send(&mut keyspace, &[b"bf.loadchunk", b"copy", next.to_string().as_bytes(), &chunk]),
            Reply::Ok
        );
    }
    let [original, copy] = [&b"f"[..], b"copy"].map(|key| keyspace.get(0, key).unwrap().value());
    assert!(original == copy && original.len() > 32 << 10);
}

#[test]
fn a_failed_transaction_sets_no_bit() {
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "bf.reserve f 0.01 100000");
    let calls =
        ["bf.add f x", "eval while(true)do(type)(1)end 0"].map(|line| command(line).calls()[0].clone());
    let reply = keyspace.write(&transaction(calls.into()), &context().within(50_000));
    assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
    check(&mut keyspace, "bf.exists f x -> false\nbf.card f -> 0");
}

#[test]
fn only_a_change_has_an_event_and_a_new_version() {
    let mut keyspace = with_two_layers();
    keyspace.want(Wanted { events: Events::parse(b"Kd").unwrap(), ..Wanted::default() });
    let version = keyspace.watch(0, b"a").version;
    run(&mut keyspace, "bf.madd a 1 2");
    assert_eq!(keyspace.watch(0, b"a").version, version);
    for line in ["bf.add a new", "bf.madd b 1 2", "bf.reserve c 0.1 1", "set d 1"] {
        run(&mut keyspace, line);
    }
    let events: Vec<_> = keyspace.take_published().messages.into_iter().map(|it| it.text).collect();
    assert_eq!(events, ["bf.add", "bf.madd", "bf.reserve"]);
}

#[test]
fn a_script_gets_the_replies_of_its_protocol() {
    check(
        &mut with_two_layers(),
        "eval return(redis.call('bf.exists','a','x')+1) 0 -> 2
        eval return(redis.call('bf.info','a','size')) 0 -> [184]
        eval redis.setresp(3)return(redis.call('bf.exists','a','x')) 0 -> true",
    );
}

#[test]
fn a_session_can_store_the_replies() {
    let mut keyspace = with_two_layers();
    for line in ["bf.info a", "bf.info a items", "bf.madd a x y", "type a", "bf.reserve a 0.1 1"] {
        let (reply, mut stored) = (keyspace.write(&command(line), &context()), BytesMut::new());
        reply.encode(&mut stored);
        assert_eq!(Reply::decode(&stored), Some(reply));
    }
}

#[test]
fn below_their_format_level_the_commands_are_unknown_to_scripts() {
    let specs: Vec<_> =
        commands::all().filter(|spec| spec.categories().overlaps(Categories::BLOOM)).collect();
    assert_eq!(specs.len(), 11);
    for (spec, level) in
        specs.iter().flat_map(|spec| (9..LEVEL_OF_MODULE_TYPES).map(move |level| (spec, level)))
    {
        assert_eq!(spec.level, LEVEL_OF_MODULE_TYPES);
        let outcome = |name: &str, function: &str| {
            let (mut keyspace, context) = (Keyspace::new(7), Context::new(LIMITS, 1, 1).at_level(level));
            let line = format!("eval return(redis.{function}(ARGV[1],'f','1')) 0 {name}");
            (keyspace.write(&command(&line), &context), context.charged(), keyspace.digest())
        };
        for function in ["call", "pcall", "acl_check_cmd"] {
            assert_eq!(outcome(spec.name, function), outcome(&spec.name.replace("bf.", "xx."), function));
        }
    }
}

proptest! {
    #[test]
    fn damaged_heads_do_not_panic(changes in prop::collection::vec((0..126usize, any::<u8>()), 1..4)) {
        let mut keyspace = with_two_layers();
        let mut heads = chunks(&mut keyspace, "a").swap_remove(0).1;
        changes.into_iter().for_each(|(at, byte)| heads[at] = byte);
        let is_loaded = send(&mut keyspace, &[b"bf.loadchunk", b"b", b"1", &heads]) == Reply::Ok;
        prop_assert_eq!(is_loaded, keyspace.keys() == 2);
        for line in [&format!("bf.madd b {}", items(0..30)), "bf.info b", "bf.debug b"] {
            run(&mut keyspace, line);
        }
        prop_assert!(["true", "false"].contains(&&*run(&mut keyspace, "bf.exists b 0")));
    }
}
