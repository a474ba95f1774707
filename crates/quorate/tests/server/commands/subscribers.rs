//! Messages from clients of any server to subscribers on any server.

use quorate_harness::{Client, Cluster, bulk, eventually, ok, succeeds, text, words};
use quorate_resp::Frame;

/// A frame of several parts; numbers are written as digits.
fn parts(frame: Option<Frame>) -> Vec<String> {
    let (Some(Frame::Array(parts)) | Some(Frame::Push(parts))) = frame else {
        panic!("no message: {frame:?}")
    };
    let part = |part: &Frame| {
        if let Frame::Integer(number) = part {
            return number.to_string();
        }
        if *part == Frame::Null { "nil".to_owned() } else { text(part) }
    };
    parts.iter().map(part).collect()
}

fn subscriber(client: &mut Client, command: &str) -> Vec<String> {
    client.send(&words(command));
    parts(client.receive())
}

#[test]
fn every_subscriber_gets_all_messages_in_the_same_order() {
    let cluster = Cluster::start(3);
    let mut first = cluster.server(0).client();
    assert_eq!(subscriber(&mut first, "SUBSCRIBE news other"), ["subscribe", "news", "1"]);
    assert_eq!(parts(first.receive()), ["subscribe", "other", "2"]);
    let mut second = cluster.server(1).client();
    second.call(&["HELLO", "3"]);
    assert_eq!(subscriber(&mut second, "PSUBSCRIBE n*s"), ["psubscribe", "n*s", "1"]);
    let publishers: Vec<u16> = cluster.plans.iter().map(|plan| plan.port).collect();
    std::thread::scope(|scope| {
        for (number, port) in publishers.iter().enumerate() {
            scope.spawn(move || {
                let mut client = Client::connect(*port);
                for message in 0..50 {
                    let message = format!("{number}.{message}");
                    let receivers = client.call(&["PUBLISH", "news", &message]);
                    assert_eq!(receivers, Frame::Integer(2), "the servers know each other's subscribers");
                }
            });
        }
    });
    let mut heard = Vec::new();
    for _ in 0..150 {
        let message = parts(first.receive());
        assert_eq!(message[..2], ["message", "news"]);
        assert_eq!(parts(second.receive()), ["pmessage", "n*s", "news", &message[2]]);
        heard.push(message[2].clone());
    }
    heard.sort();
    heard.dedup();
    assert_eq!(heard.len(), 150);
    // With RESP2, only these commands are possible. With RESP3, all are.
    assert_eq!(first.call(&["PING"]), Frame::Array(vec![bulk("pong"), bulk("")]));
    first.is_refused(&["GET", "k"], "ERR Can't execute 'get'");
    assert_eq!(second.call(&["GET", "k"]), Frame::Null);
    assert_eq!(second.call(&["PUBSUB", "NUMPAT"]), Frame::Integer(1));
    assert_eq!(subscriber(&mut first, "UNSUBSCRIBE news"), ["unsubscribe", "news", "1"]);
    assert_eq!(subscriber(&mut first, "UNSUBSCRIBE"), ["unsubscribe", "other", "0"]);
    assert_eq!(subscriber(&mut first, "UNSUBSCRIBE"), ["unsubscribe", "nil", "0"]);
    assert_eq!(first.call(&["GET", "k"]), Frame::Null);
}

