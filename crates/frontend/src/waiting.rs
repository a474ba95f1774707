//! Blocking commands: clients that wait for an element of a list or a sorted set (such as `BLPOP`), or for
//! entries of streams (`XREAD` and `XREADGROUP`).
//!
//! A client waits only on the server that it is connected to. The wait is not replicated, and costs no log
//! entries. When this server sees an element, it sends the command to the replica like any other command. If
//! a client of another server was faster, the answer is nil, and the client keeps its place in the queue.

mod idle_entries;
mod queues;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quorate_keyspace::collection::Id;
use quorate_keyspace::{
    Call, Command, Context, ErrorText, Followers, Keyspace, Kind, Limits, Reply as Data, WantedEntries,
};
use quorate_replica::command::{Operation, Reply, ReplyError, SessionId};
use quorate_replica::event::ChangedKey;
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::session::Sessions;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{ConnectionId, Request};

use crate::Key;
use crate::messages::{Closed, Output};
use crate::numbering::Numbering;
use idle_entries::IdleTimers;
use queues::Queue;
use sessions::Extended;

/// The maximum number of different keys that the clients of one server may wait for.
const KEYS_MAX: usize = 100_000;
/// Memory of a key for each client that waits for it, besides its name.
const KEY_BYTES: usize = 400;
/// After the last client has stopped waiting, the replica continues to report changed keys for this long,
/// because clients that work off a queue soon wait again.
const REPORTS_FOR: Duration = Duration::from_secs(10);
/// How often some waiting clients are checked for a closed connection.
const CHECK_EVERY: Duration = Duration::from_millis(10);
/// How many waiting clients are checked each time.
const CHECKED_AT_ONCE: usize = 64;

/// The current data and time, against which waiting clients are checked. Each such check is called a *look*.
#[derive(Clone, Copy)]
pub struct Look<'a> {
    /// The data; `None` if this server has no current data, for example because it was removed from the
    /// cluster.
    pub keyspace: Option<&'a Keyspace>,
    /// The sessions that belong to the data.
    pub sessions: Option<&'a Sessions>,
    /// The keys that have changed since the last look; `None` if any key may have changed.
    pub changed: Option<&'a [ChangedKey]>,
    /// The time since the start of the server.
    pub now: Duration,
    /// The server is about to shut down.
    pub is_leaving: bool,
    /// Whether a client is still connected. An element that is taken for a disconnected client would be lost.
    pub is_connected: &'a dyn Fn(ConnectionId) -> bool,
}

impl fmt::Debug for Look<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Look")
            .field("now", &self.now)
            .field("is_leaving", &self.is_leaving)
            .finish_non_exhaustive()
    }
}

/// The keys and conditions for which a client waits.
#[derive(Debug)]
pub(crate) struct Block {
    /// The type that the keys must have.
    kind: Kind,
    /// The keys, except the change feeds.
    keys: Vec<Key>,
    /// The keys whose queues do not contain the client at present.
    absent: Vec<Key>,
    /// The client is in `Waiting::followers`, because it waits for a change feed.
    follows: bool,
    /// Memory that the client needs as long as it waits.
    bytes: usize,
    /// Set if the client waits for entries of streams.
    entries: Option<WantedEntries>,
    /// The timeout; `None` if the client waits forever.
    wait: Option<Duration>,
    /// The session that the client has named with `SESSION USE`.
    session: Option<SessionId>,
    /// The command belongs to a session, and may be a retry of a command that was sent through another
    /// server.
    is_repeat: bool,
}

impl Block {
    /// The conditions for a blocking command inside `ONCE`. Such a command does not wait. It counts as a
    /// retry, because it may also have been sent through another server.
    pub(crate) fn of_once() -> Self {
        Self {
            kind: Kind::List,
            keys: Vec::new(),
            absent: Vec::new(),
            follows: false,
            bytes: 0,
            entries: None,
            wait: Some(Duration::ZERO),
            session: None,
            is_repeat: true,
        }
    }
}

#[derive(Debug)]
struct Waiter {
    request: Request,
    block: Block,
    /// When the timeout ends.
    deadline: Option<Duration>,
    stage: Stage,
}

