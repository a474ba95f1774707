//! Measures the state machine with 10,000 and with a million keys: applying entries, answering reads,
//! encoding a snapshot, computing the digest.
//!
//! `cargo bench -p quorate-replica`

#![allow(clippy::unwrap_used, reason = "a measurement that cannot go on panics")]

use bytes::Bytes;
use divan::counter::{BytesCount, ItemsCount};
use divan::{Bencher, black_box};
use quorate_keyspace::Command;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::view::WORK_MAX;
use quorate_raft::{Entry, NodeId, Payload, Position, Term};
use quorate_replica::Machine;
use quorate_replica::command::{Seq, SessionKey};
use quorate_replica::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite, StateLimits};
use quorate_replica::machine::users::Caller;
use quorate_replica::machine::{ClockAndSeed, NoObserver};
use quorate_storage::ClusterId;

/// Commands in one entry.
const BATCH: u64 = 64;
const VALUE: [u8; 100] = [b'v'; 100];
const KEYS: [u64; 2] = [10_000, 1_000_000];

fn main() {
    divan::main();
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("key:{number:012}"))
}

/// Clients access keys in random order.
fn scattered(number: u64, keys: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % keys
}

struct State {
    machine: Machine,
    session: SessionKey,
    seq: u64,
}

impl State {
    fn with_keys(keys: u64) -> Self {
        let machine = Machine::new(ClusterId::new(1).unwrap());
        let mut state = Self { machine, session: SessionKey { index: 2, ordinal: 0 }, seq: 1 };
        state.apply(entry::founding(&FoundingEntry::new(1, StateLimits::default())));
        state.apply(entry::batch(1, 0, &[entry::open_gateway(NodeId::new(1).unwrap(), 1, 1)]));
        for first in (0..keys).step_by(1_000) {
            let puts: Vec<LoggedWrite> = (first..keys.min(first + 1_000)).map(put).collect();
            let payload = state.run(&puts);
            state.apply(payload);
        }
        state
    }

    fn apply(&mut self, payload: Bytes) {
        let position = Position::new(Term(1), self.machine.applied().next());
        let entry = Entry { position, payload: Payload::Data(payload) };
        assert_eq!(self.machine.apply(&entry, &mut NoObserver), Ok(None));
    }

    fn run(&mut self, writes: &[LoggedWrite]) -> Bytes {
        let writes: Vec<Bytes> = writes.iter().map(entry::encode_write).collect();
        let (first, acknowledged) = (Seq(self.seq), Seq(self.seq - 1));
        self.seq += writes.len() as u64;
        let head = BundleHead { session: self.session, attempt: 1, acknowledged, first };
        entry::batch(1, 0, &[entry::bundle(head, writes.iter())])
    }
}

fn put(number: u64) -> LoggedWrite {
    LoggedWrite::Plain(Command::of(&[b"set", &key(number), &VALUE]).unwrap())
}

#[divan::bench(args = KEYS)]
fn apply_puts(bencher: Bencher<'_, '_>, keys: u64) {
    apply(bencher, State::with_keys(keys), keys);
}

/// Applies writes without recording the last changes, which clients can follow.
#[divan::bench(args = KEYS)]
fn apply_puts_that_no_one_can_follow(bencher: Bencher<'_, '_>, keys: u64) {
    let mut state = State::with_keys(keys);
    state.machine.limit_history(0);
    apply(bencher, state, keys);
}

fn apply(bencher: Bencher<'_, '_>, mut state: State, keys: u64) {
    let mut number = 0;
    bencher.counter(ItemsCount::new(BATCH)).bench_local(|| {
        let writes: Vec<LoggedWrite> =
            (number..number + BATCH).map(|number| put(scattered(number, keys))).collect();
        number += BATCH;
        let payload = state.run(&writes);
        state.apply(payload);
    });
}

/// Appends entries to a stream of this length.
#[divan::bench(args = KEYS)]
fn apply_entries_of_a_stream(bencher: Bencher<'_, '_>, entries: u64) {
    let mut state = State::with_keys(1);
    state.apply(entry::level(LEVEL_MAX));
    let add = || LoggedWrite::Plain(Command::of(&[&b"xadd"[..], b"s", b"*", b"f", b"xxxxxxxxxx"]).unwrap());
    let writes: Vec<LoggedWrite> = (0..BATCH).map(|_| add()).collect();
    for _ in 0..entries / BATCH {
        let payload = state.run(&writes);
        state.apply(payload);
    }
    bencher.counter(ItemsCount::new(BATCH)).bench_local(|| {
        let payload = state.run(&writes);
        state.apply(payload);
    });
}

#[divan::bench(args = KEYS)]
fn answer_get(bencher: Bencher<'_, '_>, keys: u64) {
    let state = State::with_keys(keys);
    let mut number = 0;
    let next = || {
        number += 1;
        Command::of(&[&b"get"[..], &key(scattered(number, keys))]).unwrap()
    };
    bencher.with_inputs(next).bench_local_refs(|command| {
        state.machine.answer(&Caller::default(), command, ClockAndSeed::default(), WORK_MAX)
    });
}

/// Appends to a value of this size.
#[divan::bench(args = [0, 7 << 20], sample_count = 20, sample_size = 10)]
fn append(bencher: Bencher<'_, '_>, bytes: usize) {
    let mut state = State::with_keys(1);
    let append = |value: &[u8]| LoggedWrite::Plain(Command::of(&[b"append", &key(7), value]).unwrap());
    let payload = state.run(&[append(&vec![b'v'; bytes])]);
    state.apply(payload);
    bencher.bench_local(|| {
        let payload = state.run(&[append(&VALUE)]);
        state.apply(payload);
    });
}

#[divan::bench(args = KEYS, sample_count = 5, sample_size = 1)]
fn write_snapshot(bencher: Bencher<'_, '_>, keys: u64) {
    let state = State::with_keys(keys);
    let bytes: usize = state.machine.snapshot().blocks().map(|block| block.len()).sum();
    bencher.counter(BytesCount::new(bytes)).bench_local(|| state.machine.snapshot().blocks().count());
}

/// The part of taking a snapshot that blocks the main loop.
#[divan::bench(args = KEYS, sample_count = 20, sample_size = 10)]
fn snapshot(bencher: Bencher<'_, '_>, keys: u64) {
    let state = State::with_keys(keys);
    bencher.bench_local(|| state.machine.snapshot());
}

#[divan::bench(args = KEYS)]
fn digest(bencher: Bencher<'_, '_>, keys: u64) {
    let state = State::with_keys(keys);
    bencher.bench_local(|| black_box(&state.machine).digest());
}
