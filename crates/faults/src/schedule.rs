//! The faults of a run with their times. They depend only on the seed, so all set-ups with the same kind of
//! schedule get the same faults.

mod dense;

use quorate_sim::world::prng::Prng;
use serde::Serialize;

use crate::forwarders::{Paths, Trouble};
use crate::setup::{Schedule, Setup};

/// The time without faults at the beginning and at the end of the load.
pub(crate) const CALM_MS: u64 = 1_000;
/// The limits of the time between the beginnings of two faults.
const GAP_MS: (u64, u64) = (1_500, 3_000);
/// The limits of the length of a fault. Most faults outlast a failover, and many overlap with the next fault.
const LENGTH_MS: (u64, u64) = (1_500, 4_000);
/// The limits of the time for which all machines are down. The next fault finds them running.
const ALL_DOWN_MS: (u64, u64) = (200, 700);
/// The share of kills, freezes and cut links that hit a leader. A partition always does.
const LEADER_SHARE: f64 = 0.75;

const _: () = assert!(ALL_DOWN_MS.1 < GAP_MS.0);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FaultKind {
    /// SIGKILL for one machine, and a later start.
    Kill,
    KillAll,
    /// SIGSTOP for one machine, and SIGCONT later.
    Freeze,
    /// A minority of the machines cannot reach the other machines.
    Partition,
    /// Two machines cannot reach each other, but both reach all other machines.
    CutLink,
    /// A fault in the forwarders.
    Connections {
        trouble: Trouble,
        paths: Paths,
    },
}

/// The machine that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// A leader, or a running machine if none leads.
    Leader,
    Running,
    /// A machine that may also be frozen or down.
    Any,
}

/// The standard schedule has these faults, in a random order.
const KINDS: [FaultKind; 6] = [
    FaultKind::Kill,
    FaultKind::KillAll,
    FaultKind::Freeze,
    FaultKind::Partition,
    FaultKind::Partition,
    FaultKind::CutLink,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlannedFault {
    pub(crate) kind: FaultKind,
    /// The time since the previous fault began.
    pub(crate) after_ms: u64,
    pub(crate) length_ms: u64,
    pub(crate) target: Target,
}

pub(crate) fn draw(setup: &Setup, prng: &mut Prng) -> Vec<PlannedFault> {
    match setup.schedule {
        Schedule::Standard => standard(prng),
        Schedule::Dense { seconds } => dense::draw(prng, seconds * 1_000, setup.client.count()),
        Schedule::Calm { .. } => Vec::new(),
    }
}

fn standard(prng: &mut Prng) -> Vec<PlannedFault> {
    let mut kinds = KINDS;
    prng.shuffle(&mut kinds);
    let plan = |(number, kind)| {
        let (min, max) = if kind == FaultKind::KillAll { ALL_DOWN_MS } else { LENGTH_MS };
        let after_ms = if number == 0 { CALM_MS } else { prng.between(GAP_MS.0, GAP_MS.1) };
        let length_ms = prng.between(min, max);
        let hits_leader = kind == FaultKind::Partition || prng.chance(LEADER_SHARE);
        let target = if hits_leader { Target::Leader } else { Target::Running };
        PlannedFault { kind, after_ms, length_ms, target }
    };
    kinds.into_iter().enumerate().map(plan).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_decides_the_faults_and_has_every_kind() {
        let of = |seed| standard(&mut Prng::new(seed));
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
        for seed in 0..100 {
            let kinds: BTreeSet<_> = of(seed).iter().map(|fault| fault.kind).collect();
            assert_eq!(kinds, KINDS.into());
        }
    }

    #[test]
    fn the_faults_of_the_published_results_do_not_change() {
        let plan = standard(&mut Prng::new(1));
        let times: Vec<_> = plan.iter().map(|fault| (fault.after_ms, fault.length_ms)).collect();
        assert_eq!(
            times,
            [(1000, 1859), (2072, 3668), (2328, 667), (2900, 3173), (2836, 1701), (1568, 1659)]
        );
    }
}
