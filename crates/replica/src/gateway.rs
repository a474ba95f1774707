//! The gateway forwards the writes of this server's clients to the leader. It gives each write the next
//! sequence number of the server's own session, and retries the write until this server has applied it. It
//! knows neither sockets nor how a leader is found.
//!
//! The reply is computed here, when this server applies the write. A waiting client is found by session and
//! sequence number (*sequence* for short), which no two commands share, so a reply cannot reach the wrong
//! client. The state machine applies sequences without gaps ([`crate::machine::session`]): a lost message
//! delays writes, but never changes their order.
//!
//! A write gets its sequence number when it is first sent. Until then it can be dropped without a trace, and
//! is identified by a `Ticket`. Once sent, the write stays in the *window*, the gateway's queue of writes,
//! until it has run, even if no client waits for it any more, because the writes with later numbers cannot
//! run before it. If only such writes are left and they fill the window, the gateway abandons the session and
//! opens a new one.

mod applied;
pub(crate) mod key_uses;
mod long_reads;
pub mod pending;
pub(crate) mod read_time;
mod reads;
mod window;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_keyspace::scripts::trace::Trace;
use quorate_raft::NodeId;

use crate::admission::charge::{Charge, InFlight};
use crate::admission::meter::Meter;
use crate::command::{ReplyError, Seq, SessionKey};
use crate::config::{BUNDLE_BYTES_MAX, Config};
pub(crate) use crate::gateway::applied::LongWrite;
use crate::gateway::key_uses::KeyUses;
use crate::gateway::long_reads::LongReads;
use crate::gateway::read_time::ReadTime;
pub(crate) use crate::gateway::window::{AttachedRead, Retry};
use crate::gateway::window::{Load, PendingWrite};
use crate::machine::entry::{self, BundleHead, LoggedWrite};
use crate::machine::users::Caller;
use crate::request::{Answer, ConnectionId, Ticket};
use crate::write_marks::WriteMarks;

/// The maximum number of waiting commands: writes, and the reads attached to them. At this limit, the server
/// stops reading from its clients.
pub const WINDOW_COMMANDS_MAX: usize = 65_536;
/// The most bytes of waiting writes and of the reads attached to them.
pub const WINDOW_BYTES_MAX: usize = 64 << 20;
/// The most bytes of writes that were sent to the leader and are not applied here yet. A single larger write
/// is allowed.
pub const SENT_BYTES_MAX: usize = 16 << 20;
/// Milliseconds without an applied write after which all writes are sent again, because a message was
/// probably lost. The time doubles with each attempt, up to `RESEND_MS_MAX`, because a slow leader looks like
/// a lost message.
const RESEND_MS: u64 = 500;
const RESEND_MS_MAX: u64 = 8_000;
/// The gateway waits a millisecond longer for each such number of sent bytes, because the servers need time
/// to store and apply them.
const RESEND_BYTES_PER_MS: usize = 16 << 10;
/// Milliseconds after which the gateway asks for its session again.
const OPEN_AGAIN_MS: u64 = 200;
/// An idle gateway keeps its session alive with a write after this fraction (1/n) of the session's TTL.
const KEEP_ALIVE_PART: u64 = 10;

/// Why a read that was attached to a write was not answered.
const SNAPSHOT_INSTALLED: &str = "this server has just installed a snapshot; not executed, try again";

const _: () = assert!(BUNDLE_BYTES_MAX <= SENT_BYTES_MAX && SENT_BYTES_MAX <= WINDOW_BYTES_MAX);

/// What the reply to a read may depend on besides the state.
#[derive(Clone, Copy, Debug)]
struct ReadContext {
    /// The time that the leader has last reported, in milliseconds since 1970. Used for replies like that of
    /// `TTL`.
    clock_ms: u64,
    /// When that report arrived, on the clock of [`Gateway::now_ms`].
    clock_known_ms: u64,
    /// The source of random choices.
    seed: u64,
}

/// How long requests wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// The most milliseconds that a request waits for a leader.
    pub(crate) election_hold_ms: u64,
    /// The most milliseconds that a request waits for its reply.
    pub(crate) request_timeout_ms: u64,
}

