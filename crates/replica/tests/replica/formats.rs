//! The exact bytes of log entries, of messages between servers, and of snapshots. If one of these tests
//! fails, the format has changed: it needs a new version number and a line in the changelog.

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use expect_test::expect;
use proptest::prelude::*;
use quorate_keyspace::{Command, Transaction, WatchedKey};
use quorate_raft::{
    Body, ClockReading, Entry, Index, LogSlice, Membership, Message, Payload, Position, Round, Term,
};
use quorate_replica::command::{Seq, SessionKey};
use quorate_replica::machine::disk_shortage::{DiskShortage, directory_name};
use quorate_replica::machine::entry::{
    self, EntryPayload, FoundingEntry, Item, LoggedWrite, OnceName, StateLimits, UserWrite,
};
use quorate_replica::machine::users::{Caller, Login, UserChange};
use quorate_replica::machine::{Machine, NoObserver};
use quorate_replica::wire::{self, DiskRoom, IdentityMessage, PeerEnvelope, PeerMessage, ServiceMessage};
use quorate_storage::{Boot, ClusterId, Incarnation, Origin};

use crate::cluster::{bytes, id};

fn hexdump(bytes: &[u8]) -> String {
    let mut out = String::new();
    for (row, chunk) in bytes.chunks(16).enumerate() {
        let hex: Vec<String> = chunk.iter().map(|byte| format!("{byte:02x}")).collect();
        let text: String =
            chunk.iter().map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' }).collect();
        writeln!(out, "{:04x}  {:<47}  {text}", row * 16, hex.join(" ")).unwrap();
    }
    out
}

fn envelope(message: PeerMessage) -> PeerEnvelope {
    PeerEnvelope {
        cluster: ClusterId::new(0x0123_4567_89ab_cdef_0011_2233_4455_6677),
        from: id(1),
        to: id(2),
        incarnation: Incarnation(0xaabb),
        boot: Boot { number: 3, nonce: 0x5157 },
        message,
    }
}

fn frame(envelope: &PeerEnvelope) -> Bytes {
    let mut out = BytesMut::new();
    wire::encode(envelope, &mut out);
    out.freeze()
}

/// The bytes of a message, which must decode to the same message.
fn on_the_wire(message: PeerMessage) -> String {
    let envelope = envelope(message);
    let frame = frame(&envelope);
    assert_eq!(wire::decode(&frame), Ok(envelope));
    hexdump(&frame)
}

