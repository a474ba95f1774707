//! Routing of commands on keys, which go to their groups without waiting for each other if the groups are
//! used in parallel. All other commands still wait for everything before them, and hold everything behind
//! them.
//!
//! As long as a pipeline stays in one group, its commands are in `Router::sent`, as without parallel groups.
//! From the first command for another group on, they are in `Router::parallel`, until all have their answers.

use bytes::Bytes;
use quorate_resp::phrases::OVERTAKEN;

use super::{Expected, Output, Router};
use crate::GroupSet;
use crate::divided_command::{self, DividedCommand};
use crate::replies::{command, error, is_error, name_full_group};
use crate::reply_order::{Answered, Purpose, Unanswered};
use crate::session::{Session, is_expired};
use crate::target::Target;

const NEEDS_SETTING: &str = "CROSSSLOT Keys in request don't hash to the same slot; nothing was changed. Give them the same {tag}, \
     keep them in one of the databases 1 to 15, or let the proxy split this command with the setting parallel-groups";
const NEEDS_LIBRARY: &str = "CROSSSLOT Keys in request don't hash to the same slot; nothing was changed. The proxy has the setting \
     parallel-groups, but this session does not use it: connect again";

/// What the client of a router waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The client waits for nothing, for an element or for a group that is down.
    Idle,
    /// The client waits for answers.
    Busy,
    /// The client's next command waits for the answers of another group. With parallel groups, it would not.
    BetweenGroups,
}

impl Router {
    /// Sets `--parallel-groups`: pipelines go to all their groups at once, and commands such as `MGET` are
    /// divided. Otherwise, the commands of a connection take effect in order.
    pub fn set_parallel_groups(&mut self, has_parallel_groups: bool) {
        self.has_parallel_groups = has_parallel_groups;
    }

    /// What the client waits for at present.
    pub fn activity(&self) -> Activity {
        match self.sent.front() {
            _ if self.is_idle() => Activity::Idle,
            Some((Expected::Answer { blocks: true }, _)) => Activity::Idle,
            Some(_) if !self.serving.contains(self.current) => Activity::Idle,
            Some(_) if self.waits_between_groups => Activity::BetweenGroups,
            Some(_) | None => Activity::Busy,
        }
    }

    /// Whether the caller should read further replies of this group. If not, more than `held_bytes_max` of
    /// replies wait for the replies of other groups.
    pub fn takes_replies(&self, group: u8, held_bytes_max: usize) -> bool {
        self.parallel.takes_replies(group, held_bytes_max)
    }

    fn is_parallel(&self) -> bool {
        sabotage!(is_parallel(self.has_parallel_groups));
        self.session.as_ref().map_or(self.has_parallel_groups, |session| session.is_parallel)
    }

    /// Whether the next command must wait for the commands that were sent in parallel.
    pub(super) fn waits_for_parallel(&self, target: &Target) -> bool {
        sabotage!(waits_for_parallel(target));
        !self.parallel.is_empty() && !matches!(target, Target::Keys { blocks: false, .. })
    }

    /// Whether a command in flight, such as `EXEC` or `PUBLISH`, holds the commands for other groups.
    fn is_held(&self) -> bool {
        sabotage!(is_held());
        self.holding > 0
    }

    /// The groups of the next command, if it can be divided and has keys of several slots.
    fn groups_of_slots(&self) -> Option<GroupSet> {
        sabotage!(groups_of_slots(self.is_parallel()));
        let next = self.waiting.front().filter(|_| self.sharding.spreads(self.settings.database()))?;
        *next
            .groups_of_slots
            .get_or_init(|| divided_command::groups_of_slots(self.next_words(), self.sharding))
    }

    /// Sends the next command, which does not block. `first` is the group of its first key.
    pub(super) fn pass_keys(&mut self, first: u8, out: &mut Output) -> bool {
        if let Some(partial) = self.waiting.front().and_then(|next| next.partial.as_ref()) {
            return self.pass_in_parallel(partial.groups_left(self.next_words(), self.sharding), out);
        }
        let of_slots = self.groups_of_slots();
        if let Some(text) = of_slots.and_then(|_| self.refusal_of_slots()) {
            return self.refuse_slots(first, text, out);
        }
        if !self.is_parallel() {
            self.waits_between_groups = self.must_wait(first) && !self.is_held();
            return self.pass_numbered(first, Expected::Keys, out);
        }
        let groups = of_slots.unwrap_or(GroupSet::of(first));
        let stays_in_group =
            groups == GroupSet::of(first) && self.parallel.is_empty() && !self.must_wait(first);
        if stays_in_group && !self.can_renew(first) {
            self.pass_numbered(first, Expected::Keys, out)
        } else {
            self.pass_in_parallel(groups, out)
        }
    }

