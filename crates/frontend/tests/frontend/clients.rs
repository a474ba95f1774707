//! Clients of one server, without a cluster: the keyspace answers at once.

use std::time::Duration;

use bytes::Bytes;
use quorate_frontend::{Backlog, ClientCommand, ClientRequest, Input, Kind, Look, Output, SentCommand};
use quorate_keyspace::{Context, DatabaseSet, Limits, commands};
use quorate_raft::NodeId;
use quorate_replica::command::{Operation, Seq};
use quorate_replica::event::{ChangedKey, Heard};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{ConnectionId, Request};
use quorate_resp::Protocol;

use crate::common::{Server, changed};

#[test]
fn elements_go_to_the_clients_that_have_waited_longest() {
    let mut server = Server::new(4);
    for client in 1..=3 {
        server.do_all(client, "blpop a b 0");
        assert_eq!(server.reads(client), "");
    }
    server.do_all(4, "rpush b 1 2");
    assert_eq!(server.reads(1), "*2 $1 b $1 1");
    assert_eq!(server.reads(2), "*2 $1 b $1 2");
    assert_eq!((server.reads(3), server.clients.waiting()), (String::new(), 1));
    server.do_all(4, "rpush a 3");
    assert_eq!(server.reads(3), "*2 $1 a $1 3");
    assert_eq!(server.clients.waiting(), 0);
}

/// The replica's error says why there is no data, and the client gets it only once.
#[test]
fn a_client_that_begins_to_wait_without_data_gets_one_answer() {
    let mut server = Server::new(1);
    let words = ["blpop", "a", "0"].map(|word| Bytes::from_static(word.as_bytes()));
    let order = ClientRequest::Data(commands::by_name(b"blpop").unwrap());
    let call = ClientCommand {
        from: ConnectionId(1),
        order,
        name: "",
        arguments: &words,
        bytes: 0,
        caller: &Caller::default(),
        arrived: Duration::ZERO,
    };
    server.clients.step(Input::Command(call), &mut Output::default());
    assert_eq!(server.look_at(false, None).len(), 1);
    assert_eq!(server.look(None).len(), 0, "it was asked already");
}

#[test]
fn only_changed_keys_are_looked_up() {
    let mut server = Server::new(2);
    server.do_all(1, "blpop a 0");
    assert!(server.look(None).is_empty() && server.wanted.changes);
    // Without a report, an element would not be found.
    let push = server.send(2, "rpush a 1");
    server.keyspace.want(server.wanted);
    server.keyspace.take_changed();
    let [Request { operation: Operation::Write(LoggedWrite::Plain(push)), .. }] = &push[..] else {
        panic!("{push:?}")
    };
    let limits = Limits { key_bytes_max: 100, value_bytes_max: 100, memory_bytes_max: 0, other_bytes: 0 };
    server.keyspace.write(push, &Context::new(limits, 0, 1));
    let changed = changed(&mut server.keyspace, &[]).unwrap();
    assert_eq!(changed, [ChangedKey { key: (0, Bytes::from_static(b"a")), by: None }]);
    assert!(server.look(Some(&[])).is_empty());
    assert_eq!(server.look(Some(&changed)).len(), 1);
    // Workers come back soon, so the reports end later.
    let mut server = Server::new(2);
    server.do_all(1, "blpop a 0.001");
    server.look(None);
    server.now += Duration::from_secs(1);
    let mut looks = server.look(Some(&[]));
    while !looks.is_empty() {
        looks = server.run(looks);
    }
    assert_eq!((server.reads(1), server.wanted.changes), ("*-1".to_owned(), true));
    server.now += Duration::from_secs(11);
    assert!(server.look(Some(&[])).is_empty() && !server.wanted.changes && !server.clients.wants_look());
}

#[test]
fn a_transaction_answers_its_commands_in_their_order() {
    let mut server = Server::new(1);
    for line in ["multi", "set k 1", "time", "select 3", "select 99", "get k"] {
        assert!(server.send(1, line).is_empty(), "{line}");
    }
    assert_eq!(server.reads(1), "+OK +QUEUED +QUEUED +QUEUED +QUEUED +QUEUED");
    server.do_all(1, "exec");
    assert_eq!(server.reads(1), "*5 +OK +own +OK -ERR DB index is out of range $-1");
    assert_eq!(server.clients.get(ConnectionId(1)).unwrap().database, 3);
}

#[test]
fn the_next_command_waits_for_an_answer_that_changes_the_client() {
    let mut server = Server::new(1);
    for (line, holds) in [("get k", false), ("watch k", true), ("subscribe c", true), ("blpop a 0", true)] {
        let requests = server.send(1, line);
        assert_eq!(arrive(&mut server, 1, "ping"), !holds, "{line}");
        server.run(requests);
        server.reads(1);
        let runs = server.clients.next_command(ConnectionId(1)).is_some();
        assert_eq!(runs, holds && !line.starts_with("blpop"), "{line}");
    }
}

