//! Sharding: the groups behind proxies are one database.
//!
//! With two groups, `b` and database 2 are in the first one, and `a`, `d` and database 1 in the second.

mod backups;
mod clients;
pub(crate) mod cluster_ports;
mod exporting;
mod extensions;
mod files;
mod imported_users;
mod importing;
mod outages;
mod parallel_groups;
mod plain_port;
mod relays;
mod router;
mod tools;
mod whole_database_0;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_harness::{Client, Machines, Over, Plan, Server, bulk, eventually, ok, run, succeeds, text};
use quorate_keyspace::Sharding;
use quorate_resp::Frame;
use rustix::process::Signal;

use crate::support::lines::{answers, call, items};

#[test]
fn a_proxy_begins_with_the_leaders() {
    let machines = Machines::start(3, 3, &[]);
    let terms =
        || machines.groups.iter().flatten().map(|server| server.info("raft_term")).collect::<Vec<_>>();
    let before = terms();
    let proxy = machines.proxy(&[]);
    // Databases of the three groups.
    let roles = ["2", "1", "3"].map(|database| {
        let mut client = proxy.client();
        assert_eq!(client.call(&["SELECT", database]), ok());
        text(&client.call(&["INFO"])).contains("raft_role:leader")
    });
    assert!(roles == [true; 3] || terms() != before, "{roles:?}");
}

#[test]
fn one_connection_reaches_all_keys() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let mut client = proxy.client();
    #[rustfmt::skip]
    answers(&mut client, &[
        ("set a 1", "+OK"), ("set b 2", "+OK"), ("get a", "$1 1"), ("dbsize", ":2"), ("keys *", "*2 $1 b $1 a"),
        ("mget a b", "-CROSSSLOT"), ("mset {a}x 1 {a}y 2", "+OK"), ("blpop {a}l b 0", "-CROSSSLOT"), ("nothing", "-ERR unknown"),
        ("multi", "+OK"), ("ping", "+QUEUED"), ("incr a", "+QUEUED"), ("exec", "*2 +PONG :2"),
        ("multi", "+OK"), ("incr a", "+QUEUED"), ("incr b", "+QUEUED"), ("exec", "-CROSSSLOT"), ("get a", "$1 2"),
        ("multi", "+OK"), ("incr a", "+QUEUED"), ("flushall", "-CROSSSLOT"), ("exec", "-EXECABORT"),
        ("multi", "+OK"), ("dbsize", "-CROSSSLOT"), ("incr a", "+QUEUED"), ("exec", "-EXECABORT"), ("get a", "$1 2"),
        ("watch a", "+OK"), ("watch b", "-CROSSSLOT"), ("get b", "$1 2"), ("incr a", ":3"), ("multi", "+OK"), ("exec", "*-1"),
        ("watch a", "+OK"), ("incr a", ":4"), ("multi", "+OK"), ("discard", "+OK"), ("multi", "+OK"), ("incr a", "+QUEUED"), ("exec", "*1 :5"),
        ("multi", "+OK"), ("select 2", "+QUEUED"), ("mset a 7 b 8", "+QUEUED"), ("exec", "*2 +OK +OK"), ("mget a b", "*2 $1 7 $1 8"),
        ("select 1", "+OK"), ("dbsize", ":0"), ("select 99", "-ERR"), ("set b 9", "+OK"), ("move b 3", "-CROSSSLOT"),
        ("hello 3 setname shop", "%"), ("select 2", "+OK"), ("get nothing", "_"), ("client getname", "$4 shop"),
        ("reset", "+RESET"), ("get b", "$1 2"), ("get nothing", "$-1"), ("members list", "-ERR this command concerns one group"),
        ("script load return(1)", "$40"), ("flushall", "+OK"), ("dbsize", ":0"), ("randomkey", "$-1"),
    ]);
    client.send_raw(b"client reply skip\r\nincr a\r\nclient reply off\r\nincr b\r\ndbsize\r\n");
    answers(&mut client, &[("client reply on", "+OK"), ("dbsize", ":2")]);
    let sha = text(&call(&mut client, "script load return(2)"));
    answers(
        &mut client,
        &[
            (&format!("evalsha {sha} 1 a"), ":2"),
            (&format!("evalsha {sha} 1 b"), ":2"),
            (&format!("script exists {sha} x"), "*2 :1 :0"),
        ],
    );
    answers(
        &mut machines.groups[0][0].client(),
        &[
            ("get b", "$1 1"),
            ("set a 1", "-WRONGGROUP the key belongs to group 2"),
            ("blpop a 0", "-WRONGGROUP"),
        ],
    );
    answers(&mut client, &[("quit", "+OK")]);
    assert_eq!(client.receive(), None);
}

