//! The router, which keeps the commands of one client and their answers in order.
//!
//! Invariants:
//! - All commands in flight are on one group connection. Otherwise commands could take effect out of order: a
//!   worker could find a job in one group before the job's data is in another group. With parallel groups,
//!   commands on keys give up that order, see `in_parallel`.
//! - If an answer decides where the next command goes, or what that command does there, the next command
//!   waits for the answer.
//! - Each command gets one answer, in the order in which the client sent the commands.

mod as_node;
mod expected;
mod given_up;
mod group_connections;
mod in_parallel;
mod in_rounds;
mod in_session;
mod in_transaction;
mod learning;
mod outages;
mod resending;
mod waiting;
mod watching;
mod with_id;
mod with_scripts;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use quorate_keyspace::commands::is_word;
use quorate_keyspace::{Home, Sharding};

use self::expected::Expected;
pub use self::in_parallel::Activity;
use self::resending::Resending;
pub use self::resending::groups_in_refusal;
use self::waiting::Waiting;
use crate::client_ids::ClientId;
use crate::command_name::{CommandName, SentCommand};
use crate::debugger::Debugger;
use crate::node::Node;
use crate::replies::{OK, command, encoded, error, is_error, name_full_group};
use crate::reply_order::ReplyOrder;
use crate::round::{Merge, Round, Unsettled};
use crate::scan::scanned;
use crate::scripts::SentScripts;
use crate::session::Session;
use crate::settings::{Change, Settings};
use crate::shared_map::SharedMap;
use crate::subscriptions::Subscriptions;
use crate::target::Target;
use crate::transaction::Transaction;
use crate::{GroupSet, Words};

/// What a router wants to send.
#[derive(Debug, Default)]
pub struct Output {
    /// Actions on the group connections, to be performed in this order.
    pub to_groups: Vec<ToGroups>,
    /// Bytes for the client.
    pub client: BytesMut,
    /// For the operator: the names of commands that were refused because their keys are in several slots.
    pub cross_slots: Vec<String>,
    /// The client has sent `CLIENT KILL`, so the caller must call [`Router::check_killed`] on all routers.
    pub has_killed: bool,
}

/// An action on a group connection.
#[derive(Debug, PartialEq, Eq)]
pub enum ToGroups {
    /// Send a command to this group. The caller opens the group connection if there is none.
    Send(u8, Bytes),
    /// Close the connection to this group. Nothing that still arrives on that connection may reach the
    /// router.
    Close(u8),
}

/// A command that the router has sent for its own needs, without an entry in [`Router::sent`]. The client
/// does not get the reply.
#[derive(Debug)]
struct Aside {
    group: u8,
    /// The text of the script, if the command is `SCRIPT REMEMBER`.
    script: Option<Bytes>,
}

/// Routes the commands of one client to the groups, and returns the answers in order. A router does no I/O:
/// the caller passes in commands and replies, and performs the resulting [`Output`].
#[derive(Debug)]
pub struct Router {
    sharding: Sharding,
    /// Only the number of groups in `sharding` is certain, because no group has served yet.
    awaits_sharding: bool,
    serving: GroupSet,
    /// The text with which the proxy describes itself in the answer to `GROUP`.
    description: Bytes,
    map: SharedMap,
    /// The node that the client has connected to, if it is a client of Redis Cluster.
    node: Option<Node>,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// The group that got the last command. `sent` has an item for each command in flight to that group: what
    /// to do with the reply, and whether the client wants no answer.
    current: u8,
    sent: VecDeque<(Expected, bool)>,
    sent_bytes: usize,
    /// How many items of `sent` must get their replies before any command goes to another group.
    holding: usize,
    has_parallel_groups: bool,
    /// The commands that were sent without waiting for other groups. They follow the commands in `sent`.
    parallel: ReplyOrder,
    /// The next command waits only because the groups are not used in parallel.
    waits_between_groups: bool,
    /// Those commands in `sent` that have keys.
    commands: VecDeque<SentCommand>,
    resending: Resending,
    /// The router's own commands in flight. On each group connection, they are answered before the commands
    /// in `sent`.
    asides: VecDeque<Aside>,
    round: Option<Round>,
    rounds: usize,
    /// The groups that may have run a command in doubt, according to the relay's last probe
    /// (`ONCE … EXISTS`).
    unsettled: Option<Unsettled>,
    scripts: SentScripts,
    debugger: Debugger,
    id: ClientId,
    settings: Settings,
    subscriptions: Subscriptions,
    session: Option<Session>,
    /// Whether the client has used its session since the last extension, and the id of the last session that
    /// this router opened or extended.
    upkeep: (bool, Bytes),
    transaction: Option<Transaction>,
    /// The group of the watched keys.
    watched: Option<u8>,
    /// A pending `CLIENT CACHING`, which is sent right before the next command.
    caching: Option<Bytes>,
    /// The state of `CLIENT REPLY`: whether all answers are off, and whether the next answer is skipped.
    silence: (bool, bool),
    /// The client will be disconnected, so no further command begins.
    is_ending: bool,
}

