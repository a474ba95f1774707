//! How another cluster becomes a group: after a restore, after its undoing, or after a recovery.
//!
//! The operator's decision is one record in the [map](crate::map), a [`Succession`]. A command writes that
//! record only when the machines have the successor's data. From then on the supervisors finish the work
//! without the command, so an interrupted command leaves each group with its old data or its new data.
//!
//! 1. A machine that learns the record stops its server of any other cluster, and notes that in the record.
//! 2. The successor starts only when a majority of each predecessor has stopped.
//! 3. Of two records, the later one wins. A machine that has obeyed the earlier record adds the earlier
//!    successor to the predecessors of the later record. Two majorities of the first predecessor have a
//!    machine in common, so two commands at once never leave two clusters that serve.
//! 4. Without such a majority, the successor waits for all *witnesses*: the machines that have answered the
//!    command. Two commands share those in the settings, unless all of them are declared switched off.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::map::{GroupMap, Map};

/// The most earlier clusters of a group to which an operator can go back.
pub const EARLIER_MAX: usize = 4;

/// The decision that a cluster is this group from now on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Succession {
    /// When the command was planned, in milliseconds since 1970. It is later than every earlier succession
    /// that the command knew, whatever the clocks say.
    pub time_ms: u64,
    /// The new cluster. `None` if the old data is deleted to make room, and the new data has not arrived.
    pub successor: Option<GroupMap>,
    /// The group ends without a successor, because the restored data is from before its split.
    pub is_dropped: bool,
    /// The command that has made this decision. Running it again continues it.
    pub command: String,
    /// The digest of the backup, if the successor is restored from one.
    pub backup: Option<u64>,
    /// The successor is an earlier cluster of this group.
    pub is_undo: bool,
    /// The clusters that were this group before, the latest first.
    pub earlier: Vec<GroupMap>,
    /// The host names of the machines that the command took for its cluster.
    pub hosts: BTreeSet<String>,
    /// Those of `hosts` that did not answer the command.
    pub silent: BTreeSet<String>,
    /// The machines that delete their old data instead of setting it aside.
    pub deleting: BTreeSet<u64>,
    /// The clusters that must stop before the successor starts.
    pub predecessors: Vec<GroupMap>,
    /// The machines that must all have stopped too, because no majority of a predecessor takes part.
    pub witnesses: BTreeSet<u64>,
    /// The machines that run no predecessor any more, or that the operator has declared switched off.
    pub stopped: BTreeSet<u64>,
    /// No predecessor can serve. This stays true, even if a machine returns with a further predecessor.
    pub may_start: bool,
}

/// What a machine knows beside its map, when it decides whether it obeys a succession.
#[derive(Clone, Debug, Default)]
pub struct Witness {
    /// The hosts that the machine's settings or map name, each with the time since which they do.
    pub known_since_ms: BTreeMap<String, u64>,
    /// The cluster of each data directory on the machine.
    pub clusters: BTreeMap<u8, String>,
}

impl Succession {
    /// The cluster id of the successor.
    pub fn cluster(&self) -> Option<&str> {
        self.successor.as_ref().map(|successor| &*successor.cluster)
    }

    /// Whether the old data is deleted, and the new data has not arrived.
    pub fn awaits_data(&self) -> bool {
        self.successor.is_none() && !self.is_dropped
    }

    /// Decides between two successions of one group: the higher one wins.
    pub fn rank(&self) -> (u64, Option<&str>) {
        (self.time_ms, self.cluster())
    }

    /// Makes the successor wait for this cluster too, or learns a newer membership of it. After an undo,
    /// that may be the successor itself: its majority may have stopped for another command.
    pub fn add_predecessor(&mut self, members: &GroupMap) {
        match self.predecessors.iter_mut().find(|known| known.cluster == members.cluster) {
            Some(known) if known.index < members.index => known.clone_from(members),
            Some(_) => {}
            None => self.predecessors.push(members.clone()),
        }
    }

    /// Notes that these machines run no predecessor, and never will. A machine may say so about itself only
    /// if it has stored this succession.
    pub fn note_stopped(&mut self, ids: impl IntoIterator<Item = u64>) {
        self.stopped.extend(ids);
        self.may_start |= self.awaited(&BTreeSet::new()).is_empty();
    }