/// Otherwise a health check of a library would keep the commands for all other groups waiting.
#[test]
fn a_command_for_any_group_leaves_one_that_hangs() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&["--wait", "1h"]);
    let mut client = proxy.client();
    answers(&mut client, &[("set b 1", "+OK"), ("set a 2", "+OK")]);
    machines.groups[1][0].signal(Signal::STOP);
    answers(&mut client, &[("ping", "+PONG"), ("select 0", "+OK"), ("get b", "$1 1")]);
}

#[test]
fn a_subscriber_hears_all_groups() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let (mut subscriber, mut writer) = (proxy.client(), proxy.client());
    answers(
        &mut subscriber,
        &[("subscribe news", "*3 $9 subscribe $4 news :1"), ("psubscribe x*", "*3 $10 psubscribe $2 x* :2")],
    );
    for key in ["a", "b"] {
        assert_eq!(writer.call(&["EVAL", "redis.call('publish', 'news', KEYS[1])", "1", key]), Frame::Null);
        assert_eq!(items(subscriber.receive().unwrap())[2], bulk(key));
    }
    assert_eq!(call(&mut writer, "publish news once"), Frame::Integer(1));
    assert_eq!(items(subscriber.receive().unwrap())[2], bulk("once"));
    answers(
        &mut subscriber,
        &[
            ("ping", "*2 $4 pong"),
            ("unsubscribe", "*3 $11 unsubscribe $4 news :1"),
            ("punsubscribe", "*3 $12 punsubscribe $2 x* :0"),
            ("get a", "$-1"),
        ],
    );

    machines.kill_group(2);
    proxy.has_logged("no server answers");
    answers(&mut subscriber, &[("subscribe news", "*3 $9 subscribe")]);
    machines.start_group(2);
    assert_eq!(subscriber.receive(), None, "it would miss the messages of group 2");
}

#[test]
fn a_client_that_caches_hears_of_changes_in_all_groups() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let mut writer = proxy.client();
    for mode in ["client tracking on", "client tracking on bcast"] {
        let mut reader = proxy.client();
        answers(&mut reader, &[("hello 3", "%"), (mode, "+OK"), ("exists a", ":"), ("exists b", ":")]);
        for key in ["a", "b"] {
            assert_eq!(writer.call(&["SET", key, "1"]), ok());
            assert_eq!(items(reader.receive().unwrap()), [bulk("invalidate"), Frame::Array(vec![bulk(key)])]);
        }
    }
}

#[test]
fn no_element_is_taken_for_a_client_that_has_gone() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let blocked = |count: &str| {
        eventually("the worker", || machines.groups[1][0].info("blocked_clients") == count);
    };
    let mut worker = proxy.client();
    worker.send_raw(b"blpop a 0\r\nget b\r\n");
    blocked("1");
    drop(worker);
    blocked("0");
    answers(&mut proxy.client(), &[("rpush a job", ":1"), ("llen a", ":1")]);
}

#[test]
fn users_change_in_all_groups_or_in_none() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&["--wait", "1s"]);
    let (mut admin, mut shop) = (proxy.client(), proxy.client());
    answers(&mut admin, &[("acl setuser shop on >secret ~a ~b +get", "+OK")]);
    answers(
        &mut shop,
        &[
            ("auth shop secret", "+OK"),
            ("get a", "$-1"),
            ("get b", "$-1"),
            ("set a 1", "-NOPERM"),
            ("set b 1", "-NOPERM"),
        ],
    );
    machines.kill_group(1);
    proxy.has_logged("no server answers");
    answers(
        &mut admin,
        &[("acl deluser shop", "-CLUSTERDOWN this command needs all groups, and group 1 cannot serve")],
    );
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        ("auth shop secret", "+OK"), ("get b", "-ERR the command was not sent"), ("get a", "$-1"),
        ("multi", "+OK"), ("get b", "+QUEUED"), ("exec", "-EXECABORT"),
    ]);
    let mut patient = proxy.client();
    answers(&mut patient, &[("multi", "+OK"), ("incr b", "+QUEUED"), ("exec", "-EXECABORT")]);
    machines.start_group(1);
    proxy.has_logged("answers again");
    answers(&mut patient, &[("incr b", ":1")]);
}

