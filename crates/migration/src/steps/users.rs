//! Copies the users of the source, with their permissions and password hashes. [`UserScope`] decides which
//! users are copied. A user that the cluster refuses makes the run fail: after a cutover, its applications
//! could write to neither side.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use quorate_basis::wording::plural;
use quorate_cutover::{UserScope, UserStep, UserVersions};
use quorate_keyspace::mix;
use quorate_replica::machine::users::{RuleError, Users, joined};
use quorate_resp::Frame;

use super::live_migration::LiveMigration;
use crate::cluster::writer::Writer;
use crate::error_reply::Overtaken;
use crate::source::server::{Questions, Source, text};
use crate::{LOGIN, complain, print};

/// The name of the default user, which cannot be deleted.
const DEFAULT: &str = "default";
/// The most refused users in a message.
const REFUSALS_SHOWN: usize = 5;

/// The users that the cluster refuses, each with the reason.
type Refusals = BTreeMap<String, String>;

/// The users of the source.
pub(crate) struct SourceUsers {
    /// The rules of each user that can be copied.
    rules: BTreeMap<String, String>,
    /// The users that are not copied, each with the reason.
    staying: BTreeMap<String, &'static str>,
}

impl SourceUsers {
    pub(crate) fn read(source: &Source) -> anyhow::Result<Self> {
        let mut questions = Questions::open_to_any(source)?;
        let answer = questions.ask(&["ACL", "LIST"]).context("the users cannot be copied")?;
        let Frame::Array(lines) = answer else { bail!("no answer to ACL LIST") };
        let mut users = Self { rules: BTreeMap::new(), staying: BTreeMap::new() };
        for frame in &lines {
            let line = text(frame);
            let Some((name, rules)) = line.strip_prefix("user ").and_then(|rest| rest.split_once(' ')) else {
                bail!("no answer to ACL LIST: {line}");
            };
            let rules = in_own_words(rules, questions.version);
            if let Some(why) = reason_to_stay(name, &rules, own_user()) {
                users.staying.insert(name.to_owned(), why);
                continue;
            }
            // `text` has replaced some bytes, so the patterns would match other keys.
            if frame.as_text().is_some_and(|bytes| **bytes != *line.as_bytes()) {
                all_accepted(&[(name.to_owned(), "its name or a pattern is not UTF-8".to_owned())].into())?;
            }
            users.rules.insert(name.to_owned(), rules);
        }
        Ok(users)
    }

    /// The number of users besides the default user.
    pub(crate) fn others(&self) -> usize {
        self.rules.keys().chain(self.staying.keys()).filter(|name| *name != DEFAULT).count()
    }

    /// Fails if the cluster would refuse one of the users. Changes nothing.
    pub(crate) fn check(&self, live: &LiveMigration<'_>) -> anyhow::Result<()> {
        let refused = |(name, rules): (&String, &String)| {
            Some((name.clone(), check_user(name, rules, live.check_rule).err()?))
        };
        all_accepted(&self.rules.iter().filter_map(refused).collect())
    }

    fn versions(&self) -> UserVersions {
        let version = |rules: &str| rules.bytes().fold(1, |sum, byte| mix(sum ^ u64::from(byte))) as u32;
        self.rules.iter().map(|(name, rules)| (name.clone(), version(rules))).collect()
    }
}

/// The rules that mean in a cluster what `rules` mean on a source of this version.
fn in_own_words(rules: &str, version: (u32, u32)) -> String {
    // Valkey 9.1 lists `alldbs` for a user who may use every database. That is the default.
    let rules = rules.split(' ').filter(|rule| *rule != "alldbs");
    // Redis 6.0 has no rules for channels, and allows them all.
    rules.chain((version == (6, 0)).then_some("allchannels")).collect::<Vec<_>>().join(" ")
}

