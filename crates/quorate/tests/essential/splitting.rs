//! The split of one group, with real servers and a real proxy. The test takes the steps of the split itself.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use quorate_harness::{
    Client, Machines, Over, Plan, Server, eventually, ok, port_for, succeeds, text, wait_closely,
};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};

use crate::lines::{answers, call, items};

/// With two groups, these keys are in group 1, except for `a`. Its split moves `c` and `g` to group 3.
const COUNTERS: [&str; 4] = ["b", "c", "a", "g"];

/// The most bytes of a value, and so of an argument.
const VALUE_BYTES_MAX: usize = 30 << 20;

fn owner_of(directory: &Path) -> UnixStream {
    wait_closely("the owner's socket", || UnixStream::connect(directory.join("owner.sock")).ok())
}

/// Sends `GROUP SPLIT` to the owner's socket of a server.
fn split_step(mut socket: &UnixStream, words: &[&[u8]]) -> Frame {
    let mut bytes = BytesMut::new();
    encode_command(&mut bytes, &[&[&b"GROUP"[..], b"SPLIT"], words].concat());
    socket.write_all(&bytes.split()).unwrap();
    let (mut decoder, mut piece) = (ReplyDecoder::new(ReplyLimits::default()), [0; 4_096]);
    loop {
        if let Some(reply) = decoder.decode(&mut bytes).unwrap() {
            return reply;
        }
        let count = socket.read(&mut piece).unwrap();
        assert!(count > 0, "the server has closed the connection");
        bytes.extend_from_slice(&piece[..count]);
    }
}

/// Carries the next piece of the parent's log to the child. Returns false if the child has taken over.
fn follow([parent, child]: [&UnixStream; 2], parents_id: &str) -> bool {
    let accepted = |socket, words: &[&[u8]]| {
        wait_closely("a leader", || {
            Some(split_step(socket, words)).filter(|it| !matches!(it, Frame::Error(_)))
        })
    };
    let progress = accepted(child, &[b"FOLLOW", parents_id.as_bytes(), b"0", b""]);
    let Frame::Array(progress) = progress else { return false };
    let number = |frame: &Frame| {
        if let Frame::Integer(number) = frame { number.to_string() } else { panic!("{frame:?}") }
    };
    let piece =
        items(accepted(parent, &[b"LOG", number(&progress[0]).as_bytes(), number(&progress[1]).as_bytes()]));
    let [parents_id, clock, entries] =
        [3, 4, 6].map(|at| piece[at].as_text().cloned().unwrap_or(Bytes::new()));
    let (ahead, last) = entries.split_at(entries.len().saturating_sub(VALUE_BYTES_MAX / 2));
    assert_eq!(split_step(child, &[b"PART", ahead]), ok());
    let reply = split_step(child, &[b"FOLLOW", &parents_id, &clock, last]);
    assert!(!matches!(&reply, Frame::Error(text) if text.starts_with(b"ERR")), "{reply:?}");
    reply != Frame::Null
}

/// Counts in all keys with pipelines and transactions. Each answer must be the next number.
fn count(mut client: Client, rounds: &AtomicU64, is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        let next = rounds.load(Ordering::Relaxed) + 1;
        let (number, in_list) = (format!(":{next} "), format!("*1 :{next} "));
        let increments = COUNTERS.map(|key| format!("incr {key}"));
        let mut lines: Vec<(&str, &str)> =
            increments[..3].iter().map(|line| (&line[..], &number[..])).collect();
        lines.extend([("multi", "+OK"), (&increments[3][..], "+QUEUED"), ("exec", &in_list[..])]);
        answers(&mut client, &lines);
        rounds.store(next, Ordering::Relaxed);
    }
}

/// Starts two groups, and reserves the ports of a third.
fn start_two_groups() -> Machines {
    let mut machines = Machines::plan(1, 3, &[]);
    machines.plans[0].flags = ["--groups", "2"].map(str::to_owned).into();
    machines.groups.pop();
    (1..=2).for_each(|group| machines.start_group(group));
    machines
}

/// Splits group 1, and returns the server of the child. `meanwhile` runs while the child follows.
fn split(machines: &Machines, meanwhile: impl FnOnce()) -> Server {
    let plan = Plan { data: machines.directory.path().join("child"), ..machines.plans[0].clone() };
    machines.groups[0][0].serving_at_newest_level();
    let parent = owner_of(&machines.plans[0].data.join("group-1"));
    let parents_id = text(&items(call(&mut machines.groups[0][0].client(), "group"))[2]);
    let Frame::Integer(attempt) = split_step(&parent, &[b"PREPARE", b"1002"]) else { panic!("no attempt") };
    let (attempt, server) = (attempt.to_string(), start_child(machines, &plan));
    let child = owner_of(&plan.data.join("group-3"));
    meanwhile();
    assert!(follow([&parent, &child], &parents_id));
    answers(&mut server.client(), &[("group", "-LOADING"), ("get c", "-LOADING")]);
    let childs_id = server.info("quorate_cluster");
    let commit: [&[u8]; 4] = [b"COMMIT", attempt.as_bytes(), childs_id.as_bytes(), attempt.as_bytes()];
    wait_closely("the split", || (split_step(&parent, &commit) == ok()).then_some(()));
    wait_closely("the child to take over", || (!follow([&parent, &child], &parents_id)).then_some(()));
    assert_eq!(split_step(&parent, &[b"RELEASE", attempt.as_bytes()]), ok());
    server
}

