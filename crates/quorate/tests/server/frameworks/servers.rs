//! Frameworks that are connected to the servers themselves, with plain client libraries.

use std::process::Command;

use quorate_harness::{Cluster, succeeds};

use super::{
    NODE_APPLICATIONS, NODE_SCRIPTS, NODE_STREAMS, PYTHON_APPLICATIONS, PYTHON_SCRIPTS, PYTHON_STREAMS,
};
use crate::clients::redis_clients::{application_user, cluster_for_applications, ports};
use crate::security::client_tls::Certificates;
use crate::support::programs::{IOREDIS, NODE_REDIS, node, python, run, run_application};

/// Connects a program to a follower, and kills the leader when the program prints "now".
#[track_caller]
fn run_while_the_leader_dies(command: &mut Command) {
    let mut cluster = cluster_for_applications();
    let leader = cluster.leader();
    let port = cluster.plans[cluster.other(leader)].port;
    run_application(command.arg(port.to_string()), || cluster.take(leader).kill());
}

/// Runs the applications with TLS and a password. Afterwards, the authority is replaced, and the applications
/// run again.
#[test]
fn applications_with_tls_and_a_password_keep_working() {
    let certificates = Certificates::create();
    let [old, new, key] = ["cluster.key", "new.key", "used.key"].map(|name| certificates.path(name));
    succeeds(&["certs", "init", &new]);
    let trust = |first: &str, second: &str| {
        let both = [first, second].map(|path| std::fs::read(path).unwrap()).concat();
        std::fs::write(&key, both).unwrap();
    };
    trust(&old, &new);
    let ca = succeeds(&["certs", "ca", "--cluster-key", &key]);
    std::fs::write(certificates.path("both.crt"), ca).unwrap();
    let mut cluster = Cluster::start_with(3, &["--cluster-key", &key]);
    let leader = cluster.leader();
    let other = cluster.other(leader);
    let mut admin = cluster.server(other).client();
    admin.call_all(&[&application_user("shop", ">secret"), "ACL SETUSER default off"]);
    let arguments = [cluster.plans[other].port.to_string(), certificates.path("both.crt")];
    let mut python = python(&PYTHON_APPLICATIONS, "applications.py");
    run_application(python.args(&arguments), || cluster.take(leader).kill());
    trust(&new, &old);
    cluster.server(other).has_logged("read the certificates again");
    run_application(node(&NODE_APPLICATIONS, "applications.cjs").args(&arguments), || {});
}

#[test]
fn python_applications_keep_working_while_the_leader_dies() {
    run_while_the_leader_dies(&mut python(&PYTHON_APPLICATIONS, "applications.py"));
}

#[test]
fn node_applications_keep_working_while_the_leader_dies() {
    run_while_the_leader_dies(&mut node(&NODE_APPLICATIONS, "applications.cjs"));
}

/// Locks, limits and queues that consist of scripts.
#[test]
fn python_scripts_keep_working_while_the_leader_dies() {
    run_while_the_leader_dies(&mut python(&PYTHON_SCRIPTS, "scripted.py"));
}

/// Consumer groups, and queues that use streams.
#[test]
fn python_streams_keep_working_while_the_leader_dies() {
    run_while_the_leader_dies(&mut python(&PYTHON_STREAMS, "streamed.py"));
}

#[test]
fn node_streams_keep_working_while_the_leader_dies() {
    run_while_the_leader_dies(&mut node(&NODE_STREAMS, "streamed.cjs"));
}

#[test]
fn taskiq_keeps_working_while_the_leader_dies() {
    run_while_the_leader_dies(&mut python(&["taskiq-redis==1.2.4"], "taskiq_streams.py"));
}

#[test]
fn socket_io_with_streams_keeps_working_while_the_leader_dies() {
    let adapter = "@socket.io/redis-streams-adapter@0.3.1";
    let packages = ["socket.io@4.8.4", "socket.io-client@4.8.4", adapter, IOREDIS];
    run_while_the_leader_dies(&mut node(&packages, "socket_io_streams.cjs"));
}

#[test]
fn node_scripts_keep_working_while_the_leader_dies() {
    run_while_the_leader_dies(&mut node(&NODE_SCRIPTS, "scripted.cjs"));
}

#[test]
fn socket_io() {
    let adapters =
        ["socket.io@4.8.4", "socket.io-client@4.8.4", "@socket.io/redis-adapter@8.3.0", NODE_REDIS];
    let cluster = Cluster::start(3);
    let out = run(node(&adapters, "socket_io.cjs").args(ports(&cluster)));
    assert_eq!(out, "socket.io 4.8.4 ok\n");
}