/// Tries the rules of one user as the cluster would, and says what is wrong.
fn check_user(name: &str, rules: &str, check_rule: fn(&[u8]) -> Result<(), RuleError>) -> Result<(), String> {
    // A server replaces the SHA-256 of a password by a hash of its own, which begins with `$`.
    let hashed =
        |rule: &str| rule.strip_prefix('#').map_or_else(|| rule.to_owned(), |hash| format!("${hash}"));
    let words: Vec<String> = ["reset"].into_iter().chain(rules.split(' ')).map(hashed).collect();
    let rules = joined(&words).ok_or("a selector lacks its closing parenthesis")?;
    let about = |rule: &[u8], why: String| format!("{}: {why}", String::from_utf8_lossy(rule));
    for rule in &rules {
        check_rule(rule).map_err(|error| about(rule, error.to_string()))?;
    }
    Users::default().check(name.as_bytes(), &rules).map_err(|(place, error)| {
        rules.get(place).map_or_else(|| error.to_string(), |rule| about(rule, error.to_string()))
    })
}

/// Fails if there is a refusal.
fn all_accepted(refusals: &Refusals) -> anyhow::Result<()> {
    if refusals.is_empty() {
        return Ok(());
    }
    let shown: Vec<String> =
        refusals.iter().take(REFUSALS_SHOWN).map(|(name, why)| format!("{name} ({why})")).collect();
    let more = if refusals.len() > shown.len() { ", …" } else { "" };
    bail!(
        "{} cannot be copied: {}{more}. Change or delete such users on the source, or migrate without --users \
         and create the users with ACL SETUSER",
        plural(refusals.len() as u64, "user"),
        shown.join(", ")
    )
}

fn own_user() -> &'static str {
    LOGIN.get().map_or(DEFAULT, |login| &login.user)
}

/// Copies the users at the start of a run. Returns the scope of the users that the cutover must copy again,
/// or `None` if the migration includes no users.
///
/// Without `--users`, a run only follows the changes to those users that an earlier run has copied.
pub(super) fn copy_users(
    live: &LiveMigration<'_>,
    source: &Source,
    writer: &Writer,
) -> anyhow::Result<Option<UserScope>> {
    let copied = copied_users(writer)?;
    if !live.copies_users {
        let has_users = copied.iter().any(|users| !users.is_empty());
        if has_users {
            write_users(writer, &SourceUsers::read(source)?, copied, UserScope::Changed)?;
        }
        return Ok(has_users.then_some(UserScope::Changed));
    }
    let old = SourceUsers::read(source)?;
    for (name, why) in &old.staying {
        complain(&format!("the user {name} of the cluster stays as it is, because {why}"));
    }
    old.check(live)?;
    write_users(writer, &old, copied, UserScope::All)?;
    print(format!("copied {}\n", plural(old.rules.len() as u64, "user")))?;
    name_other_users(writer, &old)?;
    Ok(Some(UserScope::NewAndChanged))
}

/// Copies the changes to users since [`copy_users`].
pub(super) fn update_users(source: &Source, writer: &Writer, scope: UserScope) -> anyhow::Result<()> {
    write_users(writer, &SourceUsers::read(source)?, copied_users(writer)?, scope)
}

/// For each group, the users that the migration has copied into it.
fn copied_users(writer: &Writer) -> anyhow::Result<Vec<UserVersions>> {
    let (now, run) = writer.position().context("there is no import")?;
    let of_group = |group| {
        let moves = writer.step(group, &["LOOK"]).map_err(|trouble| trouble.why)?;
        let own = moves.into_iter().find(|known| known.it.number == now.number && known.it.run == run);
        Ok(own.ok_or(Overtaken)?.users)
    };
    (0..writer.count()).map(of_group).collect()
}

