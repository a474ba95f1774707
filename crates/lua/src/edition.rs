//! Editions: the versions of the interpreter's behaviour. Each format level of the log has one edition.

/// A version of the interpreter's behaviour.
///
/// A script keeps the results that it had when the log accepted it. Otherwise a server that replays an old
/// log, or a server of an older version in the same cluster, would end up with different data. **So never
/// change an existing edition**, not even to fix a bug. A correction needs a new edition and a new format
/// level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Edition {
    /// Some results differ from those of Redis.
    First,
    /// The results differ from those of Redis only in how many values `unpack` and `string.byte` can return.
    Second,
    /// The results are those of Redis 7.0.15.
    #[default]
    Exact,
    /// Like [`Edition::Exact`], and `server` is another name for `redis`, as in Valkey.
    Extended,
}

/// The most values that a library function of Redis can have on its stack.
const STACK_MAX: usize = 8_000;

impl Edition {
    /// Whether the corrections of [`Edition::Second`] apply. Also true for all later editions.
    pub(crate) fn is_exact(self) -> bool {
        self >= Self::Second
    }

    /// The most values that a library function can return if it has `arguments` arguments.
    pub(crate) fn results_max(self, arguments: usize) -> usize {
        if self >= Self::Exact { STACK_MAX - arguments.min(STACK_MAX) } else { 7_989 }
    }
}