/// The writes of this server's clients that are not applied yet. They form a window, oldest first:
///
/// ```text
/// window:  │ timed out │ sent, client waiting │ not sent yet │
///          ▲ first_seq ▲ timed_out            ▲ ever_sent
/// ```
///
/// After [`Gateway::resend_all`], `sent` starts at 0 again and grows up to `ever_sent` and beyond.
#[derive(Debug)]
pub(crate) struct Gateway {
    node: NodeId,
    /// A random number that identifies this start of the process.
    boot_nonce: u64,
    pub(crate) timeouts: Timeouts,
    session: Option<SessionKey>,
    /// Counts the sessions this gateway asked for, so that a delayed request does not open an old one.
    opening: u64,
    opening_asked_ms: Option<u64>,
    window: VecDeque<PendingWrite>,
    /// New writes are encoded here.
    buffer: BytesMut,
    /// The sequence of the first write in the window. The other sent writes follow without a gap.
    first_seq: u64,
    /// How many writes at the front of the window were sent in this attempt.
    sent: usize,
    /// How many writes were sent in any attempt of this session, and may therefore run.
    ever_sent: usize,
    /// How many of the sent writes have timed out. Their clients were told that the outcome is unknown.
    timed_out: usize,
    next_ticket: u64,
    load: Load,
    sent_bytes: usize,
    attempt: u64,
    sent_ms: u64,
    progress_ms: u64,
    /// Everything is sent again after this time without progress.
    resend_ms: u64,
    is_contradicted: bool,
    /// This server has applied an entry that was created after this server started, and after it last
    /// installed a snapshot.
    has_fresh_entry: bool,
    /// How many writes in the window were sent before the last installed snapshot.
    old_writes: usize,
    /// The time of the current step.
    now_ms: u64,
    /// The part of `now_ms` in which requests have waited for bytes on a slow link.
    excused_ms: u64,
    /// What the replies of reads may depend on besides the state.
    context: ReadContext,
    /// Replies for clients, in order. The caller takes them after each step.
    pub(crate) answers: Vec<Answer>,
    quick_read_work_max: u64,
    pub(crate) read_time: ReadTime,
    /// The version of the keyspace before the write that is being applied.
    before: u64,
    /// The versions that the writes of this server's clients have produced, each with its request. Collected
    /// only if this server tracks changed keys.
    own: Vec<(u64, (ConnectionId, u64))>,
    /// The state machine's work counter before the write that is being applied.
    work_before: u64,
    /// The number of writes that this server has applied, from the clients of all servers.
    writes: u64,
    /// The caller takes these writes in each step.
    pub(crate) long_writes: Vec<LongWrite>,
    pub(crate) meter: Meter,
    pub(crate) key_uses: KeyUses,
    /// Collects [`Actions::scripted`](crate::event::Actions::scripted).
    pub(crate) scripted: Vec<(ConnectionId, u64, Trace)>,
    pub(crate) long_reads: LongReads,
    pub(crate) marks: Arc<dyn WriteMarks>,
}

impl Gateway {
    pub(crate) fn new(config: &Config) -> Self {
        let Config { id: node, start: boot_nonce, quick_read_work_max, .. } = *config;
        let Config { election_hold_ms, request_timeout_ms, .. } = *config;
        Self {
            node,
            boot_nonce,
            timeouts: Timeouts { election_hold_ms, request_timeout_ms },
            session: None,
            opening: 1,
            opening_asked_ms: None,
            window: VecDeque::new(),
            buffer: BytesMut::new(),
            first_seq: 1,
            sent: 0,
            ever_sent: 0,
            timed_out: 0,
            next_ticket: 1,
            load: Load::default(),
            sent_bytes: 0,
            attempt: 1,
            sent_ms: 0,
            progress_ms: 0,
            resend_ms: RESEND_MS,
            is_contradicted: false,
            has_fresh_entry: false,
            old_writes: 0,
            now_ms: 0,
            excused_ms: 0,
            context: ReadContext { clock_ms: 0, clock_known_ms: 0, seed: boot_nonce },
            answers: Vec::new(),
            before: 0,
            own: Vec::new(),
            work_before: 0,
            writes: 0,
            long_writes: Vec::new(),
            meter: Meter::new(*config.work_in_flight_ns.start()),
            key_uses: KeyUses::default(),
            scripted: Vec::new(),
            quick_read_work_max,
            read_time: ReadTime::new(config.read_clock_us),
            long_reads: LongReads::default(),
            marks: Arc::clone(&config.marks),
        }
    }

