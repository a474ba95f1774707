//! The hash of a key, and the function from which all digests are built.
//!
//! **Both are part of the format of the log and of snapshots.**

use siphasher::sip::SipHasher13;

/// Spreads every bit of its input over all bits of its output (the last steps of `splitmix64`). The function
/// is a bijection, so a sum of its results is a digest that does not depend on the order of the inputs.
pub fn mix(input: u64) -> u64 {
    let mut bits = input.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Gives each key its hash, which determines its key table. All servers use the same secret seed, so that
/// `SCAN` can continue on another server, and clients cannot choose keys with equal hashes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hasher(SipHasher13);

impl Hasher {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SipHasher13::new_with_keys(mix(seed), mix(!seed)))
    }

    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        self.0.hash(key)
    }
}
