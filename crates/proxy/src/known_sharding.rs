//! What the proxy knows about the sharding. Only the servers know whether database 0 is whole, and only the
//! two groups of a split know of that split.

use std::io;
use std::sync::atomic::{AtomicU8, Ordering};

use quorate_keyspace::Sharding;
use tokio::sync::{Notify, watch};

/// Shared by all groups of a proxy.
#[derive(Debug)]
pub(crate) struct KnownSharding {
    /// The most groups that a verified server has reported. `None` until a server has answered.
    heard: watch::Sender<Option<Sharding>>,
    /// The number of groups that the proxy checks, and has told its clients about. It follows `heard`.
    in_use: AtomicU8,
    has_grown: Notify,
}

impl KnownSharding {
    /// `groups` is the number of groups in the settings.
    pub(crate) fn new(groups: u8) -> Self {
        Self { heard: watch::Sender::default(), in_use: AtomicU8::new(groups), has_grown: Notify::new() }
    }

    pub(crate) fn heard(&self) -> Option<Sharding> {
        *self.heard.borrow()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Option<Sharding>> {
        self.heard.subscribe()
    }

    /// Records the answer of a verified server. Fails if another group has contradicted it.
    pub(crate) fn hear(&self, said: Sharding) -> io::Result<()> {
        let is_news = |known: Sharding| {
            known.agrees_with(said) && (known.groups() < said.groups() || known.groups() == 1)
        };
        if self.heard().is_none_or(is_news) {
            self.heard
                .send_if_modified(|heard| heard.is_none_or(is_news) && heard.replace(said) != Some(said));
        }
        if self.heard().is_some_and(|known| !known.agrees_with(said)) {
            return Err(io::Error::other(format!(
                "it has whole-database-0 = {}, unlike another group: all groups must be created with the same setting",
                said.has_whole_database_0()
            )));
        }
        Ok(())
    }

    /// Records the number of groups in a map. The choice for database 0 must come from a server.
    pub(crate) fn hear_of_groups(&self, groups: u8) {
        self.heard.send_if_modified(|heard| {
            let grown = heard
                .filter(|known| (2..groups).contains(&known.groups()))
                .and_then(|known| known.grown_to(groups));
            grown.inspect(|grown| *heard = Some(*grown)).is_some()
        });
    }

    pub(crate) fn groups_in_use(&self) -> u8 {
        self.in_use.load(Ordering::Acquire)
    }

    pub(crate) fn use_groups(&self, groups: u8) {
        self.in_use.fetch_max(groups, Ordering::Release);
        self.has_grown.notify_waiters();
    }

    /// Returns when the proxy uses all groups of which it has heard by now.
    pub(crate) async fn await_use_of_all(&self) {
        let heard = self.heard().map_or(0, Sharding::groups);
        loop {
            let grown = self.has_grown.notified();
            if self.groups_in_use() >= heard {
                return;
            }
            grown.await;
        }
    }
}
