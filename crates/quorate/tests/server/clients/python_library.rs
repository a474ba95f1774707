//! The client library for Python with each major version of redis-py: the rules that all clients share, and
//! servers that break.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_harness::Cluster;
use rustix::process::Signal;

use crate::clients::proxy::wait_until;
use crate::clients::redis_clients::{
    PYTHON_SCRIPTS, PYTHON_STREAMS, cluster_for_applications, package, python_packages, python_with, run,
    run_while_all_servers_die, script,
};

const VERSIONS: [&str; 3] = ["redis==5.1.0", "redis==7.4.0", "redis==8.2.1"];

fn scripts_in(folder: &str) -> Vec<PathBuf> {
    let files = std::fs::read_dir(package(folder)).unwrap().map(|file| file.unwrap().path());
    let mut scripts: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "txt")).collect();
    assert!(!scripts.is_empty());
    scripts.sort();
    scripts
}

fn python(version: &str) -> Command {
    python_with(python_packages(version, &[version]))
}

#[test]
fn the_python_package_follows_the_rules() {
    let scripts = [scripts_in("rules"), scripts_in("rules/packages")].concat();
    let out = run(python(VERSIONS[0]).arg(script("rules.py")).args(&scripts));
    assert_eq!(out, format!("{} scripts ok\n", scripts.len()));
}

#[test]
fn faults_stay_hidden_from_python() {
    for version in VERSIONS {
        assert_eq!(run(python(version).arg(script("faults.py"))), "all faults ok\n", "{version}");
    }
}

#[test]
fn wrong_settings_are_named_at_once_in_python() {
    for version in VERSIONS {
        assert_eq!(run(python(version).arg(script("wrong_settings.py"))), "all refused\n", "{version}");
    }
}

#[test]
fn clients_for_python_leave_no_sessions_behind() {
    for version in [VERSIONS[0], VERSIONS[2]] {
        let cluster = Cluster::start(3);
        let out = run(python(version).arg(script("sessions.py")).arg(cluster.addresses()));
        assert_eq!(out, "no sessions left\n", "{version}");
    }
}

/// Most clients of a web shop live for one or two commands. `QUORATE_VISITORS` sets their number.
#[test]
fn a_shop_serves_clients_that_come_and_go_while_servers_hang() {
    let visitors = std::env::var("QUORATE_VISITORS").unwrap_or_else(|_| "600".to_owned());
    let cluster = cluster_for_applications();
    let url = format!("redis://{}", cluster.addresses());
    let mut command = python(VERSIONS[1]);
    let mut shop =
        command.arg(script("visitors.py")).args([&visitors, &url]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(shop.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some("ready"));
    for at in (0..3).cycle() {
        cluster.server(at).signal(Signal::STOP);
        // Longer than the clients wait for a silent server.
        wait_until(Instant::now() + Duration::from_secs(2));
        cluster.server(at).signal(Signal::CONT);
        wait_until(Instant::now() + Duration::from_secs(2));
        if shop.try_wait().unwrap().is_some() {
            break;
        }
    }
    println!("{}", lines.next().expect("a summary"));
    assert!(shop.wait().unwrap().success());
}

#[test]
fn frameworks_get_the_connections_of_the_python_package() {
    let packages = python_packages("python-scripts", &PYTHON_SCRIPTS);
    run_while_all_servers_die(python_with(packages).arg(script("frameworks.py")));
}

/// 1,500 jobs while all servers die, and two while their workers are killed.
#[test]
fn celery_runs_each_job_as_its_settings_promise() {
    let packages = python_packages("python-scripts", &PYTHON_SCRIPTS);
    run_while_all_servers_die(python_with(packages).arg(script("celery_jobs.py")));
}

#[test]
fn celery_takes_over_the_jobs_of_its_transport_for_redis_and_gets_results_at_once() {
    let cluster = Cluster::start(3);
    let packages = python_packages("python-scripts", &PYTHON_SCRIPTS);
    let out = run(python_with(packages).arg(script("celery_arrives.py")).arg(cluster.addresses()));
    assert_eq!(out, "all applications ok\n");
}

/// RQ rebuilds the connection from the options of the pool, in processes of its own.
#[test]
fn the_workers_and_schedulers_of_rq_use_the_python_package() {
    let cluster = Cluster::start(3);
    let packages = python_packages("python-streams", &PYTHON_STREAMS);
    let out = run(python_with(packages).arg(script("workers.py")).arg(cluster.addresses()));
    assert_eq!(out, "all jobs ok\n");
}
