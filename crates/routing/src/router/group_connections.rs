//! Sends commands on the group connections, and records which replies are expected.

use bytes::Bytes;
use quorate_keyspace::commands::is_word;

use super::{Aside, Expected, Output, Router, ToGroups, Waiting};
use crate::command_name::{CommandName, SentCommand};
use crate::replies::command;
use crate::settings::{Change, Setting};

impl Router {
    pub(super) fn must_wait(&self, group: u8) -> bool {
        sabotage!(must_wait());
        group != self.current && !self.sent.is_empty()
    }

    /// Whether a command of the client can be sent to this group. If the group connection lacks a setting,
    /// sends that setting first and returns false.
    pub(super) fn prepare(&mut self, group: u8, out: &mut Output) -> bool {
        !self.must_wait(group) && self.has_settings(group, out)
    }

    /// Whether the connection to this group has all settings. If not, begins to send them.
    pub(super) fn has_settings(&mut self, group: u8, out: &mut Output) -> bool {
        if let Some((setting, command)) = self.settings.missing(group) {
            self.send_first(group, command.clone(), Expected::Setting(setting), out);
            return false;
        }
        true
    }

    /// Sends a command that must succeed before the client's next command. A refusal becomes the answer to
    /// that next command, so nothing is sent until all earlier commands have their answers.
    pub(super) fn send_first(&mut self, group: u8, command: Bytes, expected: Expected, out: &mut Output) {
        if self.is_quiet() {
            self.send(group, command, (expected, true), out);
        }
    }

    pub(super) fn send(&mut self, group: u8, command: Bytes, expected: (Expected, bool), out: &mut Output) {
        self.current = group;
        self.sent_bytes += expected.0.bytes();
        if expected.0.holds_other_groups() {
            self.holding = self.sent.len() + 1;
        }
        if self.sent.is_empty() {
            self.sent.reserve_exact(1);
        }
        self.sent.push_back(expected);
        self.put(group, command, out);
    }

    /// Sends a command whose reply the client does not get, preceded by the login if necessary. No command of
    /// the client may be in flight on this group connection.
    pub(super) fn send_aside(&mut self, group: u8, command: Bytes, script: Option<Bytes>, out: &mut Output) {
        // If the router's own commands are still in flight to this group, a login has preceded them.
        if let Some((Setting::Login, login)) = self.settings.missing(group).filter(|_| !self.has_aside(group))
        {
            self.put(group, login.clone(), out);
            self.asides.push_back(Aside { group, script: None });
        }
        self.put(group, command, out);
        self.asides.push_back(Aside { group, script });
    }

    /// Whether a command of the client is in flight to this group.
    pub(super) fn is_busy(&self, group: u8) -> bool {
        group == self.current && !self.sent.is_empty() || self.parallel.expects(group)
    }

    pub(super) fn has_aside(&self, group: u8) -> bool {
        self.asides.iter().any(|aside| aside.group == group)
    }

    /// Removes the router's oldest own command in flight to this group. The group's next reply belongs to
    /// that command.
    pub(super) fn take_aside(&mut self, group: u8) -> Option<Aside> {
        self.asides.remove(self.asides.iter().position(|aside| aside.group == group)?)
    }

    /// Closes the connection to this group.
    pub(super) fn close_connection(&mut self, group: u8, out: &mut Output) {
        out.to_groups.push(ToGroups::Close(group));
        self.forget_connection(group);
    }

    /// Records that the connection to this group is closed. The next connection gets all settings again.
    pub(super) fn forget_connection(&mut self, group: u8) {
        self.settings.forget(group);
        self.session.iter_mut().for_each(|session| session.forget_connection(group));
        while let Some(Aside { script, .. }) = self.take_aside(group) {
            script.iter().for_each(|text| self.scripts.missed(text, group));
        }
    }

    pub(super) fn put(&mut self, group: u8, command: Bytes, out: &mut Output) {
        self.session.iter_mut().for_each(|session| session.count(group));
        out.to_groups.push(ToGroups::Send(group, command));
    }

    /// Removes the oldest command in flight. Returns what to do with its reply, and whether the client wants
    /// no answer.
    pub(super) fn take_expected(&mut self) -> Option<(Expected, bool)> {
        self.holding = self.holding.saturating_sub(1);
        self.sent.pop_front().inspect(|(expected, _)| self.sent_bytes -= expected.bytes())
    }

    /// Sends the next command to this group.
    pub(super) fn pass(&mut self, group: u8, expected: Expected, out: &mut Output) -> bool {
        self.prepare(group, out) && self.pass_now(group, expected, out)
    }

    pub(super) fn pass_now(&mut self, group: u8, expected: Expected, out: &mut Output) -> bool {
        self.send_caching(group, out);
        let (words, is_silent) = self.take_next();
        let encoded = command(&words);
        self.note_sent(&words, &expected, || encoded.clone());
        self.send(group, encoded, (expected, is_silent), out);
        true
    }

    /// Keeps what the router needs when this command is answered. `encoded` returns the client's command.
    pub(super) fn note_sent(
        &mut self,
        words: &[Bytes],
        expected: &Expected,
        encoded: impl FnOnce() -> Bytes,
    ) {
        if !expected.has_keys() {
            return;
        }
        let mut sent = self.sent_command(words, encoded);
        if let Some(transaction) = self.transaction.as_mut().filter(|_| !sent.copy.is_empty()) {
            transaction.keep(std::mem::take(&mut sent.copy));
        }
        self.commands.push_back(sent);
    }

    /// A client with a session retries by itself, so the router keeps no copy of its commands.
    pub(super) fn sent_command(&self, words: &[Bytes], encoded: impl FnOnce() -> Bytes) -> SentCommand {
        let copy = if self.session.is_none() { encoded() } else { Bytes::new() };
        SentCommand { name: CommandName::of(words), copy }
    }

    pub(super) fn send_caching(&mut self, group: u8, out: &mut Output) {
        if let Some(caching) = self.caching.take() {
            self.send(group, caching, (Expected::Ignored, true), out);
        }
    }

    /// Sends the next command to this group, with the word at index `at` replaced.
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
        self.note_sent(&words, &expected, || command(&words));
        words[at] = word;
        self.send(group, command(&words), (expected, is_silent), out);
        true
    }

    /// Sends the next command to this group, and keeps a copy, because another group could answer the command
    /// as well.
    pub(super) fn pass_to_any(&mut self, group: u8, changes: Vec<Change>, out: &mut Output) -> bool {
        if !self.prepare(group, out) {
            return false;
        }
        self.send_caching(group, out);
        let (words, is_silent) = self.take_next();
        // The router answers `CLUSTER` itself. `PING` only finds out whether the client has logged in.
        let is_own = self.node.is_some() && words.len() > 1 && is_word(&words[0], "cluster");
        let sent = if is_own { command(&["PING"]) } else { command(&words) };
        self.send(group, sent, (Expected::Any(Waiting::new(Ok(words)), changes), is_silent), out);
        true
    }
}
