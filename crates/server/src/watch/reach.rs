//! How many servers may fail before the cluster stops. A leader must reach a majority, so during a partition
//! a majority of live servers is not always enough.

use std::time::Duration;

use quorate_basis::wording;
use quorate_raft::NodeId;
use quorate_replica::Status;
use quorate_replica::cluster::members::quorum;

use crate::peers::reports::Heard;
use crate::server::Server;
use crate::watch::diagnosis::missing;

/// Within this time after a server starts, all other servers have connected to it and have reported that.
const FOUND_WITHIN: Duration = Duration::from_secs(4);

/// The voters that take part, and which of them reach each other.
pub(crate) struct Reach {
    voters: usize,
    /// The voters that take part, in ascending order.
    up: Vec<NodeId>,
    /// For each server in `up`, a bit mask of the servers to which it is connected in both directions.
    reached: Vec<u32>,
}

impl Reach {
    fn new(voters: usize, up: Vec<NodeId>, reaches: impl Fn(NodeId, NodeId) -> bool) -> Self {
        let both = |from: NodeId, to: NodeId| from == to || reaches(from, to) && reaches(to, from);
        let bits = |from: &NodeId| {
            up.iter().enumerate().map(|(place, to)| u32::from(both(*from, *to)) << place).sum()
        };
        let reached = up.iter().map(bits).collect();
        Self { voters, up, reached }
    }

    /// The connections between the voters, according to their reports.
    pub(crate) fn of(server: &Server, status: &Status) -> Self {
        let lost = missing(server, status);
        let up = status.members.iter().copied().filter(|id| !lost.contains(id)).collect();
        let reports = server.peers.reports.all();
        let reaches = |from: NodeId, to: NodeId| {
            let told = reports.get(&from).map(|heard| &heard.report.reaches);
            // After a server starts, the other servers need some time to connect to it and to report that.
            let has_just_come = |id| {
                let uptime =
                    |heard: &Heard| Duration::from_secs(heard.report.uptime_s).min(heard.since.elapsed());
                reports.get(&id).is_some_and(|heard| uptime(heard) < FOUND_WITHIN)
            };
            has_just_come(from) || has_just_come(to) || told.is_none_or(|reached| reached.contains(&to.get()))
        };
        Self::new(status.members.len(), up, reaches)
    }

    /// Whether a leader is possible among these servers.
    fn can_serve(&self, alive: u32) -> bool {
        let is_leader = |(place, reached): (usize, &u32)| {
            alive >> place & 1 == 1 && (reached & alive).count_ones() as usize >= quorum(self.voters)
        };
        self.reached.iter().enumerate().any(is_leader)
    }

    /// Returns how many arbitrary servers may fail. Also returns a smallest set of servers, as a bit mask,
    /// whose failure would stop the cluster.
    fn limit(&self) -> (usize, Option<u32>) {
        let all = (1_u32 << self.up.len()) - 1;
        for count in 0..=self.up.len() {
            let is_decisive =
                |failed: &u32| failed.count_ones() as usize == count && !self.can_serve(all & !failed);
            if let Some(failed) = (0..=all).find(is_decisive) {
                return (count.saturating_sub(1), Some(failed));
            }
        }
        (self.up.len(), None)
    }

    /// How many servers may fail, whichever they are.
    pub(crate) fn may_fail(&self) -> usize {
        self.limit().0
    }

    /// The advice for the operator if the cluster tolerates fewer failures because some live servers cannot
    /// reach each other.
    pub(crate) fn problem(&self) -> Option<String> {
        let (may_fail, failed) = self.limit();
        if may_fail >= self.up.len().saturating_sub(quorum(self.voters)) {
            return None;
        }
        let is_in = |servers: u32| {
            let members = self.up.iter().enumerate().filter(move |(place, _)| servers >> place & 1 == 1);
            members.map(|(_, id)| id.get())
        };
        // If no leader is possible now, there is nothing to lose, or the servers have just started and have
        // not heard each other.
        let failed = failed.filter(|failed| *failed != 0)?;
        let all = (1_u32 << self.up.len()) - 1;
        let apart = self.reached.iter().enumerate().find(|(_, reached)| **reached != all)?;
        let (from, to) = (is_in(1 << apart.0), is_in(all & !apart.1));
        Some(format!(
            "{} and {} cannot reach each other, so the cluster stops if {} fails. Repair the network between them, or their names and \
             certificates",
            wording::servers(from),
            wording::servers(to),
            wording::servers(is_in(failed))
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reach(voters: usize, up: &[u64], cut: &[(u64, u64)]) -> Reach {
        let up = up.iter().map(|id| NodeId::new(*id).unwrap()).collect();
        Reach::new(voters, up, |from, to| !cut.contains(&(from.get(), to.get())))
    }

    #[test]
    fn a_majority_that_cannot_talk_does_not_count() {
        for (reach, may_fail) in [
            (reach(3, &[1, 2, 3], &[]), 1),
            (reach(3, &[1, 2, 3], &[(3, 1)]), 0),
            (reach(3, &[1, 2], &[]), 0),
            (reach(5, &[1, 2, 3, 4, 5], &[(1, 2)]), 2),
            (reach(5, &[1, 2, 3, 4, 5], &[(1, 2), (3, 4)]), 2),
            (reach(5, &[1, 2, 3, 4, 5], &[(1, 2), (2, 3), (3, 1)]), 1),
            (reach(1, &[1], &[]), 0),
            (reach(7, &[1, 2, 3, 4, 5, 6, 7], &[]), 3),
        ] {
            assert_eq!(reach.may_fail(), may_fail, "{:?} {:?}", reach.up, reach.reached);
        }
    }

    #[test]
    fn the_decisive_server_is_named() {
        let problem = reach(3, &[1, 2, 3], &[(3, 1)]).problem().unwrap();
        let text = "server 1 and server 3 cannot reach each other, so the cluster stops if server 2 fails. ";
        assert!(problem.starts_with(text), "{problem}");
        assert_eq!(reach(3, &[1, 2, 3], &[]).problem(), None);
        assert_eq!(reach(3, &[1, 2], &[]).problem(), None, "the missing server is another problem");
        assert_eq!(reach(5, &[1, 2, 3, 4, 5], &[(1, 2)]).problem(), None);
        assert_eq!(reach(3, &[1, 2, 3], &[(1, 2), (2, 3), (3, 1)]).problem(), None, "after a start");
    }
}
