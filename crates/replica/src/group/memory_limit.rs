//! The memory limit that the leader writes into each entry. That limit is the highest limit that a majority
//! of the servers has, not simply the leader's own. Otherwise keys would be evicted, or writes refused, as
//! soon as a server with a smaller limit happens to lead.
//!
//! The limit applies to the accounted memory. A process needs more than that, by an amount that no formula
//! predicts. So each server also reports how much its process can still grow, and the leader lowers the limit
//! so that the data stops growing before any server runs out of memory.
//!
//! Commands such as `XREADGROUP` add bytes even above that limit. The *hard limit* stops those too.

use std::collections::BTreeMap;

use quorate_keyspace::levels::LEVEL_OF_HARD_LIMITS;
use quorate_raft::{NodeId, Term};

use super::Group;
use crate::EvictionPolicy;
use crate::config::Config;
use crate::event::OwnLimit;

/// The fraction of a server's free memory that the data may take until the server's next report. The fraction
/// is below 1, because data may need more memory than is accounted.
const LEFT_PART: (u64, u64) = (3, 4);
/// Between two reports, a ceiling falls with the data, because new values may not fit into the gaps of old
/// ones. This fraction (1/n) of the data may still be replaced, or each eviction would cause the next one.
const REPLACED_PART: u64 = 32;
/// Milliseconds without a report after which a server no longer limits the other servers, because it may be
/// dead.
const CEILING_LASTS_MS: u64 = 5_000;
/// The hard limit may exceed the configured limit by this fraction (1/n), and the lowest ceiling by the
/// second one. Without that margin, workers could not drain a queue that has filled a server.
const HARD_OVER_LIMIT_PART: u64 = 8;
const HARD_OVER_CEILING_PART: u64 = 32;
/// If the configured limit is low, the hard limit is this fraction of the lowest ceiling, which is about the
/// default limit. The rest is needed for snapshots, and for the next start.
const HARD_OF_CEILING_PART: (u64, u64) = (2, 3);

/// The highest accounted memory that one server has room for.
#[derive(Clone, Copy, Debug)]
struct Ceiling {
    left_bytes: u64,
    /// The ceiling in bytes. `None` unless the local server leads and has applied the entries of earlier
    /// leaders. Before that, the local accounted memory may be far too low, and a ceiling based on it would
    /// evict keys needlessly.
    fixed_bytes: Option<u64>,
    heard_ms: u64,
}

impl Ceiling {
    /// The ceiling in bytes. `used` is the accounted memory on this server.
    fn bytes(&self, used: u64) -> u64 {
        // Subtract 1, because a write is refused only above the limit. The result is at least 1, because 0
        // would mean no limit.
        let allowed = used.saturating_add(self.left_bytes / LEFT_PART.1 * LEFT_PART.0).saturating_sub(1);
        let with_replaced = allowed.saturating_add(used / REPLACED_PART);
        self.fixed_bytes.map_or(allowed, |fixed| fixed.min(with_replaced)).max(1)
    }
}

/// The figures from which a leader chooses the memory limit. All limits are in bytes; 0 = no limit.
#[derive(Debug)]
pub(crate) struct MemoryLimit {
    /// `--memory-max` of this server.
    own: OwnLimit,
    /// The limit in the latest applied entry.
    pub(super) in_log: Option<u64>,
    /// What this leader writes into entries.
    pub(super) current: u64,
    /// The hard limit for the same entries. `None` if no server reports its free memory.
    hard: Option<u64>,
    /// The term in which the operator has changed the limit on this leader. That limit applies until another
    /// server leads.
    set_in: Option<Term>,
    /// `--memory-max` of the other voters, as far as they have reported it.
    pub(crate) others: BTreeMap<NodeId, OwnLimit>,
    /// The ceiling of each member, including this server.
    ceilings: BTreeMap<NodeId, Ceiling>,
}

impl MemoryLimit {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            own: OwnLimit { bytes: config.memory_bytes_max, raise: config.memory_raise },
            in_log: None,
            current: config.memory_bytes_max,
            hard: None,
            set_in: None,
            others: BTreeMap::new(),
            ceilings: BTreeMap::new(),
        }
    }
}

/// A limit in the form for comparisons: 0 means no limit, so it must sort highest.
fn shifted(limit: u64) -> u64 {
    limit.wrapping_sub(1)
}

/// The hard limit for this configured limit and this lowest ceiling.
fn hard_limit(limit: u64, ceiling: u64) -> u64 {
    let over_ceiling = ceiling.saturating_add(ceiling / HARD_OVER_CEILING_PART);
    let over_limit = limit.saturating_add(limit / HARD_OVER_LIMIT_PART);
    let of_ceiling = ceiling / HARD_OF_CEILING_PART.1 * HARD_OF_CEILING_PART.0;
    if limit == 0 { over_ceiling } else { over_ceiling.min(over_limit.max(of_ceiling)) }
}

fn is_recent(age_ms: u64) -> bool {
    sabotage!(is_recent_ceiling());
    age_ms < CEILING_LASTS_MS
}

