//! Strings of up to 512 MiB, and writes whose reply a session cannot store. The zeros of a string share their
//! memory, so these tests need little.

use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_LARGE_VALUES};
use quorate_keyspace::load::{KeyLoader, ValueBuilder};
use quorate_keyspace::long_strings::{STRING_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_keyspace::{Command, CommandError, Context, ErrorText, Keyspace, Limits, Reply, Transaction};

const LIMITS: Limits =
    Limits { key_bytes_max: 100, value_bytes_max: VALUE_BYTES_MAX, memory_bytes_max: 0, other_bytes: 0 };
/// The limit for stored replies in these tests, and the size of the elements of which two exceed that limit.
const REPLY_BYTES_MAX: u64 = 3 << 20;
const ELEMENT_BYTES: usize = 2 << 20;

/// The words `A` and `B` stand for two different large elements.
fn command(line: &str) -> Command {
    let large = [b'a', b'b'].map(|byte| vec![byte; ELEMENT_BYTES]);
    let word =
        |word| ["A", "B"].iter().position(|it| *it == word).map_or(str::as_bytes(word), |at| &large[at]);
    Command::of(&line.split(' ').map(word).collect::<Vec<_>>()).unwrap()
}

fn transaction(lines: &[&str]) -> Command {
    let commands = lines.iter().map(|line| command(line).calls()[0].clone()).collect();
    Command::Transaction(Box::new(Transaction { watched: Vec::new(), commands }))
}

fn context(limits: Limits) -> Context {
    Context::new(limits, 1, 1).at_level(LEVEL_MAX)
}

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    keyspace.write(&command(line), &context(LIMITS))
}

fn with_longest_string() -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    assert_eq!(run(&mut keyspace, "setbit bits 4294967295 1"), Reply::Integer(0));
    keyspace
}

#[test]
fn a_string_grows_to_512_mib_and_no_further() {
    let mut keyspace = with_longest_string();
    let mut number = |line| {
        let reply = run(&mut keyspace, line);
        if let Reply::Error(error) = reply {
            return Err(error);
        }
        let Reply::Integer(number) = reply else { panic!("{line} returns no number") };
        Ok(number as u64)
    };
    assert_eq!(number("strlen bits"), Ok(STRING_BYTES_MAX));
    assert_eq!(number("bitcount bits"), Ok(1));
    assert_eq!(number("bitpos bits 1"), Ok(4_294_967_295));
    assert_eq!(number("setrange other 536870910 x"), Ok(STRING_BYTES_MAX - 1));
    assert_eq!(number("append other x"), Ok(STRING_BYTES_MAX));
    let too_large = CommandError::ValueTooLarge { bytes: STRING_BYTES_MAX + 1, limit: STRING_BYTES_MAX };
    assert_eq!(number("append other x"), Err(too_large));
    assert_eq!(number("setbit bits 4294967296 1"), Err(ErrorText::BitOffset.into()));
    let zero = Reply::Array(vec![Reply::Integer(0)]);
    assert_eq!(run(&mut keyspace, "bitfield fields set u8 4294967288 7"), zero);
}

/// This command copies more than the budget allows for a transaction.
#[test]
fn one_bitfield_changes_places_all_over_the_longest_string() {
    let changes: Vec<String> = (0..16_000_u64).map(|at| format!("incrby u8 {} 1", at << 18)).collect();
    let reply = run(&mut with_longest_string(), &format!("bitfield bits {}", changes.join(" ")));
    assert!(reply == Reply::Array(vec![Reply::Integer(1); changes.len()]));
}

#[test]
fn transactions_and_scripts_change_a_long_string() {
    let mut keyspace = with_longest_string();
    let lines: Vec<String> = (0..1_000_u64).map(|at| format!("setbit bits {} 1", at * 4_000_000)).collect();
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    let zeros = Reply::Array(vec![Reply::Integer(0); lines.len()]);
    assert_eq!(keyspace.write(&transaction(&lines), &context(LIMITS)), zeros);
    assert_eq!(run(&mut keyspace, "eval return(redis.call('setbit','bits',1,1)) 0"), Reply::Integer(0));
    assert_eq!(run(&mut keyspace, "bitcount bits"), Reply::Integer(1_002));
}

#[test]
fn no_command_copies_the_longest_string() {
    let mut keyspace = with_longest_string();
    run(&mut keyspace, "rpush list s");
    for line in [
        "dump bits",
        "getrange bits 0 -1",
        "bitop not other bits",
        "lcs bits missing",
        "sort list by bit*",
        "mget bits",
    ] {
        assert!(run(&mut keyspace, line) == Reply::Error(ErrorText::TooMuchWork.into()), "{line}");
    }
    let reply = run(&mut keyspace, "eval return(redis.call('get','bits')) 0");
    assert!(reply == Reply::Error(ErrorText::ScriptSteps.into()));
}

