//! Connections between servers: which are opened, accepted and refused.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use quorate_harness::{Cluster, Outcome, Plan, SOON, Server, eventually, free_port, ok, try_for};
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_replica::wire::PROTOCOL_VERSION;

use crate::cluster::members::cases::members;
use crate::support::greetings::Greeting;
use crate::support::peer_tls;

fn cluster_of(server: &Server) -> u128 {
    u128::from_str_radix(&server.info("quorate_cluster"), 16).unwrap()
}

fn refused(server: &Server) -> u64 {
    server.number("quorate_peer_connections_refused")
}

/// Connects to a server and exchanges greetings.
fn greet(peer_port: u16, greeting: &Greeting) -> (impl Read + use<>, Option<Greeting>) {
    let mut stream = peer_tls::connect(peer_port, greeting.from);
    stream.write_all(&greeting.encode()).unwrap();
    let theirs = read_greeting(&mut stream);
    (stream, theirs)
}

/// `None` if the connection is closed first.
pub(crate) fn read_greeting(stream: &mut impl Read) -> Option<Greeting> {
    let mut bytes = Vec::new();
    let mut scrap = [0; 512];
    loop {
        if let Some(greeting) = Greeting::decode(&bytes) {
            return Some(greeting);
        }
        match stream.read(&mut scrap) {
            Ok(0) | Err(_) => return None,
            Ok(count) => bytes.extend_from_slice(&scrap[..count]),
        }
    }
}

#[test]
fn a_server_that_is_too_new_or_too_old_is_refused_and_told() {
    let (_directory, plan) = Plan::temporary();
    let server = plan.start_serving();
    let cluster = cluster_of(&server);
    let usual = Greeting::new(2, 1, cluster);
    let (newer, level) = (PROTOCOL_VERSION + 1, LEVEL_MAX + 1);
    for (greeting, sentences) in [
        (
            Greeting { protocol: (newer, newer + 2), program: "9.9.9".to_owned(), ..usual.clone() },
            [
                format!("node 2 runs quorate 9.9.9 and speaks version {newer} to {}", newer + 2),
                "this server is too old".to_owned(),
            ],
        ),
        (
            Greeting { levels: (level, level), ..usual.clone() },
            [
                format!(
                    "uses format level {LEVEL_MAX}, and node 2, quorate {}, supports {level}: this",
                    usual.program
                ),
                "this server is too old".to_owned(),
            ],
        ),
        (
            Greeting { acts_at: level, ..usual.clone() },
            [format!("the cluster uses format level {level}"), "this server is too old".to_owned()],
        ),
        (
            Greeting { levels: (1, 13), program: "0.4.0".to_owned(), ..usual.clone() },
            [
                "node 2 runs quorate 0.4.0, which is too old for this server".to_owned(),
                "upgrade all servers to 0.5.0 first, or stop all servers".to_owned(),
            ],
        ),
        (
            Greeting { protocol: (2, 2), ..usual.clone() },
            [
                "it speaks version 2 of the protocol between servers".to_owned(),
                "too old for this server".to_owned(),
            ],
        ),
    ] {
        let before = refused(&server);
        // The other server gets a greeting, so it knows what is wrong. Then the connection is closed.
        let (mut stream, theirs) = greet(plan.peer_port, &greeting);
        let theirs = theirs.expect("it is greeted before it is judged");
        assert_eq!((theirs.from, theirs.cluster, theirs.protocol.1), (1, cluster, PROTOCOL_VERSION));
        assert!(!theirs.program.is_empty() && theirs.levels.1 == LEVEL_MAX);
        let rest = peer_tls::read_all(&mut stream);
        assert_eq!(rest, [0; 0]);
        assert_eq!(refused(&server), before + 1);
        // The server logs at most one refusal a second, so try again until it has logged this one.
        eventually(&sentences[0], || {
            let log = server.log();
            let is_said = sentences.iter().all(|sentence| log.contains(sentence));
            if !is_said {
                greet(plan.peer_port, &greeting);
            }
            is_said
        });
    }
    let log = server.log();
    let lines = log.lines().filter(|line| line.contains("closed a connection to the peer port")).count();
    assert!(refused(&server) > lines as u64, "each refusal has a line");
    assert_eq!(server.client().call(&["SET", "k", "v"]), ok());
}

