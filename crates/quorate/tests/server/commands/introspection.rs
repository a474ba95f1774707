//! What tools and libraries read about a server: commands, clients, settings and measurements.

use std::collections::{BTreeMap, BTreeSet};

use quorate_harness::{Client, Outcome, Plan, Redis, Server, bulk, eventually, ok, run, text, wait_closely};
use quorate_resp::Frame;
use rustix::process::Signal;
use tempfile::TempDir;

/// A row of `COMMAND`.
#[derive(Debug)]
struct Row {
    categories: BTreeSet<String>,
    specifications: Vec<Frame>,
}

fn items(frame: &Frame) -> &[Frame] {
    if let Frame::Array(items) = frame { items } else { &[] }
}

fn note(rows: &mut BTreeMap<String, Row>, frame: &Frame) {
    let fields = items(frame);
    let row = Row {
        categories: items(&fields[6]).iter().map(text).collect(),
        specifications: items(&fields[8]).to_vec(),
    };
    rows.insert(text(&fields[0]), row);
    items(&fields[9]).iter().for_each(|subcommand| note(rows, subcommand));
}

fn commands(client: &mut Client) -> BTreeMap<String, Row> {
    let mut rows = BTreeMap::new();
    items(&client.call(&["COMMAND"])).iter().for_each(|command| note(&mut rows, command));
    rows
}

/// The value after a name in a list of both.
fn field<'a>(pairs: &'a Frame, name: &str) -> &'a Frame {
    let found = items(pairs).chunks(2).find(|pair| text(&pair[0]) == name);
    &found.unwrap_or_else(|| panic!("no {name} in {pairs:?}"))[1]
}

fn number(pairs: &Frame, name: &str) -> isize {
    let Frame::Integer(number) = field(pairs, name) else { panic!("{name} is no number: {pairs:?}") };
    isize::try_from(*number).unwrap()
}

/// The keys of a command with nine arguments. If one argument is the number of keys, it is 2.
fn positions(specifications: &[Frame]) -> BTreeSet<isize> {
    let mut positions = BTreeSet::new();
    for specification in specifications {
        let search = field(specification, "begin_search");
        let name = if text(field(search, "type")) == "keyword" { "startfrom" } else { "index" };
        let begin = number(field(search, "spec"), name);
        let search = field(specification, "find_keys");
        let spec = field(search, "spec");
        let step = number(spec, "keystep");
        let (first, last) = match &*text(field(search, "type")) {
            "keynum" => (begin + number(spec, "firstkey"), begin + number(spec, "firstkey") + step),
            _ => match number(spec, "lastkey") {
                last if last < 0 => (begin, 10 + last),
                last => (begin, begin + last),
            },
        };
        positions.extend((first..=last).step_by(usize::try_from(step).unwrap()));
    }
    positions
}

#[test]
fn commands_have_the_categories_and_keys_of_redis() {
    let (redis, server) = (Redis::start(), Server::alone(&[]));
    let expected = commands(&mut redis.client());
    let rows = commands(&mut server.client());
    let mut compared = 0;
    for (name, row) in &rows {
        let Some(other) = expected.get(name) else { continue };
        assert_eq!(row.categories, other.categories, "{name}");
        // Redis Cluster looks for the server of a sharded channel as if it were a key, and for that of a key
        // behind an option.
        let others =
            ["spublish", "ssubscribe", "sunsubscribe", "georadius", "georadiusbymember", "sort", "sort_ro"];
        if row.specifications != other.specifications && !others.contains(&&**name) {
            assert_eq!(positions(&row.specifications), positions(&other.specifications), "{name}");
        }
        compared += 1;
    }
    assert!(compared > 150, "{compared}");
}

#[test]
fn subscribers_are_a_kind_of_their_own() {
    let server = Server::alone(&[]);
    let (mut client, mut subscriber) = (server.client(), server.client());
    subscriber.call(&["SUBSCRIBE", "a", "b"]);
    subscriber.receive().unwrap();
    subscriber.call(&["PSUBSCRIBE", "c*"]);
    let found = text(&client.call(&["CLIENT", "LIST", "TYPE", "pubsub"]));
    assert!(found.contains(" sub=2 psub=1 ") && found.lines().count() == 1, "{found}");
    assert!(!text(&client.call(&["CLIENT", "LIST", "TYPE", "normal"])).contains("sub=2"));
    assert!(client.info("pubsub_channels") == "2" && client.info("pubsub_clients") == "1");
    assert_eq!(client.call(&["CLIENT", "KILL", "TYPE", "pubsub", "MAXAGE", "1000"]), Frame::Integer(0));
    assert_eq!(client.call(&["CLIENT", "KILL", "TYPE", "pubsub"]), Frame::Integer(1));
    eventually("the end of the subscriber", || subscriber.receive().is_none());
}

