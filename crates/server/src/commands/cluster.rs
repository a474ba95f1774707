//! The commands that exist only on the port of `--cluster-listen`. On that port, this server answers like a
//! member of a Redis Cluster: one master has all slots, and the other servers are its replicas. Every server
//! serves every command, so no server redirects clients.

use bytes::Bytes;
use quorate_basis::address::Address;
use quorate_keyspace::slots::{SLOTS, slot_of};
use quorate_keyspace::{Categories, Keyspace, Spec};
use quorate_raft::NodeId;
use quorate_replica::{Machine, Replica, Status};
use quorate_resp::Encoder;
use quorate_routing::{ClusterMap, ClusterNode};

use super::info::{describe_server, line};
use super::sentinel::{myid, run_id};
use super::table::{Found, port_spec};
use super::{Call, CommandError, Handler, Outcome, integer, is_word};
use crate::config::PortKind;
use crate::server::Server;

/// The most keys that a group may have for `CLUSTER COUNTKEYSINSLOT` and `CLUSTER GETKEYSINSLOT` to work.
/// These commands scan all keys, because keys are not stored by slot. That takes about 0.2 µs per key, and
/// nothing else runs meanwhile.
const COUNTED_MAX: u64 = 500_000;

const fn row(name: &'static str, arity: i32, run: Handler) -> (Spec, Handler) {
    (port_spec("cluster", name, arity), run)
}

static ROWS: [(Spec, Handler); 15] = [
    row("asking", 1, accept),
    row("cluster|count-failure-reports", 3, |call| {
        call.reply().integer(0);
        Ok(Outcome::Answered)
    }),
    row("cluster|countkeysinslot", 3, countkeysinslot),
    // `GETKEYSINSLOT` shows the names of keys, so it needs the same permission as `SCAN`.
    (
        port_spec("cluster", "cluster|getkeysinslot", 4).also(Categories::KEYSPACE.and(Categories::READ)),
        getkeysinslot,
    ),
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

/// Finds a command of the cluster port: a command of the plain port, or one of [`ROWS`].
pub(super) fn find(arguments: &[Bytes]) -> Result<Found, CommandError> {
    super::find(arguments).or_else(|error| own(arguments).unwrap_or(Err(error)))
}

/// Finds the commands about the keys of a slot on the plain port. In a sharded cluster, the proxy forwards
/// them to the plain port of the slot's group.
pub(super) fn find_for_proxy(call: &Call<'_>) -> Option<Result<Found, CommandError>> {
    let subcommand = call.arguments.get(1).filter(|_| !call.server.config.placement().is_alone())?;
    let is_about_keys = is_word(subcommand, "countkeysinslot") || is_word(subcommand, "getkeysinslot");
    own(call.arguments).filter(|_| is_about_keys)
}

/// Finds a command that exists only on the cluster port.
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

/// The master first, then the other live servers that have a cluster port. If this server does not know the
/// master's port yet, it names itself as the master, because it also serves every command.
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

/// The map of the cluster, which has one shard.
pub(super) fn map(server: &Server) -> Result<ClusterMap, CommandError> {
    let (status, nodes) = (server.replica.status(), all_nodes(server)?);
    let node = |(id, Address { host, port })| ClusterNode { id: run_id(server, id), host, port };
    Ok(ClusterMap {
        splits: 0,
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

/// Passes the keys of database 0 that are in this slot to `answer`.
fn answer_for_slot(
    call: &mut Call<'_>,
    slot: u16,
    answer: impl FnOnce(Vec<&[u8]>, &mut Encoder<'_>),
) -> Result<Outcome, CommandError> {
    let replica = call.server.replica.get();
    let keyspace = replica.as_ref().and_then(Replica::machine).map(Machine::keyspace);
    let count = keyspace.map_or(0, Keyspace::keys_with_foreign);
    if count > COUNTED_MAX {
        return Err(CommandError::err(format!(
            "this group of servers has {count} keys, and the search for those of a slot looks at {COUNTED_MAX} at most; use DBSIZE or SCAN"
        )));
    }
    let keys = keyspace.into_iter().flat_map(|keyspace| keyspace.iter_with_foreign(0)).map(|(key, _)| key);
    answer(keys.filter(|key| slot_of(key) == slot).collect(), &mut call.reply());
    Ok(Outcome::Answered)
}

fn slot(argument: &[u8]) -> Result<Option<u16>, CommandError> {
    Ok(u16::try_from(integer(argument)?).ok().filter(|slot| *slot < SLOTS))
}

/// `CLUSTER COUNTKEYSINSLOT slot`.
fn countkeysinslot(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let slot = slot(call.argument(2))?.ok_or_else(|| CommandError::err("Invalid slot"))?;
    answer_for_slot(call, slot, |keys, reply| reply.integer(keys.len() as i64))
}

/// `CLUSTER GETKEYSINSLOT slot count`.
fn getkeysinslot(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let (slot, count) = (slot(call.argument(2))?, usize::try_from(integer(call.argument(3))?).ok());
    let (slot, count) = slot.zip(count).ok_or_else(|| CommandError::err("Invalid slot or number of keys"))?;
    answer_for_slot(call, slot, |keys, reply| {
        reply.array(keys.len().min(count));
        keys.into_iter().take(count).for_each(|key| reply.bulk(key));
    })
}

/// `CLUSTER MYSHARDID`: all servers belong to one shard.
fn myshardid(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let cluster = call.server.replica.status().cluster.unwrap_or_default();
    call.reply().bulk(format!("{cluster:0>40.40}").as_bytes());
    Ok(Outcome::Answered)
}

/// The role of this server in the words of Redis: `master` or `replica`.
pub(super) fn role(server: &Server) -> &'static str {
    if map(server).unwrap_or_default().is_master() { "master" } else { "replica" }
}

/// The section `Server` of `INFO`.
pub(super) fn server(server: &Server, status: &Status, text: &mut String) {
    let port = server.config.cluster_listen.as_ref().map_or(0, |address| address.port);
    describe_server(server, status, text, ("cluster", port));
}

/// The section `Replication` of `INFO`.
pub(super) fn replication(server: &Server, status: &Status, text: &mut String) {
    text.push_str(&map(server).unwrap_or_default().replication());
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
