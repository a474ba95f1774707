//! A client of the proxy does not notice its session: it needs no permission for it, and keeps no memory in
//! it.

use quorate_client::blocking;
use quorate_harness::{Client, Machines, Server, eventually, ok};
use quorate_resp::Frame;
use redis::Commands as _;

use crate::support::lines::answers;

const LARGE_BYTES: usize = 1 << 20;

/// Runs `test` with a proxy of one group, and with a proxy of two groups. It also gets a server of each
/// group.
fn with_both_proxies(test: impl Fn(&Server, &[&Server])) {
    let server = Server::alone(&[]);
    server.serving_at_newest_level();
    test(&Server::proxy(&server.address(), &[]), &[&server]);
    let machines = Machines::start(1, 2, &[]);
    let groups = [&machines.groups[0][0], &machines.groups[1][0]];
    groups.iter().for_each(|server| server.serving_at_newest_level());
    test(&machines.proxy(&[]), &groups);
}

fn logged_in(proxy: &Server, user: &str, rules: &str) -> Client {
    proxy.client().call_all(&[&format!("ACL SETUSER {user} on >secret ~* {rules}")]);
    let mut client = proxy.client();
    assert_eq!(client.call(&["AUTH", user, "secret"]), ok());
    client
}

#[test]
fn a_reader_needs_no_further_permission_and_no_log_entry() {
    with_both_proxies(|proxy, groups| {
        let mut reader = logged_in(proxy, "reader", "+@read +@transaction");
        let sessions = || groups.iter().map(|server| server.number("quorate_sessions")).sum::<u64>();
        let before = sessions();
        #[rustfmt::skip]
        answers(&mut reader, &[
            ("JSON.GET a", "$-1"), ("BF.EXISTS a b", ":0"), ("HTTL a FIELDS 1 b", "*1 :-2"), ("GEOPOS a b", "*1"),
            ("GET a", "$-1"), ("SET a 1", "-NOPERM User reader has no permissions to run the 'set'"), ("GET b", "$-1"),
            ("MULTI", "+OK"), ("GET a", "+QUEUED"), ("EXEC", "*1"), ("XREAD BLOCK 1 STREAMS a $", "*-1"),
        ]);
        assert!(sessions() <= before);
        proxy.client().call_all(&["ACL SETUSER reader +incr"]);
        answers(&mut reader, &[("INCR a", ":1"), ("INCR a", ":2")]);
        assert!(sessions() > before, "the writes have sequence numbers");
    });
}

#[test]
fn a_writer_needs_only_the_permission_for_its_write() {
    with_both_proxies(|proxy, groups| {
        for (user, command, reply) in [("set", "SET a 1", "+OK"), ("eval", "EVAL return(1) 1 a", ":1")] {
            let mut client = logged_in(proxy, user, &format!("+{user}"));
            let sessions = || groups.iter().map(|server| server.number("quorate_sessions")).sum::<u64>();
            let before = sessions();
            answers(&mut client, &[(command, reply), ("GET a", "-NOPERM"), (command, reply)]);
            assert!(sessions() > before, "{command} has a sequence number");
        }
    });
}

#[test]
fn an_idle_client_keeps_no_large_reply() {
    with_both_proxies(|proxy, groups| {
        let stored = || groups.iter().map(|server| server.number("quorate_memory_sessions")).sum::<u64>();
        let mut client = logged_in(proxy, "app", "+@all");
        assert_eq!(client.call(&["SET", "large", &"v".repeat(LARGE_BYTES)]), ok());
        assert!(matches!(client.call(&["GETEX", "large", "EX", "600"]), Frame::Bulk(_)));
        // A client library has a session of its own.
        let mut library = blocking::Redis::connect([proxy.address()]).unwrap();
        let value: String = library.get_ex("large", redis::Expiry::EX(600)).unwrap();
        assert_eq!(value.len(), LARGE_BYTES);
        eventually("the acknowledgements", || stored() < LARGE_BYTES as u64);
        assert_eq!(client.call(&["INCR", "n"]), Frame::Integer(1));
        assert_eq!(library.incr("n", 1), Ok(2));
    });
}

#[test]
fn the_health_check_of_a_confined_user_causes_no_warning() {
    let server = Server::alone(&[]);
    server.serving_at_newest_level();
    let mut client = logged_in(&server, "jobs", "db=6 +@all -select");
    answers(&mut client, &[("DBSIZE", "-NOPERM"), ("SELECT 6", "-NOPERM")]);
    server.has_logged("user jobs may not run select");
    assert_eq!(server.log().matches("refused client").count(), 1, "{}", server.log());
}
