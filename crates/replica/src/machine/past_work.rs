//! The most work that each potentially long command has needed on this server. The leader uses these figures
//! to put several short writes into one entry. The figures are not part of the replicated state.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hash as _, Hasher as _};

use foldhash::fast::FixedState;
use quorate_keyspace::Command;

/// The most commands and scripts that are tracked. At this limit, the table is cleared.
const NAMES_MAX: usize = 1_000;

/// The most work by command or script, in the units of [`WORK_MAX`](quorate_keyspace::view::WORK_MAX).
#[derive(Clone, Debug, Default)]
pub(crate) struct PastWork(BTreeMap<u64, u64>);

impl PastWork {
    /// Records the work of a potentially long command that has run.
    pub(super) fn note(&mut self, command: &Command, work: u64) {
        if self.0.len() >= NAMES_MAX {
            self.0.clear();
        }
        let most = self.0.entry(kind_of(command)).or_default();
        *most = work.max(*most);
    }

    /// The most work that this command has needed; `None` if unknown.
    pub(crate) fn most(&self, command: &Command) -> Option<u64> {
        self.0.get(&kind_of(command)).copied()
    }
}

/// The key in the table: a hash of the script, or of the command's name if it runs no script. Commands
/// that are long only because they change an index share one key.
pub(crate) fn kind_of(command: &Command) -> u64 {
    let mut hasher = FixedState::default().build_hasher();
    for call in command.calls().iter().filter(|call| call.spec.can_be_long()) {
        call.spec.number.hash(&mut hasher);
        if call.spec.runs_script() {
            call.arguments().first().hash(&mut hasher);
        }
    }
    hasher.finish()
}
