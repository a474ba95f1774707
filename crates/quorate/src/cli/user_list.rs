//! The users of one group, as a tool reads them from `ACL LIST`.

use std::collections::BTreeMap;

use quorate_replica::machine::users::{User, joined};
use quorate_resp::Frame;

/// Users by name.
pub(super) struct UserList(BTreeMap<String, User>);

impl UserList {
    /// Parses the reply to `ACL LIST`. Leaves out a user with rules of a later version.
    pub(super) fn parse(reply: &Frame) -> Self {
        let parse = |line: &Frame| {
            let words = Vec::from_iter(line.as_text()?.split(|byte| *byte == b' '));
            let [_, name, rules @ ..] = &words[..] else { return None };
            Some((String::from_utf8_lossy(name).into_owned(), User::of_rules(&joined(rules)?).ok()?))
        };
        let lines = if let Frame::Array(lines) = reply { &lines[..] } else { &[] };
        Self(lines.iter().filter_map(parse).collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&User> {
        self.0.get(name)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &User)> {
        self.0.iter().map(|(name, user)| (name.as_str(), user))
    }
}
