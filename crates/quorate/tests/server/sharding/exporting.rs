//! `quorate export --to` writes all groups into a running Redis Cluster, or into a single server.

use std::process::{Command, Stdio};

use quorate_harness::{Client, Machines, Redis, eventually, ok, quorate, text};
use quorate_keyspace::slots::slot_of;
use quorate_resp::Frame;

use super::files::{LIBRARY, refuses};
use super::{answers, call, items};
use crate::commands::dumps::{assert_equal, write_values};
use crate::migration::live::start_import;
use crate::migration::redis_cluster::RedisCluster;

#[test]
fn a_redis_cluster_that_a_cutover_has_closed_gets_all_groups() {
    let machines = Machines::start(1, 2, &[]);
    let (redis, proxy) = (RedisCluster::start(&[["0", "5000"], ["5001", "16383"]], 0), machines.proxy(&[]));
    let (mut ours, url) = (proxy.client(), redis.url(0));
    write_values(&mut ours);
    ours.call(&["PEXPIRE", "text", "1000000"]);
    ours.call(&["FUNCTION", "LOAD", LIBRARY]);
    let mut masters: Vec<Client> = redis.ports.iter().copied().map(Client::connect).collect();
    assert_eq!(call(&mut masters[1], "set a stale"), ok());
    for master in &mut masters {
        master.call(&["FUNCTION", "LOAD", &LIBRARY.replace("one", "two")]);
        answers(
            master,
            &[("config set min-replicas-to-write 99", "+OK"), ("client pause 600000 write", "+OK")],
        );
    }
    let said =
        refuses(&machines, &["export", "--to", &url, "--replace"], "refuses writes because of min-rep");
    for line in said.lines().filter_map(|line| line.strip_prefix("  redis-cli --cluster call ")) {
        let output = Command::new("redis-cli").args(["--cluster", "call"]).args(line.split(' ')).output();
        assert!(output.unwrap().status.success(), "{line}");
    }
    refuses(&machines, &["export", "--to", &url], "has 1 key already. With --replace");

    let said = machines.succeeds(&["export", "--to", &url, "--replace"]);
    assert_eq!(said, format!("{url}: 14 keys on 2 masters, written and compared\n"));
    for key in items(ours.call(&["KEYS", "*"])).iter().filter_map(Frame::as_text) {
        assert_equal(key, &mut ours, &mut masters[usize::from(slot_of(key) > 5_000)]);
    }
    answers(&mut masters[1], &[("exists a", ":0")]);
    masters.iter_mut().for_each(|it| answers(it, &[("fcall one 0", ":1"), ("fcall two 0", "-ERR")]));

    answers(&mut ours, &[("set a 1", "+OK"), ("select 3", "+OK"), ("set elsewhere 1", "+OK")]);
    let said =
        refuses(&machines, &["export", "--to", &url, "--replace"], "1 key in database 3. A Redis Cluster");
    assert!(said.contains("15 keys on 2 masters"), "{said}");
}

#[test]
fn a_single_server_gets_all_databases_and_large_values() {
    let (machines, redis) = (Machines::start(1, 2, &[]), Redis::start());
    let (proxy, url) = (machines.proxy(&[]), redis.url());
    let (mut ours, mut theirs) = (proxy.client(), redis.client());
    for (score, letter) in [("0.1", "x"), ("1e30", "y"), ("-inf", "z")] {
        assert_eq!(ours.call(&["ZADD", "a", score, &letter.repeat(6 << 20)]), Frame::Integer(1));
    }
    answers(&mut ours, &[("pexpireat a 4102444800000", ":1"), ("select 2", "+OK"), ("hset h f 1", ":1")]);
    answers(&mut ours, &[("hexpire h 1000 fields 1 f", "*1 :1")]);
    refuses(&machines, &["export", "--to", &url], "the hash h has fields with a TTL");
    let own = format!("redis://127.0.0.1:{}", proxy.port);
    refuses(&machines, &["export", "--to", &own, "--replace"], "is a Quorate cluster");
    answers(&mut theirs, &[("dbsize", ":0"), ("client pause 600000 write", "+OK")]);
    let said = refuses(&machines, &["export", "--to", &url, "--timeout", "1s"], "lets writes wait");
    assert!(said.contains(&format!("redis-cli -h 127.0.0.1 -p {} CLIENT UNPAUSE", redis.port)), "{said}");
    answers(&mut theirs, &[("client unpause", "+OK")]);

    answers(&mut ours, &[("hpersist h fields 1 f", "*1 :1")]);
    assert_eq!(
        machines.succeeds(&["export", "--to", &url]),
        format!("{url}: 2 keys, written and compared\n")
    );
    answers(
        &mut theirs,
        &[("zcount a 0.1 0.1", ":1"), ("zcard a", ":3"), ("pexpiretime a", ":4102444800000")],
    );
    answers(&mut theirs, &[("select 2", "+OK"), ("hget h f", "$1 1")]);
}

/// Otherwise, the import would repeat the `FLUSHALL` of the export in the cluster.
#[test]
fn the_source_of_a_running_import_is_not_emptied() {
    let (machines, redis) = (Machines::start(1, 2, &[]), Redis::start_as("repl-diskless-sync-delay 0"));
    let (mut theirs, url) = (redis.client(), redis.url());
    assert_eq!(call(&mut theirs, "set a 1"), ok());
    let _import = start_import(&[&url, "--groups", "2", "--servers", &machines.addresses()]);
    refuses(&machines, &["export", "--to", &url, "--replace"], "in the middle of an import");
    answers(&mut theirs, &[("get a", "$1 1")]);
}

/// Runs an export with `--replace`, and `meanwhile` after the export has taken its first backups. Returns the
/// error of the export.
fn export_while(machines: &Machines, redis: &Redis, meanwhile: impl FnOnce()) -> String {
    // The user may not run the command with which the export checks for a pause, so the export continues
    // until its first real write.
    let mut theirs = redis.client();
    answers(&mut theirs, &[("acl setuser exporter on nopass ~* +@all -function|delete", "+OK")]);
    answers(&mut theirs, &[("client pause 600000 write", "+OK")]);
    let url = format!("redis://exporter:any@127.0.0.1:{}", redis.port);
    let mut command = quorate();
    command.args(["export", "--to", &url, "--replace", "--groups", "2", "--servers", &machines.addresses()]);
    let export = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    eventually("the first write", || text(&theirs.call(&["CLIENT", "LIST"])).contains("cmd=flushall"));
    meanwhile();
    answers(&mut theirs, &[("client unpause", "+OK")]);
    let output = export.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn writes_during_an_export_are_noticed() {
    let (machines, redis) = (Machines::start(1, 2, &[]), Redis::start());
    let proxy = machines.proxy(&[]);
    let mut ours = proxy.client();
    for key in ["a", "b", "c", "same"] {
        assert_eq!(ours.call(&["SET", key, "1"]), ok());
    }
    let said = export_while(&machines, &redis, || {
        answers(&mut ours, &[("incr a", ":2"), ("del b", ":1"), ("expire c 1000", ":1"), ("set d 1", "+OK")]);
        ours.call(&["FUNCTION", "LOAD", LIBRARY]);
    });
    assert!(said.contains("has changed during the export, and the comparison finds 5 differences"), "{said}");

    let mut other = redis.client();
    let said = export_while(&machines, &redis, || {
        other.send(&["SET", "intruder", "1"]);
        let mut theirs = redis.client();
        eventually("the other writer", || theirs.info("blocked_clients") == "2");
    });
    assert!(said.contains("1 difference: intruder (database 0). Make sure that"), "{said}");
}
