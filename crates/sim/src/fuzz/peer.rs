//! Fuzzes a server with messages from other servers: arbitrary bytes with a correct checksum. Both other
//! servers are hostile.

use std::collections::{BTreeSet, VecDeque};

use bytes::{BufMut, Bytes, BytesMut};
use quorate_keyspace::Command;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_raft::{Entry, HardState, Index, NodeId, Payload, Position, Restored, Term, WriteId};
use quorate_replica::cluster::versions::Greeted;
use quorate_replica::command::Operation;
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::entry::{self, FoundingEntry, StateLimits};
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::{Actions, Config, ConnectionId, Event, Now, Replica, Request};
use quorate_replica::wire::{self, PeerEnvelope};
use quorate_storage::{Boot, Founder, Identity, Incarnation, KnownBoots};

use super::input::Input;

/// The most ticks in one decision; longer than an election timeout.
const TICKS_MAX: u8 = 64;
const NOW_MS: u64 = 1_700_000_000_000;
const NOW: Now = Now { wall_ms: NOW_MS, steady_us: NOW_MS };

/// Runs one server of a group whose two other servers are hostile. Each byte of the input is a decision: time
/// passes, a write is synced, a client sends a request, or a message arrives, whose bytes follow. Every
/// message must have exactly one encoding.
pub fn peer(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    let _ = wire::decode(&bytes);
    let _ = entry::parse(&bytes);
    let _ = entry::parse_items(&bytes);
    let mut input = Input(data);
    let mut server = Server::new(input.byte() & 1 != 0);
    while !input.is_empty() && !server.has_halted {
        server.decision(&mut input);
    }
}

struct Server {
    replica: Replica,
    writes: VecDeque<WriteId>,
    requests: u64,
    has_halted: bool,
}

fn id(number: u64) -> NodeId {
    NodeId::new(number).expect("one or more")
}

fn incarnation(of: NodeId) -> Incarnation {
    Incarnation(0x100 + of.get())
}

fn identity() -> Identity {
    let members = [1, 2, 3].map(|number| Founder { id: id(number), incarnation: incarnation(id(number)) });
    Identity::new(id(1), incarnation(id(1))).founded(&members)
}

/// The boots (process starts) of the two other servers, as this server has recorded them.
fn starts() -> KnownBoots {
    let mut starts = KnownBoots::default();
    for from in [2, 3].map(id) {
        let is_heard = starts.add((from, incarnation(from)), Boot { number: 1, nonce: 1 }, |_, _| true);
        assert!(is_heard, "two boots can be stored");
    }
    starts
}

/// A log with a founding entry, a batch and a change of term.
fn some_log() -> Restored {
    let payloads = [
        (1, Payload::Noop),
        (1, Payload::Data(entry::founding(&FoundingEntry::new(1, StateLimits::default())))),
        (1, Payload::Data(entry::batch(NOW_MS, 0, &[entry::open_gateway(id(2), 7, 7)]))),
        (2, Payload::Noop),
    ];
    let entries = (1..)
        .zip(payloads)
        .map(|(index, (term, payload))| Entry { position: Position::new(Term(term), Index(index)), payload });
    let hard_state = HardState { term: Term(2), vote: Some(id(2)) };
    Restored {
        on_disk: None,
        hard_state,
        base: Position::ZERO,
        entries: entries.collect(),
        snapshot: Position::ZERO,
        membership: None,
    }
}

impl Server {
    fn new(has_log: bool) -> Self {
        let members: BTreeSet<NodeId> = [1, 2, 3].map(id).into();
        let restored = if has_log { some_log() } else { Restored::default() };
        let (replica, actions) =
            Replica::new(Config::new(id(1), members, 1, 1), identity(), starts(), restored, None, NOW);
        let mut server = Self { replica, writes: VecDeque::new(), requests: 0, has_halted: false };
        server.perform(actions);
        for other in [2, 3] {
            server.happens(Event::Greeted(Greeted::simulated(id(other), Incarnation(other), LEVEL_MAX)));
        }
        server
    }

