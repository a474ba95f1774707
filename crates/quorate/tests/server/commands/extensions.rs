//! The commands, options and ACL rules of Redis 8 and Valkey on real servers: waiting, key events and
//! permissions. `crates/keyspace/tests/extensions.rs` has their replies.

use std::time::{Duration, Instant};

use quorate_harness::{Client, Cluster, text};

use super::blocking::are_blocked;
const NO_DATABASE: &str = "-NOPERM No permissions to access database";

/// The next answer as it was sent, in one line.
fn next(client: &mut Client) -> String {
    String::from_utf8(client.receive_raw().unwrap().1).unwrap().replace("\r\n", " ")
}

fn send(client: &mut Client, line: &str) {
    client.send_raw(format!("{line}\r\n").as_bytes());
}

/// Sends each line, and expects an answer that contains the text.
#[track_caller]
fn answers(client: &mut Client, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        send(client, line);
        let answer = next(client);
        assert!(answer.contains(expected), "{line}: {answer}");
    }
}

#[test]
fn a_waiting_consumer_claims_an_entry_that_becomes_idle_or_is_released() {
    let cluster = Cluster::start(3);
    let [mut first, mut second, mut third] = [0, 1, 2].map(|at| cluster.server(at).client());
    answers(&mut first, &[("xgroup create s g 0 mkstream", "+OK"), ("xadd s 1 n 1", "1-0")]);
    let begun = Instant::now();
    answers(&mut first, &[("xreadgroup group g first streams s >", "1-0")]);
    answers(&mut second, &[("xreadgroup group g second block 0 claim 400 streams s >", "1-0")]);
    assert!(begun.elapsed() >= Duration::from_millis(390), "the entry was not idle yet");
    send(&mut third, "xreadgroup group g third block 0 claim 3600000 streams s >");
    are_blocked(cluster.server(2), 1);
    answers(&mut second, &[("xnack s g fail ids 1 1", ":1")]);
    let entry = next(&mut third);
    assert!(entry.contains("1-0") && entry.ends_with(" :2 "), "{entry}");
    send(&mut first, "xreadgroup group g first block 0 claim 3600000 streams s >");
    are_blocked(cluster.server(0), 1);
    answers(&mut third, &[("xackdel s g acked ids 1 1", "*1 :1"), ("xadd s 2 n 2", "2-0")]);
    assert!(next(&mut first).ends_with("2-0 *2 $1 n $1 2 :0 :0 "));
}

#[test]
fn writes_appear_as_key_events_and_in_the_change_feed() {
    let cluster = Cluster::start(1);
    let [mut client, mut listener] = [0, 0].map(|at| cluster.server(at).client());
    answers(
        &mut client,
        &[("xgroup create s g 0 mkstream", "+OK"), ("config set notify-keyspace-events EA", "+OK")],
    );
    answers(&mut listener, &[("psubscribe __keyevent@0__:*", ":1")]);
    let cases: [(&str, &[&str]); 13] = [
        ("set k 1 ifne 2", &["set"]),
        ("increx k ex 100", &["incrby", "expire"]),
        ("increx k ubound 0", &[]),
        ("increx k byfloat 1 persist", &["incrbyfloat", "persist"]),
        ("bitop one b k", &["set"]),
        ("delex k ifeq 0", &[]),
        ("delex k ifeq 3", &["del"]),
        ("xadd s 1 n 1", &["xadd"]),
        ("xreadgroup group g c claim 0 streams s >", &["xgroup-createconsumer"]),
        ("xnack s g fail ids 1 1", &[]),
        ("xackdel s g ids 1 1", &["xdel"]),
        ("xadd s delref maxlen 0 2 n 2", &["xadd", "xtrim"]),
        ("xdelex s ids 1 2", &[]),
    ];
    for (line, events) in cases {
        answers(&mut client, &[(line, ""), ("publish __keyevent@0__:end x", ":")]);
        for event in events.iter().chain(&["end"]) {
            let message = next(&mut listener);
            assert!(message.contains(&format!("__:{event} ")), "{line}: {message}");
        }
    }
    for (key, events) in [("k", &["set", "incrby", "incrbyfloat", "del"][..]), ("s", &["xdel", "xtrim"])] {
        send(&mut client, &format!("xread streams __changes@0__:{key} 0"));
        let changes = next(&mut client);
        assert!(events.iter().all(|event| changes.contains(&format!(" {event} "))), "{changes}");
    }
}