/// The stage of a blocking command: which request to the replica is in flight for it.
#[derive(Debug)]
enum Stage {
    /// No request is in flight, and the command has not had its first look at the data.
    Begins,
    /// No request is in flight: the client waits.
    Waits,
    /// The replica runs the command, because this key has an element.
    Takes(Key),
    /// The timeout has ended, and the replica checks for elements that this server has not seen yet.
    Looks,
    /// The replica runs the command, although this server has seen no element. The answer is final, unless it
    /// is nil and the timeout has not ended.
    TakesLast,
    /// The timeout has ended, and the replica discards the command's sequence number. The command may also
    /// have been sent through another server, and must not take an element that no client waits for.
    ///
    /// The field is the command's last answer. It is either nil, or the error that the sequence number
    /// belongs to another command, which may be an earlier discard.
    GivesUp(Reply),
}

/// All clients of this server that wait in a blocking command.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// The waiting commands, by numbers that are assigned in the order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    /// Each client waits for one command at most.
    by_client: BTreeMap<ConnectionId, u64>,
    queues: BTreeMap<Key, Queue>,
    /// The number of commands in [`Stage::Takes`].
    taking: usize,
    /// The clients that wait for a change feed.
    followers: Followers,
    deadlines: BTreeSet<(Duration, u64)>,
    idle_timers: IdleTimers,
    /// Commands that have arrived since the last look.
    fresh: Vec<u64>,
    /// Commands that have begun or resumed waiting since the last look.
    idle: Vec<u64>,
    /// The number of the latest command.
    latest: u64,
    /// Keys that the next look must check again, because they may have more elements for waiting clients.
    doubtful: BTreeSet<Key>,
    extended: Extended,
    /// The time of the last look.
    now: Duration,
    /// The time of the last look at which a client waited. `None` if the replica does not report changed
    /// keys.
    waited: Option<Duration>,
    /// The number of the last command whose connection was checked.
    checked: u64,
    /// When connections were last checked.
    checked_at: Duration,
    /// The number of splits that the group knew at the last look.
    splits: u8,
}

impl Waiting {
    /// The number of clients that wait.
    pub(crate) fn count(&self) -> usize {
        self.waiters.len()
    }

