//! The commands that exist only on the port of `--cluster-listen`. There, this server answers like a member of a Redis Cluster: one
//! master has all slots, and the other servers are its replicas. Every server serves every command, so none sends clients away.

use std::fmt::Write as _;
use std::net::IpAddr;

use bytes::Bytes;
use quorate_basis::address::Address;
use quorate_keyspace::{Keyspace, Spec};
use quorate_raft::NodeId;
use quorate_replica::{Machine, Replica, Status};

use super::info::{describe_server, line};
use super::table::{Found, port_spec};
use super::{Call, CommandError, Handler, Outcome, integer, sentinel::run_id};
use crate::config::PortKind;
use crate::server::Server;

/// Keys are distributed over this number of slots.
const SLOTS: u16 = 16_384;
/// `CLUSTER COUNTKEYSINSLOT` looks at all keys, because they are not stored by slot. That takes about 0.2 µs for each, and nothing else runs
/// meanwhile.
const COUNTED_MAX: u64 = 500_000;

const fn row(name: &'static str, arity: i32, run: Handler) -> (Spec, Handler) {
    (port_spec("cluster", name, arity), run)
}

static ROWS: [(Spec, Handler); 14] = [
    row("asking", 1, accept),
    row("cluster|count-failure-reports", 3, |call| {
        call.reply().integer(0);
        Ok(Outcome::Answered)
    }),
    row("cluster|countkeysinslot", 3, countkeysinslot),
    row("cluster|info", 2, info),
    row("cluster|keyslot", 3, keyslot),
    row("cluster|myid", 2, myid),
    row("cluster|myshardid", 2, myshardid),
    row("cluster|nodes", 2, nodes),
    row("cluster|replicas", 3, replicas),
    row("cluster|shards", 2, shards),
    row("cluster|slaves", 3, replicas),
    row("cluster|slots", 2, slots),
    row("readonly", 1, accept),
    row("readwrite", 1, accept),
];

/// `ASKING`, `READONLY` and `READWRITE`: every server accepts reads and writes anyway.
fn accept(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.ok()
}

/// Finds a command. Those on keys are the same as everywhere.
pub(super) fn find(arguments: &[Bytes]) -> Result<Found, CommandError> {
    super::find(arguments).or_else(|error| own(arguments).unwrap_or(Err(error)))
}

/// Finds a command that exists only here.
fn own(arguments: &[Bytes]) -> Option<Result<Found, CommandError>> {
    let word = |at: usize| String::from_utf8_lossy(arguments.get(at).map_or(b"", |word| word)).to_lowercase();
    let name = match word(0) {
        name if name == "cluster" => format!("{name}|{}", word(1)),
        name => name,
    };
    let (spec, run) = ROWS.iter().find(|(spec, _)| spec.name == name)?;
    Some(match spec.takes_words(arguments.len()) {
        true => Ok(Found { spec, run: Some(*run) }),
        false => Err(CommandError::Arity { command: name }),
    })
}

/// A server as clients of this port see it.
struct Node {
    id: NodeId,
    address: Address,
    is_master: bool,
}

impl Node {
    /// Its name, if it is not found by its number.
    fn host_name(&self) -> Option<&str> {
        Some(&*self.address.host).filter(|host| host.parse::<IpAddr>().is_err())
    }

    fn role(&self) -> &'static str {
        if self.is_master { "master" } else { "slave" }
    }
}

/// The master first, then the others that live and have such a port. If this server does not know the port of the master yet, it
/// names itself: it serves every command, too.
fn all_nodes(server: &Server) -> Result<Vec<Node>, CommandError> {
    let down = || {
        CommandError::Text(
            "CLUSTERDOWN this server reaches no majority of the cluster: ask another one".to_owned(),
        )
    };
    let master = server.topology.master().ok_or_else(down)?;
    let ids = [master].into_iter().chain(server.topology.replicas());
    let nodes = ids.filter_map(|id| {
        Some(Node { id, address: server.topology.address(id, PortKind::Cluster)?, is_master: false })
    });
    let mut nodes: Vec<Node> = nodes.collect();
    if nodes.first().is_none_or(|first| first.id != master) {
        nodes.sort_by_key(|node| node.id != server.config.id);
    }
    nodes.first_mut().ok_or_else(down)?.is_master = true;
    Ok(nodes)
}

