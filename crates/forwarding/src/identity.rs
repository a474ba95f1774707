//! Gives each command of a client a hash, by which its retry on another connection is recognised. The hash
//! covers the login and the database. A transaction counts as one command.

use std::hash::{BuildHasher as _, Hasher as _};

use bytes::Bytes;
use foldhash::quality::FixedState;

/// What a command means for a retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Identity {
    /// Libraries send this command when they connect, before they retry.
    Setup,
    /// The command is part of a transaction, or concerns the client's own session.
    None,
    Command(u64),
    /// The command is `EXEC`.
    Transaction(u64),
}

/// The state of a connection, as far as the hashes depend on it. It follows the commands that the client
/// sends, whether they succeed or not, because a retry repeats those commands too.
#[derive(Debug, Clone)]
pub(crate) struct Identifier {
    /// The hash of the user that the client's certificate names.
    certified: u64,
    pub(crate) login: u64,
    /// The hash of the login and the database.
    context: u64,
    database: u64,
    /// The hash of the commands since `MULTI`.
    transaction: Option<u64>,
    /// The client numbers its commands itself, so that the servers recognise its retries.
    pub(crate) has_session: bool,
}

#[inline]
fn hash_of(seed: u64, words: &[impl AsRef<[u8]>]) -> u64 {
    let mut hasher = FixedState::with_seed(seed).build_hasher();
    words.iter().for_each(|word| hasher.write(word.as_ref()));
    hasher.finish()
}

impl Identifier {
    pub(crate) fn new(seed: u64, certified_user: &[u8]) -> Self {
        Self::begin(hash_of(seed, &[certified_user]))
    }

    fn begin(certified: u64) -> Self {
        Self {
            certified,
            login: certified,
            context: certified,
            database: 0,
            transaction: None,
            has_session: false,
        }
    }

    /// Follows the next command of the client.
    #[inline]
    pub(crate) fn identify(&mut self, words: &[Bytes]) -> Identity {
        let name = words.first().map_or(&[][..], |name| name);
        // Most commands differ from all names below in their length, or in their first two letters.
        let start = name.first_chunk().map(|[first, second]| [first | 0x20, second | 0x20]);
        let may_be_special = matches!(
            (name.len(), start.as_ref()),
            (4, Some(b"au" | b"ex" | b"pi"))
                | (5, Some(b"he" | b"mu" | b"re"))
                | (6 | 7, Some(b"cl" | b"di" | b"se"))
        );
        if may_be_special && let Some(identity) = self.follow(&name.to_ascii_lowercase(), words) {
            return identity;
        }
        match &mut self.transaction {
            _ if self.has_session => Identity::None,
            Some(hash) => {
                *hash = hash_of(*hash, words);
                Identity::None
            }
            None => Identity::Command(hash_of(self.context, words)),
        }
    }

    #[cold]
    fn follow(&mut self, name: &[u8], words: &[Bytes]) -> Option<Identity> {
        let is_auth = |word: &Bytes| word.eq_ignore_ascii_case(b"auth");
        match (name, &words[1..]) {
            (b"reset", _) => *self = Self::begin(self.certified),
            (b"exec", _) if !self.has_session => return self.transaction.take().map(Identity::Transaction),
            (b"exec" | b"discard", _) => self.transaction = None,
            _ if self.transaction.is_some() => return None,
            (b"multi", []) => {
                self.transaction = Some(!self.context);
                return Some(Identity::None);
            }
            (b"session", [verb, ..]) => {
                self.has_session |= verb.eq_ignore_ascii_case(b"use");
                return Some(Identity::None);
            }
            (b"select", [database]) => {
                self.database = if database == "0" { 0 } else { hash_of(0, &[database]) }
            }
            (b"auth", login) => self.login = hash_of(self.certified, login),
            (b"hello", options) if let Some(at) = options.iter().position(is_auth) => {
                self.login = hash_of(self.certified, &options[at + 1..options.len().min(at + 3)]);
            }
            (b"hello" | b"client" | b"ping", _) => {}
            _ => return None,
        }
        self.context = self.login ^ self.database;
        Some(Identity::Setup)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last(commands: &[&str]) -> Identity {
        let mut identifier = Identifier::new(1, b"");
        let words = |command: &&str| Vec::from_iter(command.split(' ').map(|it| Bytes::from(it.to_owned())));
        commands.iter().map(|command| identifier.identify(&words(command))).last().unwrap()
    }

    #[test]
    fn a_retry_has_the_same_hash() {
        assert_eq!(last(&["GET a", "INCR n"]), last(&["HELLO 3", "SELECT 0", "CLIENT SETNAME x", "INCR n"]));
        assert_eq!(
            last(&["AUTH u p", "select 1", "INCR n"]),
            last(&["SELECT 1", "HELLO 3 AUTH u p", "INCR n"])
        );
        assert_eq!(last(&["AUTH u p", "MULTI", "RESET", "INCR n"]), last(&["MULTI", "DISCARD", "INCR n"]));
        assert_eq!(last(&["MULTI", "INCR n", "EXEC"]), last(&["WATCH a", "multi", "INCR n", "exec"]));
    }

    #[test]
    fn other_users_databases_and_transactions_have_other_hashes() {
        let all = [
            last(&["INCR n"]),
            last(&["INCRn"]),
            last(&["SELECT 1", "INCR n"]),
            last(&["AUTH u p", "INCR n"]),
            last(&["AUTH u q", "INCR n"]),
            last(&["MULTI", "INCR n", "EXEC"]),
            last(&["MULTI", "INCR n", "INCR n", "EXEC"]),
            last(&["SESSION USE s 1 0", "INCR n"]),
        ];
        for (at, identity) in all.iter().enumerate() {
            assert!(!all[..at].contains(identity), "{at}");
        }
    }
}
