//! Changes a state outside a cluster, by applying entries like those of a log.

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use quorate_keyspace::Command;
use quorate_keyspace::levels::LEVEL_SERVED_MIN;
use quorate_raft::{Entry, NodeId, Payload, Position};
use quorate_replica::Machine;
use quorate_replica::command::{Seq, SessionKey};
use quorate_replica::machine::NoObserver;
use quorate_replica::machine::entry::{self, BundleHead, FoundingEntry, LoggedWrite};
use quorate_replica::machine::users::Caller;
use quorate_storage::ClusterId;

/// An entry is complete when its commands have at least this size in bytes.
const ENTRY_BYTES: usize = 1 << 20;

pub(super) struct StateWriter {
    machine: Machine,
    session: SessionKey,
    next: u64,
    writes: Vec<Bytes>,
    bytes: usize,
}

impl StateWriter {
    /// Begins a new state without keys, by applying the founding entry.
    pub(super) fn found(cluster: ClusterId, founding: &FoundingEntry) -> anyhow::Result<Self> {
        let mut machine = Machine::new(cluster);
        apply(&mut machine, entry::level(LEVEL_SERVED_MIN))?;
        apply(&mut machine, entry::founding(founding))?;
        Self::new(machine)
    }

    pub(super) fn new(mut machine: Machine) -> anyhow::Result<Self> {
        let session = SessionKey { index: machine.applied().next().0, ordinal: 0 };
        let node = NodeId::new(1).context("1 is an id")?;
        // `session.index` serves as the boot nonce, which identifies one start of a server. No server has
        // used that number, so the entry opens a new session.
        let opening = entry::open_gateway(node, session.index, 1);
        apply(&mut machine, entry::batch(0, 0, &[opening]))?;
        Ok(Self { machine, session, next: 1, writes: Vec::new(), bytes: 0 })
    }

    pub(super) fn write(&mut self, command: Command) -> anyhow::Result<()> {
        // The default user may be switched off.
        let write =
            entry::encode_write_of(&self.machine.for_log(Caller::owner()), &LoggedWrite::Plain(command));
        self.bytes += write.len();
        self.writes.push(write);
        if self.bytes >= ENTRY_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn finish(mut self) -> anyhow::Result<Machine> {
        self.flush()?;
        Ok(self.machine)
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        let writes = std::mem::take(&mut self.writes);
        if writes.is_empty() {
            return Ok(());
        }
        let (acknowledged, first) = (Seq(self.next - 1), Seq(self.next));
        let head = BundleHead { session: self.session, attempt: 1, acknowledged, first };
        self.next += writes.len() as u64;
        self.bytes = 0;
        apply(&mut self.machine, entry::batch(0, 0, &[entry::bundle(head, writes.iter())]))
    }
}

fn apply(machine: &mut Machine, payload: Bytes) -> anyhow::Result<()> {
    let (term, index) = (machine.applied_position().term, machine.applied().next());
    let position = Position::new(term.max(quorate_raft::Term(1)), index);
    let entry = Entry { position, payload: Payload::Data(payload) };
    machine.apply(&entry, &mut NoObserver).map(drop).map_err(|error| anyhow!("{}", error.why))
}
