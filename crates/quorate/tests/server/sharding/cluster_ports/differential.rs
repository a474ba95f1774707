//! Every command without keys goes to every node of a real Redis Cluster, and to every node of Quorate. The
//! combined answers must agree, or the manual must list the difference. The names of the commands come from
//! Redis, so that none is forgotten.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_harness::{Client, Redis, bulk, eventually, free_port, ok, text, wait_for};
use quorate_keyspace::Placement;
use quorate_keyspace::slots::slot_of;
use quorate_resp::Frame;

use super::scenarios::{LIBRARY, READS, SCRIPT, WRITES, combine, sorted};
use super::{Nodes, field_of, integer, lone_proxy, one_group, with_proxies};
use crate::support::lines::{answers, call, items};
use crate::support::programs::package;

/// The keys in each cluster. All masters have some.
const KEYS: usize = 20;

/// Three masters with the slots of three groups, and a replica for each.
fn redis_cluster() -> (Vec<Redis>, Nodes) {
    let buses = [(); 6].map(|()| free_port());
    let settings = "cluster-enabled yes\nrepl-diskless-sync-delay 0\nnotify-keyspace-events KEA";
    let servers = Vec::from(buses.map(|bus| Redis::start_as(&format!("{settings}\ncluster-port {bus}\n"))));
    let mut clients: Vec<Client> = servers.iter().map(|server| Client::connect(server.port)).collect();
    for (group, master) in (1..=3).zip(&mut clients) {
        let slots = Placement::new(group, 3).unwrap().slots();
        assert_eq!(call(master, &format!("cluster set-config-epoch {group}")), ok());
        assert_eq!(call(master, &format!("cluster addslotsrange {} {}", slots.start(), slots.end())), ok());
    }
    for (at, client) in clients.iter_mut().enumerate() {
        for (other, bus) in servers.iter().zip(buses).take(at) {
            assert_eq!(call(client, &format!("cluster meet 127.0.0.1 {} {bus}", other.port)), ok());
        }
    }
    for at in 0..3 {
        let follow = format!("cluster replicate {}", text(&call(&mut clients[at], "cluster myid")));
        eventually("a replica that knows its master", || call(&mut clients[3 + at], &follow) == ok());
    }
    for client in &mut clients {
        wait_for("a cluster that serves", || {
            let is_ok = field_of(&call(client, "cluster info"), "cluster_state")? == "ok";
            let link = field_of(&call(client, "info replication"), "master_link_status");
            (is_ok && link.is_none_or(|link| link == "up")).then_some(())
        });
    }
    let ports: Vec<u16> = servers.iter().map(|server| server.port).collect();
    (servers, Nodes { masters: ports[..3].to_vec(), replicas: ports[3..].to_vec() })
}

/// What `COMMAND` says about a command.
struct Described {
    arity: i64,
    has_keys: bool,
    tips: Vec<String>,
}

/// All commands and subcommands of the node on this port.
fn commands(port: u16) -> BTreeMap<String, Described> {
    let (mut rows, mut all) = (items(call(&mut Client::connect(port), "command")), BTreeMap::new());
    while let Some(row) = rows.pop() {
        let row = items(row);
        let [tips, keys, subcommands] = [7, 8, 9].map(|at| items(row[at].clone()));
        let (name, arity) = (text(&row[0]), integer(&row[1]));
        // A container is no command, except for `COMMAND`.
        if subcommands.is_empty() || arity == -1 {
            all.insert(
                name,
                Described { arity, has_keys: !keys.is_empty(), tips: tips.iter().map(text).collect() },
            );
        }
        rows.extend(subcommands);
    }
    all
}

/// The name of a command as `COMMAND` has it.
fn name_of(line: &str, known: &BTreeMap<String, Described>) -> Option<String> {
    let words: Vec<&str> = line.split(' ').take(2).collect();
    [words.join("|"), words[0].to_owned()].into_iter().find(|name| known.contains_key(name))
}

/// The commands that the manual lists, by the beginning of their row.
#[derive(Default)]
struct Manual {
    different: BTreeSet<String>,
    different_at_replicas: BTreeSet<String>,
    missing: BTreeSet<String>,
}

impl Manual {
    fn read() -> Self {
        let first_cells = |page: &str, heading: &str| -> Vec<String> {
            let page = std::fs::read_to_string(package("../docs").join(page)).unwrap();
            let section = page.split_once(heading).unwrap().1.split("\n## ").next().unwrap();
            section
                .lines()
                .filter_map(|row| Some(row.strip_prefix('|')?.split('|').next()?.to_owned()))
                .collect()
        };
        let names = |cell: &String| -> Vec<String> {
            cell.split('`').skip(1).step_by(2).map(|name| name.to_lowercase().replace(' ', "|")).collect()
        };
        let mut manual = Self::default();
        for cell in first_cells("reference/differences.md", "## Differences from Redis Cluster") {
            let list = if cell.contains("at a replica") {
                &mut manual.different_at_replicas
            } else {
                &mut manual.different
            };
            list.extend(names(&cell));
        }
        let missing = [
            ("reference/commands.md", "## Without an equivalent"),
            ("reference/differences.md", "## Missing commands of Redis Cluster"),
        ];
        manual.missing = missing
            .iter()
            .flat_map(|(page, heading)| first_cells(page, heading))
            .flat_map(|cell| names(&cell))
            .collect();
        manual
    }
}

