//! Work that costs less from format level 13 on has the same results, and a refusal names a way that works.
//! The test `everyday` has the large sizes.

use quorate_keyspace::levels::LEVEL_OF_CHEAPER_WORK;
use quorate_keyspace::{Command, CommandError, Context, ErrorText, Keyspace, Reply, mix};

use crate::checked::{LIMITS, call, command, of_words, transaction};
use crate::common::text;

const NEW: u16 = LEVEL_OF_CHEAPER_WORK;
const OLD: u16 = LEVEL_OF_CHEAPER_WORK - 1;
const CHUNK_BYTES: usize = 32 << 10;

fn run_at(level: u16, keyspace: &mut Keyspace, command: &Command) -> Reply {
    keyspace.write(command, &Context::new(LIMITS, 1, 1).at_level(level))
}

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    run_at(NEW, keyspace, &command(line))
}

fn of_lines(lines: impl IntoIterator<Item = String>) -> Command {
    transaction(lines.into_iter().map(|line| call(&line.split(' ').collect::<Vec<_>>())).collect())
}

/// The stream `s`, whose entries 1 to `count` are pending in the group `g`.
fn with_pending(count: usize) -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    let add = format!("for i = 1, {count} do redis.call('xadd', 's', i, 'f', 'v') end");
    run_at(NEW, &mut keyspace, &of_words(&["eval", &add, "0"]));
    run(&mut keyspace, "xgroup create s g 0");
    run(&mut keyspace, &format!("xreadgroup group g c count {count} streams s >"));
    keyspace
}

/// `G` is a group, `C` a consumer, `N` a number, and `I` the id of a recent entry. `eval` adds entries.
const STREAM_LINES: [&str; 16] = [
    "eval",
    "xgroup create s G 0",
    "xreadgroup group G C count N streams s >",
    "xreadgroup group G C count N streams s >",
    "xreadgroup group G C count 2 streams s >",
    "xreadgroup group G C count N noack streams s >",
    "xack s G I I I I",
    "xdel s I I I I",
    "xnack s G fail ids 2 I I",
    "xclaim s G C 0 I I justid",
    "xtrim s maxlen N delref",
    "xtrim s maxlen N acked",
    "xadd s delref minid ~ I 1-* f v",
    "xtrim s maxlen ~ 0 limit 3",
    "xgroup delconsumer s G C",
    "xgroup destroy s G",
];