/// The fields that `redis_exporter` and its dashboards read.
#[test]
fn info_has_the_common_fields_with_plausible_values() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    let ratio: f64 = client.info("mem_fragmentation_ratio").parse().unwrap();
    assert!((0.1..10.0).contains(&ratio), "{ratio}");
    assert_eq!(client.call(&["CONFIG", "RESETSTAT"]), ok());
    client.call(&["SET", "k", "v"]);
    client.call(&["GET", "k"]);
    client.call(&["GET", "none"]);
    let fields = [("keyspace_hits", "1"), ("keyspace_misses", "1"), ("pubsub_patterns", "0")];
    fields.into_iter().for_each(|(field, value)| assert_eq!(client.info(field), value, "{field}"));
    let peak = client.number("used_memory_peak");
    assert!(peak >= client.info("used_memory").parse().unwrap());
    for field in
        ["total_net_input_bytes", "total_net_output_bytes", "used_cpu_user", "used_cpu_user_main_thread"]
    {
        eventually(field, || client.info(field).parse::<f64>().unwrap() > 0.0);
    }
    wait_closely("a second with commands", || {
        (client.info("instantaneous_ops_per_sec") != "0").then_some(())
    });
    let all = text(&client.call(&["INFO", "ALL"]));
    assert!(all.contains("\r\ncmdstat_get:calls=2,usec="), "{all}");
    assert!(!text(&client.call(&["INFO"])).contains("cmdstat_"));
}

#[test]
fn settings_without_effect_are_kept() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    assert_eq!(
        client.call(&["CONFIG", "SET", "hash-max-listpack-entries", "7", "list-compress-depth", "1"]),
        ok()
    );
    let kept = client.call(&["CONFIG", "GET", "hash-max-listpack-entries"]);
    assert_eq!(text(&items(&kept)[1]), "7");
    client.is_refused(&["CONFIG", "SET", "hash-max-listpack-entries", "x"], "ERR ");
    for events in ["KEAm", "xyz"] {
        let refused = text(&client.call(&["CONFIG", "SET", "notify-keyspace-events", events]));
        assert!(refused.starts_with("ERR ") && refused.contains("notify-keyspace-events"), "{refused}");
    }
}

