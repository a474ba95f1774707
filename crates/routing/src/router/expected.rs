//! The replies that a router expects from the group connection that got its last command.

use bytes::Bytes;

use super::Waiting;
use crate::command_name::SentCommand;
use crate::replies::error;
use crate::settings::{Change, Setting};

/// What the router does with the reply to a command in flight.
#[derive(Debug)]
pub(super) enum Expected {
    /// The client gets the reply to its command on keys. With parallel groups, a command for another group
    /// may overtake this command.
    Keys,
    /// The client gets the reply unchanged.
    Answer {
        blocks: bool,
    },
    /// The client gets the reply. The changes of the connection's settings take effect if the reply says that
    /// the transaction has run.
    Exec(Vec<Change>),
    /// Any group could answer this command. The changes of the connection's settings take effect if the reply
    /// is not an error.
    Any(Waiting, Vec<Change>),
    /// The client gets the reply. If `WATCH` has succeeded, the router notes that keys are watched in this
    /// group.
    Watch,
    Scan,
    /// The client gets these bytes instead of the reply.
    Replaced(Bytes),
    /// The router has sent `PING` in place of a command with keys of several slots. The client gets this
    /// error, unless the reply shows that the client has not logged in.
    CrossSlot(&'static str),
    /// The router has sent a setting, such as the login or the database, that the group connection lacked.
    Setting(Setting),
    Use,
    Number,
    /// The router has sent `DBSIZE` to a group in which the client's session does not exist. The reply shows
    /// when that group serves.
    Probe,
    /// The router has sent `PING`, because it does not know the sharding yet. It learns the sharding before
    /// any server replies, so this reply is the error of the relay that has given up.
    Sharding,
    /// The router has sent `DBSIZE`, because the cursor of a `SCAN` claims that this group was split.
    LaterScan,
    Multi,
    Ignored,
    Round,
}

impl Expected {
    pub(super) fn holds_next(&self) -> bool {
        match self {
            Self::Keys
            | Self::CrossSlot(_)
            | Self::Answer { .. }
            | Self::Watch
            | Self::Scan
            | Self::Replaced(_)
            | Self::Number
            | Self::Ignored => false,
            Self::Exec(changes) | Self::Any(_, changes) => !changes.is_empty(),
            Self::Setting(_)
            | Self::Use
            | Self::Probe
            | Self::Sharding
            | Self::LaterScan
            | Self::Multi
            | Self::Round => true,
        }
    }

    /// Whether commands for other groups must wait for this reply, even with parallel groups.
    pub(super) fn holds_other_groups(&self) -> bool {
        !matches!(self, Self::Keys | Self::Number)
    }

    /// The error that takes the place of this reply, if the router has refused the command.
    pub(super) fn refusal_for(&self, reply: &[u8]) -> Option<Bytes> {
        let Self::CrossSlot(text) = self else { return None };
        (!reply.starts_with(b"-NOAUTH")).then(|| error(text))
    }

    /// Whether the command has keys, so that it is in `Router::commands`.
    pub(super) fn has_keys(&self) -> bool {
        matches!(
            self,
            Self::Keys | Self::CrossSlot(_) | Self::Answer { .. } | Self::Exec(_) | Self::Watch | Self::Scan
        )
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<(Self, bool, SentCommand)>()
            + if let Self::Any(command, _) = self { command.bytes } else { 0 }
    }
}
