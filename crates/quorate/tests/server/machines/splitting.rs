//! `quorate machines split`, and the backups and recoveries of a cluster that was split. `scripts/split` has
//! the tests with much data and many faults.

use std::collections::BTreeSet;
use std::fs;
use std::net::{TcpListener, TcpStream};

use quorate_harness::{
    Client, Fleet, Server, assert_says, eventually, free_port, host, ok, pause, wait_closely,
};
use quorate_resp::Frame;
use rustix::process::Signal;

use super::{Shop, payments};
use crate::support::lines::{answers, call};

const KEYS: usize = 200;

pub(super) fn fill(client: &mut Client, value: &str) {
    (0..KEYS)
        .for_each(|key| assert_eq!(client.call(&["SET", &format!("key{key}"), value, "EX", "9000"]), ok()));
}

/// Each key is found, and is counted in only one group.
#[track_caller]
pub(super) fn has_all_keys(fleet: &Fleet, value: &str) {
    let mut client = fleet.client(1);
    (0..KEYS).for_each(|key| {
        assert_eq!(quorate_harness::text(&call(&mut client, &format!("get key{key}"))), value);
    });
    answers(&mut client, &[("dbsize", &format!(":{KEYS} "))]);
}

#[track_caller]
pub(super) fn refuses(fleet: &Fleet, line: &str, reasons: &[&str]) {
    let (code, said) = fleet.run(1, line);
    assert_eq!(code, 1, "{said}");
    assert_says(&said, reasons);
}

#[test]
fn one_group_gets_proxies_and_is_split_while_a_shop_pays() {
    let mut fleet = Fleet::plan_for_splits(1, 3).founded();
    let shop = Shop::open(fleet.proxy(1, &[]));
    fill(&mut fleet.client(1), "early");
    refuses(&fleet, "machines split --to 2 --yes", &["127.0.1.3: it runs no proxy", "sharded = true"]);
    "sharded = true\n".clone_into(&mut fleet.settings);
    for machine in 1..=3 {
        fleet.kill(machine);
        fleet.start([machine]);
        fleet.says(machine, "status", "Healthy");
        shop.goes_on();
    }
    fleet.succeeds(1, "databases set 1 --memory-max 1mb --memory-policy allkeys-lfu");
    fleet.succeeds(1, "backup --out early.snap");

    let mut client = fleet.client(2);
    let mut is_refused = |command: &str| matches!(call(&mut client, command), Frame::Error(text) if text.starts_with(b"CROSSSLOT"));
    assert!(!is_refused("mget a b") && !is_refused("sunion a b") && !is_refused("swapdb 8 9"));
    fleet.says(
        1,
        "machines split --to 2 --yes",
        "if database 0 is spread: MGET (1), SUNION (1), SWAPDB (1).",
    );
    fleet.succeeds(1, "machines split --try spread --yes");
    eventually("the rules", || is_refused("sunion a b") && is_refused("mget a b"));
    fleet.succeeds(1, "machines split --cancel");
    eventually("no rules", || !is_refused("sunion a b") && !is_refused("mget a b"));

    let said = fleet.succeeds(1, "machines split --to 3 --database-0 spread --yes");
    assert_says(
        &said,
        &["of group 1: the slots 8192 to 16383, and database 1, 3,", "FINAL", "group 3 serves"],
    );
    assert!(is_refused("mget a b"));
    let paid = shop.close().to_string();
    assert_eq!(payments(&mut fleet.client(3)), [paid.clone(), paid]);
    has_all_keys(&fleet, "early");
    assert_says(&fleet.says(1, "status", "Healthy: all 3 groups."), &["2, 6, 10, 14"]);
    assert_eq!(fleet.succeeds(2, "machines split --to 3"), "done: the cluster has 3 groups\n");
    assert_says(&fleet.succeeds(2, "machines split --to 2"), &["has 3 groups already", "cannot be merged"]);
    refuses(&fleet, "machines split --to 2 --database-0 whole", &["database 0 is spread, and that is final"]);
    refuses(&fleet, "machines split --to 4 --database-0 whole", &["database 0 is spread, and that is final"]);

    // Database 1 has moved to group 2 with its settings. The command through the proxy reaches all groups.
    answers(&mut fleet.client(1), &[("database setlimits 0 maxmemory 4mb", "+OK")]);
    let limits = |fleet: &Fleet| {
        let listed: serde_json::Value =
            serde_json::from_str(&fleet.succeeds(1, "databases list --json")).unwrap();
        [0, 1].map(|at| listed[at]["share_bytes"].as_u64())
    };
    assert_eq!(limits(&fleet), [Some(4 << 20), Some(1 << 20)]);
    fill(&mut fleet.client(1), "late");
    fleet.succeeds(1, "backup --out late.snap");
    assert_says(&fleet.succeeds(1, "verify late.snap"), &["state of group 2 of 2", "state of group 3 of 3"]);
    assert_says(&fleet.succeeds(1, "export --from late.snap --out late.rdb"), &["202 keys"]);
    assert_says(&fleet.succeeds(1, "machines restore --from early.snap --yes"), &["group 3 ends"]);
    has_all_keys(&fleet, "early");
    assert_eq!(limits(&fleet), [Some(0), Some(1 << 20)]);
    fleet.succeeds(1, "machines split --to 2 --database-0 whole --yes");
    answers(&mut fleet.client(1), &[("sunion a b", "*0")]);
    fleet.succeeds(1, "machines restore --undo --yes");
    has_all_keys(&fleet, "late");
    fleet.says(1, "status", "Healthy: all 3 groups.");
}

