//! The clients of a proxy share its connections to the servers, and notice nothing of each other.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;

use quorate_harness::{Client, Machines, Server, bulk, eventually, ok, text};
use quorate_multiplex::{FIRST_BYTE, WINDOW_BYTES};
use quorate_resp::Frame;
use rustix::process::Signal;

use crate::security::client_tls::Certificates;

const MIB: usize = 1 << 20;

/// Forwards connections to a server, and disturbs the shared ones.
#[derive(Default)]
struct Network {
    /// The greeting becomes an ordinary command, which is how a proxy reads it.
    hides_greeting: AtomicBool,
    /// The number of shared connections so far.
    shared: AtomicUsize,
    /// The shared connections up to this number carry nothing any more.
    stalled: AtomicUsize,
    /// This many times, a shared connection ends after it has carried an `INCR` to the server.
    breaks: AtomicUsize,
}

impl Network {
    /// Returns a proxy whose connections to this server pass through the network.
    fn before(server: &Server) -> (Arc<Self>, Server) {
        let (network, listener) = (Arc::new(Self::default()), TcpListener::bind("127.0.0.1:0").unwrap());
        let (address, target, own) = (listener.local_addr().unwrap(), server.address(), network.clone());
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let (network, Ok(far)) = (own.clone(), TcpStream::connect(&target)) else { return };
                thread::spawn(move || network.forward(&near, &far));
            }
        });
        (network, Server::proxy(&address.to_string(), &["--no-discovery"]))
    }

    fn forward(&self, near: &TcpStream, far: &TcpStream) {
        let mut first = [0];
        let is_shared = near.peek(&mut first).is_ok() && first == [FIRST_BYTE];
        let number = if is_shared { self.shared.fetch_add(1, SeqCst) + 1 } else { usize::MAX };
        let is_broken = AtomicBool::new(false);
        let copy = |mut from: &TcpStream, mut to: &TcpStream| {
            let mut bytes = [0; 4_096];
            while let Ok(count @ 1..) = from.read(&mut bytes) {
                if bytes[0] == FIRST_BYTE && self.hides_greeting.load(SeqCst) {
                    bytes[0] = b' ';
                }
                let breaks = is_shared
                    && bytes[..count].windows(4).any(|word| word == b"INCR")
                    && self.breaks.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok();
                // The reply to that command must not get through.
                let is_over = is_broken.fetch_or(breaks, SeqCst);
                let is_stalled = number <= self.stalled.load(SeqCst);
                if is_over || !is_stalled && to.write_all(&bytes[..count]).is_err() || breaks {
                    break;
                }
            }
            let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(far, near));
            copy(near, far);
        });
    }
}

fn address_of(client: &mut Client) -> String {
    let info = text(&client.call(&["CLIENT", "INFO"]));
    info.split(' ').find_map(|field| field.strip_prefix("addr=")).unwrap().to_owned()
}

#[test]
fn each_client_of_a_shared_connection_has_its_own_state_and_address() {
    let server = Server::alone(&[]);
    let (network, proxy) = Network::before(&server);
    let [mut subscriber, mut worker, mut in_transaction, mut other] = [(); 4].map(|()| proxy.client());
    let addresses = [&mut subscriber, &mut worker, &mut in_transaction, &mut other].map(address_of);
    assert_eq!(BTreeSet::from_iter(&addresses).len(), 4, "{addresses:?}");
    subscriber.call(&["SUBSCRIBE", "news"]);
    worker.send(&["BLPOP", "jobs", "0"]);
    in_transaction.call_all(&["SELECT 1", "MULTI"]);
    assert_eq!(text(&in_transaction.call(&["SET", "a", "1"])), "QUEUED");
    assert_eq!(other.call(&["CLIENT", "KILL", "ADDR", &addresses[1]]), Frame::Integer(1));
    assert_eq!(other.call(&["PUBLISH", "news", "still there"]), Frame::Integer(1));
    assert!(format!("{:?}", subscriber.receive()).contains("still there"));
    assert_eq!(in_transaction.call(&["EXEC"]), Frame::Array(vec![ok()]));
    assert_eq!(other.call(&["GET", "a"]), Frame::Null);
    other.call(&["RPUSH", "jobs", "first"]);
    assert_eq!(worker.receive(), Some(Frame::Array(vec![bulk("jobs"), bulk("first")])));
    assert_eq!(network.shared.load(SeqCst), 1);
}

#[test]
fn a_broken_or_stalled_shared_connection_fails_no_command() {
    let server = Server::alone(&[]);
    let (network, proxy) = Network::before(&server);
    let mut client = proxy.client();
    // A command gets `INDOUBT` if a server closes its own connection three times during one command.
    network.breaks.store(4, SeqCst);
    assert_eq!(client.call(&["INCR", "count"]), Frame::Integer(1));
    assert_eq!(network.breaks.load(SeqCst), 0);
    network.stalled.store(network.shared.load(SeqCst), SeqCst);
    assert_eq!(client.call(&["INCR", "count"]), Frame::Integer(2));
    proxy.has_logged("has stalled");
}

