//! A leader that knows the replicated time does not remove itself before a majority of the remaining voters
//! knows that time, too. A server *knows* the time if it can tell how much time has passed since the latest
//! entry. A server that has just started cannot.
//!
//! Otherwise the wall clocks of those voters would decide, and the time could jump although a server knew it
//! all along. [`super::replicated_time`] cannot see this, because it allows a jump whenever a majority of the
//! members does not know the time.

use std::collections::BTreeMap;

use quorate_raft::{Membership, Term};

use super::{Violation, violation};
use crate::world::host::{host_of, node_id};
use crate::world::network::HostIndex;
use crate::world::schedule::Micros;

/// For each server, since when it has known the replicated time, or until when it knew that time.
#[derive(Debug)]
pub struct TimeHandover {
    knowledge: Vec<Knowledge>,
    /// When the first server entered each term.
    began: BTreeMap<Term, Micros>,
}

#[derive(Clone, Copy, Debug)]
enum Knowledge {
    Since(Micros),
    Until(Micros),
}

impl TimeHandover {
    pub fn new(hosts: usize) -> Self {
        Self { knowledge: vec![Knowledge::Until(0); hosts], began: BTreeMap::new() }
    }

    /// Records whether a server knows the replicated time, after a step or a crash.
    pub fn knows(&mut self, host: HostIndex, knows: bool, now: Micros) {
        self.knowledge[host] = match (self.knowledge[host], knows) {
            (Knowledge::Until(_), true) => Knowledge::Since(now),
            (Knowledge::Since(_), false) => Knowledge::Until(now),
            (unchanged, _) => unchanged,
        };
    }

    /// Records that a server is in this term.
    pub fn entered(&mut self, term: Term, now: Micros) {
        self.began.entry(term).or_insert(now);
    }

    /// Checks the leader of this term, which has ended a joint configuration with the membership `next`.
    ///
    /// # Errors
    /// If the leader leaves, and most of the voters that stay cannot have told it in this term that they know
    /// the time.
    pub fn settled(&self, (leader, term): (HostIndex, Term), next: &Membership) -> Result<(), Violation> {
        let Some(began) = self.began.get(&term).copied() else { return Ok(()) };
        let leader_knew = matches!(self.knowledge[leader], Knowledge::Since(since) if since < began);
        let has_known =
            |id| !matches!(self.knowledge.get(host_of(id)), Some(Knowledge::Until(until)) if *until < began);
        if !leader_knew || next.is_voter(node_id(leader)) || next.reached(has_known) {
            return Ok(());
        }
        let details = format!(
            "n{} leaves in term {term}, although the voters that stay do not know how much time has passed",
            leader + 1
        );
        violation("replicated time", details)
    }
}
