//! The first message on a connection between two servers.
//!
//! Little-endian:
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 8 | `QRTPEER` and a zero |
//! | 8 | 2 | newest version of the peer protocol that the sender speaks |
//! | 10 | 2 | oldest version of the peer protocol that the sender speaks |
//! | 12 | 2 | length of the greeting in bytes |
//! | 14 | 2 | format level of the sender's cluster, 0 = not known |
//! | 16 | 2 | newest format level that the sender supports |
//! | 18 | 2 | oldest format level that the sender supports |
//! | 20 | 8 | node id of the sender |
//! | 28 | 8 | node id of the receiver, 0 = any |
//! | 36 | 16 | the cluster, zeros = none yet |
//! | 52 | 8 | incarnation of the sender's data directory |
//! | 60 | 1 + … | version of the sender's binary, as text, with its length in front |
//! | … | 1 + … | the sender's address for clients, as text with its length |
//! | … | 1 + … | the sender's address for other servers, as text with its length |
//! | … | 8 | nonce of the sender's boot |
//! | … | … | fields that later versions add |
//!
//! Later versions may only add fields at the end. So two servers that cannot work together can still read
//! each other's versions, and report the reason.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_basis::address::Address;
use quorate_raft::NodeId;
use quorate_storage::{ClusterId, Incarnation};

use super::versions::{Range, Versions, too_old_to_meet};

const MAGIC: &[u8; 8] = b"QRTPEER\0";
/// Magic, versions and length.
const HEAD_BYTES: usize = 14;
/// Bytes before the texts.
const FIXED_BYTES: usize = 60;
/// The largest greeting, including fields of later versions.
const GREETING_BYTES_MAX: usize = 4_096;
const TEXT_BYTES_MAX: usize = u8::MAX as usize;
/// The first version with this greeting.
const FIRST_VERSION: u16 = 3;

const _: () = assert!(FIXED_BYTES + 3 * (1 + TEXT_BYTES_MAX) + 8 <= GREETING_BYTES_MAX);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Greeting {
    /// The sender.
    pub(super) from: NodeId,
    /// The expected receiver; `None` for any.
    pub(super) to: Option<NodeId>,
    /// The sender's cluster, once it has one.
    pub(super) cluster: Option<ClusterId>,
    /// The sender's data directory.
    pub(super) incarnation: Incarnation,
    /// The versions that the sender's binary supports.
    pub(super) versions: Versions,
    /// The sender's address for clients.
    pub(super) client_address: String,
    /// The sender's address for other servers.
    pub(super) peer_address: String,
    /// Distinguishes two processes that run on copies of one data directory.
    pub(super) boot_nonce: u64,
}

/// Why bytes are not a valid greeting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoGreeting {
    /// The sender is not a server.
    #[error("it is not a server of Quorate")]
    Garbage,
    /// A server with a version that was never released.
    #[error("it speaks version {0} of the protocol between servers, which is {advice}", advice = too_old_to_meet())]
    Ancient(u16),
    /// A server, but the greeting has an invalid field.
    #[error("its greeting is invalid: {0}")]
    Malformed(&'static str),
}

