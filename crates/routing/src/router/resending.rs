//! Routing while a group is split.
//!
//! Each group connection tells its server by how many splits it routes ([`Router::splits`]). After a further
//! split, the group refuses every command on that connection that has not run before. The router then sends
//! nothing more, and collects the replies to all commands in flight. It puts the refused commands back into
//! its queue, and between them the answers that must wait for their turn. Then it *adopts* the new sharding,
//! and continues on a new group connection.
//!
//! A client with a session gets the refusal, which is a `TRYAGAIN`, and retries by itself. But the router
//! retries its `SESSION CLOSE`, because that client may have left.
//!
//! A router also adopts a new sharding without a refusal, as soon as nothing is in flight. That only saves
//! time: no guarantee depends on when a router hears of a split.

use bytes::Bytes;
use quorate_keyspace::Sharding;
use quorate_resp::phrases::SPLIT_REFUSAL;

use super::{Expected, Output, Router, Waiting};
use crate::replies::{QUEUED, command, error, is_error, text_of, words_of};
use crate::reply_order::Unanswered;
use crate::round::{Merge, Round};
use crate::target::WRAPPED_AT;
use crate::transaction::{Stage, Transaction};
use crate::{GroupSet, Words};

/// Tells a client that tracks keys to forget all of them.
const FORGET_ALL: &[u8] = b">2\r\n$10\r\ninvalidate\r\n_\r\n";

/// The number of groups, if this reply is the error with which a group refuses a command after a split.
///
/// A script can return the same text. So the error counts only if the proxy knows from the servers' answers
/// to `GROUP` that there are this many groups.
#[inline]
pub fn groups_in_refusal(reply: &[u8]) -> Option<u8> {
    let rest = reply.strip_prefix(b"-")?.strip_prefix(SPLIT_REFUSAL.as_bytes())?;
    std::str::from_utf8(rest.split(|byte| *byte == b' ').next()?).ok()?.parse().ok()
}

/// What a router needs to get through a split.
#[derive(Debug)]
pub(super) struct Resending {
    /// The newest sharding that the router was told. It routes by `Router::sharding`.
    pub(super) latest: Sharding,
    /// The groups that serve, including those that the router does not use yet.
    pub(super) serving: GroupSet,
    /// A group has refused a command, so nothing is sent until the router has adopted `latest`.
    pub(super) is_refused: bool,
    /// The commands from the first refused one on, as far as they have their replies.
    again: Vec<Waiting>,
    /// The commands of the transaction whose `EXEC` is in flight. `None` if it must not be sent again.
    pub(super) transaction: Option<Vec<Bytes>>,
    /// A client without a session has watched keys on a group connection that a split has ended.
    pub(super) has_lost_watch: bool,
}

impl Resending {
    pub(super) fn new(latest: Sharding, serving: GroupSet) -> Self {
        Self {
            latest,
            serving,
            is_refused: false,
            again: Vec::new(),
            transaction: None,
            has_lost_watch: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.again.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.again.iter().map(|command| command.bytes).sum()
    }

    fn push(&mut self, words: Result<Words, Bytes>, is_silent: bool) {
        self.again.push(Waiting { is_silent, ..Waiting::new(words) });
    }
}

impl Router {
    /// The number of splits by which the router routes. A group connection that the caller opens now must
    /// tell this number to each of its servers, for as long as it lasts.
    pub fn splits(&self) -> u8 {
        self.sharding.splits()
    }

    pub(super) fn learn_splits(&mut self, sharding: Sharding) {
        // One group can still change its choice for database 0.
        if sharding.groups() > self.resending.latest.groups() || self.resending.latest.groups() == 1 {
            self.resending.latest = sharding;
        }
    }

    /// Whether this reply refuses a command that this router has routed before a split.
    #[inline]
    pub(super) fn is_split_refusal(&self, reply: &[u8]) -> bool {
        groups_in_refusal(reply)
            .is_some_and(|groups| groups > self.sharding.groups() && groups <= self.resending.latest.groups())
    }

