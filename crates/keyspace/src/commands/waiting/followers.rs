//! Finds the clients that wait on a change feed for a given change.
//!
//! A *follower* in this file is a blocked `XREAD` on a [`Feed`](crate::execution::feed::Feed), not a Raft
//! follower. The work for a change depends only on the number of followers that wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

use crate::commands::waiting::wanted_entries::WantedEntries;
use crate::databases::history::Change;
use crate::databases::keyspace::Keyspace;
use crate::structures::prefixes::Prefixes;
use crate::values::collection::Id;

/// The followers of one feed: maps the number of each blocked command to the id of the last change that its
/// client knows.
type Known = BTreeMap<u64, Id>;

/// An index of the blocked commands that wait for changes, by the keys and prefixes that they follow.
#[derive(Debug, Default)]
pub struct Followers {
    /// The followers of single keys. A name begins with the number of the database.
    keys: BTreeMap<Bytes, Known>,
    /// The followers of prefixes.
    prefixes: Prefixes<Known>,
    /// All followers, each with the lowest id that it knows.
    oldest: BTreeSet<(Id, u64)>,
    /// The followers that were added since the last call of `look`, each with the id up to which it has seen
    /// all changes.
    fresh: Known,
    /// The id up to which all other followers have seen all changes.
    seen: Id,
}

/// The name of a key in this index.
fn name(database: u8, key: &[u8]) -> Vec<u8> {
    [&[database], key].concat()
}

impl Followers {
    /// How many keys and prefixes are followed.
    pub fn count(&self) -> usize {
        self.keys.len() + self.prefixes.count()
    }

    /// The id up to which [`Followers::look`] has examined the changes.
    pub fn seen(&self) -> Id {
        self.seen
    }

    /// The id up to which this follower has seen all changes that concern it.
    pub fn seen_by(&self, number: u64) -> Id {
        self.fresh.get(&number).copied().unwrap_or(self.seen)
    }

    /// Adds a command that waits for the changes of its feeds, if it has any.
    pub fn add(&mut self, number: u64, entries: &WantedEntries) {
        let mut oldest = None;
        for (feed, after) in entries.feeds() {
            oldest = Some(oldest.map_or(after, |oldest: Id| oldest.min(after)));
            let (database, key, has_all) = feed.parts();
            let name = name(database, key);
            let add = |known: &mut Known| {
                let id = known.entry(number).or_insert(after);
                *id = after.min(*id);
                true
            };
            if has_all {
                self.prefixes.change(&name, add);
            } else {
                add(self.keys.entry(name.into()).or_default());
            }
        }
        if let Some(oldest) = oldest {
            self.oldest.insert((oldest, number));
            self.fresh.insert(number, entries.asked());
        }
    }

    /// Removes a command that no longer waits.
    pub fn remove(&mut self, number: u64, entries: &WantedEntries) {
        let mut oldest = None;
        for (feed, after) in entries.feeds() {
            oldest = Some(oldest.map_or(after, |oldest: Id| oldest.min(after)));
            let (database, key, has_all) = feed.parts();
            let name = name(database, key);
            let remove = |known: &mut Known| {
                known.remove(&number);
                !known.is_empty()
            };
            if has_all {
                self.prefixes.change(&name, remove);
            } else if self.keys.get_mut(&name[..]).is_some_and(|known| !remove(known)) {
                self.keys.remove(&name[..]);
            }
        }
        if let Some(oldest) = oldest {
            self.oldest.remove(&(oldest, number));
            self.fresh.remove(&number);
        }
    }

    /// Returns the blocked commands for which a change has arrived since the last call. Each command comes
    /// with the id after which its changes begin.
    ///
    /// A command is also returned, with the lowest possible id, if the server's history of changes will soon
    /// forget the id that its client knows. The client then needs a newer id.
    pub fn look(&mut self, keyspace: &Keyspace) -> BTreeMap<u64, Id> {
        let history = keyspace.history();
        let old = self.oldest.iter().take_while(|(after, _)| history.is_old(*after));
        let mut ready: BTreeMap<u64, Id> = old.map(|(_, number)| (*number, Id::default())).collect();
        let others = (self.oldest.len() > self.fresh.len()).then_some(self.seen);
        let first = self.fresh.values().copied().chain(others).min();
        if let Some(first) = first.filter(|first| *first < history.last()) {
            match history.after(first) {
                Some(changes) => {
                    changes.for_each(|change| self.note(&change, history.id(change.place), &mut ready));
                }
                // The changes are no longer in the history. When their commands run again, the clients get
                // the error `CHANGESLOST`.
                None => ready.extend(self.oldest.iter().map(|(_, number)| (*number, Id::default()))),
            }
        }
        self.seen = history.last();
        self.fresh.clear();
        ready
    }

