//! What the proxy does when a client gives up waiting, and sends its write again on another connection.

use std::net::Shutdown;
use std::time::{Duration, Instant};

use quorate_harness::{Client, Cluster, Machines, Server, bulk, eventually, ok, text, wait_until};
use quorate_resp::Frame;
use rustix::process::Signal;

/// The shortest timeout of a common library.
const TIMEOUT: Duration = Duration::from_secs(1);
const REFUSAL: &str = "INDOUBT this command may be a retry";

/// Sends these lines at once.
fn sent(proxy: &Server, lines: &str) -> Client {
    let mut client = proxy.client();
    client.send_raw(lines.as_bytes());
    client
}

fn wait_for_timeout() {
    wait_until(Instant::now() + TIMEOUT);
}

#[test]
fn a_retry_runs_only_if_no_earlier_attempt_has_run() {
    let calls = [
        ("single", "INCR single\r\n"),
        ("pipeline", "GET pipeline\r\nINCR pipeline\r\n"),
        ("transaction", "MULTI\r\nINCR transaction\r\nEXEC\r\n"),
        ("script", "EVAL \"return redis.call('INCR', KEYS[1])\" 1 script\r\n"),
    ];
    let (alone, machines) = (Server::alone(&[]), Machines::start(1, 2, &[]));
    let proxies = [Server::proxy(&alone.address(), &[]), machines.proxy(&[])];
    let servers = || machines.groups.iter().flatten().chain([&alone]);
    let each = || proxies.iter().flat_map(|proxy| calls.map(|(key, lines)| (proxy, key, lines)));
    // With a session, a connection sends its write without waiting for the server.
    let prepared = each().map(|(proxy, key, lines)| {
        let mut client = proxy.client();
        assert_eq!(client.call(&["SET", key, "0"]), ok());
        (client, lines)
    });
    let prepared: Vec<_> = prepared.collect();

    servers().for_each(|server| server.signal(Signal::STOP));
    let mut attempts = Vec::new();
    for (mut client, lines) in prepared {
        client.send_raw(lines.as_bytes());
        attempts.push(client);
    }
    for _ in 0..2 {
        wait_for_timeout();
        attempts.clear();
        attempts.extend(each().map(|(proxy, _, lines)| sent(proxy, lines)));
    }
    servers().for_each(|server| server.signal(Signal::CONT));

    for (mut client, (_, key, lines)) in attempts.into_iter().zip(each()) {
        let reply = lines.lines().filter_map(|_| client.receive()).last().unwrap();
        let is_refused = matches!(&reply, Frame::Error(error) if error.starts_with(REFUSAL.as_bytes()));
        let results = [Frame::Integer(1), Frame::Array(vec![Frame::Integer(1)])];
        assert!(is_refused || results.contains(&reply), "{key}: {reply:?}");
        assert_eq!(client.call(&["INCRBY", key, "10"]), Frame::Integer(11), "{key}");
    }
}

#[test]
fn an_answer_that_the_client_has_not_read_counts_as_lost() {
    let server = Server::alone(&[]);
    let proxy = Server::proxy(&server.address(), &[]);
    for list in ["jobs", "other"] {
        assert_eq!(proxy.client().call(&["RPUSH", list, "first", "second"]), Frame::Integer(2));
    }
    server.signal(Signal::STOP);
    let (hasty, mut patient) = (sent(&proxy, "LPOP jobs\r\n"), sent(&proxy, "LPOP other\r\n"));
    wait_for_timeout();
    server.signal(Signal::CONT);
    assert_eq!(patient.receive(), Some(bulk("first")));
    assert!(hasty.sender().peek(&mut [0]).unwrap() > 0);
    drop((hasty, patient));

    // No attempt makes room for the next one.
    (0..3).for_each(|_| proxy.client().is_refused(&["LPOP", "jobs"], REFUSAL));
    assert_eq!(proxy.client().call(&["LPOP", "other"]), bulk("second"));
    let mut other = proxy.client();
    assert_eq!(other.call(&["LLEN", "jobs"]), Frame::Integer(1));
    other.call_all(&["SELECT 1"]);
    assert_eq!(other.call(&["LPOP", "jobs"]), Frame::Null);
}

#[test]
fn an_unsent_write_is_dropped_only_if_its_client_has_waited() {
    let mut cluster = Cluster::start(1);
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    assert_eq!(proxy.client().call(&["GET", "n"]), Frame::Null);
    cluster.take(0).kill();
    proxy.has_logged("no server answers");
    drop(sent(&proxy, "INCR at-once\r\n"));
    let mut waiting = sent(&proxy, "INCR given-up\r\n");
    wait_for_timeout();
    waiting.sender().shutdown(Shutdown::Write).unwrap();
    assert_eq!(waiting.receive(), None);

    cluster.restart(0);
    let mut client = proxy.client();
    eventually("the write of the client that has not waited", || {
        client.call(&["GET", "at-once"]) == bulk("1")
    });
    assert_eq!(client.call(&["INCR", "given-up"]), Frame::Integer(1));
}

/// Half of the clients read the reply, as `nc` does.
#[test]
fn clients_that_send_the_same_write_and_close_at_once_get_no_error() {
    const THREADS: u64 = 4;
    let count: u64 = std::env::var("QUORATE_QUICK_CLIENTS").map_or(400, |count| count.parse().unwrap());
    let server = Server::alone(&[]);
    let proxy = Server::proxy(&server.address(), &[]);
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                for _ in 0..count / THREADS / 2 {
                    drop(sent(&proxy, "INCR n\r\n"));
                    let mut client = sent(&proxy, "INCR n\r\n");
                    client.sender().shutdown(Shutdown::Write).unwrap();
                    let reply = client.receive();
                    assert!(matches!(reply, Some(Frame::Integer(_))), "{reply:?}");
                }
            });
        }
    });
    let mut client = proxy.client();
    eventually("all writes", || text(&client.call(&["GET", "n"])) == count.to_string());
}