    /// Sets the time at the beginning of a step.
    pub(crate) fn set_now(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// The clock for the time limits of requests. It runs slowly while requests wait for a slow link.
    pub(crate) fn request_clock_ms(&self) -> u64 {
        self.now_ms - self.excused_ms
    }

    /// Exempts this part of the last tick from the time limits of requests.
    pub(crate) fn excuse(&mut self, waited_ms: u64) {
        sabotage!(excuse());
        self.excused_ms += waited_ms;
    }

    /// Restarts the wait before writes are sent again, because they are probably still on their way.
    pub(crate) fn put_off_resend(&mut self) {
        sabotage!(put_off_resend());
        self.progress_ms = self.now_ms;
    }

    /// The replicated time when this server last heard it from the leader.
    pub(crate) fn known_clock_ms(&self) -> u64 {
        self.context.clock_ms
    }

    /// Stores the time that the leader has reported.
    pub(crate) fn set_clock(&mut self, clock_ms: u64) {
        self.context.clock_ms = clock_ms;
        self.context.clock_known_ms = self.now_ms;
    }

    pub(crate) fn has_room(&self) -> bool {
        self.load.commands < WINDOW_COMMANDS_MAX && self.load.bytes < WINDOW_BYTES_MAX
    }

    /// The number of writes in the window.
    pub(crate) fn waiting(&self) -> usize {
        self.window.len()
    }

    /// The work in the window. A write that has timed out still counts, because it will probably run.
    #[inline]
    pub(crate) fn in_flight(&self) -> &InFlight {
        &self.load.in_flight
    }

    /// The gateway's session, once it is open.
    pub(crate) fn session(&self) -> Option<SessionKey> {
        self.session
    }

    /// Whether the log contained a command of this session that this gateway did not send. Then this server's
    /// memory or another server is faulty, and the gateway cannot know which reply belongs to which client.
    pub(crate) fn is_contradicted(&self) -> bool {
        self.is_contradicted
    }

    /// Whether the write that is being applied is the first one in the window. It always is, unless something
    /// is broken.
    fn expects(&mut self, seq: Seq) -> bool {
        let is_first = seq.0 == self.first_seq && self.ever_sent > 0;
        self.is_contradicted |= !is_first;
        is_first
    }

    /// The form of a write in the log.
    #[inline]
    pub(crate) fn encode(&mut self, caller: &Caller, write: &LoggedWrite) -> Bytes {
        entry::encode_write_in(&mut self.buffer, caller, write)
    }

    /// Adds a write of this server itself.
    pub(crate) fn push_own(&mut self, caller: &Caller, write: &LoggedWrite) {
        let write = self.encode(caller, write);
        self.push(write, None, Vec::new(), Charge::default(), self.request_clock_ms());
    }

    /// Adds a write. The reads in `before` came earlier on the same connection and must not see it.
    #[inline]
    pub(crate) fn push(
        &mut self,
        write: Bytes,
        waiter: Option<(ConnectionId, u64)>,
        before: Vec<AttachedRead>,
        charge: Charge,
        arrived_ms: u64,
    ) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let connection = waiter.map(|(connection, _)| connection);
        let pending =
            PendingWrite { ticket, write, charge, waiter, connection, arrived_ms, before, after: Vec::new() };
        self.load.add(&pending);
        self.window.push_back(pending);
        ticket
    }

    /// Whether a client still waits for this write.
    pub(crate) fn is_unresolved(&self, ticket: Ticket) -> bool {
        self.find(ticket).is_some_and(|at| self.window[at].waiter.is_some())
    }

    /// The last write of a connection for which its client still waits. `last` is the latest write that the
    /// connection has sent.
    pub(crate) fn last_awaited(&self, connection: ConnectionId, last: Ticket) -> Option<Ticket> {
        match self.find(last) {
            Some(at) => self.window[at].waiter.map(|_| last),
            // The latest write was refused without being sent, but earlier writes may still run.
            None if self.window.front().is_some_and(|first| first.ticket < last) => {
                let is_of_connection =
                    |pending: &&PendingWrite| pending.waiter.is_some_and(|(waiter, _)| waiter == connection);
                self.window.iter().rev().find(is_of_connection).map(|pending| pending.ticket)
            }
            None => None,
        }
    }

    /// Whether this write has never been sent. Only then may a new read be attached to it. If it was sent,
    /// the log may already contain later writes of other clients that were acknowledged before this read
    /// began, and an answer from the state right after this write would miss them.
    pub(crate) fn is_unsent(&self, ticket: Ticket) -> bool {
        self.find(ticket).is_some_and(|at| at >= self.ever_sent)
    }

    /// Attaches a read, which is answered right after this write is applied. The write must still be in the
    /// window.
    pub(crate) fn attach_read(&mut self, ticket: Ticket, read: AttachedRead) {
        let at = self.find(ticket).expect("a ticket in the window");
        self.load.add_read(&read);
        self.window[at].after.push(read);
    }

