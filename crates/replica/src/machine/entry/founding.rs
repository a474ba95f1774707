//! The first entry of a cluster.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_keyspace::Placement;

use super::{PAYLOAD_FOUNDING, StateLimits};
use crate::bytes_read::{Malformed, Reader};

const FOUNDING_VERSION: u16 = 1;
/// The version of the founding entry in a sharded cluster. Other clusters keep version 1, so that older
/// binaries can still read their logs.
const FOUNDING_VERSION_OF_GROUPS: u16 = 2;

/// What all servers of a cluster must agree on before the first write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundingEntry {
    /// The secret seed of the key hashes.
    pub seed: u64,
    /// The limits of the state.
    pub limits: StateLimits,
    /// Which keys the cluster has.
    pub placement: Placement,
}

impl FoundingEntry {
    /// For a cluster without sharding.
    pub fn new(seed: u64, limits: StateLimits) -> Self {
        Self { seed, limits, placement: Placement::ALONE }
    }

    /// Decodes the payload behind its first byte.
    pub(super) fn parse(mut reader: Reader) -> Result<Self, Malformed> {
        let version = reader.u16()?;
        if ![FOUNDING_VERSION, FOUNDING_VERSION_OF_GROUPS].contains(&version) {
            return Err(Malformed("a founding entry of another version"));
        }
        let seed = reader.u64()?;
        let limits = StateLimits::parse(&mut reader)?;
        let mut placement = Placement::ALONE;
        if version == FOUNDING_VERSION_OF_GROUPS {
            let several = Placement::of_bytes([reader.u8()?, reader.u8()?]);
            placement = several.ok_or(Malformed("there is no such group"))?;
        }
        reader.end()?;
        Ok(Self { seed, limits, placement })
    }
}

/// Encodes the payload of a founding entry.
pub fn founding(FoundingEntry { seed, limits, placement }: &FoundingEntry) -> Bytes {
    let mut out = BytesMut::with_capacity(77);
    out.put_u8(PAYLOAD_FOUNDING);
    out.put_u16_le(if placement.is_alone() { FOUNDING_VERSION } else { FOUNDING_VERSION_OF_GROUPS });
    out.put_u64_le(*seed);
    for limit in limits.fields() {
        out.put_u64_le(limit);
    }
    if !placement.is_alone() {
        out.put_slice(&placement.to_bytes());
    }
    out.freeze()
}
