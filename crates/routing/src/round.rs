//! A round: one command that goes to several groups, one after the other. The replies of the groups are
//! merged into one answer. For example, `DBSIZE` asks each group and adds up the numbers.

use bytes::{Bytes, BytesMut};
use quorate_keyspace::Sharding;
use quorate_resp::Frame;
use quorate_resp::phrases::TAKEN;

use crate::replies::{OK, command, decoded, encoded, error, head, is_error, text_of};
use crate::session::{SEPARATOR, part_of};
use crate::target::WRAPPED_AT;
use crate::{GroupSet, Words, groups_in_refusal};

/// The kind of a round, which decides how the replies are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merge {
    /// A change that all groups must make, such as `ACL SETUSER`.
    Changed,
    /// A write to the data or the functions of all groups, such as `FLUSHALL`.
    Written,
    /// `CLIENT PAUSE`, for the server that this proxy uses in each group.
    Paused,
    /// `CLIENT UNPAUSE` or `CONFIG SET`, for the server that this proxy uses in each group. A restart of the
    /// server undoes the change, so a group that is down does not need the change.
    Configured,
    /// `CLIENT UNBLOCK`: the client waits in one group at most.
    Unblocked,
    /// `DBSIZE`.
    Sum,
    /// `KEYS`.
    List,
    /// `RANDOMKEY`.
    Random,
    /// `SCRIPT LOAD`. A group that is down gets the script when the client needs it there.
    Loaded,
    /// `SCRIPT EXISTS`.
    Known,
    /// `SESSION OPEN`. If a group misses this command, the session's commands for that group are refused.
    Opened,
    /// `SESSION CLOSE`.
    Closed,
    /// `ONCE … DISCARD`: the command with this sequence number has run in one group, or never will.
    Settled,
    /// `ONCE … EXISTS`, with a key of the group `owner`. Relays use it to ask whether a sequence number is
    /// free, and any group may have used the number.
    Free { owner: u8 },
    /// `SUBSCRIBE`, `UNSUBSCRIBE` or a variant. Each group sends this number of confirmations.
    Confirmed(usize),
}

impl Merge {
    /// Whether the answer would be wrong without one group.
    pub(crate) fn needs_all(self) -> bool {
        sabotage!(needs_all());
        matches!(
            self,
            Self::Changed
                | Self::Paused
                | Self::Written
                | Self::Sum
                | Self::List
                | Self::Settled
                | Self::Free { .. }
        )
    }

    /// Whether the command concerns the keys, the functions or the server of a group. A client of Redis
    /// Cluster sends such a command to each node itself.
    pub(crate) fn concerns_data(self) -> bool {
        matches!(
            self,
            Self::Written | Self::Paused | Self::Configured | Self::Sum | Self::List | Self::Random
        )
    }

    /// Whether the command reads the replicated state.
    pub(crate) fn is_read(self) -> bool {
        matches!(self, Self::Sum | Self::List | Self::Random | Self::Known)
    }

    /// Whether the answer stays valid without a group that fails during the round.
    pub(crate) fn may_skip(self) -> bool {
        sabotage!(may_skip());
        matches!(
            self,
            Self::Configured
                | Self::Unblocked
                | Self::Random
                | Self::Loaded
                | Self::Known
                | Self::Opened
                | Self::Closed
                | Self::Confirmed(_)
        )
    }

    /// The index of the session's id among the words of the command.
    pub(crate) fn session_at(self) -> Option<usize> {
        match self {
            Self::Closed => Some(2),
            Self::Settled | Self::Free { .. } => Some(1),
            Self::Changed
            | Self::Written
            | Self::Paused
            | Self::Configured
            | Self::Unblocked
            | Self::Sum
            | Self::List
            | Self::Random
            | Self::Loaded
            | Self::Known
            | Self::Opened
            | Self::Confirmed(_) => None,
        }
    }
}

/// A command that is going to several groups one after the other, with the replies collected from them.
#[derive(Debug)]
pub(crate) struct Round {
    pub(crate) merge: Merge,
    pub(crate) words: Words,
    pub(crate) is_silent: bool,
    /// The command's sequence number in the client's session.
    pub(crate) number: u64,
    /// The groups that have not answered.
    left: GroupSet,
    replies: Vec<(u8, Bytes)>,
    /// The number and the bytes of the confirmations that the current group has sent.
    confirmed: (usize, BytesMut),
}

/// The groups that may have run a command in doubt. A relay probes the command's sequence number with
/// `ONCE … EXISTS`, and these groups did not report the number as unused. A later `ONCE … DISCARD` with that
/// number goes only to these groups. The other groups have run the probe under that number, and would return
/// its stored reply.
#[derive(Debug)]
pub(crate) struct Unsettled {
    /// The session and the sequence number.
    name: Words,
    groups: GroupSet,
}

