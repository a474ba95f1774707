//! Records which write of the log is running, so that the next process knows which write has crashed the
//! server.

use std::fmt::Debug;

use quorate_raft::Position;
use quorate_storage::WritePlace;

/// Callbacks that run before and after each write. They must not block, because these calls are on the path
/// of every write.
pub trait WriteMarks: Debug + Send + Sync {
    /// The writes of this log entry run next. At the oldest format levels, they have no budgets.
    fn applies(&self, position: Position, has_budgets: bool);
    /// This write runs next.
    fn runs(&self, place: WritePlace);
    /// The write has run.
    fn has_run(&self);
}

/// Notes nothing.
#[derive(Debug)]
pub struct NoMarks;

impl WriteMarks for NoMarks {
    fn applies(&self, _: Position, _: bool) {}
    fn runs(&self, _: WritePlace) {}
    fn has_run(&self) {}
}
