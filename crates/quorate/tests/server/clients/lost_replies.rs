//! What a client of the proxy gets if a reply is lost, and something changes before the retry.

use std::time::{Duration, Instant};

use quorate_harness::{Client, Server, assert_says, bulk, eventually, text, wait_until, words};
use quorate_resp::Frame;

use crate::support::lines::{answers, call, items};
use crate::support::lossy_network::LossyNetwork;

/// A server behind a lossy network and a proxy.
struct Setup {
    server: Server,
    network: LossyNetwork,
    proxy: Server,
}

impl Setup {
    fn start() -> Self {
        let server = Server::alone(&[]);
        server.serving_at_newest_level();
        let network = LossyNetwork::before(&server);
        let proxy = Server::proxy(&network.address, &["--no-discovery"]);
        Self { server, network, proxy }
    }

    /// A client that has sent these commands, and has a session.
    fn client(&self, commands: &[&str]) -> Client {
        let mut client = self.proxy.client();
        for command in commands.iter().chain(&["SET n 0"]) {
            let reply = call(&mut client, command);
            assert!(!matches!(reply, Frame::Error(_)), "{command}: {reply:?}");
        }
        client
    }

    fn directly(&self, command: &str) -> Frame {
        call(&mut self.server.client(), command)
    }

    /// Sends a command whose reply is lost, and waits until `probe` shows that it has run.
    fn lose_reply(&self, client: &mut Client, command: &str, (probe, expected): (&str, Frame)) {
        self.network.lose_replies();
        client.send(&words(command));
        eventually(command, || self.directly(probe) == expected);
    }

    fn block(&self, client: &mut Client, command: &str) {
        client.send(&words(command));
        eventually(command, || self.server.number("blocked_clients") == 1);
    }
}

/// Lets so much time pass that a retry names a shorter timeout.
fn let_timeout_run() {
    wait_until(Instant::now() + Duration::from_millis(300));
}

#[test]
fn a_write_that_has_run_is_not_refused_after_a_revocation() {
    let setup = Setup::start();
    setup.directly("ACL SETUSER app on >secret ~* +@all");
    let mut client = setup.client(&["AUTH app secret"]);
    setup.lose_reply(&mut client, "INCR n", ("GET n", bulk("1")));
    setup.directly("ACL SETUSER app -incr");
    setup.network.reset();
    let answer = text(&client.receive().unwrap());
    assert!(answer.starts_with("INDOUBT"), "{answer}");
    answers(&mut client, &[("INCR n", "-NOPERM"), ("GET n", "$1 1")]);
}

#[test]
fn a_retry_does_not_undo_a_revocation() {
    let setup = Setup::start();
    let mut client = setup.client(&[]);
    let users = Frame::Array(vec![bulk("ann"), bulk("default")]);
    setup.lose_reply(&mut client, "ACL SETUSER ann on nopass", ("ACL USERS", users));
    setup.directly("ACL SETUSER ann off");
    setup.network.reset();
    assert_says(&text(&client.receive().unwrap()), &["INDOUBT", "ACL LIST"]);
    assert_says(&text(&items(call(&mut client, "ACL LIST"))[0]), &["ann off"]);
}

#[test]
fn a_subscriber_gets_the_reply_to_its_write_and_is_then_disconnected() {
    let setup = Setup::start();
    let mut client = setup.client(&["HELLO 3", "SUBSCRIBE news"]);
    setup.lose_reply(&mut client, "INCR n", ("GET n", bulk("1")));
    setup.network.reset();
    assert_eq!([client.receive(), client.receive()], [Some(Frame::Integer(1)), None]);
    assert_eq!(setup.directly("GET n"), bulk("1"));
}

#[test]
fn a_key_that_the_client_has_chosen_to_cache_is_tracked_after_a_retry() {
    let setup = Setup::start();
    let mut client = setup.client(&["HELLO 3", "CLIENT TRACKING ON OPTIN"]);
    answers(&mut client, &[("CLIENT CACHING YES", "+OK")]);
    setup.network.reset();
    assert_eq!(items(client.receive().unwrap()), [bulk("invalidate"), Frame::Null]);
    answers(&mut client, &[("GET n", "$1 0")]);
    setup.directly("SET n 1");
    // An invalidation comes before the reply to any later command on data.
    assert_eq!(
        call(&mut client, "EXISTS other"),
        Frame::Push(vec![bulk("invalidate"), Frame::Array(vec![bulk("n")])])
    );
}

#[test]
fn a_retry_skips_no_change_of_a_feed() {
    let setup = Setup::start();
    let mut client = setup.client(&[]);
    setup.block(&mut client, "XREAD BLOCK 0 STREAMS __changes@0__:* $");
    setup.network.lose_replies();
    setup.directly("SET first 1");
    eventually("the end of the wait", || setup.server.number("blocked_clients") == 0);
    setup.network.reset();
    let reply = format!("{:?}", client.receive().unwrap());
    assert!(reply.contains("first") && reply.matches("event").count() == 1, "{reply}");
}

#[test]
fn a_retry_waits_only_for_the_rest_of_its_timeout() {
    let setup = Setup::start();
    let mut client = setup.client(&[]);
    setup.block(&mut client, "BLPOP jobs 600");
    let mut monitor = setup.server.client();
    answers(&mut monitor, &[("MONITOR", "+OK")]);
    let_timeout_run();
    setup.network.reset();
    let retry =
        std::iter::from_fn(|| monitor.receive()).map(|line| text(&line)).find(|line| line.contains("BLPOP"));
    assert_says(&retry.unwrap(), &[r#""jobs" "5"#]);
    setup.directly("RPUSH jobs a");
    assert_eq!(items(client.receive().unwrap()), [bulk("jobs"), bulk("a")]);
}

/// The user has no permission for `ONCE` or `SESSION`, with which the relay could ask for the stored reply.
#[test]
fn a_retry_with_a_shorter_timeout_gets_the_element_of_the_first_attempt() {
    let setup = Setup::start();
    setup.directly("ACL SETUSER worker on >secret ~* +set +blpop");
    let mut client = setup.client(&["AUTH worker secret"]);
    setup.block(&mut client, "BLPOP jobs 600");
    setup.network.lose_replies();
    setup.directly("RPUSH jobs a b");
    eventually("the element", || setup.directly("LLEN jobs") == Frame::Integer(1));
    let_timeout_run();
    setup.network.reset();
    assert_eq!(items(client.receive().unwrap()), [bulk("jobs"), bulk("a")]);
    assert_eq!(setup.directly("LLEN jobs"), Frame::Integer(1));
}
