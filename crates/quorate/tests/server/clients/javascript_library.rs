//! The client library for JavaScript with the oldest and the newest version of ioredis that it admits.

use std::process::Command;

use quorate_harness::{Cluster, eventually, ok};
use quorate_resp::Frame;
use rustix::process::Signal;

use crate::clients::redis_clients::run_while_all_servers_die;
use crate::security::client_tls::Certificates;
use crate::support::programs::{node_with_library, package, run, run_application, script};

const OLDEST: &str = "ioredis@5.4.0";
pub(super) const NEWEST: &str = "ioredis@6.2.0";
const TYPES: [&str; 2] = ["typescript@5.9.3", "@types/node@20.19.43"];

/// Runs a script that gets our client library as the first argument.
pub(super) fn node(ioredis: &str, name: &str) -> Command {
    node_with_library(&[&[ioredis][..], &TYPES].concat(), name)
}

#[test]
fn the_relay_follows_the_rules() {
    let out =
        run(Command::new("node").arg(script("rules.cjs")).args([package("javascript"), package("rules")]));
    assert_eq!(out, "all rules ok\n");
}

#[test]
fn no_write_is_lost_or_doubled_with_the_oldest_ioredis() {
    assert_eq!(run(&mut node(OLDEST, "faults.cjs")), "all faults ok\n");
}

#[test]
fn no_write_is_lost_or_doubled_with_the_newest_ioredis() {
    assert_eq!(run(&mut node(NEWEST, "faults.cjs")), "all faults ok\n");
}

#[test]
fn wrong_settings_are_named_at_once_in_javascript() {
    for ioredis in [OLDEST, NEWEST] {
        assert_eq!(run(&mut node(ioredis, "wrong_settings.cjs")), "all refused\n");
    }
}

#[test]
fn clients_for_javascript_leave_no_sessions_behind() {
    for ioredis in [OLDEST, NEWEST] {
        let cluster = Cluster::start(3);
        let out = run(node(ioredis, "sessions.cjs").arg(cluster.addresses()));
        assert_eq!(out, "no sessions left\n", "{ioredis}");
    }
}

#[test]
fn programs_in_typescript_compile() {
    for ioredis in [OLDEST, NEWEST] {
        assert_eq!(run(&mut node(ioredis, "types.cjs")), "all types ok\n");
    }
}

#[test]
fn the_oldest_ioredis_runs_every_write_once() {
    run_while_all_servers_die(node(OLDEST, "exactly_once.cjs").arg("1000"));
}

#[test]
fn workers_leave_servers_that_hang() {
    let certificates = Certificates::create();
    let cluster = Cluster::start_with(3, &["--cluster-key", &certificates.path("cluster.key")]);
    let user = ["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all"];
    assert_eq!(cluster.server(0).client().call(&user), ok());
    let mut program = node(NEWEST, "hanging.cjs");
    run_application(program.args([cluster.addresses(), certificates.path("ca.crt")]), || {
        for server in 0..3 {
            cluster.server(server).signal(Signal::STOP);
            let mut client = cluster.server(cluster.other(server)).client();
            let mut done = || {
                let Frame::Integer(count) = client.call(&["LLEN", "done"]) else { panic!("no list") };
                count
            };
            let before = done();
            eventually("jobs that are done meanwhile", || done() > before + 100);
            cluster.server(server).signal(Signal::CONT);
        }
        assert_eq!(cluster.server(0).client().call(&["SET", "stop", "1"]), ok());
    });
}

#[test]
fn the_package_contains_what_it_needs() {
    let out =
        run(Command::new("npm").args(["pack", "--dry-run", "--json"]).current_dir(package("javascript")));
    for name in ["LICENSE", "README.md", "index.d.ts", "index.js", "relay.js"] {
        assert!(out.contains(&format!("\"path\": \"{name}\"")), "{name} is missing: {out}");
    }
    let licenses = ["javascript/LICENSE", "../LICENSE"].map(|path| std::fs::read(package(path)).unwrap());
    assert_eq!(licenses[0], licenses[1]);
}
