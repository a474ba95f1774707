//! Chooses which server should lead.
//!
//! A leader that shuts down hands over to the fittest server. A running leader also hands over if another
//! server would lead better. That is the case if the leader's disk is full or hangs, if the leader still
//! replays its log after a start, or if the other server reaches a voter that the leader cannot reach. If
//! nothing else speaks for or against the other server, it leads better if it is *preferred*, that is, in the
//! zone of `--leader-zone`, and the leader is not.
//!
//! The child of a split gets its parent's log only from the supervisor beside its leader. That supervisor may
//! hang, or may not reach the parent. So while no entries arrive, the servers of a child lead in turns.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Index, Input, NodeId, Progress};

use super::Member;
use crate::event::{Outbox, PeerReport};
use crate::wire::DiskRoom;

/// Milliseconds for which a report is valid. The server may have stopped since.
const BELIEVED_MS: u64 = 3_000;
/// Milliseconds for which a leader's disk may be full or hang, or the leader may replay its log, before it
/// hands over.
const HAND_OVER_AFTER_MS: u64 = 1_000;
/// Milliseconds until a leader hands over because another server reaches a voter that the leader does not.
/// Longer than for a disk, because the other server needs some seconds to notice that a voter has lost power.
const UNREACHED_MS: u64 = 10_000;
/// A leader that has led for this many milliseconds and sees no better leader resets [`Succession::returns`].
const SETTLED_MS: u64 = 60_000;
/// The wait before a handover doubles at most this many times, to about 43 minutes.
const RETURNS_MAX: u32 = 8;
/// Milliseconds for which a preferred server must be fit before the leader hands over to it.
const PREFERRED_AFTER_MS: u64 = 10_000;
/// A handover to a preferred server has lasted if no other handover is due within this many milliseconds.
const PREFERRED_LASTS_MS: u64 = 600_000;
/// Milliseconds until the leader tries another handover, if no server took over.
const HAND_OVER_AGAIN_MS: u64 = 5_000;
/// Milliseconds for which the leader of a child waits for the next entry of its parent.
const PARENT_WAIT_MS: u64 = 3_000;
/// That wait doubles with each turn, at most this many times, because a large entry may need longer.
const PARENT_TURNS_MAX: u32 = 4;

/// Milliseconds between two searches for a better leader.
const LOOK_EVERY_MS: u64 = 100;

/// What a leader knows about possible successors, and the state of its handover.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The latest report of each other voter, and when it arrived.
    reports: BTreeMap<NodeId, (PeerReport, u64)>,
    /// Why this leader is about to hand over, and when it will.
    hand_over: Option<(Advantage, u64)>,
    /// Servers that were asked to lead instead, and did not take over. The others are asked first.
    asked: BTreeSet<NodeId>,
    /// How often this server has handed over because of [`Advantage::Reach`], and saw the same reason again
    /// when it led later. The wait before the next handover doubles each time, because the other servers may
    /// not reach that voter either.
    returns: u32,
    /// Whether this server is in the zone in which the leader should be.
    is_preferred: bool,
    /// How many handovers to a preferred server have not lasted, and when the latest one began. The wait
    /// before the next handover doubles each time, because that server may keep failing.
    to_preferred: (u32, u64),
    /// In a child: how often this server has handed over while it waited for the parent's entry after this
    /// index.
    turns: (u32, Index),
}

impl Succession {
    pub(super) fn new(is_preferred: bool) -> Self {
        Self { is_preferred, ..Self::default() }
    }

    /// Milliseconds for which another server must have this advantage before the leader hands over.
    fn wait_ms(&mut self, advantage: Advantage, now_ms: u64) -> u64 {
        match advantage {
            Advantage::Disk | Advantage::Replay => HAND_OVER_AFTER_MS,
            Advantage::Reach => UNREACHED_MS << self.returns.min(RETURNS_MAX),
            Advantage::Parent(followed) => {
                if self.turns.1 != followed {
                    self.turns = (0, followed);
                }
                PARENT_WAIT_MS << self.turns.0.min(PARENT_TURNS_MAX)
            }
            Advantage::Zone => {
                let (failures, since_ms) = &mut self.to_preferred;
                if now_ms - *since_ms >= PREFERRED_LASTS_MS {
                    *failures = 0;
                }
                PREFERRED_AFTER_MS << (*failures).min(RETURNS_MAX)
            }
        }
    }
}

/// Why another server would be a better leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advantage {
    Disk,
    Replay,
    Reach,
    Zone,
    /// The server may get the parent's entries after this index.
    Parent(Index),
}

