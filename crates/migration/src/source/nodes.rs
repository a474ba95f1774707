//! The control connections of a run to all servers of the source. The run closes and opens these servers
//! together. A *run* is one execution of `quorate import` or `quorate export`.

use std::time::Duration;

use anyhow::Context as _;
use quorate_cutover::LayoutFlaw;

use super::at_once::try_at_once;
use super::control::{Settings, SourceControl};
use super::redis_cluster::{QUESTION, View, layout_of};
use super::server::Source;
use super::topology::{Topology, explained};
use crate::server_connection::Info;

pub(crate) struct SourceNodes {
    pub(crate) topology: Topology,
    /// A connection to each server of the topology, in the same order.
    controls: Vec<SourceControl>,
}

impl SourceNodes {
    /// Connects to the servers that answer. So a run can open them even if other servers are down.
    pub(crate) fn connect(
        topology: Topology,
        connect: impl Fn(&Source) -> anyhow::Result<SourceControl> + Sync,
    ) -> anyhow::Result<Self> {
        let controls = try_at_once(&topology.servers, connect)?;
        Ok(Self { topology, controls })
    }

    /// The first shard, or the only server.
    pub(crate) fn first(&self) -> &SourceControl {
        &self.controls[0]
    }

    /// The connections to the servers that have keys, and to the other nodes of a Redis Cluster.
    fn by_role(&self) -> (&[SourceControl], &[SourceControl]) {
        self.controls.split_at(self.topology.servers.partition_point(|server| !server.share.is_empty()))
    }

    /// The connection to this shard.
    pub(crate) fn of(&self, shard: &Source) -> anyhow::Result<&SourceControl> {
        let place = self.topology.servers.iter().position(|server| server.address == shard.address);
        Ok(&self.controls[place.with_context(|| format!("{shard} is not connected"))?])
    }

    /// A section of the `INFO` of each shard. Fails if the shards do not have all keys.
    pub(crate) fn infos(&self, section: &str) -> anyhow::Result<Vec<Info>> {
        let shards = self.topology.shards()?.len();
        try_at_once(&self.controls[..shards], |shard| shard.info(section))
    }

    fn with_all(&self, work: impl Fn(&SourceControl) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
        try_at_once(&self.controls, work).map(drop)
    }

    pub(crate) fn end_others(&self, prefix: &str, name: &str) -> anyhow::Result<()> {
        self.with_all(|node| node.end_others(prefix, name))
    }

    /// Fails unless all shards accept writes, and all nodes can be closed. Returns the settings that
    /// [`Self::open`] restores. With `has_sentinels`, the replicas of a single server must answer.
    pub(crate) fn check_open(&self, has_sentinels: bool) -> anyhow::Result<Settings> {
        self.topology.check_reachable()?;
        try_at_once(self.by_role().0, SourceControl::check_open)?;
        if self.topology.layout.is_none() {
            return self.first().settings(has_sentinels);
        }
        let own = try_at_once(&self.controls, SourceControl::own_settings)?;
        Ok(Settings::of_nodes(self.topology.servers.iter().map(|server| &server.address).zip(own)))
    }

    pub(crate) fn close(&self, pause: Duration) -> anyhow::Result<()> {
        try_at_once(self.by_role().0, |shard| shard.close(pause)).map(drop)
    }

    pub(crate) fn close_replicas(&self, settings: &Settings) -> anyhow::Result<()> {
        self.first().close_replicas(settings)?;
        try_at_once(self.by_role().1, SourceControl::close_without_slots).map(drop)
    }

    /// Fails if a server may have accepted writes since it was closed.
    pub(crate) fn check_closed(&self) -> anyhow::Result<()> {
        self.with_all(SourceControl::check_closed)
    }

    /// Fails if a slot has moved or a role has changed since this run connected. Then some writes may be in
    /// no stream that the run has followed.
    pub(crate) fn check_unchanged(&self) -> anyhow::Result<()> {
        let Some(layout) = &self.topology.layout else { return Ok(()) };
        let views = try_at_once(&self.controls, |node| View::parse(&node.source, &node.ask(&QUESTION)?))?;
        layout.check_unchanged(&layout_of(views, |_| String::new())).map_err(explained)
    }

    /// A cheap form of [`Self::check_unchanged`], which asks one shard after the other. `turn` counts the
    /// calls. A node without slots may come and go.
    pub(crate) fn check_one_shard(&self, turn: usize) -> anyhow::Result<()> {
        let Some(layout) = &self.topology.layout else { return Ok(()) };
        let shards = self.by_role().0;
        let shard = &shards[turn % shards.len()];
        let View { own, others } = View::parse(&shard.source, &shard.ask(&QUESTION)?)?;
        let before = |id: &str| layout.nodes.iter().find(|node| node.id == id && !node.slots.is_empty());
        let is_same = own.moving.is_none() && before(&own.id).is_some_and(|it| it.slots == own.slots);
        let new = others.iter().find(|node| node.is_shard() && before(&node.id).is_none());
        match new {
            None if is_same => Ok(()),
            None => Err(explained(LayoutFlaw::Changed(shard.source.address.to_string()))),
            Some(node) => Err(explained(LayoutFlaw::Changed(node.address.clone()))),
        }
    }

    pub(crate) fn end_pause(&self) -> anyhow::Result<()> {
        try_at_once(self.by_role().0, SourceControl::end_pause).map(drop)
    }

    /// Makes all servers that answer accept writes again. Fails afterwards if a node does not answer, because
    /// that node may still be closed. The migration then stays in its phase, so the next run opens that node.
    pub(crate) fn open(&self, settings: &Settings) -> anyhow::Result<()> {
        if self.topology.layout.is_none() {
            self.with_all(|server| server.open(settings))?;
        } else {
            self.with_all(|node| node.open_alone(&settings.of_node(&node.source.address)))?;
        }
        self.topology.check_reachable()
    }
}