/// `CLUSTER SLOTS`.
fn slots(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    let nodes = all_nodes(server)?;
    let mut reply = call.reply();
    reply.array(1);
    reply.array(2 + nodes.len());
    reply.integer(0);
    reply.integer(i64::from(SLOTS - 1));
    for node in &nodes {
        reply.array(4);
        reply.bulk(node.address.host.as_bytes());
        reply.integer(i64::from(node.address.port));
        reply.bulk(run_id(server, node.id).as_bytes());
        let name = node.host_name();
        reply.array(2 * usize::from(name.is_some()));
        if let Some(name) = name {
            reply.bulk(b"hostname");
            reply.bulk(name.as_bytes());
        }
    }
    Ok(Outcome::Answered)
}

/// `CLUSTER SHARDS`.
fn shards(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    let nodes = all_nodes(server)?;
    let offset = server.replica.status().applied;
    let mut reply = call.reply();
    reply.array(1);
    reply.map(2);
    reply.bulk(b"slots");
    reply.array(2);
    reply.integer(0);
    reply.integer(i64::from(SLOTS - 1));
    reply.bulk(b"nodes");
    reply.array(nodes.len());
    for node in &nodes {
        let (id, host) = (run_id(server, node.id), &node.address.host);
        let role = if node.is_master { "master" } else { "replica" };
        let texts = [("id", &*id), ("ip", host), ("endpoint", host), ("role", role), ("health", "online")];
        // Each port takes encrypted and plain connections.
        let port = i64::from(node.address.port);
        let numbers = [("port", port), ("tls-port", port), ("replication-offset", offset as i64)];
        reply.map(texts.len() + numbers.len());
        for (name, text) in texts {
            reply.bulk(name.as_bytes());
            reply.bulk(text.as_bytes());
        }
        for (name, number) in numbers {
            reply.bulk(name.as_bytes());
            reply.integer(number);
        }
    }
    Ok(Outcome::Answered)
}

/// The line of `CLUSTER NODES` about one server.
fn describe(server: &Server, node: &Node, master: &Node) -> String {
    let myself = if node.id == server.config.id { "myself," } else { "" };
    let (name, Address { host, port }) = (node.host_name(), &node.address);
    let name = name.map_or_else(String::new, |name| format!(",{name}"));
    let (above, slots) = match node.is_master {
        true => ("-".to_owned(), format!(" 0-{}", SLOTS - 1)),
        false => (run_id(server, master.id), String::new()),
    };
    let (id, role, term) = (run_id(server, node.id), node.role(), server.replica.status().term.0);
    format!("{id} {host}:{port}@{port}{name} {myself}{role} {above} 0 0 {term} connected{slots}")
}

/// `CLUSTER NODES`.
fn nodes(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let nodes = all_nodes(call.server)?;
    let mut text = String::new();
    for node in &nodes {
        // Writing to a string does not fail.
        let _ = writeln!(text, "{}", describe(call.server, node, &nodes[0]));
    }
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Outcome::Answered)
}

/// `CLUSTER REPLICAS id` and `CLUSTER SLAVES id`.
fn replicas(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    let (nodes, of) = (all_nodes(server)?, call.argument(2));
    let found = nodes.iter().find(|node| run_id(server, node.id).as_bytes() == &of[..]);
    let node = found.ok_or_else(|| CommandError::err(format!("Unknown node {}", of.escape_ascii())))?;
    if !node.is_master {
        return Err(CommandError::err("The specified node is not a master"));
    }
    let mut reply = call.reply();
    reply.array(nodes.len() - 1);
    nodes[1..].iter().for_each(|other| reply.bulk(describe(server, other, node).as_bytes()));
    Ok(Outcome::Answered)
}

/// `CLUSTER INFO`.
fn info(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let nodes = all_nodes(call.server);
    let is_up = nodes.is_ok();
    let term = call.server.replica.status().term.0;
    let mut text = String::new();
    line(&mut text, "cluster_state", if is_up { "ok" } else { "fail" });
    line(&mut text, "cluster_slots_assigned", SLOTS);
    line(&mut text, "cluster_slots_ok", if is_up { SLOTS } else { 0 });
    line(&mut text, "cluster_slots_pfail", 0);
    line(&mut text, "cluster_slots_fail", if is_up { 0 } else { SLOTS });
    line(&mut text, "cluster_known_nodes", nodes.map_or(1, |nodes| nodes.len()));
    line(&mut text, "cluster_size", 1);
    line(&mut text, "cluster_current_epoch", term);
    line(&mut text, "cluster_my_epoch", term);
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Outcome::Answered)
}

