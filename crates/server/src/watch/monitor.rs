//! Checks this server once a second. Each check (a *look*) logs problems that begin or end, updates the
//! history, and sends a report to the other servers.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate_basis::clock::now_ms;
use quorate_basis::open_files;
use quorate_raft::{NodeId, Term};
use quorate_replica::Status;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tracing::{info, warn};

use crate::figures::counters::Counters;
use crate::figures::history::{Event, SAMPLE_EVERY_S, Sample};
use crate::figures::latencies::Latency;
use crate::figures::work::processor_time;
use crate::peers::reports::Report;
use crate::problem::{Kind, Problem};
use crate::server::Server;
use crate::system_memory::resident_bytes;
use crate::watch::diagnosis::diagnose;
use crate::watch::host_names::{self, with_host_names};
use crate::watch::{commit_time, own_report, top};

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Events in the log output and in the history. The names never change.
const STARTED: &str = "started";
const PROBLEM_BEGAN: &str = "problem-began";
const PROBLEM_ENDED: &str = "problem-ended";
const LEADER_CHANGED: &str = "leader-changed";

/// The state at the last look.
#[derive(Default)]
struct Monitor {
    problems: BTreeMap<Kind, String>,
    leader: Option<(Term, NodeId)>,
    looks: u64,
    /// All commands and syncs up to the last sample.
    commands: Latency,
    syncs: Latency,
    /// The processor time and the uptime at the last sample.
    processor: Duration,
    uptime: Duration,
    /// Commands up to the last look.
    counted: u64,
}

/// Watches this server as long as it runs.
pub(crate) async fn run(server: Rc<Server>) {
    let mut ticks = interval_at(Instant::now() + LOOK_EVERY, LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut monitor = Monitor::default();
    tell(&server, STARTED, format!("quorate {} has started", env!("CARGO_PKG_VERSION")));
    loop {
        ticks.tick().await;
        monitor.look(&server);
    }
}

/// Tells the other servers at once what has changed.
pub(crate) fn report(server: &Server) {
    let status = server.replica.status();
    send_report(server, &status, &diagnose(server, &status));
}

fn send_report(server: &Server, status: &Status, problems: &[Problem]) {
    let top = server.figures.work.latest.borrow().clone();
    server.peers.report(Report { top, ..own_report::of(server, status, problems) }, status);
}

fn tell(server: &Server, event: &'static str, text: String) {
    server.figures.history.add_event(Event { time_ms: now_ms(), event, text });
}

impl Monitor {
    fn look(&mut self, server: &Server) {
        let status = server.replica.status();
        server.peers.reports.tick(status.members.iter().filter(|id| **id != status.id));
        let problems = diagnose(server, &status);
        self.compare(server, &problems);
        if open_files::are_used_up() {
            server.clients.connections.make_room(&server.figures.counters);
        }
        self.note_leader(server, &status);
        server.figures.databases.tick(&status);
        commit_time::update(server, &status);
        top::look(server, &status);
        send_report(server, &status, &problems);
        if self.looks.is_multiple_of(SAMPLE_EVERY_S) {
            self.sample(server, &status);
        }
        self.looks += 1;
        let counters = &server.figures.counters;
        let counted = std::mem::replace(&mut self.counted, counters.commands.get());
        // The subtraction saturates, because `CONFIG RESETSTAT` resets the counter to 0.
        counters.commands_per_s.set(self.counted.saturating_sub(counted));
        server.used_bytes(&status);
    }

    /// Logs the differences to the last look.
    fn compare(&mut self, server: &Server, problems: &[Problem]) {
        let now: BTreeMap<Kind, String> =
            problems.iter().map(|problem| (problem.kind, problem.text.clone())).collect();
        for (kind, text) in &now {
            if !self.problems.contains_key(kind) {
                let text = format!("{}: {text}", kind.name());
                warn!(name: "problem-began", "problem {text}");
                tell(server, PROBLEM_BEGAN, text);
            }
        }
        for kind in self.problems.keys().filter(|kind| !now.contains_key(kind)) {
            info!(name: "problem-ended", "solved: {}", kind.name());
            tell(server, PROBLEM_ENDED, kind.name().to_owned());
        }
        self.problems = now;
    }

    fn note_leader(&mut self, server: &Server, status: &Status) {
        let leader = status.leader.map(|leader| (status.term, leader));
        if leader.is_none() || leader == self.leader {
            return;
        }
        if let Some((_, id)) = leader {
            tell(
                server,
                LEADER_CHANGED,
                with_host_names(&format!("server {} leads", id.get()), &host_names::of(server)),
            );
        }
        if self.leader.is_some() {
            Counters::count(&server.figures.counters.leader_changes);
        }
        self.leader = leader;
    }

    fn sample(&mut self, server: &Server, status: &Status) {
        let (commands, syncs) = (server.figures.latencies.total(), server.figures.disk.all());
        let new = commands.since(&self.commands);
        let processor_before = std::mem::replace(&mut self.processor, processor_time());
        let uptime_before = std::mem::replace(&mut self.uptime, server.process.started.elapsed());
        let cores = self
            .processor
            .saturating_sub(processor_before)
            .div_duration_f64(self.uptime.saturating_sub(uptime_before));
        server.figures.history.add_sample(Sample {
            time_ms: now_ms(),
            commands_per_s: new.count() / SAMPLE_EVERY_S,
            median_us: new.quantile_us(500),
            p99_us: new.quantile_us(990),
            sync_p99_us: syncs.since(&self.syncs).quantile_us(990),
            clients: server.clients.connections.count() as u64,
            memory_bytes: status.memory.total(),
            resident_bytes: resident_bytes(),
            processor_percent: (100.0 * cores).round() as u64,
            disk_free_bytes: status.disk.as_ref().map_or(0, |disk| disk.free_bytes),
        });
        (self.commands, self.syncs) = (commands, syncs);
    }
}
