//! Compares the users of the groups of a sharded cluster, because a change of users can succeed in one group
//! and fail in another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_basis::address::Address;
use quorate_resp::Frame;

use crate::cli::ask;

/// The users of one group, by name.
pub(super) type Users = BTreeMap<String, User>;

pub(super) struct User {
    /// All rules except the passwords.
    rules: Vec<String>,
    hashes: BTreeSet<String>,
}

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
pub(super) fn ask_for(server: &Address, wait: Duration) -> Option<Users> {
    let Ok(Frame::Array(lines)) = ask(server, &["ACL", "LIST"], wait) else { return None };
    lines.iter().map(|line| parse(&String::from_utf8_lossy(line.as_text()?))).collect()
}

/// Parses a line of `ACL LIST`.
fn parse(line: &str) -> Option<(String, User)> {
    let mut words = line.split(' ').skip(1).map(str::to_owned);
    let name = words.next()?;
    let (hashes, rules): (Vec<String>, Vec<String>) = words.partition(|word| word.starts_with('$'));
    Some((name, User { rules, hashes: hashes.into_iter().collect() }))
}

pub(super) fn compare(groups: &[&Users]) -> Comparison {
    let names: BTreeSet<&String> = groups.iter().flat_map(|users| users.keys()).collect();
    let mut found: BTreeMap<Difference, Vec<String>> = BTreeMap::new();
    for name in names {
        let versions = || groups.iter().map(|users| users.get(name));
        let differences =
            versions().flat_map(|one| versions().filter_map(move |other| difference(one, other)));
        if let Some(worst) = differences.min() {
            found.entry(worst).or_default().push(name.escape_debug().to_string());
        }
    }
    Comparison(found)
}

fn difference(one: Option<&User>, other: Option<&User>) -> Option<Difference> {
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

impl User {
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
        let groups: Vec<Users> =
            rules.iter().map(|rules| parse(&format!("user shop {rules}")).into_iter().collect()).collect();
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
