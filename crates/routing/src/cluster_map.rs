//! The replies that describe the nodes to clients of Redis Cluster. A *node* is an address at which such
//! clients are served.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use quorate_keyspace::Sharding;
use quorate_keyspace::slots::SLOTS;
use quorate_resp::Encoder;

/// An address at which clients of Redis Cluster are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNode {
    /// 40 hexadecimal digits.
    pub id: String,
    /// A name or an IP address.
    pub host: String,
    /// The port, for both encrypted and plain connections.
    pub port: u16,
}

impl ClusterNode {
    /// The host, unless it is an IP address.
    fn host_name(&self) -> Option<&str> {
        Some(&*self.host).filter(|host| host.parse::<IpAddr>().is_err())
    }
}

/// The nodes of all groups, as the node that answers reports them.
#[derive(Debug, Default)]
pub struct ClusterMap {
    /// For each group its master, and then the replicas.
    pub shards: Vec<Vec<ClusterNode>>,
    /// How many of the groups come from splits.
    pub splits: u8,
    /// The id of the node that answers.
    pub myself: String,
    /// The configuration epoch, which grows when a master changes.
    pub epoch: u64,
    /// The replication offset that is reported for all nodes.
    pub offset: u64,
}

impl ClusterMap {
    fn ranges(&self) -> impl Iterator<Item = (RangeInclusive<u16>, &[ClusterNode])> {
        let placements = self.sharding().into_iter().flat_map(Sharding::placements);
        placements.zip(&self.shards).map(|(placement, nodes)| (placement.slots(), &nodes[..]))
    }

    /// How the slots are divided among the shards.
    pub(crate) fn sharding(&self) -> Option<Sharding> {
        let groups = self.shards.len() as u8;
        Sharding::new(groups.checked_sub(self.splits)?, false)?.grown_to(groups)
    }

    /// The master and the replicas in the shard of the node that answers. A node that is missing from the map
    /// counts as a replica in the first shard.
    fn own_shard(&self) -> Option<(&ClusterNode, &[ClusterNode])> {
        let own = self.shards.iter().find(|nodes| nodes.iter().any(|node| node.id == self.myself));
        own.or(self.shards.first())?.split_first()
    }

    /// Whether the node that answers is a master.
    pub fn is_master(&self) -> bool {
        self.own_shard().is_none_or(|(master, _)| master.id == self.myself)
    }

    /// Whether any group has more than one node.
    pub(crate) fn has_replicas(&self) -> bool {
        self.shards.iter().any(|nodes| nodes.len() > 1)
    }

    /// The port of the node that answers.
    pub(crate) fn port(&self) -> u16 {
        self.shards.iter().flatten().find(|node| node.id == self.myself).map_or(0, |node| node.port)
    }

    /// Writes the reply to `ROLE`.
    pub fn role(&self, reply: &mut Encoder<'_>) {
        let (shard, offset) = (self.own_shard(), self.offset.cast_signed());
        if let Some((master, _)) = shard.filter(|_| !self.is_master()) {
            reply.array(5);
            reply.bulk(b"slave");
            reply.bulk(master.host.as_bytes());
            reply.integer(master.port.into());
            reply.bulk(b"connected");
            return reply.integer(offset);
        }
        let replicas = shard.map_or(&[][..], |(_, replicas)| replicas);
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(offset);
        reply.array(replicas.len());
        for ClusterNode { host, port, .. } in replicas {
            reply.array(3);
            [host, &port.to_string(), &offset.to_string()]
                .iter()
                .for_each(|text| reply.bulk(text.as_bytes()));
        }
    }

    /// The lines of `INFO replication` that describe the role of the node, and its master or its replicas.
    pub fn replication(&self) -> String {
        let (shard, offset) = (self.own_shard(), self.offset);
        if let Some((ClusterNode { host, port, .. }, _)) = shard.filter(|_| !self.is_master()) {
            return format!(
                "role:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:up\r\nslave_repl_offset:{offset}\r\n\
                 connected_slaves:0\r\n"
            );
        }
        let replicas = shard.map_or(&[][..], |(_, replicas)| replicas);
        let mut text = format!("role:master\r\nconnected_slaves:{}\r\n", replicas.len());
        for (number, ClusterNode { host, port, .. }) in replicas.iter().enumerate() {
            text += &format!("slave{number}:ip={host},port={port},state=online,offset={offset},lag=0\r\n");
        }
        text
    }

