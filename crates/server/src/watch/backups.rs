//! What the tools for backups and exports have reported.

use std::time::Duration;

use quorate_basis::backup_ages::{Age, BackupAges};
use quorate_replica::Status;

use crate::problem::{Kind, Problem};
use crate::server::Server;

/// An exporter repeats its report every second, so the problem ends this long after the last report.
const EXPORT_REPORT_LASTS: Duration = Duration::from_secs(10);

pub(crate) fn ages(status: &Status) -> BackupAges {
    let [backup, verification] =
        status.backup_records.map(|record| Age::at(status.time_ms, record.time_ms, record.age_ms_max));
    BackupAges { backup, verification }
}

pub(super) fn export_stopped(server: &Server) -> Option<Problem> {
    server.figures.export_stopped_at.get().filter(|at| at.elapsed() < EXPORT_REPORT_LASTS)?;
    let text = "a running export cannot follow the changes, so the data of its replica is outdated. The messages of \
                the export say why. No export can follow a cluster that has the rules of sharding";
    Some(Problem { kind: Kind::ExportStopped, text: text.to_owned() })
}