/// `CLUSTER KEYSLOT key`.
fn keyslot(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let slot = slot(call.argument(2));
    call.reply().integer(i64::from(slot));
    Ok(Outcome::Answered)
}

/// `CLUSTER COUNTKEYSINSLOT slot`.
fn countkeysinslot(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let wanted = u16::try_from(integer(call.argument(2))?).ok().filter(|slot| *slot < SLOTS);
    let wanted = wanted.ok_or_else(|| CommandError::err("Invalid slot"))?;
    let replica = call.server.replica.get();
    let keyspace = replica.as_ref().and_then(Replica::machine).map(Machine::keyspace);
    let keys = keyspace.map_or(0, Keyspace::keys);
    if keys > COUNTED_MAX {
        return Err(CommandError::err(format!(
            "this cluster has {keys} keys, and CLUSTER COUNTKEYSINSLOT looks at {COUNTED_MAX} at most; use DBSIZE or SCAN"
        )));
    }
    let in_slot = |keyspace: &Keyspace| keyspace.iter(0).filter(|(key, _)| slot(key) == wanted).count();
    let count = keyspace.map_or(0, in_slot);
    drop(replica);
    call.reply().integer(i64::try_from(count).unwrap_or(i64::MAX));
    Ok(Outcome::Answered)
}

/// The slot of a key. If it contains text between `{` and `}`, only that counts.
fn slot(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|byte| *byte == b'}').filter(|length| *length > 0).map(|length| &rest[..length])
    });
    // CRC-16/XMODEM.
    let crc = tag.unwrap_or(key).iter().fold(0_u16, |crc, byte| {
        (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| crc << 1 ^ if crc >> 15 == 1 { 0x1021 } else { 0 })
    });
    crc % SLOTS
}

/// `CLUSTER MYID`.
fn myid(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let id = run_id(call.server, call.server.config.id);
    call.reply().bulk(id.as_bytes());
    Ok(Outcome::Answered)
}

/// `CLUSTER MYSHARDID`: all servers belong to one shard.
fn myshardid(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let cluster = call.server.replica.status().cluster.unwrap_or_default();
    call.reply().bulk(format!("{cluster:0>40.40}").as_bytes());
    Ok(Outcome::Answered)
}

/// Whether this server is the master, in the words of Redis.
pub(super) fn role(server: &Server) -> &'static str {
    let nodes = all_nodes(server).unwrap_or_default();
    if nodes.first().is_none_or(|master| master.id == server.config.id) { "master" } else { "replica" }
}

/// The section `Server` of `INFO`.
pub(super) fn server(server: &Server, status: &Status, text: &mut String) {
    let port = server.config.cluster_listen.as_ref().map_or(0, |address| address.port);
    describe_server(server, status, text, ("cluster", port));
}

/// The section `Replication` of `INFO`.
pub(super) fn replication(server: &Server, status: &Status, text: &mut String) {
    let nodes = all_nodes(server).unwrap_or_default();
    let master = nodes.first().filter(|master| master.id != status.id);
    line(text, "role", if master.is_some() { "slave" } else { "master" });
    if let Some(Node { address: Address { host, port }, .. }) = master {
        line(text, "master_host", host);
        line(text, "master_port", port);
        line(text, "master_link_status", "up");
        line(text, "slave_repl_offset", status.applied);
    }
    line(text, "connected_slaves", if master.is_some() { 0 } else { nodes.len().saturating_sub(1) });
    line(text, "master_repl_offset", status.applied);
}

/// The section `Cluster` of `INFO`.
pub(super) fn enabled(_: &Server, _: &Status, text: &mut String) {
    line(text, "cluster_enabled", 1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_slots_of_redis() {
        for (key, expected) in [
            ("123456789", 12739),
            ("foo", 12182),
            ("", 0),
            ("{user1000}.following", 3443),
            ("user1000", 3443),
        ] {
            assert_eq!(slot(key.as_bytes()), expected, "{key}");
        }
        assert_eq!(slot(b"foo{}{bar}"), 8363, "an empty tag does not count");
        assert_eq!(slot(b"foo{{bar}}zap"), slot(b"{bar"));
    }
}
