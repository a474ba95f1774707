//! Migrations with JSON documents and Bloom filters, which Redis has as modules.

use std::fs;

use quorate_harness::{Client, Cluster, Outcome, Redis, bulk, free_port, ok, run, succeeds};
use quorate_keyspace::dump::of_document;
use quorate_rdb::{Key, Writer};
use quorate_resp::Frame;

use crate::migration::files::Target;
use crate::migration::live::{catch_up, start_import};
use crate::support::scripted_source::{OldServer, binary_json, string};

const KEYS: [&str; 4] = ["filter", "large filter", "document", "large document"];

/// Creates [`KEYS`]. The large values are written and compared in pieces.
fn fill(client: &mut Client) {
    assert_eq!(client.call(&["BF.RESERVE", "large filter", "0.01", "1000000"]), ok());
    for key in &KEYS[..2] {
        assert_eq!(client.call(&["BF.ADD", key, "a"]), Frame::Integer(1));
    }
    let long = format!("[\"{}\"]", "x".repeat(1_200_000));
    for (key, text) in [("document", r#"{"a":[1,2.5]}"#), ("large document", &long)] {
        assert_eq!(client.call(&[b"RESTORE", key.as_bytes(), b"0", &of_document(text.as_bytes())]), ok());
    }
}

fn payloads(client: &mut Client) -> Vec<Frame> {
    let all: Vec<Frame> = KEYS.iter().map(|key| client.call(&["DUMP", key])).collect();
    assert!(all.iter().all(|payload| matches!(payload, Frame::Bulk(_))));
    all
}

#[test]
fn both_types_are_exported_to_a_file_and_imported() {
    let (first, second) = (Target::start(), Target::start());
    let (mut old, file) = (Client::connect(first.port), first.write("dump.rdb", b""));
    fill(&mut old);
    let (status, out, err) =
        run(&["export", "--out", &file, "--servers", &format!("127.0.0.1:{}", first.port)], b"");
    assert!(status == 0 && err.contains("ReJSON-RL") && err.contains("MBbloom--"), "{out}{err}");
    second.import(&["-"], &fs::read(file).unwrap()).succeeded();
    assert!(payloads(&mut Client::connect(second.port)) == payloads(&mut old));
}

#[test]
fn both_types_move_to_another_cluster_and_are_compared() {
    let (first, second) = (Target::start(), Target::start());
    let (mut old, source) = (Client::connect(first.port), format!("redis://127.0.0.1:{}", first.port));
    fill(&mut old);
    let import = start_import(&[&source, "--servers", &format!("127.0.0.1:{}", second.port)]);
    drop(import);
    // Only the comparison can find these changes.
    assert_eq!(old.call(&["BF.ADD", "large filter", "b"]), Frame::Integer(1));
    let changed = of_document(format!("[\"{}\"]", "y".repeat(1_200_000)).as_bytes());
    assert_eq!(old.call(&[b"RESTORE", &b"large document"[..], b"0", &changed, b"REPLACE"]), ok());
    let expected = payloads(&mut old);
    second.import(&["--switch", &source], b"").succeeded();
    assert!(payloads(&mut Client::connect(second.port)) == expected);
}

#[test]
fn a_binary_document_in_a_file_is_named() {
    let mut file = Writer::new(Vec::new(), 14).unwrap();
    for (name, payload) in [("binary", binary_json("1")), ("text", of_document(b"1"))] {
        file.key(&Key { database: 0, name: name.into(), deadline_ms: None, value: Ok(payload) }).unwrap();
    }
    let target = Target::start();
    target
        .import(&["-"], &file.finish().unwrap())
        .failed_with("1 key with a JSON document in the binary encoding");
    assert_eq!(target.keys(), Frame::Integer(1));
}

#[test]
fn a_binary_document_is_read_after_each_change() {
    let (old, cluster) = (OldServer::start(), Cluster::start(1));
    let (source, servers) = (old.url(), cluster.addresses());
    let mut ours = cluster.server(0).client();
    let document = |text: &str| Frame::bulk(of_document(text.as_bytes()));
    old.is_version("8.8.0");
    old.alter("d", Some(binary_json("[1]")));
    old.alter("other", Some(binary_json("[2]")));
    let import = start_import(&[&source, "--servers", &servers]);
    catch_up(&old, &mut ours);
    assert_eq!(ours.call(&["DUMP", "d"]), document("[1]"));
    // The command would give another document than the source has, so it must not run.
    old.change(0, &[("d", Some(binary_json("[1, 5]")))], &["JSON.ARRAPPEND d $ 7"]);
    catch_up(&old, &mut ours);
    assert_eq!(ours.call(&["DUMP", "d"]), document("[1,5]"));
    // The key gets another type between `DUMP` and `JSON.GET`.
    old.hold("DUMP other", 1);
    old.change(0, &[("other", Some(binary_json("[]")))], &["JSON.CLEAR other"]);
    old.is_held();
    old.change(0, &[("other", Some(string("ab")))], &["SET other a", "APPEND other b"]);
    old.release();
    catch_up(&old, &mut ours);
    assert_eq!(ours.call(&["GET", "other"]), bulk("ab"));
    drop(import);
    succeeds(&["import", "--switch", &source, "--servers", &servers]);
    assert_eq!(ours.call(&["DUMP", "d"]), document("[1,5]"));
}

#[test]
fn a_redis_without_modules_is_refused_before_it_loses_its_data() {
    let (redis, cluster) = (Redis::start_as("repl-diskless-sync-delay 0"), Cluster::start(1));
    let (url, servers) = (redis.url(), cluster.addresses());
    let (mut theirs, mut ours) = (redis.client(), cluster.server(0).client());
    theirs.call(&["SET", "old", "x"]);
    succeeds(&["import", "--switch", &url, "--servers", &servers]);
    assert_eq!(ours.call(&["BF.ADD", "f", "a"]), Frame::Integer(1));
    let mut is_refused = |arguments: &[&str]| {
        run(&[&["export", "--servers", &servers], arguments].concat(), b"")
            .failed_with("is a Bloom filter of Redis, and");
        assert_eq!(ours.call(&["SET", "new", "x"]), ok());
    };
    is_refused(&["--switch", &url, "--listen", &format!("127.0.0.1:{}", free_port())]);
    theirs.call(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    is_refused(&["--to", &url, "--replace"]);
    assert_eq!((theirs.info("role"), theirs.call(&["GET", "old"])), ("master".to_owned(), bulk("x")));
}
