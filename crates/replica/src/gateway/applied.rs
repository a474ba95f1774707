//! What the gateway does when this server applies a write.

use quorate_keyspace::scripts::trace;
use quorate_keyspace::view::WORK_NS;
use quorate_raft::NodeId;
use quorate_storage::WritePlace;

use super::{Gateway, RESEND_MS, first_seq};
use crate::command::{Reply, Seq, SessionKey};
use crate::machine::{ApplyObserver, Machine};
use crate::request::{Answer, ConnectionId};

/// The units of work in a millisecond.
const WORK_PER_MS: u64 = 1_000_000 / WORK_NS;
/// The work from which a write delays other clients noticeably.
const LONG_WRITE_MS: u64 = 20;

/// A write of this server's clients that has kept all servers busy.
#[derive(Debug)]
pub(crate) struct LongWrite {
    pub(crate) connection: ConnectionId,
    pub(crate) work_ms: u64,
    /// The write's number among all writes that this server has applied.
    pub(crate) number: u64,
}

impl ApplyObserver for Gateway {
    fn answers(&self, session: SessionKey) -> bool {
        self.session == Some(session)
    }

    fn runs(&mut self, place: WritePlace) {
        self.writes += 1;
        self.marks.runs(place);
    }

    fn has_run(&mut self) {
        self.marks.has_run();
    }

    fn opened(&mut self, node: NodeId, boot_nonce: u64, opening: u64, session: SessionKey) {
        if (node, boot_nonce, opening) == (self.node, self.boot_nonce, self.opening) && self.session.is_none()
        {
            self.session = Some(session);
            self.first_seq = first_seq();
            (self.has_fresh_entry, self.old_writes) = (true, 0);
        }
    }

    fn before(&mut self, session: SessionKey, seq: Seq, state: &Machine) {
        if self.session == Some(session)
            && self.expects(seq)
            && let Some(first) = self.window.front_mut()
        {
            let connection = first.connection;
            let follows_scripts = first.charge.follows_scripts;
            if !first.before.is_empty() {
                let reads = std::mem::take(&mut first.before);
                reads.iter().for_each(|read| self.load.remove_read(read));
                reads.into_iter().for_each(|read| self.answer(read, state));
            }
            if let Some(connection) = connection {
                self.freeze_reads_of(connection, state);
            }
            self.before = state.keyspace().version();
            self.work_before = state.work();
            if follows_scripts || state.keyspace().wanted().scripts {
                trace::begin();
            }
        }
    }

    fn after(&mut self, session: SessionKey, seq: Seq, reply: &Reply, state: &Machine) {
        if self.session != Some(session) || !self.expects(seq) {
            return;
        }
        let write = self.pop_first();
        self.has_fresh_entry |= self.old_writes == 0;
        self.old_writes = self.old_writes.saturating_sub(1);
        self.progress_ms = self.now_ms;
        self.resend_ms = RESEND_MS;
        let work = state.work().saturating_sub(self.work_before);
        self.meter.note_write(write.charge, work, reply);
        if (write.charge.follows_scripts || state.keyspace().wanted().scripts)
            && let Some(trace) = trace::take()
        {
            self.note_trace(write.waiter, write.charge.follows_scripts, trace, state);
        }
        if let Some((connection, tag)) = write.waiter {
            let (version, wanted) = (state.keyspace().version(), state.keyspace().wanted());
            if wanted.changes && version > self.before {
                self.own.push((version, (connection, tag)));
            }
            if work >= LONG_WRITE_MS * WORK_PER_MS {
                self.long_writes.push(LongWrite {
                    connection,
                    work_ms: work / WORK_PER_MS,
                    number: self.writes,
                });
            }
            self.meter.sample((connection, tag), write.charge, work, reply);
            self.answers.push(Answer { connection, tag, reply: reply.clone() });
        }
        if !write.after.is_empty() {
            write.after.into_iter().for_each(|read| self.answer(read, state));
        }
    }

    fn gap(&mut self, session: SessionKey, attempt: u64) {
        if self.session == Some(session) && self.attempt == attempt {
            self.resend_all();
        }
    }
}
