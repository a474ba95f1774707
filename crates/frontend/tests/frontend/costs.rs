//! The cost that blocked, subscribed and tracking clients add to each write, with the largest arguments that
//! are allowed.

use std::time::Duration;

use quorate_frontend::{Closed, Input, Output};
use quorate_replica::replica::ConnectionId;
use quorate_resp::Protocol;
use rustix::time::{ClockId, clock_gettime};

use crate::common::Server;

/// The processor time of this thread.
fn cpu() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(time.tv_sec).unwrap(), u32::try_from(time.tv_nsec).unwrap())
}

/// Runs something that may take this long. Test builds are several times slower than the server, and other
/// tests run at the same time.
fn within(limit_ms: u64, what: &str, run: impl FnOnce()) {
    let begun = cpu();
    run();
    let took = cpu() - begun;
    assert!(took < Duration::from_millis(limit_ms), "{what} took {took:?}");
}

#[test]
fn one_write_of_long_keys_is_compared_with_expensive_patterns() {
    let mut server = Server::new(20);
    for client in 1..=18 {
        let letters = "a".repeat(490 - client);
        server.do_all(client as u64, &format!("psubscribe __key*{letters}b"));
    }
    server.do_all(19, "psubscribe __keyspace@0__:a*");
    let keys: String = (0..300).map(|number| format!(" {}{number} 1", "a".repeat(30_000))).collect();
    within(1_000, "an MSET of 300 long keys", || server.do_all(20, &format!("mset{keys}")));
    let heard = server.clients.get(ConnectionId(19)).unwrap().outbox().memory_bytes_max();
    assert!(heard > 300 * 30_000 && server.closed.is_empty());
}

#[test]
fn clients_with_too_expensive_patterns_are_disconnected() {
    let mut server = Server::new(4);
    let patterns =
        |what: &str| -> String { (0..900).map(|number| format!(" __key*{what}{number}*")).collect() };
    server.do_all(1, &format!("psubscribe{}", patterns("a?")));
    server.do_all(2, &format!("psubscribe{}", patterns("")));
    server.do_all(3, "psubscribe __key*:7");
    let keys: String = (0..20_000).map(|number| format!(" {number}:{number} 1")).collect();
    within(1_000, "an MSET of 20,000 keys", || server.do_all(4, &format!("mset{keys}")));
    assert_eq!(server.closed.iter().map(|(id, _)| id.0).collect::<Vec<_>>(), [1, 2]);
    assert!(server.reads(3).contains("7:7"));
    let mut server = Server::new(2);
    let letters = "a".repeat(400);
    server.do_all(1, &format!("psubscribe __key*{letters}b* __key*{letters}?b*"));
    let keys: String = (0..150).map(|number| format!(" {}{number} 1", "a".repeat(60_000))).collect();
    within(1_000, "an MSET of 150 keys that nearly match", || server.do_all(2, &format!("mset{keys}")));
}

#[test]
fn a_write_costs_nothing_for_clients_that_follow_other_keys() {
    let mut server = Server::new(102);
    let feeds: String = (0..1_000).map(|number| format!(" __changes@0__:user:{number}")).collect();
    for client in 1..=100 {
        server.do_all(client, &format!("xread block 0 streams{feeds}{}", " $".repeat(1_000)));
    }
    assert_eq!(server.clients.waiting(), 100);
    within(500, "1,000 writes of other keys", || (0..1_000).for_each(|_| server.do_all(101, "set other 1")));
    within(1_000, "one write for 100 followers of 1,000 keys", || server.do_all(101, "set user:7 1"));
    assert!((1..=100).all(|client| server.reads(client).contains("user:7")));
    assert_eq!(server.clients.waiting(), 0);
}

#[test]
fn a_write_costs_nothing_for_clients_that_wait_for_other_streams() {
    let mut server = Server::new(102);
    let streams: String = (0..1_000).map(|number| format!(" stream:{number}")).collect();
    for client in 1..=100 {
        server.do_all(client, &format!("xread block 0 streams{streams}{}", " $".repeat(1_000)));
    }
    within(500, "1,000 other writes", || (0..1_000).for_each(|_| server.do_all(101, "set other 1")));
    within(1_000, "an entry for 100 readers of 1,000 streams", || server.do_all(101, "xadd stream:7 * a b"));
    assert!((1..=100).all(|client| server.reads(client).contains("stream:7")));
}

