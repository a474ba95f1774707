//! Routing before the proxy knows whether database 0 is spread. Only the servers know that, and a proxy also
//! accepts clients while no group serves. A guess would not be safe: in the wrong group, the retry of a write
//! that has run would get `WRONGGROUP`, which promises that it has not run.

use quorate_keyspace::{Sharding, commands};

use super::{Aside, Expected, Output, Router};
use crate::replies::command;
use crate::target::Target;
use crate::transaction::Stage;

impl Router {
    /// Makes commands on data wait for [`Self::learn_sharding`]. Must be called before the first command.
    pub fn await_sharding(&mut self) {
        sabotage!(await_sharding());
        self.awaits_sharding = true;
    }

    /// Whether [`Self::learn_sharding`] must still be called.
    pub fn awaits_sharding(&self) -> bool {
        self.awaits_sharding
    }

    /// The newest sharding that the router was told.
    pub fn known_sharding(&self) -> Sharding {
        self.resending.latest
    }

    /// Tells the router the sharding that the servers have reported, and again after each split. The caller
    /// must do that before it passes on a server's reply, or names a group in [`Self::serving`]. Those calls
    /// let the waiting commands continue. A child of a split must be named as serving at once, so that a
    /// command for all groups waits for it and does not fail.
    pub fn learn_sharding(&mut self, sharding: Sharding) {
        // Without a choice, the only group gets every command as it is.
        let sharding = if sharding.is_alone() { Sharding::chosen(true) } else { sharding };
        if !std::mem::take(&mut self.awaits_sharding) {
            return self.learn_splits(sharding);
        }
        // Group connections may be open already, so the router adopts the splits like any later ones.
        self.sharding = sharding.at_founding().grown_to(self.sharding.groups()).unwrap_or(sharding);
        self.resending.latest = self.sharding;
        self.learn_splits(sharding);
        if matches!(self.sent.front(), Some((Expected::Sharding, _))) {
            // The group of the `PING` may still be down.
            self.take_expected();
            self.asides.push_back(Aside { group: self.current, script: None });
        }
    }

    /// Whether the next command cannot be routed yet. `target` is its target if database 0 is spread.
    pub(super) fn needs_sharding(&self, target: &Target) -> bool {
        if !self.awaits_sharding {
            return false;
        }
        let is_on_data = commands::find(self.next_words()).is_some() || matches!(target, Target::Once { .. });
        let is_independent = match &self.transaction {
            Some(transaction) => matches!(transaction.stage, Stage::Failed(_)),
            // Such a command does not wait for groups that are down.
            None => matches!(target, Target::All(_)),
        };
        is_on_data && !is_independent && !matches!(target, Target::Any | Target::Invalid)
    }

    /// Sends `PING` in place of the next command, so that the command has its usual time limit.
    pub(super) fn wait_for_sharding(&mut self, out: &mut Output) -> bool {
        self.send_first(self.current, command(&["PING"]), Expected::Sharding, out);
        false
    }
}
