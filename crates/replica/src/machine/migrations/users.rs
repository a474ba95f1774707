//! The users that an import copies. Like the keys, these users can be written only by the current run of the
//! migration, and only before the cutover. Otherwise, a run that was suspended could bring back old passwords
//! and deleted users.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use bytes::Bytes;
use quorate_cutover::{Migration, Phase, UserVersions};

use super::Machine;
use crate::command::{Reply, ReplyError};
use crate::machine::users::UserChange;

/// The most users that all migrations together can copy. All servers must have the same limit, so it never
/// changes.
pub(super) const COPIED_USERS_MAX: usize = 65_536;

/// A step that writes or deletes one user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserCopy {
    /// Identifies the migration ([`Migration::number`]).
    pub number: u64,
    /// The run that asks for it.
    pub run: u64,
    /// The phase that the run expects. A run copies users once more during the cutover, and a late step must
    /// not undo that.
    pub phase: Phase,
    /// The name of the user.
    pub name: String,
    /// The version of the user on the source, and its rules. `None` deletes the user, if this migration has
    /// copied it.
    pub content: Option<(u32, Vec<Bytes>)>,
}

impl UserCopy {
    fn is_legal(&self, it: &Migration) -> bool {
        sabotage!(may_copy_user());
        it.run == self.run && it.phase == self.phase && it.phase < Phase::TakenOver
    }
}

impl Machine {
    /// The users that the migration with this number has copied.
    pub fn copied_users(&self, number: u64) -> Option<&UserVersions> {
        self.moves.position(number).map(|place| &self.moves.all[place].users)
    }

    /// Writes or deletes a copied user. Returns nil and changes nothing if the run or the phase has changed
    /// in the meantime.
    pub(super) fn copy_user(&mut self, copy: &UserCopy) -> Reply {
        let place =
            self.moves.position(copy.number).filter(|place| copy.is_legal(&self.moves.all[*place].it));
        let Some(place) = place else { return Reply::NIL };
        let name = Bytes::copy_from_slice(copy.name.as_bytes());
        let Some((version, rules)) = &copy.content else {
            if self.moves.all[place].users.remove(&copy.name).is_some() {
                self.change_users(&UserChange::Delete(vec![name]));
            }
            return Reply::OK;
        };
        let count: usize = self.moves.all.iter().map(|known| known.users.len()).sum();
        if count >= COPIED_USERS_MAX && !self.moves.all[place].users.contains_key(&copy.name) {
            return Reply::Error(ReplyError::ImportRefused(format!(
                "imports have copied {COPIED_USERS_MAX} users, which is the limit: create the others with ACL SETUSER"
            )));
        }
        let reply = self.change_users(&UserChange::Set { name, rules: rules.clone(), is_first: false });
        if reply == Reply::OK {
            // If two sources have a user with this name, only the migration that copied the user last may
            // delete it.
            for known in &mut self.moves.all {
                known.users.remove(&copy.name);
            }
            self.moves.all[place].users.insert(copy.name.clone(), *version);
        }
        reply
    }
}

/// Each name and its version, all separated by spaces. A name contains no space.
pub(super) fn to_text(users: &UserVersions) -> String {
    users.iter().map(|(name, version)| format!("{name} {version}")).collect::<Vec<_>>().join(" ")
}
