//! `quorate top`. `scripts/neighbours causes` has the heavy loads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use quorate_harness::{
    Client, Cluster, Plan, Preload, assert_says, eventually, pause, succeeds, text, wait_for,
};
use quorate_resp::Frame;
use serde_json::Value;

/// A client that repeats one command.
pub(crate) struct Repeater {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Repeater {
    pub(crate) fn start(mut client: Client, first: &[&str], command: &[&str]) -> Self {
        client.call_all(first);
        let command = Vec::from_iter(command.iter().map(|word| (*word).to_owned()));
        let is_over = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&is_over);
        let thread = thread::spawn(move || {
            while !ends.load(Ordering::Relaxed) {
                client.call(&command);
                pause();
            }
        });
        Self { is_over, thread }
    }

    pub(crate) fn stop(self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
    }
}

#[test]
fn top_names_a_slow_script_at_another_server_and_hides_keys_from_strangers() {
    let cluster = Cluster::start(3);
    cluster.server(0).serving_at_newest_level();
    let mut viewer = cluster.server(0).client();
    viewer.call_all(&[
        "ACL SETUSER batch on >secret ~* +@all",
        "ACL SETUSER viewer on >secret ~public* +get +latency|top +servers",
    ]);
    let script = "for i = 1, 200000 do end return redis.call('incr', KEYS[1])";
    let sha = text(&viewer.call(&["SCRIPT", "LOAD", script]));
    let login = ["AUTH batch secret", "SELECT 3", "CLIENT SETNAME nightly"];
    let busy = Repeater::start(cluster.server(1).client(), &login, &["EVAL", script, "1", "private\x1b[2J"]);
    let quiet = Repeater::start(cluster.server(2).client(), &[], &["GET", "public"]);

    let address = cluster.server(0).address();
    let cause = format!("A slow script: {sha} in database 3");
    let screen =
        wait_for(&cause, || Some(succeeds(&["top", "--servers", &address])).filter(|it| it.contains(&cause)));
    assert_says(&screen, &[" batch\n", " nightly\n", " eval\n", "private\\u{1b}[2J"]);
    eventually("all servers", || {
        let top: Value = serde_json::from_str(&succeeds(&["top", "--json", "--servers", &address])).unwrap();
        top["servers"].as_array().unwrap().len() == 3 && top["users"][0]["name"] == "batch"
    });

    viewer.call_all(&["AUTH viewer secret"]);
    eventually("both keys", || {
        let seen = text(&viewer.call(&["LATENCY", "TOP"])) + &text(&viewer.call(&["SERVERS"]));
        assert!(!seen.contains("private") && !seen.contains("\"key\""), "{seen}");
        seen.contains("(hidden)") && seen.contains("\"public\"")
    });
    busy.stop();
    quiet.stop();
}

#[test]
fn top_names_a_slow_disk_needs_preloading() {
    let (directory, plan) = Plan::temporary();
    let slow = directory.path().join("slow");
    let server = plan.start_with(Preload::SlowDisk(&slow));
    server.serving();
    std::fs::write(&slow, "").unwrap();
    let writer = Repeater::start(server.client(), &[], &["SET", "k", "v"]);
    eventually("the cause", || {
        succeeds(&["top", "--servers", &server.address()]).starts_with("A slow disk: ")
    });
    writer.stop();
}

#[test]
fn only_the_first_question_for_the_group_can_name_a_client() {
    let cluster = Cluster::start(1);
    cluster.server(0).serving_at_newest_level();
    let mut proxy = cluster.server(0).client();
    proxy.is_refused(&["GROUP", "FOR", "a b"], "ERR syntax");
    assert!(matches!(proxy.call(&["GROUP", "FOR", "192.0.2.7:5"]), Frame::Array(_)));
    proxy.is_refused(&["GROUP", "FOR", "192.0.2.8:5"], "ERR syntax");
    assert_says(&text(&proxy.call(&["CLIENT", "INFO"])), &[" addr=127.0.0.1:", " forwarded-for=192.0.2.7:5"]);
}
