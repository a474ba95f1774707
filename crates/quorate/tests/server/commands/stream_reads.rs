//! Clients that wait for entries of streams: `XREAD` and `XREADGROUP` with `BLOCK`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_harness::{Client, Cluster, bulk, ok, text, wait_for, words};
use quorate_resp::Frame;

use super::blocking::are_blocked;

/// The values of the field `n` in the answer of a read of one stream.
fn values(answer: Option<Frame>) -> Vec<String> {
    let Some(Frame::Array(streams)) = answer else { panic!("no entries: {answer:?}") };
    let [Frame::Array(stream)] = &streams[..] else { panic!("not one stream: {streams:?}") };
    let Frame::Array(entries) = &stream[1] else { panic!("no entries: {stream:?}") };
    let value = |entry: &Frame| {
        let Frame::Array(parts) = entry else { panic!("no entry: {entry:?}") };
        let Frame::Array(fields) = &parts[1] else { panic!("no fields: {parts:?}") };
        assert_eq!(fields[0], bulk("n"));
        String::from_utf8(fields[1].as_text().unwrap().to_vec()).unwrap()
    };
    entries.iter().map(value).collect()
}

fn add(client: &mut Client, value: &str) {
    let answer = client.call(&["XADD", "s", "*", "n", value]);
    assert!(answer.as_text().is_some(), "{answer:?}");
}

#[test]
fn an_entry_wakes_all_readers_on_every_server() {
    let cluster = Cluster::start(3);
    let mut readers = [0, 1, 2].map(|at| cluster.server(at).client());
    // The first one wants what comes from now on, the others everything.
    readers[0].send(&words("XREAD BLOCK 0 STREAMS other s $ $"));
    readers[1].send(&words("XREAD COUNT 1 BLOCK 0 STREAMS s 0"));
    readers[2].send(&words("XREAD COUNT 1 BLOCK 0 STREAMS s 0-5"));
    (0..3).for_each(|at| are_blocked(cluster.server(at), 1));
    let mut writer = cluster.server(1).client();
    let mut added = 0;
    while cluster.server(0).info("blocked_clients") != "0" {
        add(&mut writer, &added.to_string());
        added += 1;
    }
    assert_eq!(values(readers[1].receive()), ["0"]);
    assert_eq!(values(readers[2].receive()), ["0"]);
    // The command may have arrived after the first entries.
    let new = values(readers[0].receive());
    assert!(!new.is_empty() && new[0].parse::<usize>().unwrap() < added, "{new:?}");
    // Entries that exist need no waiting.
    readers[0].send(&words("XREAD BLOCK 0 STREAMS s 0"));
    assert_eq!(values(readers[0].receive()).len(), added);
}

#[test]
fn each_entry_reaches_one_consumer_of_a_group() {
    let cluster = Cluster::start(3);
    let mut writer = cluster.server(2).client();
    assert_eq!(writer.call(&words("XGROUP CREATE s g $ MKSTREAM")), ok());
    let mut consumers: Vec<Client> = (0..6).map(|at| cluster.server(at % 3).client()).collect();
    let read = |client: &mut Client, at: usize| {
        client.send(&words(&format!("XREADGROUP GROUP g c{at} COUNT 1 BLOCK 0 STREAMS s >")));
    };
    consumers.iter_mut().enumerate().for_each(|(at, client)| read(client, at));
    (0..3).for_each(|at| are_blocked(cluster.server(at), 2));
    // A consumer exists as soon as it asks.
    wait_for("all consumers", || {
        let Frame::Array(all) = writer.call(&words("XINFO CONSUMERS s g")) else { return None };
        (all.len() == 6).then_some(())
    });
    (0..6).for_each(|value| add(&mut writer, &value.to_string()));
    let got: Vec<String> = consumers.iter_mut().flat_map(|client| values(client.receive())).collect();
    assert_eq!(got.len(), 6);
    assert_eq!(got.into_iter().collect::<BTreeSet<_>>().len(), 6);
    // A group that disappears ends the wait.
    read(&mut consumers[0], 0);
    are_blocked(cluster.server(0), 1);
    assert_eq!(writer.call(&words("XGROUP DESTROY s g")), Frame::Integer(1));
    assert!(matches!(consumers[0].receive(), Some(Frame::Error(text)) if text.starts_with(b"NOGROUP")));
}