#[test]
fn a_proxy_uses_separate_connections_if_the_other_end_does_not_share() {
    let server = Server::alone(&[]);
    let (network, proxy) = Network::before(&server);
    network.hides_greeting.store(true, SeqCst);
    // A proxy does not accept shared connections either, and must not pass the greeting on.
    let outer = Server::proxy(&proxy.address(), &["--no-discovery"]);
    let mut clients = [outer.client(), outer.client(), proxy.client()];
    for (count, client) in (1..).zip(&mut clients) {
        assert_eq!(client.call(&["INCR", "count"]), Frame::Integer(count));
    }
    clients[2].send_raw(b"\x0bGROUP SHARE 1\r\n");
    assert!(matches!(clients[2].receive(), Some(Frame::Error(_))));
    assert_eq!(clients[2].call(&["GET", "count"]), bulk("3"));
}

/// The server is frozen, so it finds the job and the worker's end at the same time.
#[test]
fn a_worker_that_has_left_takes_no_job_although_its_commands_wait_for_credit() {
    let machines = Machines::start(1, 2, &[]);
    let (server, proxy) = (&machines.groups[0][0], machines.proxy(&[]));
    let (mut worker, mut producer) = (proxy.client(), server.client());
    // The end of this idle connection to the other group lets the proxy disconnect the worker at once.
    assert_eq!(worker.call(&["GET", "a"]), Frame::Null);
    worker.send(&["BLPOP", "b", "0"]);
    eventually("the worker", || producer.info("blocked_clients") == "1");
    server.signal(Signal::STOP);
    producer.send(&["RPUSH", "b", "job"]);
    worker.send(&["SET", "{b}.large", &"x".repeat(4 * WINDOW_BYTES)]);
    worker.sender().shutdown(Shutdown::Write).unwrap();
    assert_eq!(worker.receive(), None);
    // After this round trip, the proxy's task for each shared connection has run.
    assert_eq!(proxy.client().call(&["GET", "a"]), Frame::Null);
    server.signal(Signal::CONT);
    assert_eq!(producer.receive(), Some(Frame::Integer(1)));
    eventually("the end of the worker", || producer.info("blocked_clients") == "0");
    assert_eq!(producer.call(&["LLEN", "b"]), Frame::Integer(1));
}

/// The frames that open this virtual connection, and send these bytes on it.
fn opened(id: u32, data: &[u8]) -> Vec<u8> {
    let header =
        |kind: u32, amount: usize| [(kind << 24 | amount as u32).to_be_bytes(), id.to_be_bytes()].concat();
    [&header(1, 0), &header(2, data.len()), data].concat()
}

/// Opens a shared connection with these frames, and reads until the text has arrived this many times.
fn shared_until(server: &Server, frames: &[u8], text: &str, times: usize) -> (TcpStream, String) {
    let mut stream = server.client().sender();
    stream.write_all(&[b"\x0bGROUP SHARE 1\r\n", frames].concat()).unwrap();
    let (mut received, mut bytes) = (String::new(), [0; 4_096]);
    while received.matches(text).count() < times {
        let count = stream.read(&mut bytes).unwrap();
        assert!(count > 0, "no {text} in {received:?}");
        received += &String::from_utf8_lossy(&bytes[..count]);
    }
    (stream, received)
}

#[test]
fn each_virtual_connection_counts_and_logs_in_like_a_real_one() {
    let server = Server::alone(&["--max-connections", "12"]);
    let mut owner = server.client();
    owner.call_all(&["ACL SETUSER app on >secret +@all ~*", "AUTH app secret", "ACL SETUSER default off"]);
    let frames = [opened(1, b"AUTH app secret\r\nECHO in\r\n"), opened(2, b"ECHO out\r\n")].concat();
    let (_open, received) = shared_until(&server, &frames, "\r\n", 5);
    assert!(received.contains("$2\r\nin") && received.contains("-NOAUTH"), "{received:?}");

    // The owner, two shared connections and two virtual connections leave at most 7 places.
    let frames: Vec<u8> = (1..=10).flat_map(|id| opened(id, b"PING\r\n")).collect();
    let (_open, received) = shared_until(&server, &frames, "\r\n", 11);
    assert!(received.matches("max number of clients").count() >= 3, "{received:?}");
    assert!(owner.number("connected_clients") <= 10);
}

#[test]
fn wrong_passwords_of_virtual_connections_are_limited() {
    let server = Server::alone(&[]);
    server.client().call_all(&["ACL SETUSER app on >secret +@all ~*"]);
    let frames: Vec<u8> =
        (1..=100).flat_map(|id| opened(id, format!("AUTH app guess{id}\r\n").as_bytes())).collect();
    shared_until(&server, &frames, "too many wrong passwords", 1);
}

