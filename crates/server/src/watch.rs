//! What operators see: metrics, problems with their next steps, and the log. It reads the whole server, and changes only the figures.

pub(crate) mod diagnosis;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub(crate) mod own_report;
pub(crate) mod reach;