/// Writes the users that `scope` selects to all groups. Fails afterwards if a group has refused a user.
fn write_users(
    writer: &Writer,
    old: &SourceUsers,
    copied: Vec<UserVersions>,
    scope: UserScope,
) -> anyhow::Result<()> {
    let (versions, mut refusals) = (old.versions(), Refusals::new());
    for (group, mut copied) in copied.into_iter().enumerate() {
        copied.retain(|name, _| !old.staying.contains_key(name) && name != own_user());
        for step in scope.steps(&versions, &copied) {
            match step {
                UserStep::Delete(name) => {
                    if let Err(why) = send_user(writer, group, &name, &["DELETE"])? {
                        bail!("the user {name} is outdated, and cannot be deleted in the cluster: {why}");
                    }
                }
                UserStep::Set(name, version) => {
                    let version = version.to_string();
                    let words: Vec<&str> =
                        ["SET", &version, "reset"].into_iter().chain(old.rules[&name].split(' ')).collect();
                    // An earlier copy of a refused user stays. Without it, a cutover without `--users` would
                    // not know that the user is missing.
                    if let Err(why) = send_user(writer, group, &name, &words)? {
                        refusals.insert(name, why);
                    }
                }
            }
        }
    }
    all_accepted(&refusals)
}

/// Sends one change of a user to one group. The inner error is the reason why the group refuses this user.
fn send_user(
    writer: &Writer,
    group: usize,
    name: &str,
    change: &[&str],
) -> anyhow::Result<Result<(), String>> {
    let (now, run) = writer.position().context("there is no import")?;
    let (number, run) = (now.number.to_string(), run.to_string());
    let answer =
        writer.send_step(group, &[&["USER", &number, &run, now.phase.name(), name], change].concat())?;
    if let Frame::Error(why) = &answer {
        return Ok(Err(String::from_utf8_lossy(why).into_owned()));
    }
    if answer == Frame::Null { bail!(Overtaken) } else { Ok(Ok(())) }
}

/// Warns about users that only the cluster has. They can be left over from a rehearsal, and nothing deletes
/// them.
fn name_other_users(writer: &Writer, old: &SourceUsers) -> anyhow::Result<()> {
    // The user of the import may lack the permission for this.
    let Some(Frame::Array(names)) = writer.send_to(0, &[vec!["ACL", "USERS"]])?.pop() else { return Ok(()) };
    let is_other = |name: &String| {
        !old.rules.contains_key(name)
            && !old.staying.contains_key(name)
            && ![DEFAULT, own_user()].contains(&&**name)
    };
    let others: Vec<String> = names.iter().map(text).filter(is_other).collect();
    if !others.is_empty() {
        complain(&format!(
            "the cluster also has users that the source does not have: {}. If they are not needed, delete \
             them with ACL DELUSER",
            others.join(", ")
        ));
    }
    Ok(())
}

/// Why the cluster's user must not be replaced by the source's user of this name. `own` is the user of the
/// import.
fn reason_to_stay(name: &str, rules: &str, own: &str) -> Option<&'static str> {
    let is_open = rules.split(' ').any(|rule| rule == "nopass");
    match name {
        name if name == own => Some("the import uses it"),
        "default" if is_open => Some("the user of that name on the source needs no password"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_of_redis_6_0_keeps_all_channels() {
        assert_eq!(in_own_words("on ~* +@all", (6, 0)), "on ~* +@all allchannels");
        assert_eq!(in_own_words("on ~* resetchannels +@all", (6, 2)), "on ~* resetchannels +@all");
    }

    #[test]
    fn a_user_is_tried_before_the_copy() {
        let check = |rules: &str| check_user("bob", rules, |_| Ok(()));
        let rules = format!("on sanitize-payload #{} ~* +@all (~a -@all +@array)", "0".repeat(64));
        assert_eq!(check(&rules), Ok(()));
        for rule in ["-@nothing", "db=16"] {
            assert!(check(&format!("on {rule}")).unwrap_err().starts_with(rule));
        }
    }

    #[test]
    fn a_copy_opens_no_cluster_and_locks_no_one_out() {
        assert!(reason_to_stay("default", "on nopass ~* &* +@all", "admin").is_some());
        assert!(reason_to_stay("default", "on #00 ~* &* +@all", "default").is_some());
        assert!(reason_to_stay("default", "on #00 ~* &* +@all", "admin").is_none());
        assert!(reason_to_stay("bob", "on nopass ~* &* +@all", "default").is_none());
    }
}
