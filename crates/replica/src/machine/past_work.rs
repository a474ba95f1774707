//! The most work that each potentially long command has needed on this server. The leader uses these figures
//! to put several short writes into one entry. The figures are not part of the replicated state.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;
use quorate_keyspace::{Call, Command, Keyspace, Record, mix};

/// The most commands and scripts that are tracked. At this limit, the table is cleared.
const NAMES_MAX: usize = 1_000;
/// A call counts as recent for one to two times this number of later calls.
const RECENT_CALLS: u32 = 500;
/// The most bytes of a small JSON write: its arguments and its documents together.
const SMALL_JSON_BYTES_MAX: usize = 64 << 10;

/// The most work by command or script, in the units of [`WORK_MAX`](quorate_keyspace::view::WORK_MAX).
#[derive(Clone, Debug, Default)]
pub(crate) struct PastWork(BTreeMap<u64, MostWork>);

#[derive(Clone, Copy, Debug, Default)]
struct MostWork {
    of_all: u64,
    /// The most of the previous [`RECENT_CALLS`] calls, and of the `calls` since then.
    of_recent: [u64; 2],
    calls: u32,
}

impl PastWork {
    /// Records the work of a potentially long command that has run.
    pub(super) fn note(&mut self, command: &Command, work: u64) {
        if self.0.len() >= NAMES_MAX {
            self.0.clear();
        }
        let most = self.0.entry(kind_of(command)).or_default();
        if most.calls == RECENT_CALLS {
            (most.of_recent, most.calls) = ([most.of_recent[1], 0], 0);
        }
        most.of_all = work.max(most.of_all);
        most.of_recent[1] = work.max(most.of_recent[1]);
        most.calls += 1;
    }

    /// The most work that this command has needed; `None` if unknown.
    ///
    /// For a small JSON write, only the recent calls count, because the work follows the size of the
    /// document. The size is that of the applied state, so an earlier write may still make the document
    /// large. Several slow writes then share one entry, as they do when a command is slow for the first time.
    /// The recent calls keep that from happening often.
    pub(crate) fn most(&self, command: &Command, keyspace: &Keyspace) -> Option<u64> {
        let MostWork { of_all, of_recent: [earlier, latest], .. } = *self.0.get(&kind_of(command))?;
        let of_recent = earlier.max(latest);
        let mut calls = command.calls().iter().filter(|call| call.spec.can_be_long()).peekable();
        let is_small =
            of_recent < of_all && calls.peek().is_some() && calls.all(|it| is_small_json(it, keyspace));
        Some(if is_small { of_recent } else { of_all })
    }
}

fn is_small_json(call: &Call, keyspace: &Keyspace) -> bool {
    if call.spec.group != "json" || call.bytes() > SMALL_JSON_BYTES_MAX {
        return false;
    }
    let arguments = call.arguments();
    let documents = call.spec.keys_in(&arguments).filter_map(|key| keyspace.get(call.database, key));
    call.bytes() + documents.map(Record::len).sum::<usize>() <= SMALL_JSON_BYTES_MAX
}

/// The key in the table: a hash of the script, or of the command's name if it runs no script. Commands
/// that are long only because they change an index share one key.
pub(crate) fn kind_of(command: &Command) -> u64 {
    command.calls().iter().filter(|call| call.spec.can_be_long()).fold(0, |kind, call| {
        let script = call.spec.runs_script().then(|| FixedState::default().hash_one(call.first_argument()));
        mix(kind ^ u64::from(call.spec.number) ^ script.unwrap_or(0))
    })
}