/// Whether the command can run at once.
fn arrive(server: &mut Server, client: u64, word: &'static str) -> bool {
    let words = Ok(vec![Bytes::from_static(word.as_bytes())]);
    let command = SentCommand { words, arrived: Duration::ZERO };
    server.clients.arrive(ConnectionId(client), command).is_some()
}

#[test]
fn clients_with_many_commands_take_turns_and_are_not_read_for_a_while() {
    let mut server = Server::new(2);
    for (client, commands) in [(1, 5_000), (2, 1)] {
        let id = ConnectionId(client);
        let first = SentCommand { words: Ok(vec![Bytes::from_static(b"ping")]), arrived: Duration::ZERO };
        server.clients.hold(id, first);
        (1..commands).for_each(|_| assert!(!arrive(&mut server, client, "ping")));
        server.clients.release(id);
    }
    assert_eq!(server.clients.end_turn(ConnectionId(1)), Backlog::Large);
    let mut run = |commands: usize| {
        let id = server.clients.begin_turn().unwrap();
        let commands = (0..commands).map_while(|_| server.clients.next_command(id)).count();
        (id.0, commands, server.clients.end_turn(id))
    };
    assert_eq!(run(3), (1, 3, Backlog::Large));
    assert_eq!(run(3), (2, 1, Backlog::None));
    assert_eq!(run(4_300), (1, 4_300, Backlog::Medium));
    assert_eq!(run(600), (1, 600, Backlog::Small));
    assert_eq!(run(usize::MAX), (1, 97, Backlog::None));
    assert!(!server.clients.has_turns() && server.clients.end(ConnectionId(1)));
}

#[test]
fn a_client_of_a_crowded_database_sends_one_command_at_a_time() {
    let mut server = Server::new(3);
    server.do_all(2, "select 5");
    let busy = server.send(1, "set k v");
    server.send(2, "set k v");
    server.clients.set_crowded(DatabaseSet::of(0));
    assert_eq!([1, 2, 3].map(|client| arrive(&mut server, client, "ping")), [false, true, true]);
    assert!(!server.clients.has_turns());
    server.run(busy);
    assert_eq!(server.reads(1), "+OK");
    assert_eq!(server.clients.begin_turn(), Some(ConnectionId(1)));
}

#[test]
fn a_command_that_the_server_cannot_finish_runs_again_before_the_next_one() {
    let mut server = Server::new(1);
    let id = ConnectionId(1);
    assert!(arrive(&mut server, 1, "auth"));
    let login = SentCommand { words: Ok(vec![Bytes::from_static(b"auth")]), arrived: Duration::ZERO };
    server.clients.hold(id, login);
    assert!(!arrive(&mut server, 1, "get") && !arrive(&mut server, 1, "set"));
    assert!(server.clients.begin_turn().is_none() && server.clients.next_command(id).is_none());
    assert_eq!(server.clients.end_turn(id), Backlog::Small);
    server.clients.release(id);
    assert_eq!(server.clients.begin_turn(), Some(id));
    for word in ["auth", "get", "set"] {
        assert_eq!(server.clients.next_command(id).unwrap().words.unwrap(), [word]);
    }
    server.clients.ignore(id);
    assert!(!arrive(&mut server, 1, "never") && server.clients.next_command(id).is_none());
}

#[test]
fn a_connection_ends_after_the_last_answer() {
    let mut server = Server::new(1);
    let id = ConnectionId(1);
    let requests = server.send(1, "get k");
    assert!(!server.clients.end(id));
    server.run(requests);
    assert!(server.clients.send(id, drop));
}

/// The keys may have changed between the two `WATCH`, so the transaction would not be the same.
#[test]
fn a_transaction_that_is_sent_again_with_its_watch_runs_once() {
    let mut server = Server::new(1);
    server.do_all(1, "session use");
    for line in ["watch k", "multi", "incr k"] {
        server.do_all(1, line);
    }
    let asked = server.send(1, "exec");
    let [Request { operation: Operation::InSession(_, write), .. }] = &asked[..] else { panic!("{asked:?}") };
    assert!(matches!(write, LoggedWrite::DiscardOnce { seq: Seq(4), .. }), "{write:?}");
}

fn tell(server: &mut Server, input: Input<'_>) -> Vec<Bytes> {
    let mut out = Output::default();
    server.clients.step(input, &mut out);
    out.told.into_iter().map(|(_, message)| message).collect()
}