fn keeps_ceiling(left_bytes: u64) -> bool {
    sabotage!(keeps_ceiling());
    left_bytes == 0
}

impl Group {
    /// The limit that this server wants at the current format level.
    pub(crate) fn own_memory_limit(&self) -> u64 {
        self.memory_limit.own.at(self.machine.level())
    }

    /// The limit of this server, or the one that another server has reported.
    fn limit_of(&self, node: NodeId) -> Option<OwnLimit> {
        let MemoryLimit { own, others, .. } = &self.memory_limit;
        if node == self.node.id() { Some(*own) } else { others.get(&node).copied() }
    }

    /// Why the cluster refuses writes that add data, if memory is the reason.
    pub(crate) fn memory_shortage(&self) -> Option<String> {
        let limit = self.memory_limit.in_log.filter(|limit| *limit > 0)?;
        let used = self.machine.memory().total();
        let is_full = used > limit && !self.eviction.has_candidates(self.machine.keyspace());
        is_full.then(|| match self.lowest_ceiling().filter(|(_, ceiling)| *ceiling < used) {
            Some((node, _)) => format!(
                "server {} has nearly no memory left, and the data needs {used} bytes: delete data, or give it more memory",
                node.get()
            ),
            None if let Some((node, _)) = self.smallest_disk().filter(|(_, bytes)| *bytes == limit) => format!(
                "the data needs {used} bytes, and the disk of server {} limits it to {limit}: delete data, or \
                 enlarge that disk and restart its server",
                node.get()
            ),
            None => format!(
                "the data needs {used} bytes, and --memory-max is {limit}: delete data, or raise the limit on all servers"
            ),
        })
    }

    /// Whether the data exceeds the limit in the log, although this leader has a higher limit. All servers
    /// report a shortage until an entry carries the higher limit.
    pub(super) fn has_memory_again(&self) -> bool {
        let used = self.machine.memory().total();
        let is_exceeded = |limit: u64| limit != 0 && used > limit;
        self.memory_limit.in_log.is_some_and(is_exceeded) && !is_exceeded(self.memory_limit.current)
    }

    /// Records by how many bytes a server says that its process can grow.
    pub(crate) fn note_memory_left(&mut self, node: NodeId, left_bytes: Option<u64>) {
        let (used, heard_ms) = (self.machine.memory().total(), self.uptime_ms);
        let (membership, ceilings) = (self.node.membership(), &mut self.memory_limit.ceilings);
        let before = ceilings.remove(&node);
        ceilings.retain(|other, _| membership.contains(*other));
        if let Some(left_bytes) = left_bytes.filter(|_| membership.contains(node)) {
            let mut new = Ceiling { left_bytes, fixed_bytes: None, heard_ms };
            // One write can exceed a ceiling. If the next ceiling included that excess, the data could grow
            // without end. So a ceiling does not rise while its server has no memory left.
            let kept = before.and_then(|before| before.fixed_bytes).filter(|_| keeps_ceiling(left_bytes));
            new.fixed_bytes = kept.map(|kept| kept.min(new.bytes(used)));
            ceilings.insert(node, new);
        }
        self.fix_ceilings();
    }

    fn fix_ceilings(&mut self) {
        let used = self.machine.memory().total();
        let knows_count =
            self.is_leader() && self.node.term_at(self.node.applied()) == Some(self.node.term());
        for ceiling in self.memory_limit.ceilings.values_mut() {
            ceiling.fixed_bytes = knows_count.then(|| ceiling.bytes(used));
        }
    }

    /// The server with the lowest ceiling, and that ceiling.
    fn lowest_ceiling(&self) -> Option<(NodeId, u64)> {
        sabotage!(lowest_ceiling());
        let used = self.machine.memory().total();
        let recent =
            self.memory_limit.ceilings.iter().filter(|(_, it)| is_recent(self.uptime_ms - it.heard_ms));
        recent.map(|(node, ceiling)| (*node, ceiling.bytes(used))).min_by_key(|(_, bytes)| *bytes)
    }

    /// Whether this leader knows enough to judge [`Self::memory_refuses_level`]. Just after a start, the
    /// other servers have not reported their limits yet.
    pub(super) fn knows_limits_for(&self, level: u16) -> bool {
        let needs_more = self.machine.memory_at(level).total() > self.machine.memory().total()
            || self.rebuilt_indexes(level).next().is_some();
        !needs_more || self.assured_limit().is_some()
    }

    /// Why the cluster must not go to this format level: at that format level, the same data would exceed the
    /// limit.
    pub(crate) fn memory_refuses_level(&self, level: u16) -> Option<String> {
        let limit = self.assured_limit().unwrap_or_else(|| self.configured_limit());
        self.count_refuses_level(level, limit).or_else(|| self.index_refuses_level(level, limit))
    }

