//! Frameworks with a sharded cluster.

use std::process::Command;

use quorate_harness::Machines;

use super::{
    NODE_SCRIPTS, NODE_STREAMS, PYTHON_APPLICATIONS, PYTHON_SCRIPTS, PYTHON_STREAMS, php_queues, sidekiq,
};
use crate::sharding::cluster_ports::{lone_proxy, one_group, with_proxies};
use crate::support::programs::{IOREDIS, NODE_REDIS, node, python, run, run_application};

/// Runs a program without any `{tag}` while a server of each group dies. It uses database 5 in place of 0.
#[track_caller]
fn run_unchanged(program: Command) {
    run_in("5", &[], program);
}

#[track_caller]
fn run_in(database: &str, flags: &[&str], mut program: Command) {
    let mut machines = Machines::start(3, 2, flags);
    let proxy = machines.proxy(&[]);
    run_application(program.env("FIRST_DATABASE", database).arg(proxy.port.to_string()), || {
        (1..=2).for_each(|group| machines.restart(0, group));
    });
}

#[test]
fn django_and_flask_run_in_whole_databases() {
    run_unchanged(python(&PYTHON_APPLICATIONS, "applications.py"));
}

#[test]
fn celery_dramatiq_and_locks_run_in_whole_databases() {
    run_unchanged(python(&PYTHON_SCRIPTS, "scripted.py"));
}

#[test]
fn celery_and_sidekiq_run_in_a_whole_database_0() {
    for program in [python(&PYTHON_SCRIPTS, "scripted.py"), sidekiq()] {
        run_in("0", &["--whole-database-0"], program);
    }
}

#[test]
fn rq_runs_in_a_whole_database() {
    run_unchanged(python(&PYTHON_STREAMS, "streamed.py"));
}

#[test]
fn bull_and_redlock_run_in_a_whole_database() {
    run_unchanged(node(&NODE_SCRIPTS, "scripted.cjs"));
}

#[test]
fn bullmq_runs_in_a_whole_database() {
    run_unchanged(node(&NODE_STREAMS, "streamed.cjs"));
}

#[test]
fn laravel_and_symfony_run_in_a_whole_database() {
    run_unchanged(php_queues());
}

#[test]
fn sidekiq_runs_in_a_whole_database() {
    run_unchanged(sidekiq());
}

#[test]
fn django_gets_and_deletes_many_keys_in_database_0() {
    let machines = Machines::start(1, 3, &[]);
    let proxy = machines.proxy(&["--parallel-groups"]);
    let mut django = python(&PYTHON_APPLICATIONS, "django_many.py");
    assert_eq!(run(django.arg(proxy.port.to_string())), "django ok\n");
}

#[test]
fn socket_io_finds_its_servers_and_their_sockets() {
    let packages =
        ["socket.io@4.8.4", "socket.io-client@4.8.4", "@socket.io/redis-adapter@8.3.0", IOREDIS, NODE_REDIS];
    let (_cluster, servers) = one_group();
    let (machines, _proxies, nodes) = with_proxies(2);
    let beside = [lone_proxy(&machines), lone_proxy(&machines)];
    let ports = [servers.all(), nodes.masters, vec![beside[0].1, beside[1].1]].concat();
    let mut program = node(&packages, "socket_io_cluster.cjs");
    assert_eq!(run(program.args(ports.iter().map(u16::to_string))), "socket.io ok\n");
}