impl Unsettled {
    /// The groups that get this `ONCE`, or `None` if it has another session or sequence number.
    pub(crate) fn groups_for(&self, words: &[Bytes]) -> Option<GroupSet> {
        (words[1..3] == self.name).then_some(self.groups)
    }
}

/// Whether this reply to `ONCE … EXISTS` says that the sequence number was free. A group checks the number
/// before the keys.
fn is_free(reply: &[u8]) -> bool {
    !is_error(reply) || reply.starts_with(b"-WRONGGROUP") || reply.starts_with(b"-CROSSSLOT")
}

impl Round {
    /// Begins a round through `groups`, which must not be empty.
    pub(crate) fn new(
        merge: Merge,
        words: Words,
        (is_silent, number): (bool, u64),
        groups: GroupSet,
    ) -> Self {
        Self {
            merge,
            words,
            is_silent,
            number,
            left: groups,
            replies: Vec::new(),
            confirmed: Default::default(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.replies.iter().map(|(_, reply)| reply.len()).sum::<usize>() + self.confirmed.1.len()
    }

    pub(crate) fn next_group(&self) -> Option<u8> {
        sabotage!(next_group(self.merge, self.replies.len()));
        self.left.iter().next()
    }

    pub(crate) fn command_for(&self, group: u8, sharding: Sharding) -> Bytes {
        let mut words = self.words.clone();
        if let Some(at) = self.merge.session_at() {
            words[at] = part_of(&words[at], group, sharding).unwrap_or_default();
        }
        // The session does not exist in a group that was down when the session was opened, so that group has
        // used none of the session's sequence numbers.
        let is_unwrapped = matches!(self.merge, Merge::Free { .. }) && words[1].is_empty();
        command(&words[if is_unwrapped { WRAPPED_AT } else { 0 }..])
    }

    /// Adds a group that has come from a split. If its parent has already answered, it did so before the
    /// split, and that answer holds for both groups.
    pub(crate) fn add_child(&mut self, parent: u8, child: u8) {
        sabotage!(add_child());
        self.left.set(child, self.left.contains(parent));
        let opened = self.replies.iter().find(|(group, _)| *group == parent && self.merge == Merge::Opened);
        let inherited = opened.map(|(_, session)| (child, session.clone()));
        self.replies.extend(inherited);
    }

    /// Continues the round without this group, which has failed. The client gets an error only if no group
    /// has answered.
    pub(crate) fn skip(&mut self, group: u8) {
        self.left.set(group, false);
        self.confirmed = Default::default();
        if self.left.is_empty() && self.replies.is_empty() {
            self.replies.push((group, error(&format!("CLUSTERDOWN group {group} cannot serve"))));
        }
    }

    /// The outcome of a [`Merge::Free`] round. `None` if the sequence number was free in all groups.
    pub(crate) fn unsettled(&self) -> Option<Unsettled> {
        let groups: GroupSet =
            self.replies.iter().filter(|(_, reply)| !is_free(reply)).map(|(group, _)| *group).collect();
        // Copies, because the words share a buffer with other commands.
        let name = self.words[1..3].iter().map(|word| Bytes::copy_from_slice(word)).collect();
        (!groups.is_empty()).then_some(Unsettled { name, groups })
    }

    /// The error of a group in which the client's session has expired.
    pub(crate) fn expired(&self) -> Option<&Bytes> {
        self.replies.iter().map(|(_, reply)| reply).find(|reply| reply.starts_with(b"-SESSIONEXPIRED"))
    }

    /// The error that makes a client with a session retry the round, if a group has refused it because of a
    /// split that the proxy does not know yet.
    pub(crate) fn retry_after_split(&self) -> Option<Bytes> {
        let (_, refusal) = self.replies.iter().find(|(_, reply)| groups_in_refusal(reply).is_some())?;
        let [done, _] = self.outcome();
        let has_changed = matches!(self.merge, Merge::Written | Merge::Changed) && !done.is_empty();
        let in_doubt = || error(&format!("INDOUBT this has run only in {done}: {}", text_of(refusal)));
        Some(if has_changed { in_doubt() } else { refusal.clone() })
    }

    /// The answer to `ONCE … EXISTS`.
    fn answer_of_owner(&self, owner: u8) -> Bytes {
        let least_free = self.replies.iter().max_by_key(|(group, reply)| {
            (
                is_error(reply) && reply.trim_ascii_end().ends_with(TAKEN.as_bytes()),
                !is_free(reply),
                *group == owner,
            )
        });
        least_free.map_or(OK, |(_, reply)| reply.clone())
    }

    /// Records a reply of this group. Returns whether the group's answer is complete.
    pub(crate) fn answered(&mut self, group: u8, mut reply: Bytes) -> bool {
        if let (Merge::Confirmed(count), false) = (self.merge, is_error(&reply)) {
            self.confirmed.0 += 1;
            self.confirmed.1.extend_from_slice(&reply);
            if self.confirmed.0 < count {
                return false;
            }
            reply = std::mem::take(&mut self.confirmed).1.freeze();
        }
        self.left.set(group, false);
        self.replies.push((group, reply));
        true
    }

    /// The groups that have succeeded, and the groups that have replied with an error.
    pub(crate) fn outcome(&self) -> [GroupSet; 2] {
        let with = |fails| {
            self.replies.iter().filter(|(_, it)| is_error(it) == fails).map(|(group, _)| *group).collect()
        };
        [false, true].map(with)
    }

    /// Merges the replies into the answer for the client. `turn` differs from call to call, and picks the
    /// group whose key answers `RANDOMKEY`.
    pub(crate) fn finish(self, groups: u8, turn: usize) -> Bytes {
        let [done, failed] = self.outcome();
        let (errors, good): (Vec<_>, Vec<_>) = self.replies.iter().partition(|(_, reply)| is_error(reply));
        let replies = || good.iter().map(|(_, reply)| reply);
        match (self.merge, errors.first()) {
            (Merge::Free { owner }, _) => self.answer_of_owner(owner),
            // Prefer `INDOUBT`, because every other error says that nothing has run.
            (_, Some(first)) if done.is_empty() => {
                errors.iter().find(|(_, reply)| reply.starts_with(b"-INDOUBT")).unwrap_or(first).1.clone()
            }
            (Merge::Settled, _) => replies()
                .find(|reply| **reply != OK)
                .or(errors.first().map(|(_, first)| first))
                .cloned()
                .unwrap_or(OK),
            // Not `ERR`, which says that nothing has run, and not `INDOUBT`, after which relays retry the
            // command.
            (Merge::Changed | Merge::Written | Merge::Paused | Merge::Configured, Some((_, first))) => {
                error(&format!(
                    "PARTIAL this has run in {done}, and perhaps not in {failed}. Send it again when this is repaired: {}",
                    text_of(first)
                ))
            }
            (Merge::Sum | Merge::List | Merge::Known, Some((_, first))) => first.clone(),
            (Merge::Sum, None) | (Merge::Unblocked, _) => {
                let sum =
                    replies().filter_map(|reply| head(reply, b':')).map(|(count, _)| count).sum::<usize>();
                encoded(|encoder| encoder.integer(i64::try_from(sum).unwrap_or(i64::MAX)))
            }
            (Merge::List, None) => {
                let (counts, items): (Vec<usize>, Vec<&[u8]>) =
                    replies().filter_map(|reply| head(reply, b'*')).unzip();
                [&encoded(|encoder| encoder.array(counts.iter().sum()))[..], &items.concat()].concat().into()
            }
            (Merge::Known, None) => known_to_all(replies()),
            (Merge::Random, _) => {
                let keys: Vec<&Bytes> = replies().filter(|reply| head(reply, b'$').is_some()).collect();
                keys.get(turn % keys.len().max(1)).map_or(&good[0].1, |key| key).clone()
            }
            (Merge::Opened, _) => {
                let id =
                    |group| good.iter().find(|(other, _)| *other == group).map(|(_, reply)| decoded(reply));
                let ids: Vec<Vec<u8>> = (1..=groups)
                    .map(|group| id(group).and_then(|id| Some(id.as_text()?.to_vec())).unwrap_or_default())
                    .collect();
                encoded(|encoder| encoder.bulk(&ids.join(&SEPARATOR)))
            }
            (
                Merge::Changed
                | Merge::Written
                | Merge::Paused
                | Merge::Configured
                | Merge::Loaded
                | Merge::Closed
                | Merge::Confirmed(_),
                _,
            ) => good[0].1.clone(),
        }
    }
}

/// Merges the replies to `SCRIPT EXISTS`, each a list of 0 and 1. A script exists if all groups have it.
fn known_to_all<'a>(replies: impl Iterator<Item = &'a Bytes>) -> Bytes {
    let mut known: Vec<bool> = Vec::new();
    for reply in replies {
        let Frame::Array(answers) = decoded(reply) else { return reply.clone() };
        known.resize(answers.len(), true);
        known.iter_mut().zip(answers).for_each(|(known, answer)| *known &= answer == Frame::Integer(1));
    }
    encoded(|encoder| {
        encoder.array(known.len());
        known.iter().for_each(|known| encoder.integer(i64::from(*known)));
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_may_have_run_in_one_group_is_in_doubt() {
        let [unsent, doubt] = ["ERR the command was not sent", "INDOUBT the command may have run"].map(error);
        for replies in [[&unsent, &doubt], [&doubt, &unsent]] {
            let mut round =
                Round::new(Merge::Written, vec!["FLUSHALL".into()], (false, 0), (1..=2).collect());
            for (group, reply) in (1..).zip(replies) {
                round.answered(group, reply.clone());
            }
            assert_eq!(round.finish(2, 0), doubt);
        }
    }
}
