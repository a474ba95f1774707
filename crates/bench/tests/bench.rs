//! Runs `quorate-bench` against servers that behave in a known way.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_harness::{Process, free_port, wait_for};
use quorate_resp::{CommandDecoder, CommandLimits, Encoder, Incoming, Protocol};
use rustix::process::Signal;
use serde_json::Value;

type Keys = Arc<Mutex<BTreeMap<Bytes, Vec<u8>>>>;

/// How the mock server treats a command.
enum Act {
    Answer,
    Say(&'static str),
    Close,
    /// Answers after this time.
    Late(Duration),
}

/// Starts a small Redis on a free port; `act` gets the number of each command. It lives as long as the test.
fn server(act: impl Fn(u64) -> Act + Send + Sync + 'static) -> (String, Keys) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (act, count, keys) = (Arc::new(act), Arc::new(AtomicU64::new(0)), Keys::default());
    let all = Arc::clone(&keys);
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let (act, count, keys) = (Arc::clone(&act), Arc::clone(&count), Arc::clone(&all));
            std::thread::spawn(move || serve(stream, &*act, &count, &keys));
        }
    });
    (address, keys)
}

fn serve(mut stream: TcpStream, act: &dyn Fn(u64) -> Act, count: &AtomicU64, keys: &Keys) {
    stream.set_nodelay(true).unwrap();
    let mut decoder = CommandDecoder::new(CommandLimits::default());
    let (mut input, mut scratch) = (BytesMut::new(), [0; 4096]);
    while let Ok(read @ 1..) = stream.read(&mut scratch) {
        input.extend_from_slice(&scratch[..read]);
        while let Some(Incoming::Command(command)) = decoder.decode(&mut input).unwrap() {
            let mut out = BytesMut::new();
            let mut reply = Encoder::new(&mut out, Protocol::Resp2);
            match command.arguments() {
                [name] if name == "INFO" => reply.bulk(b"redis_version:1.2.3\r\n"),
                [_] => return,
                arguments => match act(count.fetch_add(1, Ordering::Relaxed)) {
                    Act::Answer => answer(arguments, keys, &mut reply),
                    Act::Say(text) => out.extend_from_slice(text.as_bytes()),
                    Act::Close => return,
                    Act::Late(wait) => {
                        // The client sends nothing while it waits.
                        stream.set_read_timeout(Some(wait)).unwrap();
                        let begun = Instant::now();
                        while begun.elapsed() < wait {
                            if matches!(stream.read(&mut scratch), Ok(0)) {
                                return;
                            }
                        }
                        stream.set_read_timeout(None).unwrap();
                        answer(arguments, keys, &mut reply);
                    }
                },
            }
            if stream.write_all(&out).is_err() {
                return;
            }
        }
    }
}

fn answer(arguments: &[Bytes], keys: &Keys, reply: &mut Encoder<'_>) {
    let mut keys = keys.lock().unwrap();
    match arguments {
        [name, key] if name == "GET" => match keys.get(key) {
            Some(value) => reply.bulk(value),
            None => reply.null(),
        },
        [name, key, value] if name == "SET" => {
            keys.insert(key.clone(), value.to_vec());
            reply.simple("OK");
        }
        [name, key, value] if name == "APPEND" => {
            let old = keys.entry(key.clone()).or_default();
            old.extend_from_slice(value);
            reply.integer(old.len() as i64);
        }
        _ => reply.error("ERR unknown command"),
    }
}

fn run(servers: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-bench"));
    command.args(["--servers", servers, "--warm-up", "0s"]).args(arguments).output().unwrap()
}

/// Exit status and results.
fn measure(servers: &str, arguments: &[&str]) -> (i32, Value) {
    let output = run(servers, &[arguments, &["--json", "-"]].concat());
    let results = serde_json::from_slice(&output.stdout);
    let results = results.unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
    (output.status.code().unwrap(), results)
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("not a number: {value}"))
}

#[test]
fn all_workloads_are_measured_and_reported() {
    let (server, keys) = server(|_| Act::Answer);
    let directory = tempfile::tempdir().unwrap();
    let [json, html] =
        ["a.json", "a.html"].map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    let workloads = ["fill", "get", "set=1,get=3", "append"];
    let options = ["-n", "2000", "--keys", "200", "-c", "8", "-P", "4", "--json", &json, "--html", &html];
    let output = run(&server, &[&workloads[..], &options].concat());
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && text.starts_with("Redis 1.2.3 at 127.0.0.1:"), "{text}");
    let results: Value = serde_json::from_str(&std::fs::read_to_string(json).unwrap()).unwrap();
    for (run, workload) in results["runs"].as_array().unwrap().iter().zip(workloads) {
        let expected = if workload == "fill" { 200 } else { 2_000 };
        assert_eq!((run["workload"].as_str(), run["requests"].as_u64()), (Some(workload), Some(expected)));
        assert_eq!((run["errors"].as_u64(), run["not_found"].as_u64()), (Some(0), Some(0)), "{run}");
        let sum = |items: &mut dyn Iterator<Item = &Value>| {
            items.map(|item| number(&item["requests"])).sum::<f64>()
        };
        assert_eq!(sum(&mut run["commands"].as_object().unwrap().values()) as u64, expected);
        assert_eq!(sum(&mut run["intervals"].as_array().unwrap().iter()) as u64, expected);
        assert!(
            ["p50", "p90", "p99", "p99_9", "max"].map(|name| number(&run["latency_ms"][name])).is_sorted()
        );
    }
    let page = std::fs::read_to_string(html).unwrap();
    assert!(page.contains("<title>Redis 1.2.3: fill, get, set=1,get=3, append, 20"), "{page}");
    assert_eq!(page.matches("<svg").count(), 3 * workloads.len());
    for forbidden in ["https:", "<script", "<link", "src=", "url(", "@import", "NaN", "inf"] {
        assert!(!page.contains(forbidden), "{forbidden}");
    }
    let keys = keys.lock().unwrap();
    assert_eq!((keys.len(), keys[&b"bench:0000000000"[..]].len() % 100), (200, 0));
}