#[test]
fn a_split_is_cancelled_or_ends_without_its_command_and_survives_a_recovery() {
    let mut fleet = Fleet::plan_for_splits(2, 3).founded();
    fleet.start([4]);
    fill(&mut fleet.client(1), "value");
    fleet.succeeds(1, "backup --out early.snap");
    let (shop, split) =
        (Shop::open(fleet.proxy(1, &[])), "machines split --to 3 --yes --timeout 1s #2 #3 #4");
    let taken = TcpListener::bind((host(4), fleet.ports[1] + 30)).unwrap();
    refuses(&fleet, split, &["nothing was changed", "group 3 cannot listen"]);
    drop(taken);

    // This link is in the way of the child's directory, so the split waits while two of its servers follow.
    let obstacle = fleet.data(4).join("group-3");
    std::os::unix::fs::symlink("nowhere", &obstacle).unwrap();
    let begin = || {
        fleet.says(1, split, "The machines continue a split that has begun");
        eventually("the child", || fleet.children(2).contains_key(&3));
    };
    begin();
    fleet.says(1, "status", "Healthy: all 2 groups.\nGroup 1: it is being split for group 3 on ");
    // The first map of the child has its addresses for clients, or the proxies would wait for a later map.
    let state = fs::read_to_string(fleet.data(2).join("machine/state.json")).unwrap();
    assert_says(&state, &[&format!("{}:{}", host(3), fleet.ports[0] + 30)]);
    refuses(&fleet, "machines restore --from early.snap --yes", &["group 1 is being split"]);
    fleet.succeeds(1, "machines split --cancel");
    eventually("the copy to be deleted", || !fleet.data(2).join("group-3").exists());
    assert!(!fleet.data(2).join("set-aside").exists());

    // The server on machine 1 misses the split.
    fleet.succeeds(1, "machines stop --group 1");
    begin();
    fleet.kill(2);
    fleet.start([2]);
    fs::remove_file(&obstacle).unwrap();
    fleet.says(1, "machines split --to 3", "done: the cluster has 3 groups");
    let paid = shop.close().to_string();
    has_all_keys(&fleet, "value");

    for machine in [2, 3] {
        fleet.succeeds(machine, "machines stop --group 1");
    }
    fleet.succeeds(1, "recover --data data-1/group-1 --yes-lose-data");
    fleet.succeeds(1, "machines start --group 1");
    fleet.says(1, "machines accept --group 1 --copies 1 --yes", "done");
    let mut parent = Client::of(TcpStream::connect((host(1), fleet.ports[0] + 10)).unwrap());
    answers(&mut parent, &[("get c", "-WRONGGROUP the key belongs to group 3")]);

    // The backup is from before the split, and before the payments in database 2 of the child.
    fleet.succeeds(1, "machines restore --from early.snap --group 3 --yes");
    has_all_keys(&fleet, "value");
    answers(
        &mut fleet.client(1),
        &[
            ("select 2", "+OK"),
            ("dbsize", ":0"),
            ("select 1", "+OK"),
            ("incrby paid 0", &format!(":{paid} ")),
        ],
    );
}

