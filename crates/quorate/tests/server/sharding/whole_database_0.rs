//! With `--whole-database-0`, database 0 is like the other databases: it lies in one group, and needs no
//! tags.

use quorate_harness::{Machines, Redis, Server, eventually, run_merged, succeeds, text};

use super::{answers, call, items};
use crate::migration::files::saved;

const WHOLE: &[&str] = &["--whole-database-0"];

#[test]
fn applications_need_no_tags() {
    let mut machines = Machines::start(1, 2, WHOLE);
    let proxy = machines.proxy(&["--wait", "1h"]);
    let mut client = proxy.client();
    #[rustfmt::skip]
    answers(&mut client, &[
        ("mset a 1 b 2", "+OK"), ("mget a b", "*2 $1 1 $1 2"), ("rename a d", "+OK"), ("dbsize", ":2"),
        ("watch b d", "+OK"), ("multi", "+OK"), ("dbsize", "+QUEUED"), ("incr d", "+QUEUED"), ("incr b", "+QUEUED"),
        ("exec", "*3 :2 :2 :3"), (r#"eval "return #redis.call('keys', '*')" 0"#, ":2"), ("scan 0 match d count 100000", "*2 $1 0 *1 $1 d"),
        ("xread count 1 streams __changes@0__:* $", "*-1"), ("move b 2", "-CROSSSLOT"),
        ("select 1", "+OK"), ("set a 1", "+OK"),
        ("multi", "+OK"), ("incr a", "+QUEUED"), ("select 0", "+QUEUED"), ("dbsize", "+QUEUED"), ("exec", "-CROSSSLOT"),
    ]);
    answers(&mut machines.groups[1][0].client(), &[("get a", "-WRONGGROUP"), ("group", "*5 :2 :102")]);
    assert!(machines.succeeds(&["status"]).contains("  0, 2, 4, "));

    // Database 0 does not depend on the other group.
    machines.kill_group(2);
    proxy.has_logged("no server answers");
    answers(&mut client, &[("select 0", "+OK"), ("dbsize", ":2"), ("flushdb", "+OK"), ("keys *", "*0")]);
}

#[test]
fn a_command_waits_until_the_proxy_knows_the_sharding() {
    let mut machines = Machines::plan(1, 2, WHOLE);
    let start = |wait| {
        let proxy = Server::proxy(&machines.addresses(), &["--groups", "2", "--wait", wait]);
        (proxy.client(), proxy)
    };
    let [(mut patient, _patient_proxy), (mut hasty, _hasty_proxy)] = ["1h", "100ms"].map(start);
    #[rustfmt::skip]
    answers(&mut hasty, &[
        ("set a 1", "-ERR the command was not sent"), ("dbsize", "-CLUSTERDOWN"),
        ("multi", "+OK"), ("set a 1", "+QUEUED"), ("set b 1", "+QUEUED"), ("exec", "-EXECABORT"),
    ]);
    // The proxy reads both commands at once, and answers the first one itself.
    patient.send_raw(b"group\r\nmset a 1 b 2\r\n");
    assert_eq!(items(patient.receive().unwrap()).len(), 3);
    machines.start_group(1);
    assert_eq!(text(&patient.receive().unwrap()), "OK");
    eventually("the other proxy", || text(&call(&mut hasty, "get a")) == "1");
}

#[test]
fn the_setting_belongs_to_the_data() {
    let mut machines = Machines::start(1, 2, WHOLE);
    let proxy = machines.proxy(&[]);
    answers(&mut proxy.client(), &[("set a 1", "+OK")]);
    machines.succeeds(&["snapshot", "--group", "1"]);
    machines.restart(0, 1);
    answers(&mut proxy.client(), &[("get a", "$1 1")]);
    for group in [1, 2] {
        machines.kill_group(group);
    }
    machines.plans[0].flags.pop();
    machines.server(0, 1).has_logged("--groups 2 --whole-database-0=true");

    std::fs::remove_dir_all(machines.plans[0].data.join("group-2")).unwrap();
    machines.start_group(2);
    machines.plans[0].flags.push(WHOLE[0].to_owned());
    machines.start_group(1);
    let proxy = Server::proxy(&machines.addresses(), &["--groups", "2"]);
    proxy.has_logged("unlike another group");
}

#[test]
fn init_writes_the_setting() {
    let directory = tempfile::TempDir::new().unwrap();
    let init = ["init", "127.0.0.1", "--out", directory.path().to_str().unwrap(), WHOLE[0]];
    assert!(run_merged(&init, b"").1.contains("needs --groups"));
    succeeds(&[&init[..], &["--groups", "2"]].concat());
    let settings = std::fs::read_to_string(directory.path().join("quorate.toml")).unwrap();
    assert!(settings.contains("\ngroups = 2\nwhole-database-0 = true\ndata = "), "{settings}");
}

/// The keys go from a file into a whole database 0, from there into a spread one, and out to Redis.
#[test]
fn keys_are_imported_and_exported() {
    let (redis, whole, spread) = (Redis::start(), Machines::start(1, 2, WHOLE), Machines::start(1, 2, &[]));
    let check =
        [("get a", "$1 1"), ("get b", "$1 2"), ("dbsize", ":2"), ("select 1", "+OK"), ("get a", "$1 3")];
    let mut theirs = redis.client();
    answers(&mut theirs, &[("mset a 1 b 2", "+OK"), ("select 1", "+OK"), ("set a 3", "+OK")]);
    let warns = |machines: &Machines| {
        machines.run(&["import", "--check", &redis.url()]).1.contains("no common {tag}: MSET.")
    };
    assert_eq!([&spread, &whole].map(warns), [true, false]);
    std::fs::write(whole.path("dump.rdb"), saved(&mut theirs)).unwrap();
    whole.succeeds(&["import", &whole.path("dump.rdb")]);
    let proxy = whole.proxy(&[]);
    answers(&mut proxy.client(), &check);

    answers(&mut theirs, &[("flushall", "+OK")]);
    whole.succeeds(&["export", "--to", &redis.url()]);
    answers(&mut redis.client(), &check);

    let source = format!("redis://{}", whole.addresses());
    let _source_proxy = whole.proxy_of(0, &[]);
    spread.succeeds(&["import", "--switch", &source]);
    let proxy = spread.proxy(&[]);
    answers(&mut proxy.client(), &check);
}
