//! A server that loads a large data directory: clients can connect, see the progress, and get no answers
//! about data.

use std::time::Instant;

use quorate_harness::{Client, Plan, Server, assert_says, bulk, eventually, succeeds, text};
use quorate_resp::Frame;
use rustix::process::Signal;
use tempfile::TempDir;

/// Keys, and bytes of each value. Reading them takes a while.
const KEYS: usize = 1_700;
const VALUE_BYTES: usize = 60_000;

/// The data directory of a stopped server with a snapshot of a hundred megabytes.
fn large_directory(directory: &TempDir) -> Plan {
    let plan = Plan::alone(directory.path());
    let server = plan.start_serving();
    server.client().set_in_pipelines(50, (0..KEYS).map(|number| (format!("k{number}"), value(number))));
    succeeds(&["snapshot", "--servers", &plan.address()]);
    assert_eq!(server.stop().code(), Some(0));
    plan
}

fn value(number: usize) -> String {
    format!("{number:-<8}{}", "-".repeat(VALUE_BYTES - 8))
}

/// The replies to many commands that are sent at once. The first and the last reply show whether the server
/// was loading all the while.
fn ask_all(client: &mut Client, new_key: &str) -> (bool, Vec<Frame>) {
    let commands: [&[&str]; 12] = [
        &["INFO", "persistence"],
        &["GET", "k1"],
        &["SET", new_key, "x"],
        &["DBSIZE"],
        &["SESSION", "OPEN"],
        &["BGSAVE"],
        &["LASTSAVE"],
        &["PING"],
        &["ROLE"],
        &["CLIENT", "ID"],
        &["HELLO", "2"],
        &["INFO"],
    ];
    for command in commands {
        client.send(command);
    }
    let replies: Vec<Frame> = commands.iter().map(|_| client.receive().expect("a reply")).collect();
    let is_loading = |reply: &Frame| text(reply).contains("\r\nloading:1\r\n");
    (is_loading(&replies[0]) && is_loading(&replies[11]), replies)
}

fn percent(frame: &Frame) -> u64 {
    let text = text(frame);
    let percent = text
        .strip_prefix("LOADING this server reads its data directory, ")
        .and_then(|rest| rest.strip_suffix(" %; not executed"));
    percent.unwrap_or_else(|| panic!("{text}")).parse().unwrap()
}

#[test]
fn clients_see_the_progress_of_loading() {
    let directory = TempDir::new().unwrap();
    let plan = large_directory(&directory);
    let begun = Instant::now();
    let mut server = plan.spawn();
    let mut client = server.listening();
    let (mut last, mut rounds) = (0, 0);
    let mut refused_keys = Vec::new();
    loop {
        let new_key = format!("new{rounds}");
        let (is_loading, replies) = ask_all(&mut client, &new_key);
        if matches!(&replies[2], Frame::Error(_)) {
            refused_keys.push(new_key);
        }
        if !is_loading {
            break;
        }
        rounds += 1;
        for refused in &replies[1..7] {
            assert!((last..=100).contains(&percent(refused)), "{refused:?} after {last} %");
            last = percent(refused);
        }
        assert_eq!(replies[7], Frame::simple("PONG"));
        assert!(format!("{:?}", replies[8]).contains("slave"), "{:?}", replies[8]);
        assert!(matches!(replies[9], Frame::Integer(_)), "{:?}", replies[9]);
        let info = text(&replies[11]);
        assert_says(
            &info,
            &["loading_start_time:", "loading_total_bytes:", "loading_loaded_perc:", "loading_eta_seconds:"],
        );
        assert!(info.contains("quorate_standing:loading\r\n"), "{info}");
    }
    println!("{rounds} rounds of questions, up to {last} %, in {:?}", begun.elapsed());
    assert!(rounds > 0, "nothing was seen of loading");
    server.ready(plan.id);
    // The connection that was opened during the loading continues to work.
    eventually("service", || matches!(client.call(&["DBSIZE"]), Frame::Integer(_)));
    for key in &refused_keys {
        assert_eq!(client.call(&["EXISTS", key]), Frame::Integer(0), "{key} was refused, and is there");
    }
    let executed = rounds + 1 - refused_keys.len();
    assert_eq!(client.call(&["DBSIZE"]), Frame::Integer((KEYS + executed) as i64));
    assert!(client.call(&["GET", "k1"]) == bulk(&value(1)));
    assert_eq!(client.info("loading"), "0");
}

#[test]
fn a_server_stopped_while_loading_stops_at_once_and_loses_nothing() {
    let directory = TempDir::new().unwrap();
    let plan = large_directory(&directory);
    let mut stopped_early = 0;
    for _ in 0..3 {
        let server = plan.spawn();
        let mut client = server.listening();
        let is_loading = client.info("loading") == "1";
        server.signal(Signal::TERM);
        let (status, log) = server.ended();
        assert_eq!(status, Some(0), "{log}");
        stopped_early += usize::from(is_loading && log.contains("while loading the data folder"));
    }
    assert!(stopped_early > 0, "no start was stopped in its middle");
    let server = plan.start_serving();
    let mut client = server.client();
    assert_eq!(client.call(&["DBSIZE"]), Frame::Integer(KEYS as i64));
    assert!(client.call(&["GET", "k7"]) == bulk(&value(7)));
}

/// Other threads have loaded the keys. If the main thread could not reuse what it frees of their memory, the
/// data would need up to twice as much after a start.
#[test]
fn changes_after_a_start_reuse_the_memory_of_loaded_keys() {
    const KEYS: usize = 400_000;
    let (_directory, plan) = Plan::temporary();
    let append = |server: &Server, step: usize, text: &str| {
        let script =
            "for key = ARGV[1], ARGV[1] + 19999, ARGV[2] do redis.call('append', key, ARGV[3]) end return 1";
        let mut client = server.client();
        for first in (0..KEYS).step_by(20_000) {
            let words = ["EVAL", script, "0", &first.to_string(), &step.to_string(), text];
            assert_eq!(client.call(&words), Frame::Integer(1));
        }
    };
    let server = plan.start_serving();
    append(&server, 1, &"v".repeat(150));
    succeeds(&["snapshot", "--servers", &plan.address()]);
    server.kill();
    let server = plan.start_serving();
    let number = |field| server.number(field);
    let before = number("used_memory_rss");
    append(&server, 5, "v");
    let (after, data) = (number("used_memory_rss"), number("used_memory"));
    assert!(after < before + data / 4, "from {before} to {after} bytes, for data of {data}");
}
