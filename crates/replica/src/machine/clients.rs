//! The table of clients' sessions. A snapshot shares the table; a part of the table is copied only when it
//! changes while a snapshot still uses it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_keyspace::mix;

use crate::command::{Seq, SessionKey};
use crate::machine::replies::Replies;

/// The number of tables over which the sessions are spread. At 100,000 sessions, copying one table takes
/// microseconds, and so does cloning the pointers to all tables.
const CLIENT_TABLES: usize = 1_024;

/// The name of a user. The name has a type of its own, so that a pointer to the name takes only 8 bytes of
/// each session.
#[derive(Debug)]
pub(crate) struct Owner(pub(crate) Box<[u8]>);

/// One client's session.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// The user who opened the session; `None` for the default user, and for the system user who owns the
    /// server process.
    pub(crate) owner: Option<Arc<Owner>>,
    pub(crate) ttl_ms: u64,
    pub(crate) deadline_ms: u64,
    /// The highest sequence number the client has acknowledged. Commands up to here never run again.
    pub(crate) floor: Seq,
    /// The last command whose refusal is final. Earlier commands without a stored reply never run either.
    /// Zero below format level 10.
    pub(crate) refused: Seq,
    /// The replies of all commands above the floor.
    pub(crate) replies: Replies,
}

/// The bytes of the stored replies, by the owners of their sessions.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyBytes {
    pub(crate) all: u64,
    of_default_user: u64,
    /// Only the users who have replies.
    of_others: BTreeMap<Box<[u8]>, u64>,
}

impl ReplyBytes {
    pub(crate) fn of_owner(&self, client: &Client) -> u64 {
        let of_other = |owner: &Arc<Owner>| self.of_others.get(&owner.0).copied().unwrap_or(0);
        client.owner.as_ref().map_or(self.of_default_user, of_other)
    }

    /// Records that the bytes of this session's replies have changed.
    #[inline]
    pub(crate) fn change(&mut self, client: &Client, before: u64, after: u64) {
        self.all = self.all - before + after;
        match &client.owner {
            None => self.of_default_user = self.of_default_user - before + after,
            Some(_) if before == after => {}
            Some(owner) => match self.of_others.get_mut(&owner.0) {
                Some(bytes) if *bytes + after > before => *bytes = *bytes - before + after,
                Some(_) => _ = self.of_others.remove(&owner.0),
                None => _ = self.of_others.insert(owner.0.clone(), after),
            },
        }
    }
}

/// One table of sessions. The sessions are boxed, because the nodes of a B-tree are half empty if keys are
/// inserted in order.
pub(crate) type ClientTable = BTreeMap<SessionKey, Box<Client>>;

/// The sessions of all clients. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Clients {
    tables: Vec<Arc<ClientTable>>,
    count: u64,
}

impl Default for Clients {
    fn default() -> Self {
        // All tables start as one shared empty table.
        Self { tables: vec![Arc::default(); CLIENT_TABLES], count: 0 }
    }
}

impl Clients {
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn get(&self, key: SessionKey) -> Option<&Client> {
        self.tables[table_of(key)].get(&key).map(|client| &**client)
    }

    pub(crate) fn get_mut(&mut self, key: SessionKey) -> Option<&mut Client> {
        let table = &mut self.tables[table_of(key)];
        // `make_mut` would copy a shared table even if the key is missing.
        if Arc::strong_count(table) > 1 && !table.contains_key(&key) {
            return None;
        }
        Arc::make_mut(table).get_mut(&key).map(|client| &mut **client)
    }

    /// # Panics
    /// If the session exists.
    pub(crate) fn insert(&mut self, key: SessionKey, client: Client) {
        let previous = Arc::make_mut(&mut self.tables[table_of(key)]).insert(key, Box::new(client));
        assert!(previous.is_none(), "two sessions under one key");
        self.count += 1;
    }

    pub(crate) fn remove(&mut self, key: SessionKey) -> Option<Box<Client>> {
        let table = &mut self.tables[table_of(key)];
        if !table.contains_key(&key) {
            return None;
        }
        self.count -= 1;
        Arc::make_mut(table).remove(&key)
    }

    pub(crate) fn into_tables(self) -> Vec<Arc<ClientTable>> {
        self.tables
    }
}

fn table_of(key: SessionKey) -> usize {
    mix(key.index ^ mix(u64::from(key.ordinal))) as usize % CLIENT_TABLES
}
