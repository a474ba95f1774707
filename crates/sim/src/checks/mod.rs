//! Checks over a whole run: recovery after the faults, and the history of the clients.

pub mod degraded_servers;
pub mod effects;
pub mod events;
pub mod extensions;
pub mod history;
pub mod jobs;
pub mod leases;
pub mod ledger;
pub mod liveness;
mod memory;
pub(crate) mod old_versions;
pub mod rolling;
mod scrubbing;
mod slow_child;
pub mod verdict;
