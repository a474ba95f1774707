//! A proxy as clients of Redis Cluster see it: one node for each group, each with a port of its own. Every
//! node accepts every key, so no client is ever redirected. But a command without keys concerns only the
//! node's group, because such clients send that command to every master.
//!
//! This module turns the replies of servers into the answers of a node. `router/as_node.rs` decides which
//! group gets a command.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_keyspace::commands;
use quorate_keyspace::slots::slot_of;
use quorate_keyspace::{Flags, Home};
use quorate_resp::{Encoder, Frame, Protocol};

use crate::replies::{decoded, error, first_text, head, is_error};
use crate::subscriber_counts::NodeCounts;
use crate::subscriptions::Kind;
use crate::{ClusterMap, GroupSet};

/// The node of Redis Cluster that a proxy presents for one group.
#[derive(Debug)]
pub struct Node {
    /// The node's group. The port of `--cluster-listen` itself is a second address of the node for group 1.
    pub group: u8,
    /// The nodes of all proxies.
    pub map: Arc<ClusterMap>,
    /// The proxy's availability zone, which clients see in place of the server's. Empty if it has none.
    pub zone: Arc<str>,
}

impl Node {
    /// Turns a server's reply into the answer of this node. For `CLUSTER`, the server was sent `PING`
    /// instead.
    pub(crate) fn answer(
        &self,
        words: &[Bytes],
        reply: Bytes,
        (serving, counts): (GroupSet, Option<&NodeCounts>),
        protocol: Protocol,
    ) -> Bytes {
        let word = |at: usize| words.get(at).map(|word| word[..word.len().min(32)].to_ascii_lowercase());
        let (name, subcommand) = (word(0).unwrap_or_default(), word(1).unwrap_or_default());
        let mut bytes = BytesMut::new();
        let out = &mut Encoder::new(&mut bytes, protocol);
        match &name[..] {
            // `NOPERM` also proves a login: the user only lacks the permission for `PING`.
            b"cluster" if words.len() > 1 && (!is_error(&reply) || reply.starts_with(b"-NOPERM")) => {
                if let Err(why) = self.cluster(&subcommand, &words[2..], serving, out) {
                    return error(&format!("ERR {why}"));
                }
            }
            _ if reply.starts_with(b"-WRONGGROUP") => match commands::find(words) {
                Some(spec) if spec.has(Flags::WHOLE_DATABASE) => of_empty_database(spec.name, out),
                Some(_) | None => return reply,
            },
            _ if is_error(&reply) => return reply,
            b"pubsub" if subcommand != b"help" => self.pubsub(&subcommand, decoded(&reply), counts, out),
            b"role" => self.map.role(out),
            b"info" => return self.info(reply),
            b"hello" => {
                let role = if self.map.is_master() { "master" } else { "replica" };
                let reply = self.with_zone(reply, "availability_zone");
                return with_field(&with_field(&reply, "mode", "cluster"), "role", role);
            }
            b"config" if subcommand == b"get" => {
                let reply = with_field(&self.with_zone(reply, "availability-zone"), "cluster-enabled", "yes");
                return with_field(&reply, "port", &self.map.port().to_string());
            }
            _ => return reply,
        }
        bytes.freeze()
    }

    fn with_zone(&self, reply: Bytes, field: &str) -> Bytes {
        if self.zone.is_empty() { reply } else { with_field(&reply, field, &self.zone) }
    }

    /// Answers `CLUSTER subcommand arguments …`.
    fn cluster(
        &self,
        subcommand: &[u8],
        arguments: &[Bytes],
        serving: GroupSet,
        reply: &mut Encoder<'_>,
    ) -> Result<(), String> {
        let map = &*self.map;
        match (subcommand, arguments) {
            (b"slots", []) => map.slots(reply),
            (b"shards", []) => map.shards(reply),
            (b"nodes", []) => map.nodes(reply),
            (b"info", []) => {
                let placements = serving.iter().filter_map(|group| map.sharding()?.placement(group));
                map.info(placements.map(|placement| placement.slots().len() as u16).sum(), reply);
            }
            (b"myid", []) => reply.bulk(map.myself.as_bytes()),
            (b"myshardid", []) => reply.bulk(format!("{:040}", self.group).as_bytes()),
            (b"keyslot", [key]) => reply.integer(slot_of(key).into()),
            (b"count-failure-reports", [_]) => reply.integer(0),
            (b"replicas" | b"slaves", [of]) => map.replicas(&of[..of.len().min(64)], reply)?,
            _ => {
                return Err(format!(
                    "a proxy has no CLUSTER {} with these arguments",
                    subcommand.escape_ascii()
                ));
            }
        }
        Ok(())
    }

