//! An archive that ends, or a restore that leaves something out, does not go unnoticed.

use std::fs;
use std::path::Path;

use quorate_harness::{
    Cluster, Plan, Preload, Server, ask, eventually, ok, run, run_suggested, succeeds, wait_for, words,
};
use quorate_resp::Frame;

use crate::backup::archive::{Keeper, directory, files, history};

/// Starts a server, and makes it a member of the cluster of `member`.
pub(crate) fn add(member: &Plan, id: u64, directory: &Path) -> (Plan, Server) {
    let plan = Plan::joining(id, &directory.join(id.to_string()), &member.peer_address());
    let mut server = plan.spawn();
    server.ready_line();
    let (id, own) = (id.to_string(), plan.peer_address());
    succeeds(&["members", "add", &id, &own, "--servers", &member.address(), "--timeout", "30s"]);
    (plan, server)
}

/// Removes a member of a cluster of two, and stops that server.
fn remove(id: &str, server: Server, other: &Plan) {
    succeeds(&["members", "remove", id, "--force", "--servers", &other.address(), "--timeout", "30s"]);
    server.kill();
}

/// Waits until the archive has its first snapshot.
fn has_snapshot(archive: &str) {
    wait_for("a snapshot", || files(archive, "snap").pop());
}

/// Waits until `quorate status` begins with this word, and returns all its output.
#[track_caller]
fn status_becomes(plan: &Plan, word: &str) -> String {
    wait_for(word, || {
        Some(run(&["status", "--servers", &plan.address()], b"").1).filter(|said| said.starts_with(word))
    })
}

/// The last command between back quotes.
fn last_suggested(text: &str) -> &str {
    text.rsplit('`').nth(1).unwrap()
}

#[test]
fn the_archive_follows_replaced_servers_and_its_end_is_noticed_until_it_is_forgotten_needs_preloading() {
    let (directory, archive) = directory();
    let first = Plan::alone(&directory.path().join("1"));
    let one = first.start_serving();
    let (second, two) = add(&first, 2, directory.path());
    let keeper = Keeper::start(directory.path(), &first.address());
    has_snapshot(&archive);

    // The archiver was given only the first server.
    remove("1", one, &second);
    two.serving();
    assert_eq!(two.client().call(&["SET", "later", "1"]), ok());
    history(&archive, &["--key", "later"]);
    let said = fs::read_to_string(directory.path().join("said")).unwrap();
    assert!(said.contains(&format!("the log is read from {}", second.address())), "{said}");

    // The third server never sees the archiver. It starts from its snapshot, an hour later.
    let (mut third, three) = add(&second, 3, directory.path());
    eventually("the archive in the state", || three.info("quorate_archive_expected") == "1");
    drop(keeper);
    remove("2", two, &third);
    succeeds(&["snapshot", "--servers", &third.address()]);
    three.kill();
    let clock = directory.path().join("ahead");
    fs::write(&clock, "3600").unwrap();
    let http = third.add_port("--http-listen");
    let three = third.start_with(Preload::SkewedClock(&clock));
    let late = status_becomes(&third, "Degraded");
    assert!(late.contains("archive-late: the newest copy in the archive is 6"), "{late}");
    let metrics = ask(http, "/metrics").1;
    for line in ["quorate_problem{kind=\"archive-late\"} 1", "quorate_archive_expected 1"] {
        assert!(metrics.lines().any(|found| found == line), "{metrics}");
    }

    // The archive cannot follow a restored cluster, which must not forget that it needs one.
    let (backup, copy) = (directory.path().join("backup"), Plan::alone(&directory.path().join("copy")));
    let backup = backup.to_str().unwrap();
    succeeds(&["backup", "--out", backup, "--servers", &third.address()]);
    succeeds(&["restore", "--from", backup, "--data", copy.data.to_str().unwrap(), "--id", "1"]);
    let _restored = copy.start();
    let inherited = status_becomes(&copy, "Degraded");
    assert!(inherited.contains("archive-late: this cluster was restored"), "{inherited}");
    run_suggested(last_suggested(&inherited));
    status_becomes(&copy, "Healthy");

    run_suggested(last_suggested(&late));
    status_becomes(&third, "Healthy");
    three.kill();
    let three = third.start_with(Preload::SkewedClock(&clock));
    three.serving();
    assert_eq!(three.info("quorate_archive_expected"), "0");
    assert_eq!(three.client().call(&["BACKUP", "FORGET"]), Frame::Integer(0));
}

#[test]
fn a_restore_of_missing_keys_names_the_collections_that_were_larger() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(1);
    let mut client = cluster.server(0).client();
    let mut call = |line: &str| client.call(&words(line));
    for line in ["ZADD board 1 a 2 b 3 c 4 d", "RPUSH all a b", "SADD grown a", "SET text long", "SET gone 1"]
    {
        call(line);
    }
    let keeper = Keeper::start(directory.path(), &cluster.addresses());
    has_snapshot(&archive);
    drop(keeper);
    for line in ["FLUSHALL", "ZADD board 9 z", "RPUSH all z", "SADD grown a b", "SET text x"] {
        call(line);
    }
    let said = succeeds(&[
        "restore",
        "--from",
        &archive,
        "--only",
        "*",
        "--missing",
        "--yes",
        "--servers",
        &cluster.addresses(),
    ]);
    let line = "2 of the changed keys were larger collections then, and --missing does not bring their elements back: \
                board (4 elements then, 1 now), all (2 elements then, 1 now)\n";
    assert!(said.contains(line), "{said}");
    assert_eq!([call("ZCARD board"), call("EXISTS gone")], [Frame::Integer(1), Frame::Integer(1)]);
}
