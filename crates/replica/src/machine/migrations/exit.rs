//! Another cluster imports this one, and takes its place. An entry of the log ends the writes here: a pause would stop the clients of only one server.

use bytes::{BufMut, BytesMut};
use quorate_keyspace::Reply as Data;

use super::Machine;
use crate::bytes_read::{Malformed, Reader};
use crate::command::{Reply, ReplyError};

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Exit {
    /// Only this run may close and open the cluster, so a step of an earlier one does nothing if it is late.
    run: u64,
    is_closed: bool,
}

impl Exit {
    /// One bit for each.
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
    /// Whether another cluster has taken the place of this one.
    pub(crate) fn is_replaced(&self) -> bool {
        self.moves.exit.is_closed
    }

    /// Returns the run that has the word now, and whether the cluster is closed.
    pub(super) fn exit(&mut self, (after, run): (u64, u64), closes: Option<bool>) -> Reply {
        let mut moves = self.moves.clone();
        if [after, run].contains(&moves.exit.run) {
            // The run of an import could still write.
            if closes == Some(true)
                && !moves.exit.is_closed
                && let Err(why) = self.check_others(u16::MAX)
            {
                return Reply::Error(ReplyError::ImportRefused(why));
            }
            moves.exit = Exit { run, is_closed: closes.unwrap_or(moves.exit.is_closed) };
            self.set_moves(moves);
        }
        let Exit { run, is_closed } = self.moves.exit;
        Data::Array(vec![Data::Integer(run.cast_signed()), Data::Integer(is_closed.into())]).into()
    }
}
