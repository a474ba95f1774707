//! The limits of the state, as the founding entry sets them. Other modules enforce them.

use crate::bytes_read::{Malformed, Reader};

/// The limits that the state machine enforces. The founding entry makes them part of the replicated state, so
/// that two servers with different flags cannot diverge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateLimits {
    /// The most bytes of a key.
    pub key_bytes_max: u64,
    /// The most bytes of a value.
    pub value_bytes_max: u64,
    /// How far a sequence number of a client's session may be above the acknowledged one.
    pub session_window: u64,
    /// The most bytes of replies that are kept in a client's session.
    pub session_reply_bytes_max: u64,
    /// The most client sessions in the cluster.
    pub sessions_max: u64,
    /// The default TTL of a client's session, in milliseconds after its last write.
    pub session_ttl_ms: u64,
    /// Milliseconds after its last write at which a gateway's session expires.
    pub gateway_ttl_ms: u64,
    /// The longest TTL that a client may request for its session, in milliseconds after its last write.
    pub session_ttl_ms_max: u64,
}

impl Default for StateLimits {
    fn default() -> Self {
        Self {
            key_bytes_max: 64 << 10,
            value_bytes_max: 8 << 20,
            session_window: 1_024,
            session_reply_bytes_max: 16 << 20,
            sessions_max: 100_000,
            session_ttl_ms: 3_600_000,
            gateway_ttl_ms: 60_000,
            session_ttl_ms_max: 86_400_000,
        }
    }
}

impl StateLimits {
    /// All limits, in the order of their encoding.
    pub(crate) fn fields(&self) -> [u64; 8] {
        [
            self.key_bytes_max,
            self.value_bytes_max,
            self.session_window,
            self.session_reply_bytes_max,
            self.sessions_max,
            self.session_ttl_ms,
            self.gateway_ttl_ms,
            self.session_ttl_ms_max,
        ]
    }

    /// The inverse of [`StateLimits::fields`].
    pub(crate) fn of_fields(fields: [u64; 8]) -> Self {
        let [
            key_bytes_max,
            value_bytes_max,
            session_window,
            session_reply_bytes_max,
            sessions_max,
            session_ttl_ms,
            gateway_ttl_ms,
            session_ttl_ms_max,
        ] = fields;
        Self {
            key_bytes_max,
            value_bytes_max,
            session_window,
            session_reply_bytes_max,
            sessions_max,
            session_ttl_ms,
            gateway_ttl_ms,
            session_ttl_ms_max,
        }
    }

    pub(super) fn parse(reader: &mut Reader) -> Result<Self, Malformed> {
        let mut fields = [0; 8];
        for field in &mut fields {
            *field = reader.u64()?;
        }
        Ok(Self::of_fields(fields))
    }
}