    fn find(&self, ticket: Ticket) -> Option<usize> {
        self.window.binary_search_by_key(&ticket, |pending| pending.ticket).ok()
    }

    /// Sends all writes again, starting with the oldest, before anything new.
    pub(crate) fn resend_all(&mut self) {
        self.attempt += 1;
        self.sent = 0;
        self.sent_bytes = 0;
        self.progress_ms = self.now_ms;
        self.opening_asked_ms = None;
    }

    /// Handles a snapshot that has replaced this server's state. The server never sees the entries that it
    /// has skipped, so the replies of this gateway's writes in those entries are unknown. `last` is the last
    /// sequence that ran, `None` if the session has expired.
    pub(crate) fn snapshot_installed(&mut self, last: Option<Seq>) {
        let read_error = ReplyError::NotServing(SNAPSHOT_INSTALLED.to_owned());
        // The snapshot may have later writes of their connections.
        self.refuse_long_reads(&read_error);
        if self.session.is_none() {
            // One of the skipped entries may have opened the session that was asked for. Ask for another one.
            self.opening += 1;
            self.opening_asked_ms = None;
            return;
        }
        let ran = match last {
            Some(last) => (last.0 + 1).saturating_sub(self.first_seq),
            None => self.ever_sent as u64,
        };
        if ran > self.ever_sent as u64 {
            self.is_contradicted = true;
            return;
        }
        for _ in 0..ran {
            self.pop_first().fail(&ReplyError::InDoubt, &read_error, &mut self.answers);
        }
        (self.has_fresh_entry, self.old_writes) = (false, self.ever_sent);
        if last.is_none() {
            self.abandon_session();
        }
    }

    /// Whether this server knows that its state is recent.
    pub(crate) fn has_fresh_entry(&self) -> bool {
        self.has_fresh_entry
    }

    /// Removes the first write of the window, because it has run.
    fn pop_first(&mut self) -> PendingWrite {
        let first = self.window.pop_front().expect("a write that was sent is in the window");
        self.load.remove(&first);
        self.first_seq += 1;
        self.ever_sent -= 1;
        self.timed_out = self.timed_out.saturating_sub(1);
        // An earlier attempt may have succeeded before this attempt sent the write again.
        if self.sent > 0 {
            self.sent -= 1;
            self.sent_bytes -= first.write.len();
        }
        first
    }

    /// Sends everything in the window under a new session, because the old one has expired or is given up. An
    /// expired session never comes back, and the writes that ran under it have left the window. So the
    /// remaining writes have certainly not run.
    pub(crate) fn abandon_session(&mut self) {
        self.session = None;
        self.opening += 1;
        self.ever_sent = 0;
        self.timed_out = 0;
        self.resend_all();
    }

    /// Drops all writes that were sent, and continues with a new session. This happens when the whole window
    /// has timed out, because otherwise new clients would not even get an error.
    ///
    /// The dropped writes may still run until the new session opens, but not later, since the opening closes
    /// the old session. So their clients were told the truth ("in doubt"), and none of these writes can run
    /// after newer ones.
    fn forget_sent(&mut self) {
        for write in self.window.drain(..self.ever_sent) {
            self.load.remove(&write);
        }
        self.abandon_session();
    }

    /// The items of a log entry to propose now: the opening of a session, or bundles of writes.
    pub(crate) fn items_to_send(&mut self) -> Vec<Bytes> {
        let Some(session) = self.session else {
            let is_due =
                self.opening_asked_ms.is_none_or(|asked| self.now_ms.saturating_sub(asked) >= OPEN_AGAIN_MS);
            if !is_due {
                return Vec::new();
            }
            self.opening_asked_ms = Some(self.now_ms);
            return vec![entry::open_gateway(self.node, self.boot_nonce, self.opening)];
        };
        let mut items = Vec::new();
        while self.sent < self.window.len() && self.sent_bytes < SENT_BYTES_MAX {
            if self.sent == 0 {
                self.progress_ms = self.now_ms;
            }
            let bundle = self.next_bundle();
            let writes = || self.window.range(bundle.clone()).map(|pending| &pending.write);
            let head = BundleHead {
                session,
                attempt: self.attempt,
                acknowledged: Seq(self.first_seq - 1),
                first: Seq(self.first_seq + bundle.start as u64),
            };
            items.push(entry::bundle(head, writes()));
            self.sent_bytes += writes().map(Bytes::len).sum::<usize>();
            self.sent = bundle.end;
            self.sent_ms = self.now_ms;
        }
        self.ever_sent = self.ever_sent.max(self.sent);
        items
    }

