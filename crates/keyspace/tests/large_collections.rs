//! Collections above the limit of the lower format levels.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

use peak_alloc::PeakAlloc;
use quorate_keyspace::dump::{Dialect, write_in_pieces};
use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_LARGE_COLLECTIONS, LEVEL_OF_REAL_WORK};
use quorate_keyspace::load::KeyLoader;
use quorate_keyspace::{Command, CommandError, Context, Keyspace, Kind, Limits, Meta, Reply};

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

const MIB: usize = 1 << 20;
const LIMITS: Limits =
    Limits { key_bytes_max: 99, value_bytes_max: 8 << 20, memory_bytes_max: 0, other_bytes: 0 };
/// 270 MiB together.
const ITEMS: usize = 8_640;
const ITEM_BYTES: usize = 32 << 10;

/// The command that adds an item to each type. `N` is a number, and `L` a long text with that number.
const ADDING: [&str; 5] = ["rpush k L", "xadd k N job L", "hset k N L", "sadd k L", "zadd k N L"];

fn run_in(keyspace: &mut Keyspace, line: &str, context: &Context) -> Reply {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    keyspace.write(&Command::of(&words).unwrap(), context).expanded()
}

fn context(level: u16) -> Context {
    Context::new(LIMITS, 0, 1).at_level(level)
}

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    run_in(keyspace, line, &context(LEVEL_MAX))
}

fn item(number: usize) -> String {
    format!("{}{number:08}", "x".repeat(ITEM_BYTES - 8))
}

fn add(keyspace: &mut Keyspace, line: &str, number: usize, level: u16) -> Reply {
    run_in(
        keyspace,
        &line.replace('N', &(number + 1).to_string()).replace('L', &item(number)),
        &context(level),
    )
}

/// Fills the key `k`, at the lower format level as far as possible.
fn filled(line: &str) -> Keyspace {
    let (mut keyspace, mut level) = (Keyspace::new(7), LEVEL_OF_REAL_WORK);
    for number in 0..ITEMS {
        if let Reply::Error(error) = add(&mut keyspace, line, number, level) {
            assert!(matches!(error, CommandError::CollectionTooLarge { .. }) && level == LEVEL_OF_REAL_WORK);
            assert_eq!((number * ITEM_BYTES).div_ceil(MIB), 256);
            level = LEVEL_OF_LARGE_COLLECTIONS;
            add(&mut keyspace, line, number, level);
        }
    }
    assert_eq!((items(&keyspace), level), (ITEMS, LEVEL_OF_LARGE_COLLECTIONS));
    keyspace
}

fn items(keyspace: &Keyspace) -> usize {
    keyspace.get(0, b"k").map_or(0, quorate_keyspace::Record::items)
}

/// The count that the refusal of this command names.
fn fitting(keyspace: &mut Keyspace, line: &str) -> usize {
    let before = items(keyspace);
    let reply = run(keyspace, line);
    let Reply::Error(CommandError::TooManyItems { fitting, .. }) = reply else {
        panic!("{line} was not refused")
    };
    assert_eq!(items(keyspace), before);
    fitting as usize
}

fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_) | Reply::OtherError(_))
}

/// One test, because the memory of the whole process is measured.
#[test]
fn collections_above_256_mib() {
    for line in ADDING {
        let mut keyspace = filled(line);
        is_exported_in_pieces(&keyspace);
        match &line[..4] {
            "rpus" => a_list_is_consumed(keyspace.clone()),
            "xadd" => a_stream_is_consumed(keyspace.clone()),
            "zadd" => a_sorted_set_is_consumed(keyspace.clone()),
            "hset" => a_copy_must_fit_into_memory(keyspace.clone()),
            _ => assert!(fitting(&mut keyspace, "smembers k") < ITEMS),
        }
        is_freed_later(keyspace, &["unlink k"], 270);
    }
    for (lines, freed_mib) in [
        (&["set k v"][..], 40),
        (&["pexpire k 5", "@advance"], 40),
        (&["@evict"], 40),
        (&["set other v", "rename other k"], 40),
        (&["rename k other", "del other"], 40),
        (&["eval redis.call('rpush','k',1);redis.call('del','k') 0"], 40),
        (&["ltrim k -20 -1"], 39),
    ] {
        let mut keyspace = Keyspace::new(7);
        (0..1_280).for_each(|number| drop(add(&mut keyspace, ADDING[0], number, LEVEL_MAX)));
        is_freed_later(keyspace, lines, freed_mib);
    }
    a_trim_above_the_budget_names_a_count_that_fits();
}

fn is_exported_in_pieces(keyspace: &Keyspace) {
    MEMORY.reset_peak_usage();
    let (before, mut bytes) = (MEMORY.current_usage(), 0);
    write_in_pieces(Dialect::Redis, keyspace.get(0, b"k").unwrap(), 7, |piece| bytes += piece.len());
    assert!(bytes > ITEMS * ITEM_BYTES && MEMORY.peak_usage() < before + 2 * MIB);
}

