//! Details in which a server must behave like Redis 8.

use std::process::Command;

use quorate_harness::{Server, bulk, ok, text};
use quorate_resp::Frame;
use tempfile::TempDir;

/// Runs `redis-cli --ldb` with a script that writes the key `a`. Returns what it prints.
pub(crate) fn debug_a_script(port: u16) -> String {
    let directory = TempDir::new().unwrap();
    let script = directory.path().join("script.lua");
    std::fs::write(&script, "return redis.call('INCR', KEYS[1])").unwrap();
    let mut command = Command::new("redis-cli");
    let output =
        command.args(["-p", &port.to_string(), "--ldb", "--eval"]).arg(script).arg("a").output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Redis would undo the writes of that script.
#[test]
fn a_script_that_was_sent_to_the_debugger_does_not_run() {
    let server = Server::alone(&[]);
    let said = debug_a_script(server.port);
    let mut client = server.client();
    assert_eq!(client.call(&["EXISTS", "a"]), Frame::Integer(0), "{said}");
    assert!(said.contains("SCRIPT DEBUG"), "{said}");
    let script = ["EVAL", "return 1", "0"];
    client.call(&["SCRIPT", "DEBUG", "SYNC"]);
    assert!(text(&client.call(&script)).starts_with("ERR the script was not executed"));
    assert_eq!(client.call(&script), Frame::Integer(1), "only the next script is refused");
    for end in [&["SCRIPT", "DEBUG", "NO"][..], &["RESET"]] {
        client.call(&["SCRIPT", "DEBUG", "YES"]);
        client.call(end);
        assert_eq!(client.call(&script), Frame::Integer(1), "after {end:?}");
    }
}

#[test]
fn tracking_all_keys_keeps_the_earlier_prefixes() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    assert_eq!(client.call(&["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "a:"]), ok());
    assert_eq!(client.call(&["CLIENT", "TRACKING", "ON", "BCAST"]), ok());
    let Frame::Array(info) = client.call(&["CLIENT", "TRACKINGINFO"]) else { panic!("no list") };
    assert_eq!(info.last(), Some(&Frame::Array(vec![bulk(""), bulk("a:")])));
}

#[test]
fn a_key_that_a_long_script_reads_late_is_invalidated() {
    let server = Server::alone(&[]);
    server.serving_at_newest_level();
    let mut client = server.client();
    client.call(&["HELLO", "3"]);
    assert_eq!(client.call(&["CLIENT", "TRACKING", "ON"]), ok());
    assert_eq!(
        client.call(&["EVAL_RO", "for i = 1, 1e6 do end return redis.call('get', 'k')", "0"]),
        Frame::Null
    );
    assert_eq!(server.client().call(&["SET", "k", "v"]), ok());
    let next = client.call(&["EXISTS", "other"]);
    assert!(matches!(next, Frame::Push(_)), "{next:?}");
}

#[test]
fn the_keys_of_newer_commands_have_the_flags_of_redis() {
    let server = Server::alone(&[]);
    let cases = [
        ("MSETEX 1 k v", "OW update"),
        ("HGETDEL k FIELDS 1 f", "RW access delete"),
        ("HGETEX k EX 1 FIELDS 1 f", "RW access update"),
        ("HSETEX k FIELDS 1 f v", "RW update"),
        ("DELEX k", "RW delete"),
        ("INCREX k", "RW access update"),
        ("XACKDEL k g IDS 1 1", "RW update delete"),
        ("XDELEX k IDS 1 1", "RW delete"),
        ("XNACK k g FAIL IDS 1 1", "RW update"),
    ];
    for (command, expected) in cases {
        let words: Vec<&str> = ["COMMAND", "GETKEYSANDFLAGS"].into_iter().chain(command.split(' ')).collect();
        let flags = Frame::Array(expected.split(' ').map(Frame::simple).collect());
        assert_eq!(
            server.client().call(&words),
            Frame::Array(vec![Frame::Array(vec![bulk("k"), flags])]),
            "{command}"
        );
    }
}

#[test]
fn a_pause_of_writes_does_not_stop_scripts_that_only_read() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    let library = "#!lua name=l\nredis.register_function{function_name='f', callback=function() return 2 end, flags={'no-writes'}}";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]), bulk("l"));
    assert_eq!(client.call(&["CLIENT", "PAUSE", "600000", "WRITE"]), ok());
    let name = text(&client.call(&["SCRIPT", "LOAD", "#!lua flags=no-writes\nreturn 1"]));
    assert_eq!(client.call(&["EVALSHA", &name, "0"]), Frame::Integer(1));
    assert_eq!(client.call(&["FCALL", "f", "0"]), Frame::Integer(2));
    assert_eq!(client.call(&["SCRIPT", "FLUSH"]), ok());
    // `SCRIPT LOAD` keeps its place behind a paused write of the same client.
    client.send(&["SET", "k", "v"]);
    client.send(&["SCRIPT", "LOAD", "return 1"]);
    let mut other = server.client();
    let is_known = ["SCRIPT", "EXISTS", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"];
    assert_eq!(other.call(&is_known), Frame::Array(vec![Frame::Integer(0)]));
    assert_eq!(other.call(&["CLIENT", "UNPAUSE"]), ok());
    assert_eq!([client.receive(), client.receive()], [Some(ok()), Some(bulk(is_known[2]))]);
}
