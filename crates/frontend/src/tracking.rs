//! Client-side caching (`CLIENT TRACKING`): which clients may cache which keys, and which clients get an
//! invalidation when a key changes.
//!
//! The order of invalidations and answers follows three rules:
//!
//! - An invalidation comes after the answer to the client's last read of that key. Otherwise, the client
//!   would cache a value that is already outdated.
//! - An invalidation comes before the answers to later commands. So with the answer to any command on keys,
//!   the client knows of all writes that were acknowledged before it sent the command.
//! - The invalidation for a client's own write comes after the answer to that write, because the client may
//!   cache what it writes. (The *tag* of a command is the running number of its answer on the connection.)

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_keyspace::scripts::trace::Trace;
use quorate_keyspace::{self as keyspace, Prefixes};
use quorate_replica::ConnectionId;
use quorate_replica::event::ChangedKey;
use quorate_replica::replica::Answer;
use quorate_resp::{Protocol, parse_integer};

use crate::clients::ById;
use crate::message::{Message, Shared};
use crate::notices::{INVALIDATE, Notices, TOLD_KEY_BYTES, invalidation};
use crate::outbox::Outbox;

/// The most reads that one server tracks. A read is a key that a client has read since the key last changed.
const READS_MAX: usize = 1_000_000;
/// The most memory of the tracked reads. Beyond either limit, some keys are invalidated, and clients read
/// them again.
const READS_BYTES_MAX: usize = 256 << 20;
/// Memory of a tracked read besides the name of its key.
const READ_BYTES: usize = 200;
/// The most reads of disconnected clients that are removed in one step.
const FORGOTTEN_AT_ONCE: usize = 1_000;
/// The most comparisons of changed keys with the reads and writes of single clients, in one step. If more are
/// needed, all clients are told that any key may have changed.
const COMPARISONS_MAX: usize = 1_000_000;
/// The most prefixes that one client may track.
const PREFIXES_MAX: usize = 1_000;

/// The tracking state of all clients of this server.
#[derive(Debug, Default)]
pub struct Tracking {
    by_client: BTreeMap<ConnectionId, Tracker>,
    /// The clients that have read a key since it last changed. As in Redis, the database of a key is ignored.
    readers: BTreeSet<(Bytes, ConnectionId)>,
    /// The memory of `readers`.
    bytes: usize,
    /// The clients that track all keys with a prefix (`BCAST`).
    listeners: Prefixes<Listeners>,
    /// Reads of clients that have stopped tracking. These reads are still in `readers`.
    gone: Vec<(ConnectionId, BTreeMap<Bytes, u64>)>,
}

/// The clients that track all keys with this prefix.
#[derive(Debug, Default)]
struct Listeners {
    prefix: Bytes,
    clients: BTreeSet<ConnectionId>,
}

/// The tracking state of one client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracker {
    /// Which keys the client tracks.
    pub mode: Mode,
    /// `NOLOOP`: the client gets no invalidations for its own writes.
    pub skips_own: bool,
    /// `REDIRECT`: another client gets the invalidations.
    pub redirect: Option<ConnectionId>,
    /// The client of `redirect` has disconnected.
    pub is_broken: bool,
    /// The replica has not reported changes yet. Its first report says only that any key may have changed.
    is_new: bool,
    /// The argument of `CLIENT CACHING`, which applies to the next command.
    pub caching: Option<bool>,
    /// The tracked prefixes, with [`Mode::Prefixes`].
    pub prefixes: BTreeSet<Bytes>,
    /// The keys that the client has read since they last changed, each with the tag of the last read. With
    /// [`Mode::Prefixes`], only the keys read since the client last had no pending answers.
    reads: BTreeMap<Bytes, u64>,
    /// The tags of the client's scripts that have no answer. The keys that these scripts read are tracked
    /// too.
    scripts: BTreeSet<u64>,
    /// Memory of `reads` and `prefixes`.
    bytes: usize,
}

fn bytes_of(key: &[u8]) -> usize {
    READ_BYTES + key.len()
}

/// Which keys a client tracks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The keys that the client has read.
    #[default]
    All,
    /// The keys that the client has read right after `CLIENT CACHING YES`.
    OptIn,
    /// The keys that the client has read, except right after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with certain prefixes (`BCAST`).
    Prefixes,
}

