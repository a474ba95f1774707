//! Proxies with and without `--parallel-groups`. With two groups, `b` is in group 1, and `a` and `d` are in
//! two slots of group 2.

use std::io::Read as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorate_client::Config;
use quorate_client::pipeline::Pipeline;
use quorate_harness::{Machines, SOON, Server, ask_at, bulk, eventually, free_port, ok, text, wait_for};
use quorate_resp::{Frame, encode_command};
use rustix::process::Signal;

use super::{answers, call, items};
use crate::cluster::compatibility::unpacked;
use crate::support::programs::{IOREDIS, REDIS_PY, node_with_library, python};

const PARALLEL: &str = "--parallel-groups";

/// Waits until a server has this value, without a proxy in between.
fn has_run(server: &Server, key: &str, value: &str) {
    let mut client = server.client();
    eventually(key, || client.call(&["GET", key]) == bulk(value));
}

#[test]
fn six_commands_are_split_except_in_transactions_scripts_and_once() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[PARALLEL]);
    let mut client = proxy.client();
    let once = format!("once {} 1 0 del a d", text(&call(&mut client, "session open")));
    #[rustfmt::skip]
    answers(&mut client, &[
        ("mset a 0 b 2 d 3 a 1", "+OK"), ("mget d b x a b", "*5 $1 3 $1 2 $-1 $1 1 $1 2"), ("mget a d", "*2 $1 1 $1 3"),
        ("exists a b b x", ":3"), ("touch a b d", ":3"), ("mset a 9 b", "-ERR wrong number"), ("msetnx x 1 y 1", "-CROSSSLOT"),
        ("multi", "+OK"), ("del a d", "+QUEUED"), ("exec", "-CROSSSLOT"), (&once, "-CROSSSLOT"),
        ("eval redis.call([[del]],unpack(KEYS)) 2 a d", "-CROSSSLOT"), ("dbsize", ":3"),
        ("del a a x", ":1"), ("unlink b d a", ":2"), ("hello 3", "%"), ("set b 1", "+OK"), ("mget a b", "*2 _ $1 1"),
        ("acl setuser shop on >secret ~a ~d +@all", "+OK"), ("auth shop secret", "+OK"), ("mget a b", "-NOPERM"),
        ("mset a 5 b 5", "-PARTIAL this has run for the keys in group 2, and perhaps not for those in group 1: NOPERM"),
        ("reset", "+RESET"), ("mget a b", "*2 $1 5 $1 1"), ("select 1", "+OK"), ("mget a b", "*2 $-1 $-1"),
    ]);
    client.send_raw(b"select 0\r\nclient reply skip\r\nmset a 6 b 7\r\n");
    assert_eq!(client.receive(), Some(ok()));
    answers(&mut client, &[("mget a b", "*2 $1 6 $1 7")]);
}

#[test]
fn without_the_setting_the_error_names_it_even_within_one_group() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let mut client = proxy.client();
    for line in ["mget a b", "mget a d", "mset a 1 d 1", "del a d", "unlink a d", "exists a d", "touch a d"] {
        let error = text(&call(&mut client, line));
        assert!(error.starts_with("CROSSSLOT") && error.ends_with("parallel-groups"), "{line}: {error}");
    }
    answers(&mut client, &[("dbsize", ":0"), ("acl setuser default resetpass >secret", "+OK")]);
    answers(&mut proxy.client(), &[("mget a d", "-NOAUTH")]);
}

