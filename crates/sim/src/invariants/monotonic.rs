//! Commit index, applied index and term never go back while a process lives. Term and vote never go back on a
//! disk: the next write has a higher term, or the same term and the same vote, or the term's first vote (Raft
//! paper, figure 2; thesis §3.8).

use quorate_raft::HardState;

use super::{View, Violation, violation};
use crate::world::network::HostIndex;

/// The state of each server after the last step of its current process.
#[derive(Debug)]
pub struct Monotonic {
    last: Vec<Option<View>>,
}

impl Monotonic {
    pub fn new(hosts: usize) -> Self {
        Self { last: vec![None; hosts] }
    }

    /// A new process may begin with lower indexes, because commit and applied index are not stored.
    pub fn restarted(&mut self, host: HostIndex) {
        self.last[host] = None;
    }

    pub fn stepped(&mut self, view: View) -> Result<(), Violation> {
        let Some(before) = self.last[view.host].replace(view) else { return Ok(()) };
        if before.term <= view.term && before.commit <= view.commit && before.applied <= view.applied {
            return Ok(());
        }
        violation("monotonic", format!("{view} after {before}"))
    }
}

pub fn check_hard_state(host: HostIndex, before: HardState, after: HardState) -> Result<(), Violation> {
    let keeps_vote = before.vote.is_none() || before.vote == after.vote;
    if after.term > before.term || after.term == before.term && keeps_vote {
        return Ok(());
    }
    violation("vote never changes", format!("n{} wrote {after:?} after {before:?}", host + 1))
}