    /// Answers `PUBSUB subcommand …`. The server's reply counts all subscribers, and this node answers with
    /// its share.
    ///
    /// Clients add up the answers of the nodes, so each subscriber must be counted by one node:
    /// - If the map names several proxies, each node counts its own clients, as in Redis Cluster. The sum is
    ///   then right even for a client that has missed a change of masters.
    /// - If the map names only this proxy, subscribers may also use proxies that the client does not know,
    ///   such as those beside other applications. So the node whose group has the slot of a channel reports
    ///   all subscribers of that channel.
    fn pubsub(&self, subcommand: &[u8], all: Frame, counts: Option<&NodeCounts>, reply: &mut Encoder<'_>) {
        let counts = counts.filter(|_| self.map.has_replicas());
        let kind = if subcommand.starts_with(b"shard") { Kind::Shard } else { Kind::Channel };
        let share = |channel: &Bytes, total: i64| match counts {
            Some(counts) => counts.subscribers(kind, channel) as i64,
            None if self
                .map
                .sharding()
                .is_some_and(|it| Home::Slot(slot_of(channel)).group(it) == self.group) =>
            {
                total
            }
            None => 0,
        };
        let own = match (subcommand, all) {
            (b"numpat", Frame::Integer(total)) => Frame::Integer(match counts {
                Some(counts) => counts.patterns() as i64,
                None if self.group == 1 => total,
                None => 0,
            }),
            (b"numsub" | b"shardnumsub", Frame::Array(mut items)) => {
                for pair in items.chunks_exact_mut(2) {
                    if let [Frame::Bulk(channel), Frame::Integer(count)] = pair {
                        *count = share(channel, *count);
                    }
                }
                Frame::Array(items)
            }
            (_, Frame::Array(mut channels)) => {
                channels.retain(|channel| channel.as_text().is_some_and(|channel| share(channel, 1) > 0));
                Frame::Array(channels)
            }
            _ => Frame::Error("ERR there are too many channels for a proxy to list: give a pattern".into()),
        };
        reply.frame(&own);
    }

    /// The reply of a server to `INFO`, with the mode, the port and the role of this node.
    fn info(&self, reply: Bytes) -> Bytes {
        let found = b"$=".iter().find_map(|kind| Some((char::from(*kind), head(&reply, *kind)?.1)));
        let Some((kind, Ok(text))) = found.map(|(kind, text)| (kind, std::str::from_utf8(text))) else {
            return reply;
        };
        let mut info = String::with_capacity(text.len());
        for line in text.split_inclusive('\n') {
            match line.split_once(':').map_or("", |(field, _)| field) {
                "redis_mode" => info += "redis_mode:cluster\r\n",
                "cluster_enabled" => info += "cluster_enabled:1\r\n",
                "tcp_port" => info += &format!("tcp_port:{}\r\n", self.map.port()),
                "role" => info += &self.map.replication(),
                "connected_slaves" => {}
                "availability_zone" if !self.zone.is_empty() => {
                    info += &format!("availability_zone:{}\r\n", self.zone);
                }
                _ => info += line,
            }
        }
        format!("{kind}{}\r\n{info}", info.len().saturating_sub(2)).into()
    }
}

/// Writes the answer that a command on a whole database gives if the database is empty.
fn of_empty_database(name: &str, reply: &mut Encoder<'_>) {
    match name {
        "dbsize" => reply.integer(0),
        "keys" => reply.array(0),
        "randomkey" => reply.null(),
        "scan" => reply.frame(&Frame::Array(vec![Frame::bulk("0"), Frame::Array(Vec::new())])),
        _ => reply.ok(),
    }
}

/// Replaces the value of `field` in a reply that consists of fields and values. A reply without that field
/// stays unchanged.
fn with_field(reply: &Bytes, field: &str, value: &str) -> Bytes {
    let name = format!("\n${}\r\n{field}\r\n", field.len());
    let start = reply.windows(name.len()).position(|some| some == name.as_bytes()).map(|at| at + name.len());
    let Some((start, (_, rest))) = start.and_then(|start| Some((start, split_text(&reply[start..])?))) else {
        return reply.clone();
    };
    [&reply[..start], format!("${}\r\n{value}\r\n", value.len()).as_bytes(), rest].concat().into()
}

/// Splits encoded items into the first item, a bulk string, and the rest.
fn split_text(items: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = head(items, b'$')?;
    Some((rest.get(..length)?, rest.get(length + 2..)?))
}

/// Whether this message to a subscriber is a keyspace notification.
pub(crate) fn is_key_event(message: &[u8]) -> bool {
    let channel = first_text(message).and_then(|(kind, items)| match kind {
        b"message" => split_text(items),
        b"pmessage" => split_text(split_text(items)?.1),
        _ => None,
    });
    channel.is_some_and(|(name, _)| name.starts_with(b"__keyspace@") || name.starts_with(b"__keyevent@"))
}
