//! Clients that wait for an element: `BLPOP` and its relatives.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_harness::{Client, Cluster, Server, bulk, eventually, ok, text, wait_closely, words};
use quorate_resp::Frame;

pub(super) fn are_blocked(server: &Server, count: usize) {
    eventually("clients that wait", || server.info("blocked_clients") == count.to_string());
}

fn list(items: &[&str]) -> Frame {
    Frame::Array(items.iter().map(|item| bulk(item)).collect())
}

#[test]
fn an_element_from_another_server_ends_the_wait() {
    let cluster = Cluster::start(3);
    let [first, second, third] = [0, 1, 2].map(|at| cluster.server(at));
    let mut early = first.client();
    early.send(&words("BLPOP a b 0"));
    // This command waits until `BLPOP` has its reply.
    early.send(&words("ECHO next"));
    are_blocked(first, 1);
    let mut late = first.client();
    late.send(&words("BRPOP b 0"));
    are_blocked(first, 2);
    let mut other = second.client();
    assert_eq!(other.call(&words("RPUSH b 1 2 3")), Frame::Integer(3));
    assert_eq!(early.receive(), Some(list(&["b", "1"])));
    assert_eq!(early.receive(), Some(bulk("next")));
    assert_eq!(late.receive(), Some(list(&["b", "3"])));
    are_blocked(first, 0);
    // An element that exists needs no waiting.
    assert_eq!(third.client().call(&words("BLMOVE b c LEFT RIGHT 0")), bulk("2"));
    let mut waiter = third.client();
    waiter.send(&words("BZPOPMIN z 0"));
    are_blocked(third, 1);
    assert_eq!(other.call(&words("ZADD z 2 m")), Frame::Integer(1));
    assert_eq!(waiter.receive(), Some(list(&["z", "m", "2"])));
    // In a transaction, nothing waits.
    assert_eq!(other.call(&["MULTI"]), ok());
    assert_eq!(other.call(&words("BLPOP a 0")), Frame::simple("QUEUED"));
    assert_eq!(other.call(&["EXEC"]), Frame::Array(vec![Frame::Null]));
    let error = other.call(&words("BLPOP a x"));
    assert_eq!(error, Frame::Error("ERR timeout is not a float or out of range".into()));
    assert_eq!(other.call(&words("SET a text")), ok());
    other.is_refused(&words("BLPOP a 0"), "WRONGTYPE");
}

#[test]
fn a_key_can_have_another_type_while_clients_wait() {
    let cluster = Cluster::start(1);
    let server = cluster.server(0);
    let mut other = server.client();
    // A client that waits for a sorted set is not in the way of one that waits for a list.
    let [mut for_members, mut for_elements] = [server.client(), server.client()];
    for_members.send(&words("BZPOPMIN k 0"));
    are_blocked(server, 1);
    for_elements.send(&words("BLPOP k 0"));
    are_blocked(server, 2);
    assert_eq!(other.call(&words("RPUSH k v")), Frame::Integer(1));
    assert_eq!(for_elements.receive(), Some(list(&["k", "v"])));
    // When the command arrives, the key is still a string.
    assert_eq!(other.call(&words("SET k2 text")), ok());
    for_elements.send(&words("DEL k2"));
    for_elements.send(&words("BLPOP k2 0"));
    assert_eq!(for_elements.receive(), Some(Frame::Integer(1)));
    are_blocked(server, 2);
    assert_eq!(other.call(&words("RPUSH k2 v")), Frame::Integer(1));
    assert_eq!(for_elements.receive(), Some(list(&["k2", "v"])));
    // The key becomes a string while the client waits.
    for_elements.send(&words("BLPOP k3 0.3"));
    are_blocked(server, 2);
    assert_eq!(other.call(&words("SET k3 text")), ok());
    assert_eq!(for_elements.receive(), Some(Frame::Null));
}

#[test]
fn the_wait_ends_with_its_time_or_its_client() {
    let mut cluster = Cluster::start(3);
    let server = cluster.server(0);
    let begun = Instant::now();
    assert_eq!(server.client().call(&words("BLPOP k 0.2")), Frame::Null);
    assert!(begun.elapsed() >= Duration::from_millis(200));
    // No one gets what was meant for a client that has gone.
    let mut gone = server.client();
    gone.send(&words("BLPOP k 0"));
    are_blocked(server, 1);
    drop(gone);
    are_blocked(server, 0);
    let mut client = cluster.server(1).client();
    assert_eq!(client.call(&words("RPUSH k v")), Frame::Integer(1));
    assert_eq!(client.call(&words("LLEN k")), Frame::Integer(1));
    // A server that stops does not wait for its clients.
    let mut waiter = server.client();
    waiter.send(&words("BLPOP other 0"));
    are_blocked(server, 1);
    let stopping = Instant::now();
    assert!(cluster.take(0).stop().success());
    assert_eq!(waiter.receive(), None);
    assert!(stopping.elapsed() < Duration::from_secs(2));
}