#[test]
fn an_append_on_the_wire() {
    let entries = vec![
        Entry { position: Position::new(Term(7), Index(4)), payload: Payload::Noop },
        Entry { position: Position::new(Term(7), Index(5)), payload: Payload::Data(bytes("payload")) },
        Entry {
            position: Position::new(Term(7), Index(6)),
            payload: Payload::Membership(Arc::new(Membership::simple([id(1), id(2)].into_iter().collect()))),
        },
    ];
    let run = LogSlice::parse(Position::new(Term(6), Index(3)), entries).unwrap();
    let message = Message { term: Term(7), body: Body::Append { run, commit: Index(2) } };
    expect![[r#"
        0000  63 31 1a 26 77 66 55 44 33 22 11 00 ef cd ab 89  c1.&wfUD3"......
        0010  67 45 23 01 01 00 00 00 00 00 00 00 02 00 00 00  gE#.............
        0020  00 00 00 00 bb aa 00 00 00 00 00 00 03 00 00 00  ................
        0030  00 00 00 00 57 51 00 00 00 00 00 00 05 07 00 00  ....WQ..........
        0040  00 00 00 00 00 02 00 00 00 00 00 00 00 06 00 00  ................
        0050  00 00 00 00 00 03 00 00 00 00 00 00 00 03 00 00  ................
        0060  00 07 00 00 00 00 00 00 00 00 00 00 00 00 07 00  ................
        0070  00 00 00 00 00 00 01 07 00 00 00 70 61 79 6c 6f  ...........paylo
        0080  61 64 07 00 00 00 00 00 00 00 02 17 00 00 00 01  ad..............
        0090  02 01 00 00 00 00 00 00 00 02 00 00 00 00 00 00  ................
        00a0  00 00 00 00 00 00                                ......
    "#]]
    .assert_eq(&on_the_wire(PeerMessage::Raft(message)));
}

#[test]
fn a_heartbeat_reply_on_the_wire() {
    let body = Body::HeartbeatReply {
        round: Round(3),
        clock: ClockReading { wall: 1_000, replicated: 0 },
        received: Index(7),
    };
    expect![[r#"
        0000  15 a7 f4 cb 77 66 55 44 33 22 11 00 ef cd ab 89  ....wfUD3"......
        0010  67 45 23 01 01 00 00 00 00 00 00 00 02 00 00 00  gE#.............
        0020  00 00 00 00 bb aa 00 00 00 00 00 00 03 00 00 00  ................
        0030  00 00 00 00 57 51 00 00 00 00 00 00 09 07 00 00  ....WQ..........
        0040  00 00 00 00 00 03 00 00 00 00 00 00 00 e8 03 00  ................
        0050  00 00 00 00 00 07 00 00 00 00 00 00 00           .............
    "#]]
    .assert_eq(&on_the_wire(PeerMessage::Raft(Message { term: Term(7), body })));
}

#[test]
fn a_founding_report_on_the_wire() {
    let seen = vec![(id(1), Incarnation(0xaabb)), (id(3), Incarnation(0xccdd))];
    expect![[r#"
        0000  50 4a 30 b3 77 66 55 44 33 22 11 00 ef cd ab 89  PJ0.wfUD3"......
        0010  67 45 23 01 01 00 00 00 00 00 00 00 02 00 00 00  gE#.............
        0020  00 00 00 00 bb aa 00 00 00 00 00 00 03 00 00 00  ................
        0030  00 00 00 00 57 51 00 00 00 00 00 00 30 02 00 00  ....WQ......0...
        0040  00 01 00 00 00 00 00 00 00 bb aa 00 00 00 00 00  ................
        0050  00 03 00 00 00 00 00 00 00 dd cc 00 00 00 00 00  ................
        0060  00                                               .
    "#]]
    .assert_eq(&on_the_wire(PeerMessage::Identity(IdentityMessage::Founding { origin: None, seen })));
}

fn origin() -> Origin {
    let cluster = ClusterId::new(0xc0c1).unwrap();
    Origin { cluster, position: Position::new(Term(7), Index(1234)), digest: 0xd1d2 }
}

#[test]
fn a_founding_report_of_a_restored_member_on_the_wire() {
    let seen = vec![(id(1), Incarnation(0xaabb))];
    expect![[r#"
        0000  d8 51 47 5c 77 66 55 44 33 22 11 00 ef cd ab 89  .QG\wfUD3"......
        0010  67 45 23 01 01 00 00 00 00 00 00 00 02 00 00 00  gE#.............
        0020  00 00 00 00 bb aa 00 00 00 00 00 00 03 00 00 00  ................
        0030  00 00 00 00 57 51 00 00 00 00 00 00 33 c1 c0 00  ....WQ......3...
        0040  00 00 00 00 00 00 00 00 00 00 00 00 00 07 00 00  ................
        0050  00 00 00 00 00 d2 04 00 00 00 00 00 00 d2 d1 00  ................
        0060  00 00 00 00 00 01 00 00 00 01 00 00 00 00 00 00  ................
        0070  00 bb aa 00 00 00 00 00 00                       .........
    "#]]
    .assert_eq(&on_the_wire(PeerMessage::Identity(IdentityMessage::Founding {
        origin: Some(origin()),
        seen,
    })));
}

#[test]
fn a_check_report_on_the_wire() {
    let position = Position::new(Term(7), Index(9));
    let message = ServiceMessage::CheckReport { position, digest: 0x0123_4567_89ab_cdef, asks: true };
    expect![[r#"
        0000  f4 e3 d0 f4 77 66 55 44 33 22 11 00 ef cd ab 89  ....wfUD3"......
        0010  67 45 23 01 01 00 00 00 00 00 00 00 02 00 00 00  gE#.............
        0020  00 00 00 00 bb aa 00 00 00 00 00 00 03 00 00 00  ................
        0030  00 00 00 00 57 51 00 00 00 00 00 00 28 07 00 00  ....WQ......(...
        0040  00 00 00 00 00 09 00 00 00 00 00 00 00 ef cd ab  ................
        0050  89 67 45 23 01 01                                .gE#..
    "#]]
    .assert_eq(&on_the_wire(PeerMessage::Service(message)));
}

#[test]
fn a_full_disk_on_the_wire() {
    let (free_bytes, reserve_bytes) = (0x1122, 0x3344);
    let message = ServiceMessage::DiskRoom(DiskRoom {
        is_short: true,
        free_bytes,
        reserve_bytes,
        directory: "/d".into(),
    });
    expect![[r#"
        0000  53 24 3a ea 77 66 55 44 33 22 11 00 ef cd ab 89  S$:.wfUD3"......
        0010  67 45 23 01 01 00 00 00 00 00 00 00 02 00 00 00  gE#.............
        0020  00 00 00 00 bb aa 00 00 00 00 00 00 03 00 00 00  ................
        0030  00 00 00 00 57 51 00 00 00 00 00 00 2c 01 22 11  ....WQ......,.".
        0040  00 00 00 00 00 00 44 33 00 00 00 00 00 00 02 00  ......D3........
        0050  00 00 2f 64                                      ../d
    "#]]
    .assert_eq(&on_the_wire(PeerMessage::Service(message)));
}

#[test]
fn a_check_in_the_log() {
    let payload = entry::batch(1_700_000_000_000, 0x2000, &[entry::check()]);
    expect![[r#"
        0000  01 00 68 e5 cf 8b 01 00 00 00 20 00 00 00 00 00  ..h.............
        0010  00 03                                            ..
    "#]]
    .assert_eq(&hexdump(&payload));
    let batch = EntryPayload::Batch {
        stamp_ms: 1_700_000_000_000,
        memory_bytes_max: 0x2000,
        hard_bytes_max: None,
        items: vec![Item::Check],
    };
    assert_eq!(entry::parse(&payload), Ok(batch));
}

#[test]
fn a_batch_with_a_hard_limit() {
    let payload = entry::batch_below(1_700_000_000_000, 0x2000, Some(0x3000), &[entry::check()]);
    expect![[r#"
        0000  05 00 68 e5 cf 8b 01 00 00 00 20 00 00 00 00 00  ..h.............
        0010  00 00 30 00 00 00 00 00 00 03                    ..0.......
    "#]]
    .assert_eq(&hexdump(&payload));
    assert!(matches!(entry::parse(&payload), Ok(EntryPayload::Batch { hard_bytes_max: Some(0x3000), .. })));
    assert_eq!(entry::batch_head(&payload), Some((1_700_000_000_000, 0x2000)));
    assert_eq!(entry::without(&payload, []), payload, "skipping a write keeps the limits of the others");
}

fn every_write() -> Vec<UserWrite> {
    let command =
        |words: &[&str]| Command::of(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()).unwrap();
    let watched = WatchedKey { database: 3, key: bytes("w"), version: 4, observed: 5 };
    let commands = command(&["incr", "n"]).calls().to_vec();
    let transaction = Transaction { watched: vec![watched], commands };
    let session = SessionKey { index: 9, ordinal: 1 };
    let name = OnceName {
        session,
        seq: Seq(6),
        acknowledged: Seq(5),
        is_counted: false,
        follows: 0,
        checksum: 0xabcd,
    };
    let disk = DiskShortage { server: id(2), free: 4, reserve: 5, directory: directory_name("/d") };
    let rules = vec![bytes("on"), bytes("$hash")];
    let set_user = UserChange::Set { name: bytes("bob"), rules, is_first: true };
    let writes = vec![
        LoggedWrite::Plain(command(&["set", "k", "v", "nx"])),
        LoggedWrite::Plain(Command::Transaction(Box::new(transaction))),
        LoggedWrite::Once {
            session,
            seq: Seq(5),
            acknowledged: Seq(4),
            is_counted: false,
            follows: 0,
            command: command(&["append", "k", "w"]),
        },
        LoggedWrite::OpenSession { ttl_ms: Some(60_000) },
        LoggedWrite::CloseSession { session },
        LoggedWrite::ExtendSession { session },
        LoggedWrite::KeepAlive,
        LoggedWrite::Refused { shortage: disk.clone(), once: None },
        LoggedWrite::Refused { shortage: disk, once: Some(name) },
        LoggedWrite::Skipped { once: Some(name) },
        LoggedWrite::DiscardOnce {
            session,
            seq: Seq(7),
            acknowledged: Seq(6),
            is_counted: false,
            follows: 0,
        },
        LoggedWrite::ChangeUsers(set_user),
        LoggedWrite::ChangeUsers(UserChange::Delete(vec![bytes("bob")])),
    ];
    let of_no_user = writes.into_iter().map(|write| UserWrite { caller: Caller::default(), write });
    let caller = Caller::new(Login { user: b"bob"[..].into(), checked: 8, password: 9 });
    let of_user = UserWrite { caller, write: LoggedWrite::Plain(command(&["del", "k"])) };
    let counted = OnceName { is_counted: true, ..name };
    let (seq, acknowledged, is_counted) = (Seq(8), Seq(6), true);
    let counted = [
        LoggedWrite::Once {
            session,
            seq,
            acknowledged,
            is_counted,
            follows: 0,
            command: command(&["incr", "n"]),
        },
        LoggedWrite::DiscardOnce { session, seq, acknowledged, is_counted, follows: 0 },
        LoggedWrite::Skipped { once: Some(counted) },
    ];
    let counted = counted.map(|write| UserWrite { caller: Caller::default(), write });
    of_no_user.chain([of_user]).chain(counted).collect()
}

fn encode(UserWrite { caller, write }: &UserWrite) -> Bytes {
    entry::encode_write_of(caller, write)
}

#[test]
fn a_write_that_follows_another_has_its_own_kind_and_the_distance() {
    let [alone, following] = [0, 258].map(|follows| {
        let (session, seq, acknowledged) = (SessionKey { index: 9, ordinal: 1 }, Seq(300), Seq(6));
        let command = Command::of(&[b"incr", b"n"]).unwrap();
        entry::encode_write(&LoggedWrite::Once {
            session,
            seq,
            acknowledged,
            is_counted: true,
            follows,
            command,
        })
    });
    assert_eq!(alone[0], 27);
    assert_eq!(following, [&[42], &alone[1..29], &[2, 1, 0, 0], &alone[29..]].concat());
}

#[test]
fn a_batch_in_the_log() {
    let writes: Vec<Bytes> = every_write().iter().map(encode).collect();
    let head = entry::BundleHead {
        session: SessionKey { index: 2, ordinal: 0 },
        attempt: 1,
        acknowledged: Seq(10),
        first: Seq(11),
    };
    let items =
        [victim().encode(), entry::open_gateway(id(3), 0x1111, 2), entry::bundle(head, writes.iter())];
    let payload = entry::batch(1_700_000_000_000, 0x2000, &items);
    expect![[r#"
        0000  01 00 68 e5 cf 8b 01 00 00 00 20 00 00 00 00 00  ..h.............
        0010  00 04 02 07 00 00 00 00 00 00 00 03 00 00 00 6f  ...............o
        0020  6c 64 02 03 00 00 00 00 00 00 00 11 11 00 00 00  ld..............
        0030  00 00 00 02 00 00 00 00 00 00 00 01 13 02 00 00  ................
        0040  02 00 00 00 00 00 00 00 00 00 00 00 01 00 00 00  ................
        0050  00 00 00 00 0a 00 00 00 00 00 00 00 0b 00 00 00  ................
        0060  00 00 00 00 11 00 00 00 01 01 00 02 00 10 00 00  ................
        0070  00 01 00 00 00 6b 01 00 00 00 76 02 00 00 00 6e  .....k....v....n
        0080  78 01 02 01 00 00 00 03 04 00 00 00 00 00 00 00  x...............
        0090  05 00 00 00 00 00 00 00 01 00 00 00 77 01 00 00  ............w...
        00a0  00 00 14 00 05 00 00 00 01 00 00 00 6e 10 09 00  ............n...
        00b0  00 00 00 00 00 00 01 00 00 00 05 00 00 00 00 00  ................
        00c0  00 00 04 00 00 00 00 00 00 00 01 00 03 00 0a 00  ................
        00d0  00 00 01 00 00 00 6b 01 00 00 00 77 11 60 ea 00  ......k....w.`..
        00e0  00 00 00 00 00 12 09 00 00 00 00 00 00 00 01 00  ................
        00f0  00 00 1a 09 00 00 00 00 00 00 00 01 00 00 00 13  ................
        0100  14 02 00 00 00 00 00 00 00 04 00 00 00 00 00 00  ................
        0110  00 05 00 00 00 00 00 00 00 02 00 00 00 2f 64 00  ............./d.
        0120  14 02 00 00 00 00 00 00 00 04 00 00 00 00 00 00  ................
        0130  00 05 00 00 00 00 00 00 00 02 00 00 00 2f 64 01  ............./d.
        0140  09 00 00 00 00 00 00 00 01 00 00 00 06 00 00 00  ................
        0150  00 00 00 00 05 00 00 00 00 00 00 00 cd ab 00 00  ................
        0160  19 01 09 00 00 00 00 00 00 00 01 00 00 00 06 00  ................
        0170  00 00 00 00 00 00 05 00 00 00 00 00 00 00 cd ab  ................
        0180  00 00 15 09 00 00 00 00 00 00 00 01 00 00 00 07  ................
        0190  00 00 00 00 00 00 00 06 00 00 00 00 00 00 00 17  ................
        01a0  01 03 00 00 00 62 6f 62 02 00 00 00 02 00 00 00  .....bob........
        01b0  6f 6e 05 00 00 00 24 68 61 73 68 18 01 00 00 00  on....$hash.....
        01c0  03 00 00 00 62 6f 62 16 03 62 6f 62 08 00 00 00  ....bob..bob....
        01d0  00 00 00 00 09 00 00 00 00 00 00 00 01 01 00 32  ...............2
        01e0  00 05 00 00 00 01 00 00 00 6b 1b 09 00 00 00 00  .........k......
        01f0  00 00 00 01 00 00 00 08 00 00 00 00 00 00 00 06  ................
        0200  00 00 00 00 00 00 00 01 00 14 00 05 00 00 00 01  ................
        0210  00 00 00 6e 1c 09 00 00 00 00 00 00 00 01 00 00  ...n............
        0220  00 08 00 00 00 00 00 00 00 06 00 00 00 00 00 00  ................
        0230  00 19 02 09 00 00 00 00 00 00 00 01 00 00 00 06  ................
        0240  00 00 00 00 00 00 00 05 00 00 00 00 00 00 00 cd  ................
        0250  ab 00 00                                         ...
    "#]]
    .assert_eq(&hexdump(&payload));

    let EntryPayload::Batch { stamp_ms, memory_bytes_max, items, .. } = entry::parse(&payload).unwrap()
    else {
        panic!("no batch")
    };
    assert_eq!((stamp_ms, memory_bytes_max), (1_700_000_000_000, 0x2000));
    assert_eq!(items[0], Item::Evict(victim()));
    assert_eq!(items[1], Item::OpenGateway { node: id(3), boot_nonce: 0x1111, opening: 2 });
    let Item::Bundle(bundle) = &items[2] else { panic!("no bundle") };
    assert_eq!((bundle.attempt, bundle.acknowledged, bundle.first), (1, Seq(10), Seq(11)));
    assert_eq!(bundle.writes, every_write());
}

#[test]
fn a_founding_entry_in_the_log() {
    let founding = FoundingEntry::new(0x5eed, StateLimits::default());
    let payload = entry::founding(&founding);
    expect![[r#"
        0000  02 01 00 ed 5e 00 00 00 00 00 00 00 00 01 00 00  ....^...........
        0010  00 00 00 00 00 80 00 00 00 00 00 00 04 00 00 00  ................
        0020  00 00 00 00 00 00 01 00 00 00 00 a0 86 01 00 00  ................
        0030  00 00 00 80 ee 36 00 00 00 00 00 60 ea 00 00 00  .....6.....`....
        0040  00 00 00 00 5c 26 05 00 00 00 00                 ....\&.....
    "#]]
    .assert_eq(&hexdump(&payload));
    assert_eq!(entry::parse(&payload), Ok(EntryPayload::Founding(founding)));
}

#[test]
fn a_level_in_the_log() {
    let payload = entry::level(0x102);
    assert_eq!(payload[..], [3, 2, 1]);
    assert_eq!(entry::parse(&payload), Ok(EntryPayload::Level(0x102)));
}

fn some_frames() -> Vec<Bytes> {
    let raft = |body| PeerMessage::Raft(Message { term: Term(7), body });
    let position = Position::new(Term(6), Index(3));
    let entries =
        vec![Entry { position: Position::new(Term(7), Index(4)), payload: Payload::Data(bytes("data")) }];
    let messages = [
        raft(Body::PreVote { last: position }),
        raft(Body::PreVoteReply { granted: true }),
        raft(Body::Vote { last: position, is_transfer: true }),
        raft(Body::TimeoutNow),
        raft(Body::VoteReply { granted: false }),
        raft(Body::Append { run: LogSlice::parse(position, entries).unwrap(), commit: Index(1) }),
        raft(Body::Appended { matched: Index(4) }),
        raft(Body::Rejected { base: Index(3), hint: position }),
        raft(Body::Heartbeat { round: Round(1), commit: Index(1) }),
        raft(Body::HeartbeatReply {
            round: Round(1),
            clock: ClockReading { wall: 9, replicated: 0 },
            received: Index(2),
        }),
        raft(Body::InstallSnapshot { last: position }),
        PeerMessage::Service(ServiceMessage::Forward { items: entry::open_gateway(id(1), 2, 3) }),
        PeerMessage::Service(ServiceMessage::ReadIndex { start: 1, counter: 2, term: None }),
        PeerMessage::Service(ServiceMessage::ReadIndex { start: 1, counter: 2, term: Some(Term(3)) }),
        PeerMessage::Service(ServiceMessage::ReadIndexReply {
            start: 1,
            counter: 2,
            index: Index(3),
            clock_ms: 4,
        }),
        PeerMessage::Service(ServiceMessage::KeysRead { hashes: vec![1, 2] }),
        PeerMessage::Service(ServiceMessage::InTransit),
        PeerMessage::Service(ServiceMessage::Clients { message: bytes("subscriptions") }),
        PeerMessage::Service(ServiceMessage::ServerReport { json: bytes("{}") }),
        PeerMessage::Service(ServiceMessage::FetchSnapshot { last: position, offset: 5 }),
        PeerMessage::Service(ServiceMessage::SnapshotChunk {
            last: position,
            offset: 5,
            total: 9,
            bytes: bytes("rest"),
        }),
        PeerMessage::Service(ServiceMessage::CheckReport { position, digest: 9, asks: true }),
        PeerMessage::Identity(IdentityMessage::Founding {
            origin: None,
            seen: vec![(id(1), Incarnation(2))],
        }),
        PeerMessage::Identity(IdentityMessage::Founding {
            origin: Some(origin()),
            seen: vec![(id(1), Incarnation(2))],
        }),
        PeerMessage::Service(ServiceMessage::DiskRoom(DiskRoom {
            is_short: false,
            free_bytes: 1,
            reserve_bytes: u64::MAX,
            directory: directory_name("/data"),
        })),
        PeerMessage::Identity(IdentityMessage::Founded {
            members: vec![(id(1), Incarnation(2)), (id(2), Incarnation(3))],
        }),
        PeerMessage::Identity(IdentityMessage::Refused {
            incarnation: Incarnation(1),
            known: Incarnation(2),
        }),
    ];
    messages.into_iter().map(|message| frame(&envelope(message))).collect()
}

/// A cluster with one gateway and one client session with two replies: `SET k v` succeeded, and a key was too
/// large. The digest in the head covers the code of the error, not its text, so its wording may change.
#[test]
fn a_state_in_a_snapshot() {
    let once = |seq, key: &str| LoggedWrite::Once {
        session: SessionKey { index: 3, ordinal: 0 },
        seq: Seq(seq),
        acknowledged: Seq(0),
        is_counted: false,
        follows: 0,
        command: put(key),
    };
    let limits = StateLimits { key_bytes_max: 3, ..StateLimits::default() };
    let writes = [LoggedWrite::OpenSession { ttl_ms: None }, once(1, "k"), once(2, "long")];
    let writes: Vec<Bytes> = writes.iter().map(entry::encode_write).collect();
    let session = SessionKey { index: 2, ordinal: 0 };
    let head = entry::BundleHead { session, attempt: 1, acknowledged: Seq(0), first: Seq(1) };
    let payloads = [
        entry::founding(&FoundingEntry::new(0x5eed, limits)),
        entry::batch(1_700_000_000_000, 0x2000, &[entry::open_gateway(id(1), 0xabcd, 1)]),
        entry::batch(1_700_000_000_005, 0, &[entry::bundle(head, writes.iter())]),
    ];
    let mut machine = Machine::new(ClusterId::new(0x0123_4567_89ab_cdef_0011_2233_4455_6677).unwrap());
    for (index, payload) in (1..).zip(payloads) {
        let entry = Entry { position: Position::new(Term(2), Index(index)), payload: Payload::Data(payload) };
        machine.apply(&entry, &mut NoObserver).unwrap();
    }
    let blocks: Vec<Bytes> = machine.snapshot().blocks().collect();
    expect![[r#"
        0000  01 77 66 55 44 33 22 11 00 ef cd ab 89 67 45 23  .wfUD3"......gE#
        0010  01 02 03 e5 ee bd c7 68 15 3a 54 85 d0 95 ff bc  .......h.:T.....
        0020  31 ed 5e 00 00 00 00 00 00 02 01 03 80 80 80 04  1.^.............
        0030  80 08 80 80 80 08 a0 8d 06 80 dd db 01 e0 d4 03  ................
        0040  80 b8 99 29 01 01 00 01 02 00 01 cd ab 00 00 00  ...)............
        0050  00 00 00 01 e5 a4 99 ff bc 31 03 03 00 80 dd db  .........1......
        0060  01 85 ad f1 80 bd 31 00 02 01 98 f3 bb 3b 01 01  ......1......;..
        0070  01 95 6d e1 65 12 09 05 04 00 00 00 00 00 00 00  ..m.e...........
        0080  03 00 00 00 00 00 00 00 00 01 01 6b 01 76        ...........k.v
    "#]]
    .assert_eq(&hexdump(&blocks.concat()));
}

fn put(key: &str) -> Command {
    Command::of(&[b"set", key.as_bytes(), b"v"]).unwrap()
}

#[test]
fn every_message_is_the_same_after_encoding_and_decoding() {
    for frame in some_frames() {
        assert_eq!(self::frame(&wire::decode(&frame).unwrap()), frame);
    }
}

#[test]
fn a_truncated_or_damaged_frame_is_refused() {
    for frame in some_frames() {
        for end in 0..frame.len() {
            assert!(wire::decode(&frame.slice(..end)).is_err());
        }
        for place in 0..frame.len() {
            let mut damaged = frame.to_vec();
            damaged[place] ^= 1;
            assert!(wire::decode(&Bytes::from(damaged)).is_err());
        }
    }
}

proptest! {
    /// A valid checksum does not protect against a malicious sender.
    #[test]
    fn random_bytes_with_a_valid_checksum_do_not_panic(
        which: prop::sample::Index,
        edits in proptest::collection::vec((any::<u16>(), any::<u8>()), 1..4),
        cut: u16
    ) {
        let mut frame = which.get(&some_frames()).to_vec();
        for (place, byte) in edits {
            let place = 4 + usize::from(place) % (frame.len() - 4);
            frame[place] = byte;
        }
        frame.truncate(4 + usize::from(cut) % frame.len());
        let checksum = crc32c::crc32c(&frame[4.min(frame.len())..]).to_le_bytes();
        let head = 4.min(frame.len());
        frame[..head].copy_from_slice(&checksum[..head]);
        let _ = wire::decode(&Bytes::from(frame));
    }

    #[test]
    fn random_bytes_do_not_panic_the_entry_parser(
        edits in proptest::collection::vec((any::<u16>(), any::<u8>()), 0..4),
        cut: u16
    ) {
        let writes: Vec<Bytes> = every_write().iter().map(encode).collect();
        let session = SessionKey { index: 2, ordinal: 0 };
        let head = entry::BundleHead { session, attempt: 1, acknowledged: Seq(0), first: Seq(1) };
        let items = [entry::open_gateway(id(3), 1, 2), entry::bundle(head, writes.iter())];
        let mut payload = entry::batch(1, 0, &items).to_vec();
        for (place, byte) in edits {
            let place = usize::from(place) % payload.len();
            payload[place] = byte;
        }
        payload.truncate(1 + usize::from(cut) % payload.len());
        let _ = entry::parse(&Bytes::from(payload));
    }
}

fn victim() -> entry::Victim {
    entry::Victim { database: 2, key: bytes("old"), version: 7, is_by_own_policy: false }
}
