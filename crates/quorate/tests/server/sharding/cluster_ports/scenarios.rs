//! What the differential test sends to the nodes, and how it combines their answers.

use std::collections::BTreeSet;

use quorate_harness::text;
use quorate_resp::Frame;

use super::{Nodes, field_of, integer};
use crate::support::lines::items;

/// The library of functions, and the script, that all nodes have.
pub(super) const LIBRARY: &str = "#!lua name=sizes\nredis.register_function{function_name='size', flags={'no-writes'}, \
                                  callback=function() return redis.call('dbsize') end}";
pub(super) const SCRIPT: &str = "return(redis.call('dbsize'))";

/// Each line has commands for one connection to each node. All nodes get one command before any gets the next
/// one.
///
/// `{master}` is the id of the first master, `{slot}` the slot of `key:1`, `{sha}` the name of [`SCRIPT`],
/// and `{last}` the node's last answer.
pub(super) const READS: &[&str] = &[
    "ping; echo text; time; lolwut; lastsave; select 0; asking; readonly; readwrite; auth wrong; reset; quit",
    "dbsize; keys *; scan 0 count 100000; randomkey; info",
    "role; hello; hello 3; role; info; config get cluster-enabled; pubsub numsub news; keys key:1*",
    "multi; dbsize; exec; multi; discard; unwatch",
    "multi; eval {script} 0; exec",
    "eval {script} 0; eval_ro {script} 0; evalsha {sha} 0; evalsha_ro {sha} 0; fcall size 0; fcall_ro size 0",
    "script exists {sha} 0000000000000000000000000000000000000000; script kill; script debug no",
    "function list; function stats; function kill",
    "pubsub numsub news other; pubsub channels; pubsub channels x*; pubsub numpat; pubsub shardnumsub part; pubsub shardchannels",
    "publish news text",
    "subscribe own; unsubscribe own; psubscribe own*; punsubscribe own*",
    "cluster info; cluster slots; cluster shards; cluster nodes; cluster myid; cluster myshardid; cluster keyslot key:1",
    "cluster replicas {master}; cluster slaves {master}; cluster count-failure-reports {master}",
    "dbsize; cluster countkeysinslot {slot}; cluster getkeysinslot {slot} 10; cluster getkeysinslot {slot} 0; cluster getkeysinslot 16384 1",
    "client setname shop; client getname; client id; client info; client list; client setinfo lib-name x; client no-evict on; client no-touch on",
    "hello 3; client tracking on optin; client caching yes; client getredir; client trackinginfo; client reply on",
    "client kill id 999999; client unblock 999999; client pause 1 write; client unpause",
    "command; command count; command docs get; command info get; command list; command getkeys get a; command getkeysandflags get a",
    "config get cluster-enabled; config set slowlog-max-len 100; config resetstat; config rewrite",
    "acl setuser shop; acl users; acl getuser shop; acl list; acl dryrun shop get a; acl deluser shop",
    "acl whoami; acl cat; acl genpass; acl log reset; acl load; acl save",
    "slowlog reset; slowlog len; slowlog get; latency reset; latency latest; latency history command; latency histogram; latency doctor",
    "memory doctor; memory purge; memory stats; module list; bgsave",
    "wait 1 10000; waitaof 0 0 0",
    "monitor",
];

/// Scenarios that change the data, after which the data must be written again.
pub(super) const WRITES: &[&str] = &[
    "swapdb 0 1; select 1",
    "flushdb; dbsize",
    "flushall; dbsize",
    "script flush; script exists {sha}; script load {script}; script exists {sha}",
    "function dump; function restore {last} replace; function delete sizes; function list; function load {library}; function flush",
];

/// What a client learns from the answers of several nodes to this command. It does not depend on the number
/// of nodes.
pub(super) fn combine(name: &str, answers: Vec<(u16, Frame)>, nodes: &Nodes) -> String {
    let (errors, answers): (Vec<_>, Vec<_>) =
        answers.into_iter().partition(|(_, it)| matches!(it, Frame::Error(_)));
    let classes: BTreeSet<String> = errors.iter().map(|(_, error)| first_word(&text(error))).collect();
    let frames = answers.iter().map(|(_, answer)| answer.clone());
    let combined = match name {
        "dbsize"
        | "exec"
        | "cluster|countkeysinslot"
        | "pubsub|numsub"
        | "pubsub|shardnumsub"
        | "pubsub|numpat"
        | "publish"
        | "eval"
        | "eval_ro"
        | "evalsha"
        | "evalsha_ro"
        | "fcall"
        | "fcall_ro" => format!("{:?}", frames.reduce(sum).map(flat)),
        "keys" | "cluster|getkeysinslot" | "pubsub|shardchannels" => sorted(frames.flat_map(items)),
        "scan" => sorted(frames.flat_map(|answer| items(items(answer).remove(1)))),
        "pubsub|channels" => distinct(frames.flat_map(items).map(|channel| text(&channel))),
        "info" => {
            let keys = |info: Frame| field_of(&info, "db0")?.split([',', '=']).nth(1)?.parse::<u64>().ok();
            let roles = distinct(answers.iter().map(|(port, info)| role_in_info(*port, info, nodes)));
            format!("{roles}, {} keys", frames.filter_map(keys).sum::<u64>())
        }
        _ => distinct(frames.map(|answer| essence(name, answer, nodes))),
    };
    format!("{combined}, errors: {classes:?}")
}

