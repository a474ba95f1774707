//! Committed entries never change, and they are on the disks of a majority as soon as any server considers
//! them committed (Raft paper §5.3, §5.4; thesis §3.6, §3.8).
//!
//! A write is acknowledged only after it is committed. So this also checks that acknowledged writes are
//! durable, as early as possible.

use std::sync::Arc;

use quorate_raft::{Index, Membership, Role};

use super::members::{Members, Named};
use super::{View, Violation, violation};
use crate::checks::ledger::{Chain, HostLedger, Ledger};
use crate::world::network::HostIndex;

/// The committed log of the cluster.
#[derive(Debug, Default)]
pub struct Committed {
    chains: Vec<Chain>,
}

impl Committed {
    /// The highest index that any server has considered committed.
    pub fn index(&self) -> Index {
        Index(self.chains.len() as u64)
    }

    pub fn begin_behind(&mut self, index: Index) {
        self.chains.resize(index.0 as usize, Chain::EMPTY);
    }

    pub fn chain_at(&self, index: Index) -> Option<Chain> {
        match index.0 {
            0 => Some(Chain::EMPTY),
            at => self.chains.get(at as usize - 1).copied(),
        }
    }

    pub fn stepped(&mut self, view: View, ledger: &Ledger, members: &Members) -> Result<(), Violation> {
        let log = &ledger.host(view.host).log;
        let known = view.commit.min(self.index());
        if !log.holds(known, self.chain_at(known)) {
            return violation(
                "committed never changes",
                format!("{view}: its log differs at or below {known}"),
            );
        }
        if view.commit <= self.index() {
            return Ok(());
        }
        let before = self.index();
        while self.index() < view.commit {
            let next = self.index().next();
            let Some(chain) = log.chain_at(next) else {
                return violation(
                    "committed never changes",
                    format!("{view}: its log ends before its commit index"),
                );
            };
            self.chains.push(chain);
        }
        // An entry that changes the members needs a majority of the new members. Each such entry is checked
        // by itself, because the leader may have appended the next change in the same step.
        let fresh = log.memberships().iter().filter(|(index, _)| *index > before && *index <= view.commit);
        for (index, membership) in fresh {
            self.check_decided(view, *index, &[membership], ledger, members)?;
        }
        let mut may_decide = members.latest_of_log(log, view.commit);
        if view.role != Role::Leader {
            // The leader has committed the entry first, possibly under a membership that lies after the end
            // of this log.
            may_decide.extend(members.to_count(ledger));
        }
        self.check_decided(view, view.commit, &may_decide, ledger, members)
    }

    /// Checks that at least one of these memberships has a majority whose disks hold the log up to `index`. A
    /// disk that a fault has destroyed counts too, because its server may have acknowledged the entry before.
    fn check_decided(
        &self,
        view: View,
        index: Index,
        may_decide: &[&Arc<Membership>],
        ledger: &Ledger,
        members: &Members,
    ) -> Result<(), Violation> {
        let chain = self.chain_at(index);
        let holds = |host: HostIndex| {
            let HostLedger { durable_log, lost_log, .. } = ledger.host(host);
            [durable_log, lost_log].iter().any(|log| log.holds(index, chain))
        };
        if may_decide.iter().any(|membership| members.decides(membership, holds)) {
            return Ok(());
        }
        let holders = (0..ledger.hosts()).filter(|host| holds(*host)).map(|host| format!("n{}", host + 1));
        let details = format!(
            "{view}: {index} is committed, but only on the disks of {}; the members are {}",
            holders.collect::<Vec<_>>().join(" "),
            may_decide
                .iter()
                .map(|membership| Named(membership).to_string())
                .collect::<Vec<_>>()
                .join(", or "),
        );
        violation("durability", details)
    }
}
