//! A leader stays leader as long as no server stops, is paused or is cut off. A slow sync or a single broken
//! link must not cause an election (`docs/internals/architecture.md`). Checked only in runs without other
//! faults.

use quorate_raft::{Role, Term};

use super::{View, Violation, violation};
use crate::run::flags::Flags;
use crate::run::options::{FaultOptions, Options};
use crate::world::schedule::{MS, Micros, SECOND};

/// For this time after its election, a leader may still be replaced because of earlier events.
const SETTLED_AFTER: Micros = 2 * SECOND;
/// If a step can wait longer than this for the processor, an election is justified, and the run is not
/// checked.
const WAKE_MAX: Micros = 5 * MS;
/// If a message can be delayed for longer than this, an election is justified, and the run is not checked.
const DELAY_MAX: Micros = 20 * MS;
/// Broken links between servers are harmless if they are at least this far apart on average. Otherwise both
/// links of a leader may break at once.
const RESETS_APART: Micros = 4 * SECOND;

/// The term of the current leader, and since when that leader has led.
#[derive(Debug, Default)]
pub struct Steady {
    is_watched: bool,
    since: Option<(Term, Micros)>,
    flags: Flags,
}

impl Steady {
    /// Creates the check. It is active only if the run's options give no reason for an election.
    pub fn of(options: &Options) -> Self {
        Self { is_watched: has_no_reason(options), since: None, flags: options.faults.flags.clone() }
    }

    /// Stops the check, because from now on there is a reason for an election.
    pub fn disturbed(&mut self) {
        self.is_watched = false;
    }

    pub fn stepped(&mut self, view: View, now: Micros) -> Result<(), Violation> {
        if !self.is_watched {
            return Ok(());
        }
        match self.since {
            Some((term, since)) if view.term > term && now - since > SETTLED_AFTER => {
                violation("steady leader", format!("{view}, but the leader of term {term} had no problem"))
            }
            Some((term, _)) if view.term <= term => Ok(()),
            Some(_) | None => {
                // A leader outside of the preferred zone hands over.
                let is_leaving = self.flags.leader_zone && !self.flags.is_preferred_leader(view.host);
                if view.role == Role::Leader && is_leaving {
                    self.since = None;
                } else if view.role == Role::Leader {
                    self.since = Some((view.term, now));
                }
                Ok(())
            }
        }
    }
}

fn has_no_reason(options: &Options) -> bool {
    let Options { network, host, faults, .. } = options;
    let is_fast = network.delay_max <= DELAY_MAX && network.tail == 0.0 && host.wake_max <= WAKE_MAX;
    let is_whole = network.loss == 0.0 && network.corruption == 0.0 && host.crash_at_effect == 0.0;
    let harmless = FaultOptions {
        // These faults are no reason for an election.
        slow_disk: faults.slow_disk,
        clock_jump: faults.clock_jump,
        link_reset: faults.link_reset.filter(|every| *every >= RESETS_APART),
        // These options are not faults.
        clock_jump_ms: faults.clock_jump_ms,
        lasts_min: faults.lasts_min,
        lasts_max: faults.lasts_max,
        odd_cuts: faults.odd_cuts,
        crash_again: faults.crash_again,
        clients_first: faults.clients_first,
        ailment: faults.ailment,
        flags: faults.flags.clone(),
        ..FaultOptions::default()
    };
    is_fast && is_whole && *faults == harmless && faults.flags.election_ticks.is_none()
}

#[cfg(test)]
mod tests {
    use quorate_raft::Index;

    use super::*;
    use crate::world::prng::Prng;

    fn view(term: u64, role: Role) -> View {
        let (commit, applied, last) = (Index::ZERO, Index::ZERO, Index::ZERO);
        View { host: 0, role, term: Term(term), commit, applied, last, digest: 0 }
    }

    fn calm() -> Options {
        Options::swarm(&mut Prng::new(1)).without_faults()
    }

    #[test]
    fn a_later_term_without_a_reason_is_a_violation() {
        let mut steady = Steady::of(&calm());
        assert!(steady.is_watched);
        steady.stepped(view(3, Role::Candidate), 0).unwrap();
        steady.stepped(view(3, Role::Leader), SECOND).unwrap();
        steady.stepped(view(4, Role::Candidate), 2 * SECOND).unwrap();
        steady.stepped(view(4, Role::Leader), 2 * SECOND).unwrap();
        steady.stepped(view(3, Role::Follower), 9 * SECOND).unwrap();
        steady.stepped(view(4, Role::Follower), 9 * SECOND).unwrap();
        steady.stepped(view(5, Role::Candidate), 9 * SECOND).unwrap_err();
        steady.disturbed();
        steady.stepped(view(5, Role::Candidate), 9 * SECOND).unwrap();
    }

    #[test]
    fn runs_with_a_reason_for_elections_are_not_watched() {
        let mut options = calm();
        options.faults.slow_disk = Some(SECOND);
        options.faults.link_reset = Some(RESETS_APART);
        options.host.slow_sync = 0.5;
        assert!(Steady::of(&options).is_watched);
        options.faults.pause = Some(SECOND);
        assert!(!Steady::of(&options).is_watched);
        let mut options = calm();
        options.faults.link_reset = Some(SECOND);
        assert!(!Steady::of(&options).is_watched);
        let mut options = calm();
        options.network.loss = 0.1;
        let mut steady = Steady::of(&options);
        steady.stepped(view(1, Role::Leader), 0).unwrap();
        steady.stepped(view(2, Role::Leader), 9 * SECOND).unwrap();
    }
}