#[test]
fn an_open_loop_counts_from_when_a_request_was_due() {
    let (server, _) =
        server(|number| if number == 0 { Act::Late(Duration::from_millis(300)) } else { Act::Answer });
    let (status, results) = measure(&server, &["set", "-n", "200", "-c", "1", "--rate", "1000"]);
    let run = &results["runs"][0];
    assert_eq!((status, run["requests"].as_u64()), (0, Some(200)));
    // One was due each millisecond, and none was answered in the first 300.
    assert!(
        number(&run["latency_ms"]["p50"]) >= 199.0 && number(&run["latency_ms"]["max"]) >= 299.0,
        "{run}"
    );
    assert!(number(&run["longest_pause_ms"]) >= 299.0, "{run}");
}

#[test]
fn requests_that_were_due_and_never_sent_are_errors() {
    let (server, _) =
        server(|number| if number < 5 { Act::Answer } else { Act::Late(Duration::from_secs(3_600)) });
    let options = ["--duration", "200ms", "-c", "1", "--rate", "100", "--timeout", "1s"];
    let (status, results) = measure(&server, &[&["set"], &options[..]].concat());
    let run = &results["runs"][0];
    assert_eq!((status, number(&run["requests"]) + number(&run["errors"])), (0, 20.0), "{run}");
    let classes = run["error_classes"].as_object().unwrap();
    assert_eq!(classes.keys().collect::<Vec<_>>(), ["TIMEOUT", "UNSENT"]);
}

#[test]
fn errors_are_counted_by_class_and_a_run_without_answers_fails() {
    let (server, _) = server(|number| match number % 2 {
        0 => Act::Say("-TRYAGAIN no leader\r\n"),
        _ => Act::Say("-OOM disk full\r\n"),
    });
    let (status, results) = measure(&server, &["set", "-n", "100", "-c", "2"]);
    assert_eq!(status, 1);
    let oom = serde_json::json!({ "count": 50, "example": "OOM disk full" });
    assert_eq!(results["runs"][0]["error_classes"]["OOM"], oom);
}

#[test]
fn a_lost_connection_continues_at_the_next_server() {
    let (closing, _) = server(|_| Act::Close);
    let (working, keys) = server(|_| Act::Answer);
    let (status, results) = measure(&format!("{closing},{working}"), &["set", "-n", "1000", "-c", "2"]);
    let run = &results["runs"][0];
    assert_eq!((status, number(&run["requests"]) + number(&run["errors"])), (0, 1_000.0), "{run}");
    assert!(run["error_classes"]["CONNECTION"]["count"].as_u64() >= Some(1), "{run}");
    assert!(!keys.lock().unwrap().is_empty());
}

#[test]
fn a_server_that_is_not_there_or_speaks_another_protocol_is_reported() {
    let (http, _) = server(|_| Act::Say("HTTP/1.1 400 Bad Request\r\n\r\n"));
    let (status, results) = measure(&http, &["get", "-n", "3", "-c", "1"]);
    assert_eq!((status, results["runs"][0]["error_classes"]["PROTOCOL"]["count"].as_u64()), (1, Some(3)));
    let free = format!("127.0.0.1:{}", free_port());
    let output = run(&free, &["set"]);
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && text.contains(&free), "{text}");
}

#[test]
fn an_interrupt_ends_the_run_and_shows_the_results() {
    let (server, keys) = server(|_| Act::Answer);
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-bench"));
    command.args(["set", "get", "--servers", &server, "--duration", "1h", "--warm-up", "0s", "--json", "-"]);
    let mut bench = Process::spawn(&mut command);
    wait_for("the first write", || {
        assert!(bench.status().is_none(), "{}", bench.log());
        (!keys.lock().unwrap().is_empty()).then_some(())
    });
    bench.signal(Signal::INT);
    let results: Value = serde_json::from_reader(bench.child.stdout.take().unwrap()).unwrap();
    assert_eq!((bench.ended().0, results["runs"].as_array().unwrap().len()), (Some(0), 1));
}

/// Fields and options that are missing in the documentation.
#[test]
fn the_documentation_describes_every_option_and_every_field() {
    fn names(value: &Value, into: &mut Vec<String>) {
        if let Value::Object(fields) = value {
            for (name, value) in fields {
                into.push(name.clone());
                names(value, into);
            }
        } else if let Value::Array(items) = value {
            items.iter().for_each(|item| names(item, into));
        }
    }
    let documentation =
        concat!(include_str!("../../../docs/guides/bench.md"), include_str!("../src/report.rs"));
    let (server, _) = server(|_| Act::Answer);
    let (_, results) = measure(&server, &["set=1,get=1", "-n", "100"]);
    let mut all = Vec::new();
    names(&results, &mut all);
    let help = String::from_utf8(run(&server, &["--help"]).stdout).unwrap();
    all.extend(help.split_whitespace().filter(|word| word.starts_with("--")).map(str::to_owned));
    assert!(all.len() > 50, "{all:?}");
    all.retain(|name| !documentation.contains(&format!("`{name}")));
    assert_eq!(all, ["--help", "--version"]);
}
