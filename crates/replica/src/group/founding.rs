//! The first entries in the log of a cluster: its format level, its limits, and the seed of its key hashes.

use quorate_keyspace::Placement;
use quorate_raft::{Input, Term};

use super::Group;
use crate::config::{Config, check_placement};
use crate::event::Outbox;
use crate::machine::entry::{self, FoundingEntry};
use quorate_keyspace::levels::LEVEL_FIRST;

/// A log with fewer entries than this number belongs to a cluster that is just being founded.
const NEW_CLUSTER_ENTRIES: u64 = 100;

/// What this server proposes if it founds the cluster.
#[derive(Debug)]
pub(super) struct FoundingProposal {
    pub(super) entry: FoundingEntry,
    level: u16,
    /// The term in which this leader has proposed the entry.
    proposed: Option<Term>,
}

impl FoundingProposal {
    /// `level` is the format level at which the cluster begins; `None` if the version of a member is unknown.
    pub(super) fn new(config: &Config, level: Option<u16>) -> Self {
        let entry =
            FoundingEntry { seed: config.seed, limits: config.founding_limits, placement: config.placement };
        Self { entry, level: level.unwrap_or(LEVEL_FIRST), proposed: None }
    }
}

impl Group {
    /// Stops a server whose settings name another group than its state.
    pub(super) fn check_placement(&self, out: &mut Outbox) {
        if self.machine.limits().is_some()
            && let Err(why) = check_placement(self.founding.entry.placement, self.machine.own_placement())
        {
            out.actions.halt.get_or_insert(why);
        }
    }

    /// Makes sure that the founding entry comes before the first batch. If no founding entry is applied yet,
    /// this leader proposes one; a second founding entry has no effect. Returns whether batches may be
    /// proposed.
    pub(super) fn propose_founding(&mut self, out: &mut Outbox) -> bool {
        let term = Some(self.node.term());
        if self.machine.limits().is_some() || self.founding.proposed == term {
            return true;
        }
        let placement = self.founding.entry.placement;
        if placement.sharding().splits() > 0 {
            let group = placement.group();
            out.actions.halt = Some(format!(
                "group {group} has no data, and only a split can create it: check --group and --groups"
            ));
            return false;
        }
        if self.founding.level > LEVEL_FIRST {
            // After a restart, the founding entry may be in the log without being applied yet. Then the
            // format level must stay as it is, because the operator may be in the middle of an upgrade.
            let is_new = self.node.last().index.0 < NEW_CLUSTER_ENTRIES;
            let level = if is_new { self.founding.level } else { LEVEL_FIRST };
            // The format level comes first, so that every founded cluster has a format level. If this entry
            // is lost, the next leader proposes both entries again.
            self.step(Input::Propose { payload: entry::level(level) }, out);
        }
        // One group begins without the rules of sharding, also behind a proxy.
        let placement = if placement.groups() == 1 { Placement::ALONE } else { placement };
        let payload = entry::founding(&FoundingEntry { placement, ..self.founding.entry });
        let is_taken = matches!(self.step(Input::Propose { payload }, out), Some(Ok(_)));
        if is_taken {
            self.founding.proposed = term;
        }
        is_taken
    }
}
