//! The sessions of gateways. A gateway numbers all writes that one server sends to the leader, and they run
//! without gaps.

use quorate_keyspace::mix;
use quorate_raft::NodeId;

use super::{Sessions, key_digest};
use crate::command::{Seq, SessionKey};
use crate::machine::entry::StateLimits;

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
    /// The last sequence number of a gateway's session that has run.
    pub fn gateway_last(&self, key: SessionKey) -> Option<Seq> {
        self.gateways.get(&key).map(|gateway| gateway.last)
    }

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

    pub(super) fn close_gateway(&mut self, key: SessionKey) {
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
}

impl GatewaySession {
    fn digest(&self, key: SessionKey) -> u64 {
        let opener =
            mix(self.node.get()) ^ mix(self.boot_nonce).rotate_left(1) ^ mix(self.opening).rotate_left(2);
        mix(key_digest(key) ^ opener ^ mix(self.deadline_ms).rotate_left(3) ^ mix(self.last.0).rotate_left(4))
    }
}
