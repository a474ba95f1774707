//! Which clients count as local. The sidecar of Istio forwards all connections of the network from 127.0.0.6.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};

use quorate_harness::{
    Client, Fleet, Outcome as _, Plan, SOON, assert_says, free_port, host, ok, run_merged,
};
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

const MESH: &str = "127.0.0.6";

fn connect_from(source: &str, host: &str, port: u16) -> TcpStream {
    let address = |host: &str, port| SocketAddr::new(host.parse::<IpAddr>().unwrap(), port);
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    bind(&socket, &address(source, 0)).unwrap();
    connect(&socket, &address(host, port)).unwrap();
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream
}

/// Sends a request without TLS, and returns the whole answer.
fn get(mut stream: TcpStream, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[track_caller]
fn needs_tls(stream: TcpStream) {
    let reply = Client::of(stream).call(&["SET", "key", "value"]);
    assert_says(&format!("{reply:?}"), &["TLS"]);
}

#[test]
fn a_server_takes_a_client_of_a_mesh_for_a_stranger() {
    let (_directory, mut plan) = Plan::temporary();
    let http = plan.add_port("--http-listen");
    let metrics = plan.add_port("--metrics-listen");
    let server = plan.start_serving();
    needs_tls(connect_from(MESH, "127.0.0.1", plan.port));
    for (port, path) in [(http, "/"), (http, "/metrics"), (metrics, "/metrics")] {
        assert_says(&get(connect_from(MESH, "127.0.0.1", port), path), &["HTTP/1.1 403", "use https://"]);
        assert_says(&get(connect_from("127.0.0.1", "127.0.0.1", port), path), &["HTTP/1.1 200"]);
    }
    // Istio also forwards the probes of Kubernetes.
    assert_says(&get(connect_from(MESH, "127.0.0.1", http), "/livez"), &["HTTP/1.1 200"]);
    server.stop();

    // The metrics are checked with a command on a connection within the server, which must not look local.
    let plan = plan.with_flags(&["--plain-clients"]);
    let _server = plan.start_serving();
    Client::of(connect_from(MESH, "127.0.0.1", plan.port)).is_refused(&["SET", "key", "value"], "NOAUTH");
    assert_says(&get(connect_from(MESH, "127.0.0.1", http), "/metrics"), &["HTTP/1.1 401"]);
}

/// A port of IPv6 sees a client of IPv4 under a mapped address, such as `::ffff:127.0.0.6`.
#[test]
fn mapped_addresses_count_like_those_of_ipv4() {
    let (_directory, plan) = Plan::temporary();
    let http = free_port();
    let plan = plan.with_flags(&["--http-listen", &format!("[::ffff:127.0.1.1]:{http}")]);
    let _server = plan.start_serving();
    for (source, status) in [(MESH, 403), ("127.0.0.1", 200), ("127.0.1.1", 200)] {
        assert_says(
            &get(connect_from(source, "127.0.1.1", http), "/metrics"),
            &[&format!("HTTP/1.1 {status}")],
        );
    }
}

#[test]
fn a_machine_takes_a_client_of_a_mesh_for_a_stranger() {
    let fleet = Fleet::bootstrap(2);
    let (own, [listen, _, http]) = (host(1), fleet.ports);
    // The proxy, and the server of group 1.
    for port in [listen, listen + 10] {
        needs_tls(connect_from(MESH, &own, port));
    }
    assert_says(&get(connect_from(MESH, &own, http), "/metrics"), &["HTTP/1.1 403"]);
    for source in ["127.0.0.1", &own] {
        assert_eq!(Client::of(connect_from(source, &own, listen)).call(&["SET", "key", "value"]), ok());
        assert_says(&get(connect_from(source, &own, http), "/metrics"), &["HTTP/1.1 200"]);
    }
}

#[test]
fn a_proxy_of_one_group_does_not_make_strangers_local() {
    let listen = format!("0.0.0.0:{}", free_port());
    let servers = format!("127.0.0.1:{}", free_port());
    run_merged(&["proxy", "--servers", &servers, "--listen", &listen], b"")
        .failed_with("would treat them as local");
}
