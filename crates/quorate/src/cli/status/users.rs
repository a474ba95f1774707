//! What `quorate status` says about users: which of them can leave their database, and which differ between
//! the groups of a sharded cluster, because a change of users can succeed in one group and fail in another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_keyspace::DatabaseSet;
use quorate_replica::machine::users::User;
use quorate_resp::Frame;

use crate::cli::ask;
use crate::cli::user_list::UserList;

/// The most users that the note on functions names.
const NAMES_MAX: usize = 10;

/// How a user differs between two groups, the most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    /// The user has different rules, or is missing in one group.
    Rules,
    Passwords,
    /// The passwords were hashed with different salts, so they cannot be compared. Versions before 0.3.0
    /// chose a salt in each group.
    Salts,
}

/// The names of the users with each kind of difference. The comparison contains no password hashes.
pub(super) struct Comparison(BTreeMap<Difference, Vec<String>>);

/// The users of this server. `None` if this client may not see them.
pub(super) fn ask_for(server: &Address, wait: Duration) -> Option<UserList> {
    let reply = ask(server, &["ACL", "LIST"], wait).ok().filter(|it| matches!(it, Frame::Array(_)))?;
    Some(UserList::parse(&reply))
}

/// A note if users with the rule `db=` may change functions.
pub(super) fn note_on_functions(users: &UserList) -> Option<String> {
    let can_leave = |user: &User| {
        user.is_on() && user.named_databases() != DatabaseSet::NONE && user.may_change_functions()
    };
    let names = users.iter().filter(|(_, user)| can_leave(user));
    let mut names = Vec::from_iter(names.map(|(name, _)| name.escape_debug().to_string()));
    if names.len() > NAMES_MAX {
        let others = names.split_off(NAMES_MAX);
        names.push(format!("and {} more", others.len()));
    }
    (!names.is_empty()).then(|| {
        format!(
            "These users are confined to a database, but can replace the functions that other applications call: {}. \
             To forbid that: ACL SETUSER NAME -function",
            names.join(", ")
        )
    })
}

pub(super) fn compare(groups: &[&UserList]) -> Comparison {
    let names: BTreeSet<&str> = groups.iter().flat_map(|users| users.iter()).map(|(name, _)| name).collect();
    let mut found: BTreeMap<Difference, Vec<String>> = BTreeMap::new();
    for name in names {
        let versions = Vec::from_iter(groups.iter().map(|users| users.get(name).map(Parts::of)));
        let versions = || versions.iter().map(Option::as_ref);
        let differences =
            versions().flat_map(|one| versions().filter_map(move |other| difference(one, other)));
        if let Some(worst) = differences.min() {
            found.entry(worst).or_default().push(name.escape_debug().to_string());
        }
    }
    Comparison(found)
}

fn difference(one: Option<&Parts<'_>>, other: Option<&Parts<'_>>) -> Option<Difference> {
    match (one, other) {
        (Some(one), Some(other)) if one.rules != other.rules => Some(Difference::Rules),
        (Some(one), Some(other)) if one.hashes == other.hashes => None,
        (Some(one), Some(other))
            if one.hashes.len() != other.hashes.len() || one.salts() == other.salts() =>
        {
            Some(Difference::Passwords)
        }
        (Some(_), Some(_)) => Some(Difference::Salts),
        (Some(_), None) | (None, Some(_)) => Some(Difference::Rules),
        (None, None) => None,
    }
}

/// The parts of a user that are compared.
struct Parts<'a> {
    /// All rules except the passwords.
    rules: Vec<Vec<u8>>,
    hashes: BTreeSet<&'a str>,
}

impl<'a> Parts<'a> {
    fn of(user: &'a User) -> Self {
        let rules = user.rules().into_iter().filter(|rule| !rule.starts_with(b"$")).collect();
        Self { rules, hashes: user.passwords().iter().map(|hash| &**hash).collect() }
    }

    /// The beginning of each hash: its cost and its salt.
    fn salts(&self) -> BTreeSet<&str> {
        self.hashes.iter().filter_map(|hash| Some(hash.rsplit_once('$')?.0)).collect()
    }
}

impl Comparison {
    /// Whether it is certain that the groups have different users.
    pub(super) fn differ(&self) -> bool {
        self.0.keys().any(|difference| *difference != Difference::Salts)
    }

    /// One line for each kind of difference.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        const SET_AGAIN: &str = "Set them again through a proxy: ACL SETUSER NAME resetpass >PASSWORD";
        self.0.iter().map(|(difference, names)| {
            let names = names.join(", ");
            match difference {
                Difference::Rules => format!(
                    "These users differ between the groups: {names}. Send their last ACL SETUSER or ACL DELUSER again, through a proxy"
                ),
                Difference::Passwords => format!("The passwords of these users differ between the groups: {names}. {SET_AGAIN}"),
                Difference::Salts => format!(
                    "The passwords of these users cannot be compared, because the groups have hashed them with different salts: {names}. {SET_AGAIN}"
                ),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How the user `shop` differs if the groups have these rules for it.
    fn compared(rules: &[&str]) -> Vec<Difference> {
        let list =
            |rules: &&str| UserList::parse(&Frame::Array(vec![Frame::bulk(format!("user shop {rules}"))]));
        let groups = Vec::from_iter(rules.iter().map(list));
        compare(&groups.iter().collect::<Vec<_>>()).0.into_keys().collect()
    }

    #[test]
    fn passwords_are_compared_if_they_have_the_same_salt() {
        assert_eq!(compared(&["on $salt$a $salt$b +get", "on $salt$b $salt$a +get"]), []);
        assert_eq!(compared(&["on $salt$a +get", "on $salt$b +get"]), [Difference::Passwords]);
        assert_eq!(compared(&["on $salt$a +get", "on $other$b +get"]), [Difference::Salts]);
        assert_eq!(compared(&["on $salt$a +get", "on $other$b $other$c +get"]), [Difference::Passwords]);
        assert_eq!(
            compared(&["on $other$a +get", "on $salt$a +get", "on $salt$b +get"]),
            [Difference::Passwords]
        );
        assert_eq!(compared(&["on $salt$a +get", "on $salt$b +set"]), [Difference::Rules]);
    }
}