/// Gives the cluster its keys, its function and its script. Returns the name of the script.
fn fill(nodes: &Nodes) -> String {
    for port in &nodes.masters {
        let mut master = Client::connect(*port);
        let keys =
            (0..KEYS).map(|number| format!("key:{number}")).filter(|key| nodes.master_of(key) == *port);
        let sets: Vec<String> = keys.map(|key| format!("set {key} x")).collect();
        answers(&mut master, &[("flushall", "+OK")]);
        answers(&mut master, &sets.iter().map(|set| (&**set, "+OK")).collect::<Vec<_>>());
        assert_eq!(master.call(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]), bulk("sizes"));
        answers(&mut master, &[("wait 1 20000", ":1")]);
    }
    let load = |port| text(&Client::connect(port).call(&["SCRIPT", "LOAD", SCRIPT]));
    nodes.all().into_iter().map(load).collect::<BTreeSet<_>>().pop_first().unwrap()
}

/// The combined answers to one command.
struct Outcome {
    name: String,
    at_replicas: bool,
    combined: String,
}

/// Sends all scenarios to the masters, and then to the replicas. Each outcome is found under the same text
/// for all clusters.
fn observe(nodes: &Nodes, known: &BTreeMap<String, Described>) -> BTreeMap<String, Outcome> {
    let (sha, slot) = (fill(nodes), slot_of(b"key:1").to_string());
    let master = text(&call(&mut Client::connect(nodes.masters[0]), "cluster myid"));
    let values = [
        ("{sha}", &*sha),
        ("{slot}", &slot),
        ("{master}", &master),
        ("{script}", SCRIPT),
        ("{library}", LIBRARY),
    ];
    let _subscribers = subscribe(nodes);
    let mut outcomes = BTreeMap::new();
    for (at_replicas, ports) in [(false, &nodes.masters), (true, &nodes.replicas)] {
        for scenario in READS.iter().chain(WRITES).filter(|_| !ports.is_empty()) {
            let mut clients: Vec<_> =
                ports.iter().map(|port| (*port, Client::connect(*port), Frame::Null)).collect();
            for (step, line) in scenario.split("; ").enumerate() {
                // This version of Redis does not have the command.
                let Some(name) = name_of(line, known) else { continue };
                // These scenarios would only show again that a replica of Quorate accepts writes.
                if at_replicas && WRITES.contains(scenario) && ["dbsize", "function|list"].contains(&&*name) {
                    continue;
                }
                for (_, client, last) in &mut clients {
                    let fill_in = |word: &str| match values.iter().find(|(place, _)| *place == word) {
                        Some((_, value)) => Bytes::copy_from_slice(value.as_bytes()),
                        None if word == "{last}" => last.as_text().unwrap().clone(),
                        None => Bytes::copy_from_slice(word.as_bytes()),
                    };
                    client.send(&line.split(' ').map(fill_in).collect::<Vec<_>>());
                }
                clients.iter_mut().for_each(|(_, client, last)| *last = client.receive().unwrap());
                let answers = clients.iter().map(|(port, _, last)| (*port, last.clone())).collect();
                let combined = combine(&name, answers, nodes);
                let place = format!("`{line}` (at replicas: {at_replicas}; command {step} of `{scenario}`)");
                outcomes.insert(place, Outcome { name, at_replicas, combined });
            }
            if WRITES.contains(scenario) {
                fill(nodes);
            }
        }
    }
    let events = Outcome { name: "key events".to_owned(), at_replicas: false, combined: key_events(nodes) };
    outcomes.insert(events.name.clone(), events);
    outcomes
}

/// Subscribers on the first and the last master.
fn subscribe(nodes: &Nodes) -> [Client; 5] {
    let (first, last) = (nodes.masters[0], *nodes.masters.last().unwrap());
    let all = [
        (first, "subscribe news"),
        (last, "subscribe news"),
        (first, "psubscribe n*"),
        (last, "psubscribe x*"),
        (nodes.master_of("part"), "ssubscribe part"),
    ];
    all.map(|(port, line)| {
        let mut client = Client::connect(port);
        answers(&mut client, &[(line, "*3")]);
        client
    })
}

