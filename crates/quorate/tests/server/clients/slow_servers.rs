//! A proxy and the client libraries tell slow servers from failed ones.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use quorate_client::blocking;
use quorate_harness::{Cluster, Server, ask, eventually, free_port, pause, wait_closely, wait_until, words};
use quorate_resp::Frame;
use rustix::process::Signal;

use super::javascript_library::{NEWEST, node};
use super::python_library::VERSIONS;
use crate::support::programs::{python, run};

/// Longer than the usual health checks may take.
const SLOW_MS: u64 = 1_200;

/// A network that holds back what a server sends.
#[derive(Default)]
struct Delays {
    /// For new connections, which are those of the health checks, unless a client has just come.
    of_new_ms: AtomicU64,
    /// For all connections.
    of_all_ms: AtomicU64,
}

impl Delays {
    /// Returns the address at which this server can be reached through the network.
    fn before(self: &Arc<Self>, server: &Server) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let target = server.address();
        let delays = self.clone();
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(&target) else { return };
                let delays = delays.clone();
                thread::spawn(move || delays.forward(&near, &far));
            }
        });
        address
    }

    fn forward(&self, near: &TcpStream, far: &TcpStream) {
        let own_ms = self.of_new_ms.load(SeqCst);
        let copy = |mut from: &TcpStream, mut to: &TcpStream, delay_ms: &dyn Fn() -> u64| {
            let mut bytes = [0; 4_096];
            while let Ok(count @ 1..) = from.read(&mut bytes) {
                wait_until(Instant::now() + Duration::from_millis(delay_ms()));
                if to.write_all(&bytes[..count]).is_err() {
                    break;
                }
            }
            let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(far, near, &|| own_ms + self.of_all_ms.load(SeqCst)));
            copy(near, far, &|| 0);
        });
    }
}

/// Regression: every health check was too late, so clients got "no server has answered".
#[test]
fn a_proxy_waits_for_slow_servers() {
    let (server, delays) = (Server::alone(&[]), Arc::new(Delays::default()));
    let http_port = free_port();
    let flags = ["--no-discovery", "--wait", "1s", "--http-listen", &format!("127.0.0.1:{http_port}")];
    let proxy = Server::proxy(&delays.before(&server), &flags);
    proxy.has_logged("serving on");
    delays.of_all_ms.store(SLOW_MS, SeqCst);
    proxy.has_logged("no server answers");
    eventually("a late answer to a health check", || ask(http_port, "/readyz").0 == 200);
    assert_eq!(proxy.client().call(&["INCR", "n"]), Frame::Integer(1));
}

/// Regression: the proxy waited for slow servers only if the server in use was one of them.
#[test]
fn a_proxy_waits_for_slow_servers_after_its_own_has_ended() {
    let (mut cluster, delays) = (Cluster::start(3), Arc::new(Delays::default()));
    delays.of_all_ms.store(SLOW_MS, SeqCst);
    let servers = format!("{},{}", cluster.server(0).address(), delays.before(cluster.server(1)));
    let http_port = free_port();
    let proxy =
        Server::proxy(&servers, &["--no-discovery", "--http-listen", &format!("127.0.0.1:{http_port}")]);
    eventually("the quick server serves", || ask(http_port, "/readyz").0 == 200);
    cluster.take(0).kill();
    proxy.has_logged("no server answers:");
    eventually("a late answer to a health check", || ask(http_port, "/readyz").0 == 200);
    assert_eq!(proxy.client().call(&["INCR", "n"]), Frame::Integer(1));
}

/// Regression: the proxy gave its sessions up after two seconds, although the server answered.
#[test]
fn a_proxy_that_stops_closes_its_sessions_on_a_slow_server() {
    let (server, delays) = (Server::alone(&[]), Arc::new(Delays::default()));
    let http_port = free_port();
    let flags = ["--no-discovery", "--http-listen", &format!("127.0.0.1:{http_port}")];
    let proxy = Server::proxy(&delays.before(&server), &flags);
    let mut clients = [proxy.client(), proxy.client()];
    for client in &mut clients {
        client.call_all(&["AUTH default any", "SET n 1"]);
    }
    assert_eq!(server.number("quorate_sessions"), 2);
    delays.of_all_ms.store(SLOW_MS, SeqCst);
    proxy.has_logged("no server answers");
    eventually("a late answer to a health check", || ask(http_port, "/readyz").0 == 200);
    assert!(proxy.stop().success());
    assert_eq!(server.number("quorate_sessions"), 0);
}

/// Regression: the proxy gave such a group no time, so an election left its sessions behind unnoticed.
#[test]
fn a_proxy_that_stops_waits_for_a_group_without_a_leader() {
    let server = Server::alone(&[]);
    let proxy = Server::proxy(&server.address(), &[]);
    assert_eq!(proxy.client().call(&["INCR", "n"]), Frame::Integer(1));
    server.signal(Signal::STOP);
    proxy.has_logged("no server answers");
    proxy.signal(Signal::TERM);
    proxy.has_logged("stopped before all sessions were closed");
}

#[test]
fn replies_prove_that_a_server_serves_only_if_they_needed_a_majority() {
    let (mut cluster, delays) = (Cluster::start(3), Arc::new(Delays::default()));
    let proxy = Server::proxy(&delays.before(cluster.server(0)), &["--no-discovery", "--wait", "3s"]);
    let mut client = proxy.client();
    assert_eq!(client.call(&["INCR", "n"]), Frame::Integer(1));

    // No health check is answered any more. Two seconds later, the proxy would give the server up.
    delays.of_new_ms.store(60_000, SeqCst);
    let mut counts = 2..;
    let mut write_for = |seconds| {
        let end = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < end {
            assert_eq!(client.call(&["INCR", "n"]), Frame::Integer(counts.next().unwrap()));
            pause();
        }
    };
    write_for(3);
    let mut newcomer = proxy.client();
    newcomer.send(&["INCR", "other"]);
    write_for(3);
    assert_eq!(newcomer.receive(), Some(Frame::Integer(1)));

    let outages = || proxy.log().matches("no server answers").count();
    let before = outages();
    [1, 2].into_iter().for_each(|at| cluster.take(at).kill());
    wait_closely("the outage", || {
        for command in ["PING", "SESSION CLOSE unknown"] {
            assert!(matches!(client.call(&words(command)), Frame::Simple(_)), "{command}");
        }
        (outages() > before).then_some(())
    });
    client.is_refused(&["INCR", "n"], "INDOUBT");
}

/// With the usual patience, every health check would fail, and the clients would give up after 18 seconds.
#[test]
fn client_libraries_wait_for_slow_servers() {
    const RETRY_SECONDS: u64 = 16;
    const BLOCKED_SECONDS: u64 = 21;
    let (server, delays) = (Server::alone(&[]), Arc::new(Delays::default()));
    let address = delays.before(&server);
    delays.of_all_ms.store(SLOW_MS, SeqCst);
    let arguments = [address.clone(), RETRY_SECONDS.to_string(), BLOCKED_SECONDS.to_string()];
    thread::scope(|scope| {
        for mut program in [python(&[VERSIONS[2]], "slow_server.py"), node(NEWEST, "slow_server.cjs")] {
            program.args(&arguments);
            scope.spawn(move || assert_eq!(run(&mut program), "no job\n"));
        }
        let mut db =
            blocking::Redis::connect([address]).unwrap().retry_for(Duration::from_secs(RETRY_SECONDS));
        assert_eq!(
            redis::cmd("BLPOP").arg("jobs").arg(BLOCKED_SECONDS).query(&mut db),
            Ok(redis::Value::Nil)
        );
    });
}
