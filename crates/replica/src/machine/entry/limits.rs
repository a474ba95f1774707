//! The limits of the state, as the founding entry sets them and the format level raises them. Other modules
//! enforce them.
//!
//! The log, snapshots and the digest contain only the limits of the founding entry. So an older version can
//! read them, and has the same limits as long as the format level stays.

use quorate_keyspace::Limits;
use quorate_keyspace::levels::LEVEL_OF_LARGE_VALUES;
use quorate_keyspace::long_strings::VALUE_BYTES_MAX;

use crate::bytes_read::{Malformed, Reader};

/// From [`LEVEL_OF_LARGE_VALUES`] on, a stored reply may exceed the largest value by this number of bytes,
/// because commands such as `BLPOP` also return a key. **Part of the log format**, like the next limit.
const REPLY_SURPLUS_BYTES: u64 = 1 << 20;
/// [`StateLimits::session_reply_bytes_max`] from [`LEVEL_OF_LARGE_VALUES`] on.
const SESSION_REPLY_BYTES_MAX: u64 = 64 << 20;

const _: () = assert!(2 * (VALUE_BYTES_MAX + REPLY_SURPLUS_BYTES) < SESSION_REPLY_BYTES_MAX);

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

/// The limits in the founding entry of a new cluster.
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
    /// The limits that apply at this format level, if these are the limits of the founding entry.
    #[must_use]
    pub fn at_level(mut self, level: u16) -> Self {
        if level >= LEVEL_OF_LARGE_VALUES {
            self.value_bytes_max = self.value_bytes_max.max(VALUE_BYTES_MAX);
            self.session_reply_bytes_max = self.session_reply_bytes_max.max(SESSION_REPLY_BYTES_MAX);
        }
        self
    }

    /// The most bytes of one reply that a session stores.
    pub fn reply_bytes_max(&self) -> u64 {
        let surplus = if self.value_bytes_max == VALUE_BYTES_MAX { REPLY_SURPLUS_BYTES } else { 0 };
        self.value_bytes_max + surplus
    }

    /// The limits of a command, without a limit for the memory.
    pub fn of_commands(&self) -> Limits {
        let Self { key_bytes_max, value_bytes_max, .. } = *self;
        Limits { key_bytes_max, value_bytes_max, memory_bytes_max: 0, other_bytes: 0 }
    }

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