/// Two servers that lose the first messages to each other.
#[test]
fn a_subscription_is_answered_when_the_other_server_knows_of_it() {
    let node = |number| NodeId::new(number).unwrap();
    let mut servers = [Server::new(1), Server::new(1)];
    let listeners = |server: &Server| server.clients.channels().subscribed(Kind::Channel, b"news");
    let mut told = Vec::new();
    for (number, server) in servers.iter_mut().enumerate() {
        told.push(tell(server, Input::Heard(Heard::Connected(node(2 - number as u64), 1))));
    }
    assert!(told.iter().all(|messages| messages.len() == 1), "each asks what the other one knows");
    let requests = servers[0].send(1, "subscribe news");
    servers[0].run(requests);
    assert_eq!(servers[0].reads(1), "");
    // The messages were lost. They are sent again after some time, until both sides have confirmed
    // everything.
    for _ in 0..3 {
        for from in [0, 1] {
            servers[from].now += Duration::from_secs(1);
            let look = Look {
                keyspace: None,
                sessions: None,
                changed: None,
                now: servers[from].now,
                is_leaving: false,
                is_connected: &|_| true,
            };
            let mut messages = vec![(from, tell(&mut servers[from], Input::Look(look)))];
            while let Some((from, all)) = messages.pop() {
                for message in all {
                    let heard = Heard::Message(node(from as u64 + 1), message);
                    messages.push((1 - from, tell(&mut servers[1 - from], Input::Heard(heard))));
                }
                assert!(servers[0].reads(1).is_empty() || listeners(&servers[1]) == 1);
            }
        }
    }
    assert_eq!(servers.each_ref().map(listeners), [1, 1]);
    // Nonsense from another server is ignored.
    for nonsense in [&b""[..], b"\x01", &[255; 100]] {
        tell(&mut servers[1], Input::Heard(Heard::Message(node(1), Bytes::from_static(nonsense))));
    }
    // The first server starts again, and the second one has not noticed that the connection was broken.
    servers[0] = Server::new(1);
    for message in tell(&mut servers[0], Input::Heard(Heard::Connected(node(2), 2))) {
        tell(&mut servers[1], Input::Heard(Heard::Message(node(1), message)));
    }
    assert_eq!(listeners(&servers[1]), 0);
}

/// Otherwise, a client that caches what it writes would keep the value after it is outdated, and never be
/// told.
#[test]
fn a_client_is_told_of_its_own_writes_after_their_answers() {
    for mode in ["client tracking on", "client tracking on bcast"] {
        let mut server = Server::new(2);
        server.clients.get_mut(ConnectionId(1)).unwrap().protocol = Protocol::Resp3;
        server.do_all(1, mode);
        server.run(Vec::new());
        server.reads(1);
        let (told, told_all) = (">2 $10 invalidate *1 $1 k", ">2 $10 invalidate _");
        for (lines, answers) in [
            (&["get k", "set k 1"][..], format!("_ +OK {told}")),
            (&["get k", "multi", "set k 2", "exec"], format!("$1 1 +OK +QUEUED *1 +OK {told}")),
            (&["get k", "flushdb"], format!("$1 2 +OK {told_all}")),
        ] {
            lines.iter().for_each(|line| server.do_all(1, line));
            assert_eq!(server.reads(1), answers, "{mode}");
        }
        // The invalidation for another client's write comes before the answers to the next commands.
        server.do_all(1, "get k");
        server.do_all(2, "set k 3");
        server.do_all(1, "exists other");
        assert_eq!(server.reads(1), format!("_ {told} :0"), "{mode}");
        server.do_all(2, "flushdb");
        server.do_all(1, "exists other");
        assert_eq!(server.reads(1), format!("{told_all} :0"), "{mode}");
    }
}

/// The value that the client has written is already outdated when it gets the answer.
#[test]
fn a_client_is_told_of_a_write_that_came_right_after_its_own() {
    for mode in ["client tracking on noloop", "client tracking on bcast noloop"] {
        let mut server = Server::new(2);
        server.clients.get_mut(ConnectionId(1)).unwrap().protocol = Protocol::Resp3;
        server.do_all(1, mode);
        server.run(Vec::new());
        server.do_all(1, "get k");
        server.reads(1);
        let writes = [server.send(1, "set k 4"), server.send(2, "set k 5")].concat();
        server.run(writes);
        assert_eq!(server.reads(1), "+OK >2 $10 invalidate *1 $1 k", "{mode}");
    }
}

