//! Values that `DUMP` returns are restored by the other side: Redis and Quorate.

use quorate_harness::{Client, Redis, Server};
use quorate_resp::Frame;

use crate::commands::differential::Random;

/// Commands that make one value of each type and form.
const VALUES: &[&str] = &[
    "set int 12345",
    "set text {long}",
    "rpush list a 1 -70000 {long}",
    "rpush large {many}",
    "sadd ints 1 2 3 -5 70000 5000000000",
    "sadd set a b {long}",
    "sadd sets {many}",
    "hset hash f 1 g {long}",
    "hset hashes {pairs}",
    "zadd zset 1 a 2.5 b -inf c 1000000 d",
    "zadd zsets {scored}",
    "xadd stream 1-1 f 1 g 2",
    "xadd stream 1-2 f 3 g -9000",
    "xadd stream 5-0 other {long}",
    "xdel stream 1-2",
    "xgroup create stream group 0",
    "xreadgroup group group consumer count 1 streams stream >",
    "xgroup createconsumer stream group idle",
    "pfadd estimate a b c d",
    "geoadd places 13.361389 38.115556 Palermo",
];

/// Questions about a key. Both must give the same answers.
const QUESTIONS: &[&str] = &[
    "type K",
    "get K",
    "lrange K 0 -1",
    "sort_ro K alpha",
    "hget K f",
    "hlen K",
    "hget K f77",
    "zrange K 0 -1 withscores",
    "xrange K - +",
    "xinfo groups K",
    "xpending K group - + 10",
    "pfcount K",
    "pttl K",
];

fn words(line: &str) -> Vec<Vec<u8>> {
    let numbers = |each: fn(usize) -> String| (0..700).map(each).collect::<Vec<_>>().join(" ");
    let line = line
        .replace("{long}", &"x".repeat(300))
        .replace("{many}", &numbers(|number| format!("member{number}")))
        .replace("{pairs}", &numbers(|number| format!("f{number} {number}")))
        .replace("{scored}", &numbers(|number| format!("{}.5 m{number}", number * 7 % 100)));
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Creates one value of each type and form.
#[track_caller]
pub(crate) fn write_values(client: &mut Client) {
    for value in VALUES {
        assert!(!matches!(client.call(&words(value)), Frame::Error(_)), "{value}");
    }
}

/// Copies all keys from one side to the other, and compares them.
fn copy(from: &mut Client, to: &mut Client) {
    let Frame::Array(keys) = from.call(&["KEYS", "*"]) else { panic!("no keys") };
    assert!(keys.len() >= 14);
    for key in keys.iter().filter_map(Frame::as_text) {
        let payload = from.call(&[b"dump".to_vec(), key.to_vec()]);
        let payload = payload.as_text().expect("a payload").to_vec();
        let ttl = b"100000".to_vec();
        let restore = [b"restore".to_vec(), key.to_vec(), ttl, payload];
        assert_eq!(to.call(&restore), Frame::Simple("OK".into()), "{}", key.escape_ascii());
        assert!(matches!(to.call(&restore), Frame::Error(error) if error.starts_with(b"BUSYKEY")));
        from.call(&["pexpire", std::str::from_utf8(key).unwrap(), "100000"]);
        assert_equal(key, from, to);
    }
}

/// Asks both about a key.
pub(crate) fn assert_equal(key: &[u8], one: &mut Client, other: &mut Client) {
    for question in QUESTIONS {
        let question: Vec<Vec<u8>> = question
            .split(' ')
            .map(|word| if word == "K" { key.to_vec() } else { word.as_bytes().to_vec() })
            .collect();
        let [one, other] = [&mut *one, &mut *other].map(|client| client.call(&question));
        let are_close = match (&one, &other) {
            (Frame::Integer(one), Frame::Integer(other)) => (one - other).abs() < 5_000,
            (Frame::Array(one), Frame::Array(other)) if question[0] == b"xpending" => {
                one.len() == other.len()
            }
            _ => one == other,
        };
        assert!(are_close, "{}: {one:?}, {other:?}", question.join(&b' ').escape_ascii());
    }
}

#[test]
fn redis_and_quorate_restore_each_others_dumps() {
    let quorate = Server::alone(&[]);
    let redis = Redis::start();
    let (mut ours, mut theirs) = (Client::connect(quorate.port), redis.client());
    write_values(&mut theirs);
    copy(&mut theirs, &mut ours);
    theirs.call(&["FLUSHALL"]);
    copy(&mut ours, &mut theirs);
}

/// No payload can stop a server.
#[test]
fn damaged_payloads_are_refused() {
    let quorate = Server::alone(&[]);
    let mut client = Client::connect(quorate.port);
    let mut random = Random(1);
    for kind in 0..30u8 {
        for _ in 0..20 {
            let mut payload = vec![kind];
            payload.extend((0..random.below(90)).map(|_| random.below(256) as u8));
            // A checksum of 0 is not checked.
            payload.extend_from_slice(&[9, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
            let answer = client.call(&[&b"restore"[..], b"k", b"0", &payload, b"replace"]);
            assert!(matches!(answer, Frame::Error(_) | Frame::Simple(_)), "{answer:?}");
        }
    }
    assert_eq!(client.call(&["PING"]), Frame::Simple("PONG".into()));
}
