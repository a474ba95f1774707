//! The first entries in the log of a cluster: its format level, its limits, and the seed of its key hashes.

use quorate_keyspace::Placement;
use quorate_raft::{Input, NodeId, Term};

use super::Group;
use crate::cluster::versions::Programs;
use crate::config::{Config, check_placement};
use crate::event::Outbox;
use crate::machine::entry::{self, FoundingEntry};

/// What this server proposes if it founds the cluster.
#[derive(Debug)]
pub(super) struct FoundingProposal {
    pub(super) entry: FoundingEntry,
    /// The term in which this leader has proposed the entry.
    proposed: Option<Term>,
    /// A member whose version this leader did not know when it last tried to found the cluster.
    unknown: Option<NodeId>,
}

impl FoundingProposal {
    pub(super) fn new(config: &Config) -> Self {
        let entry =
            FoundingEntry { seed: config.seed, limits: config.founding_limits, placement: config.placement };
        Self { entry, proposed: None, unknown: None }
    }
}

impl Group {
    /// Stops a server whose settings name another group than its state.
    pub(super) fn check_placement(&self, out: &mut Outbox) {
        if self.machine.is_founded()
            && let Err(why) = check_placement(self.founding.entry.placement, self.machine.own_placement())
        {
            out.actions.halt.get_or_insert(why);
        }
    }

    /// Whether this server leads, and its state has all entries of earlier leaders.
    pub(super) fn leads_with_whole_state(&self) -> bool {
        let applied = self.node.applied();
        let is_own = |index| self.node.term_at(index) == Some(self.node.term());
        self.is_leader() && (is_own(applied) || is_own(applied.next()))
    }

    /// Whether the founding entry comes before this leader's next entry.
    pub(super) fn has_founding_entry(&self) -> bool {
        self.machine.is_founded() || self.founding.proposed == Some(self.node.term())
    }

    /// Proposes the format level and the founding entry, if the log has no founding entry.
    pub(super) fn propose_founding(&mut self, programs: &Programs, out: &mut Outbox) {
        // After a restart, the founding entry may be in the log without being applied yet. Then the format
        // level must stay as it is, because the operator may be in the middle of an upgrade.
        if self.has_founding_entry() || !self.may_found() {
            return;
        }
        let placement = self.founding.entry.placement;
        if placement.sharding().splits() > 0 {
            let group = placement.group();
            out.actions.halt = Some(format!(
                "group {group} has no data, and only a split can create it: check --group and --groups"
            ));
            return;
        }
        let level = founding_level(programs, self.node.membership().others(out.id));
        self.founding.unknown = level.err();
        let Ok(level) = level else { return };
        // The format level comes first, so that every founded cluster has a format level. If this entry is
        // lost, the next leader proposes both entries again.
        let Some(Ok(_)) = self.step(Input::Propose { payload: entry::level(level) }, out) else { return };
        // One group begins without the rules of sharding, also behind a proxy.
        let placement = if placement.groups() == 1 { Placement::ALONE } else { placement };
        let payload = entry::founding(&FoundingEntry { placement, ..self.founding.entry });
        if let Some(Ok(_)) = self.step(Input::Propose { payload }, out) {
            self.founding.proposed = Some(self.node.term());
        }
    }

    fn may_found(&self) -> bool {
        sabotage!(may_found(self));
        self.leads_with_whole_state()
    }

    /// Whether this server has applied all that its leader has sent, and the founding entry was not among it.
    pub(crate) fn awaits_founding(&self) -> bool {
        let last = self.node.last();
        !self.machine.is_founded() && self.node.applied() == last.index && last.term == self.node.term()
    }

    /// Why this leader cannot found the cluster.
    pub(crate) fn founding_obstacle(&self) -> Option<String> {
        let unknown = self.founding.unknown.filter(|_| self.is_leader() && !self.has_founding_entry())?;
        Some(format!(
            "the cluster is not founded yet, and waits for server {}. Start that server, with an empty data \
             directory if it has lost its own",
            unknown.get()
        ))
    }
}

/// The format level at which a cluster begins.
///
/// # Errors
/// A member that has not connected since this server started. It may run the previous release, and could then
/// never join. If the cluster began at the level of that release instead, it would stay there unnoticed.
fn founding_level(programs: &Programs, others: impl IntoIterator<Item = NodeId>) -> Result<u16, NodeId> {
    let level = programs.level_of_nodes(others);
    sabotage!(founding_level(level));
    level
}