#[test]
fn the_wait_ends_with_its_time() {
    let cluster = Cluster::start(3);
    let mut client = cluster.server(1).client();
    add(&mut client, "old");
    assert_eq!(client.call(&words("XGROUP CREATE s g $")), ok());
    for command in [
        "XREAD BLOCK 200 STREAMS s $",
        "XREAD BLOCK 200 STREAMS none 0",
        "XREADGROUP GROUP g c BLOCK 200 STREAMS s >",
    ] {
        let begun = Instant::now();
        assert_eq!(client.call(&words(command)), Frame::Null, "{command}");
        assert!(begun.elapsed() >= Duration::from_millis(200), "{command}");
    }
    // What a consumer has received before needs no waiting, even if it is nothing.
    let history = client.call(&words("XREADGROUP GROUP g c BLOCK 0 STREAMS s 0"));
    assert_eq!(values(Some(history)), Vec::<String>::new());
    // Inside a transaction, nothing waits.
    assert_eq!(client.call(&["MULTI"]), ok());
    client.call(&words("XREAD BLOCK 0 STREAMS s $"));
    assert_eq!(client.call(&["EXEC"]), Frame::Array(vec![Frame::Null]));
}

/// The ids and keys in the answer of a reader that follows changes.
fn changes(answer: Option<Frame>) -> Vec<(String, String)> {
    let Some(Frame::Array(streams)) = answer else { panic!("no changes: {answer:?}") };
    let [Frame::Array(stream)] = &streams[..] else { panic!("not one feed: {streams:?}") };
    let Frame::Array(entries) = &stream[1] else { panic!("no changes: {stream:?}") };
    let change = |entry: &Frame| {
        let Frame::Array(parts) = entry else { panic!("no change: {entry:?}") };
        let Frame::Array(fields) = &parts[1] else { panic!("no fields: {parts:?}") };
        assert_eq!(fields[2], bulk("key"));
        (text(&parts[0]), text(&fields[3]))
    };
    entries.iter().map(change).collect()
}

#[test]
fn changes_reach_their_readers_on_every_server() {
    let mut cluster = Cluster::start(3);
    let mut readers = [0, 1, 2].map(|at| cluster.server(at).client());
    for reader in &mut readers {
        reader.send(&words("XREAD BLOCK 0 STREAMS __changes@0__:user:* $"));
    }
    (0..3).for_each(|at| are_blocked(cluster.server(at), 1));
    let mut writer = cluster.server(1).client();
    // Changes of other keys do not end the wait.
    (0..100).for_each(|_| drop(writer.call(&["INCR", "other"])));
    (0..3).for_each(|at| are_blocked(cluster.server(at), 1));
    writer.call(&["SET", "user:1", "a"]);
    let found: BTreeSet<_> = readers.iter_mut().flat_map(|reader| changes(reader.receive())).collect();
    // All readers get the same position.
    assert_eq!(found.len(), 1, "{found:?}");
    let (position, key) = found.into_iter().next().unwrap();
    assert_eq!(key, "user:1");
    // The position is valid on other servers, also after a restart.
    writer.call(&["DEL", "user:1"]);
    cluster.kill_and_restart(2);
    cluster.server(2).serving();
    let mut reader = cluster.server(2).client();
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "__changes@0__:*", &position]);
    assert_eq!(changes(reader.receive())[0].1, "user:1");
    let answer = reader.call(&["XREAD", "STREAMS", "__changes@0__:*", "1-1"]);
    assert!(text(&answer).starts_with("CHANGESLOST "), "{answer:?}");
}
