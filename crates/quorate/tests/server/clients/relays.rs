//! What the relays do with real servers and libraries in rare situations. The scripts in `clients/rules` have
//! the details.

use bytes::BytesMut;
use quorate_client::relay::{Answer, Output, Relay};
use quorate_harness::{Client, Cluster, Dialogue, Machines, Server, bulk, ok, text, words};
use quorate_resp::{Frame, encode_command};

use crate::support::programs::{IOREDIS, node_with_library};

fn call(client: &mut Client, line: &str) -> Frame {
    client.call(&words(line))
}

/// With these options, ioredis sends `SELECT` and the first commands together, and ignores an error for
/// `SELECT`.
#[test]
fn ioredis_keeps_its_database_if_it_starts_during_a_long_outage() {
    let mut cluster = Cluster::start(1);
    let proxy = Server::proxy(&cluster.addresses(), &["--wait", "200ms"]);
    cluster.take(0).kill();
    let ports = [proxy.port, cluster.plans[0].port].map(|port| port.to_string());
    let mut node = Dialogue::start(node_with_library(&[IOREDIS], "late_select.cjs").args(ports));
    assert_eq!(node.line(), "both have failed");
    cluster.restart(0);
    assert_eq!(node.line(), "both have written");
    assert!(node.process.child.wait().unwrap().success());
    let mut client = cluster.server(0).client();
    assert_eq!(call(&mut client, "EXISTS proxy package"), Frame::Integer(0));
    assert_eq!(call(&mut client, "SELECT 1"), ok());
    assert_eq!(call(&mut client, "EXISTS proxy package"), Frame::Integer(2));
}

#[test]
fn a_proxy_counts_sharded_channels_separately() {
    let cluster = Cluster::start(1);
    let proxy = Server::proxy(&cluster.addresses(), &[]);
    for lines in [&["SUBSCRIBE a", "SUNSUBSCRIBE"][..], &["SUBSCRIBE a", "SSUBSCRIBE b", "UNSUBSCRIBE a"]] {
        let mut client = proxy.client();
        for line in lines {
            assert!(matches!(call(&mut client, line), Frame::Array(_)), "{line}");
        }
        assert_eq!(call(&mut client, "PING"), Frame::Array(vec![bulk("pong"), bulk("")]));
        call(&mut client, "UNSUBSCRIBE");
        call(&mut client, "SUNSUBSCRIBE");
        assert_eq!(call(&mut client, "SET k v"), ok());
    }
}

#[test]
fn once_with_exec_ends_a_transaction_in_the_proxy() {
    let mut cluster = Cluster::start(1);
    let proxy = Server::proxy(&cluster.addresses(), &["--wait", "1s"]);
    let mut client = proxy.client();
    let session = text(&call(&mut client, "SESSION OPEN"));
    assert_eq!(call(&mut client, "MULTI"), ok());
    assert_eq!(call(&mut client, "SET a 1"), Frame::simple("QUEUED"));
    assert_eq!(call(&mut client, &format!("ONCE {session} 1 0 EXEC")), Frame::Array(vec![ok()]));
    cluster.take(0).kill();
    for _ in 0..2 {
        let answer = call(&mut client, "SET b 1");
        assert!(matches!(answer, Frame::Error(_)), "{answer:?}");
    }
}

/// A relay whose test decides when the server seems to have crashed.
#[derive(Default)]
struct Driver {
    relay: Relay,
    out: Output<Frame>,
}

impl Driver {
    fn say(&mut self, line: &str) {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, &line.split(' ').collect::<Vec<_>>());
        self.relay.command(bytes.freeze(), &mut self.out);
    }

    /// Uses a new connection until the relay has all answers, or until a reply comes at which the server
    /// seems to crash.
    fn visit(&mut self, mut server: Client, crashes_at: impl Fn(&Frame) -> bool) {
        self.relay.connected(&[], &mut self.out);
        while !self.relay.is_idle() {
            server.send_raw(&self.out.server.split());
            let reply = server.receive().unwrap();
            if crashes_at(&reply) {
                return self.relay.crashed(true, &mut self.out);
            }
            self.relay.received(reply, &mut self.out).unwrap();
        }
        self.relay.lost(false, &mut self.out);
    }
}

#[test]
fn a_transaction_that_has_run_before_two_crashes_keeps_its_replies_and_its_database() {
    let cluster = Cluster::start(1);
    let (server, mut driver) = (cluster.server(0), Driver::default());
    server.serving();
    for line in ["MULTI", "SELECT 1", "INCR n", "PING", "EXEC"] {
        driver.say(line);
    }
    for _ in 0..2 {
        driver.visit(server.client(), |reply| matches!(reply, Frame::Array(_)));
    }
    // One write follows on the same connection, and one on the next.
    for _ in 0..2 {
        driver.say("INCR n");
        driver.visit(server.client(), |_| false);
    }
    let replies = [
        Frame::Array(vec![ok(), Frame::Integer(1), Frame::simple("PONG")]),
        Frame::Integer(2),
        Frame::Integer(3),
    ];
    assert_eq!(driver.out.client[4..], replies.map(Answer::Reply));
}

/// A relay retries the transaction on a new connection, without its `WATCH`. The answer nil would make the
/// application run it again.
#[test]
fn once_with_exec_gets_its_stored_reply_after_the_watch_was_lost() {
    let server = Server::alone(&[]);
    let [of_relay, of_client] = [(); 2].map(|()| text(&server.client().call(&["SESSION", "OPEN"])));
    let transaction = |beginning: &[&[&str]]| {
        let mut client = server.client();
        for command in beginning.iter().copied().chain([&["MULTI"][..], &["INCR", "n"]]) {
            assert!(matches!(client.call(command), Frame::Simple(_)), "{command:?}");
        }
        client.call(&["ONCE", &of_client, "1", "0", "EXEC"])
    };
    let ran = Frame::Array(vec![Frame::Integer(1)]);
    assert_eq!(transaction(&[&["SESSION", "USE", &of_relay, "1", "0"], &["WATCH", "n"]]), ran);
    assert_eq!(transaction(&[&["SESSION", "USE", &of_relay, "2", "4", "WATCHED"]]), ran);
    assert_eq!(text(&server.client().call(&["GET", "n"])), "1");
}

#[test]
fn a_refused_watch_aborts_the_transaction_that_was_sent_with_it() {
    let (server, machines) = (Server::alone(&[]), Machines::start(1, 2, &[]));
    let proxies = [Server::proxy(&server.address(), &[]), machines.proxy(&[])];
    for mut client in proxies.iter().chain([&server]).map(Server::client) {
        client.call_all(&["ACL SETUSER app on >secret ~n +@all", "AUTH app secret", "SET n 0"]);
        client.send_raw(b"WATCH forbidden\r\nMULTI\r\nINCR n\r\nEXEC\r\n");
        assert!(text(&client.receive().unwrap()).starts_with("NOPERM"));
        assert_eq!((0..3).filter_map(|_| client.receive()).last(), Some(Frame::Null));

        // This client has seen the refusal.
        client.is_refused(&["WATCH", "forbidden"], "NOPERM");
        assert_eq!(["MULTI", "INCR n"].map(|line| text(&call(&mut client, line))), ["OK", "QUEUED"]);
        assert_eq!(client.call(&["EXEC"]), Frame::Array(vec![Frame::Integer(1)]));
    }
}