/// The part of one answer that is equal on all masters, and on all replicas.
fn essence(name: &str, answer: Frame, nodes: &Nodes) -> String {
    let is_in = |ports: &[u16], port: i64| ports.iter().any(|known| i64::from(*known) == port);
    match name {
        "role" => match &items(answer)[..] {
            [role, _, Frame::Array(replicas)] => {
                let port = |replica: &Frame| text(&items(replica.clone())[1]).parse().unwrap();
                format!(
                    "{} of nodes: {}",
                    text(role),
                    replicas.iter().all(|it| is_in(&nodes.replicas, port(it)))
                )
            }
            [role, _, port, state, _] => {
                format!(
                    "{} of a master: {}, {}",
                    text(role),
                    is_in(&nodes.masters, integer(port)),
                    text(state)
                )
            }
            other => panic!("no role: {other:?}"),
        },
        "hello" => {
            let fields = items(flat(answer));
            let wanted =
                fields.chunks(2).filter(|pair| ["proto", "mode", "role"].contains(&&*text(&pair[0])));
            format!("{:?}", wanted.collect::<Vec<_>>())
        }
        "cluster|info" => {
            format!("{:?}", ["cluster_state", "cluster_slots_ok"].map(|field| field_of(&answer, field)))
        }
        "cluster|slots" => {
            let ranges = items(answer).into_iter().map(items);
            format!("{} slots", ranges.map(|range| integer(&range[1]) - integer(&range[0]) + 1).sum::<i64>())
        }
        "cluster|nodes" => {
            let lines = text(&answer);
            distinct(lines.split(' ').filter(|flags| flags.starts_with("myself")).map(str::to_owned))
        }
        // These commands describe one process or one point in time, or they list everything that the server
        // has.
        "acl|cat" | "acl|dryrun" | "acl|genpass" | "acl|getuser" | "acl|list" | "client|id"
        | "client|info" | "client|list" | "cluster|myid" | "cluster|myshardid" | "cluster|replicas"
        | "cluster|shards" | "cluster|slaves" | "command" | "command|count" | "command|docs"
        | "command|list" | "function|dump" | "lastsave" | "latency|doctor" | "latency|histogram"
        | "latency|history" | "latency|latest" | "latency|reset" | "lolwut" | "memory|doctor"
        | "memory|stats" | "module|list" | "randomkey" | "slowlog|get" | "slowlog|len" | "time" => {
            first_word(&format!("{answer:?}"))
        }
        _ => format!("{:?}", flat(answer)),
    }
}

fn role_in_info(port: u16, info: &Frame, nodes: &Nodes) -> String {
    let port_in = |field| field_of(info, field).map(|port| port.parse::<u16>().unwrap());
    format!(
        "{:?}, own port: {}, follows a master: {:?}",
        ["redis_mode", "cluster_enabled", "role", "master_link_status"].map(|field| field_of(info, field)),
        port_in("tcp_port") == Some(port),
        port_in("master_port").map(|master| nodes.masters.contains(&master)),
    )
}

/// Adds the numbers in two answers, which must be equal otherwise.
fn sum(one: Frame, other: Frame) -> Frame {
    match (flat(one), flat(other)) {
        (Frame::Integer(one), Frame::Integer(other)) => Frame::Integer(one + other),
        (Frame::Array(one), Frame::Array(other)) if one.len() == other.len() => {
            Frame::Array(one.into_iter().zip(other).map(|(one, other)| sum(one, other)).collect())
        }
        (one, other) if one == other => one,
        (one, other) => Frame::Array(vec![one, other]),
    }
}

/// A map as RESP2 has it.
fn flat(frame: Frame) -> Frame {
    let Frame::Map(pairs) = frame else { return frame };
    Frame::Array(pairs.into_iter().flat_map(<[Frame; 2]>::from).collect())
}

fn first_word(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}

pub(super) fn sorted(texts: impl Iterator<Item = Frame>) -> String {
    let mut texts: Vec<String> = texts.map(|frame| text(&frame)).collect();
    texts.sort();
    texts.join(" ")
}

fn distinct(texts: impl Iterator<Item = String>) -> String {
    Vec::from_iter(texts.collect::<BTreeSet<_>>()).join(" | ")
}