#[test]
fn a_pipeline_passes_a_frozen_group_but_its_answers_and_messages_wait() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[PARALLEL, "--wait", "1h"]);
    let [first, second] = [0, 1].map(|group| &machines.groups[group][0]);
    let mut client = proxy.client();
    answers(&mut client, &[("hello 3", "%"), ("client tracking on", "+OK"), ("mset a old b 1", "+OK")]);
    first.signal(Signal::STOP);
    client.send_raw(b"incr b\r\nget a\r\nset d early\r\npublish a news\r\nset d late\r\n");
    has_run(second, "d", "early");
    answers(&mut second.client(), &[("set a new", "+OK"), ("get d", "$5 early")]);
    first.signal(Signal::CONT);
    let (mut replies, mut invalidated_after) = (Vec::new(), None);
    while replies.len() < 5 {
        let frame = client.receive().unwrap();
        if !matches!(frame, Frame::Push(_)) {
            replies.push(frame);
        } else if items(frame)[1] == Frame::Array(vec![bulk("a")]) {
            invalidated_after = Some(replies.len());
        }
    }
    assert_eq!(replies, [Frame::Integer(2), bulk("old"), ok(), Frame::Integer(0), ok()]);
    assert!(invalidated_after >= Some(2), "{invalidated_after:?}");
}

#[test]
fn a_write_for_a_group_that_is_down_is_partial() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[PARALLEL, "--wait", "200ms"]);
    machines.kill_group(1);
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        ("mset a 1 b 1", "-PARTIAL this has run for the keys in group 2"), ("mget a b", "-ERR the command was not sent"),
        ("mget a d", "*2 $1 1 $-1"),
    ]);
}

#[test]
fn a_session_is_parallel_only_if_its_client_says_so_and_then_at_every_proxy() {
    let machines = Machines::start(1, 2, &[]);
    let (with, without) = (machines.proxy(&[PARALLEL]), machines.proxy(&[]));
    let open = |proxy: &Server| text(&call(&mut proxy.client(), "session open"));
    let mut unannounced = with.client();
    answers(&mut unannounced, &[(&format!("session use {} 1 0", open(&with)), "+OK")]);
    assert!(text(&call(&mut unannounced, "mset a 1 b 1")).contains("this session does not use it"));
    let unoffered = format!("session use {} 1 0 parallel", open(&without));
    answers(&mut without.client(), &[(&unoffered, "+OK"), ("mget a b", "-CROSSSLOT")]);

    let session = open(&with);
    let writes = [("mset a 1 b 1", "+OK"), ("incr a", ":2"), ("incr b", ":2"), ("del a b", ":2")];
    let mut clients = [with.client(), without.client()];
    for (client, latest) in clients.iter_mut().zip([0, 4]) {
        answers(client, &[(&format!("session use {session} 1 {latest} parallel"), "+OK")]);
        answers(client, &writes);
    }

    // The session ends in group 1, while the write behind it runs in group 2.
    let (client, renewal) = (&mut clients[0], format!("session use {session} 5 4 parallel"));
    let (part, first) = (session.split(',').next().unwrap(), &machines.groups[0][0]);
    assert_eq!(first.client().call(&["SESSION", "CLOSE", part]), ok());
    answers(client, &[(&renewal, "+OK")]);
    first.signal(Signal::STOP);
    client.send_raw(b"incr b\r\nincr a\r\n");
    has_run(&machines.groups[1][0], "a", "1");
    first.signal(Signal::CONT);
    assert!(text(&client.receive().unwrap()).starts_with("SESSIONEXPIRED later commands may have run"));
    assert_eq!(client.receive(), Some(Frame::Integer(1)));
    answers(client, &[(&format!("session use {session} 7 6 parallel"), "+OK")]);
    let error = text(&call(client, "incr a"));
    assert!(error.starts_with("SESSIONEXPIRED") && !error.contains("later commands"), "{error}");
}

#[test]
fn groups_with_old_data_accept_split_writes_without_an_upgrade() {
    let (_directory, path) = unpacked("4d840e8c-groups");
    let mut machines = Machines::plan(1, 2, &[]);
    machines.plans[0].data = path.join("data");
    let servers = [1, 2].map(|group| machines.server(0, group));
    for server in &servers {
        server.listening();
        server.serving();
    }
    let proxy = machines.proxy(&[PARALLEL]);
    let mut client = proxy.client();
    answers(&mut client, &[("mget a d b", "*3 $6 size 1 $-1 $6 size 1"), ("mset a 1 d 1 b 1", "+OK")]);
    assert!(text(&call(&mut client, "session open")).ends_with("parallel"));
}

