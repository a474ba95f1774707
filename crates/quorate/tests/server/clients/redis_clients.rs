//! Popular client libraries with their default settings, against every server.

use std::process::Command;

use fred::interfaces::{ClientLike as _, KeysInterface as _, TransactionInterface as _};
use quorate_harness::{Client, Cluster};
use redis::Commands;

use crate::support::programs::{
    IOREDIS, NODE_REDIS, REDIS_PY, node, node_with_library, package, python, run, run_application, script,
};

pub(crate) fn ports(cluster: &Cluster) -> Vec<String> {
    cluster.plans.iter().map(|plan| plan.port.to_string()).collect()
}

#[test]
fn redis_cli_one_shot_and_interactive() {
    let cluster = Cluster::start(3);
    let out = run(Command::new("python3").arg(script("redis_cli.py")).args(ports(&cluster)));
    assert_eq!(out, "redis-cli ok\n");
}

#[test]
fn redis_py() {
    let cluster = Cluster::start(3);
    let out = run(python(&[REDIS_PY, "portalocker==4.5.0"], "redis_py.py").args(ports(&cluster)));
    assert_eq!(out, "redis-py 8.1.0 ok\n");
}

#[track_caller]
fn check_in_node(package: &str, name: &str, expected: &str) {
    let cluster = Cluster::start(3);
    assert_eq!(run(node(&[package], name).args(ports(&cluster))), expected);
}

/// The command that the manual recommends for the user of an application.
pub(crate) fn application_user(name: &str, password: &str) -> String {
    let [security, install] = ["guides/security.md", "guides/without-supervisor.md"]
        .map(|page| std::fs::read_to_string(package("../docs").join(page)).unwrap());
    let line = security.lines().find(|line| line.starts_with("ACL SETUSER shop ")).unwrap();
    assert!(install.replace('\'', "").contains(&line.replace(">password", ">secret")), "{line}");
    line.replace("shop", name).replace(">password", password)
}

/// Programs without a login have only the permissions of such a user, and none of those that
/// `quorate databases add` leaves out.
pub(crate) fn cluster_for_applications() -> Cluster {
    let cluster = Cluster::start(3);
    let mut client = cluster.server(0).client();
    client.call_all(&[
        "ACL SETUSER admin on >secret ~* &* +@all",
        &(application_user("default", "-@all resetkeys resetchannels") + " -function -script|flush"),
    ]);
    cluster
}

/// Cuts the connections of all programs.
///
/// A client continues on the next server, and gives up a command that three servers have cut off. In reverse
/// order, the cuts reach a client at most twice.
fn cut_connections(cluster: &Cluster) {
    for plan in cluster.plans.iter().rev() {
        let mut admin = Client::connect(plan.port);
        admin.call(&["AUTH", "admin", "secret"]);
        admin.call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
    }
}

/// Runs a program that uses one of our client libraries, while connections are cut, and one server after the
/// other is killed.
#[track_caller]
pub(crate) fn run_while_all_servers_die(command: &mut Command) {
    let mut cluster = cluster_for_applications();
    run_application(command.arg(cluster.addresses()), || {
        for server in 0..3 {
            cut_connections(&cluster);
            cluster.kill_and_restart(server);
            // Otherwise, a command that waits for the election would meet the faults of several rounds.
            cluster.leader();
        }
    });
}

#[test]
fn our_packages_accept_the_arguments_of_the_libraries() {
    let cluster = Cluster::start(3);
    for mut program in
        [python(&[REDIS_PY], "constructors.py"), node_with_library(&[IOREDIS], "constructors.cjs")]
    {
        assert_eq!(run(program.arg(cluster.addresses())), "all forms ok\n");
    }
}

#[test]
fn the_python_package_runs_every_write_once() {
    run_while_all_servers_die(python(&[REDIS_PY], "exactly_once.py").arg("1000"));
}

#[test]
fn a_program_that_is_killed_again_and_again_does_every_step_once() {
    run_while_all_servers_die(python(&[REDIS_PY], "restarted.py").arg(package("python/README.md")));
}

