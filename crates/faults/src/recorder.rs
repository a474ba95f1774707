//! What the clients do next, and what they saw: one history for all threads.
//!
//! A call is recorded before anything is sent, and a return after the complete reply has arrived, both under
//! one lock. So if an operation returned before another was called, it has the lower stamps.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use bytes::Bytes;
use quorate_sim::checks::history::{Action, Condition, History, Operation, OperationId, Outcome};
use quorate_sim::clients::workload::Vocabulary;
use quorate_sim::world::prng::Prng;

/// Keys that are only appended to, at any time. Their last value shows the order of all appends.
const APPEND_KEYS: u64 = 3;
/// Keys for all operations, at any time.
const MIXED_KEYS: u64 = 2;
/// After this many operations a new key takes the place of the old one, so that values stay short and each
/// check is small.
const OPERATIONS_A_KEY: u64 = 160;
/// An operation with an unknown outcome counts as this many more, because the checker must try everything
/// that may have happened.
const DOUBT: u64 = 4;
/// The share of reads.
const READS: f64 = 0.3;
/// Tokens differ in length, so that the length in the reply to an append identifies the value almost
/// completely.
const PADDING_MAX: u64 = 120;
/// The share of large tokens and their size. They are sent in many pieces.
const LARGE: (f64, u64) = (0.005, 40_000);

pub(crate) struct Recorder {
    history: Mutex<History>,
    begun: Instant,
    asked: [AtomicU64; (APPEND_KEYS + MIXED_KEYS) as usize],
    tokens: AtomicU64,
    connections: AtomicU64,
    complaints: Mutex<Vec<String>>,
    is_over: AtomicBool,
}

impl Default for Recorder {
    fn default() -> Self {
        Self {
            history: Mutex::default(),
            begun: Instant::now(),
            asked: [const { AtomicU64::new(0) }; _],
            tokens: AtomicU64::new(0),
            connections: AtomicU64::new(0),
            complaints: Mutex::default(),
            is_over: AtomicBool::new(false),
        }
    }
}

impl Recorder {
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_micros()).expect("a short life")
    }

    /// A unique number for a connection or for a Clerk with one call at a time.
    pub(crate) fn connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Called before anything is sent.
    pub(crate) fn calls(&self, client: u32, connection: u64, key: Bytes, action: Action) -> OperationId {
        self.locked().call(self.now(), client, connection, key, action)
    }

    /// Called after the complete reply has arrived.
    pub(crate) fn returned(&self, id: OperationId, outcome: Outcome) {
        if outcome == Outcome::Unknown {
            self.never_returned(id);
        } else {
            self.locked().returned(self.now(), id, outcome);
        }
    }

    /// There is no reply, or one without information: the operation stays open.
    pub(crate) fn never_returned(&self, id: OperationId) {
        let place = self.locked().get(id).key.get(1).map_or(0, |digit| usize::from(digit - b'0'));
        self.asked[place].fetch_add(DOUBT, Ordering::Relaxed);
    }

    /// Notes a violation that the history does not show, such as an impossible reply.
    pub(crate) fn complain(&self, violation: String) {
        self.complaints.lock().expect("no panic with it").push(violation);
    }

    pub(crate) fn complaints(&self) -> Vec<String> {
        self.complaints.lock().expect("no panic with it").clone()
    }

    /// Clients start nothing new.
    pub(crate) fn ends(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.locked().operations().to_vec()
    }

    pub(crate) fn count(&self) -> usize {
        self.locked().operations().len()
    }

    /// Whether an operation that was called after the first `count` ones has a reply.
    pub(crate) fn has_served_since(&self, count: usize) -> bool {
        self.locked().operations()[count..].iter().any(Operation::is_complete)
    }

    pub(crate) fn next(&self, client: u32, vocabulary: Vocabulary, prng: &mut Prng) -> (Bytes, Action) {
        let place = prng.below(APPEND_KEYS + MIXED_KEYS);
        let asked = self.asked[place as usize].fetch_add(1, Ordering::Relaxed);
        let generation = asked / OPERATIONS_A_KEY;
        let is_append_key = place < APPEND_KEYS;
        let kind = if is_append_key { 'a' } else { 'm' };
        let key = Bytes::from(format!("{kind}{place}.{generation}"));
        if prng.chance(READS) {
            let is_length = vocabulary == Vocabulary::Plain && prng.chance(0.2);
            return (key, if is_length { Action::Length } else { Action::Get });
        }
        let value = self.token(client, prng);
        (key, if is_append_key { Action::Append { value } } else { change(value, vocabulary, prng) })
    }

    fn token(&self, client: u32, prng: &mut Prng) -> Bytes {
        let number = self.tokens.fetch_add(1, Ordering::Relaxed);
        let padding_max = if prng.chance(LARGE.0) { LARGE.1 } else { PADDING_MAX };
        let padding = prng.below(padding_max);
        Bytes::from(format!("{client}.{number}{};", "-".repeat(padding as usize)))
    }

    fn locked(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no panic with it")
    }
}

fn change(value: Bytes, vocabulary: Vocabulary, prng: &mut Prng) -> Action {
    let is_plain = vocabulary == Vocabulary::Plain;
    match prng.below(10) {
        0..=4 => Action::Append { value },
        5 | 6 => Action::Put { value, condition: Condition::Always, get: false },
        7 => Action::Delete { token: None },
        8 if is_plain => Action::Put { value, condition: Condition::IfAbsent, get: prng.chance(0.3) },
        9 if is_plain => Action::Put { value, condition: Condition::IfPresent, get: prng.chance(0.3) },
        _ => Action::Put { value, condition: Condition::Always, get: is_plain && prng.chance(0.3) },
    }
}
