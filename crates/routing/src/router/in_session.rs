//! Routing for a client that has a session of its own. That session consists of one session, or *part*, in
//! each group that served when the session was opened.

use bytes::Bytes;
use quorate_resp::phrases::{NEVER_RUN, NOT_STORED, PARALLEL_OFFER};

use super::{Expected, Output, Router};
use crate::replies::{OK, command, decoded, encoded, error, is_error, text_of};
use crate::session::{Session, is_sent_again, is_unsent, part_of};

/// The error for a `ONCE` whose session has no part in the group of its key.
const NO_PART: &str =
    "SESSIONEXPIRED the group of this key was down when the session was opened: open another one";
const HELD_BACK: &str =
    "TRYAGAIN an earlier command was refused by its group: continue the session with SESSION USE";
const WRONG_USE: &str = "ERR syntax error: SESSION USE session first latest [WATCHED] [STORED] [PARALLEL], and first is 1 or more";

fn never_run() -> Bytes {
    error(&format!("{NEVER_RUN}, because its group was down when the session was opened: open another one"))
}

impl Router {
    /// Whether [`Self::extend_session`] must be called.
    pub fn has_session(&self) -> bool {
        self.session.is_some()
    }

    /// Extends the TTL of the session in all groups, if the client has used the session since the last call.
    /// Otherwise the session could expire in a group that the client rarely uses, and a retried write would
    /// find no session there.
    pub fn extend_session(&mut self, out: &mut Output) {
        sabotage!(extend_session());
        let is_used = std::mem::take(&mut self.upkeep.0) || self.is_blocked();
        let Some(session) =
            self.session.as_ref().filter(|_| is_used && self.subscriptions.groups().is_empty())
        else {
            return;
        };
        let id = session.id.clone();
        // A group with commands in flight or an open transaction sees by itself that the session is in use.
        for group in self.serving.iter() {
            let has_transaction = self.transaction.is_some() && group == self.current;
            let is_free = !(self.is_busy(group) || has_transaction || self.has_aside(group));
            let Some(part) = part_of(&id, group, self.sharding).filter(|_| is_free) else { continue };
            self.send_aside(group, command(&[&b"SESSION"[..], b"EXTEND", &part]), None, out);
        }
        self.upkeep.1 = id;
    }

    /// Whether the next command, a `ONCE … DISCARD`, only acknowledges the replies of an idle client: it uses
    /// up its own sequence number, which no other command can have had.
    pub(super) fn is_acknowledgement(&self) -> bool {
        let Some(session) = self.session.as_ref().filter(|it| !it.was_sent(it.next)) else { return false };
        let words = self.next_words();
        words[1] == session.id && words[2] == session.next.to_string()
    }

    /// Passes an acknowledgement to the groups that the client has used since its last `SESSION USE`. It
    /// waits for no reply, because a group that fails must not hold up the client's commands for other
    /// groups.
    pub(super) fn acknowledge(&mut self, out: &mut Output) -> bool {
        let mut words = self.next_words().to_vec();
        if !self.answer(OK, out) {
            return false;
        }
        for group in self.serving.iter() {
            let session = self.session.as_ref().filter(|session| session.is_used_in(group));
            if let Some(part) = session.and_then(|session| part_of(&session.id, group, self.sharding)) {
                words[1] = part;
                self.send_aside(group, command(&words), None, out);
            }
        }
        true
    }

    /// Records the id of the session from the answer to `SESSION OPEN`. Returns the answer for the client, in
    /// which the id may offer parallel groups.
    pub(super) fn opened(&mut self, answer: Bytes) -> Bytes {
        if is_error(&answer) {
            return answer;
        }
        let id = decoded(&answer).as_text().cloned().unwrap_or_default();
        let offer = if self.has_parallel_groups { PARALLEL_OFFER.as_bytes() } else { &[] };
        self.upkeep.1 = [&id, offer].concat().into();
        encoded(|encoder| encoder.bulk(&self.upkeep.1))
    }

