//! The item of a batch that evicts a key.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_keyspace::DATABASES;

use super::{ITEM_EVICT, ITEM_EVICT_BY_OWN_POLICY};
use crate::bytes_read::{Malformed, Reader};

/// A key that the leader has chosen for eviction. It is removed only if it still has this version, and if
/// the policy of its database still allows that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Victim {
    /// The number of the database.
    pub database: u8,
    /// The key.
    pub key: Bytes,
    /// The version that the leader has seen.
    pub version: u64,
    /// The leader has followed the database's own policy, and not its setting `--memory-policy`.
    pub is_by_own_policy: bool,
}

impl Victim {
    /// The item for a batch.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(1 + 1 + 8 + 4 + self.key.len());
        out.put_u8(if self.is_by_own_policy { ITEM_EVICT_BY_OWN_POLICY } else { ITEM_EVICT });
        out.put_u8(self.database);
        out.put_u64_le(self.version);
        out.put_u32_le(u32::try_from(self.key.len()).expect("a key is bounded far below 4 GiB"));
        out.put_slice(&self.key);
        out.freeze()
    }

    /// Reads the item after its first byte.
    pub(super) fn parse(reader: &mut Reader, is_by_own_policy: bool) -> Result<Self, Malformed> {
        let database = reader.u8()?;
        if usize::from(database) >= DATABASES {
            return Err(Malformed("a key of an unknown database"));
        }
        let version = reader.u64()?;
        Ok(Self { database, key: reader.bytes()?, version, is_by_own_policy })
    }
}