    fn count_refuses_level(&self, level: u16, limit: u64) -> Option<String> {
        let (before, after) = (self.machine.memory().total(), self.machine.memory_at(level).total());
        if after <= before {
            return None;
        }
        let why = format!(
            "that level counts memory more exactly: the data needs {after} bytes instead of {before}"
        );
        if limit != 0 && after > limit {
            let needed = (after + after / 16).div_ceil(1 << 20);
            return Some(format!(
                "{why}, and --memory-max is {limit}. Delete data, or give all servers --memory-max {needed}MiB or more (without a restart: \
                 CONFIG SET maxmemory {needed}mb)"
            ));
        }
        let (node, _) = self.lowest_ceiling().filter(|(_, ceiling)| after > *ceiling)?;
        Some(format!(
            "{why}, and server {} has nearly no memory left. Delete data, or give it more memory",
            node.get()
        ))
    }

    /// Applies new settings for the memory limit and the eviction policy.
    pub(crate) fn limit_memory(&mut self, limit: OwnLimit, policy: EvictionPolicy) {
        if limit != self.memory_limit.own {
            self.memory_limit.set_in = Some(self.node.term());
        }
        (self.memory_limit.own, self.eviction.policy) = (limit, policy);
        self.choose_memory_limit();
    }

    pub(super) fn choose_memory_limit(&mut self) {
        self.fix_ceilings();
        if !self.is_leader() {
            return;
        }
        let limit = self.configured_limit();
        let ceiling = self.lowest_ceiling().map(|(_, ceiling)| ceiling);
        self.memory_limit.current = match (limit, ceiling) {
            (limit, None) => limit,
            (0, Some(ceiling)) => ceiling,
            (limit, Some(ceiling)) => limit.min(ceiling),
        };
        self.memory_limit.hard = ceiling.map(|ceiling| hard_limit(limit, ceiling));
    }

    /// The hard limit for the next entry with writes.
    pub(super) fn hard_limit(&self) -> Option<u64> {
        self.memory_limit.hard.filter(|_| self.machine.level() >= LEVEL_OF_HARD_LIMITS)
    }

    fn configured_limit(&self) -> u64 {
        let is_set = self.memory_limit.set_in == Some(self.node.term());
        if is_set { self.own_memory_limit() } else { self.limit_of_group() }
    }

    /// The limit that holds whatever the servers report that have not reported yet. `None` if those servers
    /// are a majority.
    fn assured_limit(&self) -> Option<u64> {
        if self.memory_limit.set_in == Some(self.node.term()) {
            return Some(self.own_memory_limit());
        }
        let limit_of = |node| self.limit_of(node).map(|limit| shifted(limit.at(self.machine.level())));
        self.node.membership().reached(limit_of).map(|it| it.wrapping_add(1))
    }

    /// The limit of the majority. A default limit rises only as far as the smallest disk has room.
    fn limit_of_group(&self) -> u64 {
        let level = self.machine.level();
        let of_memory = self.limit_of_majority(|limit| limit.of_memory_at(level));
        let Some((_, of_disks)) = self.smallest_disk() else { return of_memory };
        // A disk can lose room after the data has grown. A lower limit would then evict keys.
        let used = self.machine.memory().total();
        let allowed = if used > of_disks { self.memory_limit.in_log.unwrap_or(used) } else { 0 };
        of_memory.min(of_disks.max(allowed).max(self.limit_of_majority(|limit| limit.bytes)))
    }

    /// Among the servers whose disks lack room for their default limit, the one with the lowest limit, and
    /// that limit.
    fn smallest_disk(&self) -> Option<(NodeId, u64)> {
        let (level, MemoryLimit { own, others, .. }) = (self.machine.level(), &self.memory_limit);
        let of_members = others.iter().filter(|(node, _)| self.node.membership().contains(**node));
        let limits = of_members.map(|(node, limit)| (*node, limit)).chain([(self.node.id(), own)]);
        let held_down = limits.filter(|(_, limit)| limit.at(level) < limit.of_memory_at(level));
        held_down.map(|(node, limit)| (node, limit.at(level))).min_by_key(|(_, bytes)| *bytes)
    }

    /// The highest of these figures that a majority of the servers has. An unknown figure is assumed to be at
    /// least the limit in the log.
    fn limit_of_majority(&self, figure: impl Fn(OwnLimit) -> u64) -> u64 {
        let own = figure(self.memory_limit.own);
        sabotage!(limit_of_majority(own));
        let unknown =
            self.memory_limit.in_log.map_or(shifted(own), |in_log| shifted(in_log).max(shifted(own)));
        let limit_of = |node| self.limit_of(node).map_or(unknown, |limit| shifted(figure(limit)));
        self.node.membership().reached(limit_of).wrapping_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::hard_limit;

    #[test]
    fn the_hard_limit_leaves_room_above_the_limit_but_not_much_above_the_ceiling() {
        assert_eq!(hard_limit(5_600, 9_600), 6_400, "two thirds of the ceiling");
        assert_eq!(hard_limit(8_000, 9_600), 9_000, "an eighth above the limit");
        for limit in [0, 9_600, u64::MAX] {
            assert_eq!(hard_limit(limit, 9_600), 9_900, "a 32nd above the ceiling");
        }
        assert_eq!(hard_limit(u64::MAX, u64::MAX), u64::MAX);
    }
}
