//! Data directories that a server must refuse: the error says why, and nothing in them changes.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_harness::{Cluster, Outcome, Plan, assert_says, bulk, eventually, free_port, ok, text};
use quorate_resp::Frame;
use tempfile::TempDir;

#[test]
fn two_servers_cannot_use_one_directory() {
    let directory = TempDir::new().unwrap();
    let first = Plan::alone(directory.path()).start();
    let (status, log) = Plan::alone(directory.path()).refused();
    assert_eq!(status, 1);
    assert!(
        log.contains(&directory.path().display().to_string()) && log.contains("in use by another server"),
        "{log}"
    );
    first.serving();
}

#[test]
fn the_directory_of_another_node_is_refused() {
    let mut cluster = Cluster::start(3);
    cluster.take(0).stop();
    let mut plan = cluster.plans[0].clone();
    plan.id = 2;
    plan.port = free_port();
    plan.flags = vec!["--peer-listen".to_owned(), plan.peer_address()];
    plan.refused().failed_with("belongs to server 1, but server 2 was started on it");
    cluster.restart(0);
    cluster.server(0).serving();
}

/// The cluster decides which servers are members, not a later `--peers`.
#[test]
fn a_later_peers_flag_does_not_add_a_member() {
    let (_directory, plan) = Plan::temporary();
    let server = plan.start_serving();
    server.stop();
    let mut other = plan.clone();
    other.peers.push_str(",2=127.0.0.1:1");
    let server = other.start_serving();
    server.has_logged("server 2 of --peers is not a member");
    server.has_logged("members add 2 127.0.0.1:1");
    assert_eq!(
        (server.info("raft_members"), server.info("quorate_peer_addresses")),
        ("1".into(), String::new())
    );
    server.stop();
    plan.start().serving();
}

#[test]
fn the_directory_of_another_cluster_is_refused_even_if_the_ids_are_the_same() {
    let (mut one, mut other) = (Cluster::start(3), Cluster::start(3));
    let mut client = one.server(1).client();
    assert_eq!(client.call(&["SET", "k", "one"]), ok());
    one.take(0).stop();
    other.take(0).stop();
    one.leader();
    let mut plan = one.plans[0].clone();
    plan.data.clone_from(&other.plans[0].data);
    let term = one.server(1).info("raft_term");
    let (status, log) = plan.refused();
    assert_eq!(status, 1, "{log}");
    let directory = plan.data.display().to_string();
    assert_says(&log, &["belongs to cluster", &directory, "--data"]);
    assert_eq!(client.call(&["GET", "k"]), bulk("one"));
    assert_eq!(one.server(1).info("raft_term"), term, "no one has heard of it");
    one.restart(0);
    other.restart(0);
    other.server(0).serving();
}

#[test]
fn an_empty_directory_with_a_known_id_is_refused_while_the_others_serve() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.server(0).client();
    assert_eq!(client.call(&["SET", "k", "v"]), ok());
    cluster.take(2).kill();
    std::fs::remove_dir_all(&cluster.plans[2].data).unwrap();
    cluster.restart(2);
    let mut refused = cluster.server(2).client();
    eventually("the refusal", || refused.info("quorate_standing") == "joining");
    assert!(!refused.info("quorate_notice").is_empty());
    for command in [&["GET", "k"][..], &["SET", "k", "w"]] {
        let answer = text(&refused.call(command));
        assert!(answer.starts_with("TRYAGAIN "), "{answer}");
    }
    assert_eq!(refused.call(&["PING"]), Frame::simple("PONG"));
    assert_eq!(client.call(&["APPEND", "k", "w"]), Frame::Integer(2));
    // The refused server does not count towards a majority.
    cluster.take(1).kill();
    let answer = text(&client.call(&["SET", "k", "x"]));
    assert!(answer.starts_with("CLUSTERDOWN") || answer.starts_with("INDOUBT"), "{answer}");
}

#[test]
fn founding_waits_for_all_servers_and_names_the_missing_ones() {
    let mut cluster = Cluster::start(3);
    for at in 0..3 {
        cluster.take(at).kill();
        std::fs::remove_dir_all(&cluster.plans[at].data).unwrap();
    }
    cluster.restart(0);
    cluster.restart(1);
    let mut client = cluster.server(0).client();
    eventually("founding", || client.info("quorate_notice").ends_with("waiting for server 3"));
    assert_eq!(client.info("quorate_standing"), "founding");
    client.is_refused(&["SET", "k", "v"], "TRYAGAIN ");
    cluster.restart(2);
    eventually("service", || client.call(&["SET", "k", "v"]) == ok());
}

/// The oldest segment of the log.
pub(crate) fn segment(directory: &Path) -> PathBuf {
    let mut files: Vec<PathBuf> = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.metadata().unwrap().len() >= 1 << 20)
        .collect();
    files.sort();
    files.swap_remove(0)
}

/// A stopped single server with some data.
fn written(directory: &Path) -> Plan {
    let plan = Plan::alone(directory);
    let server = plan.start_serving();
    let mut client = server.client();
    client.set_keys(100, "some value");
    assert_eq!(server.stop().code(), Some(0));
    plan
}

#[test]
fn a_flipped_bit_in_the_log_is_reported() {
    let directory = TempDir::new().unwrap();
    let plan = written(directory.path());
    let path = segment(directory.path());
    let file = OpenOptions::new().read(true).write(true).open(&path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 3_000).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 3_000).unwrap();
    let (status, log) = plan.refused();
    assert_eq!(status, 1);
    let name = path.file_name().unwrap().to_str().unwrap();
    assert!(log.contains("damaged") && log.contains(name), "{log}");
    assert!(log.contains("To recover: restore a backup"), "{log}");
    // Nothing was changed: with the original bit, all data is there.
    file.write_all_at(&byte, 3_000).unwrap();
    let server = plan.start_serving();
    assert_eq!(server.client().call(&["DBSIZE"]), Frame::Integer(100));
}

#[test]
fn a_truncated_log_is_reported() {
    let directory = TempDir::new().unwrap();
    let plan = written(directory.path());
    let path = segment(directory.path());
    File::options().write(true).open(&path).unwrap().set_len(5_000).unwrap();
    let (status, log) = plan.refused();
    assert_eq!(status, 1);
    assert!(log.contains(path.file_name().unwrap().to_str().unwrap()) && log.contains("5000 bytes"), "{log}");
}

#[test]
fn a_log_without_an_identity_is_reported() {
    let directory = TempDir::new().unwrap();
    let plan = written(directory.path());
    std::fs::remove_file(directory.path().join("identity")).unwrap();
    plan.refused().failed_with("identity");
}

#[test]
fn a_directory_that_is_a_file_is_reported() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (status, log) = Plan::alone(file.path()).refused();
    assert_eq!(status, 1);
    assert!(log.contains(&file.path().display().to_string()), "{log}");
}

#[test]
fn a_client_port_in_use_is_reported() {
    let (_directory, mut plan) = Plan::temporary();
    // The process of another test that is just starting may still hold this port.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    plan.port = taken.local_addr().unwrap().port();
    plan.refused().failed_with(&format!("--listen 127.0.0.1:{}", plan.port));
}
