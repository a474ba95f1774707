//! One end of a shared connection.
//!
//! Invariants:
//! - A virtual connection holds at most [`WINDOW_BYTES`] that its owner has not read. So an end can always
//!   read its socket, and a client that does not read never stops another client.
//! - Only data waits for credit or for room in the output. The news that a client has left never waits.
//! - Whenever the result of a call for a virtual connection may have changed, its waker is woken.

use std::collections::VecDeque;
use std::task::Waker;

use bytes::{Buf as _, BufMut, BytesMut};
use foldhash::fast::RandomState;
use hashbrown::HashMap;

use crate::frame::{AMOUNT_MAX, FrameKind, GREETING, HEADER_BYTES, Header, Violation, VirtualId, WELCOME};
use crate::output::{Output, Ticket};

/// The most bytes of one virtual connection that may be in transit or unread, in each direction. A command of
/// another client waits behind at most that much of a large value: 4 ms at 1 Gbit/s.
pub const WINDOW_BYTES: usize = 512 << 10;
/// Credit is returned when the owner has read `1 / CREDIT_PART` of the window.
const CREDIT_PART: usize = 4;
/// The most data that waits for the socket at a server, which has many shared connections, and at a proxy.
const OUTPUT_BYTES_MAX: (usize, usize) = (64 << 10, 256 << 10);
/// A larger output is worth a system call of its own.
const DELAYABLE_BYTES_MAX: usize = 32 << 10;
/// The most output, including the frames without data, at which a server still takes frames.
const FLOOD_BYTES: usize = 4 << 20;
/// The most virtual connections that may wait for [`Multiplexer::accept`].
const UNACCEPTED_MAX: usize = 1 << 16;
/// A server shows that it is alive after receiving this many bytes. On a slow network, a `Ping` would wait
/// too long behind them.
const UNCONFIRMED_BYTES_MAX: usize = 64 << 10;

const _: () = assert!(WINDOW_BYTES <= AMOUNT_MAX && 2 * OUTPUT_BYTES_MAX.0 < FLOOD_BYTES);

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

/// The next bytes that must arrive.
#[derive(Debug)]
enum Expect {
    /// The rest of the greeting.
    Greeting(&'static [u8]),
    /// A header, of which `filled` bytes have arrived.
    Header {
        bytes: [u8; HEADER_BYTES],
        filled: usize,
    },
    Data {
        id: VirtualId,
        missing: usize,
    },
}

const NEXT_HEADER: Expect = Expect::Header { bytes: [0; HEADER_BYTES], filled: 0 };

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

    // ---- the socket ----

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

    /// Takes bytes from the socket.
    ///
    /// # Errors
    /// If the other end breaks the protocol. The caller must then close the socket, and call [`Self::lose`].
    pub fn receive(&mut self, mut bytes: &[u8]) -> Result<(), Violation> {
        self.has_heard |= !bytes.is_empty();
        self.unconfirmed_bytes += bytes.len();
        while !bytes.is_empty() {
            self.expect = match std::mem::replace(&mut self.expect, NEXT_HEADER) {
                Expect::Greeting(rest) => self.receive_greeting(rest, &mut bytes)?,
                Expect::Header { bytes: mut header, filled } => {
                    let count = bytes.len().min(HEADER_BYTES - filled);
                    bytes.copy_to_slice(&mut header[filled..filled + count]);
                    match filled + count {
                        HEADER_BYTES => self.receive_header(Header::decode(header)?)?,
                        filled => Expect::Header { bytes: header, filled },
                    }
                }
                Expect::Data { id, missing } => {
                    let data;
                    (data, bytes) = bytes.split_at(missing.min(bytes.len()));
                    self.receive_data(id, data)?;
                    if data.len() == missing {
                        NEXT_HEADER
                    } else {
                        Expect::Data { id, missing: missing - data.len() }
                    }
                }
            };
        }
        if self.side == Side::Server && self.output().len() > FLOOD_BYTES {
            return Err(Violation::Flood);
        }
        if self.side == Side::Server && self.unconfirmed_bytes > UNCONFIRMED_BYTES_MAX {
            self.send_pong();
        }
        Ok(())
    }

    fn receive_greeting(&mut self, rest: &'static [u8], bytes: &mut &[u8]) -> Result<Expect, Violation> {
        let count = rest.len().min(bytes.len());
        if rest[..count] != bytes[..count] {
            self.expect = Expect::Greeting(rest);
            return Err(Violation::Greeting);
        }
        bytes.advance(count);
        if count < rest.len() {
            return Ok(Expect::Greeting(&rest[count..]));
        }
        if self.side == Side::Server {
            self.output.put(WELCOME);
        }
        Ok(NEXT_HEADER)
    }