#[test]
fn waiting_for_the_largest_number_of_keys() {
    let mut server = Server::new(3);
    let keys: String = (0..99_000).map(|number| format!(" key:{number}")).collect();
    within(1_000, "a BLPOP of 99,000 keys", || server.do_all(1, &format!("blpop{keys} 0")));
    assert!(server.clients.state_bytes(ConnectionId(1)) > 99_000 * 300);
    within(500, "1,000 other writes", || (0..1_000).for_each(|_| server.do_all(2, "set other 1")));
    within(500, "an element for it", || server.do_all(2, "rpush key:98999 1"));
    assert!(server.reads(1).contains("key:98999"));
    assert_eq!(server.clients.state_bytes(ConnectionId(1)), 0);
}

/// A new element must not cause a scan of the clients that wait for another type.
#[test]
fn elements_of_another_type_cost_nothing() {
    let mut server = Server::new(10_002);
    (1..=10_000).for_each(|client| server.do_all(client, "bzpopmin queue 0"));
    server.do_all(10_001, "blpop queue 0");
    within(1_000, "1,000 elements", || {
        for _ in 0..1_000 {
            server.do_all(10_002, "rpush queue 1 2");
            server.do_all(10_002, "del queue");
        }
    });
    assert!(server.reads(10_001).contains("queue"));
}

#[test]
fn many_readers_of_a_stream_wait_again() {
    let mut server = Server::new(5_001);
    (1..=5_000).for_each(|client| server.do_all(client, "xread block 0 streams news $"));
    within(2_000, "two entries for 5,000 readers", || {
        for _ in 0..2 {
            server.do_all(5_001, "xadd news * a b");
            (1..=5_000).for_each(|client| server.do_all(client, "xread block 0 streams news $"));
        }
    });
    within(1_000, "1,000 changes without an entry", || {
        (0..1_000).for_each(|_| server.do_all(5_001, "xdel news 1-1"));
    });
}

/// Lets a client track keys. The first report of the replica says only that any key may have changed.
fn track(server: &mut Server, client: u64, command: &str) {
    server.clients.get_mut(ConnectionId(client)).unwrap().protocol = Protocol::Resp3;
    server.do_all(client, command);
    server.do_all(client, "set first 1");
    server.reads(client);
}

#[test]
fn tracked_keys_are_memory_of_their_client() {
    let mut server = Server::new(3);
    track(&mut server, 1, "client tracking on");
    let key = "k".repeat(60_000);
    (0..100).for_each(|number| server.do_all(1, &format!("get {key}{number}")));
    let bytes = server.clients.state_bytes(ConnectionId(1));
    assert!((6_000_000..7_000_000).contains(&bytes), "{bytes}");
    server.do_all(1, &format!("get {key}7"));
    assert_eq!(server.clients.state_bytes(ConnectionId(1)), bytes);
    server.do_all(2, &format!("set {key}7 1"));
    assert!(server.clients.state_bytes(ConnectionId(1)) < bytes - 60_000);
    // When the client has gone, its reads are forgotten little by little.
    server.do_all(2, "client tracking on");
    server.clients.step(Input::Disconnected(ConnectionId(1)), &mut Output::default());
    server.do_all(2, "set other 1");
    assert_eq!(server.clients.tracking().count(), (1, 0));
}

#[test]
fn a_client_that_tracks_again_is_told_of_what_it_has_read_since() {
    let mut server = Server::new(3);
    server.do_all(2, "client tracking on");
    track(&mut server, 1, "client tracking on");
    server.do_all(1, "get a");
    server.do_all(1, "client tracking off");
    server.do_all(1, "client tracking on");
    server.do_all(1, "get a");
    server.do_all(3, "set other 1");
    assert!(!server.reads(1).contains("invalidate"));
    server.do_all(3, "set a 1");
    assert!(server.reads(1).contains("invalidate"));
}

/// Memory of the answers and messages of all these clients.
fn unsent(server: &Server, clients: u64) -> usize {
    (1..=clients).map(|id| server.clients.get(ConnectionId(id)).unwrap().outbox().memory_bytes()).sum()
}

