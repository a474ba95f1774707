use super::*;
use crate::basics::error::ErrorText;
use crate::cluster::levels::LEVEL_MAX;
use crate::commands;
use crate::databases::keyspace::Keyspace;
use crate::databases::load::KeyLoader;
use crate::execution::command::Command;
use crate::execution::view::{Context, Limits};
use crate::values::reply::Reply;

const LIMITS: Limits =
    Limits { key_bytes_max: 100, value_bytes_max: 1 << 20, memory_bytes_max: 0, other_bytes: 0 };
const KINDS: [Kind; 2] = [Kind::Json, Kind::Bloom];
/// A value inside its page, one in a block of its own, and one in chunks.
const LENGTHS: [usize; 3] = [2, 1_000, 100_000];

fn context() -> Context {
    Context::new(LIMITS, 1, 1).at_level(LEVEL_MAX)
}

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    keyspace.write(&Command::of(&words).unwrap(), &context()).expanded()
}

/// A keyspace in which the key `k` has this type and this number of digits.
fn with_key(kind: Kind, length: usize) -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    Edit::new(Some(&mut keyspace), &context(), false).set_bytes(b"k", kind, &vec![b'1'; length]).unwrap();
    keyspace
}

fn examples() -> impl Iterator<Item = (Kind, usize, Keyspace)> {
    KINDS.into_iter().flat_map(|kind| LENGTHS.map(|length| (kind, length, with_key(kind, length))))
}

fn content(keyspace: &Keyspace, database: u8, key: &str) -> (Option<Kind>, Vec<u8>) {
    let value = keyspace.get(database, key.as_bytes()).unwrap();
    (value.kind(), value.to_bytes().into_owned())
}

#[test]
fn changes_keep_the_type_and_the_deadline() {
    for (kind, length, mut keyspace) in examples() {
        run(&mut keyspace, "pexpireat k 5000");
        let context = context();
        let mut edit = Edit::new(Some(&mut keyspace), &context, false);
        edit.set_bytes(b"k", kind, &vec![b'2'; length]).unwrap();
        edit.overwrite(b"k", kind, 1, b"3").unwrap();
        edit.overwrite(b"k", kind, length + 5_000, b"4").unwrap();
        let expected = [b"23", &vec![b'2'; length - 2][..], &[0; 5_000], b"4"].concat();
        assert!(edit.view().bytes(b"k", kind).unwrap().unwrap() == expected);
        assert_eq!(keyspace.get(0, b"k").unwrap().meta().deadline_ms, 5_000);
    }
}

#[test]
fn another_type_is_refused() {
    let (mut keyspace, context) = (with_key(Kind::Json, 2), context());
    run(&mut keyspace, "set string 11");
    run(&mut keyspace, "rpush list 11");
    let mut edit = Edit::new(Some(&mut keyspace), &context, false);
    let wrong = Err(ErrorText::WrongType.into());
    for key in ["k", "string", "list"].map(str::as_bytes) {
        assert_eq!(edit.view().bytes(key, Kind::Bloom).map(drop), wrong);
        assert_eq!(edit.set_bytes(key, Kind::Bloom, b"1"), wrong);
        assert_eq!(edit.overwrite(key, Kind::Bloom, 0, b"1"), wrong);
    }
}

#[test]
fn a_failed_transaction_restores_the_bytes() {
    for (kind, length, mut keyspace) in examples() {
        run(&mut keyspace, "set other 1");
        let context = context();
        let mut edit = Edit::new(Some(&mut keyspace), &context, true);
        edit.overwrite(b"k", kind, 1, b"changed").unwrap();
        edit.end(false);
        assert!(content(&keyspace, 0, "k") == (Some(kind), vec![b'1'; length]));
    }
}