#[test]
fn a_server_with_a_newer_program_that_supports_this_version_is_accepted() {
    let (_directory, plan) = Plan::temporary();
    let server = plan.start_serving();
    let before = refused(&server);
    let newer = Greeting {
        protocol: (PROTOCOL_VERSION, PROTOCOL_VERSION + 1),
        levels: (1, LEVEL_MAX + 1),
        program: "9.9.9".to_owned(),
        ..Greeting::new(7, 1, cluster_of(&server))
    };
    let (_stream, theirs) = greet(plan.peer_port, &newer);
    assert!(theirs.is_some());
    eventually("its version", || server.info("quorate_peer_versions") == "7=9.9.9");
    assert_eq!(refused(&server), before);
}

/// Servers that restart must get in, whatever else connects to the peer port.
#[test]
fn the_oldest_silent_connection_makes_room_for_a_server() {
    const UNIDENTIFIED_MAX: usize = 64;
    let (_directory, plan) = Plan::temporary();
    let server = plan.start_serving();
    let connect = |_| TcpStream::connect(("127.0.0.1", plan.peer_port)).unwrap();
    let mut silent: Vec<TcpStream> = (0..UNIDENTIFIED_MAX).map(connect).collect();
    let (_stream, theirs) = greet(plan.peer_port, &Greeting::new(2, 1, cluster_of(&server)));
    assert!(theirs.is_some());
    assert!(read_greeting(&mut silent[0]).is_none());
    server.has_logged("too many connections that have not identified themselves");
}

/// The server that opens the connection reports it, too.
#[test]
fn a_server_that_connects_to_a_newer_one_reports_that_it_is_too_old() {
    let (_directory, mut plan) = Plan::temporary();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    plan.peers.push_str(&format!(",2={}", listener.local_addr().unwrap()));
    let mut server = plan.spawn();
    let mut stream = peer_tls::accept(&listener, 2);
    let theirs = read_greeting(&mut stream).unwrap();
    assert_eq!((theirs.from, theirs.to, theirs.cluster), (1, 2, 0));
    assert_eq!(theirs.peer_address, plan.peer_address());
    let newer = (PROTOCOL_VERSION + 1, PROTOCOL_VERSION + 1);
    stream.write_all(&Greeting { protocol: newer, ..Greeting::new(2, 1, 0) }.encode()).unwrap();
    server.has_logged(
        "this server is too old for it: stop it, and start it with the binary that the others run",
    );
    server.ready(1);
    assert!(refused(&server) >= 1);
}

/// A member that lags must hear a leader that it does not know yet, and must be able to answer.
#[test]
fn an_unknown_server_of_the_cluster_is_accepted_and_gets_a_link_while_it_is_connected() {
    let cluster = Cluster::start(1);
    let server = cluster.server(0);
    let own = cluster_of(server);
    let dialled_back = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = dialled_back.local_addr().unwrap().to_string();
    for told in [address.clone(), format!("0.0.0.0:{}", dialled_back.local_addr().unwrap().port())] {
        let stranger = Greeting { peer_address: told, ..Greeting::new(9, 1, own) };
        let (stream, theirs) = greet(cluster.plans[0].peer_port, &stranger);
        assert_eq!(theirs.unwrap().cluster, own);
        let mut back = peer_tls::accept(&dialled_back, 9);
        let theirs = read_greeting(&mut back).unwrap();
        assert_eq!((theirs.from, theirs.to, theirs.cluster), (1, 9, own));
        back.write_all(&Greeting::new(9, 1, own).encode()).unwrap();
        eventually("the link to it", || server.info("quorate_peers_connected") == "1");
        assert_eq!(server.info("quorate_peer_addresses"), format!("9={address}"));
        drop(stream);
        // The link is closed with the last connection of the other server.
        assert!(read_greeting(&mut back).is_none());
        assert_eq!(server.info("quorate_peer_addresses"), "");
    }
    // Servers of another cluster, or with a wrong node id, are refused.
    let before = refused(server);
    for wrong in [Greeting::new(9, 1, own ^ 1), Greeting::new(9, 2, own), Greeting::new(1, 1, own)] {
        let (mut stream, _) = greet(cluster.plans[0].peer_port, &wrong);
        assert!(read_greeting(&mut stream).is_none());
    }
    assert_eq!(refused(server), before + 3);
}