#[test]
fn clients_share_one_message_about_many_keys() {
    let mut server = Server::new(501);
    for client in 1..=500 {
        track(&mut server, client, "client tracking on bcast");
    }
    server.reads(1);
    let before = unsent(&server, 500);
    let keys: String = (0..1_000).map(|number| format!(" {}{number} 1", "k".repeat(100))).collect();
    server.do_all(501, &format!("mset{keys}"));
    let bytes = unsent(&server, 500) - before;
    assert!(bytes < 1_000_000, "{bytes} bytes for 1,000 changed keys");
    let read = server.reads(1);
    assert!(read.starts_with(">2 $10 invalidate *1000 $101 kkk"), "{}", &read[..100]);
    assert_eq!(read.matches("invalidate").count(), 1);
    // Without room for the names, clients learn that any key may have changed.
    server.clients.limit_messages(10_000);
    server.do_all(501, &format!("mset{keys}"));
    assert!(server.reads(1) == ">2 $10 invalidate _");
}

#[test]
fn monitors_share_the_bytes_of_a_command() {
    let mut server = Server::new(51);
    for client in 1..=50 {
        server.clients.step(Input::Monitor(ConnectionId(client)), &mut Output::default());
    }
    let line = [&[b'x'; 4 << 20][..], b"\r\n"].concat();
    server.clients.step(Input::Monitored(&line), &mut Output::default());
    let bytes = unsent(&server, 50);
    assert!(bytes < 5 << 20, "{bytes} bytes for a command of 4 MiB");
}

#[test]
fn subscribers_share_the_bytes_of_a_message() {
    let mut server = Server::new(1_001);
    (1..=1_000).for_each(|client| server.do_all(client, "psubscribe n*"));
    let before = unsent(&server, 1_000);
    (0..100).for_each(|_| server.do_all(1_001, "publish news x"));
    let bytes = unsent(&server, 1_000) - before;
    assert!(bytes < 1_000 * 100 * 200, "{bytes} bytes for 100 short messages");
}

#[test]
fn many_clients_are_told_of_many_keys() {
    let mut server = Server::new(1_001);
    for client in 1..=1_000 {
        track(&mut server, client, "client tracking on bcast prefix other: prefix user:");
    }
    server.do_all(1_001, "set user:1 1");
    assert!((1..=1_000).all(|client| server.reads(client).contains("user:1")));
    let keys: String = (0..9_000).map(|number| format!(" {number} 1")).collect();
    within(500, "an MSET of 9,000 keys", || server.do_all(1_001, &format!("mset{keys}")));
    let keys: String = (0..9_000).map(|number| format!(" user:{number} 1")).collect();
    within(1_000, "an MSET of 9,000 keys for 1,000 clients", || server.do_all(1_001, &format!("mset{keys}")));
    assert!((1..=1_000).all(|client| server.reads(client).contains("$9 user:8999")));
}

#[test]
fn a_burst_of_messages_reaches_all_subscribers_in_order() {
    let mut server = Server::new(2_001);
    (1..=2_000).for_each(|client| server.do_all(client, "psubscribe n*"));
    server.reads(7);
    let script = "for i=1,1000 do redis.call('publish','n'..(i%3),i) end";
    let script = script.replace(' ', "\t");
    within(1_000, "1,000 messages for 2,000 clients", || server.do_all(2_001, &format!("eval {script} 0")));
    assert!(server.closed.is_empty());
    let expected: String = (1..=1_000)
        .map(|number: usize| {
            let text = number.to_string();
            format!("*4 $8 pmessage $2 n* $2 n{} ${} {text} ", number % 3, text.len())
        })
        .collect();
    assert!(server.reads(7) == expected.trim());
}

/// Each subscriber receives each message through two patterns.
#[test]
fn a_burst_of_messages_ends_with_subscribers_that_would_miss_some() {
    let mut server = Server::new(2_001);
    (1..=2_000).for_each(|client| server.do_all(client, "psubscribe n* ne*"));
    let script = "for i=1,1000 do redis.call('publish','news','x') end";
    let script = script.replace(' ', "\t");
    within(3_000, "1,000 messages for 2,000 clients", || server.do_all(2_001, &format!("eval {script} 0")));
    assert_eq!(server.closed.len(), 2_000);
    assert!(server.closed.iter().all(|(_, why)| *why == Closed::MissesMessages));
}
