//! Routing between `MULTI` and `EXEC`.

use bytes::Bytes;
use quorate_keyspace::ErrorText;

use super::{Expected, Output, Router, Waiting};
use crate::command_name::CommandName;
use crate::replies::{OK, QUEUED, command, error, is_error, text_of};
use crate::round::Merge;
use crate::session::{Session, is_sent_again};
use crate::target::Target;
use crate::transaction::{Stage, Transaction};

/// An invalid command. A server refuses it, and therefore also refuses the whole transaction.
const INVALID: Bytes = Bytes::from_static(b"*1\r\n$4\r\nECHO\r\n");
const NESTED: &str = "ERR MULTI calls can not be nested";
const NOT_ALLOWED: &str = "ERR Command not allowed inside a transaction";
const NEEDS_ALL: &str = "CROSSSLOT this command concerns all groups, so it cannot be part of a transaction";

impl Router {
    fn transaction(&mut self) -> &mut Transaction {
        self.transaction.as_mut().expect("the caller has looked at it")
    }

    /// Takes the next command of a transaction. Returns false if it must wait for an answer.
    pub(super) fn collect(&mut self, target: Target, out: &mut Output) -> bool {
        let stage = self.transaction().stage.clone();
        match (target, stage) {
            (Target::Reset, _) => self.reset(out),
            (Target::Quit, _) => self.quit(out),
            (Target::Multi, _) => self.answer(error(NESTED), out),
            (Target::Discard, Stage::Open | Stage::Failed(_)) => self.end_unsent(OK, out),
            (Target::Exec, Stage::Failed(refusal)) => self.end_unsent(refusal, out),
            (_, Stage::Failed(_)) => self.answer(QUEUED, out),
            (
                Target::All(Merge::Loaded | Merge::Known)
                | Target::Any
                | Target::OfNode(_)
                | Target::Unwatch
                | Target::Group
                | Target::Map
                | Target::Cluster,
                _,
            )
            | (Target::Keys { .. } | Target::Watch(_) | Target::Invalid, Stage::Begun(_)) => self.add(out),
            (Target::All(Merge::Sum), _) if self.sharding.has_whole_database_0() => {
                self.collect(Target::Keys { group: self.group_of_database_0(), blocks: false }, out)
            }
            (Target::All(_) | Target::Scan { .. } | Target::LaterScan(_), _) => {
                self.refuse(error(NEEDS_ALL), out)
            }
            (Target::Refused(text), _) => self.refuse(error(text), out),
            (
                Target::Subscription { .. }
                | Target::Once { .. }
                | Target::Use
                | Target::Caching
                | Target::Silence { .. },
                _,
            ) => self.refuse(error(NOT_ALLOWED), out),
            (Target::Change(changes), _) => {
                let is_added = self.add(out);
                self.transaction().note(if is_added { changes } else { Vec::new() });
                is_added
            }
            (Target::Channel(group), _) => {
                self.transaction().fallback.get_or_insert(group);
                self.add(out)
            }
            (Target::Script(group), _) => {
                self.transaction().fallback = Some(group);
                self.add(out)
            }
            (Target::Keys { group, .. } | Target::Watch(group), Stage::Open) => {
                self.send_multi(Some(group), out)
            }
            (Target::Invalid | Target::Exec, Stage::Open) => self.send_multi(None, out),
            (target @ (Target::Exec | Target::Discard), Stage::Begun(group)) => {
                let (changes, sent) = self.transaction.take().map(|it| (it.changes, it.sent)).unzip();
                let changes = changes.filter(|_| matches!(target, Target::Exec));
                // If keys were watched, a split ends the transaction like a change of those keys.
                self.resending.transaction = sent.filter(|_| self.watched.is_none());
                self.end_watch();
                if let Some(number) = self.session.as_ref().map(|session| session.next) {
                    self.send_number(group, number, out);
                }
                self.pass_now(group, Expected::Exec(changes.unwrap_or_default()), out)
            }
        }
    }

    /// Sends the next command to the group of the transaction, or holds the command if no group has begun the
    /// transaction yet.
    fn add(&mut self, out: &mut Output) -> bool {
        if let Stage::Begun(group) = self.transaction().stage {
            return self.pass_now(group, Expected::Answer { blocks: false }, out);
        }
        if !self.transaction().has_room() {
            return self.send_multi(None, out);
        }
        let held = command(self.next_words());
        let is_answered = self.answer(QUEUED, out);
        if is_answered {
            self.transaction().hold(held);
        }
        is_answered
    }