#[test]
fn unread_commands_of_virtual_connections_count_as_memory_and_bad_frames_end_the_connection() {
    let server = Server::alone(&["--client-memory-max", "8MiB"]);
    let blocked = [&b"BLPOP jobs 0\r\n"[..], &b"PING\r\n".repeat(WINDOW_BYTES / 7)].concat();
    let frames: Vec<u8> = (1..=24).flat_map(|id| opened(id, &blocked)).collect();
    let (mut stream, _) = shared_until(&server, &frames, "SHARED", 1);
    eventually("an eviction", || server.number("evicted_clients") > 0);
    stream.write_all(&opened(24, b"PING\r\n")).unwrap();
    server.has_logged("it has sent the invalid frame");
    eventually("the end of all virtual connections", || server.info("blocked_clients") == "0");
}

#[test]
fn a_proxy_whose_certificate_is_no_longer_trusted_gets_no_further_virtual_connection() {
    let (certificates, other) = (Certificates::create(), Certificates::create());
    let (key, ca, trusted) =
        (certificates.path("cluster.key"), certificates.path("ca.crt"), certificates.path("trusted"));
    std::fs::copy(&ca, &trusted).unwrap();
    let (_directory, plan) = quorate_harness::Plan::temporary();
    let server = plan.with_flags(&["--cluster-key", &key, "--client-ca", &trusted]).start();
    let flags = ["--ca", &ca, "--cert", &certificates.path("client"), "--wait", "1s"];
    let proxy = Server::proxy(&server.address(), &flags);
    let mut early = proxy.client();
    eventually("a write", || early.call(&["SET", "k", "v"]) == ok());
    std::fs::copy(other.path("ca.crt"), &trusted).unwrap();
    server.has_logged("read the certificates again");
    proxy.client().is_refused(&["GET", "k"], "");
}

/// Sends `GET a` this many times, and returns when the server has stopped running them.
fn ask_for_values(client: &mut Client, server: &Server, count: usize) {
    let before = server.number("keyspace_hits");
    client.send_raw(&b"GET a\r\n".repeat(count));
    let mut last = before;
    eventually("the server's pause", || {
        let hits = server.number("keyspace_hits");
        std::mem::replace(&mut last, hits) == hits && hits > before + 16
    });
}

#[test]
fn replies_that_cannot_leave_hold_back_the_later_commands_of_their_client() {
    const COUNT: usize = 200;
    let machines = Machines::start(1, 2, &[]);
    let ([first, second], value) = ([0, 1].map(|at| &machines.groups[at][0]), "v".repeat(MIB));
    let proxy = machines.proxy(&["--parallel-groups", "--wait", "1h"]);
    let (mut client, mut other) = (proxy.client(), proxy.client());
    assert_eq!([client.call(&["SET", "a", &value]), client.call(&["SET", "b", "1"])], [ok(), ok()]);
    let (before, value) = ([&proxy, second].map(|it| it.peak_bytes()), Some(bulk(&value)));

    // The client does not read.
    ask_for_values(&mut client, second, COUNT);
    assert_eq!(other.call(&["STRLEN", "a"]), Frame::Integer(MIB as i64));
    assert!((0..COUNT).all(|_| client.receive() == value));

    // The client waits for another group.
    first.signal(Signal::STOP);
    client.send(&["GET", "b"]);
    ask_for_values(&mut client, second, COUNT);
    first.signal(Signal::CONT);
    assert_eq!(client.receive(), Some(bulk("1")));
    assert!((0..COUNT).all(|_| client.receive() == value));
    // The kernel's peak is approximate, and can fall when pages return to the system.
    let growth =
        [proxy.peak_bytes().saturating_sub(before[0]), second.peak_bytes().saturating_sub(before[1])];
    assert!(growth.iter().all(|bytes| *bytes < COUNT * MIB / 2), "{growth:?}");
}

/// The commands exceed what the proxy reads ahead, and their answers exceed what it holds.
#[test]
fn a_client_may_send_its_whole_pipeline_before_it_reads() {
    const COUNT: usize = 130;
    let server = Server::alone(&[]);
    let (proxy, value) = (Server::proxy(&server.address(), &[]), "v".repeat(MIB));
    let mut client = proxy.client();
    (0..COUNT).for_each(|_| client.send(&["ECHO", &value]));
    let value = Some(bulk(&value));
    assert!((0..COUNT).all(|_| client.receive() == value));
}

#[test]
fn a_worker_that_the_proxy_disconnects_takes_no_job() {
    let machines = Machines::start(1, 2, &[]);
    let (server, proxy) = (&machines.groups[0][0], machines.proxy(&[]));
    let (mut worker, mut other) = (proxy.client(), proxy.client());
    let Frame::Integer(id) = worker.call(&["CLIENT", "ID"]) else { panic!("no id") };
    worker.send(&["BLPOP", "b", "0"]);
    eventually("the worker", || server.info("blocked_clients") == "1");
    assert_eq!(other.call(&["CLIENT", "KILL", "ID", &id.to_string()]), Frame::Integer(1));
    assert_eq!(worker.receive(), None);
    assert_eq!(other.call(&["RPUSH", "b", "job"]), Frame::Integer(1));
    eventually("the end of the worker", || server.info("blocked_clients") == "0");
    assert_eq!(other.call(&["LLEN", "b"]), Frame::Integer(1));
}
