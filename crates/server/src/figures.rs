//! The statistics of this server since its start. All other parts record them here, and `watch` and `INFO`
//! show them.

pub(crate) mod counters;
mod databases;
pub(crate) mod disk_watch;
pub(crate) mod failures;
pub(crate) mod history;
pub(crate) mod latencies;
pub(crate) mod log_times;
pub(crate) mod slow_commands;
pub(crate) mod work;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

use counters::Counters;
use databases::DatabaseRates;
use disk_watch::DiskWatch;
use failures::Failures;
use history::History;
use latencies::Latencies;
use log_times::LogTimes;
use slow_commands::SlowCommands;
use work::WorkFigures;

/// All statistics of this server.
#[derive(Default)]
pub(crate) struct Figures {
    pub(crate) counters: Counters,
    pub(crate) databases: DatabaseRates,
    pub(crate) slow_commands: SlowCommands,
    pub(crate) latencies: Latencies,
    pub(crate) failures: Failures,
    pub(crate) log_times: LogTimes,
    pub(crate) disk: Arc<DiskWatch>,
    pub(crate) history: History,
    pub(crate) work: WorkFigures,
    /// When an exporter has last reported that it cannot follow the changes.
    pub(crate) export_stopped_at: Cell<Option<Instant>>,
}