    /// Handles a reply that has arrived after a refusal, or is one. Returns what is left to do with a reply
    /// that needs no other attempt.
    pub(super) fn resend(&mut self, expected: Expected, is_silent: bool, reply: &Bytes) -> Option<Expected> {
        let is_refusal = self.is_split_refusal(reply);
        match expected {
            Expected::Round if is_refusal && !self.changes_subscriptions() => {}
            // The command for which the router has sent these is still waiting.
            Expected::LaterScan if is_refusal => {}
            Expected::Setting(_) if is_refusal && self.closes_session() => {}
            _ if self.session.is_some() => return Some(expected),
            Expected::Setting(_) | Expected::Multi if is_refusal => {}
            // A setting must not take effect before the refused commands have run.
            Expected::Any(waiting, _) if is_refusal || self.holds_settings() => {
                self.resending.push(waiting.words, is_silent);
            }
            Expected::Keys | Expected::Answer { .. } | Expected::Watch | Expected::Scan if is_refusal => {
                // The mark belongs to the command, because an earlier `UNWATCH` may be sent again too.
                let is_overtaken = matches!(expected, Expected::Watch)
                    && (self.resending.has_lost_watch || self.may_be_overtaken());
                let copy = self.commands.pop_front().unwrap_or_default().copy;
                // Only a command between `MULTI` and `EXEC` has no copy. Its `EXEC` is refused too.
                if copy.is_empty() {
                    return Some(Expected::Replaced(QUEUED));
                }
                let waiting = Waiting::new(Ok(continued(words_of(&copy), reply)));
                self.resending.again.push(Waiting { is_silent, is_overtaken, ..waiting });
            }
            Expected::Exec(_) if is_refusal => {
                let end = self.commands.pop_front().unwrap_or_default().copy;
                self.resend_transaction(&end, is_silent);
            }
            Expected::Keys
            | Expected::Answer { .. }
            | Expected::Exec(_)
            | Expected::Any(..)
            | Expected::Watch
            | Expected::Scan
            | Expected::Replaced(_)
            | Expected::CrossSlot(_)
            | Expected::Setting(_)
            | Expected::Use
            | Expected::Number
            | Expected::Probe
            | Expected::Sharding
            | Expected::LaterScan
            | Expected::Multi
            | Expected::Ignored
            | Expected::Round => return Some(expected),
        }
        None
    }

    fn closes_session(&self) -> bool {
        sabotage!(closes_session());
        self.round.as_ref().is_some_and(|round| round.merge == Merge::Closed)
    }

    /// Whether this reply refuses `SESSION CLOSE` because of a split that the proxy does not know yet. A
    /// client that expects messages from the group keeps its group connection, and gets the refusal.
    pub(super) fn must_close_again(&self, group: u8, reply: &[u8]) -> bool {
        self.closes_session()
            && groups_in_refusal(reply).is_some()
            && self.has_session()
            && !(self.settings.tracks || self.subscriptions.groups().contains(group))
    }

    /// Closes a group connection that uses the client's session, and therefore retries nothing. The round
    /// continues on a new connection, whose relay retries until the proxy knows of the split.
    pub(super) fn leave_session_in(&mut self, group: u8, out: &mut Output) {
        self.close_connection(group, out);
        self.lose_watch_in(group);
    }

    /// Whether commands behind a refused read may have run before the split, in an earlier attempt. None has
    /// run behind a refused transaction.
    fn may_be_overtaken(&self) -> bool {
        let mut names = self.resending.again.iter().filter_map(|it| it.words.as_ref().ok()?.first());
        !self.is_quiet() && !names.any(|name| name.eq_ignore_ascii_case(b"multi"))
    }

    fn holds_settings(&self) -> bool {
        sabotage!(holds_settings());
        !self.resending.again.is_empty()
    }

    fn resend_transaction(&mut self, end: &Bytes, is_silent: bool) {
        let Some(commands) = self.resending.transaction.take() else {
            return self.resending.push(Err(self.nil()), is_silent);
        };
        for command in beginning().iter().chain(&commands) {
            self.resending.push(Ok(words_of(command)), true);
        }
        self.resending.push(Ok(words_of(end)), is_silent);
    }

    /// Whether a command that was sent in parallel needs another attempt.
    pub(super) fn is_resent(&self, unanswered: &Unanswered, replies: &[(u8, Bytes)]) -> bool {
        !unanswered.command.copy.is_empty() && replies.iter().any(|(_, reply)| self.is_split_refusal(reply))
    }

    /// Queues the parts of a command again that were refused.
    pub(super) fn resend_parts(&mut self, unanswered: Unanswered, replies: Vec<(u8, Bytes)>) {
        let Unanswered { mut divided, command, is_silent, .. } = unanswered;
        if let Some(divided) = &mut divided {
            divided.keep(replies.into_iter().filter(|(_, reply)| !self.is_split_refusal(reply)));
        }
        let waiting = Waiting::new(Ok(words_of(&command.copy)));
        self.resending.again.push(Waiting { is_silent, partial: divided.map(Box::new), ..waiting });
    }

    /// Gives the client this answer, unless an earlier command must be sent again first.
    #[inline]
    pub(super) fn tell_in_turn(&mut self, answer: Bytes, is_silent: bool, out: &mut Output) {
        if self.resending.again.is_empty() {
            self.tell(answer, is_silent, out);
        } else {
            self.resending.push(Err(answer), is_silent);
        }
    }

