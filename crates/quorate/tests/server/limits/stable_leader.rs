//! Heavy work causes no leader changes: disks on which a sync takes half a second, values of 8 MiB,
//! snapshots, and clients that are many, read nothing, or ask for a lot.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_harness::{Client, Cluster, Over, Preload, eventually, ok, wait_for};
use quorate_resp::Frame;

const MIB: usize = 1 << 20;

/// Each server's view of the leader and the term.
fn led(cluster: &Cluster) -> Vec<(String, String)> {
    let servers = cluster.servers.iter().flatten();
    servers.map(|server| (server.info("raft_leader"), server.info("raft_term"))).collect()
}

/// Checks that there is no leader change during `trouble`.
#[track_caller]
fn is_steady(cluster: &Cluster, trouble: impl FnOnce()) {
    cluster.leader();
    let before = wait_for("one leader by all accounts", || {
        let led = led(cluster);
        led.iter().all(|account| *account == led[0]).then_some(led)
    });
    trouble();
    assert_eq!(led(cluster), before, "leaders and terms");
}

/// Writes small values to every server, one at a time, during `work`. Returns how many.
fn while_others_write<T>(cluster: &Cluster, work: impl FnOnce() -> T) -> (T, usize) {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let write = |mut client: Client| {
            let over = &over;
            scope.spawn(move || {
                let mut count = 0;
                while !over.load(Ordering::Relaxed) {
                    assert_eq!(client.call(&["SET", "small", "value"]), ok());
                    count += 1;
                }
                count
            })
        };
        let writers: Vec<_> = cluster.servers.iter().flatten().map(|server| write(server.client())).collect();
        let until = Over(&over);
        let done = work();
        drop(until);
        (done, writers.into_iter().map(|writer| writer.join().unwrap()).sum())
    })
}

#[test]
fn syncs_of_half_a_second_cause_no_leader_change_needs_preloading() {
    let directory = tempfile::tempdir().unwrap();
    let switch = directory.path().join("slow");
    let mut cluster = Cluster::plan(3, &[]);
    cluster.servers =
        cluster.plans.iter().map(|plan| Some(plan.start_with(Preload::SlowDisk(&switch)))).collect();
    cluster.serving();
    is_steady(&cluster, || {
        std::fs::write(&switch, "").unwrap();
        let mut client = cluster.server(cluster.leader()).client();
        let ((), others) = while_others_write(&cluster, || {
            for _ in 0..6 {
                assert_eq!(client.call(&["SET", "k", "v"]), ok());
            }
        });
        let syncs = std::fs::metadata(&switch).unwrap().len();
        std::fs::remove_file(&switch).unwrap();
        println!("{others} other writes, {syncs} slow syncs");
        // Each of the six writes has waited for at least two servers.
        assert!(syncs >= 12, "{syncs}");
    });
}

#[test]
fn values_of_8_mib_cause_no_leader_change() {
    const VALUES: usize = 12;
    let cluster = Cluster::start(3);
    is_steady(&cluster, || {
        let value = vec![b'x'; 8 * MIB - 64];
        let ((), others) = while_others_write(&cluster, || {
            std::thread::scope(|scope| {
                for server in cluster.servers.iter().flatten() {
                    let (mut client, value) = (server.client(), &value);
                    scope.spawn(move || {
                        for number in 0..VALUES {
                            let key = format!("big{}", number % 2);
                            assert_eq!(client.call(&[b"SET", key.as_bytes(), value]), ok());
                        }
                    });
                }
            });
        });
        println!("{others} small writes beside {} of 8 MiB", 3 * VALUES);
        assert!(others > 0);
    });
}

#[test]
fn snapshots_of_many_keys_cause_no_leader_change() {
    const KEYS: usize = 100_000;
    const BATCH: usize = 1_000;
    let cluster = Cluster::start(3);
    let mut client = cluster.server(cluster.leader()).client();
    client.set_in_pipelines(BATCH, (0..KEYS).map(|key| (format!("key:{key:012}"), "x".repeat(100))));
    is_steady(&cluster, || {
        let taken = || -> u64 {
            let servers = cluster.servers.iter().flatten();
            servers.map(|server| server.number("quorate_snapshots_taken")).min().unwrap()
        };
        let before = taken();
        let ((), others) = while_others_write(&cluster, || {
            for server in cluster.servers.iter().flatten() {
                server.client().call(&["BGSAVE"]);
            }
            eventually("a snapshot of each", || taken() > before);
        });
        println!("{others} writes while all three took a snapshot");
    });
}

/// Each client asks for much more than the sockets hold, and reads nothing.
#[test]
fn clients_that_do_not_read_cause_no_leader_change() {
    const READS: usize = 200;
    let cluster = Cluster::start(3);
    let value = vec![b'x'; MIB];
    assert_eq!(cluster.server(0).client().call(&[b"SET", b"big".as_slice(), &value]), ok());
    is_steady(&cluster, || {
        let deaf: Vec<Client> = cluster
            .servers
            .iter()
            .flatten()
            .flat_map(|server| [server.client(), server.client()])
            .map(|mut client| {
                (0..READS).for_each(|_| client.send(&["GET", "big"]));
                client
            })
            .collect();
        let mut client = cluster.server(cluster.leader()).client();
        let ((), others) = while_others_write(&cluster, || {
            for number in 0..2_000 {
                assert_eq!(client.call(&["SET", "k", &number.to_string()]), ok());
            }
        });
        assert!(others > 0);
        for mut client in deaf {
            assert!(matches!(client.receive(), Some(Frame::Bulk(_))), "it was served all the same");
        }
    });
}

/// Together the answers are many times larger than what the main loop may write in one loop iteration.
#[test]
fn many_clients_that_ask_for_large_values_cause_no_leader_change() {
    const CLIENTS: usize = 800;
    let cluster = Cluster::start(3);
    let leader = cluster.server(cluster.leader());
    let value = vec![b'x'; MIB];
    assert_eq!(leader.client().call(&[b"SET", b"big".as_slice(), &value]), ok());
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| leader.client()).collect();
    is_steady(&cluster, || {
        for _ in 0..3 {
            clients.iter_mut().for_each(|client| client.send(&["GET", "big"]));
            for client in &mut clients {
                let Some(Frame::Bulk(bytes)) = client.receive() else { panic!("no value") };
                assert!(bytes == value);
            }
        }
    });
}

/// The main loop does not see these commands, but it only runs after all connections that are ready.
#[test]
fn commands_that_need_no_replica_cause_no_leader_change() {
    const IDLE: usize = 500;
    const BUSY: usize = 200;
    let cluster = Cluster::start(3);
    let leader = cluster.server(cluster.leader());
    let idle: Vec<Client> = (0..IDLE).map(|_| leader.client()).collect();
    let mut busy: Vec<Client> = (0..BUSY).map(|_| leader.client()).collect();
    is_steady(&cluster, || {
        let mut silent = leader.client();
        silent.send(&["CLIENT", "REPLY", "OFF"]);
        silent.send_raw(&b"CLIENT LIST\r\n".repeat(4_000));
        silent.send(&["CLIENT", "REPLY", "ON"]);
        let pings = b"PING\r\n".repeat(10_000);
        busy.iter_mut().for_each(|client| client.send_raw(&pings));
        for client in &mut busy {
            for _ in 0..10_000 {
                assert_eq!(client.receive(), Some(Frame::Simple("PONG".into())));
            }
        }
        assert_eq!(silent.receive(), Some(ok()));
    });
    drop(idle);
}