    fn receive_header(&mut self, header: Header) -> Result<Expect, Violation> {
        let Header { kind, amount, id } = header;
        let invalid = Err(Violation::Frame(header.encode()));
        match (kind, self.side) {
            (FrameKind::Open, Side::Server) if self.unaccepted.len() >= UNACCEPTED_MAX => {
                return Err(Violation::Flood);
            }
            (FrameKind::Open, Side::Server) if Some(id) == self.next_id() => {
                self.add(id, amount as u8);
                self.unaccepted.push_back(id);
            }
            (FrameKind::Ping, Side::Server) => self.send_pong(),
            (FrameKind::Pong, Side::Proxy) => {}
            (FrameKind::Open | FrameKind::Ping | FrameKind::Pong, _)
            | (FrameKind::Leaving, Side::Proxy)
            | (FrameKind::Refuse, Side::Server) => return invalid,
            _ if id > self.last_id => return invalid,
            (FrameKind::Data, _) => return Ok(Expect::Data { id, missing: amount }),
            (FrameKind::Credit, _) => self.change(id, |it| it.credit = it.credit.saturating_add(amount)),
            (FrameKind::Leaving, _) => self.hear(id, Remote::Leaving),
            (FrameKind::End, _) => self.hear(id, Remote::Ended),
            (FrameKind::Close, _) => self.hear(id, Remote::Closed),
            (FrameKind::Refuse, _) => {
                self.is_refused = true;
                self.hear(id, Remote::Refused);
            }
        }
        Ok(NEXT_HEADER)
    }

    fn receive_data(&mut self, id: VirtualId, data: &[u8]) -> Result<(), Violation> {
        // Frames may still arrive for a virtual connection that this end has closed.
        let Some(open) = self.open.get_mut(&id) else { return Ok(()) };
        if open.remote >= Remote::Ended || open.input.len() + open.read_bytes + data.len() > self.window_bytes
        {
            return Err(Violation::Window);
        }
        open.input.extend_from_slice(data);
        open.wake();
        Ok(())
    }

    fn hear(&mut self, id: VirtualId, remote: Remote) {
        self.change(id, |open| open.remote = open.remote.max(remote));
    }

    fn change(&mut self, id: VirtualId, change: impl FnOnce(&mut Virtual)) {
        if let Some(open) = self.open.get_mut(&id) {
            change(open);
            open.wake();
        }
    }

    fn send_pong(&mut self) {
        if self.output().is_empty() {
            self.output.put_header(FrameKind::Pong, 0, VirtualId::NONE);
        }
    }

    /// Whether the whole greeting of the other end has arrived.
    pub fn is_greeted(&self) -> bool {
        !matches!(self.expect, Expect::Greeting(_))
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

    // ---- opening and closing ----

    fn next_id(&self) -> Option<VirtualId> {
        self.last_id.0.checked_add(1).map(VirtualId)
    }

    fn add(&mut self, id: VirtualId, name_bytes: u8) {
        self.last_id = id;
        self.open.insert(id, Virtual::new(self.window_bytes, name_bytes));
    }

    /// Whether a proxy can open another virtual connection. If not, it needs another shared connection.
    pub fn can_open(&self) -> bool {
        !self.is_lost && !self.is_refused && self.next_id().is_some()
    }

    /// Opens a virtual connection, if [`Self::can_open`] allows it.
    pub fn open(&mut self) -> Option<VirtualId> {
        self.open_named(0)
    }

    /// Like [`Self::open`], for a client whose certificate names a user. The caller must write that name
    /// first, and `name_bytes` is its length.
    pub fn open_named(&mut self, name_bytes: u8) -> Option<VirtualId> {
        let id = self.next_id().filter(|_| self.can_open())?;
        self.add(id, name_bytes);
        self.output.put_header(FrameKind::Open, name_bytes.into(), id);
        Some(id)
    }

    /// The length of the user's name with which the data of this virtual connection begins; 0 if it has none.
    pub fn name_bytes(&self, id: VirtualId) -> usize {
        self.open[&id].name_bytes.into()
    }

    /// The next virtual connection that the proxy has opened. The caller must close or refuse it in the end.
    pub fn accept(&mut self) -> Option<VirtualId> {
        self.unaccepted.pop_front()
    }

    /// Whether no virtual connection is open.
    pub fn is_unused(&self) -> bool {
        self.open.is_empty()
    }

    /// Tells the server that the client has left, ahead of the commands that still wait for credit.
    pub fn leave(&mut self, id: VirtualId) {
        sabotage!(leave());
        self.say(id, FrameKind::Leaving, Remote::Leaving);
    }

    /// Tells the other end that no more data follows.
    pub fn end(&mut self, id: VirtualId) {
        self.say(id, FrameKind::End, Remote::Ended);
    }

    /// Forgets a virtual connection. The other end can still read the data that was written.
    pub fn close(&mut self, id: VirtualId) {
        self.say(id, FrameKind::Close, Remote::Closed);
        self.forget(id);
    }

    /// Forgets a virtual connection that was just accepted, and tells the proxy to open no more.
    pub fn refuse(&mut self, id: VirtualId) {
        self.say(id, FrameKind::Refuse, Remote::Refused);
        self.forget(id);
    }

    fn say(&mut self, id: VirtualId, kind: FrameKind, own: Remote) {
        let open = self.open.get_mut(&id).expect("the caller has not closed it");
        if open.own < own && open.remote < Remote::Closed && !self.is_lost {
            self.output.put_header(kind, 0, id);
        }
        open.own = open.own.max(own);
    }

    fn forget(&mut self, id: VirtualId) {
        self.output.stop_waiting(self.open.remove(&id).and_then(|open| open.ticket));
    }

    // ---- one virtual connection ----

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
