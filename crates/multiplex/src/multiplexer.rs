//! One end of a shared connection.
//!
//! Invariants:
//! - A virtual connection holds at most [`WINDOW_BYTES`] that its owner has not read. So an end can always
//!   read its socket, and a client that does not read never stops another client.
//! - Only data waits for credit or for room in the output. The news that a client has left never waits.
//! - Whenever the result of a call for a virtual connection may have changed, its waker is woken.

mod flow_control;
mod opening;
mod receiving;

use std::collections::VecDeque;
use std::task::Waker;

use bytes::BytesMut;
use foldhash::fast::RandomState;
use hashbrown::HashMap;

use crate::frame::{AMOUNT_MAX, FrameKind, GREETING, VirtualId, WELCOME};
use crate::output::{Output, Ticket};
use receiving::Expect;

/// The most bytes of one virtual connection that may be in transit or unread, in each direction. A command of
/// another client waits behind at most that much of a large value: 4 ms at 1 Gbit/s.
pub const WINDOW_BYTES: usize = 512 << 10;
/// The most data that waits for the socket at a server, which has many shared connections, and at a proxy.
const OUTPUT_BYTES_MAX: (usize, usize) = (64 << 10, 256 << 10);
/// A larger output is worth a system call of its own.
const DELAYABLE_BYTES_MAX: usize = 32 << 10;

const _: () = assert!(WINDOW_BYTES <= AMOUNT_MAX);

/// Which end of a shared connection a multiplexer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// This end opens virtual connections.
    Proxy,
    /// This end accepts them.
    Server,
}

/// Why nothing more arrives on a virtual connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The other end has ended or closed this virtual connection.
    Closed,
    /// The shared connection has ended, or the server has refused the virtual connection before reading from
    /// it. So no command of this virtual connection is to blame.
    Lost,
}

/// What the other end has said about a virtual connection. The state only advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Remote {
    Open,
    Leaving,
    Ended,
    Closed,
    Refused,
}

#[derive(Debug)]
struct Virtual {
    /// Bytes that have arrived, and that the owner has not read.
    input: BytesMut,
    /// Bytes that the owner has read, and for which the other end has received no credit yet.
    read_bytes: usize,
    /// Bytes that this end may still send.
    credit: usize,
    ticket: Option<Ticket>,
    remote: Remote,
    /// What this end has said, in the same terms.
    own: Remote,
    waker: Option<Waker>,
    /// The length of the user's name at the beginning of the data from the proxy.
    name_bytes: u8,
}

impl Virtual {
    fn new(credit: usize, name_bytes: u8) -> Self {
        let (remote, own) = (Remote::Open, Remote::Open);
        Self {
            input: BytesMut::new(),
            read_bytes: 0,
            credit,
            ticket: None,
            remote,
            own,
            waker: None,
            name_bytes,
        }
    }

    fn wake(&self) {
        self.waker.iter().for_each(Waker::wake_by_ref);
    }
}

/// The virtual connections at one end of a shared connection. The caller passes what arrives on the socket to
/// [`Self::receive`], and writes [`Self::output`] to the socket.
///
/// A method with a [`VirtualId`] panics if the caller has closed that virtual connection.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct Multiplexer {
    side: Side,
    window_bytes: usize,
    /// The hasher is random, because the other end chooses which ids stay open. Only the order of wakeups
    /// after a loss depends on it.
    open: HashMap<VirtualId, Virtual, RandomState>,
    last_id: VirtualId,
    unaccepted: VecDeque<VirtualId>,
    expect: Expect,
    output: Output,
    /// Bytes that have arrived since this end has last sent something.
    unconfirmed_bytes: usize,
    /// Something has arrived since the last tick.
    has_heard: bool,
    has_pinged: bool,
    is_refused: bool,
    is_lost: bool,
}

impl Multiplexer {
    /// Creates one end of a new shared connection.
    pub fn new(side: Side) -> Self {
        let (greeting, output_bytes_max) = match side {
            Side::Server => (GREETING, OUTPUT_BYTES_MAX.0),
            Side::Proxy => (WELCOME, OUTPUT_BYTES_MAX.1),
        };
        let mut output = Output::new(output_bytes_max);
        if side == Side::Proxy {
            output.put(GREETING);
        }
        Self {
            side,
            window_bytes: WINDOW_BYTES,
            open: HashMap::default(),
            last_id: VirtualId::NONE,
            unaccepted: VecDeque::new(),
            expect: Expect::Greeting(greeting),
            output,
            unconfirmed_bytes: 0,
            has_heard: false,
            has_pinged: false,
            is_refused: false,
            is_lost: false,
        }
    }

    /// Like [`Self::new`], with a smaller window and output. Tests reach these limits with few bytes. Both
    /// ends must have the same window.
    pub fn with_limits(side: Side, window_bytes: usize, output_bytes_max: usize) -> Self {
        let usual = Self::new(side);
        let mut output = Output::new(output_bytes_max);
        output.put(usual.output());
        Self { window_bytes, output, ..usual }
    }

    /// Makes the multiplexer wake this task whenever the output stops being empty.
    pub fn wake_for_output(&mut self, sender: Waker) {
        self.output.sender = Some(sender);
    }

    /// The bytes that must be written to the socket.
    pub fn output(&self) -> &[u8] {
        self.output.bytes()
    }

    /// Reports that the socket has taken the first `count` bytes of the output.
    pub fn sent(&mut self, count: usize) {
        self.output.sent(count);
        self.unconfirmed_bytes = 0;
        if self.output.room() > 0 {
            self.output.waiting().for_each(|id| self.open[&id].wake());
        }
    }

    /// The number of writes in the output, if it may wait for more. `None` if it must be sent at once: it is
    /// large, or contains other news, for example that a client has left.
    pub fn delayable_writes(&self) -> Option<usize> {
        self.output
            .data_frames
            .filter(|_| self.output().len() <= DELAYABLE_BYTES_MAX && !self.is_output_full())
    }

    /// Whether no data can be written until the socket takes some of the output.
    pub fn is_output_full(&self) -> bool {
        self.output.room() == 0
    }

    /// Whether a server should stop reading the socket, because the proxy does not read. A proxy must always
    /// read, or both ends could wait for each other.
    pub fn is_backed_up(&self) -> bool {
        self.output.is_overfull()
    }

    /// Reports that the socket is closed. The data that has arrived can still be read.
    pub fn lose(&mut self) {
        self.is_lost = true;
        self.output.sent(self.output().len());
        self.open.values().for_each(Virtual::wake);
    }

    /// Whether [`Self::lose`] was called.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// A proxy calls this after each [`TICK`](crate::TICK). Returns whether the server has not answered a
    /// ping within a tick. If the server then passes a health check while [`Self::is_silent`] stays true,
    /// only this connection has stalled, and the caller must close it.
    pub fn tick(&mut self) -> bool {
        sabotage!(tick());
        if std::mem::take(&mut self.has_heard) {
            self.has_pinged = false;
            return false;
        }
        let has_pinged = std::mem::replace(&mut self.has_pinged, true);
        if !has_pinged {
            self.output.put_header(FrameKind::Ping, 0, VirtualId::NONE);
        }
        has_pinged
    }

    /// Whether nothing has arrived since the last ping.
    pub fn is_silent(&self) -> bool {
        self.has_pinged && !self.has_heard
    }
}