#[test]
fn commands_for_all_keys_keep_the_type() {
    for (kind, length, mut keyspace) in examples() {
        let name = run(&mut keyspace, "type k");
        assert_eq!(name, Reply::Status(kind.name()));
        assert_ne!(name.digest(), Reply::Status("string").digest());
        assert_eq!(run(&mut keyspace, "object encoding k"), Reply::bytes(b"raw"));
        assert_eq!(run(&mut keyspace, "mget k"), Reply::Array(vec![Reply::Nil]));
        let found = Reply::Array(vec![Reply::bytes(b"0"), Reply::Array(vec![Reply::bytes(b"k")])]);
        assert_eq!(run(&mut keyspace, &format!("scan 0 count 9 type {}", kind.name())), found);
        for line in ["copy k copy", "rename copy renamed", "move renamed 1", "set k 1"] {
            run(&mut keyspace, line);
        }
        assert!(content(&keyspace, 1, "renamed") == (Some(kind), vec![b'1'; length]));
        assert_eq!(content(&keyspace, 0, "k"), (None, b"1".to_vec()));
    }
}

/// Runs every command of another type with arguments that many of them accept.
#[test]
fn no_command_of_another_type_reads_or_changes_the_bytes() {
    let tails =
        ["k", "k 1", "k k", "k 1 1", "k 0 -1", "k 1 1 1", "1 k", "k * a b", "k fields 1 a", "k 1 fields 1 a"];
    let replacing = ["set", "setex", "psetex", "mset", "zrangestore", "delex"];
    let groups = ["string", "bitmap", "hyperloglog", "hash", "set", "sorted set", "geo", "list", "stream"];
    let is_other = |spec: &&crate::execution::spec::Spec| {
        groups.contains(&spec.group) && !replacing.contains(&spec.name)
    };
    let mut refusals = 0;
    for kind in KINDS {
        let (before, mut list) = (with_key(kind, 2), Keyspace::new(7));
        run(&mut list, "rpush k 1");
        for (spec, tail) in commands::all().filter(is_other).flat_map(|spec| tails.map(|tail| (spec, tail))) {
            let line = format!("{} {tail}", spec.name.replace('|', " "));
            if !spec.takes_words(line.split(' ').count()) || spec.name.ends_with("store") {
                continue;
            }
            let mut keyspace = before.clone();
            let reply = run(&mut keyspace, &line);
            refusals += usize::from(reply == Reply::Error(ErrorText::WrongType.into()));
            assert_eq!(content(&keyspace, 0, "k"), (Some(kind), b"11".to_vec()), "{line}");
            if spec.group != "list" {
                assert_eq!(reply, run(&mut list.clone(), &line), "{line}");
            }
        }
    }
    assert!(refusals > 300, "{refusals}");
}

#[test]
fn the_digest_tells_the_types_apart() {
    for length in [0].into_iter().chain(LENGTHS) {
        let digest =
            |kind| crate::values::value::Value::of_bytes(kind, &vec![b'1'; length]).record().digest(1);
        let [string, json, bloom] = [None, Some(Kind::Json), Some(Kind::Bloom)].map(digest);
        assert!(string != json && json != bloom && bloom != string);
    }
}

#[test]
fn a_snapshot_keeps_the_type_and_the_accounted_memory() {
    for (kind, length, keyspace) in examples() {
        let (value, mut bytes, mut loader) =
            (keyspace.get(0, b"k").unwrap(), Vec::new(), KeyLoader::default());
        value.write_to(7, |piece| bytes.extend_from_slice(piece));
        assert!(loader.add(7, (0, b"k", value.meta()), value.kind(), &bytes));
        let loaded = KeyLoader::join(vec![loader], (7, 0, 0), Vec::new()).unwrap();
        assert!(content(&loaded, 0, "k") == (Some(kind), vec![b'1'; length]));
        assert_eq!(loaded.database(0).digest, keyspace.database(0).digest);
        assert_eq!(loaded.used_bytes(12), keyspace.used_bytes(12));
        assert!(value.used_bytes(12) > length as u64);
    }
}
