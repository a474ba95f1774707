//! Logs that are longer than the 32 MiB that stay in memory: who continues from the disk, and what happens if
//! the disk has damaged them.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_harness::{Client, Cluster, Over, Preload, Server, eventually, ok, succeeds};
use quorate_resp::Frame;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::backup::archive::{Keeper, directory, history};
use crate::cluster::members::cases::join;
use crate::cluster::snapshots::same_digests;

const VALUE_BYTES: usize = 100_000;
/// These keys make 60 MB of data.
const KEYS: usize = 600;

/// Sets the first `count` keys.
fn write(client: &mut Client, count: usize) {
    client.set_keys(count, &"v".repeat(VALUE_BYTES));
}

fn snapshot(cluster: &Cluster, at: usize) {
    let server = cluster.plans[at].address();
    succeeds(&["snapshot", "--servers", &server, "--timeout", "60s"]);
}

#[test]
fn a_server_and_an_archiver_that_were_away_continue_from_the_log_on_disk() {
    let (directory, archive) = directory();
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let (away, servers) = (cluster.other(leader), cluster.plans[leader].address());
    let mut client = cluster.server(leader).client();
    let keeper = Keeper::start(directory.path(), &servers);
    assert_eq!(client.call(&["SET", "first", "1"]), ok());
    history(&archive, &["--key", "first"]);
    drop(keeper);
    write(&mut client, KEYS);
    same_digests(&cluster);
    let last = client.number("raft_last");
    cluster.take(away).kill();
    write(&mut client, KEYS * 3 / 4);
    snapshot(&cluster, leader);
    assert!(client.number("raft_snapshot") > last);
    eventually("a short log in memory", || client.number("quorate_memory_log") <= 33 << 20);

    cluster.restart(away);
    same_digests(&cluster);
    assert_eq!(cluster.server(away).info("quorate_snapshots_installed"), "0");
    assert_eq!(client.call(&["SET", "last", "1"]), ok());
    let _keeper = Keeper::start(directory.path(), &servers);
    history(&archive, &["--key", "last"]);
    assert!(!fs::read_to_string(directory.path().join("said")).unwrap().contains("gap"));
}

#[test]
fn a_start_needs_little_memory_for_a_long_log_and_frees_its_snapshot() {
    let mut cluster = Cluster::start_with(1, &["--log-max", "1GiB"]);
    let mut client = cluster.server(0).client();
    write(&mut client, 1);
    snapshot(&cluster, 0);
    (0..30).for_each(|_| write(&mut client, 100));
    assert!(client.number("quorate_log_bytes") >= 300_000_000);
    cluster.kill_and_restart(0);
    cluster.server(0).serving();
    // The data has 10 MB.
    assert!(cluster.server(0).peak_bytes() < 112_000_000, "{}", cluster.server(0).peak_bytes());
    snapshot(&cluster, 0);
    let files = fs::read_dir(format!("/proc/{}/fd", cluster.server(0).pid().as_raw_nonzero())).unwrap();
    let open: Vec<_> = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok()).collect();
    assert!(!open.iter().any(|path| path.to_string_lossy().ends_with(".snap (deleted)")), "{open:?}");
}

#[test]
fn only_sigterm_replaces_a_long_log_by_a_snapshot() {
    let mut cluster = Cluster::start(3);
    let stop_leader = |cluster: &mut Cluster, count, signal| {
        let at = cluster.leader();
        write(&mut cluster.server(at).client(), count);
        let applied = cluster.server(at).number("raft_applied");
        let server = cluster.take(at);
        server.signal(signal);
        let (code, log) = server.ended();
        assert_eq!(code, Some(0), "{log}");
        cluster.restart(at);
        same_digests(cluster);
        cluster.server(at).number("raft_snapshot") >= applied
    };
    assert!(!stop_leader(&mut cluster, 1, Signal::TERM), "the log is short");
    assert!(!stop_leader(&mut cluster, 100, Signal::INT));
    assert!(stop_leader(&mut cluster, 100, Signal::TERM));
}

#[test]
fn a_planned_stop_deletes_the_log_that_was_kept_for_absent_servers() {
    let mut cluster = Cluster::start(3);
    write(&mut cluster.server(0).client(), 2 * KEYS);
    let first = cluster.plans[0].data.join("log-0000000001");
    assert!(first.exists());
    assert!(cluster.take(0).stop().success());
    assert!(!first.exists());
    cluster.restart(0);
    same_digests(&cluster);
}

