//! The format of a shared connection. The proxy sends [`GREETING`], and the server answers with [`WELCOME`].
//! After that, both send frames:
//!
//! ```text
//! kind (1 byte) | amount (3 bytes) | id of the virtual connection (4 bytes) | for `Data`: `amount` bytes
//! ```
//!
//! Numbers are big-endian.

/// The first byte of a shared connection: a vertical tab, with which no client begins a command.
pub const FIRST_BYTE: u8 = 0x0b;

/// To a server or proxy that cannot share connections, this is an inline command that changes nothing and
/// gets an error. A proxy encodes each command again before it passes it on, so no client of a proxy can
/// greet a server. The number is the version of the format.
pub(crate) const GREETING: &[u8] = b"\x0bGROUP SHARE 1\r\n";
pub(crate) const WELCOME: &[u8] = b"+SHARED 1\r\n";

pub(crate) const HEADER_BYTES: usize = 8;
/// The largest amount that a header can hold.
pub(crate) const AMOUNT_MAX: usize = (1 << 24) - 1;

/// Identifies a virtual connection within its shared connection. The ids count from 1, and none is used
/// twice. Otherwise a late reply could reach another client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VirtualId(pub(crate) u32);

impl VirtualId {
    /// The id in the frames that concern the whole shared connection.
    pub(crate) const NONE: Self = Self(0);
}

/// What a frame says. Only `Data` is subject to flow control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    /// The proxy opens the virtual connection with the next id. Data may follow at once. Its first `amount`
    /// bytes do not come from the client, but are the name of the user that the client's certificate names.
    Open = 1,
    Data = 2,
    /// The receiver of this frame may send `amount` more bytes.
    Credit = 3,
    /// The proxy's client has left, so no blocking command may take an element. Commands may still follow.
    Leaving = 4,
    /// The sender sends no more data, but still reads.
    End = 5,
    /// The sender has forgotten the virtual connection.
    Close = 6,
    /// The server accepts neither this virtual connection nor later ones. The earlier ones continue.
    Refuse = 7,
    /// The proxy asks whether the connection still works. Any frame answers that.
    Ping = 8,
    Pong = 9,
}

impl FrameKind {
    const ALL: [Self; 9] = [
        Self::Open,
        Self::Data,
        Self::Credit,
        Self::Leaving,
        Self::End,
        Self::Close,
        Self::Refuse,
        Self::Ping,
        Self::Pong,
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: FrameKind,
    pub(crate) amount: usize,
    pub(crate) id: VirtualId,
}

impl Header {
    pub(crate) fn encode(self) -> [u8; HEADER_BYTES] {
        debug_assert!(self.amount <= AMOUNT_MAX, "the amount fits into three bytes");
        ((self.kind as u64) << 56 | (self.amount as u64) << 32 | u64::from(self.id.0)).to_be_bytes()
    }

    pub(crate) fn decode(bytes: [u8; HEADER_BYTES]) -> Result<Self, Violation> {
        let kind =
            FrameKind::ALL.get(usize::from(bytes[0]).wrapping_sub(1)).ok_or(Violation::Frame(bytes))?;
        let all = u64::from_be_bytes(bytes);
        let header =
            Self { kind: *kind, amount: (all >> 32) as usize & AMOUNT_MAX, id: VirtualId(all as u32) };
        let has_amount = matches!(kind, FrameKind::Data | FrameKind::Credit);
        let has_id = !matches!(kind, FrameKind::Ping | FrameKind::Pong);
        let is_name = *kind == FrameKind::Open && header.amount <= u8::MAX.into();
        let is_valid =
            (is_name || has_amount == (header.amount > 0)) && has_id == (header.id != VirtualId::NONE);
        if is_valid { Ok(header) } else { Err(Violation::Frame(bytes)) }
    }
}

/// The other end has broken the protocol, so the shared connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The other end has not begun with the greeting of this version. It may not know shared connections.
    #[error("it does not begin like a shared connection of this version")]
    Greeting,
    /// A frame with this header is malformed, or not allowed at this point.
    #[error("it has sent the invalid frame {0:02x?}")]
    Frame([u8; HEADER_BYTES]),
    /// A virtual connection has received more data than its flow control allows.
    #[error("it has sent more data than it was allowed to")]
    Window,
    /// The other end opens virtual connections, or causes frames, much faster than they can be handled.
    #[error("it sends frames without reading the answers")]
    Flood,
}