#[test]
fn monitors_see_commands_but_no_secrets() {
    let server = Server::alone(&[]);
    let (mut monitor, mut client) = (server.client(), server.client());
    assert_eq!(monitor.call(&["MONITOR"]), ok());
    client.call(&["ACL", "SETUSER", "alice", ">a secret password"]);
    client.call(&["AUTH", "default", "another secret"]);
    client.call(&["SELECT", "3"]);
    client.call(&["SET", "k\"", "a\r\n\u{e9}"]);
    let mut line = || {
        let Some(Frame::Simple(line)) = monitor.receive() else { panic!("another answer") };
        let line = String::from_utf8(line.to_vec()).unwrap();
        let (head, command) = line.split_once("] ").unwrap();
        (head.split_once(" [").unwrap().1.split_once(' ').unwrap().0.to_owned(), command.to_owned())
    };
    assert_eq!(line(), ("0".to_owned(), r#""SELECT" "3""#.to_owned()));
    assert_eq!(line(), ("3".to_owned(), r#""SET" "k\"" "a\r\n\xc3\xa9""#.to_owned()));
    assert_eq!(text(&monitor.call(&["RESET"])), "RESET");
}

#[test]
fn a_deleted_user_hears_nothing_more() {
    let server = Server::alone(&[]);
    let mut admin = server.client();
    admin.call(&["ACL", "SETUSER", "alice", "on", ">a long password", "+@all", "~*", "&*"]);
    let listeners = [&["CLIENT", "TRACKING", "ON", "BCAST"][..], &["MONITOR"]].map(|command| {
        let mut client = server.client();
        client.call(&["HELLO", "3", "AUTH", "alice", "a long password"]);
        assert_eq!(client.call(command), ok());
        client
    });
    admin.call(&["ACL", "DELUSER", "alice"]);
    for mut client in listeners {
        assert_eq!(client.receive(), None);
    }
}

/// The last message that it leaves unread is about the `EXEC` that it sends itself.
#[test]
fn a_monitor_that_reads_nothing_loses_only_its_connection() {
    let server = Server::alone(&[]);
    let mut monitor = server.client();
    assert_eq!(monitor.call(&["MONITOR"]), ok());
    let value = "x".repeat(8 << 20);
    for _ in 0..4 {
        monitor.send(&["SET", "k", &value]);
    }
    for command in [&["MULTI"][..], &["SET", "k", &value], &["CLIENT", "UNPAUSE"], &["EXEC"]] {
        monitor.send(command);
    }
    server.has_logged("it has not read");
    assert_eq!(server.client().call(&["EXISTS", "k"]), Frame::Integer(1));
}

#[test]
fn paused_commands_wait_and_keep_their_order() {
    let server = Server::alone(&[]);
    let (mut admin, mut client) = (server.client(), server.client());
    client.call(&["MSET", "k", "1", "other", "x"]);
    assert_eq!(admin.call(&["CLIENT", "PAUSE", "60000", "WRITE"]), ok());
    assert_eq!(client.call(&["GET", "k"]), bulk("1"), "reads go on");
    client.send(&["SET", "k", "2"]);
    client.send(&["GET", "k"]);
    assert_eq!(server.client().call(&["GET", "k"]), bulk("1"));
    assert_eq!(admin.call(&["CLIENT", "PAUSE", "1", "ALL"]), ok(), "the longer time counts");
    let mut other = server.client();
    other.send(&["GET", "other"]);
    assert_eq!(other.call(&["CLIENT", "UNPAUSE"]), bulk("x"), "answers come in order");
    assert_eq!(other.receive(), Some(ok()));
    assert_eq!([client.receive(), client.receive()], [Some(ok()), Some(bulk("2"))]);
    admin.call(&["CLIENT", "PAUSE", "100"]);
    assert_eq!(client.call(&["GET", "k"]), bulk("2"), "it ends by itself");
    for (wrong, why) in
        [(["-1", "ALL"], "negative"), (["x", "ALL"], "not an integer"), (["1", "x"], "WRITE or ALL")]
    {
        assert!(text(&admin.call(&["CLIENT", "PAUSE", wrong[0], wrong[1]])).contains(why));
    }
}

#[test]
fn a_hangup_does_not_end_the_server() {
    let server = Server::alone(&[]);
    server.signal(Signal::HUP);
    assert_eq!(server.client().call(&["SET", "k", "v"]), ok());
    assert_eq!(server.stop().code(), Some(0));
}

#[test]
fn the_owner_reaches_a_server_with_a_long_path() {
    let directory = TempDir::new().unwrap();
    let data = directory.path().join("d".repeat(130));
    let _server = Plan::alone(&data).start_serving();
    run(
        &["users", "passwd", "default", "--data", &data.display().to_string()],
        b"a long password\na long password\n",
    )
    .succeeded();
}

/// The value of a field such as `cmdstat_get:calls=2,…`.
fn statistic(client: &mut Client, section: &str, name: &str) -> String {
    let all = text(&client.call(&["INFO", section]));
    let line = all.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
    line.unwrap_or_default().to_owned()
}

#[test]
fn errors_are_counted_by_class_and_by_command() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    client.call(&["LPUSH", "list", "x"]);
    assert_eq!(client.call(&["CONFIG", "RESETSTAT"]), ok());
    for words in
        [&["GET", "list"][..], &["GET"], &["GET", "a", "b"], &["CONFIG", "SET", "port", "1"], &["NOPE"]]
    {
        assert!(matches!(client.call(words), Frame::Error(_)), "{words:?}");
    }
    client.call(&["EVAL", "return redis.error_reply('MINE is wrong')", "0"]);
    for (section, name, expected) in [
        ("errorstats", "errorstat_WRONGTYPE", "count=1"),
        ("errorstats", "errorstat_MINE", "count=1"),
        ("errorstats", "errorstat_ERR", "count=4"),
        ("commandstats", "cmdstat_get", "rejected_calls=2,failed_calls=1"),
        ("commandstats", "cmdstat_config|set", "rejected_calls=0,failed_calls=1"),
        ("commandstats", "cmdstat_eval", "rejected_calls=0,failed_calls=1"),
        ("commandstats", "cmdstat_lpush", ""),
    ] {
        let found = statistic(&mut client, section, name);
        assert!(found.ends_with(expected) && found.is_empty() == expected.is_empty(), "{name}: {found}");
    }
    assert!(statistic(&mut client, "commandstats", "cmdstat_get").starts_with("calls=1,"));
    assert_eq!(client.info("total_error_replies"), "6");
    assert_eq!(client.call(&["CONFIG", "RESETSTAT"]), ok());
    assert_eq!(statistic(&mut client, "errorstats", "errorstat_ERR"), "");
    assert_eq!(statistic(&mut client, "commandstats", "cmdstat_get"), "");
}

#[test]
fn slow_commands_are_shown_with_their_arguments() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    client.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    let long = "x".repeat(130);
    client.call(&["SET", "k", &long]);
    client.call(&["HGET", "h", "field"]);
    let many: Vec<String> = (0..40).map(|number| number.to_string()).collect();
    client.call(&[&["EXISTS".to_owned()][..], &many].concat());
    client.call(&["CONFIG", "SET", "slowlog-log-slower-than", "-1"]);
    let slow = client.call(&["SLOWLOG", "GET", "-1"]);
    let words = |entry: &Frame| -> Vec<String> { items(&items(entry)[3]).iter().map(text).collect() };
    let all: Vec<Vec<String>> = items(&slow).iter().map(words).collect();
    assert_eq!(all[0].len(), 32);
    assert_eq!((&*all[0][30], &*all[0][31]), ("29", "... (10 more arguments)"));
    assert_eq!(all[1], ["hget", "h", "field"]);
    assert_eq!(
        all[2][..3],
        ["set".to_owned(), "k".to_owned(), format!("{}... (2 more bytes)", &long[..128])]
    );
    assert!(all[2][3].starts_with("(ms: queue "), "a write also has the parts of its time");
}

#[test]
fn settings_can_be_set_to_what_they_are() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    for (name, value) in [
        ("appendfsync", "always"),
        ("timeout", "0"),
        ("save", ""),
        ("tracking-table-max-keys", "1000000"),
        ("appendonly", "YES"),
        ("lazyfree-lazy-expire", "yes"),
    ] {
        assert_eq!(client.call(&["CONFIG", "SET", name, value]), ok(), "{name}");
    }
    let present = text(&items(&client.call(&["CONFIG", "GET", "maxclients"]))[1]);
    assert_eq!(client.call(&["CONFIG", "SET", "maxclients", &present]), ok());
    for (name, value) in [("appendfsync", "no"), ("maxclients", "1"), ("save", "900 1")] {
        assert!(text(&client.call(&["CONFIG", "SET", name, value])).contains("immutable"), "{name}");
    }
    let twice = client.call(&["CONFIG", "SET", "hz", "10", "HZ", "20"]);
    assert!(text(&twice).contains("duplicate parameter"));
}

#[test]
fn all_commands_are_listed() {
    let server = Server::alone(&[]);
    let mut client = server.client();
    let mut list = |words: &[&str]| -> Vec<String> { items(&client.call(words)).iter().map(text).collect() };
    let all = list(&["COMMAND", "LIST"]);
    for name in ["get", "config", "config|set", "config|help", "xinfo|stream"] {
        assert!(all.iter().any(|known| known == name), "{name}");
    }
    assert_eq!(
        list(&["COMMAND", "LIST", "FILTERBY", "PATTERN", "latency|h*"]),
        ["latency|help", "latency|histogram", "latency|history"]
    );
    assert_eq!(list(&["COMMAND", "GETKEYS", "SORT", "abc", "STORE", "def"]), ["abc", "def"]);
    assert_eq!(list(&["COMMAND", "GETKEYS", "EVAL", "return 1", "0"]), Vec::<String>::new());
}

#[test]
fn commands_inside_scripts_are_shown_to_monitors() {
    let server = Server::alone(&[]);
    let (mut monitor, mut client) = (server.client(), server.client());
    assert_eq!(monitor.call(&["MONITOR"]), ok());
    let scripts = ["redis.call('SET', 'k', 'a b')", "#!lua flags=no-writes\nredis.call('get', 'k')"];
    for script in [scripts[0], scripts[1], scripts[1]] {
        client.call(&["EVAL", script, "0"]);
    }
    let mut line = || text(&monitor.receive().unwrap()).split_once(" [").unwrap().1.to_owned();
    for inside in ["0 lua] \"set\" \"k\" \"a b\"", "0 lua] \"get\" \"k\"", "0 lua] \"get\" \"k\""] {
        assert!(line().contains("] \"EVAL\" "));
        assert_eq!(line(), inside);
    }
}