#[test]
fn a_user_stays_in_its_databases() {
    let mut cluster = Cluster::start(1);
    let mut admin = cluster.server(0).client();
    answers(
        &mut admin,
        &[
            ("acl setuser u on >p ~* &* +@all db=2,1 (+get ~* db=5)", "+OK"),
            ("acl setuser u db=16", "out of range"),
            ("acl setuser u db=1,", "Syntax error"),
            ("acl getuser u", "databases $6 db=1,2 "),
            ("acl dryrun u dbsize", "access database 0"),
            ("bgsave", "+"),
        ],
    );
    assert!(cluster.take(0).stop().success());
    cluster.restart(0);
    cluster.server(0).serving();
    let mut client = cluster.server(0).client();
    answers(
        &mut client,
        &[("acl list", "&* db=1,2 +@all (~* resetchannels db=5 -@all +get)"), ("auth u p", "+OK")],
    );
    let mut refuses =
        |lines: &str| lines.split("; ").for_each(|line| answers(&mut client, &[(line, NO_DATABASE)]));
    refuses("get k; keys *; flushdb; watch k; eval 'return 1' 0; select 0; select 5");
    answers(
        &mut client,
        &[("ping", "+PONG"), ("select 1", "+OK"), ("set k v", "+OK"), ("copy k k db 2", ":1")],
    );
    for line in
        ["move k 0", "copy k k replace db 3", "swapdb 1 0", "flushall", "xread streams __changes@0__:* 0"]
    {
        answers(&mut client, &[(line, NO_DATABASE)]);
    }
    let session = text(&client.call(&["SESSION", "OPEN"]));
    answers(
        &mut client,
        &[
            (&format!("once {session} 1 0 move k 0"), "-NOPERM"),
            ("xread streams __changes@2__:* $", "*-1"),
            ("client tracking on bcast", "in all databases"),
            ("eval \"redis.call('select', 2) return redis.call('get', 'k')\" 0", "$1 v"),
            ("eval \"redis.call('select', 0)\" 0", "can't access the database"),
            ("acl log 1", "reason $8 database"),
            ("multi", "+OK"),
            ("select 0", "-NOPERM No permissions to access database 0 as user u. "),
            ("exec", "-EXECABORT"),
            ("acl setuser u alldbs", "+OK"),
            ("select 0", "+OK"),
            ("acl setuser u resetdbs", "+OK"),
            ("get k", NO_DATABASE),
        ],
    );
}

#[test]
fn the_error_names_a_data_type_that_does_not_exist() {
    let cluster = Cluster::start(1);
    answers(
        &mut cluster.server(0).client(),
        &[
            (
                "FT.SPELLCHECK index *",
                "-ERR unknown command 'FT.SPELLCHECK': Quorate does not have this command of search;",
            ),
            ("vadd k values 1 1 a", "does not have vector sets"),
            ("ts.add k * 1", "does not have time series"),
            ("cf.add k a", "does not have cuckoo filters"),
            ("cms.query k a", "does not have count-min sketches"),
            ("topk.add k a", "does not have top-k sketches"),
            ("tdigest.add k 1", "does not have t-digest sketches"),
            ("vaddx k", "with args beginning with"),
            ("acl setuser u +ft.spellcheck", "+OK"),
            ("client capa redirect", "+OK"),
        ],
    );
}
