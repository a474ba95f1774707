//! The sessions of clients. A client numbers its own commands, and its session stores their replies.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_keyspace::{ErrorText, Reply, mix};
use siphasher::sip::SipHasher13;

use super::{Sessions, key_digest};
use crate::command::{ReplyError, Seq, SessionKey};
use crate::machine::clients::{Client, Owner};
use crate::machine::entry::{DISCARDED, StateLimits};
use crate::machine::replies::{REPLY_OVERHEAD_BYTES, Recorded, Replies};
use crate::machine::users::DEFAULT_USER;

/// The decision about a client's command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Run the command and record its reply.
    Fresh,
    /// The command has already run, with this reply.
    Repeat(Reply),
    /// The command must not run.
    Refused(ReplyError),
}

impl Sessions {
    /// The number of clients' sessions.
    pub fn clients(&self) -> u64 {
        self.clients.count()
    }

    /// Bytes of all stored replies of clients.
    pub fn reply_bytes(&self) -> u64 {
        self.reply_bytes.all
    }

    /// Bytes of the stored replies of the user who owns this session.
    pub(crate) fn reply_bytes_of_owner(&self, key: SessionKey) -> u64 {
        self.clients.get(key).map_or(0, |client| self.reply_bytes.of_owner(client))
    }

    /// Bytes of the small stored replies of clients.
    pub(crate) fn small_reply_bytes(&self) -> u64 {
        self.small_reply_bytes
    }

    /// Bytes of the stored replies that a client does not need any more if it acknowledges this sequence
    /// number.
    pub(crate) fn acknowledged_bytes(&self, key: SessionKey, acknowledged: Seq) -> u64 {
        self.clients.get(key).map_or(0, |client| client.replies.bytes_upto(acknowledged))
    }

    /// # Errors
    /// If the TTL is too long, or the cluster has [`StateLimits::sessions_max`] sessions. No session is
    /// evicted.
    pub(crate) fn open_client(
        &mut self,
        key: SessionKey,
        (owner, ttl_ms): (&Arc<[u8]>, Option<u64>),
        now_ms: u64,
        limits: &StateLimits,
    ) -> Result<(), ReplyError> {
        if self.clients() >= limits.sessions_max {
            return Err(ReplyError::SessionsFull { limit: limits.sessions_max });
        }
        check_ttl(ttl_ms, limits)?;
        let ttl_ms = ttl_ms.unwrap_or(limits.session_ttl_ms);
        let deadline_ms = now_ms.saturating_add(ttl_ms);
        let has_name = !owner.is_empty() && **owner != *DEFAULT_USER;
        let owner = has_name.then(|| Arc::new(Owner(owner[..].into())));
        let client = Client {
            owner,
            ttl_ms,
            deadline_ms,
            floor: Seq(0),
            refused: Seq(0),
            replies: Replies::default(),
        };
        self.digest = self.digest.wrapping_add(client.digest(key));
        self.clients.insert(key, client);
        self.deadlines.insert((deadline_ms, key));
        Ok(())
    }

    /// Whether a client's session exists and belongs to another user. An empty `user` is the system user who
    /// owns the server process, and may use all sessions.
    pub(crate) fn is_of_other(&self, key: SessionKey, user: &[u8]) -> bool {
        let belongs = |client: &Client| client.owner.as_ref().map_or(DEFAULT_USER, |owner| &owner.0) == user;
        !user.is_empty() && self.clients.get(key).is_some_and(|client| !belongs(client))
    }

    /// Closes a client's session. Returns whether the session existed.
    pub(crate) fn close_client(&mut self, key: SessionKey) -> bool {
        let Some(client) = self.clients.remove(key) else { return false };
        self.deadlines.remove(&(client.deadline_ms, key));
        self.digest = self.digest.wrapping_sub(client.digest(key));
        self.reply_bytes.change(&client, client.replies.bytes(), 0);
        for (seq, recorded) in client.replies.iter() {
            self.small_reply_bytes -= recorded.small_bytes();
            self.digest = self.digest.wrapping_sub(reply_digest(key, seq, recorded));
        }
        true
    }

