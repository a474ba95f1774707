//! The session of a client that has sent `SESSION USE`. Such a client numbers its commands by counting them,
//! and can retry them through any proxy. Its session consists of one session in each group, the *part* of
//! that group. A group sees only some of the commands, so the router tells it their sequence numbers with
//! `SESSION AT`.
//!
//! The relay of a group connection does not retry for such a client. If the relay's server fails, the client
//! is disconnected, and continues the session by itself.

use bytes::Bytes;
use quorate_keyspace::commands::is_word;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_resp::parse_integer;

use crate::replies::command;

/// How often [`Router::extend_session`](crate::Router::extend_session) must be called.
pub const EXTEND_EVERY_MS: u64 = 60_000;

/// Separates the parts of the groups in the id of a session.
pub(crate) const SEPARATOR: u8 = b',';
/// The most bytes of a session's id, with room to spare.
const ID_BYTES_MAX: usize = 128 * GROUPS_MAX as usize;

/// The part of a session's id that belongs to this group. There is none if the group was down when the
/// session was opened.
pub(crate) fn part_of(session: &Bytes, group: u8) -> Option<Bytes> {
    let part = session.split(|byte| *byte == SEPARATOR).nth(usize::from(group - 1));
    part.filter(|part| !part.is_empty()).map(|part| session.slice_ref(part))
}

/// The router's state for the session that the client named in `SESSION USE`.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: Bytes,
    /// From `SESSION USE`: the sequence number of the command that follows, and the highest number sent
    /// before.
    first: u64,
    latest: u64,
    /// The sequence number of the client's next command.
    pub(crate) next: u64,
    /// For each group connection that uses this session, the sequence number that its server gives to the
    /// next command.
    counted: [Option<u64>; GROUPS_MAX as usize],
    /// The client has watched keys on a connection that has ended. The group of the client's next transaction
    /// must be told.
    pub(crate) has_lost_watch: bool,
    /// An error after which the client will retry all later commands, so none of them may run on this
    /// attempt.
    halt: Option<Bytes>,
}

impl Session {
    /// Parses `SESSION USE <session> <first> <latest> [WATCHED]`.
    pub(crate) fn of(words: &[Bytes]) -> Option<Self> {
        let number = |word| parse_integer(word).and_then(|number| u64::try_from(number).ok());
        let [_, _, id, first, latest, rest @ ..] = words else { return None };
        let (first, latest) = (number(first).filter(|first| *first > 0)?, number(latest)?);
        let is_valid =
            id.len() <= ID_BYTES_MAX && rest.len() < 2 && rest.iter().all(|word| is_word(word, "watched"));
        // A copy, because the word shares a buffer with other commands.
        let (id, has_lost_watch) = (Bytes::copy_from_slice(is_valid.then_some(id)?), !rest.is_empty());
        Some(Self { id, first, latest, next: first, counted: Default::default(), has_lost_watch, halt: None })
    }

    /// Whether the client had sent the command with this number before its `SESSION USE`.
    pub(crate) fn was_sent(&self, number: u64) -> bool {
        number <= self.latest
    }

    /// The `SESSION USE` that the connection to this group still needs, if any.
    pub(crate) fn missing_use(&self, group: u8, has_watched: bool) -> Option<Bytes> {
        let part = part_of(&self.id, group)
            .filter(|_| has_watched || self.counted[usize::from(group - 1)].is_none())?;
        let (first, latest) = (self.first.to_string(), self.latest.to_string());
        let words = [&b"SESSION"[..], b"USE", &part, first.as_bytes(), latest.as_bytes(), b"WATCHED"];
        Some(command(&words[..5 + usize::from(has_watched)]))
    }

    /// Records that this group has accepted `SESSION USE`.
    pub(crate) fn continues_in(&mut self, group: u8) {
        self.counted[usize::from(group - 1)] = Some(self.first);
    }

    /// Records that no group connection uses the session any more.
    pub(crate) fn forget_lines(&mut self) {
        self.counted = Default::default();
    }

    /// Records that the connection to this group has ended.
    pub(crate) fn forget_line(&mut self, group: u8) {
        self.counted[usize::from(group - 1)] = None;
    }

    /// Counts a command that is sent to this group, as the group's server does.
    pub(crate) fn count(&mut self, group: u8) {
        self.counted[usize::from(group - 1)].iter_mut().for_each(|next| *next += 1);
    }

    /// The `SESSION AT` that must come first, if the group would not give `number` to the next command by
    /// itself. The `SESSION AT` must be passed to [`Self::count`] like any other command.
    pub(crate) fn missing_number(&mut self, group: u8, number: u64) -> Option<Bytes> {
        sabotage!(missing_number());
        let counted = self.counted[usize::from(group - 1)].as_mut().filter(|counted| **counted != number)?;
        *counted = number - 1;
        Some(command(&["SESSION", "AT", &number.to_string()]))
    }

    /// Looks at an answer to the client, and halts the session if the client will retry because of that
    /// answer.
    pub(crate) fn note(&mut self, answer: &Bytes) {
        sabotage!(note());
        if is_sent_again(answer) {
            self.halt.get_or_insert_with(|| Bytes::copy_from_slice(answer));
        }
    }

    /// The error that each command on the data gets until the next `SESSION USE`.
    pub(crate) fn halt(&self) -> Option<Bytes> {
        self.halt.clone()
    }
}

/// Whether this answer makes a client with a session retry the command and all later commands.
pub(crate) fn is_sent_again(answer: &[u8]) -> bool {
    let words: [&[u8]; 5] = [b"SESSIONEXPIRED", b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"INDOUBT"];
    answer.strip_prefix(b"-").is_some_and(|text| words.iter().any(|word| text.starts_with(word)))
}

/// Whether the relay of a group connection has given up a command before sending it.
pub(crate) fn is_unsent(answer: &[u8]) -> bool {
    answer.starts_with(b"-ERR the command was not sent")
}