/// Counts in one key until it is told to stop. Each answer must be the next number.
fn pay(port: u16, (database, key): (u8, &str), paid: &AtomicU64, is_over: &AtomicBool) {
    let mut client = Client::connect(port);
    assert_eq!(client.call(&["SELECT", &database.to_string()]), ok());
    while !is_over.load(Ordering::Relaxed) {
        let next = paid.load(Ordering::Relaxed) + 1;
        assert_eq!(
            client.call(&["INCR", key]),
            Frame::Integer(next.cast_signed()),
            "database {database}, key {key}"
        );
        paid.store(next, Ordering::Relaxed);
    }
}

#[test]
fn each_payment_counts_once_while_servers_and_a_whole_group_die() {
    let mut machines = Machines::start(3, 3, &[]);
    let proxies = [machines.proxy(&[]), machines.proxy(&[])];
    let keys = [(0, "b"), (0, "c"), (0, "a"), (2, "k"), (1, "k"), (3, "k")];
    let group_of = |at: usize| Sharding::new(3, false).unwrap().group_of(keys[at].0, keys[at].1.as_bytes());
    assert_eq!([0, 1, 2, 3, 4, 5].map(group_of), [1, 2, 3, 1, 2, 3]);
    let (paid, is_over) = (keys.map(|_| AtomicU64::new(0)), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for (at, key) in keys.into_iter().enumerate() {
            let (port, paid, is_over) = (proxies[at % 2].port, &paid[at], &is_over);
            scope.spawn(move || pay(port, key, paid, is_over));
        }
        let _over = Over(&is_over);
        let go_on = |down: u8| {
            let before = paid.each_ref().map(|count| count.load(Ordering::Relaxed));
            for at in (0..keys.len()).filter(|at| group_of(*at) != down) {
                let enough = before[at] + 20;
                eventually("more payments", || paid[at].load(Ordering::Relaxed) >= enough);
            }
        };
        for (machine, group) in (0..3).flat_map(|machine| (1..=3).map(move |group| (machine, group))) {
            go_on(0);
            machines.restart(machine, group);
        }
        go_on(0);
        machines.kill_group(2);
        go_on(2);
        let (code, out, _) = run(&["status", "--groups", "3", "--servers", &machines.addresses()], b"");
        assert!(
            code == 1 && out.starts_with("Not serving: group 2 of 3.\n") && out.contains("\nGroup 1: "),
            "{out}"
        );
        machines.start_group(2);
        go_on(0);
    });
}

#[test]
fn a_server_does_not_start_with_the_data_of_another_group() {
    let mut machines = Machines::start(1, 2, &[]);
    let (proxy, plan) = (machines.proxy(&[]), machines.plans[0].clone());
    answers(&mut proxy.client(), &[("set a 1", "+OK")]);
    // Group 1 finds its number in its log, and group 2 in a snapshot.
    succeeds(&["snapshot", "--servers", &format!("127.0.0.1:{}", plan.port + 20)]);
    (1..=2).for_each(|group| machines.kill_group(group));
    let swap = || {
        for (from, to) in [("group-1", "aside"), ("group-2", "group-1"), ("aside", "group-2")] {
            std::fs::rename(plan.data.join(from), plan.data.join(to)).unwrap();
        }
    };
    swap();
    for (group, found) in [(1, 2), (2, 1)] {
        let (code, log) = machines.server(0, group).ended();
        assert!(
            code == Some(1) && log.contains(&format!("start it with --group {found} --groups 2")),
            "{log}"
        );
    }
    swap();
    assert!(Plan { flags: Vec::new(), ..plan }.refused().1.contains("has the data of group 1"));
    (1..=2).for_each(|group| machines.start_group(group));
    answers(&mut proxy.client(), &[("get a", "$1 1")]);
}

/// Otherwise, writes could go to a group and to its restored copy.
#[test]
fn a_proxy_keeps_to_the_cluster_that_it_knows() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&["--wait", "1s"]);
    answers(&mut proxy.client(), &[("set a 1", "+OK")]);
    machines.kill_group(2);
    std::fs::rename(machines.plans[0].data.join("group-2"), machines.directory.path().join("old")).unwrap();
    machines.start_group(2);
    let mut client = proxy.client();
    eventually("the reason", || text(&call(&mut client, "set a 2")).contains("restart the program"));
    answers(&mut machines.proxy(&[]).client(), &[("get a", "$-1")]);

    let other = Machines::start(1, 2, &[]);
    let both = format!("{},{}", machines.addresses(), other.addresses());
    let proxy = Server::proxy(&both, &["--groups", "2", "--wait", "1s"]);
    assert!(text(&call(&mut proxy.client(), "set b 1")).contains("both claim to be group 1"));
}
