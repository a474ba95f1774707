//! Popular client libraries with their default settings, against every server. The libraries are installed
//! below the target directory once. That needs access to the package registries.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use fred::interfaces::{ClientLike as _, KeysInterface as _, TransactionInterface as _};
use quorate_harness::{Client, Cluster, ok, wait_for};
use redis::Commands;

use crate::security::client_tls::Certificates;

pub(crate) const REDIS_PY: &str = "redis==8.1.0";
pub(crate) const IOREDIS: &str = "ioredis@6.0.0";
pub(crate) const NODE_REDIS: &str = "redis@6.3.1";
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

/// Runs a program, and returns its standard output.
#[track_caller]
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {}\n{out}\n{err}", output.status);
    out.into_owned()
}

/// Installs a package in its own directory, and keeps it for the next run.
pub(crate) fn installed(name: &str, install: impl FnOnce(&Path)) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("clients").join(name.replace(['=', '@'], "-"));
    std::fs::create_dir_all(folder.parent().unwrap()).unwrap();
    // Tests that need the same package wait for the first of them.
    let lock = std::fs::File::create(folder.with_added_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !folder.exists() {
        let aside = tempfile::tempdir_in(folder.parent().unwrap()).unwrap();
        install(aside.path());
        std::fs::rename(aside.path(), &folder).unwrap();
    }
    folder
}

pub(crate) fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(name)
}

fn ports(cluster: &Cluster) -> Vec<String> {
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
    let packages = python_packages("redis-py-with-locks", &[REDIS_PY, "portalocker==4.5.0"]);
    let cluster = Cluster::start(3);
    let out = run(Command::new("python3")
        .env("PYTHONPATH", packages)
        .arg(script("redis_py.py"))
        .args(ports(&cluster)));
    assert_eq!(out, "redis-py 8.1.0 ok\n");
}

#[track_caller]
fn node(package: &str, name: &str, expected: &str) {
    let packages = node_packages(package, &[package]);
    let cluster = Cluster::start(3);
    let out = run(Command::new("node").env("NODE_PATH", packages).arg(script(name)).args(ports(&cluster)));
    assert_eq!(out, expected);
}

pub(crate) fn python_packages(name: &str, packages: &[&str]) -> PathBuf {
    installed(name, |folder| {
        // Python compiles the few modules that a test imports.
        let pip =
            ["-m", "pip", "install", "--quiet", "--no-compile", "--disable-pip-version-check", "--target"];
        run(Command::new("python3").args(pip).arg(folder).args(packages));
    })
}

pub(crate) fn node_packages(name: &str, packages: &[&str]) -> PathBuf {
    let folder = installed(name, |folder| {
        let quiet = ["install", "--silent", "--no-audit", "--no-fund", "--prefix"];
        run(Command::new("npm").args(quiet).arg(folder).args(packages));
    });
    folder.join("node_modules")
}

/// The command that the manual recommends for the user of an application.
fn application_user(name: &str, password: &str) -> String {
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
        assert_eq!(client.call(&command.split(' ').collect::<Vec<_>>()), ok());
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

/// Runs a program, and does something when it prints "now".
#[track_caller]
pub(crate) fn run_application(command: &mut Command, interfere: impl FnOnce()) {
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "now");
    interfere();
    assert_eq!(lines.next().unwrap().unwrap(), "all applications ok");
    assert!(child.wait().unwrap().success());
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
        assert_eq!(admin.call(&command.split(' ').collect::<Vec<_>>()), ok());
    }
    let arguments = [cluster.plans[other].port.to_string(), certificates.path("both.crt")];
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", python_packages("python-applications", &PYTHON_APPLICATIONS));
    run_application(python.arg(script("applications.py")).args(&arguments), || cluster.take(leader).kill());
    trust(&new, &old);
    wait_for("the new certificate", || {
        cluster.server(other).log().contains("read the certificates again").then_some(())
    });
    let mut node = Command::new("node");
    node.env("NODE_PATH", node_packages("node-applications", &NODE_APPLICATIONS));
    run_application(node.arg(script("applications.cjs")).args(&arguments), || {});
}

#[test]
fn python_applications_keep_working_while_the_leader_dies() {
    let packages = python_packages("python-applications", &PYTHON_APPLICATIONS);
    run_while_the_leader_dies(
        Command::new("python3").env("PYTHONPATH", packages).arg(script("applications.py")),
    );
}

#[test]
fn node_applications_keep_working_while_the_leader_dies() {
    let packages = node_packages("node-applications", &NODE_APPLICATIONS);
    run_while_the_leader_dies(
        Command::new("node").env("NODE_PATH", packages).arg(script("applications.cjs")),
    );
}

/// Locks, limits and queues that consist of scripts.
#[test]
fn python_scripts_keep_working_while_the_leader_dies() {
    let packages = python_packages("python-scripts", &PYTHON_SCRIPTS);
    run_while_the_leader_dies(Command::new("python3").env("PYTHONPATH", packages).arg(script("scripted.py")));
}

