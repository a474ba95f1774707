//! Invalid input on both ports: the server reports it, closes only that connection, and serves the others.

use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quorate_harness::{Client, Cluster, Over, Plan, Server, eventually, ok, pause, text, wait_closely};
use quorate_replica::wire::PROTOCOL_VERSION;
use quorate_resp::Frame;
use tempfile::TempDir;

use crate::support::greetings::Greeting;
use crate::support::peer_tls;

#[test]
fn half_a_gigabyte_that_is_announced_but_not_sent_uses_no_memory() {
    let server = Server::alone(&[]);
    let before = server.number("used_memory_rss");
    let announcing = server.prepared_clients(100, |client| {
        client.send_raw(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\nonly the beginning");
    });
    let mut other = server.client();
    assert_eq!(other.call(&["SET", "k", "v"]), ok());
    let after = server.number("used_memory_rss");
    assert!(after < before + (16 << 20), "{before} bytes before, {after} after");
    // One gigabyte is more than the protocol allows.
    let mut client = server.client();
    client.send_raw(b"*1\r\n$1073741824\r\n");
    assert_eq!(text(&client.receive().unwrap()), "ERR Protocol error: invalid bulk length");
    assert_eq!(client.receive(), None);
    drop(announcing);
    eventually("the end of their connections", || other.info("connected_clients") == "1");
}

#[test]
fn random_bytes_on_the_client_port() {
    let server = Server::alone(&[]);
    let mut noise: u64 = 0x9e37_79b9_7f4a_7c15;
    for _ in 0..200 {
        let bytes: Vec<u8> = (0..300)
            .map(|_| {
                noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (noise >> 56) as u8
            })
            .collect();
        Client::connect(server.port).try_send_raw(&bytes);
    }
    assert_eq!(server.client().call(&["SET", "k", "v"]), ok());
    assert!(!server.log().contains("panicked"), "{}", server.log());
}

/// A web page can make a browser send a POST to any port of its machine, with commands in the body.
#[test]
fn an_http_request_ends_the_connection_before_its_body_runs() {
    let server = Server::alone(&[]);
    for head in [
        "POST / HTTP/1.1\r\nHost: localhost:6379\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: localhost:6379\r\n\r\n",
        "PING\r\nMULTI\r\npost /\r\nEXEC\r\n",
        "*2\r\n$4\r\nPOST\r\n$1\r\n/\r\n",
        // A page can choose the method of its request.
        "SET k HTTP/1.1\r\nHost: localhost:6379\r\n\r\n",
    ] {
        let mut client = server.client();
        client.try_send_raw(format!("{head}SET k stolen\r\n").as_bytes());
        let answers = client.receive_raw_bytes();
        assert!(!answers.ends_with(b"+OK\r\n"), "{}", answers.escape_ascii());
    }
    assert_eq!(server.client().call(&["GET", "k"]), Frame::Null);
    server.has_logged("sent an HTTP request");
    let log = server.log();
    assert_eq!(log.lines().filter(|line| line.contains("sent an HTTP request")).count(), 1, "{log}");
}

#[test]
fn a_client_that_disconnects_in_the_middle_of_a_command() {
    let server = Server::alone(&[]);
    for cut in 1..30 {
        let command = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
        server.client().send_raw(&command[..cut.min(command.len() - 1)]);
    }
    assert_eq!(server.client().call(&["GET", "k"]), Frame::Null);
}

#[test]
fn a_client_that_closes_its_sending_side_still_gets_its_answers() {
    let server = Server::alone(&[]);
    let stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    let mut client = &stream;
    std::io::Write::write_all(&mut client, b"SET k v\r\nGET k\r\n").unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let mut answers = String::new();
    client.read_to_string(&mut answers).unwrap();
    assert_eq!(answers, "+OK\r\n$1\r\nv\r\n");
}

#[test]
fn invalid_greetings_on_the_peer_port() {
    const TLS_ALERT_BYTES: usize = 7;
    let cluster = Cluster::start(3);
    let port = cluster.plans[0].peer_port;
    let refused = || cluster.server(0).number("quorate_peer_connections_refused");
    let before = refused();
    // A browser, a Redis client, an unknown version, a frame without a greeting, and zeros.
    let mut version = b"QRTPEER\0".to_vec();
    version.extend_from_slice(&999_u16.to_le_bytes());
    version.extend_from_slice(&[0; 40]);
    let strangers: [&[u8]; 5] = [
        b"GET / HTTP/1.1\r\n\r\n",
        b"*1\r\n$4\r\nPING\r\n",
        &version,
        &[0xff, 0xff, 0xff, 0x7f, 1, 2, 3],
        &[0; 1000],
    ];
    for bytes in strangers {
        let mut stranger = Client::connect(port);
        stranger.try_send_raw(bytes);
        assert!(stranger.receive_raw_bytes().len() <= TLS_ALERT_BYTES, "a stranger is told nothing");
    }
    eventually("five refusals", || refused() >= before + 5);
    cluster.server(0).has_logged("closed a connection to the peer port");
    assert_eq!(cluster.server(0).client().call(&["SET", "k", "v"]), ok());
}

#[test]
fn invalid_frames_after_a_greeting_on_the_peer_port() {
    let cluster = Cluster::start(3);
    let plan = &cluster.plans[0];
    let greeting = |version: u16, from: u64, to: u64| {
        Greeting { protocol: (version, version), ..Greeting::new(from, to, 0) }.encode().to_vec()
    };
    let frame = |payload: &[u8]| {
        let mut bytes = (payload.len() as u32).to_le_bytes().to_vec();
        bytes.extend_from_slice(payload);
        bytes
    };
    let (ours, another) = (PROTOCOL_VERSION, PROTOCOL_VERSION + 1);
    let refused = || cluster.server(0).number("quorate_peer_connections_refused");
    let before = refused();
    let huge = u32::MAX.to_le_bytes().to_vec();
    for (from, greeting, rest) in [
        (2, greeting(ours, 2, 1), frame(b"no message at all")),
        (3, greeting(ours, 3, 1), frame(&[0; 64])),
        (3, greeting(ours, 3, 1), huge),
        (9, greeting(ours, 9, 1), frame(b"a stranger that is heard, and says nothing")),
        (2, greeting(ours, 2, 3), Vec::new()),
        (2, greeting(another, 2, 1), Vec::new()),
    ] {
        // Sent in one piece. Otherwise the real server might reconnect in between and replace this
        // connection.
        peer_tls::exchange(plan.peer_port, from, &[greeting, rest].concat());
    }
    eventually("six refusals", || refused() >= before + 6);
    let log = cluster.server(0).log();
    assert!(!log.contains("panicked"), "{log}");
    for at in 0..3 {
        assert_eq!(cluster.server(at).client().call(&["SET", "k", "v"]), ok());
    }
}

#[test]
fn a_client_above_the_connection_limit_gets_an_error() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(directory.path()).with_flags(&["--max-connections", "10"]);
    let server = plan.start();
    let mut inside: Vec<Client> = (0..10).map(|_| server.client()).collect();
    for client in &mut inside {
        assert_eq!(client.call(&["PING"]), Frame::simple("PONG"));
    }
    let mut outside = server.client();
    assert_eq!(text(&outside.receive().unwrap()), "ERR max number of clients reached");
    assert_eq!(outside.receive(), None);
    inside.pop();
    eventually("room for one more", || matches!(server.client().try_call(&["PING"]), Some(Frame::Simple(_))));
}

