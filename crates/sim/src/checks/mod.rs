//! Checks over a whole run: recovery after the faults, and the history of the clients.

#[cfg(test)]
mod catch_up;
pub mod degraded_servers;
pub mod effects;
pub mod events;
pub mod extensions;
#[cfg(test)]
mod failover;
pub mod history;
pub mod jobs;
pub mod leases;
pub mod ledger;
pub mod liveness;
mod memory;
pub mod rolling;
pub mod verdict;