#[test]
fn the_javascript_package_runs_every_write_once() {
    run_while_all_servers_die(node_with_library(&[IOREDIS], "exactly_once.cjs").arg("1000"));
}

#[test]
fn the_recipes_of_the_manual_work_while_servers_die() {
    let page = package("../docs/guides/recipes.md");
    run_while_all_servers_die(python(&[REDIS_PY], "recipes.py").arg(&page));
    run_while_all_servers_die(node_with_library(&[IOREDIS], "recipes.cjs").arg(&page));
}

#[test]
fn transactions_under_once_run_exactly_once() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    run_application(python(&[REDIS_PY], "once.py").arg(cluster.plans[leader].port.to_string()), || {
        cluster.kill_and_restart(leader);
    });
}

#[test]
fn rust_clients_keep_working_while_the_leader_dies() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let port = cluster.plans[cluster.other(leader)].port;
    let mut redis_rs = redis::Client::open(("127.0.0.1", port)).unwrap().get_connection().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let config = fred::prelude::Config::from_url(&format!("redis://127.0.0.1:{port}")).unwrap();
    let fred = fred::prelude::Builder::from_config(config).build().unwrap();
    runtime.block_on(fred.init()).unwrap();
    for round in 1..=200_i64 {
        if round == 20 {
            cluster.take(leader).kill();
        }
        let sum: i64 = redis::transaction(&mut redis_rs, &["redis-rs"], |connection, pipe| {
            let old: Option<i64> = connection.get("redis-rs")?;
            let new = old.unwrap_or_default() + 1;
            let done: Option<(i64,)> =
                pipe.set("redis-rs", new).ignore().incr("rounds", 1).query(connection)?;
            Ok(done.map(|_| new))
        })
        .unwrap();
        let (count, value): (i64, String) = runtime.block_on(async {
            let transaction = fred.multi();
            let () = transaction.incr("fred").await.unwrap();
            let () = transaction.get("fred").await.unwrap();
            transaction.exec(true).await.unwrap()
        });
        assert_eq!((sum, count, value), (round, round, round.to_string()));
    }
}

#[test]
fn ioredis() {
    check_in_node(IOREDIS, "ioredis.cjs", "ioredis 6.0.0 ok\n");
}

#[test]
fn node_redis() {
    check_in_node(NODE_REDIS, "node_redis.cjs", "node-redis 6.3.1 ok\n");
}

#[test]
fn the_rust_redis_crate() {
    let cluster = Cluster::start(3);
    for plan in &cluster.plans {
        let client = redis::Client::open(("127.0.0.1", plan.port)).unwrap();
        let mut connection = client.get_connection().unwrap();
        let key = format!("redis-rs:{}", plan.port);
        let () = connection.set(&key, "hello").unwrap();
        let length: usize = connection.append(&key, " world").unwrap();
        let value: String = connection.get(&key).unwrap();
        assert_eq!((length, value.as_str()), (11, "hello world"));
        let (length, value, deleted, nothing): (usize, String, usize, Option<String>) =
            redis::pipe().append(&key, "!").get(&key).del(&key).get(&key).query(&mut connection).unwrap();
        assert_eq!((length, value.as_str(), deleted, nothing), (12, "hello world!", 1, None));
        let (length, value): (usize, String) =
            redis::pipe().atomic().append(&key, "x").get(&key).query(&mut connection).unwrap();
        assert_eq!((length, value.as_str()), (1, "x"));
    }
}

#[test]
fn redis_benchmark_against_leader_and_follower() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    for at in [leader, cluster.other(leader)] {
        let port = cluster.plans[at].port.to_string();
        for pipeline in ["1", "16"] {
            let load = ["-t", "set,get", "-n", "20000", "-c", "50", "-P", pipeline, "--csv"];
            let out = run(Command::new("redis-benchmark").args(["-p", &port]).args(load));
            assert!(out.contains("\"SET\"") && out.contains("\"GET\"") && !out.contains("rror"), "{out}");
        }
    }
}