    /// Handles `SESSION USE`. Each group gets its own `SESSION USE` before its next command.
    pub(super) fn begin_session(&mut self, out: &mut Output) -> bool {
        let Some(mut session) = Session::of(self.next_words()) else {
            return self.answer(error(WRONG_USE), out);
        };
        self.answer(OK, out);
        session.has_lost_watch |= self.session.as_ref().is_some_and(|before| before.has_lost_watch);
        // If a group connection does not use the session, its relay may have reconnected unnoticed, which
        // loses the watched keys.
        let had_part = |group| {
            self.session.as_ref().is_some_and(|before| part_of(&before.id, group, self.sharding).is_some())
        };
        session.has_lost_watch |= self.watched.is_some_and(|group| !had_part(group));
        self.session.iter().for_each(|before| session.take_over(before));
        // Extend the session at once, unless this router has opened or extended it. A client that reconnects
        // often would otherwise never stay long enough for the periodic extension.
        let is_unknown = session.id != self.upkeep.1;
        self.session = Some(session);
        if is_unknown {
            self.upkeep.0 = true;
            self.extend_session(out);
        }
        true
    }

    /// Whether the command with this sequence number can be sent to this group. A missing setting, session or
    /// sequence number is sent first.
    pub(super) fn prepare_numbered(&mut self, group: u8, number: u64, out: &mut Output) -> bool {
        if !self.prepare(group, out) {
            return false;
        }
        if let Some(renewal) = self.renewal(group) {
            self.send(group, renewal, (Expected::Number, true), out);
            self.session.iter_mut().for_each(|session| session.renewed(group));
        }
        if !self.continue_session(group, false, out) {
            return false;
        }
        self.send_number(group, number, out);
        true
    }

    /// Whether a read without keys, which has this sequence number, can be sent to this group.
    ///
    /// Until a split, the group's own count will do. Afterwards, that count can stay behind a reply that the
    /// group has stored for a key of the other half, and the group would take the read for an overtaken
    /// retry.
    pub(super) fn prepare_read(&mut self, group: u8, number: u64, out: &mut Output) -> bool {
        match self.splits() > 0 && self.has_session() && !self.lacks_part(group) {
            true => self.prepare_numbered(group, number, out),
            false => self.prepare(group, out),
        }
    }

    /// Like [`Self::prepare_read`], for the client's next command.
    pub(super) fn prepare_next_read(&mut self, group: u8, out: &mut Output) -> bool {
        self.prepare_read(group, self.session.as_ref().map_or(0, |session| session.next), out)
    }

    /// The `SESSION USE` that this group needs, if the next command need not wait for its reply. Waiting
    /// would cost one round trip for each group.
    pub(super) fn renewal(&self, group: u8) -> Option<Bytes> {
        self.session
            .as_ref()
            .filter(|session| session.can_renew(group))?
            .missing_use((group, self.sharding), false)
    }

    /// Whether the connection to this group uses the client's session, or the client has no session. If not,
    /// begins to set the session up. `begins_transaction` says that the group gets `MULTI` next.
    pub(super) fn continue_session(&mut self, group: u8, begins_transaction: bool, out: &mut Output) -> bool {
        let Some(session) = &self.session else { return true };
        self.upkeep.0 = true;
        if part_of(&session.id, group, self.sharding).is_none() {
            // While the group is down, a new session would have no part there either. So wait until the group
            // serves.
            self.send_first(group, command(&["DBSIZE"]), Expected::Probe, out);
        } else if let Some(command) =
            session.missing_use((group, self.sharding), begins_transaction && has_lost_watch(session))
        {
            self.send_first(group, command, Expected::Use, out);
        } else {
            return true;
        }
        false
    }

    pub(super) fn send_number(&mut self, group: u8, number: u64, out: &mut Output) {
        // The server numbers `CLIENT CACHING` too, and keeps its effect across `SESSION AT`.
        self.send_caching(group, out);
        let missing = self.session.as_mut().and_then(|session| session.missing_number(group, number));
        if let Some(command) = missing {
            self.send(group, command, (Expected::Number, true), out);
        }
    }

    /// Sends the next command, which may be a write, to this group.
    pub(super) fn pass_numbered(&mut self, group: u8, expected: Expected, out: &mut Output) -> bool {
        let Some(session) = &self.session else { return self.pass(group, expected, out) };
        match session.halt() {
            Some(halt) => self.answer(halt, out),
            None => self.prepare_numbered(group, session.next, out) && self.pass_now(group, expected, out),
        }
    }

    /// Sends the next command, a `WATCH`, to this group. A group connection that uses a session ends when the
    /// relay loses its server, so the client notices that the keys are no longer watched. If the session has
    /// no part in the group, `WATCH` does not get `SESSIONEXPIRED`, because a transaction behind it could
    /// then run in the next session.
    pub(super) fn pass_watch(&mut self, group: u8, out: &mut Output) -> bool {
        let has_part =
            self.session.as_ref().is_some_and(|session| part_of(&session.id, group, self.sharding).is_some());
        self.prepare(group, out)
            && (!has_part || self.continue_session(group, false, out))
            && self.pass_now(group, Expected::Watch, out)
    }