    /// Closes the sessions of these users, but not those of the default user.
    pub(crate) fn close_of_users(&mut self, users: &BTreeSet<&[u8]>) {
        let belongs =
            |client: &Client| client.owner.as_ref().is_some_and(|owner| users.contains(&owner.0[..]));
        let tables = self.clients.clone().into_tables();
        let all = tables.iter().flat_map(|table| table.iter());
        let keys: Vec<SessionKey> = all.filter(|(_, client)| belongs(client)).map(|(key, _)| *key).collect();
        drop(tables);
        for key in keys {
            self.close_client(key);
        }
    }

    /// Decides about a client's command. The session must have room for a reply with one value of the maximum
    /// size.
    pub(crate) fn admit_client(
        &self,
        key: SessionKey,
        (seq, acknowledged, checksum): (Seq, Seq, u32),
        now_ms: u64,
        limits: &StateLimits,
    ) -> Admission {
        sabotage!(admit_client(self, key, (seq, acknowledged, checksum), now_ms, limits));
        let Some(client) = self.clients.get(key).filter(|client| client.deadline_ms > now_ms) else {
            return Admission::Refused(ReplyError::SessionExpired);
        };
        if seq <= client.floor {
            return Admission::Refused(ReplyError::StaleSequence { seq });
        }
        match client.replies.get(seq) {
            Some(recorded) if [recorded.checksum, DISCARDED].contains(&checksum) => {
                return Admission::Repeat(recorded.reply.clone());
            }
            Some(_) => return Admission::Refused(ReplyError::SequenceReused { seq }),
            None if seq <= client.refused => return Admission::Refused(ReplyError::RefusedBefore),
            None => {}
        }
        let floor = client.floor.max(acknowledged);
        if seq.0 - floor.0 > limits.session_window {
            return Admission::Refused(ReplyError::WindowFull { limit: limits.session_window });
        }
        let kept = client.replies.bytes() - client.replies.bytes_upto(floor);
        if (kept + REPLY_OVERHEAD_BYTES).saturating_add(limits.reply_bytes_max())
            > limits.session_reply_bytes_max
        {
            return Admission::Refused(ReplyError::RepliesFull { limit: limits.session_reply_bytes_max });
        }
        Admission::Fresh
    }

    /// Stores the reply of a command that was admitted as fresh and has run, unless it is larger than
    /// [`StateLimits::reply_bytes_max`]. Forgets the replies that the client has acknowledged.
    pub(crate) fn record_client(
        &mut self,
        key: SessionKey,
        (seq, acknowledged, checksum): (Seq, Seq, u32),
        reply: &Reply,
        now_ms: u64,
        limits: &StateLimits,
    ) {
        sabotage!(record_client(self, key, (seq, acknowledged, checksum), now_ms, limits));
        let client = self.clients.get_mut(key).expect("the command was admitted, so its session exists");
        assert!(
            client.floor < seq && acknowledged < seq,
            "a command ran although the client has acknowledged it"
        );
        // The commands of one entry usually have the same floor and deadline.
        let is_changed = client.floor < acknowledged || client.deadline_ms < client.deadline_after(now_ms);
        if is_changed {
            self.digest = self.digest.wrapping_sub(client.digest(key));
        }
        let bytes_before = client.replies.bytes();
        client.floor = client.floor.max(acknowledged);
        while let Some((seq, recorded)) = client.replies.take_first(client.floor) {
            self.small_reply_bytes -= recorded.small_bytes();
            self.digest = self.digest.wrapping_sub(reply_digest(key, seq, &recorded));
        }
        let is_too_large = reply.value_bytes() as u64 > limits.reply_bytes_max();
        let reply =
            if is_too_large { Reply::Error(ErrorText::ReplyNotStored.into()) } else { reply.stored() };
        let recorded = Recorded { checksum, reply };
        self.digest = self.digest.wrapping_add(reply_digest(key, seq, &recorded));
        self.small_reply_bytes += recorded.small_bytes();
        client.replies.insert(seq, recorded);
        self.reply_bytes.change(client, bytes_before, client.replies.bytes());
        if is_changed {
            client.extend(now_ms, key, &mut self.deadlines);
            self.digest = self.digest.wrapping_add(client.digest(key));
        }
    }

    /// The stored replies of a client's session.
    pub(crate) fn replies_of(&self, key: SessionKey) -> Option<&Replies> {
        self.clients.get(key).map(|client| &client.replies)
    }

    /// Whether the session exists, and the command with this number has no final answer yet.
    pub(crate) fn is_unsettled(&self, key: SessionKey, seq: Seq) -> bool {
        let client = self.clients.get(key);
        client
            .is_some_and(|client| seq > client.floor.max(client.refused) && client.replies.get(seq).is_none())
    }

