//! Reads the frames that arrive on the socket, and passes them on to their virtual connections.

use bytes::Buf as _;

use super::{Multiplexer, OUTPUT_BYTES_MAX, Remote, Side, Virtual};
use crate::frame::{FrameKind, HEADER_BYTES, Header, Violation, VirtualId, WELCOME};

/// The most output, including the frames without data, at which a server still takes frames.
const FLOOD_BYTES: usize = 4 << 20;
/// The most virtual connections that may wait for [`Multiplexer::accept`].
const UNACCEPTED_MAX: usize = 1 << 16;
/// A server shows that it is alive after receiving this many bytes. On a slow network, a `Ping` would wait
/// too long behind them.
const UNCONFIRMED_BYTES_MAX: usize = 64 << 10;

const _: () = assert!(2 * OUTPUT_BYTES_MAX.0 < FLOOD_BYTES);

/// The next bytes that must arrive.
#[derive(Debug)]
pub(super) enum Expect {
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

impl Multiplexer {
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
}