#[test]
fn a_long_pipeline_is_answered_completely() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    let begun = Instant::now();
    let count = 50_000;
    let mut sender = client.sender();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let commands = b"APPEND k x\r\n".repeat(count);
            std::io::Write::write_all(&mut sender, &commands).unwrap();
        });
        for length in 1..=count {
            assert_eq!(client.receive(), Some(Frame::Integer(length as i64)));
        }
    });
    println!("{count} appends of one connection in {} ms", begun.elapsed().as_millis());
}

#[test]
fn a_client_that_continues_to_send_still_receives_the_protocol_error() {
    let server = Server::alone(&[]);
    for _ in 0..20 {
        let mut client = server.client();
        client.send_raw(b"*x\r\n");
        client.send_raw(&[b'y'; 100_000]);
        assert_eq!(text(&client.receive().unwrap()), "ERR Protocol error: invalid multibulk length");
        assert_eq!(client.receive(), None);
    }
}

/// Keeps 100 silent connections open to each of these ports, until `stop`.
fn crowd(ports: &[u16], stop: &AtomicBool) {
    let connect = |port: u16| {
        let stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.set_nonblocking(true).unwrap();
        Some(stream)
    };
    let is_open = |stream: &mut Option<TcpStream>| {
        let read = stream.as_mut().map(|stream| stream.read(&mut [0]));
        matches!(read, Some(Err(error)) if error.kind() == ErrorKind::WouldBlock)
    };
    let mut silent: Vec<_> = ports.iter().flat_map(|port| (0..100).map(|_| (*port, None))).collect();
    while !stop.load(Ordering::Relaxed) {
        for (port, stream) in &mut silent {
            if !is_open(stream) {
                *stream = connect(*port);
            }
        }
        pause();
    }
}