#[test]
fn what_a_client_is_told_can_grow_but_not_shrink_unnoticed() {
    let mut server = Server::new(2);
    server.clients.get_mut(ConnectionId(1)).unwrap().protocol = Protocol::Resp3;
    let overlaps = "overlaps with an existing prefix";
    for (line, answer) in [
        ("client tracking on bcast", "+OK"),
        ("client tracking on bcast", "+OK"),
        ("client tracking on bcast prefix key1:", overlaps),
        ("client tracking off", "+OK"),
        ("client tracking on bcast prefix a", "+OK"),
        ("client tracking on bcast prefix ab", overlaps),
        ("client tracking on", "can't switch BCAST mode on/off"),
        ("client tracking on bcast redirect 0", "does not exist"),
        ("client tracking on bcast", "+OK"),
    ] {
        server.do_all(1, line);
        let read = server.reads(1);
        assert!(read.contains(answer), "{line}: {read}");
    }
    server.run(Vec::new());
    server.do_all(2, "set other 1");
    assert_eq!(server.reads(1), ">2 $10 invalidate *1 $5 other", "all keys, and once");
    for (line, answer) in [
        ("client tracking off", "+OK"),
        ("client tracking on", "+OK"),
        ("client tracking on optin", "+OK"),
        ("client tracking on optout", "can't switch OPTIN/OPTOUT mode before"),
        ("client tracking on", "+OK"),
        ("client tracking on optout", "+OK"),
    ] {
        server.do_all(1, line);
        let read = server.reads(1);
        assert!(read.contains(answer), "{line}: {read}");
    }
}

#[test]
fn subscriptions_are_confirmed_although_a_client_wants_no_answers() {
    let mut server = Server::new(1);
    for line in ["reply-off", "subscribe c", "unsubscribe c", "get k"] {
        server.do_all(1, line);
    }
    assert_eq!(server.reads(1), "*3 $9 subscribe $1 c :1 *3 $11 unsubscribe $1 c :0");
}

#[test]
fn an_element_that_a_waiting_client_gets_is_seen_by_no_one_else() {
    let mut server = Server::new(4);
    server.do_all(1, "blpop l 0");
    let push = server.send(2, "rpush l x");
    // The reader has sent this without waiting for the answer.
    let early = server.send(2, "lrange l 0 -1");
    assert!(early.is_empty());
    let take = server.run(push);
    assert_eq!(take.len(), 1);
    let mut reads = server.send(3, "llen l");
    reads.extend(server.send(3, "set other 1"));
    reads.extend(server.send(4, "dbsize"));
    assert!(reads.is_empty(), "{reads:?}");
    let other = server.send(4, "get k");
    assert_eq!(other.len(), 0, "it comes after DBSIZE");
    let rest = server.run(take);
    assert_eq!(rest.len(), 5);
    server.run(rest);
    assert_eq!(server.reads(1), "*2 $1 l $1 x");
    assert_eq!(server.reads(2), ":1 *0");
    assert_eq!(server.reads(3), ":0 +OK");
    assert!(server.reads(4).ends_with("$-1"));
}

#[test]
fn a_pause_of_writes_stops_nothing_that_changes_nothing() {
    let mut server = Server::new(3);
    let until = server.now + Duration::from_secs(60);
    // A transaction that begins a pause still runs.
    server.do_all(1, "multi");
    server.do_all(1, "set a 1");
    server.clients.step(Input::Pause(Some((until, false))), &mut Output::default());
    server.do_all(1, "exec");
    assert!(server.reads(1).ends_with("*1 +OK"));
    assert!(server.send(2, "set a 2").is_empty());
    assert_eq!(server.clients.waiting(), 1);
    let plain = "#!lua\tflags=no-writes\nreturn\tredis.call('get','a')";
    server.do_all(3, &format!("eval {plain} 0"));
    assert_eq!((server.reads(3), server.clients.waiting()), ("$1 1".to_owned(), 1));
    assert!(server.send(3, "eval return\t1 0").is_empty());
    assert_eq!(server.clients.waiting(), 2);
    server.now = until;
    let rest = server.look(Some(&[]));
    server.run(rest);
    assert_eq!((server.reads(2), server.reads(3), server.clients.waiting()), ("+OK".into(), ":1".into(), 0));
}

/// The replicated time stands still here, as it does while the log gets no entry.
#[test]
fn a_timer_wakes_one_consumer_when_an_entry_may_be_idle() {
    let mut server = Server::new(3);
    for line in ["xgroup create s g 0 mkstream", "xadd s 1 n 1", "xreadgroup group g c streams s >"] {
        server.do_all(3, line);
    }
    server.do_all(1, "xreadgroup group g patient block 0 claim 9000 streams s >");
    server.do_all(2, "xreadgroup group g eager block 0 claim 500 streams s >");
    server.now += Duration::from_millis(400);
    assert!(server.look(Some(&[])).is_empty());
    server.now += Duration::from_millis(200);
    let woken: Vec<ConnectionId> = server.look(Some(&[])).iter().map(|request| request.connection).collect();
    assert_eq!(woken, [ConnectionId(2)]);
}
