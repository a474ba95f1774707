//! The state of the client's connection, such as login, protocol and database. A command that changes this
//! state is a *setting*. One group accepts a setting, and each other group gets the setting before its next
//! command. So a client can log in while a group is down, and has no connection to groups that it does not
//! use.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_keyspace::commands::is_word;

use crate::GroupSet;
use crate::replies::command;

/// The kinds of settings, in the order in which a group connection gets them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Setting {
    Login,
    Protocol,
    Database,
    Name,
    Library,
    LibraryVersion,
    NoEvict,
    NoTouch,
    /// The id that the proxy has given to the client.
    Id,
    /// Comes before `TrackingOn`, because a server does not change directly from one mode of tracking to
    /// another.
    TrackingOff,
    TrackingOn,
}

impl Setting {
    /// Whether a command would have another effect or answer without this setting.
    pub(crate) fn is_needed(self) -> bool {
        matches!(self, Self::Login | Self::Protocol | Self::Database | Self::TrackingOff | Self::TrackingOn)
    }
}

/// What a command changes if it succeeds.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Database(u8),
    /// Any other setting, with the command that sets it.
    Other(Setting, Bytes),
}

impl Change {
    pub(crate) fn of(setting: Setting, words: &[impl AsRef<[u8]>]) -> Self {
        Self::Other(setting, command(words))
    }

    /// The changes of `HELLO <protocol> [AUTH <user> <password>] [SETNAME <name>]`.
    pub(crate) fn of_hello(words: &[Bytes]) -> Vec<Self> {
        let (mut changes, mut rest) =
            (vec![Self::of(Setting::Protocol, &[b"HELLO", &words[1][..]])], &words[2..]);
        loop {
            rest = match rest {
                [word, user, password, rest @ ..] if is_word(word, "auth") => {
                    changes.push(Self::of(Setting::Login, &[b"AUTH", &user[..], password]));
                    rest
                }
                [word, name, rest @ ..] if is_word(word, "setname") => {
                    changes.push(Self::of(Setting::Name, &[&b"CLIENT"[..], b"SETNAME", name]));
                    rest
                }
                _ => return changes,
            };
        }
    }
}

/// The settings of one client, and which group connections have them.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    database: u8,
    /// For each setting, its command and the groups that have received the command.
    all: BTreeMap<Setting, (Bytes, GroupSet)>,
    /// The client has switched on tracking at some time, so closing a group connection could lose
    /// invalidations.
    pub(crate) tracks: bool,
}

impl Settings {
    pub(crate) fn database(&self) -> u8 {
        self.database
    }

    /// Whether the client uses RESP3, in which pushed messages look different from replies.
    pub(crate) fn is_resp3(&self) -> bool {
        self.all.get(&Setting::Protocol).is_some_and(|(hello, _)| hello.ends_with(b"3\r\n"))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.all.values().map(|(command, _)| command.len()).sum()
    }

    /// Records a change that this group has accepted.
    pub(crate) fn change(&mut self, change: Change, group: u8) {
        let (setting, command) = match change {
            Change::Database(number) => {
                self.database = number;
                (Setting::Database, command(&["SELECT", &number.to_string()]))
            }
            Change::Other(setting, command) => (setting, command),
        };
        if setting == Setting::TrackingOff {
            self.all.remove(&Setting::TrackingOn);
        }
        self.tracks |= setting == Setting::TrackingOn;
        self.all.insert(setting, (command, [group].into_iter().collect()));
    }

    /// Adds a setting that the router itself makes, and that never changes. No group has it at first.
    pub(crate) fn add(&mut self, setting: Setting, command: impl FnOnce() -> Bytes) {
        self.all.entry(setting).or_insert_with(|| (command(), GroupSet::default()));
    }

    /// The next setting that this group must get.
    pub(crate) fn missing(&self, group: u8) -> Option<(Setting, &Bytes)> {
        let mut missing = self.all.iter().filter(|(setting, (_, groups))| !has(**setting, *groups, group));
        missing.next().map(|(setting, (command, _))| (*setting, command))
    }

    /// Records that the connection to this group has ended, and its settings with it.
    pub(crate) fn forget(&mut self, group: u8) {
        self.all.values_mut().for_each(|(_, groups)| groups.set(group, false));
    }

    pub(crate) fn got(&mut self, setting: Setting, group: u8) {
        if let Some((_, groups)) = self.all.get_mut(&setting) {
            groups.set(group, true);
        }
    }
}

#[cfg_attr(not(feature = "sabotage"), allow(unused_variables, reason = "a deliberate bug needs it"))]
fn has(setting: Setting, groups: GroupSet, group: u8) -> bool {
    sabotage!(has(setting));
    groups.contains(group)
}
