//! Runs a round: one command that goes to several groups, one after the other.

use bytes::{Bytes, BytesMut};
use quorate_keyspace::commands::is_word;
use quorate_resp::phrases::NEEDS_ALL_GROUPS;

use super::resending::groups_in_refusal;
use super::{Expected, Output, Router};
use crate::GroupSet;
use crate::replies::error;
use crate::round::{Merge, Round};
use crate::session::{Session, part_of};
use crate::subscriptions::Kind;

impl Router {
    /// The available groups. If no group is available, returns any one group: the command waits for that
    /// group, and gets its error.
    fn serving_or_any(&self) -> GroupSet {
        if self.serving.is_empty() { [self.any()].into_iter().collect() } else { self.serving }
    }

    /// The groups that would get the next command if all of them served.
    fn concerned_groups(&self, merge: Merge) -> GroupSet {
        let words = self.next_words();
        let id = merge.session_at().map(|at| &words[at]);
        let mut groups: GroupSet = (1..=self.sharding.groups())
            .filter(|group| id.is_none_or(|id| part_of(id, *group, self.sharding).is_some()))
            .collect();
        if let Merge::Free { owner } = merge {
            // In a whole database, every command with a key goes to the same group.
            if !self.sharding.spreads(self.settings.database()) {
                groups = GroupSet::default();
            }
            groups.set(owner, true);
        } else if merge == Merge::Sum && self.sharding.has_whole_database_0() {
            groups = GroupSet::of(self.group_of_database_0());
        }
        let unsettled = self.unsettled.as_ref().filter(|_| merge == Merge::Settled);
        unsettled.and_then(|unsettled| unsettled.groups_for(words)).unwrap_or(groups)
    }

    /// The group that has database 0, if that database is whole.
    pub(super) fn group_of_database_0(&self) -> u8 {
        self.sharding.group_of(0, b"")
    }

    pub(super) fn begin_round(&mut self, merge: Merge, out: &mut Output) -> bool {
        if let Some(halt) = self.session.as_ref().and_then(Session::halt).filter(|_| merge.needs_all()) {
            return self.answer(halt, out);
        }
        let concerned = self.concerned_groups(merge);
        let down = concerned.without(self.serving);
        if merge.needs_all() && !down.is_empty() {
            let text = format!("{NEEDS_ALL_GROUPS}, and {down} cannot serve; nothing was changed");
            return self.answer(error(&text), out);
        }
        if let Some(refusal) = self.missing_part().filter(|_| merge == Merge::Written) {
            return self.answer(refusal, out);
        }
        let groups = Some(concerned.without(down))
            .filter(|groups| !groups.is_empty())
            .unwrap_or(self.serving_or_any());
        let number = self.session.as_ref().map_or(0, |session| session.next);
        let (words, is_silent) = self.take_next();
        // The client has sent `CLIENT TRACKING ON BCAST`.
        self.settings.tracks |= is_word(&words[0], "client");
        self.round = Some(Round::new(merge, words, (is_silent, number), groups));
        true
    }

    pub(super) fn begin_subscription(&mut self, kind: Kind, begins: bool) -> bool {
        let groups =
            Some(self.subscriptions.groups()).filter(|it| !it.is_empty()).unwrap_or(self.serving_or_any());
        let (words, _) = self.take_next();
        let count = self.subscriptions.begin_change((kind, begins), words.len() - 1, groups);
        self.round = Some(Round::new(Merge::Confirmed(count), words, (false, 0), groups));
        true
    }

    pub(super) fn continue_round(&mut self, out: &mut Output) -> bool {
        let Some(round) = &self.round else { return true };
        let Some(group) = round.next_group() else { return self.end_round(out) };
        if round.merge.may_skip() && self.has_failed(group) {
            return self.skip_in_round(group);
        }
        // If the client's session does not exist in this group, the relay of the group connection numbers the
        // command.
        let has_part =
            self.session.as_ref().is_some_and(|session| part_of(&session.id, group, self.sharding).is_some());
        let is_numbered = round.merge == Merge::Written || round.merge == Merge::Loaded && has_part;
        let (command, number) =
            (round.command_for(group, self.sharding), is_numbered.then_some(round.number));
        let is_ready = match number {
            Some(number) => self.prepare_numbered(group, number, out),
            None if round.merge.is_read() => self.prepare_read(group, round.number, out),
            None => self.prepare(group, out),
        };
        if is_ready {
            self.send(group, command, (Expected::Round, true), out);
        }
        false
    }

    /// Leaves out a group that has failed since the round began. Returns whether the round continues.
    fn skip_in_round(&mut self, group: u8) -> bool {
        if self.subscriptions.groups().contains(group)
            && self.changes_subscriptions()
            && !self.leave_subscriptions(group)
        {
            return false;
        }
        self.round.iter_mut().for_each(|round| round.skip(group));
        true
    }

    /// Whether the present round subscribes or unsubscribes.
    pub(super) fn changes_subscriptions(&self) -> bool {
        self.round.as_ref().is_some_and(|round| matches!(round.merge, Merge::Confirmed(_)))
    }

    pub(super) fn answered_in_round(&mut self, group: u8, reply: Bytes) {
        // A subscriber cannot continue in a new group without missing messages. Its relay passes the refusal
        // on even before the proxy has heard of the split, and no script can have forged it.
        if self.changes_subscriptions() && groups_in_refusal(&reply).is_some() {
            return self.end();
        }
        if self.round.as_mut().is_some_and(|round| !round.answered(group, reply)) {
            self.sent_bytes += Expected::Round.bytes();
            self.sent.push_front((Expected::Round, true));
        }
    }

    fn end_round(&mut self, out: &mut Output) -> bool {
        let Some(round) = self.round.take() else { return true };
        let mut messages = BytesMut::new();
        if matches!(round.merge, Merge::Confirmed(_)) {
            let [done, failed] = round.outcome();
            if !done.is_empty() && !failed.is_empty() {
                // The client would get only some of the messages.
                self.end();
                return false;
            }
            messages = self.subscriptions.end_change(&round.words[1..], failed.is_empty());
        }
        self.learn_from(&round);
        self.rounds += 1;
        let (is_silent, is_opening) = (round.is_silent, round.merge == Merge::Opened);
        let retry = round.retry_after_split().filter(|_| self.session.is_some());
        let answer = retry.unwrap_or_else(|| round.finish(self.sharding.groups(), self.rounds));
        let answer = if is_opening { self.opened(answer) } else { answer };
        self.tell(answer, is_silent, out);
        out.client.extend_from_slice(&messages);
        true
    }

    /// Keeps what later commands must know about a round that has ended.
    fn learn_from(&mut self, round: &Round) {
        if round.merge == Merge::Loaded {
            self.loaded(round);
        } else if let Merge::Free { .. } = round.merge {
            self.unsettled = round.unsettled();
        } else if round.merge == Merge::Written
            && let (Some(session), Some(expired)) = (&mut self.session, round.expired())
        {
            // The answer `PARTIAL` hides this error. The client must still learn of the error and open a new
            // session, or its retry would fail in the same group.
            session.note(expired);
        }
    }
}