#[test]
fn the_proxy_reports_the_time_that_pipelines_wait_between_groups() {
    let machines = Machines::start(1, 2, &[]);
    let pipeline = [("exists a", ":0"), ("exists b", ":0")].repeat(50);
    for flags in [&[][..], &[PARALLEL]] {
        let port = free_port();
        let proxy = machines.proxy(&[&["--http-listen", &format!("127.0.0.1:{port}")], flags].concat());
        answers(&mut proxy.client(), &pipeline);
        let seconds = |name: &str| {
            let (page, name) =
                (ask_at("127.0.0.1", port, "/metrics").1, format!("quorate_proxy_{name}_seconds_total "));
            page.lines().find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok()).expect(&name)
        };
        assert!(seconds("busy") > 0.0);
        assert_eq!(seconds("between_groups") > 0.0, flags.is_empty());
        if flags.is_empty() {
            // The times of all clients add up, so the warning needs only a fraction of its ten seconds.
            let (mut clients, start) = ([(); 50].map(|()| proxy.client()), Instant::now());
            while !proxy.log().contains("set parallel-groups") {
                assert!(start.elapsed() < SOON, "{}", proxy.log());
                clients
                    .iter_mut()
                    .for_each(|client| client.send_raw(&b"exists a\r\nexists b\r\n".repeat(50)));
                clients.iter_mut().for_each(|client| (0..100).for_each(|_| drop(client.receive().unwrap())));
            }
        }
    }
}

/// Does in Rust what `parallel_groups.py` does, while `goes_on` returns true.
fn write_in_rust(servers: &str, goes_on: impl Fn() -> bool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _inside = runtime.enter();
    let db = Pipeline::new(Config::new(servers.split(','))).unwrap().retry_for(Duration::from_secs(60));
    for turn in (1..).take_while(|_| goes_on()) {
        let mut bytes = BytesMut::new();
        for line in ["rpush {b}rust x", "mset a 1 b 1 c 1", "rpush {c}rust x", "del a b c", "rpush {a}rust x"]
        {
            encode_command(&mut bytes, &line.split(' ').collect::<Vec<_>>());
        }
        let [length, deleted] = [turn, 3].map(Frame::Integer);
        let expected = vec![length.clone(), ok(), length.clone(), deleted, length];
        assert_eq!(runtime.block_on(db.request(bytes)), Ok(expected));
    }
}

#[test]
fn the_client_libraries_run_each_write_once_while_servers_and_proxies_die() {
    let mut machines = Machines::start(3, 3, &[]);
    let mut proxies: Vec<Server> = (0..3).map(|machine| machines.proxy_of(machine, &[PARALLEL])).collect();
    let servers = machines.addresses();
    let start = |mut program: Command| {
        program.arg(&servers).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
    };
    let programs =
        [python(&[REDIS_PY], "parallel_groups.py"), node_with_library(&[IOREDIS], "parallel_groups.cjs")]
            .map(start);
    let go_on = |machines: &Machines| {
        let mut client = machines.groups[0][0].client();
        for list in ["{b}python", "{b}javascript", "{b}rust"] {
            let mut length = || {
                if let Frame::Integer(length) = client.call(&["LLEN", list]) { Some(length) } else { None }
            };
            let first = wait_for(list, &mut length);
            wait_for(list, || length().filter(|length| *length > first + 20));
        }
    };
    std::thread::scope(|scope| {
        let troubles = scope.spawn(|| {
            for (machine, group) in (0..3).zip(1..) {
                go_on(&machines);
                proxies.remove(machine).kill();
                proxies.insert(machine, machines.proxy_of(machine, &[PARALLEL]));
                go_on(&machines);
                machines.restart(machine, group);
            }
            go_on(&machines);
        });
        write_in_rust(&servers, || !troubles.is_finished());
    });
    for mut program in programs {
        drop(program.stdin.take());
        let mut said = String::new();
        program.stdout.take().unwrap().read_to_string(&mut said).unwrap();
        assert!(program.wait().unwrap().success() && said == "all applications ok\n", "{said}");
    }
}