impl Tracker {
    /// Parses the options of `CLIENT TRACKING ON`.
    fn parse(mut options: &[Bytes]) -> Result<Self, String> {
        let (mut new, mut modes) = (Self::default(), Vec::new());
        while let [option, rest @ ..] = options {
            options = rest;
            match (&option.to_ascii_lowercase()[..], rest) {
                (b"redirect", [id, rest @ ..]) => {
                    let id = parse_integer(id).and_then(|id| u64::try_from(id).ok());
                    let id = id.ok_or("ERR value is not an integer or out of range")?;
                    (new.redirect, options) = (Some(ConnectionId(id)), rest);
                }
                (b"prefix", [prefix, rest @ ..]) => {
                    new.prefixes.insert(Bytes::copy_from_slice(prefix));
                    options = rest;
                }
                (b"bcast", _) => modes.push(Mode::Prefixes),
                (b"optin", _) => modes.push(Mode::OptIn),
                (b"optout", _) => modes.push(Mode::OptOut),
                (b"noloop", _) => new.skips_own = true,
                _ => return Err("ERR syntax error".to_owned()),
            }
        }
        modes.dedup();
        new.mode = match modes[..] {
            [] => Mode::All,
            [mode] => mode,
            _ if modes.contains(&Mode::Prefixes) => {
                return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".to_owned());
            }
            _ => return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".to_owned()),
        };
        if new.mode != Mode::Prefixes && !new.prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled".to_owned());
        }
        Ok(new)
    }

    /// Adds the prefixes that this client has already.
    fn with_prefixes_of(mut self, old: &Self) -> Result<Self, String> {
        let wants_all_keys = self.mode == Mode::Prefixes && self.prefixes.is_empty();
        self.prefixes.extend(old.prefixes.iter().cloned());
        if wants_all_keys {
            // As in Redis, the empty prefix may overlap with earlier prefixes.
            self.prefixes.insert(Bytes::new());
            return Ok(self);
        }
        // In sorted order, a prefix comes right before the prefixes that begin with it.
        let overlap = self.prefixes.iter().zip(self.prefixes.iter().skip(1));
        if let Some((short, long)) = overlap.into_iter().find(|(short, long)| long.starts_with(short)) {
            let [long, short] = [long, short].map(|text| String::from_utf8_lossy(text).into_owned());
            return Err(format!(
                "ERR Prefix '{long}' overlaps with an existing prefix '{short}'. Prefixes for a single client must not overlap."
            ));
        }
        if self.prefixes.len() > PREFIXES_MAX {
            return Err(format!("ERR a client can have {PREFIXES_MAX} prefixes"));
        }
        Ok(self)
    }

    /// Records that the command with this tag has read this key. Returns whether the key is newly tracked.
    fn reads(&mut self, key: Bytes, tag: u64) -> bool {
        let bytes = bytes_of(&key);
        let is_new = self.reads.insert(key, tag).is_none();
        self.bytes += if is_new { bytes } else { 0 };
        is_new
    }

    /// Stops tracking this key. Returns the tag of the last command that has read the key.
    fn forgets(&mut self, key: &[u8]) -> Option<u64> {
        let tag = self.reads.remove(key)?;
        self.bytes -= bytes_of(key);
        Some(tag)
    }

    fn take_reads(&mut self) -> BTreeMap<Bytes, u64> {
        self.bytes = self.prefixes.iter().map(|prefix| bytes_of(prefix)).sum();
        std::mem::take(&mut self.reads)
    }
}

impl Tracking {
    /// The tracking state of a client, if it tracks keys.
    pub fn of_client(&self, client: ConnectionId) -> Option<&Tracker> {
        self.by_client.get(&client)
    }

    /// The number of tracking clients, and the number of tracked reads.
    pub fn count(&self) -> (usize, usize) {
        (self.by_client.len(), self.readers.len())
    }

    /// Memory of the tracking state of a client.
    pub(crate) fn bytes(&self, client: ConnectionId) -> usize {
        self.by_client.get(&client).map_or(0, |tracker| tracker.bytes)
    }