    /// Chooses the group of the transaction, and sends `MULTI` there. `group` is the group of the first key.
    /// Nothing follows until the reply arrives, because the commands would run one by one if `MULTI` were
    /// refused.
    fn send_multi(&mut self, group: Option<u8>, out: &mut Output) -> bool {
        let any = self.any();
        let transaction = self.transaction();
        let own = group.or(transaction.fallback);
        let group = *transaction.group.get_or_insert(own.unwrap_or(any));
        // The watched keys may send the transaction to another group than its own keys would. A new
        // connection would not know the watched keys, so a retry would reach a different group.
        let is_unrepeatable = self.session.is_some() && own.is_some_and(|own| own != group);
        let refusal = self
            .session
            .as_ref()
            .and_then(Session::halt)
            .or(is_unrepeatable.then(|| error(ErrorText::CrossSlot.text())));
        if let Some(refusal) = refusal {
            out.cross_slots.extend(CommandName::of(self.next_words()).if_cross_slot(&refusal));
            // Later commands need not be held back if the client's session exists in that group, because a
            // retry then gets the same refusal.
            if self.lacks_part(own.unwrap_or(group)) {
                self.hold_back_after(&refusal);
            }
            self.fail_transaction(&refusal);
            return true;
        }
        // Missing scripts go before `MULTI`, because the group would only queue them afterwards.
        if self.prepare(group, out)
            && self.continue_session(group, true, out)
            && self.send_missing_scripts(group, out)
        {
            self.send_caching(group, out);
            self.send(group, command(&["MULTI"]), (Expected::Multi, true), out);
        }
        false
    }

    /// Handles this group's reply to `MULTI`.
    pub(super) fn begun(&mut self, group: u8, reply: &[u8], out: &mut Output) {
        if !has_begun(reply) {
            // A relay that has given up `MULTI` still waits for the end of the transaction.
            self.send(group, command(&["DISCARD"]), (Expected::Ignored, true), out);
            return self.fail_transaction(reply);
        }
        self.transaction().stage = Stage::Begun(group);
        // If the group refuses a held command, it also refuses `EXEC`.
        for held in self.transaction().take_held() {
            if self.session.is_none() {
                self.transaction().keep(held.clone());
            }
            self.send(group, held, (Expected::Ignored, true), out);
        }
    }

    pub(super) fn fail_transaction(&mut self, refusal: &[u8]) {
        let answer = match self.session.is_some() && is_sent_again(refusal) {
            true => Bytes::copy_from_slice(refusal),
            false => error(&format!("EXECABORT Transaction discarded because of: {}", text_of(refusal))),
        };
        self.transaction().take_held();
        self.transaction().stage = Stage::Failed(answer);
    }

    /// Answers the next command with this error. If the command is part of a transaction, the transaction
    /// does not run.
    pub(super) fn refuse(&mut self, refusal: Bytes, out: &mut Output) -> bool {
        match self.transaction.as_ref().map(|it| &it.stage) {
            Some(&Stage::Begun(group)) => {
                let (words, is_silent) = self.take_next();
                out.cross_slots.extend(CommandName::of(&words).if_cross_slot(&refusal));
                self.send(group, INVALID, (Expected::Replaced(refusal), is_silent), out);
                return true;
            }
            Some(Stage::Open) => self.fail_transaction(&refusal),
            Some(Stage::Failed(_)) | None => {}
        }
        self.answer(refusal, out)
    }

    /// Takes the place of the client's `EXEC`: discards its transaction, and answers with this error.
    pub fn refuse_exec(&mut self, text: &str, out: &mut Output) {
        self.command(Err(text.to_owned()), out);
        let discard = Waiting { is_silent: true, ..Waiting::new(Ok(vec!["DISCARD".into()])) };
        self.waiting_bytes += discard.bytes;
        self.waiting.push_back(discard);
        self.advance(out);
    }

    /// Ends a transaction that no group has begun, and unwatches the keys.
    fn end_unsent(&mut self, answer: Bytes, out: &mut Output) -> bool {
        if !self.answer(answer, out) {
            return false;
        }
        self.transaction = None;
        if let Some(group) = self.end_watch() {
            self.send(group, command(&["UNWATCH"]), (Expected::Ignored, true), out);
        }
        true
    }
}

fn has_begun(reply: &[u8]) -> bool {
    sabotage!(has_begun());
    !is_error(reply)
}
