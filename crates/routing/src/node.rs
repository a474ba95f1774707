//! A proxy as clients of Redis Cluster see it. It is one node for each group, with a port of its own. Each of these accepts every key, so no client
//! is ever sent away. But commands without keys concern only that group, because such clients send them to every master.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_keyspace::Placement;
use quorate_keyspace::slots::slot_of;
use quorate_resp::{Encoder, Protocol};

use crate::replies::{error, head};
use crate::{ClusterMap, GroupSet};

/// See the module.
#[derive(Debug)]
pub struct Node {
    /// `None` on the port that clients know in advance.
    pub group: Option<u8>,
    /// The nodes of all proxies.
    pub map: Arc<ClusterMap>,
}

impl Node {
    /// The answer to `CLUSTER …`.
    pub(crate) fn answer(&self, words: &[Bytes], serving: GroupSet, protocol: Protocol) -> Bytes {
        let (map, mut bytes) = (&*self.map, BytesMut::new());
        let reply = &mut Encoder::new(&mut bytes, protocol);
        let name = words[1][..words[1].len().min(32)].to_ascii_lowercase();
        match (&name[..], &words[2..]) {
            (b"slots", []) => map.slots(reply),
            (b"shards", []) => map.shards(reply),
            (b"nodes", []) => map.nodes(reply),
            (b"info", []) => {
                let placements =
                    serving.iter().filter_map(|group| Placement::new(group, map.shards.len() as u8));
                map.info(placements.map(|placement| placement.slots().len() as u16).sum(), reply);
            }
            (b"myid", []) => reply.bulk(map.myself.as_bytes()),
            (b"myshardid", []) => reply.bulk(format!("{:040}", self.group.unwrap_or(1)).as_bytes()),
            (b"keyslot", [key]) => reply.integer(slot_of(key).into()),
            (b"count-failure-reports", [_]) => reply.integer(0),
            (b"replicas" | b"slaves", [of]) => {
                if let Err(why) = map.replicas(&of[..of.len().min(64)], reply) {
                    return error(&format!("ERR {why}"));
                }
            }
            _ => {
                return error(&format!(
                    "ERR a proxy has no CLUSTER {} with these arguments",
                    name.escape_ascii()
                ));
            }
        }
        bytes.freeze()
    }
}

/// The answer of a server to `INFO` or `HELLO`, as a node would give it.
pub(crate) fn of_node(reply: Bytes) -> Bytes {
    let Ok(text) = std::str::from_utf8(&reply) else { return reply };
    let Some((kind, (_, rest))) =
        b"$=".iter().find_map(|kind| Some((char::from(*kind), head(&reply, *kind)?)))
    else {
        return text.replacen("$10\r\nstandalone", "$7\r\ncluster", 1).into();
    };
    let info = text[text.len() - rest.len()..].replacen("redis_mode:standalone", "redis_mode:cluster", 1);
    let info = info.replacen("cluster_enabled:0", "cluster_enabled:1", 1);
    format!("{kind}{}\r\n{info}", info.len().saturating_sub(2)).into()
}
