//! The files of all masters of a Redis Cluster go into a sharded cluster, and all its groups into one file.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use quorate_harness::{Machines, Over, Redis, assert_says, eventually, ok, run, wait_closely};
use quorate_resp::Frame;

use super::{answers, call};
use crate::migration::files::saved;

pub(super) const LIBRARY: &str = "#!lua name=one\nredis.register_function('one', function() return 1 end)";

/// Writes the file of a server that has [`LIBRARY`], and has run these commands. Returns its path.
fn file_with(machines: &Machines, name: &str, lines: &[&str]) -> String {
    let redis = Redis::start();
    let mut client = redis.client();
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    lines.iter().for_each(|line| assert_eq!(call(&mut client, line), ok()));
    fs::write(machines.path(name), saved(&mut client)).unwrap();
    machines.path(name)
}

#[track_caller]
pub(super) fn refuses(machines: &Machines, words: &[&str], expected: &str) -> String {
    let (status, said) = machines.run(words);
    assert!(status == 1 && said.contains(expected), "{words:?}: {said}");
    said
}

#[test]
fn all_files_are_checked_before_any_is_imported() {
    let machines = Machines::start(1, 2, &[]);
    let first = file_with(&machines, "first.rdb", &["mset a 1 b 2"]);
    let second = file_with(&machines, "second.rdb", &["mset c 3 d 4 {a}x 5"]);
    let replica = file_with(&machines, "replica.rdb", &["mset a 1 b 1"]);
    let (cut, bytes) = (machines.path("cut.rdb"), fs::read(&second).unwrap());
    fs::write(&cut, &bytes[..bytes.len() - 12]).unwrap();
    for (second, error) in [
        (&*cut, "cut.rdb: the file is incomplete"),
        (&replica, "replica.rdb both have the key b"),
        ("-", "standard input can be read only once"),
        ("redis://127.0.0.1:1", "a running server must be the only source"),
    ] {
        refuses(&machines, &["import", &first, second], error);
        refuses(&machines, &["import", "--check", &first, second], error);
    }
    let said = machines.succeeds(&["import", "--check", &first, &second]);
    assert_says(&said, &["first.rdb: 2 keys and 1 library", "second.rdb: 3 keys"]);
    let proxy = machines.proxy(&[]);
    answers(&mut proxy.client(), &[("dbsize", ":0"), ("function list", "*0")]);

    let said = machines.succeeds(&["import", &first, &second]);
    assert!(said.starts_with("imported 5 keys and 1 library"), "{said}");
    answers(
        &mut proxy.client(),
        &[("get b", "$1 2"), ("get d", "$1 4"), ("dbsize", ":5"), ("fcall one 1 a", ":1")],
    );
}

#[test]
fn a_rehearsal_leaves_nothing_behind_but_a_cluster_in_use_is_not_emptied() {
    let machines = Machines::start(1, 2, &[]);
    let (file, proxy) = (file_with(&machines, "final.rdb", &["set a final"]), machines.proxy(&[]));
    let mut client = proxy.client();
    client.call(&["FUNCTION", "LOAD", &LIBRARY.replace("one", "two")]);
    answers(&mut client, &[("set a 1", "+OK"), ("set b 1", "+OK"), ("select 1", "+OK"), ("set n 1", "+OK")]);
    fs::write(machines.path("wrong.rdb"), "no RDB file").unwrap();
    refuses(&machines, &["import", "--empty-first", &file], "has 3 keys, and nothing was changed");
    refuses(
        &machines,
        &["import", "--empty-first", "--yes", &file, &machines.path("wrong.rdb")],
        "not an RDB",
    );
    refuses(&machines, &["import", "--empty-first", "--yes", "-"], "can be read only once");
    let import = ["import", "--empty-first", "--yes", &file];
    let is_over = AtomicBool::new(false);
    let (status, said) = thread::scope(|scope| {
        scope.spawn(|| {
            wait_closely("the end of the import", || {
                assert!(matches!(client.call(&["INCR", "n"]), Frame::Integer(2..)));
                is_over.load(Ordering::Relaxed).then_some(())
            });
        });
        let _over = Over(&is_over);
        machines.run(&import)
    });
    assert!(status == 1 && said.contains("applications are writing to the cluster at"), "{said}");
    answers(&mut proxy.client(), &[("get a", "$1 1"), ("get b", "$1 1")]);

    // A key that expires while the command watches the cluster is no write.
    assert_eq!(call(&mut client, "set session 1 px 1500"), ok());
    let said = machines.succeeds(&import);
    assert!(said.contains("\nimported 1 key and 1 library"), "{said}");
    answers(&mut client, &[("dbsize", ":0"), ("select 0", "+OK"), ("dbsize", ":1"), ("get a", "$5 final")]);
    answers(&mut client, &[("fcall one 1 b", ":1"), ("fcall two 1 a", "-ERR"), ("fcall two 1 b", "-ERR")]);
}

#[test]
fn redis_loads_the_one_file_of_all_groups() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let mut client = proxy.client();
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    // Database 2 lies between the two parts of database 0 in the file.
    answers(
        &mut client,
        &[("set b 1", "+OK"), ("xadd a 1-1 f v", "$3"), ("select 2", "+OK"), ("set c 2", "+OK")],
    );
    let (out, backup) = (machines.path("dump.rdb"), machines.path("backup.snap"));
    let loads = |lines: &[(&str, &str)]| {
        let redis = Redis::start_with(&fs::read(&out).unwrap());
        let mut theirs = redis.client();
        eventually("the keys", || matches!(theirs.call(&["DBSIZE"]), Frame::Integer(_)));
        answers(&mut theirs, lines);
        fs::remove_file(&out).unwrap();
    };
    let all =
        [("get b", "$1 1"), ("xlen a", ":1"), ("fcall one 0", ":1"), ("select 2", "+OK"), ("get c", "$1 2")];
    let said = machines.succeeds(&["export", "--out", &out]);
    assert_says(&said, &["dump.rdb: 3 keys; Redis 7.0", "1 key in database 2. A Redis"]);
    loads(&all);
    let said = machines.succeeds(&["export", "--out", &out, "--group", "2"]);
    assert!(said.contains("only the keys of group 2 of 2") && !said.contains("database"), "{said}");
    loads(&[("dbsize", ":1"), ("xlen a", ":1")]);

    machines.succeeds(&["backup", "--out", &backup]);
    let from = |words: &[&str]| run(&[&["export", "--out", &out, "--from"], words].concat(), b"");
    assert_eq!(from(&[&backup]).0, 0);
    loads(&all);
    let [first, second] = [1, 2].map(|group| machines.path(&format!("group-{group}/backup.snap")));
    for words in [&[&*backup, "--group", "2"][..], &[&second], &[&second, "--groups", "2"]] {
        assert_eq!(from(words).0, 0, "{words:?}");
        loads(&[("dbsize", ":1"), ("xlen a", ":1")]);
    }
    fs::rename(&second, &first).unwrap();
    assert!(from(&[&backup]).2.contains("group-2/backup.snap: no such file"));
    fs::copy(&first, &second).unwrap();
    assert!(from(&[&backup]).2.contains("it is the state of group 2 of 2, not of group 1 of 2"));
    assert!(!fs::exists(&out).unwrap());
}
