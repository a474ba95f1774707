//! Popular client libraries with their default settings, against every server.

use std::process::Command;

use fred::interfaces::{ClientLike as _, KeysInterface as _, TransactionInterface as _};
use quorate_harness::{Client, Cluster, ok, words};
use redis::Commands;

use crate::security::client_tls::Certificates;
use crate::support::programs::{
    IOREDIS, NODE_REDIS, REDIS_PY, node, node_with_library, package, python, run, run_application, script,
};

pub(crate) const PYTHON_APPLICATIONS: [&str; 4] =
    [REDIS_PY, "django==5.2.20", "flask==3.1.3", "flask-session==0.8.0"];
pub(crate) const NODE_APPLICATIONS: [&str; 4] =
    [IOREDIS, NODE_REDIS, "connect-redis@11.0.0", "express-session@1.19.0"];
pub(crate) const PYTHON_SCRIPTS: [&str; 7] = [
    REDIS_PY,
    "celery==5.7.0",
    "django==5.2.20",
    "django-redis==7.0.0",
    "dramatiq==2.2.1",
    "limits==5.8.0",
    "python-redis-lock==4.0.1",
];
pub(crate) const NODE_SCRIPTS: [&str; 4] =
    [IOREDIS, "bull@4.16.5", "rate-limiter-flexible@11.6.2", "redlock@4.2.0"];

pub(crate) const PYTHON_STREAMS: [&str; 2] = [REDIS_PY, "rq==3.1.0"];
pub(crate) const NODE_STREAMS: [&str; 2] = [IOREDIS, "bullmq@6.7.12"];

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
    let [security, install] = ["guides/security.md", "guides/install.md"]
        .map(|page| std::fs::read_to_string(package("../docs").join(page)).unwrap());
    let line = security.lines().find(|line| line.starts_with("ACL SETUSER shop ")).unwrap();
    assert!(install.replace('\'', "").contains(&line.replace(">password", ">secret")), "{line}");
    line.replace("shop", name).replace(">password", password)
}

/// Programs without a login have only the permissions of such a user.
pub(crate) fn cluster_for_applications() -> Cluster {
    let cluster = Cluster::start(3);
    let mut client = cluster.server(0).client();
    for command in [
        "ACL SETUSER admin on >secret ~* &* +@all",
        &application_user("default", "-@all resetkeys resetchannels"),
    ] {
        assert_eq!(client.call(&words(command)), ok());
    }
    cluster
}

/// Cuts the connections of all programs.
fn cut_connections(cluster: &Cluster) {
    for plan in &cluster.plans {
        let mut admin = Client::connect(plan.port);
        admin.call(&["AUTH", "admin", "secret"]);
        admin.call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
    }
}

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
    assert_eq!(quorate_harness::run(&["certs", "init", &new], b"").0, 0);
    let trust = |first: &str, second: &str| {
        let both = [first, second].map(|path| std::fs::read(path).unwrap()).concat();
        std::fs::write(&key, both).unwrap();
    };
    trust(&old, &new);
    let (status, ca, _) = quorate_harness::run(&["certs", "ca", "--cluster-key", &key], b"");
    assert_eq!(status, 0);
    std::fs::write(certificates.path("both.crt"), ca).unwrap();
    let mut cluster = Cluster::start_with(3, &["--cluster-key", &key]);
    let leader = cluster.leader();
    let other = cluster.other(leader);
    let mut admin = cluster.server(other).client();
    for command in [&application_user("shop", ">secret"), "ACL SETUSER default off"] {
        assert_eq!(admin.call(&words(command)), ok());
    }
    let arguments = [cluster.plans[other].port.to_string(), certificates.path("both.crt")];
    run_application(python(&PYTHON_APPLICATIONS, "applications.py").args(&arguments), || {
        cluster.take(leader).kill()
    });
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

/// Runs a program that uses one of our client libraries, while connections are cut, and one server after the
/// other is killed.
#[track_caller]
pub(crate) fn run_while_all_servers_die(command: &mut Command) {
    let mut cluster = cluster_for_applications();
    run_application(command.arg(cluster.addresses()), || {
        for server in 0..3 {
            cut_connections(&cluster);
            cluster.take(server).kill();
            cluster.restart(server);
        }
    });
}

#[test]
fn queues_with_our_packages_run_each_job_once() {
    run_while_all_servers_die(&mut python(&PYTHON_STREAMS, "queues.py"));
    run_while_all_servers_die(&mut node_with_library(&NODE_STREAMS, "queues.cjs"));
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
    run_while_all_servers_die(python(&[REDIS_PY], "exactly_once.py").arg("4000"));
}

#[test]
fn a_program_that_is_killed_again_and_again_does_every_step_once() {
    run_while_all_servers_die(python(&[REDIS_PY], "restarted.py").arg(package("python/README.md")));
}

#[test]
fn the_javascript_package_runs_every_write_once() {
    run_while_all_servers_die(node_with_library(&[IOREDIS], "exactly_once.cjs").arg("4000"));
}

#[test]
fn the_recipes_of_the_manual_work_while_servers_die() {
    let page = package("../docs/guides/applications.md");
    run_while_all_servers_die(python(&[REDIS_PY], "recipes.py").arg(&page));
    run_while_all_servers_die(node_with_library(&[IOREDIS], "recipes.cjs").arg(&page));
}

#[test]
fn transactions_under_once_run_exactly_once() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    run_application(python(&[REDIS_PY], "once.py").arg(cluster.plans[leader].port.to_string()), || {
        cluster.take(leader).kill();
        cluster.restart(leader);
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
fn socket_io() {
    let adapters =
        ["socket.io@4.8.4", "socket.io-client@4.8.4", "@socket.io/redis-adapter@8.3.0", NODE_REDIS];
    let cluster = Cluster::start(3);
    let out = run(node(&adapters, "socket_io.cjs").args(ports(&cluster)));
    assert_eq!(out, "socket.io 4.8.4 ok\n");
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
