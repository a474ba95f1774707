//! The long reads that wait for their thread. Databases take turns, and so do the connections of a database.
//!
//! A read gets its frozen view of the state when its turn comes, so waiting holds no old values. Any state
//! between a read's arrival and its reply is linearizable, with one exception: **a read must not see a newer
//! state than a later command of its connection.** So a read is frozen early, just before such a command
//! runs. That command cannot wait instead, because it may be in the log before the read is known to be long.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_keyspace::DATABASES;
use quorate_keyspace::keyspace::Discarded;
use quorate_keyspace::value::take_copied_chunk_bytes;
use quorate_keyspace::view::WORK_NS;

use super::AttachedRead;
use crate::long_read::LongRead;
use crate::request::ConnectionId;

/// The most reads at the thread. With a second one, the thread need not wait for the main loop.
const STARTED_MAX: usize = 2;
/// The most bytes of the commands that wait in one database. A single larger command is allowed.
pub(super) const WAITING_BYTES_MAX: usize = 32 << 20;
/// The old values that waiting reads may hold: this many bytes, or half of the accounted memory if that is
/// more.
const OLD_BYTES_MAX: u64 = 256 << 20;
/// If the headroom of the server is below `SHORT_BYTES`, no view may hold more than `SHORT_OLD_BYTES_MAX`,
/// not even that of a running read.
const SHORT_BYTES: u64 = 32 << 20;
const SHORT_OLD_BYTES_MAX: u64 = 4 << 20;
/// An estimate of the memory of a frozen view, with the tables that the next write copies.
const VIEW_BYTES: u64 = 32 << 10;
/// An estimate of the most bytes that writes copy or replace in one nanosecond of their charged work, apart
/// from the chunks of long strings.
const BYTES_PER_NS: u64 = 2;

/// The connection and the tag of a request.
type Asker = (ConnectionId, u64);

/// The waiting reads of one connection, oldest first.
#[derive(Debug)]
struct Queue {
    database: usize,
    /// Keys of [`LongReads::frozen`].
    frozen: VecDeque<u64>,
    unfrozen: VecDeque<AttachedRead>,
}

#[derive(Debug)]
struct FrozenRead {
    read: LongRead,
    /// [`LongReads::written_bytes`] and the accounted memory when the read was frozen.
    written_bytes: u64,
    state_bytes: u64,
}

/// A read at the thread.
#[derive(Debug)]
struct StartedRead {
    asker: Asker,
    is_abandoned: Arc<AtomicBool>,
    /// [`LongReads::written_bytes`] when the read was started.
    written_bytes: u64,
    /// The read was stopped because of its old values.
    is_crowded_out: bool,
}

/// The read whose turn has come.
pub(super) enum Turn {
    Frozen(Box<LongRead>),
    Unfrozen(AttachedRead),
}

/// All long reads of this server's clients.
#[derive(Debug, Default)]
pub(crate) struct LongReads {
    queues: BTreeMap<ConnectionId, Queue>,
    /// The keys of `queues` for each database, in the order of their turns.
    turns: [VecDeque<ConnectionId>; DATABASES],
    last_database: usize,
    newcomers: Vec<ConnectionId>,
    unfrozen_bytes: [usize; DATABASES],
    /// The waiting reads that were frozen early, oldest first.
    frozen: BTreeMap<u64, FrozenRead>,
    last_frozen: u64,
    /// Sums for `frozen`: the memory of the states, and that of the views and commands.
    state_bytes: u64,
    view_bytes: u64,
    /// An estimate of all bytes that writes have copied or replaced.
    written_bytes: u64,
    started: Vec<StartedRead>,
    /// The headroom of this server is below [`SHORT_BYTES`].
    is_short: bool,
    /// The reads for the thread, and the views that another thread must free. The caller takes both after
    /// each step.
    pub(crate) to_run: Vec<LongRead>,
    pub(crate) discarded: Vec<Discarded>,
}

fn view_bytes(read: &LongRead) -> u64 {
    VIEW_BYTES + read.command.bytes() as u64
}

impl LongReads {
    pub(crate) fn is_empty(&self) -> bool {
        self.started.is_empty() && !self.are_waiting()
    }