impl Router {
    /// Creates the router of a new client. The groups in `serving` can serve.
    /// `proxy` is the text with which the proxy describes itself in the answer to `GROUP`.
    pub fn new(sharding: Sharding, serving: GroupSet, proxy: &str, node: Option<Node>) -> Self {
        Self::described(sharding, serving, Bytes::copy_from_slice(proxy.as_bytes()), node)
    }

    /// Makes the router answer `GROUP MAP` with this map, which all routers of a proxy share.
    pub fn share_map(&mut self, map: SharedMap) {
        self.map = map;
    }

    fn described(sharding: Sharding, serving: GroupSet, description: Bytes, node: Option<Node>) -> Self {
        Self {
            sharding,
            awaits_sharding: false,
            serving: serving.up_to(sharding.groups()),
            description,
            map: SharedMap::default(),
            current: node.as_ref().map_or(1, |node| node.group),
            node,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            sent: VecDeque::new(),
            sent_bytes: 0,
            holding: 0,
            has_parallel_groups: false,
            parallel: ReplyOrder::default(),
            waits_between_groups: false,
            commands: VecDeque::new(),
            resending: Resending::new(sharding, serving),
            asides: VecDeque::new(),
            round: None,
            rounds: 0,
            unsettled: None,
            scripts: SentScripts::default(),
            debugger: Debugger::default(),
            id: ClientId::default(),
            settings: Settings::default(),
            subscriptions: Subscriptions::default(),
            session: None,
            upkeep: Default::default(),
            transaction: None,
            watched: None,
            caching: None,
            silence: (false, false),
            is_ending: false,
        }
    }

