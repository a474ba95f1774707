//! One id for each client. A client has a connection to a server of each group, and each server gives its
//! connection a different id. So the proxy assigns ids of its own. These ids are far above the ids that
//! servers assign, so that both kinds can be told apart.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_keyspace::commands::is_word;
use quorate_resp::parse_integer;

use crate::replies::head;

/// The lowest id in the range of proxies. The ids that a server assigns stay far below this number.
const FIRST_ID: u64 = 1 << 40;

/// Parses this word if it is an id in the range of proxies.
pub(crate) fn id_of_proxy(word: &[u8]) -> Option<u64> {
    parse_integer(word).and_then(|id| u64::try_from(id).ok()).filter(|id| *id >= FIRST_ID)
}

#[derive(Debug, Default)]
struct Table {
    /// The last id, counted from [`FIRST_ID`].
    last: u64,
    /// For each connected client that has an id, whether it must be disconnected.
    is_killed: BTreeMap<u64, bool>,
}

/// The ids of the clients of one proxy. All clones share one table.
#[derive(Clone, Debug, Default)]
pub struct ClientIds(Arc<Mutex<Table>>);

impl ClientIds {
    /// Creates an empty table. `random` makes different proxies assign different ids. All ids stay below
    /// 2^53, so that JavaScript can store them as numbers.
    pub fn new(random: u32) -> Self {
        Self(Arc::new(Mutex::new(Table { last: u64::from(random) << 20, is_killed: BTreeMap::new() })))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The id of one client. The id is assigned when the client first asks for it.
#[derive(Debug, Default)]
pub(crate) struct ClientId {
    all: ClientIds,
    own: Option<u64>,
}

impl Drop for ClientId {
    fn drop(&mut self) {
        if let Some(id) = self.own {
            self.all.table().is_killed.remove(&id);
        }
    }
}

impl ClientId {
    pub(crate) fn new(all: ClientIds) -> Self {
        Self { all, own: None }
    }

    /// The id, or `None` if the client has not asked for it.
    pub(crate) fn known(&self) -> Option<u64> {
        self.own
    }

    fn get(&mut self) -> u64 {
        *self.own.get_or_insert_with(|| {
            let mut table = self.all.table();
            table.last += 1;
            let id = FIRST_ID + table.last;
            table.is_killed.insert(id, false);
            id
        })
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.own.is_some_and(|id| self.all.table().is_killed.get(&id) == Some(&true))
    }

    /// If the command is `CLIENT KILL ID id [SKIPME yes | no]`, marks the named client as killed. Returns
    /// whether a client was marked.
    pub(crate) fn kill(&self, words: &[Bytes]) -> bool {
        let [name, verb, filters @ ..] = words else { return false };
        if !is_word(name, "client") || !is_word(verb, "kill") {
            return false;
        }
        let (mut id, mut skips_own) = (None, true);
        for filter in filters.chunks(2) {
            match filter {
                [option, value] if is_word(option, "id") => id = id_of_proxy(value),
                [option, value] if is_word(option, "skipme") => skips_own = is_word(value, "yes"),
                _ => return false,
            }
        }
        let Some(id) = id.filter(|id| !skips_own || self.own != Some(*id)) else { return false };
        self.all.table().is_killed.get_mut(&id).is_some_and(|is_killed| !std::mem::replace(is_killed, true))
    }

    /// Returns a server's reply to this command, with the proxy's id of the client in place of the server's
    /// id. `None` if the reply has no id.
    pub(crate) fn put_into(&mut self, words: &[Bytes], reply: &[u8]) -> Option<Bytes> {
        let is_client =
            |word| matches!(words, [name, second] if is_word(name, "client") && is_word(second, word));
        if is_client("id") {
            self.replace_after(b":", reply)
        } else if is_word(words.first()?, "hello") {
            self.replace_after(b"$2\r\nid\r\n:", reply)
        } else if is_client("info") {
            let kind = *reply.first()?;
            let text = self.replace_after(b"id=", head(reply, kind)?.1)?;
            let line = format!("{}{}\r\n", char::from(kind), text.len().saturating_sub(2));
            Some([line.as_bytes(), &text].concat().into())
        } else {
            None
        }
    }

    /// Replaces the number that follows the first `mark`.
    fn replace_after(&mut self, mark: &[u8], text: &[u8]) -> Option<Bytes> {
        let (before, rest) = text.split_at(text.windows(mark.len()).position(|it| it == mark)? + mark.len());
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        Some([before, self.get().to_string().as_bytes(), &rest[digits..]].concat().into())
    }
}
