//! Quarantines writes that have crashed or blocked servers: the last resort if a command has a bug that no
//! limit stops.
//!
//! A write that has crashed this server twice does not run a third time. The server stops applying before the
//! write's entry, but still votes and stores the log. Once a second, it asks all members about the write:
//!
//! | answers | outcome |
//! |---|---|
//! | A member has run the write. | Clients may have seen the result, so the write counts. This server continues from a snapshot of that member. |
//! | All members have promised. | The verdict is that all servers skip the write. |
//! | A member is unreachable, or does not know whether it has run the write. | No server skips the write. |
//!
//! With a **promise**, a member states that it has shown no effect of the entry to anyone, and that it will
//! not apply the entry before there is a verdict. Once all members have promised, no client will ever see an
//! effect. Any server that has collected all promises knows the verdict, so it does not matter which servers
//! die in between.
//!
//! Promises and verdicts count only once they are on disk. No member can be overlooked: a server that has
//! stopped applying adds no members, and a promise counts only if the members have not changed since the
//! entry.
//!
//! A skipped write is replaced when its entry is applied, and before the entry is sent to a server that may
//! not know the verdict. So all servers apply the same writes.

use std::collections::BTreeMap;

use quorate_raft::{Body, Entry, Fetch, Index, Input, LogSlice, Message, NodeId};
use quorate_storage::quarantine::QUARANTINED_WRITES_MAX;
use quorate_storage::{QuarantinedWrites, WritePlace};

use super::Group;
use crate::command::ReplyError;
use crate::config::Config;
use crate::event::Outbox;
use crate::machine::entry::{self, describe_write};
use crate::wire::{HeldAnswer, ServiceMessage};

/// Milliseconds between two rounds of questions about a quarantined write.
const ASK_EVERY_MS: u64 = 1_000;

/// This server's promises and verdicts, and the answers of the other members.
#[derive(Debug)]
pub(super) struct Quarantine {
    writes: QuarantinedWrites,
    /// The promises and verdicts that are on disk.
    stored: QuarantinedWrites,
    /// The promises and verdicts that are being written to disk.
    storing: Option<QuarantinedWrites>,
    /// The last entry whose effect an earlier process of this server may have shown to anyone. `None` if
    /// unknown.
    seen: Option<Index>,
    /// This process has applied an entry that was made after its start. So it has also applied every entry
    /// that earlier processes had applied.
    is_current: bool,
    answers: BTreeMap<(WritePlace, NodeId), HeldAnswer>,
    asked_ms: Option<u64>,
    /// The servers that have stopped at a write which has run here, and when each asked last.
    stopped: BTreeMap<NodeId, u64>,
    /// The data directory, for the operator.
    directory: Box<str>,
}

impl Quarantine {
    /// Creates the quarantine of a server whose state is that at `applied`, and whose log begins after
    /// `start`.
    pub(super) fn new(config: &Config, applied: Index, start: Index) -> Self {
        let stored = config.held.clone();
        let mut held = Self {
            writes: stored.clone(),
            stored,
            storing: None,
            seen: config.past.seen,
            is_current: false,
            answers: BTreeMap::new(),
            asked_ms: None,
            stopped: BTreeMap::new(),
            directory: config.directory.clone(),
        };
        held.writes.promised.retain(|place, _| place.index > applied);
        if !config.past.is_recorded {
            held.writes.promised.values_mut().for_each(|is_unseen| *is_unseen = false);
        }
        held.writes.skipped.retain(|place| place.index > start);
        let suspicious = config.past.suspicious.filter(|place| place.index > applied);
        if let Some(place) = suspicious.filter(|place| !held.writes.skipped.contains(place)) {
            let is_unseen = held.is_unseen(place.index);
            held.writes.promised.entry(place).or_insert(is_unseen);
        }
        held
    }

    /// Whether no client or server has ever seen, through this server, an effect of this entry or of a later
    /// entry. The entry must not be applied yet.
    fn is_unseen(&self, index: Index) -> bool {
        self.is_current || self.seen.is_some_and(|seen| seen < index)
    }

    /// Whether there is nothing to do.
    fn is_settled(&self) -> bool {
        self.writes.promised.is_empty() && self.writes == self.stored
    }

    /// The last entry that may be applied. A promise blocks its entry until the verdict is on disk.
    fn apply_until(&self, applied: Index) -> Option<Index> {
        let promised = self.writes.promised.keys().chain(self.stored.promised.keys());
        let open = promised.chain(self.writes.skipped.difference(&self.stored.skipped));
        open.map(|place| place.index).filter(|index| *index > applied).min().map(Index::previous)
    }

    /// The entry as all servers apply it, without its skipped writes. `None` if it has no skipped write.
    pub(super) fn amended(&self, entry: &Entry) -> Option<Entry> {
        entry::amended(entry, &self.writes.skipped)
    }

