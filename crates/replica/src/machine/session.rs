//! Sessions: each command runs once, however often it is sent. Sessions are part of the replicated state, so
//! they use the replicated time, never a clock. Sessions know nothing of keys and values.
//!
//! There are two kinds:
//!
//! - A **client** numbers its own commands. The commands may arrive in any order within a window above the
//!   last sequence number that the client has acknowledged. Their replies are stored, so that a retry gets
//!   the same reply.
//! - A **gateway** numbers all writes that one server sends to the leader. The writes run without gaps, so
//!   the writes of a connection keep their order even when they are sent again.
//!
//! The methods `admit_*` only decide whether a command may run. The methods `record_*` change the table, and
//! assert that the command was admitted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_keyspace::{ErrorText, Reply, mix};
use quorate_raft::NodeId;
use siphasher::sip::SipHasher13;

use crate::command::{ReplyError, Seq, SessionKey};
use crate::machine::clients::{Client, Clients, Owner, ReplyBytes};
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

/// The decision about a gateway's command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum GatewayAdmission {
    /// Run the command.
    Fresh,
    /// The command has already run.
    Repeat,
    /// An earlier sequence number has not run yet. Skip the command; the gateway will send everything again.
    Gap,
}

/// All open sessions of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    clients: Clients,
    gateways: BTreeMap<SessionKey, GatewaySession>,
    gateway_of: BTreeMap<NodeId, SessionKey>,
    deadlines: BTreeSet<(u64, SessionKey)>,
    reply_bytes: ReplyBytes,
    /// Bytes of the small stored replies.
    small_reply_bytes: u64,
    digest: u64,
}

/// The session of one server's gateway.
#[derive(Clone, Debug)]
pub(crate) struct GatewaySession {
    pub(crate) node: NodeId,
    /// The random number that identifies the start of the process that opened the session.
    pub(crate) boot_nonce: u64,
    /// The number of sessions that the same process had asked for, including this session.
    pub(crate) opening: u64,
    pub(crate) deadline_ms: u64,
    /// The last sequence number that ran; all before it ran too.
    pub(crate) last: Seq,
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

    /// The wrapping sum of the digests of all sessions, so their order does not matter.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// When the next session expires, in replicated time.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// The last sequence number of a gateway's session that has run.
    pub fn gateway_last(&self, key: SessionKey) -> Option<Seq> {
        self.gateways.get(&key).map(|gateway| gateway.last)
    }

    // --- clients ---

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

    // --- gateways ---

    /// The server to which this gateway's session belongs.
    pub(crate) fn gateway_node(&self, key: SessionKey) -> Option<NodeId> {
        self.gateways.get(&key).map(|gateway| gateway.node)
    }

    /// Whether this request has already opened the server's current session. Then the request is a duplicate
    /// and is ignored.
    pub(crate) fn is_opened(&self, node: NodeId, boot_nonce: u64, opening: u64) -> bool {
        let gateway = self.gateway_of.get(&node).and_then(|key| self.gateways.get(key));
        gateway.is_some_and(|gateway| (gateway.boot_nonce, gateway.opening) == (boot_nonce, opening))
    }

    /// Opens a gateway's session and closes the previous session of the same server.
    pub(crate) fn open_gateway(
        &mut self,
        key: SessionKey,
        (node, boot_nonce, opening): (NodeId, u64, u64),
        now_ms: u64,
        limits: &StateLimits,
    ) {
        if let Some(old) = self.gateway_of.insert(node, key) {
            self.close_gateway(old);
        }
        let deadline_ms = now_ms.saturating_add(limits.gateway_ttl_ms);
        let gateway = GatewaySession { node, boot_nonce, opening, deadline_ms, last: Seq(0) };
        self.digest = self.digest.wrapping_add(gateway.digest(key));
        let previous = self.gateways.insert(key, gateway);
        assert!(previous.is_none(), "a session key was used twice");
        self.deadlines.insert((deadline_ms, key));
    }

    /// Closes the sessions of all gateways, because their servers belong to another group.
    pub(crate) fn close_gateways(&mut self) {
        std::mem::take(&mut self.gateway_of).into_values().for_each(|key| self.close_gateway(key));
    }

