//! Fuzzes the ACL rules of users: each change either fails, or leaves users that survive a snapshot.

use bytes::Bytes;
use quorate_keyspace::Command;
use quorate_raft::{Entry, Index, NodeId, Payload, Position, Term};
use quorate_replica::command::{Seq, SessionKey};
use quorate_replica::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite, StateLimits};
use quorate_replica::machine::users::{UserChange, joined};
use quorate_replica::machine::{Machine, NoObserver};
use quorate_replica::{Loader, MachineSnapshot};
use quorate_storage::ClusterId;

/// Each line is a change: the name of a user and its rules, separated by spaces.
///
/// # Panics
/// If a user cannot be stored and read again.
pub fn users(input: &[u8]) {
    let cluster = ClusterId::new(7).expect("not zero");
    let mut machine = Machine::new(cluster);
    let founding = entry::founding(&FoundingEntry::new(1, StateLimits::default()));
    apply(&mut machine, founding);
    let open = entry::open_gateway(NodeId::new(1).expect("not zero"), 1, 1);
    apply(&mut machine, entry::batch(1, 0, &[open]));
    let session = SessionKey { index: 2, ordinal: 0 };
    for (seq, line) in (1..).zip(input.split(|byte| *byte == b'\n')) {
        let mut words = line.split(|byte| *byte == b' ');
        let name = Bytes::copy_from_slice(words.next().unwrap_or_default());
        let words: Vec<&[u8]> = words.collect();
        let Some(rules) = joined(&words) else { continue };
        let rules = rules.into_iter().map(Bytes::from).collect();
        let change = LoggedWrite::ChangeUsers(UserChange::Set { name, rules, is_first: false });
        let head = BundleHead { session, attempt: 1, acknowledged: Seq(0), first: Seq(seq) };
        let bundle = entry::bundle(head, [entry::encode_write(&change)].iter());
        apply(&mut machine, entry::batch(1, 0, &[bundle]));
    }
    let get = Command::of(&[b"get", b"key"]).expect("a valid command");
    for (_, user) in machine.users().iter() {
        let _ = user.check_call(&get.calls()[0]);
    }
    let mut loader = Loader::new(cluster, machine.applied_position());
    let blocks = MachineSnapshot::blocks(machine.snapshot());
    blocks.for_each(|block| loader.block(&block).expect("a valid block"));
    let loaded = loader.finish().expect("a valid state");
    assert_eq!(loaded.digest(), machine.digest());
}

fn apply(machine: &mut Machine, payload: Bytes) {
    let position = Position::new(Term(1), Index(machine.applied().0 + 1));
    let entry = Entry { position, payload: Payload::Data(payload) };
    machine.apply(&entry, &mut NoObserver).expect("a valid entry");
}
