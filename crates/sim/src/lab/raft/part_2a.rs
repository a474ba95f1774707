//! Part 2A of the tests of MIT 6.5840: elections.

use crate::lab::raft::checks::{ELECTION, demand};
use crate::lab::raft::cluster::Cluster;
use crate::lab::{Figure, Verdict};
use crate::world::schedule::MS;

/// One leader is elected, and stays leader. The MIT course only warns if the leader changes.
pub(crate) fn initial_election(seed: u64) -> Verdict {
    let mut cluster = Cluster::new(3, seed)?;
    let leader = cluster.one_leader()?;
    cluster.run_for(50 * MS)?;
    let term = cluster.one_term()?;
    demand(term.0 >= 1, || format!("the term is {term}"))?;
    cluster.run_for(2 * ELECTION)?;
    let later = cluster.one_term()?;
    demand(later == term, || format!("term {term} became {later} without a failure"))?;
    let still = cluster.one_leader()?;
    demand(still == leader, || format!("n{} took over from n{} without a failure", still + 1, leader + 1))?;
    // An election takes two pre-votes and two votes. A second candidate may start within the same 2 ms, so
    // our limit allows for two candidates.
    let campaigns = cluster.traffic.campaigns;
    Ok(cluster.figures(0, vec![Figure::of_ours("campaign messages", campaigns, 8)]))
}

/// A leader is disconnected and replaced, and its return causes no further election. Without a majority there
/// is no leader.
pub(crate) fn re_election(seed: u64) -> Verdict {
    let mut cluster = Cluster::new(3, seed)?;
    let first = cluster.one_leader()?;
    cluster.disconnect(first);
    let second = cluster.one_leader()?;
    let term = cluster.one_term()?;
    cluster.connect(first);
    let leader = cluster.one_leader()?;
    let after = cluster.one_term()?;
    // Because of pre-vote, the old leader returns without an election.
    demand((leader, after) == (second, term), || {
        format!(
            "the return of the old leader changed the leader: n{}@{term} to n{}@{after}",
            second + 1,
            leader + 1
        )
    })?;
    cluster.disconnect(leader);
    cluster.disconnect(leader + 1);
    cluster.run_for(2 * ELECTION)?;
    cluster.no_leader()?;
    cluster.connect(leader + 1);
    cluster.one_leader()?;
    cluster.connect(leader);
    cluster.one_leader()?;
    Ok(cluster.figures(0, Vec::new()))
}

/// Three of seven servers are disconnected again and again; there is always a leader.
pub(crate) fn many_elections(seed: u64) -> Verdict {
    const SERVERS: usize = 7;
    let mut cluster = Cluster::new(SERVERS, seed)?;
    cluster.one_leader()?;
    for _ in 1..10 {
        let cut: [usize; 3] = std::array::from_fn(|_| cluster.prng.index(SERVERS));
        cut.iter().for_each(|server| cluster.disconnect(*server));
        cluster.one_leader()?;
        cut.iter().for_each(|server| cluster.connect(*server));
    }
    cluster.one_leader()?;
    Ok(cluster.figures(0, Vec::new()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::Violation;

    /// Proves that the checks for a leader and for an agreement can fail.
    #[test]
    fn a_cluster_without_a_majority_has_no_leader() -> Result<(), Violation> {
        let mut cluster = Cluster::new(3, 1)?;
        cluster.disconnect(0);
        cluster.disconnect(1);
        assert!(cluster.one_leader().is_err());
        assert!(cluster.one(1, true).is_err());
        Ok(())
    }
}
