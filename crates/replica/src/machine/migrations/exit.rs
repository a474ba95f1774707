//! This cluster as the source of a migration to another cluster. At the cutover, a log entry stops all writes
//! here, because pausing clients would affect only one server.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use bytes::{BufMut, BytesMut};
use quorate_keyspace::Reply as Data;

use super::Machine;
use crate::bytes_read::{Malformed, Reader};
use crate::command::{Reply, ReplyError};

/// Whether this cluster is closed (refuses all writes) for a cutover, and which run decides that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Exit {
    /// Only this run may close and open the cluster, so a late step of an earlier run does nothing.
    run: u64,
    is_closed: bool,
}

impl Exit {
    /// The closed databases, one bit for each.
    pub(super) fn closed_databases(self) -> u16 {
        if self.is_closed { u16::MAX } else { 0 }
    }

    pub(super) fn put(self, out: &mut BytesMut) {
        out.put_u64_le(self.run);
        out.put_u8(self.is_closed.into());
    }

    pub(super) fn parse(reader: &mut Reader) -> Result<Self, Malformed> {
        if reader.is_at_end() {
            return Ok(Self::default());
        }
        Ok(Self { run: reader.u64()?, is_closed: reader.u8()? != 0 })
    }
}

impl Machine {
    /// Whether another cluster has taken the place of this cluster.
    pub(crate) fn is_replaced(&self) -> bool {
        self.moves.exit.is_closed
    }

    /// Takes an exit step. Returns the run that decides from here on, and whether the cluster is closed.
    pub(super) fn exit(&mut self, (after, run): (u64, u64), closes: Option<bool>) -> Reply {
        let mut moves = self.moves.clone();
        if [after, run].contains(&moves.exit.run) {
            // The cluster cannot be closed during an import into it, because that import could still write.
            if closes == Some(true)
                && !moves.exit.is_closed
                && let Err(why) = self.check_others(u16::MAX)
            {
                return Reply::Error(ReplyError::ImportRefused(why));
            }
            moves.exit = Exit { run, is_closed: closes.unwrap_or(moves.exit.is_closed) };
            self.set_migrations(moves);
        }
        let Exit { run, is_closed } = self.moves.exit;
        Data::Array(vec![Data::Integer(run.cast_signed()), Data::Integer(is_closed.into())]).into()
    }
}
