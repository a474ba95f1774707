//! Sharding: which group of servers has a key. Database 0 is spread over all groups by the slots of Redis
//! Cluster, unless the cluster keeps it *whole*. Every other database is whole: it lies entirely in one
//! group.

mod group_reply;
mod sharding;

pub use group_reply::GroupReply;
pub use sharding::{Home, Placement, Sharding};

/// The number of slots in Redis Cluster.
pub const SLOTS: u16 = 16_384;
/// The most groups of one cluster.
pub const GROUPS_MAX: u8 = 16;
/// The key in which an import stores how far it has come. Each group has its own key of this name.
pub const IMPORT_RECORD: &str = "quorate:import";
/// An import builds a large value under a temporary key: this name, or this name followed by the final key.
/// In the second case, both keys have the same slot.
pub const IMPORT_PART: &str = "quorate:import:";

/// CRC-16/XMODEM of each byte.
static CRC: [u16; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < table.len() {
        let (mut crc, mut bit) = ((byte as u16) << 8, 0);
        while bit < 8 {
            crc = crc << 1 ^ if crc >> 15 == 1 { 0x1021 } else { 0 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

/// The slot of a key in database 0, or of a channel. If the key has a `{tag}`, only the tag is hashed.
pub fn slot_of(key: &[u8]) -> u16 {
    let hashed = tag_of(key).unwrap_or(key);
    hashed.iter().fold(0, |crc, byte| crc << 8 ^ CRC[usize::from((crc >> 8) as u8 ^ byte)]) % SLOTS
}

/// The text between the first `{` of a key and the next `}`, unless it is empty.
#[inline]
pub(crate) fn tag_of(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    rest.iter().position(|byte| *byte == b'}').filter(|length| *length > 0).map(|length| &rest[..length])
}

/// Whether each group has a key with this name, in every database.
pub fn is_in_each_group(key: &[u8]) -> bool {
    key == IMPORT_RECORD.as_bytes() || key == IMPORT_PART.as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first key is the example in the specification of Redis Cluster.
    #[test]
    fn slots_are_those_of_redis() {
        assert_eq!([&b"123456789"[..], b"foo", b"{foo}.bar", b""].map(slot_of), [0x31c3, 12_182, 12_182, 0]);
        assert_ne!(slot_of(b"{}{foo}"), slot_of(b"foo"));
    }
}
