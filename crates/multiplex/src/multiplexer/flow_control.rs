//! Reads and writes the data of one virtual connection, within its credit.

use std::task::Waker;

use bytes::{Buf as _, BufMut, BytesMut};

use super::{Ending, Multiplexer, Remote, Virtual};
use crate::frame::{FrameKind, VirtualId};

/// Credit is returned when the owner has read `1 / CREDIT_PART` of the window.
const CREDIT_PART: usize = 4;

impl Multiplexer {
    /// Makes the multiplexer wake this task after each change of the virtual connection.
    pub fn wake_for(&mut self, id: VirtualId, owner: &Waker) {
        let waker = &mut self.open.get_mut(&id).expect("the caller has not closed it").waker;
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(owner)) {
            *waker = Some(owner.clone());
        }
    }

    /// How many bytes have arrived and are unread.
    pub fn unread_bytes(&self, id: VirtualId) -> usize {
        self.open[&id].input.len()
    }

    /// Whether the other end has left or closed the virtual connection, although data may still be unread.
    pub fn has_left(&self, id: VirtualId) -> bool {
        sabotage!(has_left(self.unread_bytes(id)));
        self.is_lost || self.open[&id].remote != Remote::Open
    }

    /// Whether [`Self::read`] would return more than `Ok(0)`.
    pub fn is_readable(&self, id: VirtualId) -> bool {
        let open = &self.open[&id];
        !open.input.is_empty() || open.remote >= Remote::Ended || self.is_lost
    }

    /// Moves as many bytes as fit into `buffer`, and returns their number. 0 means that nothing has arrived.
    ///
    /// # Errors
    /// If everything was read, and nothing more will arrive.
    pub fn read(&mut self, id: VirtualId, buffer: &mut impl BufMut) -> Result<usize, Ending> {
        self.read_with(id, |input| {
            let count = input.len().min(buffer.remaining_mut());
            buffer.put_slice(&input[..count]);
            input.advance(count);
        })
    }

    /// Like [`Self::read`], but appends all bytes, and copies nothing if `buffer` is empty and has no memory.
    ///
    /// # Errors
    /// If everything was read, and nothing more will arrive.
    pub fn take(&mut self, id: VirtualId, buffer: &mut BytesMut) -> Result<usize, Ending> {
        self.read_with(id, |input| match std::mem::take(input) {
            input if buffer.capacity() == 0 => *buffer = input,
            input => buffer.extend_from_slice(&input),
        })
    }

    fn read_with(&mut self, id: VirtualId, read: impl FnOnce(&mut BytesMut)) -> Result<usize, Ending> {
        let open = self.open.get_mut(&id).expect("the caller has not closed it");
        let before = open.input.len();
        if before == 0 {
            return match open.remote {
                Remote::Open | Remote::Leaving if !self.is_lost => Ok(0),
                Remote::Ended | Remote::Closed => Err(Ending::Closed),
                Remote::Open | Remote::Leaving | Remote::Refused => Err(lost()),
            };
        }
        read(&mut open.input);
        let count = before - open.input.len();
        if open.input.is_empty() {
            // An idle virtual connection keeps no buffer.
            open.input = BytesMut::new();
        }
        open.read_bytes += count;
        if open.read_bytes >= self.window_bytes / CREDIT_PART && !self.is_lost {
            self.output.put_header(FrameKind::Credit, credit_for(std::mem::take(&mut open.read_bytes)), id);
        }
        Ok(count)
    }

    /// Whether [`Self::write`] would return more than `Ok(0)`.
    pub fn is_writable(&self, id: VirtualId) -> bool {
        let open = &self.open[&id];
        open.credit > 0 && self.output.room() > 0 || self.write_ending(open).is_some()
    }

    fn write_ending(&self, open: &Virtual) -> Option<Ending> {
        if open.remote == Remote::Closed || open.own >= Remote::Ended {
            return Some(Ending::Closed);
        }
        (open.remote == Remote::Refused || self.is_lost).then(lost)
    }

    /// Writes as much of the two pieces as the flow control allows, and returns the number of bytes. After 0,
    /// the caller must wait until it is woken.
    ///
    /// # Errors
    /// If the other end reads no more.
    pub fn write(&mut self, id: VirtualId, first: &[u8], second: &[u8]) -> Result<usize, Ending> {
        if let Some(ending) = self.write_ending(&self.open[&id]) {
            return Err(ending);
        }
        let open = self.open.get_mut(&id).expect("the caller has not closed it");
        let wanted = open.credit.min(first.len() + second.len());
        let count = wanted.min(self.output.room());
        if count == 0 {
            if wanted > 0 && open.ticket.is_none() {
                open.ticket = Some(self.output.wait(id));
            }
            return Ok(0);
        }
        self.output.stop_waiting(open.ticket.take());
        open.credit -= count;
        let of_first = count.min(first.len());
        self.output.put_header(FrameKind::Data, count, id);
        self.output.put(&first[..of_first]);
        self.output.put(&second[..count - of_first]);
        Ok(count)
    }
}

fn lost() -> Ending {
    sabotage!(lost());
    Ending::Lost
}

fn credit_for(read_bytes: usize) -> usize {
    sabotage!(credit_for(read_bytes));
    read_bytes
}