    /// Whether the session is open, and nothing has run under this sequence number.
    pub(crate) fn is_unused(&self, key: SessionKey, seq: Seq, now_ms: u64) -> bool {
        let client = self.clients.get(key).filter(|client| client.deadline_ms > now_ms);
        client.is_some_and(|client| seq > client.floor && client.replies.get(seq).is_none())
    }

    /// Makes the refusal of this command final, so that no duplicate runs later. The commands are numbered in
    /// the order in which they run, so it is enough to store the highest refused number.
    pub(crate) fn refuse_client(&mut self, key: SessionKey, seq: Seq) {
        let Some(client) = self.clients.get_mut(key).filter(|client| client.refused < seq) else { return };
        self.digest = self.digest.wrapping_sub(client.digest(key));
        client.refused = seq;
        self.digest = self.digest.wrapping_add(client.digest(key));
    }

    /// The TTL of a client's session, counted from its last command.
    pub fn ttl_ms(&self, key: SessionKey) -> Option<u64> {
        self.clients.get(key).map(|client| client.ttl_ms)
    }

    /// Extends a client's session, because the client waits. An expired session stays expired.
    pub(crate) fn extend_client(&mut self, key: SessionKey, now_ms: u64) {
        if self.clients.get(key).is_some_and(|client| client.deadline_ms > now_ms) {
            self.touch_client(key, now_ms);
        }
    }

    /// Extends a client's session, because the client has retried a command.
    pub(crate) fn touch_client(&mut self, key: SessionKey, now_ms: u64) {
        let Some(client) = self.clients.get_mut(key) else { return };
        self.digest = self.digest.wrapping_sub(client.digest(key));
        client.extend(now_ms, key, &mut self.deadlines);
        self.digest = self.digest.wrapping_add(client.digest(key));
    }

    /// Adds a client's session from a snapshot. An error says why the snapshot is invalid.
    pub(crate) fn load_client(&mut self, key: SessionKey, client: Client) -> Result<(), &'static str> {
        self.check_is_new(key)?;
        self.digest = self.digest.wrapping_add(client.digest(key));
        self.reply_bytes.change(&client, 0, client.replies.bytes());
        for (seq, recorded) in client.replies.iter() {
            self.small_reply_bytes += recorded.small_bytes();
            self.digest = self.digest.wrapping_add(reply_digest(key, seq, recorded));
        }
        self.deadlines.insert((client.deadline_ms, key));
        self.clients.insert(key, client);
        Ok(())
    }
}

fn reply_digest(key: SessionKey, seq: Seq, recorded: &Recorded) -> u64 {
    mix(key_digest(key) ^ mix(seq.0) ^ mix(u64::from(recorded.checksum) ^ recorded.reply.digest()))
}

impl Client {
    fn deadline_after(&self, now_ms: u64) -> u64 {
        self.deadline_ms.max(now_ms.saturating_add(self.ttl_ms))
    }

    fn extend(&mut self, now_ms: u64, key: SessionKey, deadlines: &mut BTreeSet<(u64, SessionKey)>) {
        let deadline_ms = self.deadline_after(now_ms);
        if deadline_ms != self.deadline_ms {
            deadlines.remove(&(self.deadline_ms, key));
            deadlines.insert((deadline_ms, key));
            self.deadline_ms = deadline_ms;
        }
    }

    fn digest(&self, key: SessionKey) -> u64 {
        mix(key_digest(key)
            ^ mix(self.deadline_ms)
            ^ mix(self.floor.0).rotate_left(1)
            ^ mix(self.ttl_ms).rotate_left(2)
            ^ if self.refused == Seq(0) { 0 } else { mix(self.refused.0).rotate_left(3) }
            ^ self.owner.as_ref().map_or(0, |owner| SipHasher13::new().hash(&owner.0)))
    }
}

/// Checks that a client may ask for this TTL.
pub(crate) fn check_ttl(ttl_ms: Option<u64>, limits: &StateLimits) -> Result<(), ReplyError> {
    match ttl_ms.filter(|ttl_ms| *ttl_ms > limits.session_ttl_ms_max) {
        Some(ttl_ms) => Err(ReplyError::TtlTooLong { ttl_ms, limit_ms: limits.session_ttl_ms_max }),
        None => Ok(()),
    }
}
