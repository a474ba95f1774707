//! All Redis libraries with their default settings, behind the proxy, during outages of 2 to 40 seconds.

use std::process::Command;

use quorate_harness::Server;
use tempfile::TempDir;

use crate::clients::default_settings::{Caller, KINDS, Outage, redis_py, run};
use crate::support::programs::{self, IOREDIS, NODE_REDIS, node, script};

/// The libraries give up after 3, 5, 30 or 60 seconds, and the proxy after 30.
const OUTAGES: [(Outage, u64); 7] = [
    (Outage::FrozenLeader, 2),
    (Outage::Frozen, 4),
    (Outage::FrozenFollowers, 7),
    (Outage::KilledFollowers, 7),
    (Outage::Killed, 12),
    (Outage::FrozenFollowers, 25),
    (Outage::KilledFollowers, 40),
];
const GO_LIBRARIES: [&str; 4] = ["redigo", "old-redigo", "go-redis-2", "go-redis-5"];

fn interpreted(program: &str, file: &str) -> Command {
    let mut command = Command::new(program);
    command.arg(script(file));
    command
}

/// Checks and builds the caller with the libraries of Debian. The program is `caller` in the result.
fn build_go() -> TempDir {
    let (directory, source) = (TempDir::new().unwrap(), script("defaults/caller.go"));
    assert_eq!(programs::run(Command::new("gofmt").arg("-d").arg(&source)), "");
    for step in ["vet", "build"] {
        let mut go = Command::new("go");
        go.envs([("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode")]).env("GOCACHE", directory.path());
        programs::run(go.arg(step).arg(&source).current_dir(&directory));
    }
    directory
}

fn all_libraries(groups: u8) {
    let go = build_go();
    let command = |library: &str| {
        let mut command = match library {
            "redis-py" => return redis_py(),
            "redis-rb" => return interpreted("ruby", "defaults/caller.rb"),
            "phpredis" => return interpreted("php", "defaults/caller.php"),
            "ioredis" | "redis" => node(&[IOREDIS, NODE_REDIS], "defaults/caller.cjs"),
            _ => Command::new(go.path().join("caller")),
        };
        command.arg(library);
        command
    };
    let start = |proxy: &Server| {
        let libraries =
            ["redis-py", "redis-rb", "phpredis", "ioredis", "redis"].into_iter().chain(GO_LIBRARIES);
        libraries.flat_map(|name| KINDS.map(|kind| Caller::start(name, command(name), proxy, kind))).collect()
    };
    run(groups, &OUTAGES, start);
}

#[test]
fn no_library_runs_a_write_twice_with_one_group() {
    all_libraries(1);
}

#[test]
fn no_library_runs_a_write_twice_with_four_groups() {
    all_libraries(4);
}

#[test]
fn fifty_callers_of_the_same_write_run_no_write_twice() {
    for groups in [1, 4] {
        run(groups, &OUTAGES[1..5], |proxy| {
            let pair = |kind| {
                [redis_py(), interpreted("ruby", "defaults/caller.rb")]
                    .map(|it| Caller::start("all", it, proxy, kind))
            };
            (0..25).flat_map(|_| ["single", "pop"].into_iter().flat_map(pair)).collect()
        });
    }
}