    fn decision(&mut self, input: &mut Input<'_>) {
        match input.byte() {
            ticks @ 0..TICKS_MAX => (0..=ticks).for_each(|_| self.happens(Event::Tick)),
            64..96 => {
                if let Some(write) = self.writes.pop_front() {
                    self.happens(Event::Persisted(write));
                }
            }
            96..112 => self.ask(input.byte()),
            112..116 => self.happens(Event::LinkUp(id(2 + u64::from(input.byte() & 1)))),
            116..120 => self.happens(Event::Disconnected(ConnectionId(u64::from(input.byte() & 3)))),
            120..128 => {
                let length = usize::from(input.number()) % 4_096;
                self.frame(input.take(length));
            }
            kind => self.honest_looking(kind, input),
        }
    }

    fn ask(&mut self, kind: u8) {
        self.requests += 1;
        let command = |words: &[&[u8]]| Command::of(words).expect("a valid command");
        let operation = match kind % 4 {
            0 => Operation::Read(command(&[b"get", b"key"])),
            1 => Operation::Write(LoggedWrite::Plain(command(&[b"append", b"key", b"value"]))),
            2 => Operation::Write(LoggedWrite::OpenSession { ttl_ms: None }),
            _ => Operation::Write(LoggedWrite::Plain(command(&[b"set", b"key", b"value", b"px", b"20"]))),
        };
        let connection = ConnectionId(u64::from(kind >> 6));
        self.happens(Event::Request(Request {
            connection,
            tag: self.requests,
            caller: Caller::default(),
            operation,
        }));
    }

    /// Delivers a message with a correct header, so that the arbitrary bytes reach the decoder of the body.
    fn honest_looking(&mut self, kind: u8, input: &mut Input<'_>) {
        let from = id(2 + u64::from(kind & 1));
        let length = usize::from(input.byte());
        let mut body = BytesMut::new();
        body.put_u128_le(identity().cluster().expect("founded").get());
        body.put_u64_le(from.get());
        body.put_u64_le(1);
        body.put_u64_le(incarnation(from).0);
        // Mostly the known boot, sometimes a newer or an older one.
        body.put_u64_le(if kind & 0x70 == 0x70 { u64::from(kind & 6) } else { 1 });
        body.put_u64_le(1);
        body.put_slice(input.take(length));
        self.frame(&body);
    }

    /// Adds a correct checksum, and delivers the message if it can be decoded.
    fn frame(&mut self, body: &[u8]) {
        let mut frame = BytesMut::new();
        frame.put_u32_le(crc32c::crc32c(body));
        frame.put_slice(body);
        let frame = frame.freeze();
        let Ok(envelope) = wire::decode(&frame) else { return };
        assert_eq!(written(&envelope), frame, "{envelope:?} has two encodings");
        self.happens(Event::Peer(envelope));
    }

    fn happens(&mut self, event: Event) {
        if self.has_halted {
            return;
        }
        let actions = self.replica.step(NOW, &mut vec![event]);
        self.perform(actions);
    }

    fn perform(&mut self, actions: Actions) {
        let Actions { send, persist, halt, .. } = actions;
        // A hostile leader can make the server commit something impossible. Then the server stops with an
        // error, without a panic.
        self.has_halted = halt.is_some();
        let promised = persist.iter().flat_map(|write| &write.send_after);
        for envelope in send.iter().chain(promised) {
            let frame = written(envelope);
            assert_eq!(wire::decode(&frame).as_ref(), Ok(envelope));
        }
        self.writes.extend(persist.iter().map(|write| write.write));
    }
}

fn written(envelope: &PeerEnvelope) -> Bytes {
    let mut out = BytesMut::new();
    wire::encode(envelope, &mut out);
    out.freeze()
}