/// How well a server could lead. The fields are compared in order, and the first difference decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Fitness {
    has_caught_up: bool,
    /// The server's disk has room, and the server reaches a majority whose disks can still store entries.
    has_room: bool,
    /// The number of other voters that the server reaches. Voters with a full disk do not count, because they
    /// cannot follow a new leader.
    reached: usize,
    /// A leader with a slow disk can commit quickly only if its followers alone form a majority.
    has_quick_disk: bool,
    is_preferred: bool,
    match_index: Index,
    id: Reverse<NodeId>,
}

impl Fitness {
    /// Whether this server should lead instead of `leader` because of its zone. It must be as healthy in
    /// every respect, or it would hand the leadership back.
    fn has_better_zone(self, leader: Self) -> bool {
        let is_healthy = self.has_caught_up && self.has_room && self.has_quick_disk;
        self.is_preferred && !leader.is_preferred && is_healthy && self.reached >= leader.reached
    }
}

impl Member {
    /// Stores the status report of another server.
    pub(crate) fn reported(&mut self, report: PeerReport) {
        self.group.pace_for(&report);
        self.group.note_memory_left(report.node, report.memory_left_bytes);
        if self.group.node().voters().contains(&report.node) {
            self.group.memory_limit.others.insert(report.node, report.memory_limit);
            self.succession.reports.insert(report.node, (report, self.group.uptime_ms));
        }
    }

    /// The latest report of this voter, however old it is.
    pub(super) fn latest_report(&self, id: NodeId) -> Option<&PeerReport> {
        self.succession.reports.get(&id).map(|(report, _)| report)
    }

    fn current_report(&self, id: NodeId) -> Option<&PeerReport> {
        let (report, at_ms) = self.succession.reports.get(&id)?;
        (self.group.uptime_ms - at_ms < BELIEVED_MS).then_some(report)
    }

    /// Each server says for itself whether it is preferred. So servers with different settings cannot send
    /// the leadership back and forth.
    fn is_preferred(&self, id: NodeId) -> bool {
        if id == self.group.node().id() {
            sabotage!(is_leader_preferred());
            return self.succession.is_preferred;
        }
        self.current_report(id).is_some_and(|report| report.is_preferred_leader)
    }

