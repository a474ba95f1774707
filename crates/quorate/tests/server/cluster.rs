//! Servers that join, leave, restart and are upgraded, and the connections between them.

pub(crate) mod compatibility;
pub(crate) mod fixtures;
pub(crate) mod founding;
pub(crate) mod joining;
pub(crate) mod leaving;
pub(crate) mod long_logs;
pub(crate) mod members;
pub(crate) mod peer_connections;
pub(crate) mod rolling_restart;
pub(crate) mod snapshots;
pub(crate) mod standby;
pub(crate) mod upgrade;
pub(crate) mod zones;
