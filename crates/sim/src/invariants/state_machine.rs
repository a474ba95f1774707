//! State machine safety: if a server has applied a log entry at a given index to its state machine, no other
//! server will ever apply a different log entry for the same index (Raft paper, figure 3 and §5.4.3; thesis,
//! figure 3.2). The state of a server at each index must have the same digest as the simulator's own state
//! machine.

use quorate_raft::Index;

use super::{View, Violation, violation};

#[derive(Debug, Default)]
pub struct StateMachineSafety {
    /// The digest after each entry, beginning with the one behind `base`.
    digests: Vec<u64>,
    base: Index,
}

impl StateMachineSafety {
    pub fn begin_behind(&mut self, index: Index) {
        self.base = index;
    }

    pub fn committed(&mut self, digest: u64) {
        self.digests.push(digest);
    }

    pub fn digest_at(&self, index: Index) -> Option<u64> {
        let before = usize::try_from(index.0.checked_sub(self.base.0 + 1)?).ok()?;
        self.digests.get(before).copied()
    }

    pub fn stepped(&self, view: View) -> Result<(), Violation> {
        if view.applied > view.commit {
            return violation("state machine safety", format!("{view}: applied above its commit index"));
        }
        if view.applied <= self.base || self.digest_at(view.applied) == Some(view.digest) {
            return Ok(());
        }
        violation(
            "state machine safety",
            format!("{view}: its state differs from the state that the log produces"),
        )
    }
}