    /// The next writes of the window that fit into [`BUNDLE_BYTES_MAX`], but at least one.
    fn next_bundle(&self) -> Range<usize> {
        let mut bytes = 0;
        let fits = |pending: &&PendingWrite| {
            bytes += pending.write.len();
            bytes <= BUNDLE_BYTES_MAX
        };
        let count = self.window.range(self.sent..).take_while(fits).count().max(1);
        self.sent..self.sent + count
    }

    /// Handles timeouts: answers clients that have waited too long, sends writes again, keeps the session
    /// alive. `unsent` is the timeout and the error for writes that were never sent. `can_be_lost` is false
    /// if this server is the leader and has put all writes into its own log.
    pub(crate) fn tick(&mut self, unsent: (u64, &ReplyError), can_be_lost: bool, gateway_ttl_ms: u64) {
        sabotage!(leave_waiters());
        self.refuse_unsent(unsent.0, unsent.1);
        let limit_ms = self.timeouts.request_timeout_ms;
        self.time_out_sent(limit_ms, &ReplyError::TooSlow { limit_ms });
        if !self.has_room() && self.ever_sent > 0 && self.timed_out == self.ever_sent {
            // No read could be frozen just before a forgotten write.
            self.refuse_long_reads(&ReplyError::TooSlow { limit_ms });
            self.forget_sent();
        }
        let resend_ms = self.resend_ms + (self.sent_bytes / RESEND_BYTES_PER_MS) as u64;
        if self.sent > 0 && can_be_lost && self.now_ms.saturating_sub(self.progress_ms) >= resend_ms {
            self.resend_ms = (self.resend_ms * 2).min(RESEND_MS_MAX);
            self.resend_all();
        }
        let is_idle = self.now_ms.saturating_sub(self.sent_ms) >= gateway_ttl_ms / KEEP_ALIVE_PART;
        if self.session.is_some() && self.window.is_empty() && (is_idle || !self.has_fresh_entry) {
            self.push_own(&Caller::default(), &LoggedWrite::KeepAlive);
        }
    }

    /// Drops the writes that were never sent and have waited for `timeout_ms`. Only unsent writes are certain
    /// not to run.
    fn refuse_unsent(&mut self, timeout_ms: u64, error: &ReplyError) {
        let now_ms = self.request_clock_ms();
        let is_due = |pending: &&PendingWrite| now_ms.saturating_sub(pending.arrived_ms) >= timeout_ms;
        let count = self.window.range(self.ever_sent..).take_while(is_due).count();
        for mut pending in self.window.drain(self.ever_sent..self.ever_sent + count) {
            self.load.remove(&pending);
            pending.fail(error, error, &mut self.answers);
        }
    }

    /// Drops those writes that were never sent, and for which `is_refused` is true.
    pub(crate) fn refuse_unsent_if(&mut self, is_refused: impl Fn(&LoggedWrite) -> bool, error: &ReplyError) {
        for mut pending in self.window.split_off(self.ever_sent) {
            if is_refused(&entry::parse_write(&pending.write).expect("the gateway has encoded it")) {
                self.load.remove(&pending);
                pending.fail(error, error, &mut self.answers);
            } else {
                self.window.push_back(pending);
            }
        }
    }

    /// Answers the clients of writes that were sent and have waited for `timeout_ms`. The writes may still
    /// run, so they stay in the window, and their clients learn that the outcome is unknown. Reads have no
    /// effect and get `read_error`.
    fn time_out_sent(&mut self, timeout_ms: u64, read_error: &ReplyError) {
        let now_ms = self.request_clock_ms();
        while self.timed_out < self.ever_sent {
            let error = self.timeout_error();
            let pending = &mut self.window[self.timed_out];
            if now_ms.saturating_sub(pending.arrived_ms) < timeout_ms {
                return;
            }
            self.load.remove(pending);
            pending.fail(&error, read_error, &mut self.answers);
            self.load.add(pending);
            self.timed_out += 1;
        }
    }

    /// The reply for the next write that was sent and has timed out.
    fn timeout_error(&self) -> ReplyError {
        sabotage!(timeout_error(self.timed_out < self.sent));
        ReplyError::InDoubt
    }

    /// Answers all waiting clients with an error, because this server's state may be wrong.
    pub(crate) fn stop_serving(&mut self, why: &ReplyError) {
        self.refuse_unsent(0, why);
        self.time_out_sent(0, why);
        self.refuse_long_reads(why);
    }
}

/// The sequence of the first write of a session.
fn first_seq() -> u64 {
    sabotage!(first_seq());
    1
}
