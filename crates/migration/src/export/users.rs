//! Warns when a user of the cluster changes while migrating back, because users are not replicated to the
//! source.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use quorate_resp::Frame;

use crate::cluster::connection::Cluster;
use crate::complain;
use crate::error_reply::ErrorClass;

/// The time between two checks of the users.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The rules of each user.
pub(super) type Users = BTreeMap<String, String>;

async fn users(cluster: &Cluster) -> anyhow::Result<Users> {
    let Frame::Array(lines) = cluster.ask(&["ACL", "LIST"]).await? else { bail!("no answer to ACL LIST") };
    let user = |line: &Frame| {
        let line = String::from_utf8_lossy(line.as_text()?).into_owned();
        let (name, rules) = line.strip_prefix("user ")?.split_once(' ')?;
        Some((name.to_owned(), rules.to_owned()))
    };
    Ok(lines.iter().filter_map(user).collect())
}

/// Checks the users periodically. Returns only if the export lacks the permission for `ACL LIST`.
pub(super) async fn watch(cluster: Cluster) {
    let mut known: Option<Users> = None;
    loop {
        match users(&cluster).await {
            Ok(users) => {
                for name in known.iter().flat_map(|known| changed(known, &users)) {
                    complain(&format!(
                        "the user {name} has changed. The source does not receive this change: change the \
                         user there, too, with ACL SETUSER or ACL DELUSER"
                    ));
                }
                known = Some(users);
            }
            Err(error) if ErrorClass::of(&error) == Some(ErrorClass::NoPermission) => {
                return complain(&format!("changes of users cannot be reported: {error:#}"));
            }
            // The task that follows the keys reports the same failure.
            Err(_) => {}
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The users that were added, changed or deleted.
fn changed<'a>(before: &'a Users, after: &'a Users) -> impl Iterator<Item = &'a String> {
    let is_other = |(name, rules): &(&String, &String)| before.get(*name) != Some(*rules);
    let gone = before.keys().filter(|name| !after.contains_key(*name));
    after.iter().filter(is_other).map(|(name, _)| name).chain(gone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_changed_and_deleted_users_are_named() {
        let users = |texts: &[(&str, &str)]| -> Users {
            texts.iter().map(|(name, rules)| ((*name).to_owned(), (*rules).to_owned())).collect()
        };
        let before = users(&[("default", "on"), ("alice", "on #1"), ("bob", "on")]);
        let after = users(&[("default", "on"), ("alice", "on #2"), ("carol", "on")]);
        assert_eq!(changed(&before, &after).collect::<Vec<_>>(), ["alice", "carol", "bob"]);
        assert_eq!(changed(&after, &after).count(), 0);
    }
}