/// Consumer groups, and queues that use streams.
#[test]
fn python_streams_keep_working_while_the_leader_dies() {
    let packages = python_packages("python-streams", &PYTHON_STREAMS);
    run_while_the_leader_dies(Command::new("python3").env("PYTHONPATH", packages).arg(script("streamed.py")));
}

#[test]
fn node_streams_keep_working_while_the_leader_dies() {
    let packages = node_packages("node-streams", &NODE_STREAMS);
    run_while_the_leader_dies(Command::new("node").env("NODE_PATH", packages).arg(script("streamed.cjs")));
}

#[test]
fn taskiq_keeps_working_while_the_leader_dies() {
    let packages = python_packages("taskiq", &["taskiq-redis==1.2.4"]);
    let taskiq = script("taskiq_streams.py");
    run_while_the_leader_dies(Command::new("python3").env("PYTHONPATH", packages).arg(taskiq));
}

#[test]
fn socket_io_with_streams_keeps_working_while_the_leader_dies() {
    let adapter = "@socket.io/redis-streams-adapter@0.3.1";
    let packages =
        node_packages("socket-io-streams", &["socket.io@4.8.4", "socket.io-client@4.8.4", adapter, IOREDIS]);
    let socket_io = script("socket_io_streams.cjs");
    run_while_the_leader_dies(Command::new("node").env("NODE_PATH", packages).arg(socket_io));
}

#[test]
fn node_scripts_keep_working_while_the_leader_dies() {
    let packages = node_packages("node-scripts", &NODE_SCRIPTS);
    run_while_the_leader_dies(Command::new("node").env("NODE_PATH", packages).arg(script("scripted.cjs")));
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

pub(crate) fn package(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../clients").join(path)
}

/// Python with our client library.
fn python() -> Command {
    python_with(python_packages("redis-py", &[REDIS_PY]))
}

pub(crate) fn python_with(packages: PathBuf) -> Command {
    let paths = std::env::join_paths([packages, package("python/src")]).unwrap();
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", paths);
    python
}

/// Runs a script that gets our client library as the first argument.
fn node_with_package(name: &str) -> Command {
    let mut node = Command::new("node");
    node.env("NODE_PATH", node_packages(IOREDIS, &[IOREDIS])).arg(script(name)).arg(package("javascript"));
    node
}

#[test]
fn queues_with_our_packages_run_each_job_once() {
    let packages = python_packages("python-streams", &PYTHON_STREAMS);
    run_while_all_servers_die(python_with(packages).arg(script("queues.py")));
    let packages = node_packages("node-streams", &NODE_STREAMS);
    run_while_all_servers_die(node_with_package("queues.cjs").env("NODE_PATH", packages));
}

#[test]
fn our_packages_accept_the_arguments_of_the_libraries() {
    let cluster = Cluster::start(3);
    let mut python = python();
    python.arg(script("constructors.py"));
    for mut program in [python, node_with_package("constructors.cjs")] {
        assert_eq!(run(program.arg(cluster.addresses())), "all forms ok\n");
    }
}

#[test]
fn the_python_package_runs_every_write_once() {
    run_while_all_servers_die(python().arg(script("exactly_once.py")).arg("4000"));
}

#[test]
fn a_program_that_is_killed_again_and_again_does_every_step_once() {
    run_while_all_servers_die(python().arg(script("restarted.py")).arg(package("python/README.md")));
}

#[test]
fn the_javascript_package_runs_every_write_once() {
    run_while_all_servers_die(node_with_package("exactly_once.cjs").arg("4000"));
}

#[test]
fn the_recipes_of_the_manual_work_while_servers_die() {
    let page = package("../docs/guides/applications.md");
    run_while_all_servers_die(python().arg(script("recipes.py")).arg(&page));
    let packages = node_packages("node-applications", &NODE_APPLICATIONS);
    run_while_all_servers_die(node_with_package("recipes.cjs").env("NODE_PATH", packages).arg(&page));
}

#[test]
fn transactions_under_once_run_exactly_once() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", python_packages("redis-py", &[REDIS_PY])).arg(script("once.py"));
    run_application(python.arg(cluster.plans[leader].port.to_string()), || {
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
    node(IOREDIS, "ioredis.cjs", "ioredis 6.0.0 ok\n");
}

#[test]
fn socket_io() {
    let adapters =
        ["socket.io@4.8.4", "socket.io-client@4.8.4", "@socket.io/redis-adapter@8.3.0", NODE_REDIS];
    let packages = node_packages("socket-io", &adapters);
    let cluster = Cluster::start(3);
    let mut command = Command::new("node");
    let out = run(command.env("NODE_PATH", packages).arg(script("socket_io.cjs")).args(ports(&cluster)));
    assert_eq!(out, "socket.io 4.8.4 ok\n");
}

#[test]
fn node_redis() {
    node(NODE_REDIS, "node_redis.cjs", "node-redis 6.3.1 ok\n");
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
