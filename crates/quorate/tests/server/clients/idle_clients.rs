//! A client library closes its session even if its server has failed since the last command.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use quorate_client::blocking;
use quorate_harness::{Cluster, Process, eventually, free_port};
use redis::Commands as _;

use super::javascript_library::{NEWEST, node};
use super::python_library::VERSIONS;
use crate::support::programs::python;

/// Each client chooses one of two running servers at random.
const CLIENTS: usize = 10;

/// Kills a server of the clients that `connect` returns, and drops them. In the addresses, an unused port
/// follows that server, so the next address does not help either.
fn leave_after_a_failure<Clients>(connect: impl FnOnce(&[String]) -> Clients) {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let follower = cluster.other(leader);
    let unused = format!("127.0.0.1:{}", free_port());
    let clients = connect(&[cluster.server(follower).address(), unused, cluster.server(leader).address()]);
    assert!(cluster.server(leader).number("quorate_sessions") > 0);
    cluster.take(follower).kill();
    cluster.serving();
    drop(clients);
    eventually("no sessions", || cluster.server(leader).number("quorate_sessions") == 0);
}

fn program_leaves_after_a_failure(mut program: Command) {
    let mut running = None;
    leave_after_a_failure(|addresses| {
        program.arg(addresses.join(",")).arg(CLIENTS.to_string());
        let process = running.insert(Process::spawn_as(program.stdin(Stdio::piped()).stdout(Stdio::piped())));
        let line = BufReader::new(process.child.stdout.take().unwrap()).lines().next();
        assert_eq!(line.unwrap().unwrap(), "idle");
        process.child.stdin.take()
    });
}

#[test]
fn python_closes_its_session_on_another_server() {
    program_leaves_after_a_failure(python(&[VERSIONS[2]], "idle_clients.py"));
}

#[test]
fn javascript_closes_its_session_on_another_server() {
    program_leaves_after_a_failure(node(NEWEST, "idle_clients.cjs"));
}

#[test]
fn rust_closes_its_session_on_another_server() {
    leave_after_a_failure(|addresses| {
        Vec::from_iter((1..=CLIENTS).map(|number| {
            let mut db = blocking::Redis::connect(addresses.to_vec()).unwrap();
            assert_eq!(db.incr("n", 1), Ok(number));
            db
        }))
    });
}