#[test]
fn a_long_gap_must_fit_below_the_memory_limit() {
    let mut keyspace = Keyspace::new(7);
    let context = context(Limits { memory_bytes_max: 400 << 20, ..LIMITS });
    let refused = keyspace.write(&command("setbit bits 4294967295 1"), &context);
    assert!(matches!(refused, Reply::Error(CommandError::OutOfMemory { .. })), "{refused:?}");
    assert_eq!(keyspace.keys(), 0);
}

/// A server without memory for a snapshot still checks its digest, and keeps no content then.
#[test]
fn a_long_value_is_built_from_the_pieces_of_a_snapshot() {
    let document = format!("json.set k $ [{}0]", "1234,".repeat(10_000));
    let strings = [4_096, 32_767, 65_536].map(|offset| format!("setrange k {offset} x"));
    for line in strings.iter().map(String::as_str).chain(["bf.reserve k 0.01 100000", &document]) {
        let mut keyspace = Keyspace::new(7);
        run(&mut keyspace, line);
        let record = keyspace.get(0, b"k").unwrap();
        for (piece_bytes, keeps_content) in [(1_000, true), (40_000, true), (1_000, false)] {
            let mut builder = ValueBuilder::new(record.kind(), record.len(), 7, keeps_content).unwrap();
            record.to_bytes().chunks(piece_bytes).for_each(|piece| builder.add(piece).unwrap());
            let mut loader = if keeps_content { KeyLoader::default() } else { KeyLoader::without_keys() };
            loader.add_built(7, (0, b"k", record.meta()), &builder.finish().unwrap());
            let loaded = KeyLoader::join(vec![loader], (7, 1, 0), Vec::new()).unwrap();
            assert_eq!(loaded.data_digest(), keyspace.data_digest(), "{line:.30}");
            assert!(!keeps_content || loaded.get(0, b"k").unwrap().is(&record.to_bytes()), "{line:.30}");
        }
    }
}

/// A key of each type, with more bytes than a session stores.
fn with_large_keys() -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    for line in [
        "set string A",
        "append string B",
        "rpush list A B",
        "sadd set A B",
        "zadd zset 1 A 2 B",
        "hset hash a A b B",
        "xadd stream 1-1 a A",
        "xadd stream 2-1 b B",
        "xgroup create stream old 0",
        "xgroup create stream new 0",
        "xreadgroup group old first streams stream >",
    ] {
        assert!(!matches!(run(&mut keyspace, line), Reply::Error(_)), "{line}");
    }
    keyspace
}

fn in_session(keyspace: &mut Keyspace, command: &Command, level: u16) -> Reply {
    keyspace.write(command, &Context::new(LIMITS, 1, 1).at_level(level).storing(Some(REPLY_BYTES_MAX)))
}

#[test]
fn a_write_whose_reply_cannot_be_stored_changes_nothing() {
    let lines = [
        "getdel string",
        "getset string x",
        "getex string px 5",
        "set string x get",
        "lpop list 2",
        "rpop list 2",
        "lmpop 1 list left count 2",
        "blmpop 0 1 list left count 2",
        "spop set 2",
        "zpopmin zset 2",
        "zpopmax zset 2",
        "zmpop 1 zset min count 2",
        "bzmpop 0 1 zset min count 2",
        "hgetdel hash fields 2 a b",
        "hgetex hash px 5 fields 2 a b",
        "xclaim stream old second 0 1-1 2-1",
        "xautoclaim stream old second 0 0",
        "eval return(redis.call('getdel','string')) 0",
    ];
    let before = with_large_keys();
    let contents = |keyspace: &Keyspace| {
        let content = |(key, value): (&[u8], quorate_keyspace::Record<'_>)| {
            (key.to_vec(), value.meta(), value.len(), value.items())
        };
        keyspace.iter(0).map(content).collect::<Vec<_>>()
    };
    for command in lines.map(command).into_iter().chain([transaction(&["lpop list", "lpop list"])]) {
        let (name, mut keyspace) = (command.calls()[0].spec.name, before.clone());
        let reply = in_session(&mut keyspace, &command, LEVEL_OF_LARGE_VALUES);
        assert!(reply == Reply::Error(ErrorText::ReplyTooLarge.into()), "{name}");
        let mut changed = contents(&keyspace);
        changed.retain(|content| !contents(&before).contains(content));
        assert_eq!((changed, keyspace.keys()), (Vec::new(), before.keys()), "{name}");
        let old_reply = in_session(&mut keyspace, &command, LEVEL_OF_LARGE_VALUES - 1);
        assert!(old_reply.value_bytes() as u64 > REPLY_BYTES_MAX, "{name} runs at the lower format level");
    }
}

#[test]
fn a_consumer_in_a_session_gets_its_backlog_in_parts() {
    let mut keyspace = with_large_keys();
    let mut elements =
        |line| in_session(&mut keyspace, &command(line), LEVEL_MAX).value_bytes() / ELEMENT_BYTES;
    assert_eq!([(); 3].map(|()| elements("xreadgroup group new me streams stream >")), [1, 1, 0]);
    assert_eq!(elements("xreadgroup group new me streams stream 0"), 1);
    assert_eq!(elements("xreadgroup group new me streams stream 1-1"), 1);
}