impl Greeting {
    pub(super) fn encode(&self) -> BytesMut {
        let Versions { protocol, levels, acts_at, program } = &self.versions;
        let mut out = BytesMut::with_capacity(FIXED_BYTES);
        out.put_slice(MAGIC);
        out.put_u16_le(protocol.newest);
        out.put_u16_le(protocol.oldest);
        out.put_u16_le(0);
        out.put_u16_le(acts_at.unwrap_or(0));
        out.put_u16_le(levels.newest);
        out.put_u16_le(levels.oldest);
        out.put_u64_le(self.from.get());
        out.put_u64_le(self.to.map_or(0, NodeId::get));
        out.put_u128_le(self.cluster.map_or(0, ClusterId::get));
        out.put_u64_le(self.incarnation.0);
        for text in [program, &self.client_address, &self.peer_address] {
            // A text that is too long is sent empty. That is harmless: the version is only displayed, and no
            // valid address is that long.
            let text = if text.len() > TEXT_BYTES_MAX { "" } else { text };
            out.put_u8(u8::try_from(text.len()).expect("at most 255"));
            out.put_slice(text.as_bytes());
        }
        out.put_u64_le(self.boot_nonce);
        let length = u16::try_from(out.len()).expect("at most 4096");
        out[12..HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
        out
    }

    /// Takes a greeting from the front of the buffer; `None` until it is complete. Other data is rejected at
    /// the first byte that differs from `MAGIC`.
    pub(super) fn decode(buffer: &mut BytesMut) -> Result<Option<Self>, NoGreeting> {
        let compared = buffer.len().min(MAGIC.len());
        if buffer[..compared] != MAGIC[..compared] {
            return Err(NoGreeting::Garbage);
        }
        let Some(mut head) = buffer.get(MAGIC.len()..HEAD_BYTES) else {
            let version = buffer.get(MAGIC.len()..MAGIC.len() + size_of::<u16>());
            return version.map_or(Ok(None), |mut version| check_age(version.get_u16_le()).map(|()| None));
        };
        let protocol = Range { newest: head.get_u16_le(), oldest: head.get_u16_le() };
        check_age(protocol.newest)?;
        let length = usize::from(head.get_u16_le());
        if !(FIXED_BYTES..=GREETING_BYTES_MAX).contains(&length) {
            return Err(NoGreeting::Malformed("wrong length"));
        }
        if buffer.len() < length {
            return Ok(None);
        }
        let mut fields = buffer.split_to(length).freeze();
        fields.advance(HEAD_BYTES);
        parse(protocol, fields).map(Some)
    }
}

fn check_age(version: u16) -> Result<(), NoGreeting> {
    if version < FIRST_VERSION { Err(NoGreeting::Ancient(version)) } else { Ok(()) }
}

fn parse(protocol: Range, mut fields: Bytes) -> Result<Greeting, NoGreeting> {
    let acts_at = Some(fields.get_u16_le()).filter(|level| *level != 0);
    let levels = Range { newest: fields.get_u16_le(), oldest: fields.get_u16_le() };
    if protocol.oldest > protocol.newest || levels.oldest > levels.newest {
        return Err(NoGreeting::Malformed("wrong versions"));
    }
    let from = NodeId::new(fields.get_u64_le()).ok_or(NoGreeting::Malformed("node id 0"))?;
    let to = NodeId::new(fields.get_u64_le());
    let cluster = ClusterId::new(fields.get_u128_le());
    let incarnation = Incarnation(fields.get_u64_le());
    let program = text(&mut fields)?;
    let (client_address, peer_address) = (text(&mut fields)?, text(&mut fields)?);
    let boot_nonce = fields.try_get_u64_le().unwrap_or(0);
    let versions = Versions { protocol, levels, acts_at, program };
    Ok(Greeting { from, to, cluster, incarnation, versions, client_address, peer_address, boot_nonce })
}

fn text(fields: &mut Bytes) -> Result<String, NoGreeting> {
    let length = fields.try_get_u8().map_or(0, usize::from);
    if length > fields.len() {
        return Err(NoGreeting::Malformed("incomplete text"));
    }
    let text = String::from_utf8(fields.split_to(length).into());
    let text = text.map_err(|_| NoGreeting::Malformed("text that is not UTF-8"))?;
    // Control characters and spaces are refused, because operators see this text unescaped.
    if text.chars().any(|letter| letter.is_control() || letter.is_whitespace()) {
        return Err(NoGreeting::Malformed("spaces in a text"));
    }
    Ok(text)
}

/// The address in a greeting, if it is valid. A wildcard address such as `0.0.0.0` is replaced by the address
/// that the connection comes from.
pub(super) fn told_address(text: &str, heard_from: std::net::IpAddr) -> Option<Address> {
    let told: Address = text.parse().ok()?;
    Some(if told.is_unspecified() { Address { host: heard_from.to_string(), ..told } } else { told })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn greeting() -> Greeting {
        Greeting {
            from: NodeId::new(1).unwrap(),
            to: NodeId::new(258),
            cluster: ClusterId::new(7),
            incarnation: Incarnation(0x1122),
            versions: Versions {
                protocol: Range { oldest: 3, newest: 5 },
                levels: Range { oldest: 1, newest: 2 },
                acts_at: Some(1),
                program: "0.1.0".to_owned(),
            },
            client_address: "[::1]:6379".to_owned(),
            peer_address: "a:7".to_owned(),
            boot_nonce: 0x3344,
        }
    }

    #[test]
    fn a_greeting_has_this_format() {
        let hex: String = greeting().encode().iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = "5152545045455200\
                        0500030059000100\
                        02000100\
                        0100000000000000\
                        0201000000000000\
                        07000000000000000000000000000000\
                        2211000000000000\
                        05302e312e30\
                        0a5b3a3a315d3a36333739\
                        03613a37\
                        4433000000000000";
        assert_eq!(hex, expected);
    }

    #[test]
    fn a_greeting_may_arrive_in_any_pieces() {
        let bytes = greeting().encode();
        for cut in 0..bytes.len() {
            assert_eq!(Greeting::decode(&mut BytesMut::from(&bytes[..cut])), Ok(None), "{cut} bytes");
        }
        let mut buffer = bytes.clone();
        buffer.put_slice(b"more");
        assert_eq!(Greeting::decode(&mut buffer), Ok(Some(greeting())));
        assert_eq!(&buffer[..], b"more");
        let unaddressed = Greeting { to: None, cluster: None, ..greeting() };
        assert_eq!(Greeting::decode(&mut unaddressed.encode()), Ok(Some(unaddressed)));
    }

    #[test]
    fn fields_of_later_versions_are_skipped() {
        let mut bytes = greeting().encode();
        bytes.put_slice(b"later");
        let length = u16::try_from(bytes.len()).unwrap();
        bytes[12..14].copy_from_slice(&length.to_le_bytes());
        assert_eq!(Greeting::decode(&mut bytes), Ok(Some(greeting())));
        assert!(bytes.is_empty());
    }

    #[test]
    fn invalid_greetings_are_rejected_as_early_as_possible() {
        assert_eq!(Greeting::decode(&mut BytesMut::from("G")), Err(NoGreeting::Garbage));
        assert_eq!(Greeting::decode(&mut BytesMut::from("QRTPEER!")), Err(NoGreeting::Garbage));
        let mut ancient = greeting().encode();
        ancient[8] = 2;
        ancient.truncate(10);
        assert_eq!(Greeting::decode(&mut ancient), Err(NoGreeting::Ancient(2)));
        let wrong = |at: usize, byte: u8| {
            let mut bytes = greeting().encode();
            bytes[at] = byte;
            Greeting::decode(&mut bytes)
        };
        assert_eq!(wrong(10, 6), Err(NoGreeting::Malformed("wrong versions")));
        assert_eq!(wrong(18, 3), Err(NoGreeting::Malformed("wrong versions")));
        assert_eq!(wrong(12, 59), Err(NoGreeting::Malformed("wrong length")));
        assert_eq!(wrong(13, 0x11), Err(NoGreeting::Malformed("wrong length")));
        assert_eq!(wrong(20, 0), Err(NoGreeting::Malformed("node id 0")));
        assert_eq!(wrong(60, 255), Err(NoGreeting::Malformed("incomplete text")));
        assert_eq!(wrong(61, 0xff), Err(NoGreeting::Malformed("text that is not UTF-8")));
        assert_eq!(wrong(62, b'\n'), Err(NoGreeting::Malformed("spaces in a text")));
    }

    proptest::proptest! {
        /// `PROPTEST_CASES=100000000` fuzzes it for minutes.
        #[test]
        fn no_bytes_cause_a_panic(
            changes in proptest::collection::vec((0..120_usize, proptest::prelude::any::<u8>()), 0..6),
            length in 0..130_usize,
        ) {
            let mut bytes = greeting().encode();
            bytes.resize(length, 0);
            for (at, byte) in changes {
                bytes.get_mut(at).into_iter().for_each(|old| *old = byte);
            }
            while let Ok(Some(_)) = Greeting::decode(&mut bytes) {}
        }
    }

    #[test]
    fn a_wildcard_address_becomes_the_address_of_the_connection() {
        let heard: std::net::IpAddr = "10.0.0.7".parse().unwrap();
        for (told, expected) in [
            ("0.0.0.0:7", Some("10.0.0.7:7")),
            ("[::]:7", Some("10.0.0.7:7")),
            ("db2:7", Some("db2:7")),
            ("", None),
            ("db2", None),
        ] {
            assert_eq!(told_address(told, heard).map(|address| address.to_string()).as_deref(), expected);
        }
    }
}
