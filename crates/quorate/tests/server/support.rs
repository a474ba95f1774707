//! Mock servers, workloads, and programs in other languages. `quorate_harness` starts the real servers.

pub(crate) mod appends;
pub(crate) mod disguised_redis;
pub(crate) mod greetings;
pub(crate) mod lines;
pub(crate) mod lossy_network;
pub(crate) mod peer_tls;
pub(crate) mod programs;
pub(crate) mod scripted_source;
pub(crate) mod splits;
