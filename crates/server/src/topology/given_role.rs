//! The role that Redis Sentinels have assigned to this server. It changes only what the Sentinels and their
//! clients are told.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use quorate_basis::address::Address;

/// Sentinels ask each server every ten seconds. After this long without a question, they count as gone. The
/// assigned role is then ignored, because no Sentinel would change it when the master dies.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The role that Sentinels have assigned to this server.
#[derive(Default)]
pub(crate) struct GivenRole {
    /// The assigned master; `None` if this server is the master.
    master: RefCell<Option<Address>>,
    /// When a Sentinel last asked for the role.
    asked: Cell<Option<Instant>>,
}

impl GivenRole {
    /// `None` makes this server the master.
    pub(crate) fn give(&self, master: Option<Address>) {
        self.master.replace(master);
        self.note_question();
    }

    /// Notes that a Sentinel has asked for the role.
    pub(crate) fn note_question(&self) {
        self.asked.set(Some(Instant::now()));
    }

    /// The master that was named last; `None` if it is this server.
    pub(crate) fn master(&self) -> Option<Address> {
        self.master.borrow().clone()
    }

    /// Whether the Sentinels are still there.
    pub(crate) fn is_watched(&self) -> bool {
        self.asked.get().is_some_and(|asked| asked.elapsed() < SILENCE_MAX)
    }
}
