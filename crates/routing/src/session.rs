//! `SESSION USE`: the client numbers its commands by counting them, and sends them again through any proxy.
//! Its session is one in each group, and a group that sees only some of the commands is told their numbers.
//!
//! The relay of a line does nothing for such a client: if its server fails, the client is disconnected, and
//! continues by itself.

use bytes::Bytes;
use quorate_keyspace::commands::is_word;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_resp::parse_integer;

use crate::replies::command;

/// How often [`Router::extend_session`](crate::Router::extend_session) must be called.
pub const EXTEND_EVERY_MS: u64 = 60_000;

/// The id of a session is those of all groups with this between them.
pub(crate) const SEPARATOR: u8 = b',';
/// The longest id, with room to spare.
const ID_BYTES_MAX: usize = 128 * GROUPS_MAX as usize;

/// The part of a session's id that belongs to this group. There is none if the group was down when the
/// session was opened.
pub(crate) fn part_of(session: &Bytes, group: u8) -> Option<Bytes> {
    let part = session.split(|byte| *byte == SEPARATOR).nth(usize::from(group - 1));
    part.filter(|part| !part.is_empty()).map(|part| session.slice_ref(part))
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: Bytes,
    /// As in `SESSION USE`.
    first: u64,
    latest: u64,
    /// The number of the next command of the client.
    pub(crate) next: u64,
    /// For each line that continues this session, the number that its server gives to the next command.
    counted: [Option<u64>; GROUPS_MAX as usize],
    /// The client has watched keys on a connection that has ended. The group of its next transaction must
    /// hear that.
    pub(crate) has_lost_watch: bool,
    /// The client will send everything again that follows this error, so none of it may run now.
    halt: Option<Bytes>,
}

impl Session {
    /// From `SESSION USE <session> <first> <latest> [WATCHED]`.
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

    /// The command with which the line to this group continues the session, unless it does already.
    pub(crate) fn missing_use(&self, group: u8, has_watched: bool) -> Option<Bytes> {
        let part = part_of(&self.id, group)
            .filter(|_| has_watched || self.counted[usize::from(group - 1)].is_none())?;
        let (first, latest) = (self.first.to_string(), self.latest.to_string());
        let words = [&b"SESSION"[..], b"USE", &part, first.as_bytes(), latest.as_bytes(), b"WATCHED"];
        Some(command(&words[..5 + usize::from(has_watched)]))
    }

    /// This group has accepted that command.
    pub(crate) fn continues_in(&mut self, group: u8) {
        self.counted[usize::from(group - 1)] = Some(self.first);
    }

    /// No line continues it any more.
    pub(crate) fn forget_lines(&mut self) {
        self.counted = Default::default();
    }

    /// The line to this group has ended.
    pub(crate) fn forget_line(&mut self, group: u8) {
        self.counted[usize::from(group - 1)] = None;
    }

    /// This group gets any command.
    pub(crate) fn count(&mut self, group: u8) {
        self.counted[usize::from(group - 1)].iter_mut().for_each(|next| *next += 1);
    }

    /// The command that must come first, so that this group gives that number to the one after it. It must be
    /// counted, too.
    pub(crate) fn missing_number(&mut self, group: u8, number: u64) -> Option<Bytes> {
        sabotage!(missing_number());
        let counted = self.counted[usize::from(group - 1)].as_mut().filter(|counted| **counted != number)?;
        *counted = number - 1;
        Some(command(&["SESSION", "AT", &number.to_string()]))
    }

    /// The client gets this answer.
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

/// Whether a client with a session sends a command again after this answer, and all commands behind it.
pub(crate) fn is_sent_again(answer: &[u8]) -> bool {
    let words: [&[u8]; 5] = [b"SESSIONEXPIRED", b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"INDOUBT"];
    answer.strip_prefix(b"-").is_some_and(|text| words.iter().any(|word| text.starts_with(word)))
}

/// Whether the relay of a line has given up a command before it was sent.
pub(crate) fn is_unsent(answer: &[u8]) -> bool {
    answer.starts_with(b"-ERR the command was not sent")
}
