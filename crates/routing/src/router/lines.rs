//! What the router sends on a line, and what it expects there.

use bytes::Bytes;
use quorate_keyspace::commands::is_word;

use super::{Expected, Output, Router, ToLines, Waiting};
use crate::replies::{command, error};
use crate::session::Session;
use crate::settings::Change;

impl Router {
    fn must_wait(&self, group: u8) -> bool {
        sabotage!(must_wait());
        group != self.current && !self.sent.is_empty()
    }

    /// Whether this group can get a command of the client now. If it lacks a setting, it gets that first.
    pub(super) fn prepare(&mut self, group: u8, out: &mut Output) -> bool {
        if self.must_wait(group) {
            return false;
        }
        if let Some((setting, command)) = self.settings.missing(group) {
            self.send_first(group, command.clone(), Expected::Setting(setting), out);
            return false;
        }
        true
    }

    /// Sends what must succeed before the next command. A refusal answers that command, so the earlier ones must have their answers.
    pub(super) fn send_first(&mut self, group: u8, command: Bytes, expected: Expected, out: &mut Output) {
        if self.sent.is_empty() {
            self.send(group, command, (expected, true), out);
        }
    }

    pub(super) fn send(&mut self, group: u8, command: Bytes, expected: (Expected, bool), out: &mut Output) {
        self.current = group;
        self.sent_bytes += expected.0.bytes();
        self.sent.push_back(expected);
        self.put(group, command, out);
    }

    /// Sends a command whose answer no one needs. No other answer may be missing on this line.
    pub(super) fn send_aside(&mut self, group: u8, command: Bytes, out: &mut Output) {
        self.unwanted[usize::from(group - 1)] += 1;
        self.put(group, command, out);
    }

    fn put(&mut self, group: u8, command: Bytes, out: &mut Output) {
        self.session.iter_mut().for_each(|session| session.count(group));
        out.lines.push(ToLines::Send(group, command));
    }

    /// What the next answer of this group is for, and whether the client wants none.
    pub(super) fn take_expected(&mut self, group: u8) -> Option<(Expected, bool)> {
        if let unwanted @ 1.. = &mut self.unwanted[usize::from(group - 1)] {
            *unwanted -= 1;
            return None;
        }
        self.sent.pop_front().inspect(|(expected, _)| self.sent_bytes -= expected.bytes())
    }

    /// Sends the next command to this group.
    pub(super) fn pass(&mut self, group: u8, expected: Expected, out: &mut Output) -> bool {
        self.prepare(group, out) && self.pass_now(group, expected, out)
    }

    pub(super) fn pass_now(&mut self, group: u8, expected: Expected, out: &mut Output) -> bool {
        self.send_caching(group, out);
        let (words, is_silent) = self.take_next();
        self.send(group, command(&words), (expected, is_silent), out);
        true
    }

    pub(super) fn send_caching(&mut self, group: u8, out: &mut Output) {
        if let Some(caching) = self.caching.take() {
            self.send(group, caching, (Expected::Ignored, true), out);
        }
    }

    /// The same with another word at this place.
    pub(super) fn pass_with(
        &mut self,
        group: u8,
        (at, word): (usize, Bytes),
        expected: Expected,
        out: &mut Output,
    ) -> bool {
        if !self.prepare(group, out) {
            return false;
        }
        let (mut words, is_silent) = self.take_next();
        words[at] = word;
        self.send(group, command(&words), (expected, is_silent), out);
        true
    }

    /// The same for a command that another group can answer as well.
    pub(super) fn pass_to_any(&mut self, group: u8, changes: Vec<Change>, out: &mut Output) -> bool {
        if !self.prepare(group, out) {
            return false;
        }
        self.send_caching(group, out);
        let (words, is_silent) = self.take_next();
        // The router knows the answer to that one, but not whether the client has logged in.
        let is_own = self.node.is_some() && words.len() > 1 && is_word(&words[0], "cluster");
        let sent = if is_own { command(&["PING"]) } else { command(&words) };
        self.send(group, sent, (Expected::Any(Waiting::new(Ok(words)), changes), is_silent), out);
        true
    }

    /// If the current group has failed, and only has commands that do not need it, they go to another one. Otherwise a `PING` would keep the
    /// commands for healthy groups waiting.
    pub(super) fn leave_failed_group(&mut self, out: &mut Output) {
        let (group, may_skip) =
            (self.current, self.round.as_ref().is_some_and(|round| round.merge.may_skip()));
        let can_leave = |(expected, is_silent): &(Expected, bool)| match expected {
            Expected::Any(..) => !is_silent,
            // The next command gets its group again.
            Expected::Setting(_) => self.round.is_none() || may_skip,
            Expected::Round => may_skip,
            Expected::Answer { .. }
            | Expected::Exec(_)
            | Expected::Scan
            | Expected::Replaced(_)
            | Expected::Use
            | Expected::Number
            | Expected::Probe
            | Expected::Multi
            | Expected::Ignored => false,
        };
        let has_failed = !self.serving.contains(group) && !self.serving.is_empty();
        let needs_line = self.transaction.is_some()
            || self.watched == Some(group)
            || self.settings.tracks
            || self.subscriptions.groups().contains(group);
        if !has_failed || needs_line || self.sent.is_empty() || !self.sent.iter().all(can_leave) {
            return;
        }
        // No one knows which of these settings it will have.
        out.lines.push(ToLines::Close(group));
        self.settings.forget(group);
        self.session.iter_mut().for_each(Session::forget_lines);
        (self.unwanted[usize::from(group - 1)], self.sent_bytes) = (0, 0);
        while let Some((expected, _)) = self.sent.pop_back() {
            if let Expected::Any(command, _) = expected {
                self.waiting_bytes += command.bytes;
                self.waiting.push_front(command);
                self.session.iter_mut().for_each(|session| session.next -= 1);
            }
        }
        if let Some(round) = &mut self.round {
            round.answered(group, error(&format!("CLUSTERDOWN group {group} cannot serve")));
        }
        self.advance(out);
    }
}
