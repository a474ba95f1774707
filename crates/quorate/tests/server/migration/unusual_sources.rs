//! `quorate import` with sources that are not an ordinary Redis, or that refuse something.

use std::path::Path;

use quorate_harness::{
    Client, Cluster, Outcome, Process, Redis, bulk, eventually, ok, quorate, succeeds, text,
};
use quorate_resp::Frame;

use crate::migration::live::start_import;
use crate::migration::redis_cluster::RedisCluster;
use crate::support::disguised_redis::{Disguise, Replacements};

/// Valkey has no field `redis_mode`.
const VALKEY: Replacements = &[("redis_mode:", "other_mode:")];
/// Kvrocks answers the `PING` of a subscriber with a plain status.
const PLAIN_PONG: (&str, &str) = ("*2\r\n$4\r\npong\r\n$0\r\n\r\n", "+PONG\r\n");
const KVROCKS: Replacements = &[PLAIN_PONG, ("redis_git_sha1:0", "kvrocks_version:")];

pub(crate) fn redis() -> (Redis, String) {
    let redis = Redis::start_as("repl-diskless-sync-delay 0\n");
    let source = redis.url();
    (redis, source)
}

/// Runs `quorate import`, which must end by itself. Returns its exit status and all its output.
#[track_caller]
pub(crate) fn import(arguments: &[&str], cluster: &Cluster) -> (i32, String) {
    Process::spawn(quorate().arg("import").args(arguments).args(["--servers", &cluster.addresses()]))
        .finished()
}

#[test]
fn a_valkey_cluster_with_one_shard_moves() {
    let (redis, cluster) = (RedisCluster::start(&[["0", "16383"]], 0), Cluster::start(1));
    let (valkey, mut theirs) = (Disguise::start(redis.ports[0], VALKEY), Client::connect(redis.ports[0]));
    (0..20).for_each(|key| assert_eq!(theirs.call(&["SET", &format!("key{key}"), "x"]), ok()));
    import(&["--switch", &valkey.url], &cluster).succeeded();
    assert_eq!(cluster.server(0).client().call(&["DBSIZE"]), Frame::Integer(20));
}

#[test]
fn only_a_source_that_does_not_answer_may_be_declared_lost() {
    let cluster = Cluster::start(1);
    let (old, source) = redis();
    drop(start_import(&[&source, "--servers", &cluster.addresses()]));
    assert_eq!(Client::connect(old.port).call(&["CONFIG", "SET", "requirepass", "secret"]), ok());
    for source in [source.clone(), source.replace("//", "//:wrong@")] {
        let (status, said) = import(&["--switch", &source], &cluster);
        assert!(status == 1 && !said.contains("--source-lost"), "{said}");
    }
    drop(old);
    import(&["--switch", &source], &cluster).failed_with("does not come back, add --source-lost");
}

#[test]
fn a_source_that_reports_no_changes_is_refused_at_once() {
    let ((old, source), cluster) = (redis(), Cluster::start(1));
    let user = ["ACL", "SETUSER", "deaf", "on", ">x", "~*", "+@all", "resetchannels"];
    assert_eq!(Client::connect(old.port).call(&user), ok());
    let (kvrocks, nameless) = (Disguise::start(old.port, KVROCKS), Disguise::start(old.port, &[PLAIN_PONG]));
    for (arguments, reason) in [
        (&[&*kvrocks.url, "--scan"][..], "is Kvrocks"),
        (&[&kvrocks.url, "--scan", "--check"], "is Kvrocks"),
        (&[&nameless.url, "--scan"], "does not report all changes"),
        (&[&source.replace("//", "//deaf:x@"), "--scan"], "refuses PSUBSCRIBE"),
    ] {
        import(arguments, &cluster).failed_with(reason);
    }
}

#[test]
fn an_import_that_the_source_refuses_leaves_the_cluster_as_it_was() {
    let ((old, source), cluster) = (redis(), Cluster::start(1));
    let (mut theirs, mut ours) = (Client::connect(old.port), cluster.server(0).client());
    for (name, lacks) in [("nosync", "-psync"), ("noacl", "-acl")] {
        assert_eq!(theirs.call(&["ACL", "SETUSER", name, "on", ">x", "~*", "&*", "+@all", lacks]), ok());
    }
    let as_user = |name: &str| source.replace("//", &format!("//{name}:x@"));
    for arguments in [&[&*as_user("nosync")][..], &[&as_user("noacl"), "--users"], &[&source, "--scan"]] {
        assert_eq!(ours.call(&["INCR", "kept"]), Frame::Integer(1));
        let (status, said) = import(&[arguments, &["--replace"]].concat(), &cluster);
        assert!(status == 1 && !said.contains("--abort"), "{said}");
        assert_eq!(ours.call(&["GETDEL", "kept"]), bulk("1"), "{said}");
    }
    // After the copy has begun, the database stays closed, and the message has the way out.
    drop(start_import(&[&source, "--servers", &cluster.addresses()]));
    let (status, said) = import(&[&as_user("nosync")], &cluster);
    assert!(status == 1 && said.contains("refuses writes to database 0 until the import ends"), "{said}");
    assert!(said.contains(&format!("`quorate import {source} --abort`")), "{said}");
}