    fn close_gateway(&mut self, key: SessionKey) {
        let gateway = self.gateways.remove(&key).expect("every server in gateway_of has a session");
        self.deadlines.remove(&(gateway.deadline_ms, key));
        self.digest = self.digest.wrapping_sub(gateway.digest(key));
    }

    /// Whether the session exists and has not expired. If not, none of its commands may run.
    pub(crate) fn is_gateway_alive(&self, key: SessionKey, now_ms: u64) -> bool {
        self.gateways.get(&key).is_some_and(|gateway| gateway.deadline_ms > now_ms)
    }

    /// Extends the session, because a bundle of its commands begins.
    pub(crate) fn begin_bundle(&mut self, key: SessionKey, now_ms: u64, limits: &StateLimits) {
        self.change_gateway(key, |gateway| {
            gateway.deadline_ms = gateway.deadline_ms.max(now_ms.saturating_add(limits.gateway_ttl_ms));
        });
    }

    /// Decides about a gateway's command. The session must be alive.
    pub(crate) fn admit_gateway(&self, key: SessionKey, seq: Seq) -> GatewayAdmission {
        sabotage!(admit_gateway(self, key, seq));
        let gateway = self.gateways.get(&key).expect("the bundle was admitted, so its session exists");
        if seq <= gateway.last {
            GatewayAdmission::Repeat
        } else if seq.0 == gateway.last.0 + 1 {
            GatewayAdmission::Fresh
        } else {
            GatewayAdmission::Gap
        }
    }

    /// Records that `count` commands from `first` on have run. Their replies are not stored: only the gateway
    /// itself retries a command, and it has seen the reply when it applied the command.
    pub(crate) fn record_gateway(&mut self, key: SessionKey, first: Seq, count: u64) {
        self.change_gateway(key, |gateway| {
            assert_eq!(gateway.last.0 + 1, first.0, "a gateway's command was applied twice, or with a gap");
            gateway.last = Seq(gateway.last.0 + count);
        });
    }

    fn change_gateway(&mut self, key: SessionKey, edit: impl FnOnce(&mut GatewaySession)) {
        let gateway = self.gateways.get_mut(&key).expect("the bundle was admitted, so its session exists");
        self.digest = self.digest.wrapping_sub(gateway.digest(key));
        let deadline_ms = gateway.deadline_ms;
        edit(gateway);
        self.digest = self.digest.wrapping_add(gateway.digest(key));
        if gateway.deadline_ms != deadline_ms {
            self.deadlines.remove(&(deadline_ms, key));
            self.deadlines.insert((gateway.deadline_ms, key));
        }
    }

    // --- snapshots ---

    /// The sessions as a snapshot contains them; the other fields can be computed from these. The call is
    /// cheap, because clients are shared and gateways are few.
    pub(crate) fn parts(&self) -> (Clients, BTreeMap<SessionKey, GatewaySession>) {
        (self.clients.clone(), self.gateways.clone())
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

    /// Adds a gateway's session from a snapshot. An error says why the snapshot is invalid.
    pub(crate) fn load_gateway(
        &mut self,
        key: SessionKey,
        gateway: GatewaySession,
    ) -> Result<(), &'static str> {
        self.check_is_new(key)?;
        if self.gateway_of.insert(gateway.node, key).is_some() {
            return Err("a server has two gateways");
        }
        self.digest = self.digest.wrapping_add(gateway.digest(key));
        self.deadlines.insert((gateway.deadline_ms, key));
        self.gateways.insert(key, gateway);
        Ok(())
    }