    /// Replaces the skipped writes in a message to another server.
    pub(super) fn amend(&self, message: &mut Message) {
        let Body::Append { run, .. } = &mut message.body else { return };
        sabotage!(amend());
        if self.writes.skipped.is_empty() || !run.entries().iter().any(|entry| self.amended(entry).is_some())
        {
            return;
        }
        let entries = run.entries().iter().map(|entry| self.amended(entry).unwrap_or_else(|| entry.clone()));
        *run = LogSlice::parse(run.base(), entries.collect()).expect("the positions are the same");
    }
}

impl Group {
    /// Whether this server has stopped at a quarantined write.
    pub(crate) fn is_holding(&self) -> bool {
        self.node.apply_until().is_some()
    }

    #[cfg(feature = "sabotage")]
    pub(crate) fn skips(&self, place: WritePlace) -> bool {
        self.held.writes.skipped.contains(&place)
    }

    /// Notes whether this process is up to date. Called after each applied entry.
    pub(super) fn note_current(&mut self) {
        self.held.is_current |= self.gateway.session().is_some();
    }

    /// Stops or resumes the state machine, and stores changed promises and verdicts. Called at the beginning
    /// of each step, and after each change.
    pub(crate) fn hold(&mut self, out: &mut Outbox) {
        if self.held.is_settled() && !self.is_holding() {
            return;
        }
        let applied = self.machine.applied();
        self.held.writes.promised.retain(|place, _| place.index > applied);
        let until = self.held.apply_until(applied);
        if until != self.node.apply_until() {
            let was_holding = self.is_holding();
            self.step(Input::ApplyUntil { index: until }, out);
            if self.is_holding() && !was_holding {
                let why = self.not_serving();
                self.answer_all(&why, out);
                self.held_text().into_iter().for_each(|why| out.warn(format!("NOT SERVING: {why}")));
            } else if was_holding && !self.is_holding() {
                out.inform("this server applies its log again".to_owned());
            }
        }
        if self.held.storing.is_none() && self.held.writes != self.held.stored {
            self.held.storing = Some(self.held.writes.clone());
            out.actions.store_held.clone_from(&self.held.storing);
        }
    }

    pub(crate) fn held_stored(&mut self, out: &mut Outbox) {
        if let Some(stored) = self.held.storing.take() {
            self.held.stored = stored;
        }
        self.judge_held(out);
        self.hold(out);
    }

    /// Asks the other members about the quarantined writes when that is due. Called at every tick.
    pub(super) fn tick_held(&mut self, out: &mut Outbox) {
        let is_due = self.held.asked_ms.is_none_or(|asked_ms| self.uptime_ms - asked_ms >= ASK_EVERY_MS);
        if !is_due || self.held.writes.promised.is_empty() {
            return;
        }
        self.held.asked_ms = Some(self.uptime_ms);
        // A stopped server leads only because it had the longest log. It transfers the leadership to a server
        // that has run the write.
        let has_run = |answer: &HeldAnswer| matches!(answer, HeldAnswer::HasRun { .. });
        let better = self.held.answers.iter().find(|(_, answer)| has_run(answer)).map(|((_, id), _)| *id);
        if let (true, Some(to)) = (self.is_leader(), better) {
            self.step(Input::Transfer { to: Some(to) }, out);
        }
        for to in self.node.membership().others(out.id) {
            for place in self.held.writes.promised.keys() {
                out.send(to, ServiceMessage::AskHeld { place: *place });
            }
        }
        self.judge_held(out);
    }

    /// Answers another server that has stopped at this write.
    pub(super) fn asked_about_held(&mut self, from: NodeId, place: WritePlace, out: &mut Outbox) {
        sabotage!(asked_about_held(self, from, place, out));
        let answer = if self.held.writes.skipped.contains(&place) {
            HeldAnswer::Skipped
        } else if self.machine.applied() >= place.index {
            let snapshot = self.node.snapshot();
            self.held.stopped.insert(from, self.uptime_ms);
            if snapshot.index < place.index {
                self.transfers.ask();
            }
            HeldAnswer::HasRun { snapshot }
        } else if self.held.stored.promised.get(&place) == Some(&true) {
            HeldAnswer::Promised { members: self.node.membership_index() }
        } else if self.held.writes.promised.get(&place) == Some(&true) {
            // The promise is not durable yet. The other server will ask again.
            return;
        } else if self.held.is_unseen(place.index) && self.held.writes.promised.len() < QUARANTINED_WRITES_MAX
        {
            self.held.writes.promised.insert(place, true);
            return self.hold(out);
        } else {
            HeldAnswer::Unknown
        };
        out.send(from, ServiceMessage::Held { place, answer });
    }