    fn note(&self, change: &Change<'_>, id: Id, ready: &mut BTreeMap<u64, Id>) {
        let mut note = |known: &Known| {
            for (number, after) in known {
                let seen = self.seen_by(*number);
                if id > seen.max(*after) {
                    ready.entry(*number).or_insert(seen);
                }
            }
        };
        let name = name(change.database, change.key.unwrap_or_default());
        if change.key.is_some() {
            self.keys.get(&name[..]).into_iter().chain(self.prefixes.of(&name)).for_each(note);
        } else {
            // The change concerns all keys of the database.
            let keys = self.keys.range::<[u8], _>((Included(&name[..]), Unbounded));
            let keys = keys.take_while(|(key, _)| key.starts_with(&name));
            keys.map(|(_, known)| known).chain(self.prefixes.below(&name)).for_each(&mut note);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::by_name;
    use crate::databases::history::History;
    use crate::execution::command::Call;

    fn entries(words: &[&str]) -> WantedEntries {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        WantedEntries::of(&Call::new(0, by_name(b"xread").unwrap(), &words)).unwrap()
    }

    #[test]
    fn a_change_concerns_those_who_follow_its_key() {
        let mut keyspace = Keyspace::new(1);
        *keyspace.history_mut() = History::new(7, 0);
        let mut followers = Followers::default();
        let feeds =
            ["__changes@0__:a", "__changes@0__:ab", "__changes@0__:a*", "__changes@0__:*", "__changes@1__:a"];
        let all: Vec<WantedEntries> =
            feeds.iter().map(|feed| entries(&["block", "0", "streams", feed, "0"])).collect();
        all.iter().zip(1..).for_each(|(entries, number)| followers.add(number, entries));
        let mut looks = |database: u8, key: Option<&[u8]>, keyspace: &mut Keyspace| {
            keyspace.history_mut().add(1, database, key, "set", false);
            followers.look(keyspace).into_keys().collect::<Vec<_>>()
        };
        assert_eq!(looks(0, Some(b"a"), &mut keyspace), [1, 3, 4]);
        assert_eq!(looks(0, Some(b"ab"), &mut keyspace), [2, 3, 4]);
        assert_eq!(looks(0, Some(b"b"), &mut keyspace), [4]);
        assert_eq!(looks(1, Some(b"b"), &mut keyspace), [0; 0]);
        assert_eq!(looks(0, None, &mut keyspace), [1, 2, 3, 4]);
        keyspace.history_mut().forget();
        assert_eq!(followers.look(&keyspace).len(), 5, "no one knows what has changed");
        assert_eq!(followers.look(&keyspace).len(), 5, "their ids are not known any more");
        all.iter().zip(1..).for_each(|(entries, number)| followers.remove(number, entries));
        assert_eq!((followers.count(), followers.look(&keyspace).len()), (0, 0));
    }

    #[test]
    fn a_new_follower_has_seen_what_came_before_it_asked() {
        let mut keyspace = Keyspace::new(1);
        *keyspace.history_mut() = History::new(7, 0);
        let mut followers = Followers::default();
        let mut wanted = entries(&["block", "0", "streams", "__changes@0__:a", "0"]);
        keyspace.history_mut().add(1, 0, Some(b"a"), "set", false);
        wanted.asks(&keyspace);
        let asked = keyspace.history().last();
        followers.add(1, &wanted);
        assert!(followers.look(&keyspace).is_empty());
        followers.remove(1, &wanted);
        keyspace.history_mut().add(2, 0, Some(b"a"), "set", false);
        followers.add(1, &wanted);
        assert_eq!(followers.look(&keyspace), BTreeMap::from([(1, asked)]));
    }
}