    /// Whether a client waits for a key, or takes an element from it now.
    pub(crate) fn has_queues(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Whether this client waits.
    pub(crate) fn has_client(&self, client: ConnectionId) -> bool {
        self.by_client.contains_key(&client)
    }

    /// Memory that a client needs because it waits.
    pub(crate) fn bytes(&self, client: ConnectionId) -> usize {
        let waiter = self.by_client.get(&client).and_then(|number| self.waiters.get(number));
        waiter.map_or(0, |waiter| waiter.block.bytes)
    }

    /// The tag of the command with which this client waits, if no request is in flight for that command.
    pub(crate) fn idle_tag(&self, client: ConnectionId) -> Option<u64> {
        let waiter = self.waiters.get(self.by_client.get(&client)?)?;
        matches!(waiter.stage, Stage::Begins | Stage::Waits).then_some(waiter.request.tag)
    }

    /// The conditions for which a client waits if this command finds no element. `None` if the command does
    /// not wait.
    pub(crate) fn block(&self, call: &Call, numbering: Option<&Numbering>) -> Result<Option<Block>, String> {
        let arguments = call.arguments();
        // An invalid command does not wait, but gets its error at once.
        let limits = Limits {
            key_bytes_max: u64::MAX,
            value_bytes_max: u64::MAX,
            memory_bytes_max: 0,
            other_bytes: 0,
        };
        let is_valid = Keyspace::check(call, &Context::new(limits, 0, 0)).is_ok();
        let wait = call.spec.waits_for.zip(call.spec.wait_ms(&arguments)).filter(|_| is_valid);
        let Some((kind, wait_ms)) = wait else { return Ok(None) };
        let sources = call.spec.accesses(&arguments).filter(|(_, access)| access.reads);
        let entries = WantedEntries::of(call);
        let is_feed = |key: &[u8]| entries.as_ref().is_some_and(|entries| entries.is_feed(key));
        let keys: Vec<&[u8]> = sources.map(|(key, _)| key).collect();
        if self.queues.len() + self.followers.count() + keys.len() > KEYS_MAX {
            return Err(format!(
                "TRYAGAIN clients of this server wait for too many different keys, the limit is {KEYS_MAX}"
            ));
        }
        let wait = (wait_ms > 0).then(|| Duration::from_millis(wait_ms));
        // The name of each key is stored twice: in the queue, and among the wanted entries.
        let bytes = keys.iter().map(|key| KEY_BYTES + 2 * key.len()).sum();
        let keys = keys.into_iter().filter(|key| !is_feed(key));
        let keys: Vec<Key> = keys.map(|key| (call.database, Bytes::copy_from_slice(key))).collect();
        let absent = keys.clone();
        let (session, is_repeat) =
            (numbering.map(Numbering::session), numbering.is_some_and(Numbering::repeats));
        Ok(Some(Block { kind, keys, absent, follows: false, bytes, entries, wait, session, is_repeat }))
    }

    /// Whether a look has an effect.
    pub(crate) fn wants_look(&self) -> bool {
        !self.waiters.is_empty() || self.waited.is_some()
    }

    /// Whether the replica must report changed keys.
    pub(crate) fn wants_changes(&self) -> bool {
        self.waited.is_some()
    }

    /// Lets a client wait from the next look on.
    pub(crate) fn add(&mut self, request: Request, block: Block) {
        self.latest += 1;
        self.by_client.insert(request.connection, self.latest);
        self.waiters.insert(self.latest, Waiter { request, block, deadline: None, stage: Stage::Begins });
        self.fresh.push(self.latest);
    }

    /// Handles the replica's answer to this client's command. Returns the answer for the client, or `None` if
    /// the client continues to wait.
    pub(crate) fn answered(&mut self, client: ConnectionId, reply: Reply, out: &mut Output) -> Option<Reply> {
        sabotage!(answered(self, client, &reply, out));
        let Some(number) = self.by_client.get(&client).copied() else { return Some(reply) };
        let waiter = self.waiters.get_mut(&number).expect("both maps contain the same clients");
        let is_over = waiter.deadline.is_some_and(|deadline| deadline <= self.now);
        let is_nothing = matches!(reply, Reply::Data(Data::Nil | Data::NilArray));
        let is_wrong_type = reply == Reply::Data(Data::Error(ErrorText::WrongType.into()));
        match std::mem::replace(&mut waiter.stage, Stage::Waits) {
            Stage::Takes(key) => {
                self.taken(&key, number);
                if is_nothing {
                    // A client of another server was faster.
                    self.wait(number);
                    return None;
                }
                if matches!(reply, Reply::Error(ReplyError::SequenceReused { .. })) {
                    // Perhaps the client gave up at another server, which discarded the number.
                    return self.give_up(number, reply, out);
                }
            }
            Stage::Looks if reply == Reply::integer(0) || is_nothing => {
                return self.give_up(number, Reply::Data(Data::NilArray), out);
            }
            Stage::Looks if matches!(reply, Reply::Data(Data::Integer(_) | Data::Keyed(_))) => {
                waiter.take(Stage::TakesLast, out);
                return None;
            }
            // The command was sent to the replica at once, but its timeout has not ended, so the client
            // waits.
            Stage::TakesLast if is_nothing && !is_over => {
                self.wait(number);
                return None;
            }
            Stage::TakesLast if is_nothing => return self.give_up(number, reply, out),
            // The key has changed its type in the meantime.
            Stage::TakesLast if is_over && is_wrong_type && !waiter.block.keys.is_empty() => {
                self.remove(number);
                return Some(Reply::Data(Data::NilArray));
            }
            Stage::TakesLast if matches!(reply, Reply::Error(ReplyError::SequenceReused { .. })) => {
                return self.give_up(number, reply, out);
            }
            Stage::GivesUp(before) if !matches!(reply, Reply::Error(_)) => {
                self.remove(number);
                return Some(match (before, reply) {
                    (Reply::Error(_), Reply::OK) => Reply::Data(Data::NilArray),
                    (nothing, Reply::OK) => nothing,
                    (refusal @ Reply::Error(_), _) => refusal,
                    (_, element) => element,
                });
            }
            Stage::Looks | Stage::TakesLast | Stage::GivesUp(_) | Stage::Waits | Stage::Begins => {}
        }
        self.remove(number);
        Some(reply)
    }

    /// Ends the wait with this answer, unless the command has taken an element through another server.
    fn give_up(&mut self, number: u64, answer: Reply, out: &mut Output) -> Option<Reply> {
        sabotage!(give_up(self, number, &answer));
        let waiter = self.waiters.get_mut(&number)?;
        if let Operation::InSession(cluster, LoggedWrite::Once { session, seq, acknowledged, is_counted, .. }) =
            waiter.request.operation
            && waiter.block.is_repeat
        {
            waiter.stage = Stage::GivesUp(answer);
            let discard = LoggedWrite::DiscardOnce { session, seq, acknowledged, is_counted, follows: 0 };
            let operation = Operation::InSession(cluster, discard);
            out.requests.push(Request { operation, ..waiter.request.clone() });
            return None;
        }
        self.remove(number);
        Some(answer)
    }

    /// Ends the wait of a client that has disconnected.
    pub(crate) fn forget(&mut self, client: ConnectionId) {
        self.extended.forget(client);
        if let Some(number) = self.by_client.get(&client).copied() {
            self.remove(number);
        }
    }

    /// Sends the commands whose keys have elements, and ends the commands whose timeout has passed.
    pub(crate) fn look(&mut self, look: &Look<'_>, is_paused: bool, out: &mut Output) {
        self.now = look.now;
        if self.waiters.is_empty() {
            if self.waited.is_some_and(|waited| look.now.saturating_sub(waited) > REPORTS_FOR) {
                self.waited = None;
            }
            return;
        }
        self.waited = Some(look.now);
        if look.is_leaving {
            // Only idle clients are disconnected, because the other clients may already have taken an
            // element.
            let is_idle = |it: &&Waiter| matches!(it.stage, Stage::Begins | Stage::Waits | Stage::Looks);
            self.waiters.values().filter(is_idle).for_each(|waiter| waiter.hang_up(out));
            return;
        }
        let Some(keyspace) = look.keyspace else {
            // Send all commands to the replica, whose error says why there is no data.
            let waiting: Vec<u64> = self.waiters.keys().copied().collect();
            waiting.into_iter().for_each(|number| self.end(number, Stage::TakesLast, out));
            return;
        };
        for number in std::mem::take(&mut self.fresh) {
            self.begin(number, keyspace, out);
        }
        self.end_moved(keyspace, out);
        self.check_connections(look, out);
        let mut ready = std::mem::take(&mut self.doubtful);
        self.idle_timers.note_time(keyspace.now_ms(), look.now);
        ready.extend(std::iter::from_fn(|| self.idle_timers.take_due(look.now)));
        for number in std::mem::take(&mut self.idle) {
            self.enter_queues(number, keyspace, &mut ready);
            self.extend_session(number, look, out);
        }
        match look.changed {
            Some(changed) => {
                let keys = changed.iter().map(|changed| &changed.key);
                ready.extend(keys.filter(|key| self.queues.contains_key(*key)).cloned());
            }
            None => ready.extend(self.queues.keys().cloned()),
        }
        for key in &ready {
            self.offer_entries(key, keyspace, look, out);
            if !is_paused {
                self.offer(key, keyspace, look, out);
            }
        }
        // A command that `CLIENT PAUSE` holds would keep its claim to an element, while an earlier client may
        // return to the queue. So the elements are given out when the pause is over.
        if is_paused {
            self.doubtful.extend(ready);
        }
        self.offer_changes(keyspace, look, out);
        while let Some((_, number)) =
            self.deadlines.first().copied().filter(|(deadline, _)| *deadline <= look.now)
        {
            self.deadlines.pop_first();
            self.note_last(number, keyspace);
            self.end(number, Stage::Looks, out);
        }
    }

    /// Sends the commands to the replica that cannot wait here any more, because the group was split. Their
    /// answer is an error.
    fn end_moved(&mut self, keyspace: &Keyspace, out: &mut Output) {
        sabotage!(end_moved());
        let placement = keyspace.placement();
        let splits = placement.sharding().splits();
        let numbers = match std::mem::replace(&mut self.splits, splits) {
            _ if splits == 0 => return,
            before if before == splits => self.idle.clone(),
            _ => self.waiters.keys().copied().collect(),
        };
        for number in numbers {
            let Some(Waiter { request, block, .. }) = self.waiters.get(&number) else { continue };
            if request.caller.splits().is_some_and(|known| known < splits)
                || !placement.allows(block.keys.iter().map(|(database, key)| (*database, &key[..])))
            {
                self.end(number, Stage::TakesLast, out);
            }
        }
    }

    /// Checks a few waiting clients: ends the connections that clients have closed, and extends the sessions
    /// of the clients that are still connected.
    fn check_connections(&mut self, look: &Look<'_>, out: &mut Output) {
        if look.now < self.checked_at + CHECK_EVERY {
            return;
        }
        self.checked_at = look.now;
        let next = self.waiters.range(self.checked.saturating_add(1)..).take(CHECKED_AT_ONCE);
        let (waiting, closed): (Vec<u64>, Vec<u64>) = next
            .inspect(|(number, _)| self.checked = **number)
            .filter(|(_, waiter)| matches!(waiter.stage, Stage::Waits))
            .map(|(number, _)| *number)
            .partition(|number| self.waiters[number].is_connected(look));
        if self.waiters.last_key_value().is_none_or(|(last, _)| *last <= self.checked) {
            self.checked = 0;
        }
        waiting.into_iter().for_each(|number| self.extend_session(number, look, out));
        for number in closed {
            self.waiters[&number].hang_up(out);
            self.remove(number);
        }
    }

    /// Performs the first look for this command.
    fn begin(&mut self, number: u64, keyspace: &Keyspace, out: &mut Output) {
        let Some(waiter) = self.waiters.get_mut(&number) else { return };
        if !matches!(waiter.stage, Stage::Begins) {
            return;
        }
        waiter.deadline = waiter.block.wait.and_then(|wait| self.now.checked_add(wait));
        self.deadlines.extend(waiter.deadline.map(|deadline| (deadline, number)));
        let kind = waiter.block.kind;
        let mut found = waiter.block.keys.iter().filter_map(|(database, key)| keyspace.get(*database, key));
        if waiter.block.is_repeat
            // A read of streams cannot wait first: `XREADGROUP` must create its consumer, and only the leader
            // knows the last entry, for which `$` stands.
            || waiter.block.entries.is_some()
            || found.any(|value| value.kind() != Some(kind))
            || !keyspace.placement().allows(waiter.block.keys.iter().map(|(database, key)| (*database, &key[..])))
        {
            // The replica runs the command at once, because the command may have run already, or will
            // probably get an error: as far as this server knows, a key has another type or belongs to
            // another group.
            waiter.block.entries.iter_mut().for_each(|entries| entries.asks(keyspace));
            waiter.take(Stage::TakesLast, out);
        } else {
            waiter.stage = Stage::Waits;
            self.wait(number);
        }
    }
}

fn command_of(operation: &mut Operation) -> Option<&mut Command> {
    match operation {
        Operation::Read(command)
        | Operation::Write(LoggedWrite::Plain(command))
        | Operation::InSession(_, LoggedWrite::Once { command, .. }) => Some(command),
        Operation::Reread(read) => Some(&mut read.command),
        Operation::Write(_)
        | Operation::InSession(..)
        | Operation::Backup(_)
        | Operation::Members(_)
        | Operation::Follow(_) => None,
    }
}

impl Waiter {
    /// Asks the replica to run the command.
    fn take(&mut self, stage: Stage, out: &mut Output) {
        self.stage = stage;
        out.requests.push(self.request.clone());
    }

