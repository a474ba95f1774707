//! A state machine at the highest format level, for the fuzz targets that run commands.

use bytes::Bytes;
use quorate_keyspace::levels::LEVEL_MAX;
use quorate_keyspace::{Command, Reply as Data};
use quorate_raft::{Entry, NodeId, Payload, Position, Term};
use quorate_replica::Loader;
use quorate_replica::command::{Reply, Seq, SessionKey};
use quorate_replica::machine::ClockAndSeed;
use quorate_replica::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite, StateLimits};
use quorate_replica::machine::users::Caller;
use quorate_replica::machine::{ApplyObserver, Machine};
use quorate_storage::ClusterId;

/// The replicated time of every entry. The TTLs in the corpus end later.
const NOW_MS: u64 = 1_700_000_000_000;

/// Runs each write as an entry of the log, as a server does.
pub(super) struct Database {
    pub(super) machine: Machine,
    session: SessionKey,
    writes: u64,
}

impl Database {
    pub(super) fn new() -> Self {
        let mut machine = Machine::new(ClusterId::new(7).expect("not zero"));
        apply(&mut machine, entry::founding(&FoundingEntry::new(1, StateLimits::default())));
        apply(&mut machine, entry::level(LEVEL_MAX));
        let session = SessionKey { index: machine.applied().next().0, ordinal: 0 };
        let open = entry::open_gateway(NodeId::new(1).expect("not zero"), 1, 1);
        apply(&mut machine, entry::batch(NOW_MS, 0, &[open]));
        Self { machine, session, writes: 0 }
    }

    /// The reply to a command, whose name and number of arguments must be valid.
    pub(super) fn run(&mut self, words: &[&[u8]]) -> Data {
        let command = Command::of(words).expect("a valid command");
        let reply = if command.is_write() {
            let (acknowledged, first) = (Seq(self.writes), Seq(self.writes + 1));
            self.writes += 1;
            let head = BundleHead { session: self.session, attempt: 1, acknowledged, first };
            let bundle = entry::bundle(head, [entry::encode_write(&LoggedWrite::Plain(command))].iter());
            apply(&mut self.machine, entry::batch(NOW_MS, 0, &[bundle]))
        } else {
            self.machine.answer(
                &Caller::default(),
                &command,
                ClockAndSeed { clock_ms: NOW_MS, seed: 1 },
                u64::MAX,
            )
        };
        let Some(Reply::Data(data)) = reply else { panic!("the command has not run: {reply:?}") };
        data.expanded()
    }
}

/// Panics unless a snapshot of the state can be loaded, and gives the same state. Otherwise a server with
/// this state could not restart.
pub(super) fn check_snapshot(machine: &Machine) {
    let mut loader = Loader::new(machine.cluster(), machine.applied_position());
    machine.snapshot().blocks().for_each(|block| loader.block(&block).expect("a valid block"));
    assert_eq!(loader.finish().expect("a valid state").digest(), machine.digest());
}

/// Returns the reply to the last write in the entry.
fn apply(machine: &mut Machine, payload: Bytes) -> Option<Reply> {
    let position = Position::new(Term(1), machine.applied().next());
    let mut last = LastReply(None);
    machine.apply(&Entry { position, payload: Payload::Data(payload) }, &mut last).expect("a valid entry");
    last.0
}

struct LastReply(Option<Reply>);

impl ApplyObserver for LastReply {
    fn after(&mut self, _: SessionKey, _: Seq, reply: &Reply, _: &Machine) {
        self.0 = Some(reply.clone());
    }
}