    /// Writes the reply to `CLUSTER SLOTS`.
    pub fn slots(&self, reply: &mut Encoder<'_>) {
        reply.array(self.shards.len());
        for (slots, nodes) in self.ranges() {
            reply.array(2 + nodes.len());
            reply.integer((*slots.start()).into());
            reply.integer((*slots.end()).into());
            for node in nodes {
                reply.array(4);
                reply.bulk(node.host.as_bytes());
                reply.integer(node.port.into());
                reply.bulk(node.id.as_bytes());
                let name = node.host_name();
                reply.array(2 * usize::from(name.is_some()));
                if let Some(name) = name {
                    reply.bulk(b"hostname");
                    reply.bulk(name.as_bytes());
                }
            }
        }
    }

    /// Writes the reply to `CLUSTER SHARDS`.
    pub fn shards(&self, reply: &mut Encoder<'_>) {
        reply.array(self.shards.len());
        for (slots, nodes) in self.ranges() {
            reply.map(2);
            reply.bulk(b"slots");
            reply.array(2);
            reply.integer((*slots.start()).into());
            reply.integer((*slots.end()).into());
            reply.bulk(b"nodes");
            reply.array(nodes.len());
            for (at, ClusterNode { id, host, port }) in nodes.iter().enumerate() {
                let (role, port) = (if at == 0 { "master" } else { "replica" }, i64::from(*port));
                let texts =
                    [("id", &**id), ("ip", host), ("endpoint", host), ("role", role), ("health", "online")];
                let numbers =
                    [("port", port), ("tls-port", port), ("replication-offset", self.offset.cast_signed())];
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
        }
    }

    /// The line of `CLUSTER NODES` about one node.
    fn describe(&self, node: &ClusterNode, master: &ClusterNode, slots: &RangeInclusive<u16>) -> String {
        let (ClusterNode { id, host, port }, epoch) = (node, self.epoch);
        let myself = if *id == self.myself { "myself," } else { "" };
        let name = node.host_name().map_or_else(String::new, |name| format!(",{name}"));
        let (role, above, slots) = match node == master {
            true => ("master", "-", format!(" {}-{}", slots.start(), slots.end())),
            false => ("slave", &*master.id, String::new()),
        };
        format!("{id} {host}:{port}@{port}{name} {myself}{role} {above} 0 0 {epoch} connected{slots}")
    }

    /// Writes the reply to `CLUSTER NODES`.
    pub fn nodes(&self, reply: &mut Encoder<'_>) {
        let mut text = String::new();
        for (slots, nodes) in self.ranges() {
            text.extend(nodes.iter().map(|node| self.describe(node, &nodes[0], &slots) + "\n"));
        }
        reply.verbatim(*b"txt", text.as_bytes());
    }

    /// Writes the reply to `CLUSTER REPLICAS id`.
    ///
    /// # Errors
    /// If `of` is not the id of a master.
    pub fn replicas(&self, of: &[u8], reply: &mut Encoder<'_>) -> Result<(), String> {
        let is_it = |node: &ClusterNode| node.id.as_bytes() == of;
        let found = self.ranges().find(|(_, nodes)| nodes.iter().any(is_it));
        let (slots, nodes) = found.ok_or_else(|| format!("Unknown node {}", of.escape_ascii()))?;
        if !is_it(&nodes[0]) {
            return Err("The specified node is not a master".to_owned());
        }
        reply.array(nodes.len() - 1);
        nodes[1..].iter().for_each(|other| reply.bulk(self.describe(other, &nodes[0], &slots).as_bytes()));
        Ok(())
    }

    /// Writes the reply to `CLUSTER INFO`. `served` is the number of slots that are served. One served slot
    /// is enough for the state `ok`, because some clients use no node of a cluster in the state `fail`.
    pub fn info(&self, served: u16, reply: &mut Encoder<'_>) {
        let state = if served > 0 { "ok" } else { "fail" };
        let (nodes, size) =
            (self.shards.iter().map(Vec::len).sum::<usize>().max(1), self.shards.len().max(1));
        let (failed, epoch) = (SLOTS - served, self.epoch);
        let text = format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{served}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{size}\r\ncluster_current_epoch:{epoch}\r\n\
             cluster_my_epoch:{epoch}\r\n"
        );
        reply.verbatim(*b"txt", text.as_bytes());
    }
}
