//! The servers of a source, and whether they together have all keys.

use std::time::Duration;

use anyhow::{anyhow, bail};
use quorate_basis::address::Address;
use quorate_cutover::{Layout, LayoutFlaw};

use super::server::Source;
use super::share::Share;

/// The longest time that one server may take to say who it is. A server that hangs delays each search for
/// this long.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The beginning of every error that means that a slot has moved, or a master has changed.
pub(crate) const RESHAPED: &str = "the slots or the masters of the source have changed";

/// The servers of a source.
#[derive(Clone, Debug, Default)]
pub(crate) struct Topology {
    /// All nodes of a Redis Cluster that answer, one server of each group of a sharded Quorate cluster, or
    /// the only server. The shards come first, in the order of their slots.
    pub(crate) servers: Vec<Source>,
    /// Set if the source is a Redis Cluster.
    pub(crate) layout: Option<Layout>,
    /// The ids of the nodes or the groups, and the addresses of all servers. Both lists are empty if the
    /// source is neither a Redis Cluster nor sharded.
    pub(crate) ids: Vec<String>,
    pub(crate) addresses: Vec<Address>,
    /// The groups of a sharded Quorate cluster of which no server answers.
    pub(super) silent_groups: Vec<u8>,
    pub(crate) is_quorate: bool,
}

impl Topology {
    /// The servers that together have all keys, except the [abandoned](Self::abandoned) keys. Fails if other
    /// keys have no such server.
    pub(crate) fn shards(&self) -> anyhow::Result<&[Source]> {
        self.check_groups()?;
        let Some(layout) = &self.layout else { return Ok(&self.servers) };
        Ok(&self.servers[..layout.shards().map_err(explained)?.len()])
    }

    /// Like [`Self::shards`], but also fails if a slot is moving.
    pub(crate) fn settled_shards(&self) -> anyhow::Result<&[Source]> {
        self.layout.iter().try_for_each(|layout| layout.check_settled().map_err(explained))?;
        self.shards()
    }

    /// The keys of the masters that are lost without a replica, each with the address of its master.
    pub(crate) fn abandoned(&self) -> Vec<(&str, Share)> {
        let nodes = self.layout.iter().flat_map(Layout::abandoned);
        nodes.map(|node| (&*node.address, Share::of_slots(&node.slots))).collect()
    }

    fn check_groups(&self) -> anyhow::Result<()> {
        let Some(group) = self.silent_groups.first() else { return Ok(()) };
        bail!(
            "no server of group {group} of the source answers. Start that group, and run the same command again"
        )
    }

    /// Fails unless every node and every group answers, or was declared lost.
    pub(crate) fn check_reachable(&self) -> anyhow::Result<()> {
        self.check_groups()?;
        self.layout.iter().try_for_each(|layout| layout.check_reachable().map_err(explained))
    }

    /// Applies `--node-lost`.
    pub(crate) fn without(mut self, lost: &[String]) -> anyhow::Result<Self> {
        match (&mut self.layout, lost.first()) {
            (Some(layout), _) => layout.declare_lost(lost),
            (None, Some(node)) => bail!("--node-lost {node}: the source is not a Redis Cluster"),
            (None, None) => {}
        }
        Ok(self)
    }
}

/// Says what is wrong with a Redis Cluster, and what to do.
pub(super) fn explained(flaw: LayoutFlaw) -> anyhow::Error {
    match flaw {
        LayoutFlaw::SilentMaster(node) | LayoutFlaw::SilentNode(node) if !node.is_suspected => anyhow!(
            "the import cannot use the node {} of the source ({}), although the other nodes still reach it. Every \
             node must accept the same login and certificates, from this machine. Then run the same command again",
            node.address,
            node.silence.unwrap_or_default()
        ),
        LayoutFlaw::SilentMaster(node) => anyhow!(
            "the master {0} of the source has the slots {1}, and cannot be reached ({2}). Start it, or wait until \
             its replica has taken over, and run the same command again. If it has no replica left and will never \
             come back, add --node-lost {0} to go on with the last copy of its keys",
            node.address,
            node.slots,
            node.silence.unwrap_or_default()
        ),
        LayoutFlaw::SilentNode(node) => anyhow!(
            "the node {0} of the source cannot be reached ({1}), so it cannot be told whether to accept writes \
             if it becomes a master. Start it, and run the same command again. If it will never come back, add \
             --node-lost {0}",
            node.address,
            node.silence.unwrap_or_default()
        ),
        LayoutFlaw::Uncovered(slots) => anyhow!(
            "no master of the source has the slots {slots}. Unless a failover is under way, give them back to the master that has their keys, or to \
             any master if they have never had keys, and run the same command again"
        ),
        LayoutFlaw::Contested(slot) => anyhow!(
            "two masters of the source have slot {slot}. Run the same command again when `redis-cli --cluster \
             check` finds no problem"
        ),
        LayoutFlaw::Moving(slot) => anyhow!(
            "{RESHAPED}: slot {slot} is moving. Run the same command again when the resharding has ended. If \
             it was interrupted, finish it with `redis-cli --cluster fix`"
        ),
        LayoutFlaw::Changed(address) => {
            anyhow!("{RESHAPED}, at the node {address}. Run the same command again")
        }
    }
}
