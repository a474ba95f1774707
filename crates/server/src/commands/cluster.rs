//! The commands that exist only on the port of `--cluster-listen`. There, this server answers like a member of a Redis Cluster: one
//! master has all slots, and the other servers are its replicas. Every server serves every command, so none sends clients away.

use bytes::Bytes;
use quorate_basis::address::Address;
use quorate_keyspace::slots::{SLOTS, slot_of};
use quorate_keyspace::{Keyspace, Spec};
use quorate_raft::NodeId;
use quorate_replica::{Machine, Replica, Status};
use quorate_routing::{ClusterMap, ClusterNode};

use super::info::{describe_server, line};
use super::table::{Found, port_spec};
use super::{Call, CommandError, Handler, Outcome, integer, sentinel::run_id};
use crate::config::PortKind;
use crate::server::Server;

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

/// The master first, then the others that live and have such a port. If this server does not know the port of the master yet, it
/// names itself: it serves every command, too.
fn all_nodes(server: &Server) -> Result<Vec<(NodeId, Address)>, CommandError> {
    let down = || {
        CommandError::Text(
            "CLUSTERDOWN this server reaches no majority of the cluster: ask another one".to_owned(),
        )
    };
    let master = server.topology.master().ok_or_else(down)?;
    let ids = [master].into_iter().chain(server.topology.replicas());
    let mut nodes: Vec<_> =
        ids.filter_map(|id| Some((id, server.topology.address(id, PortKind::Cluster)?))).collect();
    if nodes.first().ok_or_else(down)?.0 != master {
        nodes.sort_by_key(|(id, _)| *id != server.config.id);
    }
    Ok(nodes)
}

/// The only shard.
fn map(server: &Server) -> Result<ClusterMap, CommandError> {
    let (status, nodes) = (server.replica.status(), all_nodes(server)?);
    let node = |(id, Address { host, port })| ClusterNode { id: run_id(server, id), host, port };
    Ok(ClusterMap {
        shards: vec![nodes.into_iter().map(node).collect()],
        myself: run_id(server, server.config.id),
        epoch: status.term.0,
        offset: status.applied,
    })
}

/// `CLUSTER SLOTS`.
fn slots(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    map(call.server)?.slots(&mut call.reply());
    Ok(Outcome::Answered)
}

/// `CLUSTER SHARDS`.
fn shards(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    map(call.server)?.shards(&mut call.reply());
    Ok(Outcome::Answered)
}

/// `CLUSTER NODES`.
fn nodes(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    map(call.server)?.nodes(&mut call.reply());
    Ok(Outcome::Answered)
}

/// `CLUSTER REPLICAS id` and `CLUSTER SLAVES id`.
fn replicas(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let of = call.argument(2).clone();
    map(call.server)?.replicas(&of, &mut call.reply()).map_err(CommandError::err)?;
    Ok(Outcome::Answered)
}

/// `CLUSTER INFO`.
fn info(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let (map, epoch) = (map(call.server), call.server.replica.status().term.0);
    let is_up = map.is_ok();
    map.unwrap_or(ClusterMap { epoch, ..ClusterMap::default() })
        .info(if is_up { SLOTS } else { 0 }, &mut call.reply());
    Ok(Outcome::Answered)
}

/// `CLUSTER KEYSLOT key`.
fn keyslot(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let slot = slot_of(call.argument(2));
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
    let in_slot = |keyspace: &Keyspace| keyspace.iter(0).filter(|(key, _)| slot_of(key) == wanted).count();
    let count = keyspace.map_or(0, in_slot);
    drop(replica);
    call.reply().integer(i64::try_from(count).unwrap_or(i64::MAX));
    Ok(Outcome::Answered)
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
    if nodes.first().is_none_or(|(master, _)| *master == server.config.id) { "master" } else { "replica" }
}

/// The section `Server` of `INFO`.
pub(super) fn server(server: &Server, status: &Status, text: &mut String) {
    let port = server.config.cluster_listen.as_ref().map_or(0, |address| address.port);
    describe_server(server, status, text, ("cluster", port));
}

/// The section `Replication` of `INFO`.
pub(super) fn replication(server: &Server, status: &Status, text: &mut String) {
    let nodes = all_nodes(server).unwrap_or_default();
    let master = nodes.first().filter(|(master, _)| *master != status.id);
    line(text, "role", if master.is_some() { "slave" } else { "master" });
    if let Some((_, Address { host, port })) = master {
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
            assert_eq!(slot_of(key.as_bytes()), expected, "{key}");
        }
        assert_eq!(slot_of(b"foo{}{bar}"), 8363, "an empty tag does not count");
        assert_eq!(slot_of(b"foo{{bar}}zap"), slot_of(b"{bar"));
    }
}