    /// Adopts the newest sharding if that is possible. Returns false if the next command must wait for it.
    pub(super) fn follow_splits(&mut self, out: &mut Output) -> bool {
        let is_refused = self.resending.is_refused;
        if !self.is_quiet() {
            return !is_refused;
        }
        // A transaction keeps its group connection until its `EXEC` is refused. In a session, that connection
        // may already know of a lost watch, and each attempt must reach the same group.
        let stays =
            |it: &Transaction| !is_refused || self.session.is_some() || matches!(it.stage, Stage::Begun(_));
        if self.transaction.as_ref().is_some_and(stays) {
            self.resending.is_refused = false;
            return true;
        }
        // A changed choice moves no key, so the client loses nothing.
        if self.resending.latest.groups() == 1 {
            self.sharding = self.resending.latest;
            return true;
        }
        for child in self.sharding.groups() + 1..=self.resending.latest.groups() {
            self.adopt_child(child, out);
        }
        (self.sharding, self.resending.is_refused) = (self.resending.latest, false);
        self.serving = self.resending.serving.up_to(self.sharding.groups());
        self.queue_again(out);
        if let Some(Round { merge: Merge::Free { owner }, words, .. }) = &mut self.round {
            *owner = self.sharding.group_of(self.settings.database(), &words[WRAPPED_AT + 1]);
        }
        let lost_watch = self.lost_watch();
        if let Some(transaction) = self.transaction.as_mut().filter(|it| it.stage == Stage::Open) {
            transaction.group = self.watched;
            transaction.stage = lost_watch.unwrap_or(Stage::Open);
        }
        true
    }

    fn adopt_child(&mut self, child: u8, out: &mut Output) {
        let Some(parent) = self.sharding.parent_of(child) else { return };
        self.close_connection(parent, out);
        self.scripts.doubt(parent);
        self.round.iter_mut().for_each(|round| round.add_child(parent, child));
        self.lose_watch_in(parent);
    }

    fn lose_watch_in(&mut self, group: u8) {
        if self.watched.take_if(|watched| *watched == group).is_some() {
            sabotage!(lose_watch());
            match &mut self.session {
                Some(session) => session.has_lost_watch = true,
                None => self.resending.has_lost_watch = true,
            }
        }
    }

    fn queue_again(&mut self, out: &mut Output) {
        if self.settings.tracks {
            // The client has missed invalidations, and the child does not know what the client tracks.
            out.client.extend(self.settings.is_resp3().then_some(Bytes::from_static(FORGET_ALL)));
            self.resending.push(Ok(vec![Bytes::from_static(b"QUIT")]), true);
        }
        self.waiting.iter_mut().for_each(|waiting| _ = waiting.groups_of_slots.take());
        for command in self.resending.again.drain(..).rev() {
            self.waiting_bytes += command.bytes;
            self.waiting.push_front(command);
        }
    }

    /// The stage of a transaction whose watched keys were lost in a split.
    fn lost_watch(&self) -> Option<Stage> {
        self.resending.has_lost_watch.then(|| Stage::Failed(self.nil()))
    }

    /// A transaction that begins now.
    pub(super) fn new_transaction(&self) -> Transaction {
        let mut transaction = Transaction::new(self.settings.database(), self.watched);
        transaction.stage = self.lost_watch().unwrap_or(Stage::Open);
        transaction
    }

    /// The answer to an `EXEC` that has not run because of its watched keys.
    fn nil(&self) -> Bytes {
        Bytes::from_static(if self.settings.is_resp3() { b"_\r\n" } else { b"*-1\r\n" })
    }

    /// Finds out whether this group has split, as the cursor of the next command claims.
    pub(super) fn ask_about_split(&mut self, group: u8, out: &mut Output) -> bool {
        if self.prepare(group, out) {
            self.send_first(group, command(&["DBSIZE"]), Expected::LaterScan, out);
        }
        false
    }