#[test]
fn removing_in_one_pass_has_the_result_of_removing_one_by_one() {
    let (mut old, mut new, mut added) = (Keyspace::new(7), Keyspace::new(7), 0);
    let mut numbers = (0..).map(mix);
    let mut below = |end: u64| numbers.next().unwrap() % end;
    for step in 0..4_000 {
        let line = STREAM_LINES[if step % 8 == 0 { 0 } else { below(16) as usize }];
        let number = 1 + below(400);
        let word = |word: &str| match word {
            "G" => format!("g{}", below(2)),
            "C" => format!("c{}", below(3)),
            "N" => number.to_string(),
            "I" => format!("1-{}", u64::saturating_sub(added, below(400))),
            word => word.to_owned(),
        };
        let mut words: Vec<String> = line.split(' ').map(word).collect();
        if words[0] == "eval" {
            let script = format!("for i = 1, {number} do redis.call('xadd', 's', '1-*', 'f', i) end");
            (words, added) = (vec!["eval".to_owned(), script, "0".to_owned()], added + number);
        }
        added += u64::from(words[0] == "xadd");
        let command = of_words(&words.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(run_at(OLD, &mut old, &command), run_at(NEW, &mut new, &command), "{words:?}");
        assert_eq!((old.digest(), old.data_bytes()), (new.digest(), new.data_bytes()), "{words:?}");
    }
}

#[test]
fn approximate_trimming_removes_at_most_10000_entries() {
    let before = with_pending(25_000);
    for (level, line, left) in [
        (NEW, "xadd s delref maxlen ~ 10 * f v", 15_001),
        (NEW, "xtrim s minid ~ 24000", 15_000),
        (NEW, "xtrim s maxlen ~ 10 limit 20000", 5_000),
        (NEW, "xtrim s maxlen ~ 10 limit 0", 10),
        (NEW, "xtrim s maxlen 10", 10),
        (OLD, "xtrim s maxlen ~ 10", 10),
    ] {
        let mut keyspace = before.clone();
        run_at(level, &mut keyspace, &command(line));
        assert_eq!(keyspace.get(0, b"s").unwrap().items(), left, "{line}");
    }
}

#[test]
fn a_refused_removal_of_pending_entries_names_a_way_that_works() {
    let before = with_pending(50_000);
    for (line, error, way) in [
        ("xgroup destroy s g", ErrorText::TooManyPending, "xack s g 1 2 3"),
        ("xgroup delconsumer s g c", ErrorText::TooManyPending, "xack s g 1 2 3"),
        ("xtrim s maxlen 10 delref", ErrorText::TrimTooLong, "xtrim s maxlen ~ 10 delref"),
    ] {
        // Only a budget of a few milliseconds is too small for this stream.
        let small = || Context::new(LIMITS, 1, 1).at_level(NEW).within(10_000);
        let (mut keyspace, context) = (before.clone(), small());
        let refused = keyspace.write(&command(line), &context);
        assert_eq!(refused, Reply::Error(error.into()), "{line}");
        assert!(keyspace.get(0, b"s").unwrap().value() == before.get(0, b"s").unwrap().value());
        assert!(matches!(keyspace.write(&command(way), &small()), Reply::Integer(3..)), "{way}");
    }
}

#[test]
fn bitop_combines_sources_of_different_lengths() {
    let lengths = [0, 1, 5_000, CHUNK_BYTES, CHUNK_BYTES + 9, 3 * CHUNK_BYTES - 1];
    let values =
        lengths.map(|length| (0..length).map(|at| mix((length + at) as u64) as u8).collect::<Vec<_>>());
    let mut keyspace = Keyspace::new(7);
    for (key, value) in values.iter().enumerate().skip(1) {
        run_at(NEW, &mut keyspace, &Command::of(&[b"set", key.to_string().as_bytes(), value]).unwrap());
    }
    type Model = fn(u8, u8, u8) -> u8;
    let models: [(&str, Model); 7] = [
        ("and", |a, b, c| a & b & c),
        ("or", |a, b, c| a | b | c),
        ("xor", |a, b, c| a ^ b ^ c),
        ("diff", |a, b, c| a & !(b | c)),
        ("diff1", |a, b, c| !a & (b | c)),
        ("andor", |a, b, c| a & (b | c)),
        ("one", |a, b, c| (a ^ b ^ c) & !(a & b & c)),
    ];
    for (name, model) in models {
        for keys in [[5, 4, 3], [1, 5, 2], [4, 5, 5], [0, 2, 5], [5, 5, 0], [3, 1, 4]] {
            let byte = |key: usize, at: usize| values[keys[key]].get(at).copied().unwrap_or(0);
            let length = keys.iter().map(|key| lengths[*key]).max().unwrap();
            let expected: Vec<u8> =
                (0..length).map(|at| model(byte(0, at), byte(1, at), byte(2, at))).collect();
            let line = format!("bitop {name} d {} {} {}", keys[0], keys[1], keys[2]);
            assert_eq!(run(&mut keyspace, &line), Reply::count(length));
            assert!(keyspace.get(0, b"d").unwrap().is(&expected), "{line}");
        }
    }
}

#[test]
fn a_transaction_is_charged_once_for_each_chunk_that_it_copies() {
    let chunks_for = |lines: &[&str]| {
        let mut keyspace = Keyspace::new(7);
        run(&mut keyspace, "setrange k 1000000 x");
        run(&mut keyspace, "copy k k db 1");
        let context = Context::new(LIMITS, 1, 1).at_level(NEW);
        let reply = keyspace.write(&of_lines(lines.iter().map(|line| (*line).to_owned())), &context);
        assert!(!text(&reply).contains("ERR"), "{lines:?}");
        context.charged().1 as usize / CHUNK_BYTES
    };
    assert_eq!(chunks_for(&["setbit k 1 1", "setbit k 2 1", "setrange k 9 text"]), 1);
    assert_eq!(chunks_for(&["setbit k 1 1", "setrange k 65535 ab"]), 3);
    // After these commands, the key has a chunk that something else shares.
    for between in ["copy k other", "swapdb 0 1"] {
        assert_eq!(chunks_for(&["setbit k 1 1", between, "setbit k 2 1"]), 2, "{between}");
    }
    // The zeros of a gap are charged once, and not again when they change.
    assert_eq!(chunks_for(&["setrange new 327680 x", "setrange new 50000 x"]), 10);
}

#[test]
fn a_refused_transaction_names_a_count_that_fits() {
    let mut keyspace = Keyspace::new(7);
    run(&mut keyspace, "setrange k 8000000 x");
    let copies = |count| of_lines((0..count).map(|_| "getrange k 0 -1".to_owned()));
    assert_eq!(run_at(OLD, &mut keyspace, &copies(100)), Reply::Error(ErrorText::TooMuchWork.into()));
    let reply = run_at(NEW, &mut keyspace, &copies(100));
    let Reply::Error(error @ CommandError::TooManyCommands { commands: 100, fitting }) = reply else {
        panic!("no count is named")
    };
    let (code, numbers) = error.encode();
    assert_eq!(CommandError::decode(code, numbers), Some(error));
    assert!(matches!(run_at(NEW, &mut keyspace, &copies(fitting)), Reply::Array(_)));
}

#[test]
fn too_many_items_are_refused_before_the_first_change() {
    let mut keyspace = Keyspace::new(7);
    let items = " a".repeat(1_000_000);
    run(&mut keyspace, "sadd set a");
    run(&mut keyspace, &format!("rpush list{}", format!(" {}", "b".repeat(1 << 20)).repeat(20)));
    run(&mut keyspace, &format!("rpush list{}", format!(" {}", "b".repeat(1 << 20)).repeat(20)));
    for line in [format!("sadd k{items}"), format!("rpush list{items}"), format!("srem set{items}")] {
        let context = Context::new(LIMITS, 1, 1).at_level(NEW);
        let reply = keyspace.write(&command(&line), &context);
        assert_eq!(reply, Reply::Error(CommandError::TooManyItems { items: 1_000_000, fitting: 50_000 }));
    }
}

#[test]
fn a_million_elements_are_pushed_at_once() {
    let numbers: Vec<String> = (0..1_000_000).map(|number| number.to_string()).collect();
    for name in ["rpush", "lpush"] {
        let push = |numbers: &[String]| command(&format!("{name} k {}", numbers.join(" ")));
        let (mut at_once, mut in_parts) = (Keyspace::new(7), Keyspace::new(7));
        run(&mut at_once, "rpush k a b");
        run(&mut in_parts, "rpush k a b");
        assert!(matches!(run_at(OLD, &mut at_once, &push(&numbers)), Reply::Error(_)));
        assert_eq!(run_at(NEW, &mut at_once, &push(&numbers)), Reply::Integer(1_000_002));
        for part in numbers.chunks(250_000) {
            run_at(NEW, &mut in_parts, &push(part));
        }
        for line in ["lrange k 0 3", "lrange k -4 -1", "lindex k 500000", "llen k"] {
            assert_eq!(run(&mut at_once, line), run(&mut in_parts, line), "{name}, {line}");
        }
    }
}

#[test]
fn a_filter_ignores_an_expansion_without_its_keyword() {
    let (mut keyspace, reserve) = (Keyspace::new(7), command("bf.reserve f 0.01 1000 4"));
    assert_eq!(run_at(OLD, &mut keyspace, &reserve), Reply::Error(ErrorText::Syntax.into()));
    assert_eq!(run_at(NEW, &mut keyspace, &reserve), Reply::Ok);
    assert!(text(&run(&mut keyspace, "bf.info f expansion")).starts_with("[2]"));
    assert_eq!(run(&mut keyspace, "bf.reserve g 0.01 1000 4 nonscaling"), Reply::Ok);
}
