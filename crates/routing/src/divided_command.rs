//! Divides a command such as `MGET` into one command for each group that has some of its keys, and joins the
//! replies. Each group runs its command atomically, but the groups do not run theirs at one instant.

use bytes::{Bytes, BytesMut};
use quorate_keyspace::{Sharding, commands};

use crate::GroupSet;
use crate::replies::{command, encoded, error, head, is_error, text_of};
use crate::session::{is_expired, is_sent_again};

const MALFORMED: &str = "ERR a group has not answered with one value for each key";

/// The groups of a command in database 0 that can be divided. `None` for any other command, and if all keys
/// have one home.
pub(crate) fn groups_of_slots(words: &[Bytes], sharding: Sharding) -> Option<GroupSet> {
    // `SET` is the most frequent command with two arguments, and this is quicker than looking it up.
    let arguments =
        words.get(1..).filter(|arguments| arguments.len() > 1 && !commands::is_word(&words[0], "set"))?;
    // A key without its value makes the whole command invalid, so no group may run a part of it.
    let step = commands::find(words)?.words_per_key().filter(|step| arguments.len() % step == 0)?;
    let mut homes = arguments.iter().step_by(step).map(|key| sharding.home(0, key));
    let first = homes.next()?;
    let others: GroupSet = homes.filter(|home| *home != first).map(|home| home.group(sharding)).collect();
    (!others.is_empty()).then(|| others.iter().chain([first.group(sharding)]).collect())
}

pub(crate) fn is_write(words: &[Bytes]) -> bool {
    commands::find(words).is_some_and(quorate_keyspace::Spec::is_write)
}

/// What the router needs to join the replies to a command that it has divided.
#[derive(Debug)]
pub(crate) struct DividedCommand {
    /// The group of each key, in the order of the keys.
    owners: Vec<u8>,
    is_write: bool,
    /// The replies from an earlier attempt, of which another group has refused its part after a split.
    earlier: Vec<(u8, Bytes)>,
}

impl DividedCommand {
    /// Divides a command for which [`groups_of_slots`] has returned groups. Also returns the command for each
    /// of these groups, in the order of their numbers. `before` is an earlier attempt, whose answered parts
    /// are left out.
    pub(crate) fn of(words: &[Bytes], sharding: Sharding, before: Option<&Self>) -> (Self, Vec<(u8, Bytes)>) {
        let step = commands::find(words).and_then(quorate_keyspace::Spec::words_per_key).unwrap_or(1);
        let mut parts: Vec<Vec<&[u8]>> = vec![vec![&words[0]]; sharding.groups().into()];
        let mut owners = Vec::with_capacity(words.len() / step);
        let earlier = before.map(|before| before.earlier.clone()).unwrap_or_default();
        let answered: GroupSet = earlier.iter().map(|(group, _)| *group).collect();
        for (at, of_key) in words[1..].chunks(step).enumerate() {
            let done = before.map(|before| before.owners[at]).filter(|owner| answered.contains(*owner));
            let group = done.unwrap_or_else(|| sharding.group_of(0, &of_key[0]));
            if done.is_none() {
                parts[usize::from(group - 1)].extend(of_key.iter().map(|word| &word[..]));
            }
            owners.push(group);
        }
        let parts = (1..).zip(parts).filter(|(_, part)| part.len() > 1);
        let commands = parts.map(|(group, part)| (group, command(&part))).collect();
        (Self { owners, is_write: is_write(words), earlier }, commands)
    }

    /// Keeps the replies of the groups that have not refused their parts, for the next attempt.
    pub(crate) fn keep(&mut self, replies: impl Iterator<Item = (u8, Bytes)>) {
        sabotage!(keep_parts());
        self.earlier.extend(replies);
    }

    /// The groups that must still run a part.
    pub(crate) fn groups_left(&self, words: &[Bytes], sharding: Sharding) -> GroupSet {
        Self::of(words, sharding, Some(self)).1.iter().map(|(group, _)| *group).collect()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.owners.capacity() + self.earlier.iter().map(|(_, reply)| reply.len()).sum::<usize>()
    }

    /// Joins the replies of the groups, of which there is at least one. `can_retry` says that the client has
    /// a session, so that a retry runs only in the groups that have not run the command.
    pub(crate) fn join(&self, replies: &[(u8, Bytes)], can_retry: bool) -> Bytes {
        if self.earlier.is_empty() {
            self.join_all(replies, can_retry)
        } else {
            self.join_all(&[&self.earlier, replies].concat(), can_retry)
        }
    }

    fn join_all(&self, replies: &[(u8, Bytes)], can_retry: bool) -> Bytes {
        let errors = || replies.iter().map(|(_, reply)| reply).filter(|reply| is_error(reply));
        let Some(error_of_group) = errors().min_by_key(|reply| rank(reply)) else {
            return self.join_results(replies);
        };
        let [done, failed] = [false, true].map(|fails| {
            let with_outcome = replies.iter().filter(|(_, reply)| is_error(reply) == fails);
            with_outcome.map(|(group, _)| *group).collect::<GroupSet>()
        });
        if !self.has_changed(done) {
            return error_of_group.clone();
        }
        let reason = text_of(error_of_group);
        let is_final = !can_retry || !is_sent_again(error_of_group) || is_expired(error_of_group);
        let class = if is_final { "PARTIAL" } else { "INDOUBT" };
        error(&format!(
            "{class} this has run for the keys in {done}, and perhaps not for those in {failed}: {reason}"
        ))
    }