/// The commands take little work and free little memory. Dropping what they have discarded frees the rest.
fn is_freed_later(mut keyspace: Keyspace, lines: &[&str], freed_mib: usize) {
    drop(keyspace.take_discarded());
    let before = MEMORY.current_usage();
    for line in lines {
        let context = context(LEVEL_MAX);
        match *line {
            "@advance" => keyspace.advance(10, 1),
            "@evict" => assert!(keyspace.evict(0, b"k", keyspace.version())),
            line => assert!(!is_error(&run_in(&mut keyspace, line, &context)), "{line}"),
        }
        assert!(context.charged().0 < 3_000, "{line}: {:?}", context.charged());
    }
    assert!(MEMORY.current_usage() + MIB > before && keyspace.data_bytes() < MIB as u64, "{lines:?}");
    drop(keyspace.take_discarded());
    assert!(MEMORY.current_usage() + (freed_mib - 1) * MIB < before, "{lines:?}");
}

fn a_list_is_consumed(mut keyspace: Keyspace) {
    let keyspace = &mut keyspace;
    assert_eq!(run(keyspace, &format!("lpos k {} rank -1", item(ITEMS - 3))), Reply::count(ITEMS - 3));
    assert_eq!(run(keyspace, &format!("lrem k 1 {}", item(2))), Reply::Integer(1));
    assert_eq!(run(keyspace, &format!("linsert k after {} {}", item(1), item(2))), Reply::count(ITEMS));
    assert!(fitting(keyspace, "lrange k 0 -1") < ITEMS);
    let (count, mut next) = (fitting(keyspace, &format!("lpop k {ITEMS}")), 0);
    while let Reply::Array(elements) = run(keyspace, &format!("lpop k {count}")) {
        for element in elements {
            assert!(element == Reply::bytes(item(next).as_bytes()), "element {next}");
            next += 1;
        }
    }
    assert_eq!(next, ITEMS);
}

fn a_stream_is_consumed(mut keyspace: Keyspace) {
    let keyspace = &mut keyspace;
    let count = fitting(keyspace, "xrange k - +");
    assert!(
        matches!(run(keyspace, &format!("xrange k - + count {count}")), Reply::Array(it) if it.len() == count)
    );
    assert_eq!(run(keyspace, "xgroup create k g 0"), Reply::Ok);
    while let Reply::Keyed(_) = run(keyspace, "xreadgroup group g c streams k >") {}
    assert!(matches!(run(keyspace, "xpending k g"), Reply::Array(it) if it[0] == Reply::count(ITEMS)));
    assert_eq!(run(keyspace, "xtrim k maxlen 4000"), Reply::count(ITEMS - 4_000));
    assert_eq!(run(keyspace, "xtrim k maxlen 0"), Reply::count(4_000));
}

fn a_sorted_set_is_consumed(mut keyspace: Keyspace) {
    let count = fitting(&mut keyspace, "zremrangebyscore k -inf +inf");
    while items(&keyspace) > 0 {
        assert!(!is_error(&run(&mut keyspace, &format!("zremrangebyrank k 0 {}", count - 1))));
    }
}

fn a_copy_must_fit_into_memory(mut keyspace: Keyspace) {
    let mut copy = |memory_bytes_max| {
        let context = Context::new(Limits { memory_bytes_max, ..LIMITS }, 0, 1);
        run_in(&mut keyspace, "copy k other", &context.at_level(LEVEL_MAX))
    };
    assert!(matches!(copy(500 << 20), Reply::Error(CommandError::OutOfMemory { .. })));
    assert_eq!(copy(700 << 20), Reply::Integer(1));
}

/// Both halves of the list have too many elements for their checksums.
fn a_trim_above_the_budget_names_a_count_that_fits() {
    const ELEMENTS: usize = 32_000_000;
    let mut loader = KeyLoader::default();
    let meta = Meta { version: 1, deadline_ms: 0 };
    assert!(loader.add(7, (0, b"k", meta), Some(Kind::List), &vec![0; 2 * ELEMENTS]));
    let mut keyspace = KeyLoader::join(vec![loader], (7, 1, 0), Vec::new()).unwrap();
    let count = fitting(&mut keyspace, &format!("ltrim k {} -1", ELEMENTS / 2));
    assert_eq!(run(&mut keyspace, &format!("ltrim k {count} -1")), Reply::Ok);
    assert_eq!(items(&keyspace), ELEMENTS - count);
    assert_eq!(run(&mut keyspace, "ltrim k 0 9"), Reply::Ok);
    assert_eq!(items(&keyspace), 10);
}