    /// Answers the `SCAN` for which the router has asked in vain about a split.
    pub(super) fn refuse_scan(&mut self, reply: Bytes, out: &mut Output) {
        self.answer(if is_error(&reply) { reply } else { error("ERR invalid cursor") }, out);
    }
}

/// The command with which a transaction is begun again.
fn beginning() -> Option<Bytes> {
    sabotage!(beginning());
    Some(command(&["MULTI"]))
}

/// Puts into a blocking command what its relay has appended to the refusal: the rest of the timeout, and the
/// ids that stand for `$` in `XREAD`.
fn continued(mut words: Words, refusal: &[u8]) -> Words {
    let text = text_of(refusal);
    let mut timeout = text.split_once(" TIMEOUT ").into_iter().flat_map(|(_, rest)| rest.split(' '));
    let word = timeout.next().and_then(|place| words.get_mut(place.parse::<usize>().ok()?));
    if let Some((word, rest)) = word.zip(timeout.next()) {
        *word = Bytes::copy_from_slice(rest.as_bytes());
    }
    let ids = text.split_once(" STREAMS ").map(|(_, ids)| ids.rsplit(' '));
    for (word, id) in words.iter_mut().skip(1).rev().zip(ids.into_iter().flatten()) {
        *word = Bytes::copy_from_slice(id.as_bytes());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ToGroups;

    /// Lets the groups answer, until the router sends nothing more.
    fn serve(router: &mut Router, out: &mut Output, reply_to: impl Fn(&[u8]) -> String) {
        while !out.to_groups.is_empty() {
            if let ToGroups::Send(group, command) = out.to_groups.remove(0) {
                router.received(group, reply_to(&words_of(&command)[0]).into(), out);
            }
        }
    }

    #[test]
    fn after_a_split_a_read_without_keys_has_its_own_number() {
        let three = Sharding::new(2, false).unwrap().grown_to(3).unwrap();
        for (read, groups) in [("KEYS *", 3), ("SCAN 0", 1), ("FUNCTION LIST", 1)] {
            let (mut router, mut out) = (Router::new(three, (1..=3).collect(), "", None), Output::default());
            for words in ["SESSION USE a,b 25 34", "PING", "PING", read] {
                router.command(Ok(words.split(' ').map(|word| word.to_owned().into()).collect()), &mut out);
            }
            let mut numbered = 0;
            while !out.to_groups.is_empty() {
                let ToGroups::Send(group, sent) = out.to_groups.remove(0) else { continue };
                numbered += usize::from(sent == command(&["SESSION", "AT", "27"]));
                router.received(group, "*0\r\n".into(), &mut out);
            }
            assert_eq!(numbered, groups, "{read}");
        }
    }

    #[test]
    fn a_session_is_closed_in_all_groups_after_an_unknown_split() {
        let two = Sharding::new(2, false).unwrap();
        let (mut router, mut out) = (Router::new(two, (1..=3).collect(), "", None), Output::default());
        let words = |text: &str| Ok(text.split(' ').map(|word| word.to_owned().into()).collect());
        router.command(words("SESSION USE a,b 1 0"), &mut out);
        router.command(words("SET b 1"), &mut out);
        serve(&mut router, &mut out, |_| "+OK\r\n".to_owned());
        router.command(words("SESSION CLOSE a,b"), &mut out);
        let refusal = Bytes::from(format!("-{SPLIT_REFUSAL}3 groups\r\n"));
        router.received(1, refusal.clone(), &mut out);
        assert!(matches!(out.to_groups[..], [_, ToGroups::Close(1), ToGroups::Send(1, _)]));
        out.to_groups.clear();
        router.learn_sharding(two.grown_to(3).unwrap());
        router.received(1, refusal, &mut out);
        let mut closed = Vec::new();
        while !out.to_groups.is_empty() {
            let ToGroups::Send(group, sent) = out.to_groups.remove(0) else { continue };
            closed.push((group, words_of(&sent)[2].clone()));
            router.received(group, "+OK\r\n".into(), &mut out);
        }
        assert_eq!(closed, [(1, "a".into()), (2, "b".into()), (3, "a".into())]);
        assert_eq!(out.client, "+OK\r\n".repeat(3));
    }

    #[test]
    fn an_earlier_unwatch_does_not_make_an_overtaken_watch_count() {
        let two = Sharding::new(2, false).unwrap();
        let (mut router, mut out) = (Router::new(two, (1..=3).collect(), "", None), Output::default());
        let send = |router: &mut Router, out: &mut Output, commands: &str| {
            for words in commands.split("; ") {
                router.command(Ok(words.split(' ').map(|word| word.to_owned().into()).collect()), out);
            }
        };
        send(&mut router, &mut out, "GET b; UNWATCH; WATCH b; SET b 1");
        router.learn_sharding(two.grown_to(3).unwrap());
        let ok = |_: &[u8]| "+OK\r\n".to_owned();
        // The write has run before the split, and the reads are retried after it.
        for order in std::mem::take(&mut out.to_groups) {
            let ToGroups::Send(group, command) = order else { continue };
            let reply = match &words_of(&command)[0][..] {
                b"GET" | b"WATCH" => format!("-{SPLIT_REFUSAL}3 groups\r\n"),
                name => ok(name),
            };
            router.received(group, reply.into(), &mut out);
        }
        serve(&mut router, &mut out, ok);
        assert_eq!(out.client.split(), "+OK\r\n".repeat(4));
        send(&mut router, &mut out, "MULTI; SET b 2; EXEC");
        serve(&mut router, &mut out, ok);
        assert!(out.client.ends_with(b"*-1\r\n"), "{:?}", out.client);
    }
}