    /// Sends the next command, a `ONCE`, to this group, with the group's part in place of the whole session
    /// id.
    pub(super) fn pass_once(&mut self, group: u8, out: &mut Output) -> bool {
        match part_of(&self.next_words()[1], group, self.sharding) {
            Some(part) => self.pass_with(group, (1, part), Expected::Answer { blocks: false }, out),
            None => self.answer(error(NO_PART), out),
        }
    }

    /// Handles this group's reply to `SESSION USE`.
    pub(super) fn used(&mut self, group: u8, reply: Bytes, out: &mut Output) {
        let stores_reads = self.session.as_ref().is_some_and(|session| session.stores_reads);
        if stores_reads && reply.starts_with(b"-ERR") && !is_unsent(&reply) {
            // The user may only read, and the session of such users stores no replies.
            self.cannot_use(
                group,
                error(&format!(
                    "{NOT_STORED}: the group refuses that; not executed: continue the session without STORED"
                )),
                out,
            );
        } else if is_error(&reply) {
            self.cannot_use(group, reply, out);
        } else if let Some(session) = &mut self.session {
            session.continues_in(group);
            session.has_lost_watch &= self.transaction.is_none();
        }
    }

    /// Handles the reply to the `DBSIZE` that waits for a group in which the session has no part. Either the
    /// group serves again, or it was down for so long that the relay has given up.
    pub(super) fn probed(&mut self, group: u8, reply: Bytes, out: &mut Output) {
        self.cannot_use(
            group,
            if is_unsent(&reply) || is_sent_again(&reply) { reply } else { never_run() },
            out,
        );
    }

    /// The error for a write to all groups, if the session lacks a part in any group. Without this check, the
    /// write would run only in the groups that have a part.
    pub(super) fn missing_part(&self) -> Option<Bytes> {
        sabotage!(missing_part());
        let session = self.session.as_ref()?;
        (1..=self.sharding.groups())
            .any(|group| part_of(&session.id, group, self.sharding).is_none())
            .then(never_run)
    }

    /// Halts the session, because the next command gets this refusal without reaching its group. The later
    /// commands must not run until a `SESSION USE` shows that the client has received the refusal. If the
    /// refusal is lost, the client retries the command, and may get another answer. Without the halt, that
    /// retry could run after the later commands, or get [`NEVER_RUN`], which would make the later commands
    /// run twice.
    pub(super) fn hold_back_after(&mut self, refusal: &[u8]) {
        sabotage!(hold_back());
        if let Some(session) = &mut self.session
            && !is_sent_again(refusal)
        {
            session.note(&error(HELD_BACK));
        }
    }

    /// Whether the client has a session that was opened while this group was down.
    pub(super) fn lacks_part(&self, group: u8) -> bool {
        self.session.as_ref().is_some_and(|session| part_of(&session.id, group, self.sharding).is_none())
    }

    /// Replaces the error "the command was not sent" by `CLUSTERDOWN` for a client with a session. The
    /// command may have run through another connection, and such a client decides itself how long it retries,
    /// and through which proxies.
    pub(super) fn for_session(&self, answer: Bytes) -> Bytes {
        sabotage!(for_session(&answer));
        match self.session.is_some() && is_unsent(&answer) {
            true => {
                let text = text_of(&answer);
                let reason = text.split_once(": ").map_or("", |(_, reason)| reason);
                error(
                    format!("CLUSTERDOWN the group of this command cannot serve: {reason}")
                        .trim_end_matches(": "),
                )
            }
            false => answer,
        }
    }

    /// Replaces a group's refusal of the connection by `INDOUBT` if the next command is a retry. A refusal
    /// such as `WRONGPASS` promises that the command was not executed, but its first attempt may have run.
    pub(super) fn for_retry(&self, refusal: Bytes) -> Bytes {
        sabotage!(for_retry(&refusal));
        let is_retry = self.session.as_ref().is_some_and(|session| {
            session.was_sent(self.round.as_ref().map_or(session.next, |round| round.number))
        });
        if !is_retry || is_sent_again(&refusal) {
            return refusal;
        }
        let reason = text_of(&refusal);
        error(&format!("INDOUBT the command may have run, and its group refuses the retry: {reason}"))
    }
}

fn has_lost_watch(session: &Session) -> bool {
    sabotage!(has_lost_watch());
    session.has_lost_watch
}
