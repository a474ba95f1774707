//! What programs for one Redis server expect from the plain port of a proxy. The key `b` is in group 1; `a`
//! and database 1 are in group 2.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use quorate_harness::{Client, Machines, eventually, free_port, text};
use quorate_resp::Frame;

use super::{answers, call};

#[test]
fn settings_and_pauses_reach_all_groups() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let mut admin = proxy.client();
    #[rustfmt::skip]
    answers(&mut admin, &[
        ("config set notify-keyspace-events KEA", "+OK"), ("config set notify-keyspace-events Ex", "+OK"),
        ("config set notify-keyspace-events ?", "-ERR CONFIG SET failed"), ("config set maxmemory 1", "-ERR this command concerns one group"),
        ("client pause never", "-ERR timeout"), ("client pause 600000 write", "+OK"),
    ]);
    let mut writers = ["b", "a"].map(|key| {
        let mut writer = proxy.client();
        writer.send(&["SET", key, "1"]);
        writer
    });
    for servers in &machines.groups {
        let setting = "*2 $22 notify-keyspace-events $2 xE";
        answers(&mut servers[0].client(), &[("config get notify-keyspace-events", setting)]);
        eventually("the writer", || servers[0].info("blocked_clients") == "1");
    }
    answers(&mut admin, &[("get a", "$-1"), ("get b", "$-1"), ("client unpause", "+OK")]);
    writers.iter_mut().for_each(|writer| assert_eq!(text(&writer.receive().unwrap()), "OK"));
}

fn id_of(client: &mut Client) -> i64 {
    let Frame::Integer(id) = call(client, "client id") else { panic!("no id") };
    id
}

#[test]
fn a_client_has_one_id_with_which_others_unblock_and_kill_it() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let (mut worker, mut admin) = (proxy.client(), proxy.client());
    let id = id_of(&mut worker);
    answers(&mut worker, &[("get a", "$-1")]);
    assert_eq!(id_of(&mut worker), id);
    assert!(text(&call(&mut worker, "client info")).starts_with(&format!("id={id} addr=")));
    assert!(super::items(call(&mut worker, "hello 2")).contains(&Frame::Integer(id)));
    assert_ne!(id_of(&mut admin), id);

    let (unblock, kill) = (format!("client unblock {id}"), format!("client kill id {id}"));
    answers(&mut admin, &[(&unblock, ":0")]);
    for has_restarted in [false, true] {
        worker.send_raw(b"blpop a 0\r\n");
        eventually("the worker", || machines.groups[1][0].info("blocked_clients") == "1");
        if has_restarted {
            machines.restart(0, 2);
        }
        eventually("the end of the wait", || call(&mut admin, &unblock) == Frame::Integer(1));
        assert_eq!(worker.receive(), Some(Frame::Null));
    }

    answers(&mut admin, &[("acl setuser app on >secret +client|id", "+OK")]);
    answers(&mut proxy.client(), &[("auth app secret", "+OK"), (&kill, "-NOPERM"), (&unblock, "-NOPERM")]);
    answers(&mut worker, &[(&kill, ":0"), ("reset", "+RESET"), ("client id", &format!(":{id} "))]);
    answers(&mut admin, &[(&kill, ":1"), (&kill, ":0")]);
    assert_eq!(worker.receive(), None);
}

#[test]
fn a_group_that_is_down_does_not_stop_messages_and_transactions_of_another_one() {
    let mut machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&["--wait", "1s"]);
    machines.kill_group(1);
    proxy.has_logged("no server answers");
    let mut subscriber = proxy.client();
    answers(&mut subscriber, &[("subscribe b", "*3")]);
    let mut client = proxy.client();
    answers(&mut client, &[("watch b", "-ERR the command was not sent")]);
    #[rustfmt::skip]
    answers(&mut client, &[
        ("multi", "+OK"), ("incr a", "+QUEUED"), ("exec", "*1 :1"),
        ("watch b", "-ERR the command was not sent"), ("multi", "+OK"), ("incr a", "+QUEUED"), ("exec", "*-1"),
        ("watch b", "-ERR the command was not sent"), ("watch a", "+OK"), ("unwatch", "+OK"),
        ("config set notify-keyspace-events KEA", "+OK"), ("client pause 1 write", "-CLUSTERDOWN"),
        ("select 1", "+OK"), ("publish b x", ":1"),
    ]);
    assert_eq!(text(&super::items(subscriber.receive().unwrap())[2]), "x");
}

#[test]
fn the_first_key_decides_the_group_of_a_transaction() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        ("multi", "+OK"), ("eval return(1) 0", "+QUEUED"), ("set a 1", "+QUEUED"), ("exec", "*2 :1 +OK"),
        ("multi", "+OK"), ("publish a x", "+QUEUED"), ("eval return(redis.call([[incr]],[[b]])) 0", "+QUEUED"), ("exec", "*2 :0 :1"),
        ("multi", "+OK"), ("nosuch", "-ERR unknown command"), ("incr a", "+QUEUED"), ("exec", "-EXECABORT"),
        ("multi", "+OK"), ("time", "+QUEUED"), ("client getname", "+QUEUED"), ("incr a", "+QUEUED"), ("exec", "*3"), ("get a", "$1 2"),
    ]);
}

#[test]
fn dbsize_comes_after_the_invalidations_of_all_groups() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let (mut reader, mut writer) = (proxy.client(), proxy.client());
    answers(&mut reader, &[("hello 3", "%"), ("client tracking on", "+OK")]);
    for key in ["a", "b"].into_iter().cycle().take(40) {
        reader.call(&["GET", key]);
        writer.call(&["INCR", key]);
        assert!(matches!(call(&mut reader, "dbsize"), Frame::Push(_)));
        assert!(matches!(reader.receive(), Some(Frame::Integer(_))));
    }
}

#[test]
fn the_log_and_the_page_name_the_commands_that_have_got_crossslot() {
    let machines = Machines::start(1, 2, &[]);
    let http = format!("127.0.0.1:{}", free_port());
    let proxy = machines.proxy(&["--http-listen", &http]);
    #[rustfmt::skip]
    answers(&mut proxy.client(), &[
        ("get a", "$-1"), ("mget a secret", "-CROSSSLOT"), ("mget a secret", "-CROSSSLOT"), ("eval redis.call([[get]],[[a]]) 0", "-WRONGGROUP"),
        ("multi", "+OK"), ("incr a", "+QUEUED"), ("incr b", "+QUEUED"), ("exec", "-CROSSSLOT"), ("swapdb 0 1", "-CROSSSLOT"),
    ]);
    proxy.has_logged("SWAPDB was refused with CROSSSLOT");
    let log = proxy.log();
    assert!(log.matches("MGET was refused").count() == 1 && log.contains("the same {tag}"), "{log}");

    let (mut stream, mut page) = (TcpStream::connect(&http).unwrap(), String::new());
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut page).unwrap();
    let names =
        "<code>EVAL</code> (1), <code>EXEC</code> (1), <code>MGET</code> (2), <code>SWAPDB</code> (1)";
    assert!(page.contains(names) && page.contains("the same {tag}") && !page.contains("secret"), "{page}");
}

/// `SCRIPT DEBUG` would go to group 1, and the script to group 2.
#[test]
fn a_script_that_was_sent_to_the_debugger_runs_in_no_group() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let said = crate::commands::small_differences::debug_a_script(proxy.port);
    assert!(said.contains("SCRIPT DEBUG"), "{said}");
    answers(&mut proxy.client(), &[("exists a", ":0")]);
}
