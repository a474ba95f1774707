//! What users may do, and changes to users.

use std::sync::Arc;

use quorate_keyspace::{Command, Permissions};

use super::Machine;
use super::entry::LoggedWrite;
use super::users::{Caller, DEFAULT_USER, UserChange};
use crate::command::{Reply, ReplyError};

impl Machine {
    /// The permissions for the commands inside a script; `None` if there is no script, or its user may do
    /// everything.
    pub(crate) fn script_permissions(
        &self,
        caller: &Caller,
        command: &Command,
    ) -> Option<Arc<dyn Permissions>> {
        if !command.runs_script() {
            return None;
        }
        let user = self.users.get(&caller.login().user)?;
        (!user.may_do_everything()).then(|| Arc::clone(user) as Arc<dyn Permissions>)
    }

    /// Whether the user may still run this read. [`Machine::is_allowed`] checks writes.
    pub(super) fn may_read(&self, caller: &Caller, command: &Command) -> bool {
        sabotage!(may_read());
        self.users.still_allow(caller, |user| user.allows(command))
    }

    /// Whether the user may still run this write. The server that received the write has already checked it,
    /// but perhaps with outdated permissions.
    pub(super) fn is_allowed(&self, caller: &Caller, write: &LoggedWrite) -> bool {
        sabotage!(is_allowed());
        self.users.still_allow(caller, |user| user.allows_write(write))
    }

    pub(super) fn change_users(&mut self, change: &UserChange) -> Reply {
        match change {
            UserChange::Set { is_first: true, .. } if self.users.changes() > 0 => Reply::NIL,
            UserChange::Set { name, rules, is_first } => {
                let users = Arc::make_mut(&mut self.users);
                let changed = users.set(name, rules);
                if *is_first && changed.is_ok() {
                    users.set(DEFAULT_USER, &["off"]).expect("a valid rule");
                }
                changed.map_or_else(|error| Reply::Error(ReplyError::WrongRule(error)), |()| Reply::OK)
            }
            UserChange::Delete(names) => {
                let deleted = Arc::make_mut(&mut self.users).delete(names);
                // A new user with the same name must not read the replies of the deleted user.
                self.sessions.close_of_users(&names.iter().map(|name| &name[..]).collect());
                Reply::integer(deleted as i64)
            }
        }
    }
}
