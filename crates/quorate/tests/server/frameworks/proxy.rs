//! Frameworks behind `quorate proxy`.

use std::process::Command;

use quorate_harness::Server;

use super::{
    NODE_SCRIPTS, NODE_STREAMS, PYTHON_APPLICATIONS, PYTHON_SCRIPTS, PYTHON_STREAMS, php_queues, sidekiq,
};
use crate::clients::redis_clients::cluster_for_applications;
use crate::support::programs::{node, python, run_application};

/// Runs a program that knows nothing of the proxy, while all servers die one after the other.
#[track_caller]
fn run_unchanged(mut program: Command) {
    let mut cluster = cluster_for_applications();
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    run_application(program.arg(proxy.port.to_string()), || {
        // The proxy refuses a command if two of its servers crash within a second. The proxy begins with the
        // first server, but can change to any other server during an election. So only one server dies before
        // the first server: the leader, if the first server does not lead.
        for server in [cluster.leader().max(1), 0] {
            cluster.kill_and_restart(server);
        }
    });
}

#[test]
fn django_and_flask_run_unchanged() {
    run_unchanged(python(&PYTHON_APPLICATIONS, "applications.py"));
}

#[test]
fn celery_dramatiq_and_locks_run_unchanged() {
    run_unchanged(python(&PYTHON_SCRIPTS, "scripted.py"));
}

#[test]
fn bull_and_redlock_run_unchanged() {
    run_unchanged(node(&NODE_SCRIPTS, "scripted.cjs"));
}

#[test]
fn rq_runs_unchanged() {
    run_unchanged(python(&PYTHON_STREAMS, "streamed.py"));
}

#[test]
fn bullmq_runs_unchanged() {
    run_unchanged(node(&NODE_STREAMS, "streamed.cjs"));
}

#[test]
fn laravel_and_symfony_run_each_job_once() {
    run_unchanged(php_queues());
}

#[test]
fn sidekiq_runs_each_job_once() {
    run_unchanged(sidekiq());
}
