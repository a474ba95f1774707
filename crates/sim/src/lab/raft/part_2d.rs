//! Part 2D of the tests of MIT 6.5840: snapshots. Each server takes a snapshot every ten commands, so its log
//! stays short.

use quorate_raft::Index;

use crate::invariants::Violation;
use crate::lab::raft::checks::demand;
use crate::lab::raft::cluster::Cluster;
use crate::lab::{Figure, Verdict};

const SERVERS: usize = 3;

/// The number of commands between two snapshots.
const EVERY: usize = 10;

const ROUNDS: usize = 30;

/// What happens to one server in each round.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    None,
    CutOff,
    Crashes,
}

/// The course's `snapcommon`: in each round a server falls behind and catches up.
fn rounds(seed: u64, victims: Victim, is_unreliable: bool) -> Verdict {
    let mut cluster = Cluster::of_snapshots(SERVERS, EVERY, seed)?;
    cluster.network.is_unreliable = is_unreliable;
    cluster.one(SERVERS, true)?;
    let mut leader = cluster.one_leader()?;
    for round in 0..ROUNDS {
        let next = (leader + 1) % SERVERS;
        let (victim, sender) = if round % 3 == 1 { (leader, next) } else { (next, leader) };
        match victims {
            Victim::None => {}
            Victim::CutOff => {
                cluster.disconnect(victim);
                cluster.one(SERVERS - 1, true)?;
            }
            Victim::Crashes => {
                cluster.crash(victim);
                cluster.one(SERVERS - 1, true)?;
            }
        }
        for _ in 0..EVERY / 2 + cluster.prng.index(EVERY) {
            let command = cluster.command(8);
            // As in the MIT course, the server need not be the leader.
            cluster.propose(sender, &command)?;
        }
        if victims == Victim::None {
            cluster.one(SERVERS, true)?;
        } else {
            cluster.one(SERVERS - 1, true)?;
            comes_back(&mut cluster, victim)?;
            leader = cluster.one_leader()?;
        }
    }
    let installed = (0..SERVERS).map(|server| cluster.installed(server)).sum();
    let offers = cluster.traffic.offers;
    let snapshots = if victims == Victim::None {
        // No server is behind for longer than a message takes.
        vec![Figure::of_ours("snapshots offered", offers, 0)]
    } else {
        vec![Figure::seen("snapshots installed", installed).at_least(ROUNDS as u64 / 3)]
    };
    let agreement_ms = match (victims, is_unreliable) {
        (Victim::CutOff, _) => DEPOSED_AGREEMENT_MS,
        (Victim::None | Victim::Crashes, true) => UNRELIABLE_AGREEMENT_MS,
        (Victim::None | Victim::Crashes, false) => AGREEMENT_MS,
    };
    finished(&cluster, agreement_ms, snapshots)
}

/// Our time limit for an agreement. It allows for an election with a split vote, and for sending the missing
/// snapshot or entries.
const AGREEMENT_MS: u64 = 1_100;

/// Our time limit for an agreement if the messages about a snapshot can be lost.
const UNRELIABLE_AGREEMENT_MS: u64 = 2_100;

/// Our time limit for an agreement if the test driver may propose to a leader that was disconnected and is
/// about to learn that it was replaced. Then the command is proposed again after 2 s.
const DEPOSED_AGREEMENT_MS: u64 = 3_100;

fn finished(cluster: &Cluster, agreement_ms: u64, mut list: Vec<Figure>) -> Verdict {
    // The course demands less than 2,000 bytes. Our limit has room for the commands of one round, the
    // commands before the next snapshot, and no-ops.
    list.insert(0, Figure::new("largest log, bytes", cluster.largest_log, 1_999, 1_200).at_least(1));
    Ok(cluster.figures(agreement_ms, list))
}

/// The server returns and catches up. It must use a snapshot if no other server has the missing entries.
fn comes_back(cluster: &mut Cluster, victim: usize) -> Result<(), Violation> {
    let others = (0..SERVERS).filter(|server| *server != victim);
    let gone: Index = others.map(|server| cluster.gone_up_to(server)).min().unwrap_or_default();
    let needs_one = cluster.last_on_disk(victim) < gone;
    let before = cluster.installed(victim);
    cluster.restore(victim)?;
    cluster.one(SERVERS, true)?;
    demand(!needs_one || cluster.installed(victim) > before, || {
        format!(
            "n{} returned without a snapshot, although no other server has the log up to {gone}",
            victim + 1
        )
    })
}

/// No server falls behind: the log stays short, and no snapshot is sent.
pub(crate) fn basic(seed: u64) -> Verdict {
    rounds(seed, Victim::None, false)
}

/// A server that was disconnected needs a snapshot.
pub(crate) fn install(seed: u64) -> Verdict {
    rounds(seed, Victim::CutOff, false)
}

/// A server that was disconnected needs a snapshot, over an unreliable network.
pub(crate) fn install_unreliable(seed: u64) -> Verdict {
    rounds(seed, Victim::CutOff, true)
}

/// A server that crashed needs a snapshot.
pub(crate) fn install_crash(seed: u64) -> Verdict {
    rounds(seed, Victim::Crashes, false)
}

/// A server that crashed needs a snapshot, over an unreliable network.
pub(crate) fn install_unreliable_crash(seed: u64) -> Verdict {
    rounds(seed, Victim::Crashes, true)
}

fn all_restart(cluster: &mut Cluster) -> Result<(), Violation> {
    (0..SERVERS).for_each(|server| cluster.crash(server));
    cluster.restore_all()
}

/// All servers crash five times; the index never goes back.
pub(crate) fn all_crash(seed: u64) -> Verdict {
    let mut cluster = Cluster::of_snapshots(SERVERS, EVERY, seed)?;
    cluster.one(SERVERS, true)?;
    for _ in 0..5 {
        for _ in 0..EVERY / 2 + cluster.prng.index(EVERY) {
            cluster.one(SERVERS, true)?;
        }
        let before = cluster.one(SERVERS, true)?;
        all_restart(&mut cluster)?;
        let after = cluster.one(SERVERS, true)?;
        demand(after > before, || format!("the index fell from {before} to {after}"))?;
    }
    finished(&cluster, AGREEMENT_MS, Vec::new())
}

/// All servers crash twice after a snapshot; its state must survive both times.
pub(crate) fn init(seed: u64) -> Verdict {
    let mut cluster = Cluster::of_snapshots(SERVERS, EVERY, seed)?;
    cluster.one(SERVERS, true)?;
    for _ in 0..=EVERY {
        cluster.one(SERVERS, true)?;
    }
    demand((0..SERVERS).all(|server| cluster.gone_up_to(server) > Index::ZERO), || {
        "a server has no snapshot".to_owned()
    })?;
    all_restart(&mut cluster)?;
    cluster.one(SERVERS, true)?;
    all_restart(&mut cluster)?;
    let index = cluster.one(SERVERS, true)?;
    // The first command, eleven more, and one after each crash.
    demand(index == EVERY + 4, || format!("the last command got index {index}"))?;
    finished(&cluster, AGREEMENT_MS, Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Proves that the check of the log's size can fail.
    #[test]
    fn a_log_without_snapshots_exceeds_the_limit() -> Result<(), Violation> {
        let mut cluster = Cluster::of_snapshots(SERVERS, 1_000, 1)?;
        for _ in 0..100 {
            cluster.one(SERVERS, true)?;
        }
        let figures = finished(&cluster, AGREEMENT_MS, Vec::new())?;
        assert!(figures.list.iter().any(|figure| !figure.is_within()), "{:?}", figures.list);
        Ok(())
    }
}
