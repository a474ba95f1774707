//! Snapshots on a server. The snapshot worker runs beside the steps of the replica, one piece of work at a
//! time, and a crash can happen around and inside each piece. The log is compacted only after all earlier
//! writes are synced.

use std::sync::Arc;

use quorate_replica::replica::{Compaction, Event};
use quorate_replica::transfer::snapshot_worker::{SnapshotWorker, Worked};
use quorate_replica::transfer::{SnapshotJob, SnapshotNews};
use quorate_storage::LogReader;

use crate::invariants::Violation;
use crate::report::trace_format::SnapshotText;
use crate::world::network::HostIndex;
use crate::world::schedule::MS;
use crate::world::{ProcessEvent, SimEvent, World};

/// The probability that a process is killed at one step of its last snapshot.
const LAST_SNAPSHOT_KILLS: f64 = 0.01;

impl World {
    /// Creates the snapshot worker of a starting process.
    pub(super) fn snapshot_worker(&self, host: HostIndex, log: LogReader) -> SnapshotWorker {
        let has_room = !self.options.faults.flags.restarts_for_snapshots;
        let block_bytes = self.options.faults.flags.snapshot_block_bytes.unwrap_or(usize::MAX);
        let worker = SnapshotWorker::new(Arc::new(self.hosts[host].disk.clone()), log);
        worker.with_room(move |_| has_room).with_block_bytes(block_bytes)
    }

    /// Queues the snapshot work that the replica asks for.
    pub(crate) fn take_jobs(&mut self, host: HostIndex, jobs: Vec<SnapshotJob>) {
        if jobs.iter().any(|job| matches!(job, SnapshotJob::Take(_))) {
            self.begin_old_versions(host);
        }
        let Some(process) = self.hosts[host].process.as_mut().filter(|_| !jobs.is_empty()) else { return };
        for job in jobs {
            process.snapshots.push(job);
        }
        if !std::mem::replace(&mut process.is_snapshot_work_scheduled, true) {
            self.schedule_snapshot_work(host);
        }
    }

    fn schedule_snapshot_work(&mut self, host: HostIndex) {
        let delay = self.random.disks.between(MS / 10, 5 * MS);
        let is_slow = self.now() < self.hosts[host].slow_until;
        let delay = if is_slow { self.options.host.sync_slow } else { delay };
        let delay = delay + self.draw_pause(host);
        self.schedule_in_process(host, delay, ProcessEvent::SnapshotWork);
    }

    /// Does the snapshot worker's next piece of work.
    pub(crate) fn do_snapshot_work(&mut self, host: HostIndex) -> Result<(), Violation> {
        self.draw_crash_at_an_operation(host);
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        let worked = match process.snapshots.work() {
            Ok(worked) => worked,
            Err(error) => return self.disk_failed(host, &error),
        };
        if self.crash_here() {
            return self.crash_at_effect(host);
        }
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        match worked {
            Worked::Idle => process.is_snapshot_work_scheduled = false,
            Worked::More => self.schedule_snapshot_work(host),
            Worked::Done(news) => {
                self.line(format_args!("n{} ⌸ {}", host + 1, SnapshotText(&news)));
                self.check_scrubbing(host, &news)?;
                self.follow_old_versions(host, &news);
                let is_read = matches!(news, SnapshotNews::LogRead { .. } | SnapshotNews::Scrubbed(_));
                self.counts.snapshots += u64::from(!is_read);
                self.counts.received += u64::from(matches!(news, SnapshotNews::Complete { .. }));
                self.give(host, Event::Snapshot(news));
                self.schedule_snapshot_work(host);
            }
            Worked::MustRestart => {
                self.line(format_args!("n{} ⌸ starts again to load a snapshot", host + 1));
                self.counts.received += 1;
                self.crash(host, false);
                self.schedule.after(10 * MS, SimEvent::Start { host });
            }
        }
        Ok(())
    }

    /// Writes the last snapshot of a server that has shut down, and compacts its log. The process may be
    /// killed after any block.
    pub(super) fn write_last_snapshot(&mut self, host: HostIndex) -> Result<(), Violation> {
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        let Some(last) = process.replica.last_snapshot() else { return Ok(()) };
        self.compact_later(host, Some(last.first_compaction))?;
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        last.jobs.into_iter().for_each(|job| process.snapshots.push(job));
        while !self.random.faults.chance(LAST_SNAPSHOT_KILLS) {
            match process.snapshots.work() {
                Ok(Worked::Done(SnapshotNews::Taken(_))) => {
                    return self.compact_later(host, Some(last.compaction));
                }
                Ok(Worked::Done(SnapshotNews::NotTaken { .. }) | Worked::Idle | Worked::MustRestart) => break,
                Ok(Worked::Done(_) | Worked::More) => {}
                Err(error) => return self.disk_failed(host, &error),
            }
        }
        Ok(())
    }

    /// Queues a compaction of the log, which runs once all earlier writes are synced.
    pub(crate) fn compact_later(
        &mut self,
        host: HostIndex,
        compaction: Option<Compaction>,
    ) -> Result<(), Violation> {
        let Some(compaction) = compaction else { return Ok(()) };
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        process.queue.compact_later(compaction);
        self.compact(host)
    }

    /// Compacts the log as far as possible, unless a sync is in progress.
    pub(crate) fn compact(&mut self, host: HostIndex) -> Result<(), Violation> {
        let Some(process) = self.hosts[host].process.as_mut() else { return Ok(()) };
        if !process.syncing.is_empty() {
            return Ok(());
        }
        match process.queue.compact(&mut process.wal) {
            Ok(None) => Ok(()),
            Ok(Some(through)) => {
                self.line(format_args!("n{} ⌸ the log is compacted up to {through}", host + 1));
                Ok(())
            }
            Err(error) => self.disk_failed(host, &error),
        }
    }
}