    /// Whether messages of `from` reach `to`, as far as this leader knows.
    fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        sabotage!(reaches(self, to));
        let own = self.group.node().id();
        if from == to {
            return true;
        }
        if from == own || to == own {
            return self.is_connected(if from == own { to } else { from });
        }
        self.current_report(from).map_or_else(|| self.is_connected(to), |report| report.reaches.contains(&to))
    }

    fn fitness(&self, id: NodeId) -> Fitness {
        let membership = self.group.node().membership();
        let has_room = |other| !self.is_disk_short(other);
        let others = membership.voters().iter().filter(|other| **other != id);
        Fitness {
            has_caught_up: self.latest_report(id).is_none_or(|report| report.has_caught_up),
            has_room: has_room(id)
                && membership.reached(|other| self.is_disk_usable(other) && self.reaches(id, other)),
            reached: others.filter(|other| has_room(**other) && self.reaches(id, **other)).count(),
            has_quick_disk: self.latest_report(id).is_none_or(|report| !report.has_slow_disk),
            is_preferred: self.is_preferred(id),
            match_index: self.progress_of(id).map_or(Index::ZERO, Progress::match_index),
            id: Reverse(id),
        }
    }

    /// The fittest of the voters that are alive and for which `is_fit` is true.
    pub(super) fn successor(&self, is_fit: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let node = self.group.node();
        let is_fit = |id: &NodeId| *id != node.id() && self.can_take_over(*id) && is_fit(*id);
        node.voters().iter().copied().filter(is_fit).max_by_key(|id| self.fitness(*id))
    }

    /// A server that would accept writes although this leader does not, that reaches more servers, or that is
    /// in the preferred zone.
    pub(crate) fn better_leader(&self) -> Option<(NodeId, Advantage)> {
        sabotage!(better_leader(self));
        let is_new = |id: NodeId| !self.succession.asked.contains(&id);
        let keeps_up = |id: NodeId| self.progress_of(id).is_some_and(|progress| self.keeps_up(progress));
        let (own_fitness, is_stuck) = (self.fitness(self.group.node().id()), self.is_stuck());
        let best = self.successor(|id| is_new(id) && keeps_up(id));
        let fitness = best.map(|id| (id, self.fitness(id)));
        match fitness {
            Some((id, best)) if best.has_room && (is_stuck || !own_fitness.has_room) => {
                Some((id, Advantage::Disk))
            }
            // A leader whose disk hangs accepts no writes, so any other server is better.
            _ if is_stuck => self.successor(is_new).map(|id| (id, Advantage::Disk)),
            // A leader accepts no writes until it has applied its log.
            Some((id, best))
                if self.group.replay_percent().is_some()
                    && best.has_room
                    && self.current_report(id).is_some_and(|report| report.has_caught_up) =>
            {
                Some((id, Advantage::Replay))
            }
            _ if let Some(following) = self.group.machine.following() => {
                self.next_carrier().map(|id| (id, Advantage::Parent(following.position.index)))
            }
            Some((id, best))
                if best.has_room >= own_fitness.has_room && best.reached > own_fitness.reached =>
            {
                Some((id, Advantage::Reach))
            }
            Some((id, best)) if best.has_better_zone(own_fitness) => Some((id, Advantage::Zone)),
            Some(_) | None => None,
        }
    }

    /// The next voter of a child in the order of the node ids, if this leader has nothing left to apply.
    fn next_carrier(&self) -> Option<NodeId> {
        sabotage!(next_carrier());
        let node = self.group.node();
        let is_fit = |id: &NodeId| {
            *id != node.id()
                && self.can_take_over(*id)
                && !self.is_disk_short(*id)
                && !self.succession.asked.contains(id)
        };
        let next = node.voters().iter().copied().filter(is_fit).min_by_key(|id| (*id < node.id(), *id));
        next.filter(|_| self.group.machine.applied() == node.last().index)
    }

    /// Hands over if another server has been a better leader for a while.
    pub(super) fn tick_succession(&mut self, out: &mut Outbox) {
        if !self.group.uptime_ms.is_multiple_of(LOOK_EVERY_MS) {
            return;
        }
        let better = if self.group.is_leader() { self.better_leader() } else { None };
        let Some((to, advantage)) = better else {
            self.succession.hand_over = None;
            self.succession.asked.clear();
            if self.has_led_for(SETTLED_MS) {
                self.succession.returns = 0;
            }
            return;
        };
        let now_ms = self.group.uptime_ms;
        let due_ms = match self.succession.hand_over {
            Some((reason, due_ms)) if reason == advantage => due_ms,
            Some(_) | None => now_ms + self.succession.wait_ms(advantage, now_ms),
        };
        if now_ms < due_ms {
            self.succession.hand_over = Some((advantage, due_ms));
            return;
        }
        self.succession.hand_over = Some((advantage, now_ms + HAND_OVER_AGAIN_MS));
        self.succession.asked.insert(to);
        self.note_handover(to, advantage, out);
        self.group.step(Input::Transfer { to: Some(to) }, out);
    }

    /// Counts a handover, and tells the operator its reason.
    fn note_handover(&mut self, to: NodeId, advantage: Advantage, out: &mut Outbox) {
        let why = match advantage {
            Advantage::Zone => {
                let (failures, _) = self.succession.to_preferred;
                self.succession.to_preferred = (failures.saturating_add(1), self.group.uptime_ms);
                return out.inform(format!("server {} takes over, because it is in --leader-zone", to.get()));
            }
            Advantage::Parent(_) => {
                self.succession.turns.0 = self.succession.turns.0.saturating_add(1);
                return out.inform(format!(
                    "server {} takes over, because this machine gets no entries from the group that is split",
                    to.get()
                ));
            }
            Advantage::Replay => {
                return out.inform(format!("server {} takes over, because it has applied its log", to.get()));
            }
            Advantage::Disk => {
                let DiskRoom { free_bytes, directory, .. } = &self.disks.own;
                format!(
                    "because of the disk of {directory}: {free_bytes} bytes are free, and {} bytes wait to be written",
                    self.disk_behind_bytes()
                )
            }
            Advantage::Reach => {
                self.succession.returns += 1;
                let is_lost = |id: &&NodeId| !self.reaches(out.id, **id) && self.reaches(to, **id);
                let lost: Vec<String> = self
                    .group
                    .node()
                    .voters()
                    .iter()
                    .filter(is_lost)
                    .map(|id| id.get().to_string())
                    .collect();
                format!(
                    "because it reaches server {}, and this one does not. Repair the network between them, or their names and \
                     certificates",
                    lost.join(" and ")
                )
            }
        };
        out.warn(format!("server {} should lead instead of this one, {why}", to.get()));
    }
}
