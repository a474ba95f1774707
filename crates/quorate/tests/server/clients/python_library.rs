//! The client library for Python with each major version of redis-py: the rules that all clients share, and
//! servers that break.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use quorate_harness::{Cluster, Process, wait_until};
use rustix::process::Signal;

use crate::clients::redis_clients::cluster_for_applications;
use crate::support::programs::{package, python, run};

pub(super) const VERSIONS: [&str; 3] = ["redis==5.1.0", "redis==7.4.0", "redis==8.2.1"];

fn scripts_in(directory: &str) -> Vec<PathBuf> {
    let files = std::fs::read_dir(package(directory)).unwrap().map(|file| file.unwrap().path());
    let mut scripts: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "txt")).collect();
    assert!(!scripts.is_empty());
    scripts.sort();
    scripts
}

#[test]
fn the_python_package_follows_the_rules() {
    let scripts = [scripts_in("rules"), scripts_in("rules/packages")].concat();
    let out = run(python(&[VERSIONS[0]], "rules.py").args(&scripts));
    assert_eq!(out, format!("{} scripts ok\n", scripts.len()));
}

#[test]
fn faults_stay_hidden_from_python() {
    for version in VERSIONS {
        assert_eq!(run(&mut python(&[version], "faults.py")), "all faults ok\n", "{version}");
    }
}

#[test]
fn wrong_settings_are_named_at_once_in_python() {
    for version in VERSIONS {
        assert_eq!(run(&mut python(&[version], "wrong_settings.py")), "all refused\n", "{version}");
    }
}

#[test]
fn clients_for_python_leave_no_sessions_behind() {
    for version in [VERSIONS[0], VERSIONS[2]] {
        let cluster = Cluster::start(3);
        let out = run(python(&[version], "sessions.py").arg(cluster.addresses()));
        assert_eq!(out, "no sessions left\n", "{version}");
    }
}

/// Most clients of a web shop live for one or two commands. `QUORATE_VISITORS` sets their number.
#[test]
fn a_shop_serves_clients_that_come_and_go_while_servers_hang() {
    let visitors = std::env::var("QUORATE_VISITORS").unwrap_or_else(|_| "600".to_owned());
    let cluster = cluster_for_applications();
    let url = format!("redis://{}", cluster.addresses());
    let mut command = python(&[VERSIONS[1]], "visitors.py");
    let mut shop = Process::spawn_as(command.args([&visitors, &url]).stdout(Stdio::piped()));
    let mut lines = BufReader::new(shop.child.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some("ready"));
    for at in (0..3).cycle() {
        cluster.server(at).signal(Signal::STOP);
        // Longer than the clients wait for a silent server.
        wait_until(Instant::now() + Duration::from_secs(2));
        cluster.server(at).signal(Signal::CONT);
        wait_until(Instant::now() + Duration::from_secs(2));
        if shop.status().is_some() {
            break;
        }
    }
    println!("{}", lines.next().expect("a summary"));
    assert!(shop.child.wait().unwrap().success());
}