#[test]
fn the_check_finds_a_configuration_file_that_cannot_be_written() {
    let ((old, source), cluster) = (redis(), Cluster::start(1));
    import(&["--check", &source], &cluster).succeeded();
    // Root may write every file, but cannot replace a directory by one.
    let file = Client::connect(old.port).info("config_file");
    std::fs::remove_file(Path::new(&file)).unwrap();
    std::fs::create_dir(Path::new(&file)).unwrap();
    import(&["--check", &source], &cluster).failed_with("settings file  FAILED");
}

#[test]
fn an_import_warns_if_the_source_counts_it_as_a_replica() {
    let ((old, source), cluster) = (redis(), Cluster::start(1));
    let warning = "has min-replicas-to-write 1, and counts the import as a replica";
    assert!(!import(&["--check", &source], &cluster).1.contains("warning"));
    assert_eq!(Client::connect(old.port).call(&["CONFIG", "SET", "min-replicas-to-write", "1"]), ok());
    for command in ["--check", "--switch"] {
        let (_, said) = import(&[command, &source], &cluster);
        assert!(said.contains(warning), "{said}");
    }
}

/// The copy opens more sessions than a migration can have, so the cluster closes the oldest ones.
#[test]
fn a_source_with_keys_in_all_databases_moves() {
    let ((old, source), cluster) = (redis(), Cluster::start(1));
    let fill = "for database = 0, 15 do redis.call('select', database) redis.call('set', 'a', database) end";
    Client::connect(old.port).call(&["EVAL", fill, "0"]);
    succeeds(&["import", "--switch", &source, "--servers", &cluster.addresses()]);
    let mut ours = cluster.server(0).client();
    assert_eq!(ours.call(&["SELECT", "15"]), ok());
    assert_eq!(text(&ours.call(&["GET", "a"])), "15");
}

/// Valkey 9.1 lists the rule `alldbs` for every user.
#[test]
fn the_users_of_valkey_come_along() {
    let ((old, _), cluster) = (redis(), Cluster::start(1));
    let valkey = Disguise::start(old.port, &[("resetchannels", "alldbs alldbs")]);
    assert_eq!(Client::connect(old.port).call(&["ACL", "SETUSER", "bob", "on", ">x", "+@read"]), ok());
    import(&["--switch", "--users", &valkey.url], &cluster).succeeded_with("copied 1 user\n");
    assert_eq!(cluster.server(0).client().call(&["AUTH", "bob", "x"]), ok());
}

/// The master would wait for an hour for the import to acknowledge its last write.
#[test]
fn an_import_does_not_delay_the_shutdown_of_the_source() {
    let (old, cluster) =
        (Redis::start_as("repl-diskless-sync-delay 0\nshutdown-timeout 3600\n"), Cluster::start(1));
    let (mut theirs, mut ours) = (old.client(), cluster.server(0).client());
    let import = start_import(&[&old.url(), "--servers", &cluster.addresses()]);
    theirs.call_all(&["SET first 1"]);
    eventually("the stream", || ours.call(&["GET", "first"]) == bulk("1"));
    theirs.set_keys(2_000, "x");
    assert_eq!(theirs.try_call(&["SHUTDOWN", "NOSAVE"]), None);
    let (status, said) = import.ended();
    assert!(status == Some(1) && said.contains("the source is shutting down"), "{said}");
    // The last writes, the first write, and the position of the import.
    assert_eq!(ours.call(&["DBSIZE"]), Frame::Integer(2_002));
}

#[test]
fn the_check_finds_the_keys_that_the_import_would_refuse() {
    let ([(old, source), (second, other)], cluster) = ([redis(), redis()], Cluster::start(1));
    old.client().call_all(&["SELECT 3", "SET a 1"]);
    let mut ours = cluster.server(0).client();
    ours.call_all(&["SELECT 5", "SET unrelated 1"]);
    import(&["--check", &source], &cluster).succeeded_with("databases      ok: 3\n");
    ours.call_all(&["SELECT 3", "SET mine 1"]);
    import(&["--check", &source], &cluster)
        .failed_with("FAILED: database 3 of the cluster has 1 key already");
    import(&["--check", "--replace", &source], &cluster).succeeded_with("--replace deletes 1 key of");
    assert_eq!(ours.call(&["GET", "mine"]), bulk("1"));
    // The copy is no obstacle to its own import, but to any other.
    drop(start_import(&[&source, "--replace", "--servers", &cluster.addresses()]));
    assert!(import(&["--check", &source], &cluster).1.contains("databases      ok: 3\n"));
    second.client().call_all(&["SELECT 3", "SET b 1"]);
    import(&["--check", "--replace", &other], &cluster).failed_with("already, from the import of");
}

#[test]
fn the_check_finds_search_indexes_that_the_source_does_not_list() {
    let ((old, _), cluster) = (redis(), Cluster::start(1));
    let section = &[("$11\r\n# Modules\r\n", "$28\r\nsearch_number_of_indexes:2\r\n")];
    import(&["--check", &Disguise::start(old.port, section).url], &cluster)
        .failed_with("has search indexes, but FT._LIST names none");
}
