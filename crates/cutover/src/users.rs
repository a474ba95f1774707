//! Decides which users an import writes or deletes.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.
//!
//! The cluster remembers each user that a migration has copied, with a version: a checksum of the user's
//! rules on the source. So a later run can tell which users have changed or disappeared on the source, and
//! leaves alone the users that were created in the cluster.

use std::collections::BTreeMap;

/// The names of users, each with the version of its rules.
pub type UserVersions = BTreeMap<String, u32>;

/// A change to one user of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserStep {
    /// Give the user the rules of this version.
    Set(String, u32),
    /// Delete the user. The import copied it earlier, and the source has deleted it since.
    Delete(String),
}

/// Which users of the source a run writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserScope {
    /// Every user, even if it has not changed.
    All,
    /// The users that are new or have changed since they were copied.
    NewAndChanged,
    /// Only the users that were copied earlier and have changed since.
    Changed,
}

impl UserScope {
    /// The steps that bring the `copied` users up to date with `old`, the users of the source.
    pub fn steps(self, old: &UserVersions, copied: &UserVersions) -> Vec<UserStep> {
        sabotage!(user_steps(self, old, copied));
        let is_written = |name: &String, version: &u32| match self {
            Self::All => true,
            Self::NewAndChanged => copied.get(name) != Some(version),
            Self::Changed => copied.get(name).is_some_and(|known| known != version),
        };
        let deleted = copied.keys().filter(|name| !old.contains_key(*name)).cloned().map(UserStep::Delete);
        let written = old.iter().filter(|(name, version)| is_written(name, version));
        deleted.chain(written.map(|(name, version)| UserStep::Set(name.clone(), *version))).collect()
    }
}
