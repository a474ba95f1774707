//! JSON documents on real servers: both protocols, sessions and permissions.
//! `crates/keyspace/tests/json.rs` has the replies of each command.

use quorate_harness::{Client, Cluster, eventually, text};

/// Sends each line, and expects an answer that contains the text, with spaces for its line ends.
#[track_caller]
fn answers(client: &mut Client, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        client.send(&line.split(' ').collect::<Vec<_>>());
        let answer = String::from_utf8(client.receive_raw().unwrap().1).unwrap().replace("\r\n", " ");
        assert!(answer.contains(expected), "{line}: {answer}");
    }
}

#[test]
fn a_retry_after_a_restart_gets_the_stored_reply_in_its_own_protocol() {
    let mut cluster = Cluster::start(1);
    let mut client = cluster.server(0).client();
    let session = text(&client.call(&["SESSION", "OPEN"]));
    let increment = format!("once {session} 1 0 json.numincrby k $.* 1");
    answers(&mut client, &[(r#"json.set k $ {"a":1,"b":0.5}"#, "+OK"), (&increment, "$7 [2,1.5] ")]);
    let taken = || cluster.server(0).info("quorate_snapshots_taken");
    let before = taken();
    client.call(&["BGSAVE"]);
    eventually("a snapshot", || taken() != before);
    cluster.kill_and_restart(0);
    cluster.server(0).serving();
    answers(
        &mut cluster.server(0).client(),
        &[
            (&increment, "$7 [2,1.5] "),
            ("hello 3", "proto"),
            (&increment, "*2 :2 ,1.5 "),
            ("json.get k", r#"{"a":2,"b":1.5}"#),
            ("json.get k format expand", "*1 *1 %2 $1 a :2 $1 b ,1.5 "),
        ],
    );
}

#[test]
fn the_category_json_allows_documents_and_nothing_else() {
    let cluster = Cluster::start(1);
    answers(
        &mut cluster.server(0).client(),
        &[
            ("acl setuser app on >a-long-enough-password ~app:* +@json", "+OK"),
            ("auth app a-long-enough-password", "+OK"),
            ("json.set app:1 $ [1]", "+OK"),
            ("json.mget app:1 app:2 $[0]", "*2 $3 [1] $-1 "),
            ("json.debug memory app:1", ":3"),
            ("json.debug help", "MEMORY"),
            ("json.debug memory other", "-NOPERM"),
            ("json.mget app:1 other $", "-NOPERM"),
            ("json.mset app:1 $ 1 other $ 1", "-NOPERM"),
            ("get app:1", "-NOPERM"),
        ],
    );
}
