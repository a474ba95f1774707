//! A pipeline keeps its order if its replies are lost after its writes have run.

use bytes::BytesMut;
use quorate_client::relay::{Answer, Output, Relay};
use quorate_harness::{Client, Machines, Server, bulk, eventually, ok, text, words};
use quorate_resp::{Frame, encode_command};

/// A relay whose connections the test ends.
struct Application<'a> {
    server: &'a Server,
    relay: Relay,
    out: Output<Frame>,
    connection: Option<Client>,
    connections: usize,
}

impl<'a> Application<'a> {
    /// The application has written these keys before, so its connections and its session exist.
    fn new(server: &'a Server, keys: &[&str]) -> Self {
        let (relay, out) = (Relay::default(), Output::default());
        let mut new = Self { server, relay, out, connection: None, connections: 0 };
        new.send(&["SET other 1"]);
        new.answers();
        for key in keys {
            new.send(&[&format!("PERSIST {key}")]);
            new.answers();
        }
        new
    }

    fn send(&mut self, pipeline: &[&str]) {
        let commands = pipeline.iter().map(|line| {
            let mut bytes = BytesMut::new();
            encode_command(&mut bytes, &words(line));
            bytes.freeze()
        });
        self.relay.pipeline(commands, &mut self.out);
        self.flush();
    }

    fn flush(&mut self) {
        if self.relay.needs_connection() {
            (self.connection, self.connections) = (Some(self.server.client()), self.connections + 1);
            self.relay.connected(&[], &mut self.out);
        }
        self.connection.as_mut().unwrap().send_raw(&self.out.server.split());
    }

    /// Ends the connection with its unread replies, once this key is deleted.
    fn lose_replies_after(&mut self, key: &str) {
        let mut other = self.server.client();
        eventually("the write has run", || other.call(&["EXISTS", key]) == Frame::Integer(0));
        self.relay.lost(false, &mut self.out);
    }

    fn answers(&mut self) -> Vec<Frame> {
        while !self.relay.is_idle() {
            self.flush();
            let reply = self.connection.as_mut().unwrap().receive().unwrap();
            if self.relay.received(reply, &mut self.out).is_err() {
                self.out.server.clear();
                self.relay.lost(false, &mut self.out);
            }
        }
        let frame = |answer| if let Answer::Reply(frame) = answer { frame } else { panic!("{answer:?}") };
        self.out.client.drain(..).map(frame).collect()
    }
}

fn takes_the_jobs(server: &Server) {
    assert_eq!(server.client().call(&words("RPUSH jobs a b")), Frame::Integer(2));
    let mut application = Application::new(server, &["jobs"]);
    application.send(&["LRANGE jobs 0 -1", "MULTI", "LLEN jobs", "EXEC", "DEL jobs", "LLEN jobs"]);
    // The write runs before the relay has read a reply, so the pipeline has needed no further round trip.
    application.lose_replies_after("jobs");
    let (jobs, length) = (vec![bulk("a"), bulk("b")], vec![Frame::Integer(2)]);
    let read = [Frame::Array(jobs), ok(), Frame::simple("QUEUED"), Frame::Array(length)];
    assert_eq!(application.answers(), [&read[..], &[Frame::Integer(1), Frame::Integer(0)]].concat());
}

#[test]
fn a_retried_read_does_not_see_the_write_behind_it() {
    let server = Server::alone(&[]);
    server.serving_at_newest_level();
    takes_the_jobs(&server);
    takes_the_jobs(&Server::proxy(&server.address(), &[]));
}

#[test]
fn a_retried_read_does_not_see_a_write_behind_it_in_any_group() {
    let machines = Machines::start(1, 2, &[]);
    for flags in [&[][..], &["--parallel-groups"]] {
        let proxy = machines.proxy(flags);
        takes_the_jobs(&proxy);
        // `a` and `b` are in different groups.
        proxy.client().call_all(&["SET a old", "SET b lock"]);
        let mut application = Application::new(&proxy, &["a", "b"]);
        application.send(&["GET a", "DEL b"]);
        application.lose_replies_after("b");
        proxy.client().call_all(&["SET a new"]);
        assert_eq!(application.answers(), [bulk("old"), Frame::Integer(1)], "{flags:?}");
    }
}

#[test]
fn a_write_waits_for_a_read_that_is_too_long_for_the_log() {
    let server = Server::alone(&[]);
    server.serving_at_newest_level();
    assert_eq!(server.client().call(&words("SETRANGE text 2999 x")), Frame::Integer(3_000));
    let mut application = Application::new(&server, &["text"]);
    application.send(&["LCS text text LEN", "DEL text"]);
    assert_eq!(application.answers(), [Frame::Integer(3_000), Frame::Integer(1)]);
    // For the rest of its session, the relay does not ask again.
    let connections = application.connections;
    application.send(&["SETRANGE text 2999 x", "LCS text text LEN", "DEL text"]);
    assert_eq!(application.answers(), [3_000, 3_000, 1].map(Frame::Integer));
    assert_eq!(application.connections, connections);
}

/// A client that uses `SESSION USE` without `STORED` sends these commands.
#[test]
fn a_client_without_stored_reads_gets_an_error_instead_of_a_wrong_reply() {
    let server = Server::alone(&[]);
    server.serving_at_newest_level();
    let mut client = server.client();
    let session = text(&client.call(&["SESSION", "OPEN"]));
    let begin = format!("SESSION USE {session} 1 0");
    let first = ["RPUSH jobs a b", &begin, "LRANGE jobs 0 -1", "DEL jobs", "LLEN jobs"];
    assert_eq!(first.map(|line| client.call(&words(line)))[3], Frame::Integer(1));

    let mut retry = server.client();
    assert_eq!(retry.call(&["SESSION", "USE", &session, "1", "3"]), ok());
    retry.is_refused(&words("LRANGE jobs 0 -1"), "ERR the reply to this read was lost");
    assert_eq!(retry.call(&["DEL", "jobs"]), Frame::Integer(1));
    assert_eq!(retry.call(&["LLEN", "jobs"]), Frame::Integer(0));

    // A program that continues a saved session repeats its commands on purpose.
    let mut restarted = server.client();
    assert_eq!(restarted.call(&["SESSION", "USE", &session, "1", "1000000"]), ok());
    assert_eq!(restarted.call(&words("LRANGE jobs 0 -1")), Frame::Array(Vec::new()));
}
