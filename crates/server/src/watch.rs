//! What operators see: metrics, problems with their next steps, and the log. It reads the whole server, and tells the other servers about it.

mod archive_age;
pub(crate) mod diagnosis;
pub(crate) mod memory;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub(crate) mod own_report;
pub(crate) mod reach;