#[test]
fn a_session_lives_on_while_its_client_waits() {
    let cluster = Cluster::start(3);
    let waits = ["BLPOP queue 2.5", "XREAD BLOCK 2500 STREAMS stream $", "BLPOP queue 0"];
    let mut clients: Vec<Client> = (0..3).map(|at| cluster.server(at).client()).collect();
    for (client, wait) in clients.iter_mut().zip(waits) {
        let session = text(&client.call(&words("SESSION OPEN TTL 1000")));
        assert_eq!(client.call(&words(&format!("SESSION USE {session} 1 0"))), ok());
        client.send(&words(wait));
    }
    for client in &mut clients[..2] {
        assert_eq!(client.receive(), Some(Frame::Null));
        assert_eq!(client.call(&words("SET k v")), ok());
    }
    assert_eq!(cluster.server(0).client().call(&words("RPUSH queue v")), Frame::Integer(1));
    assert_eq!(clients[2].receive(), Some(list(&["queue", "v"])));
}

/// A server that stops answers the commands that have begun, also if they were waiting.
#[test]
fn an_operator_can_end_the_wait() {
    let cluster = Cluster::start(1);
    let server = cluster.server(0);
    let (mut waiter, mut other) = (server.client(), server.client());
    let Frame::Integer(id) = waiter.call(&words("CLIENT ID")) else { panic!("no id") };
    let unblock = |how: &str| format!("CLIENT UNBLOCK {id}{how}");
    assert_eq!(other.call(&words(&unblock(""))), Frame::Integer(0), "it does not wait");
    for (how, answer) in [
        ("", Frame::Null),
        (" TIMEOUT", Frame::Null),
        (" ERROR", Frame::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into())),
    ] {
        waiter.send(&words("BLPOP a 0"));
        are_blocked(server, 1);
        assert_eq!(other.call(&words(&unblock(how))), Frame::Integer(1));
        assert_eq!(waiter.receive(), Some(answer));
        are_blocked(server, 0);
    }
    // The server has not taken the element for a client that has stopped waiting.
    assert_eq!(other.call(&words("RPUSH a v")), Frame::Integer(1));
    assert_eq!(waiter.call(&words("BLPOP a 0")), list(&["a", "v"]));
}

#[test]
fn no_element_is_lost_when_a_server_stops() {
    const WORKERS: usize = 12;
    const JOBS: usize = 3_000;
    let mut cluster = Cluster::start(3);
    let port = cluster.plans[0].port;
    let work = || {
        let mut client = Client::connect(port);
        let mut done = 0;
        while let Some(Frame::Array(_)) = client.try_call(&words("BLPOP jobs 0")) {
            done += 1;
        }
        done
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(work)).collect();
        are_blocked(cluster.server(0), WORKERS);
        let mut client = cluster.server(1).client();
        let server = cluster.take(0);
        let stopping = std::sync::atomic::AtomicBool::new(false);
        let mut client = std::thread::scope(|scope| {
            let pushes = scope.spawn(|| {
                for job in 0..JOBS {
                    if job == JOBS / 3 {
                        stopping.store(true, std::sync::atomic::Ordering::Relaxed);
                    }
                    assert!(matches!(client.call(&["RPUSH", "jobs", &job.to_string()]), Frame::Integer(_)));
                }
                client
            });
            wait_closely("some jobs", || stopping.load(std::sync::atomic::Ordering::Relaxed).then_some(()));
            assert!(server.stop().success());
            pushes.join().unwrap()
        });
        let done: usize = workers.into_iter().map(|worker| worker.join().unwrap()).sum();
        let Frame::Integer(left) = client.call(&words("LLEN jobs")) else { panic!("no length") };
        assert_eq!(done + usize::try_from(left).unwrap(), JOBS);
    });
}

#[test]
fn workers_of_all_servers_share_a_queue() {
    const JOBS: usize = 600;
    let cluster = Cluster::start(3);
    let work = |port: u16| {
        let mut client = Client::connect(port);
        let mut done = Vec::new();
        loop {
            let Frame::Array(found) = client.call(&words("BLPOP jobs 30")) else { panic!("no job in 30 s") };
            let job = text(&found[1]);
            if job == "end" {
                return done;
            }
            done.push(job);
        }
    };
    let done: Vec<String> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..12)
            .map(|number| {
                let port = cluster.plans[number % 3].port;
                scope.spawn(move || work(port))
            })
            .collect();
        let mut client = cluster.server(0).client();
        for job in 0..JOBS {
            assert!(matches!(client.call(&["RPUSH", "jobs", &job.to_string()]), Frame::Integer(_)));
        }
        workers.iter().for_each(|_| drop(client.call(&words("RPUSH jobs end"))));
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let different: BTreeSet<&String> = done.iter().collect();
    assert_eq!((done.len(), different.len()), (JOBS, JOBS), "each job runs once");
}