    /// All tracking clients.
    pub fn clients(&self) -> impl Iterator<Item = (ConnectionId, &Tracker)> {
        self.by_client.iter().map(|(id, tracker)| (*id, tracker))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_client.is_empty()
    }

    /// Handles `CLIENT TRACKING`. `is_reported` is true if the replica already reports changed keys.
    pub(crate) fn set(
        &mut self,
        id: ConnectionId,
        arguments: &[Bytes],
        clients: &ById,
        is_reported: bool,
    ) -> Result<(), String> {
        let [mode, options @ ..] = arguments else { return Err("ERR syntax error".to_owned()) };
        let mut new = Tracker::parse(options)?;
        if mode.eq_ignore_ascii_case(b"off") {
            self.forget(id);
            return Ok(());
        }
        if !mode.eq_ignore_ascii_case(b"on") {
            return Err("ERR syntax error".to_owned());
        }
        if new.redirect.is_some_and(|other| !clients.contains_key(&other)) {
            return Err("ERR The client ID you want redirect to does not exist".to_owned());
        }
        if let Some(old) = self.by_client.get(&id) {
            // A client may switch between `Mode::All` and `OptIn` or `OptOut` at any time.
            let modes = [old.mode, new.mode];
            let what = if old.mode != new.mode && modes.contains(&Mode::Prefixes) {
                Some("BCAST mode on/off")
            } else {
                (modes.contains(&Mode::OptIn) && modes.contains(&Mode::OptOut)).then_some("OPTIN/OPTOUT mode")
            };
            if let Some(what) = what {
                return Err(format!(
                    "ERR You can't switch {what} before disabling tracking for this client, and then re-enabling it with a different mode."
                ));
            }
            new = new.with_prefixes_of(old)?;
        } else {
            new = new.with_prefixes_of(&Tracker::default())?;
        }
        new.is_new = self.by_client.get(&id).map_or(!is_reported, |old| old.is_new);
        if let Some(mut old) = self.by_client.remove(&id) {
            self.change_listeners(id, &old, false);
            new.reads = old.take_reads();
            new.scripts = old.scripts;
        }
        new.bytes = new.prefixes.iter().chain(new.reads.keys()).map(|key| bytes_of(key)).sum();
        self.change_listeners(id, &new, true);
        self.by_client.insert(id, new);
        Ok(())
    }

    /// `CLIENT CACHING`.
    pub(crate) fn set_caching(&mut self, id: ConnectionId, is_on: bool) -> Result<(), String> {
        let needed = if is_on { Mode::OptIn } else { Mode::OptOut };
        match self.by_client.get_mut(&id) {
            Some(tracker) if tracker.mode == needed => {
                tracker.caching = Some(is_on);
                Ok(())
            }
            Some(Tracker { mode: Mode::OptIn | Mode::OptOut, .. }) => {
                let (word, mode) = if is_on { ("YES", "OPTIN") } else { ("NO", "OPTOUT") };
                Err(format!("ERR CLIENT CACHING {word} is only valid when tracking is enabled in {mode} mode."))
            }
            _ => Err("ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT \
                      mode enabled"
                .to_owned()),
        }
    }

    /// Stops tracking for a client that has disconnected or has turned tracking off.
    pub(crate) fn forget(&mut self, client: ConnectionId) {
        let Some(tracker) = self.by_client.remove(&client) else { return };
        self.change_listeners(client, &tracker, false);
        if tracker.mode != Mode::Prefixes {
            self.gone.push((client, tracker.reads));
        }
        if self.by_client.is_empty() {
            (self.readers, self.gone, self.bytes) = (BTreeSet::new(), Vec::new(), 0);
        }
    }

    fn change_listeners(&mut self, client: ConnectionId, tracker: &Tracker, listens: bool) {
        for prefix in &tracker.prefixes {
            self.listeners.change(prefix, |listeners| {
                listeners.prefix = prefix.clone();
                if listens {
                    listeners.clients.insert(client)
                } else {
                    listeners.clients.remove(&client)
                };
                !listeners.clients.is_empty()
            });
        }
    }

    /// Removes this client from the readers of this key.
    fn remove_reader(&mut self, key: &Bytes, client: ConnectionId) {
        if self.readers.remove(&(key.clone(), client)) {
            self.bytes -= bytes_of(key);
        }
    }

