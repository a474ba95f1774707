//! Monitoring for operators: metrics, problems with their next steps, and log messages. This part reads the
//! state of the whole server, and reports it to the other servers.

mod archive_age;
pub(crate) mod backups;
mod commit_time;
pub(crate) mod diagnosis;
pub(crate) mod host_names;
pub(crate) mod indexes;
mod log_problems;
mod logins;
pub(crate) mod memory;
mod memory_problems;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub(crate) mod own_report;
pub(crate) mod reach;
pub(crate) mod top;
mod zones;