    fn has_changed(&self, done: GroupSet) -> bool {
        sabotage!(has_changed());
        self.is_write && !done.is_empty()
    }

    /// Adds up numbers, and puts values into the order of their keys. Any other reply is the `OK` of `MSET`.
    fn join_results(&self, replies: &[(u8, Bytes)]) -> Bytes {
        match replies[0].1.first() {
            Some(b':') => {
                let counts = replies.iter().filter_map(|(_, reply)| head(reply, b':'));
                let sum = counts.map(|(count, _)| count).fold(0, usize::saturating_add);
                encoded(|encoder| encoder.integer(i64::try_from(sum).unwrap_or(i64::MAX)))
            }
            Some(b'*') => self.join_values(replies).unwrap_or_else(|| error(MALFORMED)),
            Some(_) | None => replies[0].1.clone(),
        }
    }

    fn join_values(&self, replies: &[(u8, Bytes)]) -> Option<Bytes> {
        let mut rests: Vec<(u8, &[u8])> = replies
            .iter()
            .map(|(group, reply)| Some((*group, head(reply, b'*')?.1)))
            .collect::<Option<_>>()?;
        let count = encoded(|encoder| encoder.array(self.owners.len()));
        let mut joined =
            BytesMut::with_capacity(count.len() + rests.iter().map(|it| it.1.len()).sum::<usize>());
        joined.extend_from_slice(&count);
        for owner in &self.owners {
            let (_, rest) = rests.iter_mut().find(|(group, _)| group == owner)?;
            joined.extend_from_slice(take_value(rest)?);
        }
        Some(joined.freeze())
    }
}

/// Of the errors of several groups, the client gets the one with the lowest rank: the error that promises
/// least. For example, `NOPERM` would say that nothing has run.
fn rank(error: &[u8]) -> u8 {
    sabotage!(rank());
    match error {
        _ if error.starts_with(b"-INDOUBT") => 0,
        _ if is_expired(error) => 2,
        _ if is_sent_again(error) => 1,
        _ => 3,
    }
}

/// Removes a string or a nil from the beginning of `items`.
fn take_value<'a>(items: &mut &'a [u8]) -> Option<&'a [u8]> {
    let bytes = match head(items, b'$') {
        Some((length, after)) => (items.len() - after.len()).checked_add(length)?.checked_add(2)?,
        None => items.iter().position(|byte| *byte == b'\n')? + 1,
    };
    items.split_off(..bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_groups() -> Sharding {
        Sharding::new(2, false).unwrap()
    }

    /// With two groups, `b` is in group 1, and `a` and `d` are in group 2.
    fn words(line: &'static str) -> Vec<Bytes> {
        line.split(' ').map(Bytes::from).collect()
    }

    fn joined(line: &'static str, [one, two]: [&'static str; 2], can_retry: bool) -> String {
        let answer = DividedCommand::of(&words(line), two_groups(), None)
            .0
            .join(&[(1, one.into()), (2, two.into())], can_retry);
        String::from_utf8(answer.into()).unwrap()
    }

    #[test]
    fn only_valid_commands_with_several_slots_are_divided() {
        let groups = |line| groups_of_slots(&words(line), two_groups()).map(|groups| groups.to_string());
        assert_eq!(groups("mset a b d b").unwrap(), "group 2");
        assert_eq!(groups("DEL a a b").unwrap(), "groups 1, 2");
        for line in ["mget a", "mget a {a}b", "mset a 1 b", "mset a b", "msetnx a 1 b 2", "sunion a b", "del"]
        {
            assert_eq!(groups(line), None, "{line}");
        }
    }

    #[test]
    fn keys_and_values_keep_their_order() {
        let parts = [(1, command(&words("mset b 2"))), (2, command(&words("mset a 1 d 3 a 4")))];
        assert_eq!(DividedCommand::of(&words("mset a 1 b 2 d 3 a 4"), two_groups(), None).1, parts);
        let replies = ["*2\r\n$-1\r\n$0\r\n\r\n", "*2\r\n$2\r\n\r\n\r\n_\r\n"];
        assert_eq!(joined("mget a b d b", replies, false), "*4\r\n$2\r\n\r\n\r\n$-1\r\n_\r\n$0\r\n\r\n");
        assert_eq!(joined("mget a b", ["*1\r\n$9\r\n", "*0\r\n"], false), format!("-{MALFORMED}\r\n"));
    }

    #[test]
    fn an_error_promises_no_more_than_all_groups_do() {
        let [one, doubt, later, expired, denied] =
            [":1\r\n", "-INDOUBT\r\n", "-TRYAGAIN\r\n", "-SESSIONEXPIRED\r\n", "-NOPERM\r\n"];
        for (line, replies, can_retry, start) in [
            ("del a b", [one, one], false, ":2"),
            ("exists a b", [one, denied], false, denied),
            ("del a b", [one, denied], true, "-PARTIAL this has run for the keys in group 1,"),
            ("del a b", [doubt, one], false, "-PARTIAL this has run for the keys in group 2,"),
            ("del a b", [one, expired], true, "-PARTIAL"),
            ("del a b", [one, later], true, "-INDOUBT"),
            ("del a b", [denied, doubt], false, doubt),
            ("del a b", [denied, expired], false, expired),
            ("del a b", [expired, later], true, later),
        ] {
            assert!(joined(line, replies, can_retry).starts_with(start), "{line} {replies:?}");
        }
    }
}