/// The events that subscribers on all masters get together when a key of each master is set.
fn key_events(nodes: &Nodes) -> String {
    let keys = ["a", "b", "c"];
    let mut subscribers: Vec<Client> = nodes.masters.iter().map(|port| Client::connect(*port)).collect();
    for subscriber in &mut subscribers {
        answers(
            subscriber,
            &[
                ("subscribe __keyevent@0__:set", "*3"),
                ("psubscribe __keyspace@0__:*", "*3"),
                ("subscribe done", "*3"),
            ],
        );
    }
    // Each subscriber gets the message after the events of this key, if it gets those.
    let script = "redis.call('set', KEYS[1], 1) redis.call('publish', 'done', '')";
    for key in keys {
        assert_eq!(Client::connect(nodes.master_of(key)).call(&["EVAL", script, "1", key]), Frame::Null);
    }
    let mut events = Vec::new();
    for subscriber in &mut subscribers {
        let mut done = 0;
        while done < keys.len() {
            let message = items(subscriber.receive().unwrap());
            if message[1] == bulk("done") { done += 1 } else { events.push(message[2].clone()) }
        }
    }
    sorted(events.into_iter())
}

/// The commands without keys that no scenario sends. Quorate answers those of Redis 7.4, so newer ones do not
/// count.
fn unsent(known: &BTreeMap<String, Described>) -> Vec<&String> {
    let of_redis_7_4 = include_str!("../../../../../server/src/commands/redis_commands.txt");
    let lines = READS.iter().chain(WRITES).flat_map(|scenario| scenario.split("; "));
    let sent: BTreeSet<String> = lines.filter_map(|line| name_of(line, known)).collect();
    let counts = |name: &str| !name.ends_with("|help") && of_redis_7_4.lines().any(|line| line == name);
    let names = known.iter().filter(|(_, command)| !command.has_keys).map(|(name, _)| name);
    names.filter(|name| counts(name) && !sent.contains(*name)).collect()
}

/// Commands that would stop Redis or change its cluster have no scenario. They must be listed as missing, and
/// every node must refuse them.
fn check_unsent(nodes: &Nodes, known: &BTreeMap<String, Described>, manual: &Manual) {
    let unsent = unsent(known);
    for port in nodes.all() {
        let mut client = Client::connect(port);
        for &name in &unsent {
            assert!(
                manual.missing.contains(name),
                "{name} needs a scenario, or the manual must say that it does not exist"
            );
            let words = name.split('|').chain(std::iter::repeat("1"));
            let words: Vec<&str> = words.take(usize::try_from(known[name].arity.abs()).unwrap()).collect();
            let answer = client.call(&words);
            assert!(matches!(answer, Frame::Error(_)), "{name} exists, so it needs a scenario: {answer:?}");
        }
    }
}

/// Newer versions of Redis have more tips than older ones, and have corrected those of two commands.
fn differences_of_tips(port: u16, known: &BTreeMap<String, Described>) -> Vec<String> {
    let differs = |(name, ours): (String, Described)| {
        let theirs = &known.get(&name).filter(|_| !["msetnx", "latency|reset"].contains(&&*name))?.tips;
        (!theirs.iter().all(|tip| ours.tips.contains(tip)))
            .then(|| format!("the tips of {name}: {theirs:?}, {:?}", ours.tips))
    };
    commands(port).into_iter().filter_map(differs).collect()
}

#[test]
fn the_combined_answers_of_all_nodes_are_those_of_redis_cluster() {
    let (redis, nodes) = redis_cluster();
    let (known, manual) = (commands(nodes.masters[0]), Manual::read());
    let expected = observe(&nodes, &known);
    drop(redis);

    let (mut unlisted, mut listed) = (Vec::new(), BTreeSet::new());
    let mut compare = |setup: &str, nodes: &Nodes| {
        check_unsent(nodes, &known, &manual);
        unlisted.extend(differences_of_tips(nodes.masters[0], &known));
        for (place, Outcome { name, at_replicas, combined }) in observe(nodes, &known) {
            let theirs = &expected[&place].combined;
            if combined == *theirs {
                continue;
            }
            if manual.different.contains(&name) || at_replicas && manual.different_at_replicas.contains(&name)
            {
                listed.insert(name);
            } else {
                unlisted.push(format!("{setup}: {place}\n    Redis:   {theirs}\n    Quorate: {combined}"));
            }
        }
    };
    {
        let (_cluster, nodes) = one_group();
        compare("one group", &nodes);
    }
    let (machines, _proxies, nodes) = with_proxies(3);
    compare("a proxy on each machine", &nodes);
    let (proxy, port) = lone_proxy(&machines);
    let mut plain = proxy.client();
    eventually("the end of the old subscribers", || {
        let left =
            ["pubsub channels", "pubsub shardchannels"].map(|line| items(call(&mut plain, line)).len());
        left == [0, 0] && call(&mut plain, "pubsub numpat") == Frame::Integer(0)
    });
    compare("a proxy beside the application", &Nodes::seen_by(port));

    assert!(unlisted.is_empty(), "docs/reference/differences.md does not list:\n{}", unlisted.join("\n"));
    // A row that is no longer true would hide a new fault.
    let all = manual.different.iter().chain(&manual.different_at_replicas);
    let outdated: Vec<_> = all.filter(|name| known.contains_key(*name) && !listed.contains(*name)).collect();
    assert!(
        outdated.is_empty(),
        "docs/reference/differences.md lists commands that answer as in Redis Cluster: {outdated:?}"
    );
}
