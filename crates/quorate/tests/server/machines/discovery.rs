//! Proxies, tools and the archiver find the groups from the address of one machine.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use quorate_harness::{Fleet, Server, eventually, host, ok, text, wait_for};
use quorate_keyspace::levels::LEVEL_MAX;
use rustix::process::Signal;

use super::payments;

#[test]
fn processes_that_were_off_while_all_servers_moved_find_the_groups_again() {
    let mut fleet = Fleet::bootstrap(2);
    let one = format!("--servers {}:{}", host(1), fleet.ports[0]);
    let frozen = fleet.proxy(1, &[]);
    let paid = super::Shop::open(fleet.proxy(1, &[])).close().to_string();
    std::fs::create_dir(fleet.path("archive")).unwrap();
    let archiver = fleet.spawn(&mut fleet.command(1, &format!("backup --continuous --to archive {one}")));
    fleet.says(1, "status", "s behind\n2 ");
    fleet.start([4, 5, 6]);
    [&frozen, &archiver].into_iter().for_each(|process| process.signal(Signal::STOP));
    fleet.succeeds(1, "machines remove #1 #2 #3 --yes");
    [2, 3].into_iter().for_each(|number| fleet.kill(number));
    [&frozen, &archiver].into_iter().for_each(|process| process.signal(Signal::CONT));

    for proxy in [&frozen, &fleet.proxy(1, &[])] {
        assert_eq!(payments(&mut proxy.client()), [paid.clone(), paid.clone()]);
    }
    assert!(fleet.succeeds(1, &format!("members list --group 2 {one}")).contains("127.0.1.6"));
    fleet.succeeds(1, &format!("put {{b}}after-the-move 1 {one}"));
    fleet.says(1, "history archive/group-1", "after-the-move");
    fleet.says(1, &format!("status {one}"), "Healthy: all 2 groups.");

    let snapshots = |named: usize| {
        let line = format!("snapshot --group 1 --servers {}:{}", host(named), fleet.ports[0]);
        fleet.succeeds(1, &line).lines().count()
    };
    assert_eq!([4, 1].map(snapshots), [1, 3], "only a named member takes a snapshot");

    let blind = fleet.proxy(1, &["--no-discovery", "--wait", "1s"]);
    assert!(text(&blind.client().call(&["GET", "a"])).contains("no server"));
    assert_eq!(fleet.run(1, &format!("members list --group 2 --no-discovery --timeout 1s {one}")).0, 1);
}

#[test]
fn an_archiver_that_starts_without_a_map_finds_the_groups_later() {
    let mut fleet = Fleet::bootstrap(2);
    std::fs::create_dir(fleet.path("archive")).unwrap();
    let line =
        format!("backup --continuous --to archive --groups 2 --servers {}:{}", host(4), fleet.ports[0]);
    let archiver = fleet.spawn(&mut fleet.command(1, &line));
    archiver.has_logged("Connection refused");
    fleet.start([4]);
    fleet.succeeds(1, "put {b}found 1");
    fleet.says(1, "history archive/group-1", "found");
}

#[test]
fn a_stranger_at_a_learned_address_gets_no_password() {
    let mut fleet = Fleet::bootstrap(2);
    assert_eq!(fleet.client(1).call(&["ACL", "SETUSER", "shop", "on", ">the-secret", "~*", "+@all"]), ok());
    std::fs::write(fleet.path("password"), "the-secret").unwrap();
    let password = fleet.path("password").display().to_string();
    let proxy = fleet.proxy(1, &["--user", "shop", "--password-file", &password]);
    eventually("the map", || text(&proxy.client().call(&["GROUP", "MAP"])).contains("127.0.1.3"));
    fleet.kill(3);
    let stranger = wait_for("the address", || TcpListener::bind((host(3), fleet.ports[0] + 10)).ok());
    // Now the proxy must look for another server of group 1, and so must the tool.
    fleet.succeeds(1, "machines stop --group 1");
    let line = format!(
        "members list --group 1 --user shop --password-file {password} --servers {}:{}",
        host(1),
        fleet.ports[0]
    );
    let _tool = fleet.spawn(&mut fleet.command(1, &line));
    // The stranger claims to be group 1 of another cluster.
    let claim = format!("*5\r\n:1\r\n:2\r\n$5\r\nother\r\n:1\r\n:{LEVEL_MAX}\r\n");
    for stream in stranger.incoming().take(20) {
        let (mut stream, mut heard) = (stream.unwrap(), Vec::new());
        // The other side may have left already.
        let _ = stream.write_all(claim.as_bytes());
        let _ = stream.read_to_end(&mut heard);
        assert!(!String::from_utf8_lossy(&heard).contains("the-secret"), "{}", heard.escape_ascii());
    }
}

/// Regression: the proxy blamed its flags for the servers of group 1, which it had found by itself.
#[test]
fn a_proxy_in_front_of_the_machines_says_why_it_does_not_use_the_servers_of_a_group() {
    let mut fleet = Fleet::bootstrap(2);
    let proxy = Server::proxy(&format!("{}:{}", host(1), fleet.ports[0]), &["--wait", "1s"]);
    proxy.has_logged("serving on");
    [2, 3].into_iter().for_each(|number| fleet.kill(number));
    let of_group_1 = format!("{}:{}: ", host(1), fleet.ports[0] + 10);
    let error = wait_for("an error that names the server", || {
        Some(text(&proxy.client().call(&["INCR", "n"]))).filter(|error| error.contains(&of_group_1))
    });
    assert!(error.contains(&format!("{of_group_1}its cluster is sharded")), "{error}");
}