    #[inline]
    pub(super) fn are_waiting(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Lets a read wait. Returns the read if its database has no room for it.
    pub(super) fn add(&mut self, read: AttachedRead) -> Option<AttachedRead> {
        let selected = read.command.calls().first().map_or(0, |call| usize::from(call.database));
        let database = self.queues.get(&read.connection).map_or(selected, |queue| queue.database);
        if self.unfrozen_bytes[database] >= WAITING_BYTES_MAX {
            return Some(read);
        }
        self.unfrozen_bytes[database] += read.bytes();
        let queue = self.queues.entry(read.connection).or_insert_with(|| {
            self.turns[database].push_back(read.connection);
            self.newcomers.push(read.connection);
            Queue { database, frozen: VecDeque::new(), unfrozen: VecDeque::new() }
        });
        queue.unfrozen.push_back(read);
        None
    }

    /// Takes the oldest read of this connection that has no view yet.
    pub(super) fn take_unfrozen(&mut self, connection: ConnectionId) -> Option<AttachedRead> {
        let queue = self.queues.get_mut(&connection)?;
        queue.unfrozen.pop_front().inspect(|read| self.unfrozen_bytes[queue.database] -= read.bytes())
    }

    /// Lets a result of [`Self::take_unfrozen`] wait again, with its view.
    pub(super) fn add_frozen(&mut self, read: LongRead, state_bytes: u64) {
        self.last_frozen += 1;
        self.queues.get_mut(&read.to.0).expect("the read has just waited").frozen.push_back(self.last_frozen);
        self.state_bytes += state_bytes;
        self.view_bytes += view_bytes(&read);
        self.frozen
            .insert(self.last_frozen, FrozenRead { read, written_bytes: self.written_bytes, state_bytes });
    }

    fn take_frozen(&mut self, connection: ConnectionId) -> Option<LongRead> {
        let number = self.queues.get_mut(&connection)?.frozen.pop_front()?;
        let FrozenRead { read, state_bytes, .. } = self.frozen.remove(&number)?;
        self.state_bytes -= state_bytes;
        self.view_bytes -= view_bytes(&read);
        Some(read)
    }

    fn discard_frozen(&mut self, connection: ConnectionId) -> Option<Asker> {
        let LongRead { to, keyspace, .. } = self.take_frozen(connection)?;
        self.discarded.push(Discarded::frozen(keyspace));
        Some(to)
    }

    /// Records an applied entry with this size and work.
    pub(crate) fn note_applied(&mut self, entry_bytes: u64, work: u64) {
        let estimated_bytes = entry_bytes + work * WORK_NS * BYTES_PER_NS;
        self.written_bytes =
            self.written_bytes.wrapping_add(estimated_bytes).wrapping_add(take_copied_chunk_bytes());
    }

    /// Gives up the read with the oldest view, if the views may hold too much memory.
    pub(super) fn discard_excess(&mut self) -> Option<Asker> {
        let (_, oldest) = self.frozen.first_key_value()?;
        let old_bytes = self.written_bytes.wrapping_sub(oldest.written_bytes).min(self.state_bytes);
        let bytes_max =
            if self.is_short { SHORT_OLD_BYTES_MAX } else { OLD_BYTES_MAX.max(oldest.state_bytes / 2) };
        let fits = self.view_bytes + old_bytes <= bytes_max;
        if fits { None } else { self.discard_frozen(oldest.read.to.0) }
    }

    /// Records the headroom of this server. If it is short, stops the started reads that hold old values.
    pub(crate) fn note_memory_left(&mut self, left_bytes: Option<u64>) {
        self.is_short = left_bytes.is_some_and(|left| left < SHORT_BYTES);
        for read in &mut self.started {
            if self.is_short && self.written_bytes.wrapping_sub(read.written_bytes) > SHORT_OLD_BYTES_MAX {
                read.is_crowded_out = true;
                read.is_abandoned.store(true, Ordering::Relaxed);
            }
        }
    }

    /// The next read, if the thread has a place for it.
    pub(super) fn next_turn(&mut self) -> Option<Turn> {
        while self.started.len() < STARTED_MAX && self.are_waiting() {
            self.last_database = (self.last_database + 1) % DATABASES;
            let Some(connection) = self.turns[self.last_database].pop_front() else { continue };
            let frozen = self.take_frozen(connection).map(|read| Turn::Frozen(read.into()));
            let turn = frozen.or_else(|| self.take_unfrozen(connection).map(Turn::Unfrozen));
            let queue = &self.queues[&connection];
            if queue.frozen.is_empty() && queue.unfrozen.is_empty() {
                self.queues.remove(&connection);
            } else {
                self.turns[self.last_database].push_back(connection);
            }
            if turn.is_some() {
                return turn;
            }
        }
        None
    }

    pub(super) fn start(&mut self, read: LongRead) {
        self.started.push(StartedRead {
            asker: read.to,
            is_abandoned: Arc::clone(&read.is_abandoned),
            written_bytes: self.written_bytes,
            is_crowded_out: false,
        });
        self.to_run.push(read);
    }

    /// Records that the thread has answered a read. Returns whether the read was stopped because of its old
    /// values.
    pub(crate) fn finish(&mut self, asker: Asker) -> bool {
        let place = self.started.iter().position(|read| read.asker == asker);
        place.is_some_and(|place| self.started.remove(place).is_crowded_out)
    }

    /// Gives up all waiting reads.
    pub(super) fn discard_waiting(&mut self) -> Vec<Asker> {
        let connections = Vec::from_iter(self.turns.iter_mut().flat_map(std::mem::take));
        connections.into_iter().flat_map(|connection| self.discard_queue(connection)).collect()
    }

    /// Gives up the waiting reads of a connection, if other connections occupy the thread.
    pub(super) fn discard_if_behind(&mut self, connection: ConnectionId) -> Vec<Asker> {
        let is_behind = self.started.iter().filter(|read| read.asker.0 != connection).count() == STARTED_MAX;
        if is_behind { self.discard_queue(connection) } else { Vec::new() }
    }

    fn discard_queue(&mut self, connection: ConnectionId) -> Vec<Asker> {
        let mut askers = Vec::from_iter(std::iter::from_fn(|| self.discard_frozen(connection)));
        askers
            .extend(std::iter::from_fn(|| self.take_unfrozen(connection)).map(|read| (connection, read.tag)));
        if let Some(queue) = self.queues.remove(&connection) {
            self.turns[queue.database].retain(|other| *other != connection);
        }
        askers
    }

    /// Ends all reads of a connection that is closed.
    pub(crate) fn abandon(&mut self, connection: ConnectionId) {
        self.discard_queue(connection);
        for read in self.started.iter().filter(|read| read.asker.0 == connection) {
            read.is_abandoned.store(true, Ordering::Relaxed);
        }
    }

    /// The connections that have begun to wait since the last call.
    pub(crate) fn take_newcomers(&mut self) -> Vec<ConnectionId> {
        std::mem::take(&mut self.newcomers)
    }
}
