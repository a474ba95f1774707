//! Adding an application: one entry creates its user, and sets the limits of its database.
//!
//! The entry runs only while the database is free, so two applications never get the same database, and an
//! eviction policy never applies to the keys of another application. It also names the number of changes to
//! users that its sender has seen. So an entry that arrives late cannot bring back a deleted user.

use std::sync::Arc;

use bytes::Bytes;
use quorate_keyspace::DatabaseLimits;

use super::Machine;
use super::users::{RuleError, User, level_of_rules};
use crate::command::{Reply, ReplyError};

/// The arguments of `ACL ADDUSER`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Application {
    /// The name of its user.
    pub name: Bytes,
    /// The rules of `ACL SETUSER` for that user, with hashes in place of passwords.
    pub rules: Vec<Bytes>,
    /// The number of its database.
    pub database: u8,
    /// The settings that the database gets.
    pub limits: DatabaseLimits,
    /// The number of changes to users so far, as the sender knows it.
    pub users_version: u64,
}

impl Machine {
    /// Replies `OK` if the application exists afterwards, and the version of the users if the entry names
    /// another version. Never changes a user that exists.
    pub(super) fn add_application(&mut self, application: &Application) -> Reply {
        let Application { name, rules, database, limits, users_version } = application;
        // A server of a later version may know more categories.
        if level_of_rules(rules) > self.level {
            return Reply::Error(ReplyError::WrongRule(RuleError::UnknownCommand));
        }
        let user = match User::of_rules(rules) {
            Ok(user) => user,
            Err(error) => return Reply::Error(ReplyError::WrongRule(error)),
        };
        if let Some(existing) = self.users.get(name) {
            let is_same =
                existing.rules() == user.rules() && self.keyspace.limit_table().of(*database) == *limits;
            let name = name.escape_ascii();
            let why = format!("the user {name} exists, with other rules or other limits of its database");
            return if is_same { Reply::OK } else { Reply::Error(ReplyError::ApplicationRefused(why)) };
        }
        if let Some(why) = self.use_of_database(*database, *limits) {
            let why = format!("database {database} is not free: {why}");
            return Reply::Error(ReplyError::ApplicationRefused(why));
        }
        if !self.has_users_version(*users_version) {
            return Reply::integer(self.users.changes().cast_signed());
        }
        if let Err(error) = Arc::make_mut(&mut self.users).set(name, rules) {
            return Reply::Error(ReplyError::WrongRule(error));
        }
        self.keyspace.set_limits(*database, *limits);
        Reply::OK
    }

    /// Why this database is not free. Settings that equal `limits` are no reason, because `databases set` may
    /// have reached a group before the application has.
    fn use_of_database(&self, database: u8, limits: DatabaseLimits) -> Option<String> {
        sabotage!(use_of_database());
        if let Some((name, _)) = self.users.iter().find(|(_, user)| user.named_databases().contains(database))
        {
            return Some(format!("the user {} has it", name.escape_ascii()));
        }
        let settings = self.keyspace.limit_table().of(database);
        let is_here = self.keyspace.placement().has_database(database);
        let reasons = [
            (settings != DatabaseLimits::default() && settings != limits, "it has a limit or a policy"),
            (self.keyspace.keys_in(database) > 0, "it has keys"),
            (is_here && self.keyspace.index_definitions(database).next().is_some(), "it has a search index"),
            (is_here && self.keyspace.imported().contains(database), "an import writes to it"),
        ];
        reasons.into_iter().find(|(holds, _)| *holds).map(|(_, why)| why.to_owned())
    }

    fn has_users_version(&self, version: u64) -> bool {
        sabotage!(has_users_version());
        self.users.changes() == version
    }
}

#[cfg(test)]
mod tests {
    use quorate_keyspace::EvictionPolicy;

    use super::*;
    use crate::machine::entry::{LoggedWrite, encode_write};

    #[test]
    fn the_encoding_in_the_log_never_changes() {
        let limits = DatabaseLimits { bytes_max: 6, policy: Some(EvictionPolicy::NoEviction) };
        let application =
            Application { name: "a".into(), rules: vec!["on".into()], database: 5, limits, users_version: 7 };
        let bytes = encode_write(&LoggedWrite::AddApplication(Box::new(application)));
        let hexadecimal = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
        assert_eq!(hexadecimal, "2f050106000000000000000700000000000000010000006101000000020000006f6e");
    }
}
