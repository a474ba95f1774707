//! Finds the servers of a source from the address of any one of them, and waits for a source that is
//! changing.

mod groups;
pub(super) mod redis_cluster;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use quorate_basis::address::Address;
use quorate_basis::progress::Progress;
use quorate_cutover::{Layout, LayoutFlaw};

use super::share::Share;
use super::source::{Questions, Source};
use super::writer::OUTAGE_MAX;
use crate::{complain, wait};

/// The longest time that one server may take to say who it is. A server that hangs delays each search for
/// this long.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How long the slots must stay where they are before they are copied again. Resharding moves one slot after
/// the other, and each copy makes the masters fork.
const SETTLED: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The beginning of every error that means that a slot has moved, or a master has changed.
pub(super) const RESHAPED: &str = "the slots or the masters of the source have changed";
/// The errors of a Redis Cluster for a key whose slot is moving.
const REDIRECTIONS: [&str; 3] = [": MOVED ", ": ASK ", ": TRYAGAIN "];

/// The servers of a source.
#[derive(Clone, Debug, Default)]
pub(super) struct Topology {
    /// All nodes of a Redis Cluster that answer, one server of each group of a sharded Quorate cluster, or
    /// the only server. The shards come first, in the order of their slots.
    pub(super) servers: Vec<Source>,
    /// Set if the source is a Redis Cluster.
    pub(super) layout: Option<Layout>,
    /// The ids of the nodes or the groups, and the addresses of all servers. Both lists are empty if the
    /// source is neither a Redis Cluster nor sharded.
    pub(super) ids: Vec<String>,
    pub(super) addresses: Vec<Address>,
    /// The groups of a sharded Quorate cluster of which no server answers.
    pub(super) silent_groups: Vec<u8>,
    pub(super) is_quorate: bool,
}

impl Topology {
    /// Asks `given`, and then the servers that it names. If `given` does not answer, the servers at the
    /// addresses `others` are asked, but only those count that have one of these `ids`.
    pub(super) fn find(given: &Source, others: &[Address], ids: &[String]) -> anyhow::Result<Self> {
        let why = match Self::through(given, given.timeout) {
            Ok(topology) => return Ok(topology),
            Err(why) => why,
        };
        let others = others.iter().filter(|address| **address != given.address);
        let mut found = others.filter_map(|address| Self::through(&given.at(address), ANSWER_MAX).ok());
        found.find(|topology| topology.ids.iter().any(|id| ids.contains(id))).ok_or(why)
    }

    fn through(given: &Source, timeout: Duration) -> anyhow::Result<Self> {
        let mut questions = Questions::open_to_any(&Source { timeout, ..given.clone() })?;
        let is_quorate = questions.is_quorate;
        let found = match () {
            () if is_quorate => groups::find(given, &mut questions)?,
            () if questions.is_clustered => Some(redis_cluster::find(given, &mut questions)?),
            () => None,
        };
        Ok(found.unwrap_or_else(|| Self { servers: vec![given.clone()], is_quorate, ..Self::default() }))
    }

    /// The servers that together have all keys, except the [abandoned](Self::abandoned) keys. Fails if other
    /// keys have no such server.
    pub(super) fn shards(&self) -> anyhow::Result<&[Source]> {
        self.check_groups()?;
        let Some(layout) = &self.layout else { return Ok(&self.servers) };
        Ok(&self.servers[..layout.shards().map_err(explained)?.len()])
    }

    /// Like [`Self::shards`], but also fails if a slot is moving.
    pub(super) fn settled_shards(&self) -> anyhow::Result<&[Source]> {
        self.layout.iter().try_for_each(|layout| layout.check_settled().map_err(explained))?;
        self.shards()
    }

    /// The keys of the masters that are lost without a replica, each with the address of its master.
    pub(super) fn abandoned(&self) -> Vec<(&str, Share)> {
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
    pub(super) fn check_reachable(&self) -> anyhow::Result<()> {
        self.check_groups()?;
        self.layout.iter().try_for_each(|layout| layout.check_reachable().map_err(explained))
    }

    /// Applies `--node-lost`.
    pub(super) fn without(mut self, lost: &[String]) -> anyhow::Result<Self> {
        match (&mut self.layout, lost.first()) {
            (Some(layout), _) => layout.declare_lost(lost),
            (None, Some(node)) => bail!("--node-lost {node}: the source is not a Redis Cluster"),
            (None, None) => {}
        }
        Ok(self)
    }

    fn has_shards_of(&self, other: &Self) -> bool {
        let shards = |topology: &Self| {
            let shards = topology.servers.iter().filter(|server| !server.share.is_empty());
            shards.map(|shard| (shard.address.clone(), shard.share.clone())).collect::<Vec<_>>()
        };
        shards(self) == shards(other)
    }

    /// Decides whether an import that has failed with the error `why` can continue by itself. It can if a
    /// slot has moved or a server has failed, once the source has settled again. Waits for as long as slots
    /// move, but only for [`OUTAGE_MAX`] if some slots have no master.
    pub(super) fn await_recovery(&self, (given, lost): (&Source, &[String]), why: &str) -> bool {
        if self.ids.is_empty() || self.shards().is_err() {
            return false;
        }
        let mut has_changed = why.contains(RESHAPED) || REDIRECTIONS.iter().any(|class| why.contains(class));
        let mut progress = Progress::new(String::new(), &complain);
        let (mut last, mut whole_at): (Option<(Self, Instant)>, _) = (None, Instant::now());
        while whole_at.elapsed() < OUTAGE_MAX {
            let given = Source { timeout: ANSWER_MAX, ..given.clone() };
            let now = Self::find(&given, &self.addresses, &self.ids).and_then(|now| now.without(lost));
            if now.as_ref().is_ok_and(|now| now.shards().is_ok()) {
                whole_at = Instant::now();
            }
            match now.and_then(|now| now.settled_shards().map(drop).map(|()| now)) {
                Ok(now) if !has_changed && now.has_shards_of(self) => return false,
                Ok(now) => match &last {
                    Some((before, since)) if now.has_shards_of(before) => {
                        if since.elapsed() >= SETTLED {
                            return true;
                        }
                    }
                    _ => last = Some((now, Instant::now())),
                },
                Err(flaw) => {
                    last = None;
                    progress.step(&format!("waiting for the source: {flaw:#}"), None);
                }
            }
            has_changed = true;
            wait(LOOK_EVERY);
        }
        false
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

/// Runs `work` for all items at the same time, and returns the results in the order of the items.
pub(super) fn at_once<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    if let [item] = items {
        return vec![work(item)];
    }
    thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| work(item))).collect();
        let joined = threads.into_iter().map(thread::ScopedJoinHandle::join);
        joined.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

/// Like [`at_once`], for work that can fail. A failure does not stop the work for the other items.
pub(super) fn try_at_once<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<Vec<R>> {
    at_once(items, work).into_iter().collect()
}