    fn check_is_new(&self, key: SessionKey) -> Result<(), &'static str> {
        let is_new = self.clients.get(key).is_none() && !self.gateways.contains_key(&key);
        if is_new { Ok(()) } else { Err("a session exists twice") }
    }

    // --- time ---

    /// Removes at most `count_max` expired sessions, the oldest deadline first. Expired sessions that remain
    /// cannot be used either, because admission checks the deadline.
    pub(crate) fn expire(&mut self, now_ms: u64, count_max: usize) {
        for _ in 0..count_max {
            let Some((_, key)) = self.deadlines.first().copied().filter(|(deadline, _)| *deadline <= now_ms)
            else {
                return;
            };
            if let Some(gateway) = self.gateways.get(&key) {
                self.gateway_of.remove(&gateway.node);
                self.close_gateway(key);
            } else {
                self.close_client(key);
            }
        }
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

impl GatewaySession {
    fn digest(&self, key: SessionKey) -> u64 {
        let opener =
            mix(self.node.get()) ^ mix(self.boot_nonce).rotate_left(1) ^ mix(self.opening).rotate_left(2);
        mix(key_digest(key) ^ opener ^ mix(self.deadline_ms).rotate_left(3) ^ mix(self.last.0).rotate_left(4))
    }
}

fn key_digest(key: SessionKey) -> u64 {
    mix(key.index ^ mix(u64::from(key.ordinal)))
}

/// Checks that a client may ask for this TTL.
pub(crate) fn check_ttl(ttl_ms: Option<u64>, limits: &StateLimits) -> Result<(), ReplyError> {
    match ttl_ms.filter(|ttl_ms| *ttl_ms > limits.session_ttl_ms_max) {
        Some(ttl_ms) => Err(ReplyError::TtlTooLong { ttl_ms, limit_ms: limits.session_ttl_ms_max }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KEY: SessionKey = SessionKey { index: 5, ordinal: 0 };

    fn owner() -> Arc<[u8]> {
        DEFAULT_USER.into()
    }

    fn limits() -> StateLimits {
        StateLimits {
            session_window: 4,
            value_bytes_max: 0,
            session_reply_bytes_max: 3 * REPLY_OVERHEAD_BYTES,
            ..StateLimits::default()
        }
    }

    /// The rules of a client's session, written as simply as possible.
    struct Model {
        floor: u64,
        ran: Vec<(u64, u32)>,
        deadline_ms: u64,
    }

    #[derive(Debug, PartialEq, Eq)]
    enum Outcome {
        Fresh,
        Repeat,
        Refused(ReplyError),
    }

    impl Model {
        fn send(&mut self, seq: u64, acknowledged: u64, checksum: u32, now_ms: u64) -> Outcome {
            let limits = limits();
            if self.deadline_ms <= now_ms {
                return Outcome::Refused(ReplyError::SessionExpired);
            }
            if seq <= self.floor {
                return Outcome::Refused(ReplyError::StaleSequence { seq: Seq(seq) });
            }
            if let Some((_, ran)) = self.ran.iter().find(|(ran, _)| *ran == seq) {
                if *ran != checksum {
                    return Outcome::Refused(ReplyError::SequenceReused { seq: Seq(seq) });
                }
                self.deadline_ms = self.deadline_ms.max(now_ms + limits.session_ttl_ms);
                return Outcome::Repeat;
            }
            let floor = self.floor.max(acknowledged);
            if seq > floor + limits.session_window {
                return Outcome::Refused(ReplyError::WindowFull { limit: limits.session_window });
            }
            let kept = self.ran.iter().filter(|(ran, _)| *ran > floor).count() as u64;
            if (kept + 1) * REPLY_OVERHEAD_BYTES > limits.session_reply_bytes_max {
                return Outcome::Refused(ReplyError::RepliesFull { limit: limits.session_reply_bytes_max });
            }
            self.floor = floor;
            self.ran.retain(|(ran, _)| *ran > floor);
            self.ran.push((seq, checksum));
            self.deadline_ms = self.deadline_ms.max(now_ms + limits.session_ttl_ms);
            Outcome::Fresh
        }
    }

    proptest! {
        #[test]
        fn a_clients_session_behaves_like_the_simple_model(
            sends in proptest::collection::vec((1u64..12, 0u64..11, 1u32..3, 0u64..2_000_000), 0..60)
        ) {
            let limits = limits();
            let mut sessions = Sessions::default();
            sessions.open_client(KEY, (&owner(), None), 0, &limits).unwrap();
            let mut model = Model { floor: 0, ran: Vec::new(), deadline_ms: limits.session_ttl_ms };
            let mut now_ms = 0;
            for (seq, acknowledged, checksum, pause_ms) in sends {
                let acknowledged = acknowledged.min(seq - 1);
                now_ms += pause_ms;
                let number = (Seq(seq), Seq(acknowledged), checksum);
                let outcome = match sessions.admit_client(KEY, number, now_ms, &limits) {
                    Admission::Fresh => Outcome::Fresh,
                    Admission::Repeat(reply) => {
                        prop_assert_eq!(reply, Reply::Integer(i64::try_from(seq).unwrap()));
                        Outcome::Repeat
                    }
                    Admission::Refused(error) => Outcome::Refused(error),
                };
                match outcome {
                    Outcome::Fresh => {
                        let reply = Reply::Integer(i64::try_from(seq).unwrap());
                        sessions.record_client(KEY, number, &reply, now_ms, &limits);
                    }
                    Outcome::Repeat => sessions.touch_client(KEY, now_ms),
                    Outcome::Refused(_) => {}
                }
                prop_assert_eq!(outcome, model.send(seq, acknowledged, checksum, now_ms));
            }
            sessions.close_client(KEY);
            let rest = (sessions.digest(), sessions.next_deadline_ms(), sessions.clients());
            prop_assert_eq!(rest, (0, None, 0));
        }
    }

    #[test]
    fn a_gateways_commands_run_without_gaps() {
        let limits = StateLimits::default();
        let node = NodeId::new(1).unwrap();
        let mut sessions = Sessions::default();
        sessions.open_gateway(KEY, (node, 7, 1), 0, &limits);
        assert_eq!(sessions.admit_gateway(KEY, Seq(2)), GatewayAdmission::Gap);
        assert_eq!(sessions.admit_gateway(KEY, Seq(1)), GatewayAdmission::Fresh);
        sessions.record_gateway(KEY, Seq(1), 2);
        assert_eq!(sessions.admit_gateway(KEY, Seq(2)), GatewayAdmission::Repeat);
        assert_eq!(sessions.admit_gateway(KEY, Seq(3)), GatewayAdmission::Fresh);
        assert_eq!(sessions.gateway_last(KEY), Some(Seq(2)));
    }

    #[test]
    fn opening_a_gateway_closes_the_previous_session_of_that_server() {
        let limits = StateLimits::default();
        let node = NodeId::new(1).unwrap();
        let mut sessions = Sessions::default();
        sessions.open_gateway(KEY, (node, 7, 1), 0, &limits);
        assert!(sessions.is_opened(node, 7, 1) && !sessions.is_opened(node, 7, 2));
        let next = SessionKey { index: 6, ordinal: 0 };
        sessions.open_gateway(next, (node, 8, 1), 0, &limits);
        assert!(!sessions.gateways.contains_key(&KEY) && sessions.gateways.contains_key(&next));
        assert!(!sessions.is_gateway_alive(next, limits.gateway_ttl_ms));
        sessions.expire(limits.gateway_ttl_ms, 1);
        assert_eq!((sessions.digest(), sessions.next_deadline_ms()), (0, None));
    }

    #[test]
    fn a_new_session_is_refused_at_the_limit_and_none_is_evicted() {
        let limits = StateLimits { sessions_max: 1, ..StateLimits::default() };
        let mut sessions = Sessions::default();
        sessions.open_client(KEY, (&owner(), None), 0, &limits).unwrap();
        let refused = sessions.open_client(SessionKey { index: 6, ordinal: 0 }, (&owner(), None), 0, &limits);
        assert_eq!(refused, Err(ReplyError::SessionsFull { limit: 1 }));
        assert_eq!(sessions.clients(), 1);
    }

    /// Without a limit for the TTL, clients that never come back could fill the table forever.
    #[test]
    fn a_session_cannot_live_longer_than_the_limit() {
        let limits = StateLimits { session_ttl_ms_max: 2_000, ..StateLimits::default() };
        let mut sessions = Sessions::default();
        let refused = sessions.open_client(KEY, (&owner(), Some(2_001)), 0, &limits);
        assert_eq!(refused, Err(ReplyError::TtlTooLong { ttl_ms: 2_001, limit_ms: 2_000 }));
        assert_eq!((sessions.clients(), sessions.next_deadline_ms()), (0, None));
        sessions.open_client(KEY, (&owner(), Some(2_000)), 0, &limits).unwrap();
        assert_eq!(sessions.next_deadline_ms(), Some(2_000));
    }
}