#[test]
fn subscribers_of_all_servers_are_counted() {
    let mut cluster = Cluster::start(3);
    let mut clients: Vec<Client> = (0..3).map(|server| cluster.server(server).client()).collect();
    let mut channels = vec!["SUBSCRIBE".to_owned()];
    channels.extend((0..200).map(|number| format!("{number}.{}", "c".repeat(1_000))));
    // More than one message can hold.
    clients[2].send(&channels);
    for _ in 0..200 {
        clients[2].receive();
    }
    let mut others: Vec<Client> = (0..2).map(|server| cluster.server(server).client()).collect();
    for other in &mut others {
        let Frame::Array(all) = other.call(&words("PUBSUB CHANNELS")) else { panic!("not a list") };
        assert_eq!(all.len(), 200, "at once, without waiting");
    }
    subscriber(&mut clients[0], "SSUBSCRIBE news");
    subscriber(&mut clients[1], "SSUBSCRIBE news");
    subscriber(&mut clients[1], "PSUBSCRIBE *");
    for other in &mut others {
        assert_eq!(
            other.call(&words("PUBSUB SHARDNUMSUB news")),
            Frame::Array(vec![bulk("news"), Frame::Integer(2)])
        );
        assert_eq!(
            other.call(&words("PUBSUB NUMSUB news")),
            Frame::Array(vec![bulk("news"), Frame::Integer(0)])
        );
        assert_eq!(other.call(&words("PUBSUB NUMPAT")), Frame::Integer(1));
    }
    assert_eq!(others[1].call(&words("SPUBLISH news x")), Frame::Integer(2));
    assert_eq!(parts(clients[0].receive()), ["smessage", "news", "x"]);
    assert_eq!(parts(clients[1].receive()), ["smessage", "news", "x"]);
    assert_eq!(subscriber(&mut clients[1], "SUNSUBSCRIBE news"), ["sunsubscribe", "news", "0"]);
    for command in ["MULTI", "PUBLISH news x", "PING"] {
        others[0].call(&words(command));
    }
    assert_eq!(
        others[0].call(&["EXEC"]),
        Frame::Array(vec![Frame::Integer(1), Frame::Simple("PONG".into())])
    );
    // The subscribers of a server that has died are not counted.
    cluster.take(2).kill();
    eventually("the end of the subscriptions", || {
        others[0].call(&words("PUBSUB CHANNELS")) == Frame::Array(Vec::new())
    });
    cluster.restart(2);
    let mut late = cluster.server(2).client();
    eventually("the pattern of another server", || late.call(&words("PUBSUB NUMPAT")) == Frame::Integer(1));
}

#[test]
fn subscribers_of_every_server_hear_what_happens_to_keys() {
    let cluster = Cluster::start(3);
    let mut listener = cluster.server(2).client();
    subscriber(&mut listener, "PSUBSCRIBE __keyevent@0__:*");
    let mut everything = cluster.server(2).client();
    subscriber(&mut everything, "PSUBSCRIBE *");
    let mut client = cluster.server(0).client();
    for command in ["SET k v PX 100", "LPUSH list x", "RPOP list"] {
        client.call(&words(command));
    }
    let mut heard: Vec<String> = (0..6).map(|_| parts(listener.receive())[2..].join(" ")).collect();
    heard.sort();
    let events = ["del list", "expire k", "expired k", "lpush list", "rpop list", "set k"];
    assert_eq!(heard, events.map(|event| format!("__keyevent@0__:{event}")));
    // A pattern for other messages hears nothing of this.
    assert_eq!(client.call(&words("PUBLISH last x")), Frame::Integer(1));
    assert_eq!(parts(everything.receive()), ["pmessage", "*", "last", "x"]);
    let mut admin = cluster.server(2).client();
    assert_eq!(admin.call(&words("CONFIG SET notify-keyspace-events Kl")), ok());
    assert_eq!(
        admin.call(&words("CONFIG GET notify-keyspace-events")),
        Frame::Array(vec![bulk("notify-keyspace-events"), bulk("lK")])
    );
    assert!(
        text(&admin.call(&words("CONFIG SET notify-keyspace-events KEAm"))).contains("m is not supported")
    );
    subscriber(&mut admin, "SUBSCRIBE __keyspace@0__:list");
    client.call(&words("SET list x"));
    client.call(&words("DEL list"));
    client.call(&words("LPUSH list x"));
    assert_eq!(parts(admin.receive()), ["message", "__keyspace@0__:list", "lpush"]);
}