/// `localhost` has an IPv4 and an IPv6 address, and the server listens on only one of them.
#[test]
fn all_addresses_of_a_name_are_tried() {
    let mut cluster = Cluster::plan(2, &[]);
    for plan in &mut cluster.plans {
        plan.peers = plan.peers.replace("127.0.0.1", "localhost");
        plan.flags = vec!["--peer-listen".to_owned(), plan.peer_address()];
    }
    cluster.restart(0);
    cluster.restart(1);
    cluster.server(0).serving();
}

fn address_of(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

#[track_caller]
fn has_links(server: &Server, expected: &[(u64, u16)]) {
    let expected: Vec<String> =
        expected.iter().map(|(id, port)| format!("{id}={}", address_of(*port))).collect();
    let expected = (expected.join(","), expected.len().to_string());
    let found = try_for(SOON, || {
        let found = (server.info("quorate_peer_addresses"), server.info("quorate_peers_connected"));
        if found == expected { Ok(()) } else { Err(found) }
    });
    assert_eq!(found, Ok(()), "the addresses and the number of links must be {expected:?}");
}

/// Servers that only know their own address use those in the log, and notice when one changes. A server's own
/// --peers overrides the log.
#[test]
fn links_follow_the_addresses_of_the_log() {
    let mut cluster = Cluster::start(3);
    let ports: Vec<u16> = cluster.plans.iter().map(|plan| plan.peer_port).collect();
    for (at, port) in ports.iter().enumerate() {
        members(&cluster, &["set-address", &(at + 1).to_string(), &address_of(*port)]).succeeded();
    }
    let founding = cluster.plans[0].peers.clone();
    // After a read, a server has the addresses in its log.
    cluster.serving();
    // All servers stop first, so that none of them learns an address from a server that connects to it.
    (0..3).for_each(|at| cluster.take(at).kill());
    for (at, port) in ports.iter().enumerate() {
        cluster.plans[at].peers = format!("{}={}", at + 1, address_of(*port));
        cluster.restart(at);
    }
    cluster.serving();
    has_links(cluster.server(0), &[(2, ports[1]), (3, ports[2])]);
    has_links(cluster.server(2), &[(1, ports[0]), (2, ports[1])]);
    // This server moves to another address.
    cluster.take(2).stop();
    let moved = free_port();
    cluster.plans[2].peer_port = moved;
    cluster.plans[2].peers = format!("3={}", address_of(moved));
    members(&cluster, &["set-address", "3", &address_of(moved)]).succeeded();
    cluster.restart(2);
    cluster.server(2).serving();
    has_links(cluster.server(0), &[(2, ports[1]), (3, moved)]);
    assert_eq!(cluster.server(0).info("quorate_peer_addresses_overridden"), "");
    cluster.server(0).has_logged(&format!("closed the link to node 3 at {}", address_of(ports[2])));
    // This server has an old address in --peers, and reports that.
    cluster.take(1).stop();
    cluster.plans[1].peers = founding;
    cluster.restart(1);
    let overridden = format!("3={}", address_of(ports[2]));
    eventually("the overridden address", || {
        cluster.server(1).info("quorate_peer_addresses_overridden") == overridden
    });
    assert!(cluster.server(1).info("quorate_peer_addresses").contains(&overridden));
}

/// The link to a removed server is closed.
#[test]
fn the_link_to_a_removed_server_is_closed() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let removed = cluster.other(leader);
    let stays = (0..3).find(|at| ![leader, removed].contains(at)).unwrap();
    let removed_id = cluster.plans[removed].id;
    members(&cluster, &["remove", &removed_id.to_string()]).succeeded();
    cluster.take(removed).kill();
    for (at, other) in [(leader, stays), (stays, leader)] {
        has_links(cluster.server(at), &[(cluster.plans[other].id, cluster.plans[other].peer_port)]);
    }
    assert_eq!(cluster.server(stays).client().call(&["SET", "k", "v"]), ok());
}
