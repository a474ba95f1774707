//! What users may do, and changes to users.

use std::sync::Arc;

use quorate_keyspace::{Command, Permissions};

use super::Machine;
use super::entry::LoggedWrite;
use super::users::{Caller, DEFAULT_USER, RuleError, UserChange, level_of_categories, level_of_rules};
use crate::command::{Reply, ReplyError};

impl Machine {
    /// The permissions for the commands inside a script, and for the keys of an index. `None` if the command
    /// has neither, or its user may do everything.
    pub(crate) fn script_permissions(
        &self,
        caller: &Caller,
        command: &Command,
    ) -> Option<Arc<dyn Permissions>> {
        if !command.checks_permissions() {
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
        self.users.still_allow(caller, |user| user.allows_write(write, self.level))
    }

    pub(super) fn change_users(&mut self, change: &UserChange) -> Reply {
        match change {
            UserChange::Set { is_first: true, .. } if self.users.changes() > 0 => Reply::NIL,
            // A server of an older version does not know the category, and so does not change the user.
            UserChange::Set { rules, .. } if level_of_categories(rules) > self.level => {
                Reply::Error(ReplyError::WrongRule(RuleError::UnknownCommand))
            }
            // Likewise for a rule for databases.
            UserChange::Set { rules, .. } if level_of_rules(rules) > self.level => {
                Reply::Error(ReplyError::WrongRule(RuleError::Syntax))
            }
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

#[cfg(test)]
mod tests {
    use quorate_keyspace::levels::{LEVEL_OF_MODULE_TYPES, LEVEL_OF_MORE_CATEGORIES};
    use quorate_storage::ClusterId;

    use super::*;

    #[test]
    fn a_rule_names_a_category_only_when_all_servers_know_it() {
        let older = ["+@bloom", "-@JSON", "(~a +@bloom)"].map(|rule| (rule, LEVEL_OF_MODULE_TYPES));
        let newer =
            ["-@array", "+@search", "-@timeseries", "-@cuckoo", "-@cms", "-@topk", "(+@json -@TDIGEST)"];
        for (rule, level) in older.into_iter().chain(newer.map(|rule| (rule, LEVEL_OF_MORE_CATEGORIES))) {
            let mut machine = Machine::new(ClusterId::new(7).unwrap());
            let change =
                UserChange::Set { name: "u".into(), rules: vec!["on".into(), rule.into()], is_first: false };
            machine.level = level - 1;
            let unknown = Reply::Error(ReplyError::WrongRule(RuleError::UnknownCommand));
            assert_eq!((machine.change_users(&change), machine.users.changes()), (unknown, 0));
            machine.level = level;
            assert_eq!((machine.change_users(&change), machine.users.changes()), (Reply::OK, 1));
        }
    }
}
