//! The dense schedule: many short faults, among them those of single connections.

use std::iter::repeat_n;

use quorate_sim::world::prng::Prng;

use super::{FaultKind, PlannedFault, Target};
use crate::forwarders::{Direction, Paths, Trouble};

/// In each interval of this length some kinds of faults are off and others frequent.
const STRETCH_MS: u64 = 15_000;
/// The limits of the average time between two faults.
const GAP_MS: (u64, u64) = (250, 1_200);
/// The share of the faults of a machine that hit a leader.
const LEADER_SHARE: f64 = 0.6;

const FORWARD: &[Direction] = &[Direction::Forward];
const BACK: &[Direction] = &[Direction::Back];
const BOTH: &[Direction] = &[Direction::Forward, Direction::Back];

#[derive(Clone, Copy)]
enum Choice {
    Kill,
    KillAll,
    Freeze,
    Cut,
    Break,
    Hold,
    Delay,
    SleepingLeader,
}

/// How often each choice is made, compared with the others.
const WEIGHTS: [(Choice, usize); 8] = [
    (Choice::Kill, 6),
    (Choice::KillAll, 1),
    (Choice::Freeze, 4),
    (Choice::Cut, 6),
    (Choice::Break, 3),
    (Choice::Hold, 7),
    (Choice::Delay, 5),
    (Choice::SleepingLeader, 5),
];

/// All faults end within `length_ms`.
pub(super) fn draw(prng: &mut Prng, length_ms: u64, clients: u32) -> Vec<PlannedFault> {
    let (mut plan, mut at_ms) = (Vec::new(), 0);
    loop {
        let stretch = at_ms / STRETCH_MS;
        // All kinds are possible in the first interval, so that even a short run has them.
        let mut factor = || if stretch == 0 { 1 } else { [0, 1, 1, 3][prng.below(4) as usize] };
        let choices: Vec<_> =
            WEIGHTS.iter().flat_map(|(it, weight)| repeat_n(*it, weight * factor())).collect();
        let gap_ms = prng.between(GAP_MS.0, GAP_MS.1);
        while at_ms / STRETCH_MS == stretch
            && let Some(&choice) = prng.pick(&choices)
        {
            let after_ms = prng.between(1, 2 * gap_ms);
            for fault in faults(choice, after_ms, clients, prng) {
                at_ms += fault.after_ms;
                let Some(left_ms) = length_ms.checked_sub(at_ms) else { return plan };
                plan.push(PlannedFault { length_ms: fault.length_ms.min(left_ms), ..fault });
            }
        }
    }
}

fn faults(choice: Choice, after_ms: u64, clients: u32, prng: &mut Prng) -> Vec<PlannedFault> {
    let paths = paths(clients, prng);
    let directions = [FORWARD, FORWARD, BACK, BOTH][prng.below(4) as usize];
    let on_paths = |trouble| FaultKind::Connections { trouble, paths };
    let kind = match choice {
        Choice::Kill => FaultKind::Kill,
        Choice::KillAll => FaultKind::KillAll,
        Choice::Freeze => FaultKind::Freeze,
        Choice::Cut => on_paths(Trouble::Cut),
        Choice::Break => on_paths(Trouble::Break),
        Choice::Hold => on_paths(Trouble::Hold { directions, loses: prng.chance(0.4) }),
        Choice::Delay => {
            on_paths(Trouble::Delay { directions, by_ms: [5, 40, 150, 600][prng.below(4) as usize] })
        }
        Choice::SleepingLeader => return sleeping_leader(after_ms, prng).into(),
    };
    let length_ms = if matches!(choice, Choice::Break) { 0 } else { length_ms(prng) };
    let target = if prng.chance(LEADER_SHARE) { Target::Leader } else { Target::Any };
    vec![PlannedFault { kind, after_ms, length_ms, target }]
}

fn paths(clients: u32, prng: &mut Prng) -> Paths {
    let client = prng.below(clients.into()) as u32;
    match prng.below(10) {
        0 | 1 => Paths::Link,
        2 => Paths::From,
        3 => Paths::To,
        4 | 5 => Paths::Around,
        6 => Paths::All,
        7 => Paths::FromClients,
        8 => Paths::OfClient(client),
        _ => Paths::FromClient(client),
    }
}

/// Mostly short; some are longer than an election, and a few longer than a request.
fn length_ms(prng: &mut Prng) -> u64 {
    match prng.below(10) {
        0..=4 => prng.between(20, 600),
        5..=8 => prng.between(600, 2_500),
        _ => prng.between(2_500, 6_000),
    }
}

/// The leader is frozen. When it wakes, it does not know that it was replaced, and requests of clients wait
/// in its sockets. It hears nothing, or receives old messages first and the news about its successor later.
/// Its connections are affected shortly before the freeze, while it still leads.
fn sleeping_leader(after_ms: u64, prng: &mut Prng) -> [PlannedFault; 2] {
    let frozen_ms = prng.between(500, 1_500);
    let (before_ms, longer_ms) = (prng.between(1, 120), prng.between(50, 400));
    let trouble = if prng.chance(0.5) {
        Trouble::Hold { directions: BOTH, loses: prng.chance(0.3) }
    } else {
        Trouble::Delay { directions: FORWARD, by_ms: frozen_ms + longer_ms }
    };
    let (kind, target) = (FaultKind::Connections { trouble, paths: Paths::Around }, Target::Leader);
    [
        PlannedFault { kind, after_ms, length_ms: before_ms + frozen_ms + longer_ms, target },
        PlannedFault { kind: FaultKind::Freeze, after_ms: before_ms, length_ms: frozen_ms, target },
    ]
}
