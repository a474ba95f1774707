//! Servers with a lost directory, or an older copy of it: they neither vote nor serve, say what to do, and
//! join automatically once that is done.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

use quorate_harness::{Cluster, bulk, eventually, free_port, ok, quorate, run_suggested, suggested, text};
use quorate_resp::Frame;

use crate::cluster::members::cases::wipe;

/// Waits until the server reports this standing. Returns its notice.
fn stands(cluster: &Cluster, at: usize, standing: &str) -> String {
    let mut client = cluster.server(at).client();
    eventually(standing, || client.info("quorate_standing") == standing);
    let notice = client.info("quorate_notice");
    for command in [&["GET", "k"][..], &["SET", "k", "never"]] {
        assert_eq!(text(&client.call(command)), format!("TRYAGAIN {notice}"));
    }
    assert_eq!(client.call(&["PING"]), Frame::simple("PONG"));
    cluster.server(at).has_logged(&notice);
    notice
}

/// Checks that it serves, and that its vote counts.
fn is_healthy(cluster: &mut Cluster, at: usize, expected: &str) {
    let mut client = cluster.server(at).client();
    eventually("service", || client.call(&["GET", "k"]) == bulk(expected));
    assert_eq!(client.info("quorate_standing"), "member");
    eventually("its vote", || client.info("raft_members").split(',').any(|id| id == (at + 1).to_string()));
    let away = (0..3).find(|other| *other != at).unwrap();
    cluster.take(away).kill();
    eventually("service by two", || client.call(&["SET", "k", "by two"]) == ok());
}

pub(crate) fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        // The socket of the owner cannot be copied.
        if !file.file_type().unwrap().is_file() {
            continue;
        }
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[test]
fn a_server_with_a_deleted_directory_is_refused_until_it_is_rebuilt() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.server(0).client().call(&["SET", "k", "v"]), ok());
    wipe(&mut cluster, 2);
    let notice = stands(&cluster, 2, "joining");
    run_suggested(suggested(&notice));
    is_healthy(&mut cluster, 2, "v");
}

#[test]
fn rebuild_waits_for_a_server_that_has_not_started_yet() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.server(0).client().call(&["SET", "k", "v"]), ok());
    cluster.take(2).kill();
    std::fs::remove_dir_all(&cluster.plans[2].data).unwrap();
    let servers = cluster.addresses();
    let mut rebuild = quorate()
        .args(["members", "--servers", &servers, "--timeout", "60s", "rebuild", "3"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut notes = BufReader::new(rebuild.stderr.take().unwrap()).lines();
    assert!(notes.next().unwrap().unwrap().contains("server 3 does not answer: start it with an empty"));
    cluster.restart(2);
    let rest: Vec<String> = notes.map(Result::unwrap).collect();
    assert!(rebuild.wait().unwrap().success(), "{rest:?}");
    is_healthy(&mut cluster, 2, "v");
}

#[test]
fn a_server_with_an_older_copy_of_its_directory_is_refused_until_it_is_rebuilt() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.server(0).client().call(&["SET", "k", "v"]), ok());
    let aside = tempfile::tempdir().unwrap();
    let older = aside.path().join("older");
    cluster.take(2).kill();
    copy(&cluster.plans[2].data, &older);
    // The server continues with the original data directory.
    cluster.restart(2);
    let mut client = cluster.server(2).client();
    eventually("service", || client.call(&["SET", "k", "w"]) == ok());
    let heard =
        |at: usize| std::fs::metadata(cluster.plans[at].data.join("boots")).unwrap().len() >= 24 + 2 * 32;
    eventually("the others to hear of that boot", || heard(0) && heard(1));
    cluster.take(2).kill();
    std::fs::remove_dir_all(&cluster.plans[2].data).unwrap();
    std::fs::rename(&older, &cluster.plans[2].data).unwrap();
    cluster.restart(2);
    let notice = stands(&cluster, 2, "refused");
    assert!(notice.contains("an older copy"), "{notice}");
    run_suggested(suggested(&notice));
    is_healthy(&mut cluster, 2, "w");
    let names = std::fs::read_dir(&cluster.plans[2].data).unwrap().map(|file| file.unwrap().file_name());
    assert!(
        names.into_iter().any(|name| name.to_string_lossy().starts_with("before-")),
        "what was there is kept"
    );
}

/// As after a restore from volume snapshots: the copies reach the originals, and the originals reach each
/// other.
#[test]
fn copies_of_all_directories_that_run_elsewhere_do_not_disturb_the_originals() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.server(0).client().call(&["SET", "k", "v"]), ok());
    let elsewhere = tempfile::tempdir().unwrap();
    let mut copies: Vec<_> = (0..3)
        .map(|at| {
            let mut plan = cluster.plans[at].clone();
            plan.data = elsewhere.path().join(at.to_string());
            copy(&cluster.plans[at].data, &plan.data);
            plan.port = free_port();
            plan.flags = vec!["--peer-listen".to_owned(), format!("127.0.0.1:{}", free_port())];
            plan.spawn()
        })
        .collect();
    for (server, id) in copies.iter_mut().zip(1..) {
        server.ready(id);
        eventually("connections", || server.info("quorate_peers_connected") == "2");
    }
    for at in 0..3 {
        cluster.take(at).stop();
        cluster.restart(at);
        cluster.server(at).serving();
        let mut client = cluster.server(at).client();
        eventually("service", || client.call(&["SET", "k", "w"]) == ok());
    }
    for at in 0..3 {
        assert_eq!(cluster.server(at).info("quorate_standing"), "member");
        assert_eq!(cluster.server(at).client().call(&["GET", "k"]), bulk("w"));
    }
}