    /// Asks the cluster whether a key has elements. The client has seen all changes up to `seen`.
    fn look(&mut self, seen: Id, out: &mut Output) {
        self.stage = Stage::Looks;
        let entries = self.block.entries.as_ref().map(|entries| entries.look(seen));
        let keys = self.block.keys.iter().map(|(_, key)| &key[..]);
        let words: Vec<&[u8]> = match &entries {
            Some(words) => words.iter().map(|word| &word[..]).collect(),
            None => [&b"exists"[..]].into_iter().chain(keys).collect(),
        };
        let mut call = Command::of(&words).expect("a valid command").calls()[0].clone();
        call.database = self.block.keys.first().map_or(0, |(database, _)| *database);
        // The client need not have the permission for this read.
        let caller = Caller::owner().routed_by(self.request.caller.splits());
        let operation = Operation::Read(Command::Single(call));
        out.requests.push(Request { operation, caller, ..self.request.clone() });
    }

    /// The consumer group, if the command is `XREADGROUP`.
    fn group(&self) -> Option<&[u8]> {
        self.block.entries.as_ref()?.group()
    }

    fn hang_up(&self, out: &mut Output) {
        out.closed.push((self.request.connection, Closed::Waits));
    }

    fn is_connected(&self, look: &Look<'_>) -> bool {
        sabotage!(is_connected());
        (look.is_connected)(self.request.connection)
    }
}
