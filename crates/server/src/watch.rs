//! Monitoring for operators: metrics, problems with their next steps, and log messages. This part reads the
//! state of the whole server, and reports it to the other servers.

mod archive_age;
pub(crate) mod backups;
pub(crate) mod diagnosis;
pub(crate) mod host_names;
mod log_problems;
pub(crate) mod memory;
mod memory_problems;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub(crate) mod own_report;
pub(crate) mod reach;
mod zones;