#[test]
fn a_full_group_is_split_as_advised_and_its_archive_has_every_instant() {
    let mut fleet = Fleet::plan_for_splits(2, 4);
    (fleet.settings, fleet.apart) = ("memory-max = \"2MiB\"\n".to_owned(), vec![1]);
    fleet.start([1]);
    fleet.succeeds(1, "machines bootstrap");
    fs::create_dir(fleet.path("archive")).unwrap();
    let archiver = fleet.spawn(&mut fleet.command(1, "backup --continuous --to archive --spool spool"));
    // Both keys are in group 2, and its split moves `a`.
    let (mut client, large) = (fleet.client(1), "v".repeat(960_000));
    for key in ["a", "d"] {
        assert_eq!(client.call(&["SET", key, &large]), ok());
    }
    fill(&mut client, "before");
    fleet.says(1, "status", "`quorate machines split --to 4`");

    // The archiver finds the children only after the writes to them.
    fleet.says(1, "verify archive", "group 2:\narchive/group-2: every point in time");
    archiver.signal(Signal::STOP);
    let before = instant(&mut client);
    fleet.succeeds(1, "machines split --to 4 --yes");
    answers(&mut client, &[("del a", ":1"), ("del d", ":1")]);
    fill(&mut client, "after");
    let (after, deadline) = (instant(&mut client), call(&mut client, "pexpiretime key1"));
    fill(&mut client, "too late");
    archiver.signal(Signal::CONT);
    let restore = format!("restore --from archive --at {after} --out after.snap");
    fleet.says(1, &restore, "All groups have their backup");
    drop(archiver);

    fleet.succeeds(1, &format!("restore --from archive --at {before} --only key* --yes"));
    has_all_keys(&fleet, "before");
    fleet.succeeds(1, "machines restore --from after.snap --yes");
    has_all_keys(&fleet, "after");
    assert_ne!(call(&mut fleet.client(1), "pexpiretime key1"), deadline, "a restore extends the TTLs");

    fs::remove_dir_all(fleet.path("archive/group-3")).unwrap();
    refuses(&fleet, &restore, &["group 3: ", "With --incomplete"]);
    assert_says(
        &fleet.succeeds(1, &format!("{restore} --incomplete")),
        &["the writes to group 3 after", "LEFT OUT"],
    );
    assert_says(&fleet.succeeds(1, "export --from after.snap --out after.rdb"), &["200 keys"]);
}

/// Splits a group in which a proxy has a session, and waits until no group has a session.
fn leaves_no_session(split_and_stop: impl FnOnce(&Fleet, Server, Client)) {
    let mut fleet = Fleet::plan_for_splits(2, 3);
    fleet.apart = vec![1];
    fleet.start([1]);
    fleet.succeeds(1, "machines bootstrap");
    let proxy = fleet.proxy(1, &[]);
    let mut client = proxy.client();
    fill(&mut client, "before");
    split_and_stop(&fleet, proxy, client);
    eventually("the end of the sessions", || (1..=3).all(|group| sessions_of(&fleet, group) == 0));
}

fn sessions_of(fleet: &Fleet, group: u16) -> u64 {
    Client::of(TcpStream::connect((host(1), fleet.ports[0] + 10 * group)).unwrap()).number("quorate_sessions")
}

#[test]
fn a_proxy_closes_the_copies_of_its_sessions_in_the_child_of_a_split() {
    leaves_no_session(|fleet, proxy, mut client| {
        fleet.succeeds(1, "machines split --to 3 --yes");
        assert_ne!(sessions_of(fleet, 3), 0);
        fill(&mut client, "after");
        drop(client);
        assert!(proxy.stop().success());
    });
}

/// Regression: a session that was closed before the proxy had heard of the split stayed in the child.
#[test]
fn a_proxy_closes_the_copies_of_its_sessions_in_a_child_that_it_does_not_know_yet() {
    leaves_no_session(|fleet, proxy, client| {
        drop(client);
        proxy.signal(Signal::STOP);
        fleet.succeeds(1, "machines split --to 3 --yes");
        assert_ne!(sessions_of(fleet, 3), 0);
        proxy.signal(Signal::TERM);
        proxy.signal(Signal::CONT);
        assert_eq!(proxy.ended().0, Some(0));
    });
}