#[test]
fn a_client_that_keeps_values_is_told_when_they_change() {
    let cluster = Cluster::start(3);
    let mut reader = cluster.server(1).client();
    reader.call(&["HELLO", "3"]);
    let mut writer = cluster.server(0).client();
    assert_eq!(reader.call(&words("CLIENT TRACKING ON NOLOOP")), ok());
    assert_eq!(reader.call(&words("GET k")), Frame::Null);
    writer.call(&words("SET k 1"));
    // The invalidation arrives before the reply to a later command.
    reader.send(&words("EXISTS other"));
    let invalid = |key: &str| Some(Frame::Push(vec![bulk("invalidate"), Frame::Array(vec![bulk(key)])]));
    assert_eq!(reader.receive(), invalid("k"));
    assert_eq!(reader.receive(), Some(Frame::Integer(0)));
    // The reader is told only once, and is not told of its own changes.
    writer.call(&words("SET k 2"));
    // After this answer, its server has seen the write.
    assert_eq!(reader.call(&words("EXISTS other")), Frame::Integer(0));
    assert_eq!(reader.call(&words("GET k")), bulk("2"));
    assert_eq!(reader.call(&words("SET k 3")), ok());
    assert_eq!(reader.call(&words("GET k")), bulk("3"));
    writer.call(&words("SET k 4"));
    assert_eq!(reader.receive(), invalid("k"));
    // No key expires during a transaction, however slow the machine is.
    for command in ["MULTI", "PEXPIRE k 50", "GET k"] {
        reader.call(&words(command));
    }
    assert_eq!(reader.call(&["EXEC"]), Frame::Array(vec![Frame::Integer(1), bulk("4")]));
    assert_eq!(reader.receive(), invalid("k"), "it has expired");
    writer.call(&words("SET last x"));
    writer.call(&words("FLUSHALL"));
    assert_eq!(reader.receive(), Some(Frame::Push(vec![bulk("invalidate"), Frame::Null])));
    // With RESP2, another connection is told.
    let (mut old, mut ear) = (cluster.server(1).client(), cluster.server(1).client());
    let Frame::Integer(id) = ear.call(&words("CLIENT ID")) else { panic!("no id") };
    subscriber(&mut ear, "SUBSCRIBE __redis__:invalidate");
    assert_eq!(old.call(&words(&format!("CLIENT TRACKING ON BCAST PREFIX user: REDIRECT {id}"))), ok());
    assert_eq!(old.call(&words("CLIENT GETREDIR")), Frame::Integer(id));
    writer.call(&words("SET other x"));
    writer.call(&words("SET user:1 x"));
    let message = vec![bulk("message"), bulk("__redis__:invalidate"), Frame::Array(vec![bulk("user:1")])];
    assert_eq!(ear.receive(), Some(Frame::Array(message)));
    for (wrong, error) in [
        ("CLIENT TRACKING ON OPTIN", "can't switch BCAST mode"),
        ("CLIENT TRACKING ON BCAST PREFIX user:1", "overlaps with an existing prefix"),
        ("CLIENT TRACKING ON PREFIX a", "requires BCAST"),
        ("CLIENT TRACKING ON BCAST OPTIN", "not compatible"),
        ("CLIENT TRACKING ON REDIRECT 99999", "does not exist"),
        ("CLIENT CACHING YES", "OPTIN or OPTOUT mode"),
    ] {
        let answer = text(&old.call(&words(wrong)));
        assert!(answer.contains(error), "{wrong}: {answer}");
    }
}

#[test]
fn a_client_is_told_when_keys_change_that_its_scripts_have_read() {
    let cluster = Cluster::start(1);
    let (mut reader, mut writer) = (cluster.server(0).client(), cluster.server(0).client());
    reader.call(&["HELLO", "3"]);
    assert_eq!(reader.call(&words("CLIENT TRACKING ON")), ok());
    let plain = "#!lua flags=no-writes\nreturn redis.call('get', 'k')";
    // The second time, it runs as a read.
    for script in ["return redis.call('get', 'k')", plain, plain] {
        reader.call(&["EVAL", script, "0"]);
        writer.call(&words("SET k 1"));
        let told = Frame::Push(vec![bulk("invalidate"), Frame::Array(vec![bulk("k")])]);
        assert_eq!(reader.receive(), Some(told));
    }
    // A client is told of its own write after the reply.
    reader.call(&words("GET k"));
    assert_eq!(reader.call(&words("SET k 2")), ok());
    assert!(matches!(reader.receive(), Some(Frame::Push(_))));
}

