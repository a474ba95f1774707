//! Routing while a group is down: commands that do not need the failed group must not wait for it.

use super::{Aside, Expected, Output, Router};

impl Router {
    /// Whether this group does not serve while another group does. If no group serves, the proxy is probably
    /// partitioned from all of them, and changing the group would not help.
    pub(super) fn has_failed(&self, group: u8) -> bool {
        !self.serving.contains(group) && !self.serving.is_empty()
    }

    /// Whether closing the connection to this group would lose a transaction, watched keys, invalidations or
    /// subscriptions.
    fn needs_connection(&self, group: u8) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.group == Some(group))
            || self.watched == Some(group)
            || self.settings.tracks
            || self.subscriptions.groups().contains(group)
    }

    /// Stops waiting for the groups that have failed, as far as the commands allow it.
    pub(super) fn leave_failed_groups(&mut self, out: &mut Output) {
        if self.has_failed(self.current) && !self.sent.is_empty() {
            self.leave_current_group(out);
        }
        for group in 1..=self.sharding.groups() {
            if self.has_failed(group)
                && self.has_aside(group)
                && !self.is_busy(group)
                && !self.needs_connection(group)
            {
                self.close_connection(group, out);
            }
        }
    }

    /// If no command in flight needs the current group, queues those commands again for another group.
    /// Otherwise a `PING` to a failed group would hold up the commands for healthy groups.
    fn leave_current_group(&mut self, out: &mut Output) {
        let group = self.current;
        if self.transaction.is_some()
            || self.resending.is_refused
            || !self.sent.iter().all(|sent| self.can_leave(sent))
        {
            return;
        }
        if self.subscriptions.groups().contains(group) {
            if !self.leave_subscriptions(group) {
                return;
            }
            self.close_connection(group, out);
        } else if !self.needs_connection(group) {
            // Close the connection, because it is unknown which of the settings in flight will take effect.
            self.close_connection(group, out);
        } else if self.sent.iter().any(|(expected, _)| expected.changes_connection()) {
            return;
        } else {
            self.asides.extend(self.sent.iter().map(|_| Aside { group, script: None }));
        }
        (self.sent_bytes, self.holding, self.scripts.is_next_spread) = (0, 0, false);
        while let Some((expected, _)) = self.sent.pop_back() {
            if let Expected::Any(command, _) = expected {
                self.waiting_bytes += command.bytes;
                self.waiting.push_front(command);
                self.session.iter_mut().for_each(|session| session.next -= 1);
            }
        }
        self.round.iter_mut().for_each(|round| round.skip(group));
    }

    /// Called when a subscriber waits for a reply from a group that has failed. Returns whether the
    /// subscriber continues without that group, as if it had subscribed just after the failure. A subscriber
    /// that already has subscriptions there is disconnected, as when the group's servers close its
    /// connection.
    pub(super) fn leave_subscriptions(&mut self, group: u8) -> bool {
        let goes_on = self.subscriptions.leave(group);
        if !goes_on {
            self.lost(group);
        }
        goes_on
    }

    fn can_leave(&self, (expected, is_silent): &(Expected, bool)) -> bool {
        let may_skip = self.round.as_ref().is_some_and(|round| round.merge.may_skip());
        match expected {
            Expected::Any(..) => !is_silent,
            // The group of the next command is chosen again.
            Expected::Setting(_) => self.round.is_none() || may_skip,
            Expected::Round | Expected::Use | Expected::Number => may_skip,
            Expected::Keys
            | Expected::CrossSlot(_)
            | Expected::Answer { .. }
            | Expected::Exec(_)
            | Expected::Watch
            | Expected::Scan
            | Expected::Replaced(_)
            | Expected::Probe
            | Expected::Sharding
            | Expected::LaterScan
            | Expected::Multi
            | Expected::Ignored => false,
        }
    }
}

impl Expected {
    /// Whether the router needs this reply to know the state of the group connection.
    fn changes_connection(&self) -> bool {
        matches!(self, Self::Any(_, changes) if !changes.is_empty())
            || matches!(self, Self::Use | Self::Number)
    }
}