    /// Whether the client has all answers.
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.is_quiet() && self.round.is_none()
    }

    /// Whether no command of the client is in flight.
    fn is_quiet(&self) -> bool {
        self.sent.is_empty() && self.parallel.is_empty()
    }

    /// How many commands have no answer yet. This number changes whenever the router makes progress for its
    /// client.
    pub fn unanswered(&self) -> usize {
        self.waiting.len() + self.sent.len() + self.parallel.len() + self.resending.len()
    }

    /// Whether the client must be disconnected, after it has received the bytes in [`Output::client`].
    pub fn is_over(&self) -> bool {
        self.is_ending && self.is_quiet()
    }

    /// Whether a blocking command, such as `BLPOP`, waits for an element. If the client has disconnected, the
    /// server must be told, or the element would be lost.
    pub fn is_blocked(&self) -> bool {
        self.sent.iter().any(|(expected, _)| matches!(expected, Expected::Answer { blocks: true }))
    }

    /// Memory of the commands that were not sent yet.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// All memory that this router uses for its client.
    pub fn memory_bytes(&self) -> usize {
        let parts = self.round.as_ref().map_or(0, Round::bytes)
            + self.transaction.as_ref().map_or(0, Transaction::bytes)
            + self.scripts.bytes()
            + self.parallel.bytes()
            + self.resending.bytes();
        self.waiting_bytes + parts + self.sent_bytes + self.settings.bytes() + self.subscriptions.bytes()
    }

    /// Takes the next command of the client. `Err` is the text of an error that the client gets for invalid
    /// input.
    pub fn command(&mut self, words: Result<Words, String>, out: &mut Output) {
        let words = words
            .and_then(|words| self.debugger.refusal(&words).map_or(Ok(words), |text| Err(text.to_owned())));
        let command = Waiting::new(words.map_err(|text| error(&text)));
        self.waiting_bytes += command.bytes;
        self.waiting.push_back(command);
        // If earlier commands are queued, the first of them waits for an answer, and this command must wait
        // too.
        if self.waiting.len() == 1 {
            self.advance(out);
        }
    }

    /// Tells the router which groups can serve.
    pub fn serving(&mut self, serving: GroupSet, out: &mut Output) {
        (self.serving, self.resending.serving) = (serving.up_to(self.sharding.groups()), serving);
        if self.subscriptions.has_gap(serving) {
            self.end();
        }
        self.leave_failed_groups(out);
        self.advance(out);
    }

    /// Tells the router that the connection to this group has ended, which also ends the client's connection.
    /// Either the client has missed messages, or a server has closed the connection on purpose.
    pub fn lost(&mut self, group: u8) {
        if group == self.current && !self.sent.is_empty() {
            self.sent.clear();
            self.parallel.abandon_all();
        }
        self.parallel.abandon_from(group);
        self.end();
    }

    /// Prepares to disconnect the client. Commands in flight still get their answers, because the client
    /// would otherwise not know whether they have run.
    fn end(&mut self) {
        self.is_ending = true;
        if self.is_blocked() {
            // An element that arrives for the client right now is lost, as if the client had disconnected.
            self.sent.clear();
        }
    }

    /// Takes a reply or a pushed message from this group.
    pub fn received(&mut self, group: u8, reply: Bytes, out: &mut Output) {
        if self.subscriptions.is_message(&reply, group, || self.settings.is_resp3()) {
            if !self.is_for_other_node(group, &reply) && !self.parallel.hold_message(group, &reply) {
                self.subscriptions.pass_on(&reply, &mut out.client);
            }
            return;
        }
        self.resending.is_refused |= self.is_split_refusal(&reply);
        if let Some(Aside { script, .. }) = self.take_aside(group) {
            script.iter().for_each(|text| self.remembered(text, group, &reply));
        } else if self.parallel.expects(group) && (group != self.current || self.sent.is_empty()) {
            self.received_in_parallel(group, reply);
        } else if let Some((expected, is_silent)) = self.take_expected()
            && let Some(expected) = if self.resending.is_refused {
                self.resend(expected, is_silent, &reply)
            } else {
                Some(expected)
            }
            && let Some(answer) = self.answer_for(expected, group, reply, out)
        {
            self.tell_in_turn(answer, is_silent, out);
        }
        self.tell_parallel_answers(out);
        self.advance(out);
        if self.is_idle() {
            // An idle client must not keep the memory of its longest pipeline. The next command also gets
            // memory that is in the processor's cache.
            (self.waiting, self.sent, self.commands) = Default::default();
        }
    }

    /// Handles a reply, and returns the answer for the client, if there is one.
    fn answer_for(&mut self, expected: Expected, group: u8, reply: Bytes, out: &mut Output) -> Option<Bytes> {
        self.end_if_setting_is_given_up(&expected, &reply);
        let reply = expected.refusal_for(&reply).unwrap_or(reply);
        if let Some(command) = self.commands.pop_front_if(|_| expected.has_keys()) {
            out.cross_slots.extend(command.name.if_cross_slot(&reply));
        }
        match expected {
            Expected::Keys => {
                return Some(self.if_overtaken(name_full_group(reply, group), GroupSet::of(group)));
            }
            Expected::Answer { .. } | Expected::CrossSlot(_) => return Some(name_full_group(reply, group)),
            Expected::Watch => {
                self.has_watched(group, &reply);
                return Some(reply);
            }
            Expected::Exec(changes) => {
                self.resending.transaction = None;
                // A transaction that has not run answers with nil.
                if !is_error(&reply) && !matches!(&reply[..], b"*-1\r\n" | b"_\r\n") {
                    changes.into_iter().for_each(|change| self.settings.change(change, group));
                }
                return Some(reply);
            }
            Expected::Any(command, changes) => {
                if !is_error(&reply) {
                    changes.into_iter().for_each(|change| self.settings.change(change, group));
                }
                let words = command.words.unwrap_or_default();
                let reply = self.with_id(&words, reply, out);
                return Some(self.as_node(&words, reply));
            }
            Expected::Scan => return Some(scanned(reply, group, self.sharding)),
            Expected::Replaced(other) => return Some(other),
            Expected::Setting(_) | Expected::Round if self.must_close_again(group, &reply) => {
                self.leave_session_in(group, out);
            }
            Expected::Setting(setting) if is_error(&reply) && setting.is_needed() => {
                self.cannot_use(group, reply, out);
            }
            Expected::Setting(setting) => self.settings.got(setting, group),
            Expected::Use => self.used(group, reply, out),
            Expected::Probe => self.probed(group, reply, out),
            Expected::Sharding => self.cannot_use(group, reply, out),
            Expected::LaterScan => self.refuse_scan(reply, out),
            Expected::Multi => self.begun(group, &reply, out),
            Expected::Round => self.answered_in_round(group, reply),
            Expected::Number => self.is_ending |= is_error(&reply),
            Expected::Ignored => {}
        }
        None
    }

    fn tell(&mut self, answer: Bytes, is_silent: bool, out: &mut Output) {
        let answer = self.for_session(answer);
        if let Some(session) = &mut self.session {
            session.note(&answer);
        }
        if answer.starts_with(b"-NOSCRIPT") {
            self.scripts.forget();
        }
        out.client.extend((!is_silent).then_some(answer));
    }

    /// This group has refused a setting or the session. The command that was about to go there gets the
    /// refusal.
    fn cannot_use(&mut self, group: u8, refusal: Bytes, out: &mut Output) {
        let refusal = self.for_retry(self.for_session(refusal));
        self.hold_back_after(&refusal);
        if let Some(round) = &mut self.round {
            round.answered(group, refusal);
        } else if self.transaction.is_some() {
            self.fail_transaction(&refusal);
        } else {
            let partial = self.waiting.front().and_then(|next| next.partial.as_ref());
            self.answer(
                partial.map_or(refusal.clone(), |divided| divided.join(&[(group, refusal)], false)),
                out,
            );
        }
    }

    fn advance(&mut self, out: &mut Output) {
        while !self.is_ending && !self.sent.back().is_some_and(|(last, _)| last.holds_next()) {
            if self.sharding != self.resending.latest && !self.follow_splits(out) {
                return;
            }
            let goes_on = match self.waiting.front() {
                _ if self.round.is_some() => self.continue_round(out),
                None => false,
                Some(Waiting { words: Err(refusal), .. }) => self.refuse(refusal.clone(), out),
                Some(Waiting { words: Ok(words), .. }) => {
                    let database =
                        self.transaction.as_ref().map_or(self.settings.database(), |it| it.database);
                    let target = self.target_as_node(Target::of(words, database, self.sharding), database);
                    if self.needs_sharding(&target) {
                        self.wait_for_sharding(out)
                    } else if self.waits_for_parallel(&target) || !self.prepare_scripts(&target, out) {
                        false
                    } else if self.transaction.is_some() {
                        self.collect(target, out)
                    } else {
                        self.begin(target, out)
                    }
                }
            };
            if !goes_on {
                return;
            }
        }
    }

    /// Begins the next command. Returns false if the command must wait for an answer. The functions called
    /// here use the same convention.
    fn begin(&mut self, target: Target, out: &mut Output) -> bool {
        let plain = Expected::Answer { blocks: false };
        match target {
            Target::Keys { group, .. }
                if self.node.is_some()
                    && let Some(moved) = self.moved(group) =>
            {
                self.answer(moved, out)
            }
            Target::Keys { group, blocks: false } => self.pass_keys(group, out),
            Target::Keys { group, blocks: true } => {
                self.tell_id_to_servers();
                self.pass_numbered(group, Expected::Answer { blocks: true }, out)
            }
            Target::Channel(group) | Target::Script(group) => self.pass_numbered(group, plain, out),
            Target::Cluster if self.node.is_some() && self.next_words().len() == 1 => self.answer(OK, out),
            Target::Any if ["function", "script"].iter().any(|name| is_word(&self.next_words()[0], name)) => {
                self.prepare_next_read(self.any(), out) && self.pass_to_any(self.any(), Vec::new(), out)
            }
            Target::Any | Target::Invalid | Target::Exec | Target::Discard | Target::Cluster => {
                self.pass_to_any(self.any(), Vec::new(), out)
            }
            Target::OfNode(group) => self.pass_to_any(group, Vec::new(), out),
            Target::Change(changes) => {
                let database = changes
                    .iter()
                    .find_map(|it| if let Change::Database(it) = it { Some(*it) } else { None });
                self.pass_to_any(self.any_for(database.unwrap_or(self.settings.database())), changes, out)
            }
            Target::Scan { group, cursor } => {
                self.prepare_next_read(group, out)
                    && self.pass_with(group, (1, cursor.to_string().into()), Expected::Scan, out)
            }
            Target::LaterScan(group) => self.ask_about_split(group, out),
            Target::Once { group } => self.pass_once(group, out),
            Target::Watch(group) => self.watch(group, out),
            Target::Unwatch => self.unwatch(out),
            Target::Refused(text) => self.answer(error(text), out),
            // The router answers the remaining commands itself, or needs all group connections for them.
            _ if !self.sent.is_empty() => false,
            Target::All(Merge::Settled) if self.is_acknowledgement() => self.acknowledge(out),
            Target::All(merge) => self.begin_round(merge, out),
            Target::Subscription { kind, begins } => self.begin_subscription(kind, begins),
            Target::Use => self.begin_session(out),
            Target::Multi => {
                self.transaction = Some(self.new_transaction());
                self.answer(OK, out)
            }
            Target::Caching => {
                let caching = command(self.next_words());
                self.answer(OK, out);
                self.caching = Some(caching);
                true
            }
            Target::Silence { is_on, lasts } => {
                self.take_next();
                self.silence = if lasts { (is_on, false) } else { (self.silence.0, is_on) };
                out.client.extend((!is_on).then_some(OK));
                true
            }
            Target::Group => self.answer(self.describe(), out),
            Target::Map => self.answer(self.map.reply(), out),
            Target::Reset => self.reset(out),
            Target::Quit => self.quit(out),
        }
    }

    fn reset(&mut self, out: &mut Output) -> bool {
        if !self.sent.is_empty() {
            return false;
        }
        self.take_next();
        (1..=self.sharding.groups()).for_each(|group| self.close_connection(group, out));
        let (waiting, waiting_bytes) = (std::mem::take(&mut self.waiting), self.waiting_bytes);
        let new = Self::described(self.sharding, self.serving, self.description.clone(), self.node.take());
        let counts = self.subscriptions.counts.clone();
        let (scripts, id) = (std::mem::take(&mut self.scripts), std::mem::take(&mut self.id));
        *self = Self {
            waiting,
            waiting_bytes,
            scripts,
            id,
            map: self.map.clone(),
            debugger: self.debugger,
            has_parallel_groups: self.has_parallel_groups,
            awaits_sharding: self.awaits_sharding,
            resending: Resending::new(self.resending.latest, self.resending.serving),
            ..new
        };
        self.subscriptions.counts = counts;
        out.client.extend_from_slice(b"+RESET\r\n");
        true
    }

    /// The answer to `GROUP`. A proxy is not a group, so it reports the group number 0.
    fn describe(&self) -> Bytes {
        encoded(|encoder| {
            encoder.array(3);
            encoder.integer(0);
            encoder.integer(self.sharding.groups().into());
            encoder.bulk(&self.description);
        })
    }

    fn quit(&mut self, out: &mut Output) -> bool {
        self.is_ending |= self.answer(OK, out);
        false
    }

    /// Chooses the group for a command that any group can answer.
    fn any(&self) -> u8 {
        if self.sent.is_empty() { self.any_for(self.settings.database()) } else { self.current }
    }

    /// Chooses a group, and prefers the group that the next commands in this database are likely to need.
    fn any_for(&self, database: u8) -> u8 {
        let listening = self.subscriptions.groups();
        let silent = listening.without(self.serving);
        let good = [listening.without(silent), listening]
            .into_iter()
            .find(|groups| !groups.is_empty())
            .unwrap_or(self.serving);
        let whole = Home::Database(database).group(self.sharding);
        let likely = if self.sharding.spreads(database) { self.current } else { whole };
        if good.contains(likely) { likely } else { good.iter().next().unwrap_or(likely) }
    }

    fn next_words(&self) -> &[Bytes] {
        self.waiting.front().and_then(|next| next.words.as_deref().ok()).unwrap_or_default()
    }

    /// Removes the next command. Returns its words, and whether the client wants no answer.
    fn take_next(&mut self) -> (Words, bool) {
        let Waiting { words, bytes, is_silent, .. } =
            self.waiting.pop_front().expect("the caller has looked at it");
        self.waiting_bytes -= bytes;
        (self.scripts.is_next_spread, self.waits_between_groups) = (false, false);
        self.session.iter_mut().for_each(|session| session.next += 1);
        let words = words.unwrap_or_default();
        // `CLIENT CACHING` applies to one command, or to one transaction. A relay may put its own `SESSION`
        // commands in between.
        let is_of_relay = words.first().is_some_and(|name| is_word(name, "session"));
        self.caching.take_if(|_| self.transaction.is_none() && !is_of_relay);
        (words, std::mem::take(&mut self.silence.1) || self.silence.0 || is_silent)
    }

    /// Answers the next command without sending it to a group. Returns false if earlier commands are still in
    /// flight.
    fn answer(&mut self, answer: Bytes, out: &mut Output) -> bool {
        if !self.is_quiet() {
            return false;
        }
        let (words, is_silent) = self.take_next();
        out.cross_slots.extend(CommandName::of(&words).if_cross_slot(&answer));
        if words.first().is_some_and(|name| is_word(name, "watch")) {
            self.note_answer_to_watch(&answer);
        }
        self.tell(answer, is_silent, out);
        true
    }
}