    /// The error for the next command, which has keys of several slots. `None` if the command is divided.
    fn refusal_of_slots(&self) -> Option<&'static str> {
        // The first attempt may have run before the only group chose to spread database 0.
        if self.sharding.groups() == 1 && self.session.as_ref().is_some_and(|it| it.was_sent(it.next)) {
            return None;
        }
        (!self.is_parallel()).then_some(if self.has_parallel_groups { NEEDS_LIBRARY } else { NEEDS_SETTING })
    }

    /// Refuses the next command. A group would accept the command if it had all the keys, and an application
    /// would then work or fail depending on the number of groups.
    fn refuse_slots(&mut self, group: u8, text: &'static str, out: &mut Output) -> bool {
        if !self.parallel.is_empty() || !self.prepare(group, out) {
            return false;
        }
        let (words, is_silent) = self.take_next();
        self.note_sent(&words, &Expected::CrossSlot(text), Bytes::new);
        self.send(group, command(&["PING"]), (Expected::CrossSlot(text), is_silent), out);
        true
    }

    fn can_renew(&self, group: u8) -> bool {
        self.session.as_ref().is_some_and(|session| session.can_renew(group))
    }

    /// Whether all these groups have the settings and the session. If not, begins to set up the first group
    /// that lacks something. No part of a command is sent before that, so a refusal concerns the whole
    /// command.
    fn are_prepared(&mut self, groups: GroupSet, out: &mut Output) -> bool {
        sabotage!(are_prepared(groups));
        groups.iter().all(|group| {
            self.has_settings(group, out)
                && (self.can_renew(group) || self.continue_session(group, false, out))
        })
    }

    /// Sends the next command to these groups, without waiting for the commands on keys before it.
    fn pass_in_parallel(&mut self, groups: GroupSet, out: &mut Output) -> bool {
        if let Some(halt) = self.session.as_ref().and_then(Session::halt) {
            return self.answer(halt, out);
        }
        if self.is_held() || !self.parallel.has_room() || !self.are_prepared(groups, out) {
            return false;
        }
        self.upkeep.0 |= self.session.is_some();
        // All parts have the same sequence number, each in the session of its own group.
        let (number, caching) = (self.session.as_ref().map_or(0, |it| it.next), self.caching.take());
        let partial = self.waiting.front_mut().and_then(|next| next.partial.take());
        let (words, is_silent) = self.take_next();
        let (divided, parts, sent) = if groups.iter().nth(1).is_some() || partial.is_some() {
            let (divided, parts) = DividedCommand::of(&words, self.sharding, partial.as_deref());
            (Some(divided), parts, self.sent_command(&words, || command(&words)))
        } else {
            let whole = command(&words);
            (
                None,
                groups.iter().map(|group| (group, whole.clone())).collect(),
                self.sent_command(&words, || whole),
            )
        };
        for (group, part) in parts {
            self.renew_session(group, out);
            caching.iter().for_each(|it| self.send_in_parallel(group, it.clone(), Purpose::Caching, out));
            if let Some(at) = self.session.as_mut().and_then(|session| session.missing_number(group, number))
            {
                self.send_in_parallel(group, at, Purpose::Number, out);
            }
            self.send_in_parallel(group, part, Purpose::Answer, out);
        }
        self.parallel.push(Unanswered { groups, divided, command: sent, is_silent });
        true
    }

    /// Passes on the `SESSION USE` with which a client library acknowledges its answers.
    fn renew_session(&mut self, group: u8, out: &mut Output) {
        if let Some(renewal) = self.renewal(group) {
            self.send_in_parallel(group, renewal, Purpose::Number, out);
            self.session.iter_mut().for_each(|session| session.renewed(group));
        }
    }

    fn send_in_parallel(&mut self, group: u8, command: Bytes, purpose: Purpose, out: &mut Output) {
        self.parallel.sent(group, purpose);
        self.put(group, command, out);
    }

    pub(super) fn received_in_parallel(&mut self, group: u8, reply: Bytes) {
        let has_failed = is_error(&reply);
        let reply = name_full_group(self.for_session(reply), group);
        self.is_ending |= self.parallel.received(group, reply) == Some(Purpose::Number) && has_failed;
    }

    /// Gives the client the answers that no earlier command holds up any more.
    pub(super) fn tell_parallel_answers(&mut self, out: &mut Output) {
        while self.sent.is_empty()
            && let Some(Answered { command, replies, messages }) = self.parallel.take_answered()
        {
            if self.resending.is_refused && self.is_resent(&command, &replies) {
                self.resend_parts(command, replies);
            } else {
                self.tell_parallel_answer(&command, &replies, out);
            }
            out.client.extend_from_slice(&messages);
        }
    }

    fn tell_parallel_answer(&mut self, unanswered: &Unanswered, replies: &[(u8, Bytes)], out: &mut Output) {
        let answer = match &unanswered.divided {
            Some(divided) => divided.join(replies, self.session.is_some()),
            None => replies[0].1.clone(),
        };
        // `PARTIAL` hides this error, but the later commands must still go to a new session.
        for (_, expired) in replies.iter().filter(|(_, reply)| is_expired(reply)) {
            self.session.iter_mut().for_each(|session| session.note(expired));
        }
        out.cross_slots.extend(unanswered.command.name.if_cross_slot(&answer));
        let answer = self.if_overtaken(answer, unanswered.groups);
        self.tell_in_turn(answer, unanswered.is_silent, out);
    }

    /// Replaces `SESSIONEXPIRED` from these groups, if a later command has gone to another group. After the
    /// plain error, a client library sends all later commands again in a new session, so they would run
    /// twice.
    pub(super) fn if_overtaken(&mut self, answer: Bytes, groups: GroupSet) -> Bytes {
        sabotage!(if_overtaken(&answer));
        let Some(session) = self.session.as_mut().filter(|_| is_expired(&answer)) else { return answer };
        // The commands that were not sent yet get the plain error.
        session.note(&answer);
        // Of several groups, the session may have ended in only one.
        let expired = if groups.iter().nth(1).is_some() { GroupSet::default() } else { groups };
        if self.parallel.groups().without(expired).is_empty() {
            answer
        } else {
            error(&format!(
                "{OVERTAKEN} in other groups, but the session has ended in the group of this command"
            ))
        }
    }
}
