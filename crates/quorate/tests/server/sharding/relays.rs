//! What clients of a proxy notice if a group is down for longer than `--wait`.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorate_client::Config;
use quorate_client::pipeline::Pipeline;
use quorate_harness::{Machines, SOON};
use quorate_resp::{Frame, encode_command};

use super::answers;

#[test]
fn a_client_whose_setting_is_given_up_is_disconnected() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&["--wait", "200ms"]);
    (1..=2).for_each(|group| machines.kill_group(group));
    let mut client = proxy.client();
    answers(&mut client, &[("select 1", "-ERR the command was not sent")]);
    assert_eq!(client.try_call(&["PING"]), None);
}

#[test]
fn a_client_with_a_session_waits_longer_than_the_proxy() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&["--wait", "200ms"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _inside = runtime.enter();
    let request = |db: &Pipeline, keys: &[&str]| {
        let (mut bytes, db) = (BytesMut::new(), db.clone().retry_for(SOON));
        keys.iter().for_each(|key| encode_command(&mut bytes, &["INCR", key]));
        runtime.spawn(async move { db.request(bytes).await })
    };
    let connect = || Pipeline::new(Config::new([proxy.address()])).unwrap();
    let (alone, together) = (connect(), connect());
    for (db, key) in [(&alone, "{b}1"), (&together, "{b}2")] {
        assert_eq!(runtime.block_on(request(db, &[key])).unwrap(), Ok(vec![Frame::Integer(1)]));
    }
    machines.kill_group(2);
    proxy.has_logged("no server answers");
    let waiting = [request(&alone, &["{a}1"]), request(&together, &["{a}2", "{b}2"])];
    let [alone, together] = std::thread::scope(|scope| {
        scope.spawn(|| {
            // The proxy gives up these commands, and meanwhile also the writes that wait.
            let deadline = Instant::now() + Duration::from_secs(1);
            while Instant::now() < deadline {
                answers(&mut proxy.client(), &[("incr a", "-ERR the command was not sent")]);
                answers(&mut proxy.client(), &[("get {b}2", "$1 1")]);
            }
            machines.start_group(2);
        });
        waiting.map(|request| runtime.block_on(request).unwrap())
    });
    assert_eq!(alone, Ok(vec![Frame::Integer(1)]));
    assert_eq!(together, Ok(vec![Frame::Integer(1), Frame::Integer(2)]));
}