#[test]
fn a_split_that_is_delayed_reports_no_lost_data() {
    let fleet = Fleet::plan_for_splits(2, 3).founded();
    let obstacle = fleet.data(3).join("group-3");
    std::os::unix::fs::symlink("nowhere", &obstacle).unwrap();
    fleet.says(1, "machines split --to 3 --yes --timeout 1s", "The machines continue");
    fs::remove_file(obstacle).unwrap();
    wait_closely("the end of the split", || {
        let said = fleet.run(1, "machines list").1;
        assert!(!said.contains("data-lost"), "{said}");
        said.starts_with("Healthy: all 3 groups").then_some(())
    });
}

#[test]
fn a_lower_number_of_groups_in_the_settings_is_not_taken_for_a_split() {
    let mut fleet = Fleet::plan(3);
    fleet.apart = vec![1];
    fleet.start([1]);
    fleet.succeeds(1, "machines bootstrap");
    fleet.kill(1);
    refuses(
        &fleet,
        "serve --groups 2 --exit-on-stdin-close",
        &["the cluster has a group 3, but --groups is 2"],
    );
}

#[test]
fn the_plan_warns_if_a_database_would_not_fit_its_share() {
    let mut fleet = Fleet::plan_for_splits(2, 3);
    fleet.apart = vec![1];
    fleet.start([1]);
    fleet.succeeds(1, "machines bootstrap");
    let mut client = fleet.client(1);
    // Group 3 gets this key, and all of database 2.
    for database in ["0", "2"] {
        assert_eq!(client.call(&["SELECT", database]), ok());
        assert_eq!(client.call(&["SET", "c", &"v".repeat(700_000)]), ok());
    }
    fleet.succeeds(1, "databases set 0 --memory-max 2MiB");
    let plan = fleet.says(1, "machines split --to 3", "of its limit, so it will REFUSE WRITES");
    assert_says(&plan, &["Group 3 then has 6", "but only 512", "above 2.6"]);
    fleet.succeeds(1, "databases set 0 --memory-max 3MiB");
    eventually("a plan without a warning", || {
        let (_, plan) = fleet.run(1, "machines split --to 3");
        plan.contains("The plan has") && !plan.contains("of its limit")
    });
}

#[test]
fn sentinel_names_no_server_behind_a_proxy_while_the_machines_get_their_proxies() {
    let mut fleet = Fleet::plan_for_splits(1, 2);
    let sentinel = free_port();
    fleet.settings = format!("sentinel-listen = \"{{host}}:{sentinel}\"\n");
    let mut fleet = fleet.founded();
    fleet.settings += "sharded = true\n";
    let expected = fleet.ports[0].to_string();
    let named_port = |number: usize| {
        let mut client = Client::of(TcpStream::connect((host(number), sentinel)).ok()?);
        let Frame::Array(address) = client.try_call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"])?
        else {
            return None;
        };
        Some(quorate_harness::text(&address[1]))
    };
    let mut named = BTreeSet::new();
    for machine in [1, 2, 3, 1, 2, 3] {
        std::thread::scope(|scope| {
            let restart = scope.spawn(|| {
                fleet.kill(machine);
                fleet.start([machine]);
                fleet.says(machine, "status", "Healthy");
            });
            while !restart.is_finished() {
                named.extend((1..=3).filter_map(named_port));
                pause();
            }
        });
    }
    assert_eq!(named, [expected].into());
}

/// A time after all earlier writes and before all later ones, by the clocks of all groups.
fn instant(client: &mut Client) -> jiff::Timestamp {
    let mut times = || {
        ["b", "c", "d", "a"].map(|key| {
            let script = "redis.call('del', KEYS[1]) local now = redis.call('time') \
                          return now[1] * 1000 + now[2] / 1000";
            let Frame::Integer(ms) = client.call(&["EVAL", script, "1", &format!("{{{key}}}")]) else {
                panic!("no time")
            };
            ms
        })
    };
    let latest = times().into_iter().max().unwrap() + 1;
    eventually("a later time", || times().iter().all(|ms| *ms > latest));
    jiff::Timestamp::from_millisecond(latest).unwrap()
}
