//! What the rule `db=` confines a user to, and how the user can still reach other databases.

use quorate_keyspace::{DatabaseSet, commands};

use super::rules::RuleError;
use super::selector::Selector;
use super::{Action, USER_BYTES_MAX, User};

impl User {
    /// A new user with these rules.
    ///
    /// # Errors
    /// The first wrong rule.
    pub fn of_rules(rules: &[impl AsRef<[u8]>]) -> Result<Self, RuleError> {
        // The text of `ACL LIST` is a little longer than the rules that have created the user.
        if rules.iter().map(|rule| rule.as_ref().len()).sum::<usize>() > 2 * USER_BYTES_MAX {
            return Err(RuleError::TooLong);
        }
        let mut user = Self::new();
        rules.iter().try_for_each(|rule| user.apply(rule.as_ref()))?;
        Ok(user)
    }

    /// The databases that a rule `db=` of this user names.
    pub fn named_databases(&self) -> DatabaseSet {
        let allowed = std::iter::once(&self.root).chain(&self.selectors).map(Selector::databases);
        allowed.filter(|databases| *databases != DatabaseSet::ALL).fold(DatabaseSet::NONE, DatabaseSet::and)
    }

    /// Whether the user may load, replace or delete functions. Functions belong to no database, and run with
    /// the permissions of their caller.
    pub fn may_change_functions(&self) -> bool {
        let mut changes =
            commands::all().filter(|spec| spec.is_write() && spec.name.starts_with("function|"));
        changes.any(|spec| self.check(&Action::of(spec.name, spec.categories()), &[]).is_ok())
    }
}