/// Sends SIGTERM to a single server with a long log, whose disk has this fault.
fn stop_with_fault(directory: &TempDir, fault: &str) -> (Cluster, Server) {
    let faults = directory.path().join("faults");
    let mut cluster = Cluster::plan(1, &[]);
    cluster.plans[0].data = directory.path().join("group-1");
    let server = cluster.plans[0].start_with(Preload::BrokenDisk(&faults));
    server.serving_at_newest_level();
    write(&mut server.client(), 2 * KEYS);
    fs::write(&faults, fault).unwrap();
    server.signal(Signal::TERM);
    (cluster, server)
}

fn assert_restart_has_all_keys(mut cluster: Cluster) {
    cluster.restart(0);
    cluster.server(0).serving();
    assert_eq!(
        cluster.server(0).client().call(&["DBSIZE"]),
        Frame::Integer(i64::try_from(2 * KEYS).unwrap())
    );
}

#[test]
fn a_disk_that_fails_during_a_planned_stop_is_reported_needs_preloading() {
    for fault in ["snapshots-break", "deletions-break"] {
        let directory = TempDir::new().unwrap();
        let (cluster, server) = stop_with_fault(&directory, fault);
        let (code, log) = server.ended();
        assert!(code == Some(4) && log.contains("because its disk failed"), "{fault}: {code:?}, {log}");
        assert_restart_has_all_keys(cluster);
    }
}

#[test]
fn a_server_has_left_its_cluster_before_its_last_snapshot_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let (cluster, server) = stop_with_fault(&directory, "snapshots-hang");
    server.has_logged("writing a snapshot");
    for address in [cluster.plans[0].address(), cluster.plans[0].peer_address()] {
        assert!(TcpStream::connect(&address).is_err(), "{address} is open");
    }
    server.signal(Signal::TERM);
    server.has_logged("stopping at once");
    assert_eq!(server.ended().0, Some(0));
    assert_restart_has_all_keys(cluster);
}

#[test]
fn a_second_signal_does_not_wait_for_the_deletion_of_the_log_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let (cluster, server) = stop_with_fault(&directory, "deletions-hang");
    server.has_logged("waiting until the log");
    server.signal(Signal::TERM);
    server.has_logged("stopping at once");
    assert_eq!(server.ended().0, Some(0));
    assert_restart_has_all_keys(cluster);
}

/// Between two snapshots, the log holds a sixtieth of the data.
#[test]
fn a_new_server_needs_one_snapshot_while_a_client_writes_at_full_speed() {
    let mut cluster = Cluster::start_with(3, &["--log-max", "1MiB"]);
    let leader = cluster.leader();
    let mut client = cluster.server(leader).client();
    write(&mut client, KEYS);
    let new = join(&mut cluster, 4);
    let (old, address) = ((cluster.other(leader) + 1).to_string(), cluster.plans[new].peer_address());
    let (servers, is_over) = (cluster.addresses(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _over = Over(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                write(&mut client, 10);
            }
        });
        succeeds(&["members", "replace", &old, "4", &address, "--servers", &servers]);
    });
    assert_eq!(cluster.server(new).info("quorate_snapshots_installed"), "1");
}

#[test]
fn a_damaged_segment_is_reported_and_the_follower_gets_a_snapshot() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let away = cluster.other(leader);
    cluster.take(away).kill();
    let mut client = cluster.server(leader).client();
    write(&mut client, KEYS);
    eventually("a short log in memory", || client.number("quorate_memory_log") <= 33 << 20);
    let segment = cluster.plans[leader].data.join("log-0000000002");
    fs::File::options().write(true).open(&segment).unwrap().write_all_at(b"rot", 1 << 20).unwrap();
    cluster.restart(away);
    same_digests(&cluster);
    assert_eq!(cluster.server(away).info("quorate_snapshots_installed"), "1");
    cluster.server(leader).has_logged("log-0000000002 at offset ");
    eventually("the deletion of the segment", || !segment.exists());
    cluster.kill_and_restart(leader);
    same_digests(&cluster);
}