#[test]
fn a_restarted_server_joins_although_silent_connections_crowd_the_peer_ports() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let restarted = cluster.other(leader);
    cluster.take(restarted).kill();
    let ports: Vec<u16> = cluster.plans.iter().map(|plan| plan.peer_port).collect();
    let up: Vec<u16> =
        ports.iter().enumerate().filter(|(at, _)| *at != restarted).map(|(_, port)| *port).collect();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _over = Over(&stop);
        scope.spawn(|| crowd(&up, &stop));
        cluster.server(leader).has_logged("closed a connection to the peer port");
        cluster.restart(restarted);
        // Now there is only a majority with the restarted server.
        let other = (0..3).find(|at| ![leader, restarted].contains(at)).unwrap();
        cluster.take(other).kill();
        eventually("service", || cluster.server(restarted).client().call(&["SET", "k", "v"]) == ok());
    });
}

#[test]
fn commands_without_keys_have_limits_of_their_own() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    let mut call = |words: &[&str], more: usize| client.call(&[words, &vec!["client"; more][..]].concat());
    let refused = |frame: &Frame, what: &str| {
        text(frame).starts_with(&format!("ERR too many arguments for '{what}': 1025,"))
    };
    assert!(matches!(call(&["COMMAND", "INFO"], 1_022), Frame::Array(_)));
    assert!(refused(&call(&["COMMAND", "INFO"], 1_023), "command|info"));
    assert!(refused(&call(&["INFO"], 1_024), "info"));
    assert_eq!(call(&["DEL"], 5_000), Frame::Integer(0));
    assert!(matches!(call(&["COMMAND", "GETKEYS", "DEL"], 5_000), Frame::Array(keys) if keys.len() == 5_000));
    let long = "n".repeat(257);
    assert_eq!(call(&["CLIENT", "SETNAME", &long[1..]], 0), ok());
    for command in [
        &["CLIENT", "SETNAME", &long][..],
        &["CLIENT", "SETINFO", "lib-ver", &long],
        &["HELLO", "2", "SETNAME", &long],
    ] {
        let said = text(&call(command, 0));
        assert!(said.ends_with("cannot be longer than 256 bytes; this one has 257"), "{said}");
    }
}

#[test]
fn a_large_answer_leaves_no_memory_in_use() {
    const CLIENTS: usize = 24;
    let server = Server::alone(&[]);
    let value = vec![b'x'; 8 << 20];
    let resident = || server.info("used_memory_rss").parse::<usize>().unwrap();
    let before = resident();
    let clients = server.prepared_clients(CLIENTS, |client| {
        assert!(matches!(client.call(&[b"ECHO".as_slice(), &value]), Frame::Bulk(_)));
    });
    let kept = resident().saturating_sub(before);
    assert!(kept < CLIENTS * value.len() / 2, "{kept} bytes for {} clients", clients.len());
}

/// The socket of a lingering connection stays open for up to a second, and the server has a limited number of
/// files.
#[test]
fn a_lingering_connection_counts_until_it_is_closed() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(directory.path()).with_flags(&["--max-connections", "10"]);
    let server = plan.start();
    let _inside =
        server.prepared_clients(8, |client| assert_eq!(client.call(&["PING"]), Frame::simple("PONG")));
    // If the machine is too slow, they are closed already.
    wait_closely("a refusal", || {
        let _cut_off = server.prepared_clients(2, |client| {
            client.send_raw(b"*x\r\n");
            client.receive();
        });
        let mut another = server.client();
        another.send(&["PING"]);
        (text(&another.receive()?) == "ERR max number of clients reached").then_some(())
    });
}