#[test]
fn messages_need_not_wait_for_a_command_that_waits() {
    let cluster = Cluster::start(1);
    let mut client = cluster.server(0).client();
    client.call(&["HELLO", "3"]);
    assert_eq!(subscriber(&mut client, "SUBSCRIBE news"), ["subscribe", "news", "1"]);
    client.send(&words("BLPOP jobs 0"));
    let mut other = cluster.server(0).client();
    assert_eq!(other.call(&words("PUBLISH news x")), Frame::Integer(1));
    assert_eq!(parts(client.receive()), ["message", "news", "x"]);
    assert_eq!(other.call(&words("RPUSH jobs j")), Frame::Integer(1));
    assert_eq!(parts(client.receive()), ["jobs", "j"]);
    // Each message would have to be compared with all of these.
    let mut patterns = vec!["PSUBSCRIBE".to_owned()];
    patterns.extend((0..1_000).map(|number| format!("*{}{number}", "a".repeat(500))));
    assert!(text(&other.call(&patterns)).contains("too many long patterns"));
}

#[test]
fn clients_of_a_removed_server_are_told() {
    let cluster = Cluster::start(3);
    let mut receiver = cluster.server(2).client();
    assert_eq!(subscriber(&mut receiver, "SUBSCRIBE news"), ["subscribe", "news", "1"]);
    let mut worker = cluster.server(2).client();
    worker.send(&words("BLPOP jobs 0"));
    let servers = cluster.addresses();
    succeeds(&["members", "remove", "3", "--servers", &servers]);
    assert_eq!(receiver.receive(), None);
    assert!(text(&worker.receive().unwrap()).starts_with("TRYAGAIN"));
}

#[test]
fn a_subscription_begins_after_what_was_published_before() {
    let mut cluster = Cluster::start(3);
    let mut publisher = cluster.server(0).client();
    // A transaction sends its messages together, or none.
    for command in ["MULTI", "PUBLISH news early", "SET k v"] {
        publisher.call(&words(command));
    }
    assert_eq!(publisher.call(&["EXEC"]), Frame::Array(vec![Frame::Integer(0), ok()]));
    // This server applies its whole log again.
    cluster.take(2).stop();
    cluster.restart(2);
    let mut client = cluster.server(2).client();
    assert_eq!(subscriber(&mut client, "SUBSCRIBE news"), ["subscribe", "news", "1"]);
    publisher.call(&words("PUBLISH news late"));
    assert_eq!(parts(client.receive()), ["message", "news", "late"]);
}

#[test]
fn a_user_needs_a_permission_for_the_channel() {
    let cluster = Cluster::start(1);
    let mut admin = cluster.server(0).client();
    assert_eq!(admin.call(&words("ACL SETUSER bob on >pw +@all ~* resetchannels &news*")), ok());
    let mut bob = cluster.server(0).client();
    assert_eq!(bob.call(&words("AUTH bob pw")), ok());
    let is_refused = |answer: Frame| text(&answer) == "NOPERM No permissions to access a channel";
    assert!(is_refused(bob.call(&words("PUBLISH other x"))));
    assert!(is_refused(bob.call(&words("SUBSCRIBE news.1 other"))));
    assert!(is_refused(bob.call(&words("PSUBSCRIBE news"))), "only exactly this pattern is allowed");
    assert_eq!(bob.call(&words("PUBLISH news.1 x")), Frame::Integer(0));
    assert_eq!(subscriber(&mut bob, "PSUBSCRIBE news*"), ["psubscribe", "news*", "1"]);
    // The permission is withdrawn.
    assert_eq!(admin.call(&words("ACL SETUSER bob resetchannels")), ok());
    assert_eq!(bob.receive(), None);
    eventually("the end of the subscription", || admin.call(&words("PUBSUB NUMPAT")) == Frame::Integer(0));
}