    pub(super) fn told_about_held(
        &mut self,
        from: NodeId,
        place: WritePlace,
        answer: HeldAnswer,
        out: &mut Outbox,
    ) {
        let is_news = self.machine.applied() < place.index && !self.held.writes.skipped.contains(&place);
        if answer == HeldAnswer::Skipped && is_news && self.held.writes.skipped.len() < QUARANTINED_WRITES_MAX
        {
            self.skip(place, out);
        }
        if !self.held.writes.promised.contains_key(&place) {
            return;
        }
        self.held.answers.insert((place, from), answer);
        match answer {
            // A snapshot of a later term can be installed once a leader of that term has been heard.
            HeldAnswer::HasRun { snapshot }
                if snapshot.index >= place.index && snapshot.term <= self.node.term() =>
            {
                self.transfers.fetch(Fetch { from, last: snapshot }, self.uptime_ms, out);
            }
            HeldAnswer::HasRun { .. }
            | HeldAnswer::Promised { .. }
            | HeldAnswer::Skipped
            | HeldAnswer::Unknown => {}
        }
        self.judge_held(out);
    }

    /// Reports the skipped writes to a server whose connection works again. That server may not know the
    /// skipped writes if the operator has decided in its absence.
    pub(super) fn tell_skipped(&mut self, to: NodeId, out: &mut Outbox) {
        for place in &self.held.writes.skipped {
            out.send(to, ServiceMessage::Held { place: *place, answer: HeldAnswer::Skipped });
        }
    }

    /// Skips a quarantined write by the operator's decision ([`Event::SkipWrite`](crate::Event::SkipWrite)).
    pub(crate) fn skip_write(&mut self, place: WritePlace, out: &mut Outbox) {
        if self.held.writes.promised.contains_key(&place) {
            self.skip(place, out);
        }
    }

    /// Whether the server `id` has stopped at a write which has run here. That server needs a snapshot, but
    /// no entries after the snapshot, because its own log has them.
    pub(super) fn has_stopped(&self, id: NodeId) -> bool {
        self.held.stopped.get(&id).is_some_and(|asked_ms| self.uptime_ms - asked_ms <= 3 * ASK_EVERY_MS)
    }

    /// The first quarantined write, if this server has stopped.
    pub(crate) fn held_write(&self) -> Option<WritePlace> {
        self.held.writes.promised.keys().next().copied().filter(|_| self.is_holding())
    }

    /// Skips the writes that all members have promised not to run.
    fn judge_held(&mut self, out: &mut Outbox) {
        let places: Vec<WritePlace> = self.held.writes.promised.keys().copied().collect();
        for place in places {
            let is_own = self.held.stored.promised.get(&place) == Some(&true);
            if is_own && self.has_known_members(place) && self.without_promise(place).is_empty() {
                self.skip(place, out);
            }
        }
    }

    /// Whether the members are still those that could have applied this entry.
    fn has_known_members(&self, place: WritePlace) -> bool {
        self.node.membership_index() < place.index && !self.node.membership().is_joint()
    }

    /// The other members that have not given their promise for this write.
    fn without_promise(&self, place: WritePlace) -> Vec<NodeId> {
        let promised = HeldAnswer::Promised { members: self.node.membership_index() };
        let mut others = self.node.membership().others(self.node.id());
        others.retain(|id| self.held.answers.get(&(place, *id)) != Some(&promised));
        others
    }

    fn skip(&mut self, place: WritePlace, out: &mut Outbox) {
        let text = self.describe(place);
        out.warn(format!("no server runs {text}: it has ended servers. Its client gets an error"));
        self.held.writes.promised.remove(&place);
        self.held.writes.skipped.insert(place);
        self.hold(out);
    }

    fn describe(&self, place: WritePlace) -> String {
        describe_write(self.node.entry(place.index), place)
    }

    /// Why this server has stopped, and what it waits for.
    pub(crate) fn held_text(&self) -> Option<String> {
        let place = self.held_write()?;
        let write = self.describe(place);
        let others = self.without_promise(place);
        let names = |ids: Vec<NodeId>| {
            ids.iter().map(|id| format!("server {}", id.get())).collect::<Vec<_>>().join(", ")
        };
        let told = |id: &NodeId| self.held.answers.get(&(place, *id));
        let has_run = others.iter().copied().find(|id| matches!(told(id), Some(HeldAnswer::HasRun { .. })));
        if let Some(id) = has_run {
            let next = format!("server {} has run it, so this one waits for its snapshot", id.get());
            return Some(format!("{write} has crashed this server. {next}"));
        }
        let next = if !self.has_known_members(place) {
            "the members have changed since, so the servers cannot decide to skip it".to_owned()
        } else if self.held.writes.promised.get(&place) != Some(&true) {
            "this server may have run it before, so the servers cannot decide to skip it".to_owned()
        } else {
            format!("all servers skip it as soon as these have promised not to run it: {}", names(others))
        };
        let data = &self.held.directory;
        Some(format!(
            "{write} has crashed or blocked servers, so this server does not run it. Now {next}. If that is \
             not possible, decide with `quorate skip --data {data}`"
        ))
    }

    pub(super) fn holding_error(&self) -> Option<ReplyError> {
        // If there is no `held_text`, the verdict is known, and the server only waits until it is on disk.
        let why = || self.held_text().unwrap_or_else(|| "it is about to apply its log".to_owned());
        self.is_holding().then(|| ReplyError::NotServing(why()))
    }
}
