//! The part of the room for scripts and libraries that each user takes.
//!
//! A user may take half of the room that the other users leave, so some room is always left. A script
//! belongs to the user who has loaded it first. A script that was loaded while no database had a limit
//! belongs to no one, and counts like the scripts of another user.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use super::{SCRIPTS_BYTES_MAX, name_of};
use crate::basics::hashing::mix;

/// Identifies a user by a hash of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScriptOwner(pub(super) NonZeroU64);

impl ScriptOwner {
    /// The user with this name.
    pub fn named(user: &[u8]) -> Self {
        let hash = name_of(user).iter().fold(0, |sum, byte| mix(sum ^ u64::from(*byte)));
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN))
    }
}

/// The accounted memory of each owner's scripts and libraries.
#[derive(Clone, Default)]
pub(super) struct Shares(BTreeMap<ScriptOwner, u64>);

impl Shares {
    pub(super) fn add(&mut self, owner: Option<ScriptOwner>, bytes: u64) {
        owner.into_iter().for_each(|owner| *self.0.entry(owner).or_default() += bytes);
    }

    pub(super) fn remove(&mut self, owner: Option<ScriptOwner>, bytes: u64) {
        if let Some((owner, before)) = owner.and_then(|owner| self.0.remove_entry(&owner))
            && before > bytes
        {
            self.0.insert(owner, before - bytes);
        }
    }

    /// Whether this owner may add `more_bytes`, if all scripts that cannot be forgotten have `all_bytes`.
    pub(super) fn allow(&self, owner: Option<ScriptOwner>, more_bytes: u64, all_bytes: u64) -> bool {
        let Some(owner) = owner else { return true };
        let own_bytes = self.0.get(&owner).copied().unwrap_or(0);
        2 * (own_bytes + more_bytes) <= SCRIPTS_BYTES_MAX.saturating_sub(all_bytes.saturating_sub(own_bytes))
    }
}

/// The digest of a script or library with its owner.
pub(super) fn digest_with(owner: Option<ScriptOwner>, digest: u64) -> u64 {
    owner.map_or(digest, |owner| mix(digest ^ owner.0.get()))
}