    /// Removes some reads of clients that have stopped tracking.
    fn forget_some(&mut self) {
        for _ in 0..FORGOTTEN_AT_ONCE {
            let Some((client, reads)) = self.gone.last_mut() else { return };
            let client = *client;
            let Some((key, _)) = reads.pop_first() else {
                self.gone.pop();
                continue;
            };
            // This client may have turned tracking on again, and read this key.
            if !self.by_client.get(&client).is_some_and(|tracker| tracker.reads.contains_key(&key)) {
                self.remove_reader(&key, client);
            }
        }
    }

    /// Tracks the keys that these commands read, when a client sends them to the replica.
    pub(crate) fn asks<'a>(
        &mut self,
        client: ConnectionId,
        outbox: &Outbox,
        calls: impl Iterator<Item = &'a keyspace::Call>,
    ) {
        let Some(tracker) = self.by_client.get_mut(&client) else { return };
        let caching = tracker.caching.take();
        if tracker.mode == Mode::OptIn && caching.is_none() || caching == Some(false) {
            return;
        }
        if outbox.is_empty() && tracker.mode == Mode::Prefixes {
            tracker.take_reads();
        }
        let tag = tag_of_read(outbox);
        let answered = outbox.answered();
        tracker.scripts.retain(|tag| *tag >= answered);
        for call in calls.filter(|call| !call.spec.is_write() || call.spec.runs_script()) {
            if call.spec.runs_script() && tracker.mode != Mode::Prefixes {
                tracker.scripts.insert(tag);
            }
            for key in call.spec.keys_in(&call.arguments()) {
                let key = Bytes::copy_from_slice(key);
                let bytes = bytes_of(&key);
                if tracker.reads(key.clone(), tag)
                    && tracker.mode != Mode::Prefixes
                    && self.readers.insert((key, client))
                {
                    self.bytes += bytes;
                }
            }
        }
    }

    /// Whether any client tracks the keys that it reads, rather than prefixes.
    pub(crate) fn follows_reads(&self) -> bool {
        self.by_client.values().any(|tracker| tracker.mode != Mode::Prefixes)
    }

    /// Tracks the keys that the scripts of clients have read.
    pub(crate) fn scripted(&mut self, scripts: &[(ConnectionId, u64, Trace)], mut notices: Notices<'_>) {
        for (client, tag, trace) in scripts {
            let Some(tracker) = self.by_client.get_mut(client) else { continue };
            if !tracker.scripts.remove(tag) {
                continue;
            }
            for call in trace.calls.iter().filter(|call| !call.spec.is_write()) {
                for key in call.spec.keys_in(&call.arguments()) {
                    let key = Bytes::copy_from_slice(key);
                    let bytes = bytes_of(&key);
                    if tracker.reads(key.clone(), *tag) && self.readers.insert((key, *client)) {
                        self.bytes += bytes;
                    }
                }
            }
            if trace.is_cut {
                // The list of the script's commands is incomplete, so the client must drop its whole cache.
                notices.add(*client, tag + 1, None);
            }
        }
        self.send(notices);
    }

    /// Sends the invalidations for these keys; `None` if any key may have changed. `answers` are the answers
    /// of the same step, which clients get afterwards.
    pub(crate) fn changed(
        &mut self,
        changed: Option<&[ChangedKey]>,
        answers: &[Answer],
        mut notices: Notices<'_>,
    ) {
        if self.by_client.is_empty() {
            return;
        }
        self.forget_some();
        match changed.and_then(|changed| Some((changed, self.listeners_of(changed, &notices)?))) {
            Some((changed, listeners)) => {
                changed.iter().for_each(|changed| self.tell_readers(changed, &mut notices));
                while (self.readers.len() > READS_MAX || self.bytes > READS_BYTES_MAX)
                    && let Some((key, client)) = self.readers.pop_first()
                {
                    self.bytes -= bytes_of(&key);
                    let tag = self.by_client.get_mut(&client).and_then(|tracker| tracker.forgets(&key));
                    tag.into_iter().for_each(|tag| notices.add(client, tag + 1, Some(&key)));
                }
                for (clients, changed) in listeners {
                    self.tell_listeners(&clients, &changed, &mut notices);
                }
            }
            None => self.changes_all(answers, &mut notices),
        }
        self.send(notices);
    }

    /// Tells the clients that have read this key.
    fn tell_readers(&mut self, ChangedKey { key: (_, key), by }: &ChangedKey, notices: &mut Notices<'_>) {
        let reads =
            |client: &ConnectionId| self.by_client.get(client).is_some_and(|it| it.mode != Mode::Prefixes);
        if let Some((client, tag)) = by.filter(|(client, _)| reads(client)) {
            notices.written.insert((client, key.clone()), tag + 1);
        }
        let range = (key.clone(), ConnectionId(0))..=(key.clone(), ConnectionId(u64::MAX));
        let readers: Vec<ConnectionId> = self.readers.range(range).map(|(_, client)| *client).collect();
        for client in readers {
            let tracker = self.by_client.get_mut(&client);
            let is_own = by.is_some_and(|(by, _)| by == client);
            if is_own && tracker.as_ref().is_some_and(|tracker| tracker.skips_own) {
                continue;
            }
            let tag = tracker.and_then(|tracker| tracker.forgets(key));
            self.remove_reader(key, client);
            // If the client has written the key in the same step, it may cache that value, so the
            // invalidation follows the write's answer.
            let written = notices.written.get(&(client, key.clone())).copied().unwrap_or(0);
            tag.into_iter().for_each(|tag| notices.add(client, written.max(tag + 1), Some(key)));
        }
    }

    /// For each tracked prefix of the changed keys, returns the clients that track the prefix and the keys
    /// that have it. `None` if telling the clients would need more than `COMPARISONS_MAX` comparisons.
    fn listeners_of<'a>(&self, changed: &'a [ChangedKey], notices: &Notices<'_>) -> Option<Vec<Heard<'a>>> {
        let mut found: BTreeMap<&Bytes, (&Listeners, Vec<&ChangedKey>)> = BTreeMap::new();
        for change in changed {
            for listeners in self.listeners.of(&change.key.1) {
                found.entry(&listeners.prefix).or_insert((listeners, Vec::new())).1.push(change);
            }
        }
        let writers: BTreeSet<ConnectionId> = changed.iter().filter_map(|it| Some(it.by?.0)).collect();
        let mut comparisons = 0;
        for (listeners, changed) in found.values() {
            for client in &listeners.clients {
                let reads = if notices.waits(*client) { self.by_client[client].reads.len() } else { 0 };
                comparisons +=
                    if writers.contains(client) { changed.len() } else { reads.min(changed.len()) };
            }
        }
        let found = found.into_values();
        let found = found.map(|(listeners, changed)| (listeners.clients.iter().copied().collect(), changed));
        (comparisons <= COMPARISONS_MAX).then(|| found.collect())
    }

    /// Sends invalidations to clients that track a prefix of these keys. The clients share one message. A
    /// client gets its own message if it has changed one of the keys, or waits for the answer to a read of
    /// one of the keys.
    fn tell_listeners(
        &mut self,
        clients: &[ConnectionId],
        changed: &[&ChangedKey],
        notices: &mut Notices<'_>,
    ) {
        let names: BTreeSet<&Bytes> = changed.iter().map(|changed| &changed.key.1).collect();
        let writers: BTreeSet<ConnectionId> = changed.iter().filter_map(|it| Some(it.by?.0)).collect();
        let bytes = names.iter().map(|name| TOLD_KEY_BYTES + name.len()).sum();
        let shared_names = notices.takes(bytes).then_some(&names);
        let mut shared = Shared::default();
        for client in clients {
            let Some(tracker) = self.by_client.get(client) else { continue };
            let has_read = notices.waits(*client)
                && match tracker.reads.len() < names.len() {
                    true => tracker.reads.keys().any(|key| names.contains(key)),
                    false => names.iter().any(|name| tracker.reads.contains_key(*name)),
                };
            if !has_read && !writers.contains(client) {
                self.pass_on(*client, 0, shared_names, &mut shared, notices);
                continue;
            }
            // A client may cache a value that it writes itself, unless another client writes the key
            // afterwards.
            let mut written: BTreeMap<&Bytes, u64> = BTreeMap::new();
            for ChangedKey { key: (_, key), by } in changed {
                if let Some((_, tag)) = by.filter(|(by, _)| by == client) {
                    written.insert(key, tag + 1);
                    if tracker.skips_own {
                        continue;
                    }
                }
                let read = tracker.reads.get(key).map_or(0, |tag| tag + 1);
                notices.add(*client, read.max(written.get(key).copied().unwrap_or(0)), Some(key));
            }
        }
    }

    fn changes_all(&mut self, answers: &[Answer], notices: &mut Notices<'_>) {
        (self.readers, self.gone, self.bytes) = (BTreeSet::new(), Vec::new(), 0);
        // For each client, the first command that is answered, and the last write.
        let mut answered: BTreeMap<ConnectionId, (u64, Option<u64>)> = BTreeMap::new();
        for Answer { connection, tag, .. } in answers {
            let Some(client) = notices.clients.get(connection) else { continue };
            let (first, write) = answered.entry(*connection).or_insert((*tag, None));
            *first = (*first).min(*tag);
            *write = (*write).max(Some(*tag).filter(|tag| client.outbox.awaits_write(*tag)));
        }
        for (client, tracker) in &mut self.by_client {
            let (is_new, reads) = (std::mem::take(&mut tracker.is_new), tracker.take_reads());
            let after = notices.clients.get(client).map_or(0, |client| client.outbox.answered());
            // A client that has just turned tracking on has cached nothing, so it needs no full invalidation.
            if !is_new {
                let (first, write) = answered.get(client).copied().unwrap_or((0, None));
                // Another client may have changed the keys before this client sent its first answered
                // command.
                if write.is_none_or(|write| first < write) {
                    notices.add(*client, after, None);
                }
                if let Some(write) = write {
                    notices.add(*client, write + 1, None);
                }
            }
            // The answers to pending reads may still come from the state before the change.
            for (key, tag) in reads.into_iter().filter(|(_, tag)| is_new || *tag >= after) {
                notices.add(*client, tag + 1, Some(&key));
            }
        }
    }

    /// Sends the messages to single clients.
    fn send(&mut self, mut notices: Notices<'_>) {
        for ((client, after), keys) in std::mem::take(&mut notices.single) {
            let keys = keys.as_ref().map(|keys| keys.iter().collect());
            self.pass_on(client, after, keys.as_ref(), &mut Shared::default(), &mut notices);
        }
        notices.out.answered.extend(notices.told);
    }

    /// Tells a client, or the target of its `REDIRECT`, that these keys have changed; `None` if any key may
    /// have changed. The message comes before the answers to the commands from the tag `after` on.
    fn pass_on(
        &mut self,
        id: ConnectionId,
        after: u64,
        keys: Option<&BTreeSet<&Bytes>>,
        shared: &mut Shared,
        notices: &mut Notices<'_>,
    ) {
        let Some(tracker) = self.by_client.get_mut(&id) else { return };
        let to = tracker.redirect.unwrap_or(id);
        let Some(target) = notices.clients.get(&to) else {
            if !std::mem::replace(&mut tracker.is_broken, true)
                && let Some(client) = notices.clients.get(&id)
            {
                let message = Message::new(client.protocol, |reply| {
                    reply.push(2);
                    reply.bulk(b"tracking-redir-broken");
                    reply.integer(i64::try_from(to.0).unwrap_or(i64::MAX));
                });
                notices.push(id, after, message);
            }
            return;
        };
        let after = if to == id { after } else { target.outbox.answered() };
        let protocol = target.protocol;
        // With RESP2, only a subscriber can get a message.
        let hears = || tracker.redirect.is_some() && notices.channels.has(to, INVALIDATE);
        if protocol == Protocol::Resp3 || hears() {
            notices.push(to, after, shared.of(protocol, || invalidation(protocol, keys)));
        }
    }
}

/// The clients that track a prefix, and the changed keys with that prefix.
type Heard<'a> = (Vec<ConnectionId>, Vec<&'a ChangedKey>);

/// The tag of the command that is about to be sent to the replica.
fn tag_of_read(outbox: &Outbox) -> u64 {
    sabotage!(tag_of_read());
    outbox.next_tag()
}