    /// Makes the successor wait for these machines, if there is no predecessor, or if machines are declared
    /// switched off. A command calls this just before its decision, with those of `hosts` that answer.
    pub fn call_witnesses(&mut self, answering: impl Iterator<Item = u64>) {
        sabotage!(call_witnesses());
        if self.predecessors.is_empty() || !self.stopped.is_empty() {
            self.witnesses.extend(answering);
        }
    }

    /// The members for which the successor would still wait once the machines `answering` have stopped.
    ///
    /// Half of the voters is too many, because each half could follow another command. A member without a
    /// vote counts too, because it may have received the vote since the map was written.
    pub fn awaited(&self, answering: &BTreeSet<u64>) -> BTreeSet<u64> {
        sabotage!(awaited());
        let of_one = |predecessor: &GroupMap| {
            let left = predecessor.members.keys().copied();
            let left: Vec<u64> =
                left.filter(|id| !self.stopped.contains(id) && !answering.contains(id)).collect();
            let voters = predecessor.members.values().filter(|place| place.is_voter).count();
            if 2 * left.len() >= voters { left } else { Vec::new() }
        };
        let witnesses = self.witnesses.difference(&self.stopped).filter(|id| !answering.contains(id));
        self.predecessors.iter().flat_map(of_one).chain(witnesses.copied()).collect()
    }

    /// The members that an operator must declare switched off before a command may decide. `has_data` says
    /// whether an answering machine still has its directory of a predecessor.
    ///
    /// Beyond [`Self::awaited`], that is every silent member of a predecessor whose majority has lost its
    /// data: another operator may have recovered the group there, and that server is a majority by itself.
    pub fn doubtful(&self, answering: &BTreeSet<u64>, has_data: impl Fn(u64, &str) -> bool) -> BTreeSet<u64> {
        let is_intact = |predecessor: &&GroupMap| {
            let voters = || predecessor.members.iter().filter(|(_, place)| place.is_voter).map(|(id, _)| *id);
            let having = voters().filter(|id| answering.contains(id) && has_data(*id, &predecessor.cluster));
            2 * having.count() > voters().count()
        };
        let broken = self.predecessors.iter().filter(|predecessor| !is_intact(predecessor));
        let members = broken.flat_map(|predecessor| predecessor.members.keys().copied());
        let silent = members.filter(|id| !answering.contains(id) && !self.stopped.contains(id));
        Self::with_recoveries(self.awaited(answering), silent.collect())
    }

    fn with_recoveries(awaited: BTreeSet<u64>, silent: BTreeSet<u64>) -> BTreeSet<u64> {
        sabotage!(with_recoveries(&awaited));
        awaited.into_iter().chain(silent).collect()
    }

    /// The earlier clusters of this group, the latest first, each with its last known members.
    pub fn earlier(&self) -> impl Iterator<Item = &GroupMap> {
        self.earlier.iter().map(|earlier| {
            let is_newer = |it: &&GroupMap| it.cluster == earlier.cluster && it.index > earlier.index;
            self.predecessors.iter().find(is_newer).unwrap_or(earlier)
        })
    }

    /// Learns how far another machine has seen the same succession advance.
    fn absorb(&mut self, other: &Self) {
        other.predecessors.iter().for_each(|members| self.add_predecessor(members));
        self.may_start |= other.may_start;
        if !other.stopped.is_empty() {
            self.note_stopped(other.stopped.iter().copied());
        }
    }
}

impl Witness {
    /// Whether this succession is meant for the machine's cluster, although its command did not know that
    /// cluster. A trial restore names only its own machines. If one of those joins this cluster afterwards,
    /// the time tells the difference.
    fn is_addressed_by(&self, succession: &Succession) -> bool {
        sabotage!(is_addressed_by());
        let was_known = |host| self.known_since_ms.get(host).is_some_and(|ms| *ms < succession.time_ms);
        succession.hosts.iter().any(was_known)
    }
}

