//! What a membership stores for each member besides its vote: its data directory and its address. Raft
//! carries this information as bytes that it does not interpret.
//!
//! Little-endian: version (1): 1; incarnation (8); length of the address (1), the address as text.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_raft::{MEMBER_INFO_BYTES_MAX, Membership, NodeId};
use quorate_storage::{Founder, Incarnation};

use crate::bytes_read::{Malformed, Reader};

/// The most bytes of an address.
pub const ADDRESS_BYTES_MAX: usize = 255;

const VERSION: u8 = 1;
const _: () = assert!(1 + 8 + 1 + ADDRESS_BYTES_MAX <= MEMBER_INFO_BYTES_MAX);

/// The data directory and the address of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// Identifies the member's data directory. Replies from another directory with the same node id do not
    /// count.
    pub incarnation: Incarnation,
    /// The address of its peer port; empty if only `--peers` names it.
    pub address: Box<str>,
}

impl MemberInfo {
    /// # Panics
    /// If the address is longer than [`ADDRESS_BYTES_MAX`], which is checked when the address is received.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(10 + self.address.len());
        out.put_u8(VERSION);
        out.put_u64_le(self.incarnation.0);
        out.put_u8(u8::try_from(self.address.len()).expect("an address within its limit"));
        out.put_slice(self.address.as_bytes());
        out.freeze()
    }

    /// # Errors
    /// If the bytes are malformed.
    pub fn parse(bytes: &Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes.clone());
        if reader.u8()? != VERSION {
            return Err(Malformed("member information of another version"));
        }
        let incarnation = Incarnation(reader.u64()?);
        let length = usize::from(reader.u8()?);
        let address = reader.take(length)?;
        reader.end()?;
        let address = std::str::from_utf8(&address).map_err(|_| Malformed("an address that is not text"))?;
        Ok(Self { incarnation, address: address.into() })
    }

    /// The information about `id`, if it is a member and its information is valid.
    pub fn of(membership: &Membership, id: NodeId) -> Option<Self> {
        Self::parse(membership.info(id)?).ok()
    }
}

/// The data directory of a member, like [`MemberInfo::of`], but without reading the address: this runs for
/// every message.
pub(crate) fn incarnation_of(membership: &Membership, id: NodeId) -> Option<Incarnation> {
    let info = membership.info(id)?;
    let (version, rest) = info.split_first()?;
    let (incarnation, _) = rest.split_first_chunk()?;
    (*version == VERSION).then(|| Incarnation(u64::from_le_bytes(*incarnation)))
}

/// The first bytes of the information about a member with this directory, whatever its address is.
pub(crate) fn prefix(incarnation: Incarnation) -> Bytes {
    let mut out = BytesMut::with_capacity(9);
    out.put_u8(VERSION);
    out.put_u64_le(incarnation.0);
    out.freeze()
}

/// The first membership of a cluster: all founding members vote, and only `--peers` knows their addresses.
pub(crate) fn founding_membership(members: &[Founder]) -> Membership {
    let voters = members.iter().map(|member| member.id).collect();
    members.iter().fold(Membership::simple(voters), |membership, member| {
        let info = MemberInfo { incarnation: member.incarnation, address: "".into() };
        membership.with_info(member.id, info.to_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_information_survives_a_round_trip_and_truncated_bytes_are_rejected() {
        let info = MemberInfo { incarnation: Incarnation(7), address: "[::1]:7379".into() };
        let bytes = info.to_bytes();
        assert_eq!(MemberInfo::parse(&bytes), Ok(info.clone()));
        let id = NodeId::new(1).unwrap();
        let membership = Membership::simple([id].into()).with_info(id, info.to_bytes());
        assert_eq!(incarnation_of(&membership, id), Some(info.incarnation));
        for length in 0..bytes.len() {
            assert!(MemberInfo::parse(&bytes.slice(..length)).is_err(), "{length} bytes");
        }
    }
}
