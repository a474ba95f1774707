//! Mock servers and clients for these tests. `quorate_harness` starts the real ones.

pub(crate) mod disguised_redis;
pub(crate) mod greetings;
pub(crate) mod peer_tls;
pub(crate) mod scripted_source;