/// Creates the directory of the child from a backup of group 1, and starts its server. That server prints
/// its `ready` line only when it has taken over.
fn start_child(machines: &Machines, plan: &Plan) -> Server {
    let (backup, data) = (machines.path("backup.snap"), plan.data.to_str().unwrap());
    machines.succeeds(&["backup", "--out", &backup]);
    succeeds(&["restore", "--from", &backup, "--data", data, "--id", "1", "--group", "1", "--groups", "2"]);
    std::fs::rename(plan.data.join("group-1"), plan.data.join("group-3")).unwrap();
    let mut server = plan.spawn_as(plan.command().args(["--group", "3"]));
    server.port += 30;
    server
}

#[test]
fn clients_of_a_proxy_get_no_error_from_a_split() {
    let mut machines = start_two_groups();
    let nodes = port_for(3);
    let proxy = machines.proxy(&["--cluster-listen", &format!("127.0.0.1:{nodes}")]);
    let [mut worker, mut watcher, mut subscriber, mut client] = [(); 4].map(|()| proxy.client());
    worker.send(&["BLPOP", "{c}jobs", "0"]);
    answers(&mut watcher, &[("watch {c}watched", "+OK")]);
    answers(&mut subscriber, &[("subscribe news", "*3")]);
    answers(&mut client, &[("group expect 15", "-ERR GROUP EXPECT is for proxies")]);
    answers(&mut machines.groups[0][0].client(), &[("group split prepare 3", "-ERR syntax")]);

    let (rounds, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let childs_server = std::thread::scope(|scope| {
        let _over = Over(&is_over);
        let counting = scope.spawn(|| count(proxy.client(), &rounds, &is_over));
        let goes_on = || {
            let enough = rounds.load(Ordering::Relaxed) + 3;
            eventually("more writes", || counting.is_finished() || rounds.load(Ordering::Relaxed) >= enough);
        };
        let server = split(&machines, goes_on);
        goes_on();
        server
    });

    answers(&mut client, &[("rpush {c}jobs job", ":1")]);
    assert_eq!(text(&items(worker.receive().unwrap())[1]), "job");
    answers(&mut watcher, &[("multi", "+OK"), ("set {c}watched 1", "+QUEUED"), ("exec", "*-1")]);
    assert_eq!(subscriber.receive(), None);
    answers(
        &mut machines.groups[0][0].client(),
        &[("get c", "-WRONGGROUP the key belongs to group 3"), ("dbsize", ":1")],
    );
    answers(&mut childs_server.client(), &[("group", "*5 :3 :1002"), ("dbsize", ":2")]);
    answers(
        &mut Client::connect(nodes + 10),
        &[("get c", &format!("-MOVED 7365 127.0.0.1:{}", nodes + 30)), ("get a", "$")],
    );
    answers(&mut Client::connect(nodes + 30), &[("dbsize", ":2")]);

    // A new proxy finds the child with the settings of the founding.
    machines.restart(0, 1);
    let (later, total) = (machines.proxy(&[]), rounds.into_inner().to_string());
    answers(&mut later.client(), &[("get c", &format!("${} {total} ", total.len())), ("dbsize", ":4")]);
}

#[test]
fn a_blocking_command_keeps_its_deadline_in_a_split() {
    let machines = start_two_groups();
    let (proxy, mut monitor) = (machines.proxy(&[]), machines.groups[0][0].client());
    answers(&mut monitor, &[("monitor", "+OK")]);
    let mut next_pop =
        || std::iter::from_fn(|| monitor.receive()).map(|it| text(&it)).find(|it| it.contains("BLPOP"));
    let mut worker = proxy.client();
    worker.send(&["BLPOP", "{b}jobs", "600"]);
    assert!(next_pop().unwrap().ends_with(r#""600""#));
    let _child = split(&machines, || {});
    let retry = next_pop().unwrap();
    assert!(retry.contains(r#""{b}jobs" "5"#), "{retry}");
    answers(&mut proxy.client(), &[("rpush {b}jobs job", ":1")]);
    assert_eq!(text(&items(worker.receive().unwrap())[1]), "job");
}

#[test]
fn a_child_follows_an_entry_that_is_larger_than_a_command() {
    let (machines, value) = (start_two_groups(), "v".repeat(VALUE_BYTES_MAX));
    let child =
        split(&machines, || assert_eq!(machines.groups[0][0].client().call(&["SET", "c", &value]), ok()));
    child.serving();
    answers(&mut child.client(), &[("strlen c", &format!(":{VALUE_BYTES_MAX}"))]);
}