impl Map {
    /// The time for a succession that is planned now, so that it wins over all that this map knows.
    pub fn next_time_ms(&self, now_ms: u64) -> u64 {
        self.successions.values().map(|known| known.time_ms.saturating_add(1)).fold(now_ms, u64::max)
    }

    /// A succession of this group. Nothing changes until it is passed to [`Map::succeed`].
    pub fn plan_succession(&self, group: u8, successor: Option<GroupMap>, time_ms: u64) -> Succession {
        let mut planned = Succession { time_ms, successor, ..Succession::default() };
        let before = self.successions.get(&group).into_iter().flat_map(Succession::earlier);
        let earlier = self.groups.get(&group).into_iter().chain(before);
        let earlier = earlier.filter(|earlier| planned.cluster() != Some(&earlier.cluster));
        planned.earlier = earlier.take(EARLIER_MAX).cloned().collect();
        self.running(group, &planned).iter().for_each(|members| planned.add_predecessor(members));
        planned
    }

    /// The clusters of this group for which this succession must wait, as far as this map knows.
    fn running(&self, group: u8, succession: &Succession) -> Vec<GroupMap> {
        let present = self.groups.get(&group).filter(|it| succession.cluster() != Some(&it.cluster));
        present.into_iter().chain(self.unfinished(group)).cloned().collect()
    }

    /// The clusters of this group that are replaced, and may not have stopped yet.
    fn unfinished(&self, group: u8) -> &[GroupMap] {
        sabotage!(unfinished());
        self.successions.get(&group).filter(|known| !known.may_start).map_or(&[], |known| &known.predecessors)
    }

    /// Makes the successor this group, and retires every other cluster that this map knows as that group.
    pub fn succeed(&mut self, group: u8, mut succession: Succession) {
        let running = self.running(group, &succession);
        Self::hand_over(&running, &mut succession);
        let replaced = running.iter().chain(&succession.predecessors).map(|members| members.cluster.clone());
        let replaced: Vec<String> = replaced.collect();
        let successor = succession.successor.clone();
        self.successions.insert(group, succession);
        replaced.iter().for_each(|cluster| self.retire(group, cluster));
        if let Some(successor) = successor {
            self.retired.remove(&successor.cluster);
            self.merge_group(group, &successor);
        }
    }

    fn hand_over(running: &[GroupMap], succession: &mut Succession) {
        sabotage!(hand_over());
        running.iter().for_each(|members| succession.add_predecessor(members));
    }

    /// Whether the latest succession of this group names this cluster. Such a cluster cannot be retired: a
    /// machine that has missed the undoing of a restore still takes it for retired.
    pub fn is_successor(&self, group: u8, cluster: &str) -> bool {
        sabotage!(is_successor());
        self.successions.get(&group).is_some_and(|known| known.cluster() == Some(cluster))
    }

    /// Whether the retired clusters of another map count for this group. They do not if that map follows
    /// another succession: it may be that of a trial, which would keep a cluster retired after an undo.
    pub(crate) fn shares_succession(&self, other: &Self, group: u8) -> bool {
        sabotage!(shares_succession());
        let [ours, theirs] = [self, other].map(|map| map.successions.get(&group).map(Succession::rank));
        theirs.is_none() || ours == theirs
    }

    /// Learns the successions of another map that are later than those here, and that concern this machine.
    pub(crate) fn merge_successions(&mut self, other: &Self, witness: &Witness) {
        for (group, theirs) in &other.successions {
            match self.successions.get_mut(group) {
                Some(ours) if ours.rank() == theirs.rank() => ours.absorb(theirs),
                Some(ours) if ours.rank() > theirs.rank() => {}
                Some(_) | None => {
                    let on_disk = witness.clusters.get(group).map(String::as_str);
                    let is_named = |cluster: &str| {
                        theirs.cluster() == Some(cluster)
                            || other.retired.contains_key(cluster)
                            || self.retired.contains_key(cluster)
                    };
                    let mut own = self.cluster_of(*group).into_iter().chain(on_disk);
                    if own.all(is_named) || witness.is_addressed_by(theirs) {
                        self.succeed(*group, theirs.clone());
                        on_disk.into_iter().for_each(|cluster| self.retire(*group, cluster));
                    }
                }
            }
        }
    }
}
