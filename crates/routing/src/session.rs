//! The session of a client that has sent `SESSION USE`. Such a client numbers its commands by counting them,
//! and can retry them through any proxy. Its session consists of one session in each group, the *part* of
//! that group. A group sees only some of the commands, so the router tells it their sequence numbers with
//! `SESSION AT`.
//!
//! The relay of a group connection does not retry for such a client. If the relay's server fails, the client
//! is disconnected, and continues the session by itself.
//!
//! A proxy with parallel groups *offers* them at the end of the id of each session that it opens. A client
//! that knows the rules of that mode *announces* this with `SESSION USE … PARALLEL`. Each proxy then uses the
//! groups in parallel for that client, whatever its own setting is: a retry must be divided like the first
//! attempt.

use bytes::Bytes;
use quorate_keyspace::Sharding;
use quorate_keyspace::commands::is_word;
use quorate_keyspace::slots::GROUPS_MAX;
use quorate_resp::parse_integer;
use quorate_resp::phrases::{PARALLEL_OFFER, UNSENT};

use crate::GroupSet;
use crate::replies::command;

/// How often [`Router::extend_session`](crate::Router::extend_session) must be called.
pub const EXTEND_EVERY_MS: u64 = 60_000;

/// Separates the parts of the groups in the id of a session.
pub(crate) const SEPARATOR: u8 = b',';
/// The most bytes of a session's id, with room to spare.
const ID_BYTES_MAX: usize = 128 * GROUPS_MAX as usize;

/// The part of a session's id that belongs to this group. There is none if the group was down when the
/// session was opened. A group that did not exist yet has a copy of its parent's part.
pub(crate) fn part_of(session: &Bytes, mut group: u8, sharding: Sharding) -> Option<Bytes> {
    let parts = without_offer(session).split(|byte| *byte == SEPARATOR);
    loop {
        match parts.clone().nth(usize::from(group - 1)) {
            Some(part) => return (!part.is_empty()).then(|| session.slice_ref(part)),
            None => group = sharding.parent_of(group)?,
        }
    }
}

fn without_offer(session: &[u8]) -> &[u8] {
    sabotage!(without_offer(session));
    session.strip_suffix(PARALLEL_OFFER.as_bytes()).unwrap_or(session)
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
    /// The client has accepted the offer of parallel groups.
    pub(crate) is_parallel: bool,
    /// The groups whose connections have accepted this session after an earlier `SESSION USE` of the client.
    renewable: GroupSet,
    /// The client has asked with `STORED` that the session stores the replies to its reads.
    pub(crate) stores_reads: bool,
}

impl Session {
    /// Parses `SESSION USE <session> <first> <latest> [WATCHED] [STORED] [PARALLEL]`.
    pub(crate) fn of(words: &[Bytes]) -> Option<Self> {
        let number = |word| parse_integer(word).and_then(|number| u64::try_from(number).ok());
        let [_, _, id, first, latest, rest @ ..] = words else { return None };
        let (first, latest) = (number(first).filter(|first| *first > 0)?, number(latest)?);
        let mut rest = rest.iter().peekable();
        let [has_lost_watch, stores_reads, is_announced] =
            ["watched", "stored", "parallel"].map(|name| rest.next_if(|word| is_word(word, name)).is_some());
        let is_valid = id.len() <= ID_BYTES_MAX && rest.next().is_none();
        // A copy, because the word shares a buffer with other commands.
        let id = Bytes::copy_from_slice(is_valid.then_some(id)?);
        Some(Self {
            is_parallel: has_announced(is_announced) && id.ends_with(PARALLEL_OFFER.as_bytes()),
            id,
            first,
            latest,
            next: first,
            counted: Default::default(),
            has_lost_watch,
            halt: None,
            renewable: GroupSet::default(),
            stores_reads,
        })
    }

    /// Keeps what the router knows about the group connections, if the client has repeated `SESSION USE` only
    /// to acknowledge its answers, or to begin or end the storing of reads.
    pub(crate) fn take_over(&mut self, before: &Self) {
        if self.id != before.id || self.first <= self.latest.max(before.first - 1) {
            return;
        }
        if !self.is_parallel && !self.stores_reads && !before.stores_reads {
            return;
        }
        // Otherwise each pipeline would run into the expired part again, and the client could never retry in
        // a new session.
        self.halt = before.halt.clone().filter(|halt| self.is_parallel && is_expired(halt));
        let has_accepted = |group: &u8| before.counted[usize::from(group - 1)].is_some();
        self.renewable = (1..=GROUPS_MAX).filter(has_accepted).chain(before.renewable.iter()).collect();
    }

    /// Whether this group needs `SESSION USE`, but the next command need not wait for the reply. Even if the
    /// group refused, its connection would still be in this session.
    pub(crate) fn can_renew(&self, group: u8) -> bool {
        self.renewable.contains(group) && self.counted[usize::from(group - 1)].is_none()
    }

    /// Records that this group has received `SESSION USE` again. The next command gets a `SESSION AT` in any
    /// case, so its number does not depend on the reply.
    pub(crate) fn renewed(&mut self, group: u8) {
        self.counted[usize::from(group - 1)] = Some(0);
    }

    /// Whether the client had sent the command with this number before its `SESSION USE`.
    pub(crate) fn was_sent(&self, number: u64) -> bool {
        number <= self.latest
    }

    /// The `SESSION USE` that the connection to this group still needs, if any.
    pub(crate) fn missing_use(&self, (group, sharding): (u8, Sharding), has_watched: bool) -> Option<Bytes> {
        let part = part_of(&self.id, group, sharding)
            .filter(|_| has_watched || self.counted[usize::from(group - 1)].is_none())?;
        let (first, latest) = (self.first.to_string(), self.latest.to_string());
        let mut words = vec![&b"SESSION"[..], b"USE", &part, first.as_bytes(), latest.as_bytes()];
        words.extend(has_watched.then_some(&b"WATCHED"[..]));
        words.extend(self.passes_stored().then_some(&b"STORED"[..]));
        Some(command(&words))
    }

    fn passes_stored(&self) -> bool {
        sabotage!(passes_stored());
        self.stores_reads
    }

    /// Records that this group has accepted `SESSION USE`.
    pub(crate) fn continues_in(&mut self, group: u8) {
        self.counted[usize::from(group - 1)] = Some(self.first);
    }

    /// Whether this group has received a command since the client's last `SESSION USE`.
    pub(crate) fn is_used_in(&self, group: u8) -> bool {
        self.counted[usize::from(group - 1)].is_some()
    }

    /// Records that the connection to this group has ended.
    pub(crate) fn forget_connection(&mut self, group: u8) {
        self.counted[usize::from(group - 1)] = None;
        self.renewable.set(group, false);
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

fn has_announced(is_announced: bool) -> bool {
    sabotage!(has_announced());
    is_announced
}

/// Whether this answer says that the session has ended in a group.
pub(crate) fn is_expired(answer: &[u8]) -> bool {
    answer.starts_with(b"-SESSIONEXPIRED")
}

/// Whether this answer makes a client with a session retry the command and all later commands.
pub(crate) fn is_sent_again(answer: &[u8]) -> bool {
    let words: [&[u8]; 5] = [b"SESSIONEXPIRED", b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"INDOUBT"];
    answer.strip_prefix(b"-").is_some_and(|text| words.iter().any(|word| text.starts_with(word)))
}

/// Whether the relay of a group connection has given up a command before sending it.
pub(crate) fn is_unsent(answer: &[u8]) -> bool {
    answer.strip_prefix(b"-").is_some_and(|text| text.starts_with(UNSENT.as_bytes()))
}
