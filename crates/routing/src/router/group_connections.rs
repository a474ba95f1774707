//! What the router sends on a line, and what it expects there.

use bytes::Bytes;
use quorate_keyspace::commands::is_word;

use super::{Aside, Expected, Output, Router, ToGroups, Waiting};
use crate::command_name::CommandName;
use crate::replies::command;
use crate::settings::{Change, Setting};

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

    /// Sends what must succeed before the next command. A refusal answers that command, so the earlier ones
    /// must have their answers.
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

    /// Sends a command whose answer the client does not get, after the login. No command of the client may be
    /// under way on this line.
    pub(super) fn send_aside(&mut self, group: u8, command: Bytes, script: Option<Bytes>, out: &mut Output) {
        // The commands that are still under way aside have had a login before them.
        if let Some((Setting::Login, login)) = self.settings.missing(group).filter(|_| !self.has_aside(group))
        {
            self.put(group, login.clone(), out);
            self.asides.push_back(Aside { group, script: None });
        }
        self.put(group, command, out);
        self.asides.push_back(Aside { group, script });
    }

    pub(super) fn has_aside(&self, group: u8) -> bool {
        self.asides.iter().any(|aside| aside.group == group)
    }

    /// The command that the next answer of this group is for, if the router has sent it aside.
    pub(super) fn take_aside(&mut self, group: u8) -> Option<Aside> {
        self.asides.remove(self.asides.iter().position(|aside| aside.group == group)?)
    }

    /// Ends the line to this group. The next one gets all settings again.
    pub(super) fn close_line(&mut self, group: u8, out: &mut Output) {
        out.lines.push(ToGroups::Close(group));
        self.settings.forget(group);
        self.session.iter_mut().for_each(|session| session.forget_line(group));
        while let Some(Aside { script, .. }) = self.take_aside(group) {
            script.iter().for_each(|text| self.scripts.missed(text, group));
        }
    }

    fn put(&mut self, group: u8, command: Bytes, out: &mut Output) {
        self.session.iter_mut().for_each(|session| session.count(group));
        out.lines.push(ToGroups::Send(group, command));
    }

    /// What the next answer of the current group is for, and whether the client wants none.
    pub(super) fn take_expected(&mut self) -> Option<(Expected, bool)> {
        self.sent.pop_front().inspect(|(expected, _)| self.sent_bytes -= expected.bytes())
    }

    /// Sends the next command to this group.
    pub(super) fn pass(&mut self, group: u8, expected: Expected, out: &mut Output) -> bool {
        self.prepare(group, out) && self.pass_now(group, expected, out)
    }

    pub(super) fn pass_now(&mut self, group: u8, expected: Expected, out: &mut Output) -> bool {
        self.send_caching(group, out);
        let (words, is_silent) = self.take_next();
        self.send_words(group, &words, (expected, is_silent), out);
        true
    }

    fn send_words(&mut self, group: u8, words: &[Bytes], expected: (Expected, bool), out: &mut Output) {
        self.names.extend(expected.0.has_keys().then(|| CommandName::of(words)));
        self.send(group, command(words), expected, out);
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
        self.send_words(group, &words, (expected, is_silent), out);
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
}
