//! The main loop: collects events, steps the replica once, and executes the actions that it returns. It never
//! blocks, and knows nothing about the inside of the replica.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quorate_basis::clock::now_ms;
use quorate_replica::replica::{Actions, Event, Notice, Now, Replica, TICK_MS};
use quorate_replica::transfer::{SnapshotJob, SnapshotNews};
use quorate_replica::wire::PeerEnvelope;
use rustix::time::{ClockId, clock_gettime};
use tracing::{info, warn};

use crate::commands::identity;
use crate::dispatch::{effects, fair_share};
use crate::figures::counters::Counters;
use crate::main_loop::disk_thread::{DiskJob, DiskThread, Done};
use crate::main_loop::old_versions::OldVersions;
use crate::main_loop::read_thread::ReadThread;
use crate::main_loop::snapshot_thread::{SnapshotThread, Stop};
use crate::main_loop::spare_speed::{SnapshotWork, SpareSpeed};
use crate::main_loop::ticks::Ticks;
use crate::server::Server;
use crate::watch::top;

/// The work after which the loop yields to the runtime. Another thread can deliver events faster than the
/// loop handles them. The loop then never waits, and without a yield, no timer would fire for its heartbeats.
const BUSY_MAX: Duration = Duration::from_millis(4);

/// Why the loop has ended.
#[derive(Debug)]
pub(crate) enum Ended {
    /// The disk failed; the text says how.
    DiskFailed(String),
    /// The data directory was marked for reinitialization: the process must start again.
    MustReinitialize,
    /// A snapshot does not fit into memory beside the state: the process must start again.
    LacksRoom,
    /// This server cannot continue; the text says why.
    Halted(String),
}

/// The only code that steps the replica.
pub(crate) struct ReplicaLoop<'a> {
    server: &'a Rc<Server>,
    disk: &'a mut DiskThread,
    snapshots: &'a mut SnapshotThread,
    reads: &'a mut ReadThread,
    ticks: Ticks,
    slow_log: SlowLog,
    spare_speed: SpareSpeed,
    /// `None` unless a snapshot is being written, and the server watches its memory.
    old_versions: Option<OldVersions>,
    /// The replica must be stepped again even if there are no events.
    has_more_work: bool,
    /// The events of this loop iteration. It is a field, so that its memory is reused.
    events: Vec<Event>,
    /// More commands of clients could run now.
    has_more_commands: bool,
}

impl<'a> ReplicaLoop<'a> {
    pub(crate) fn new(
        server: &'a Rc<Server>,
        disk: &'a mut DiskThread,
        snapshots: &'a mut SnapshotThread,
        reads: &'a mut ReadThread,
    ) -> Self {
        Self {
            server,
            disk,
            snapshots,
            reads,
            // A Sentinel port would take a resting leader for a silent one.
            ticks: Ticks::new(
                !server.config.placement().is_alone() && server.config.sentinel_listen.is_none(),
            ),
            slow_log: SlowLog::default(),
            spare_speed: SpareSpeed::new(Instant::now()),
            old_versions: None,
            has_more_work: false,
            events: Vec::new(),
            has_more_commands: false,
        }
    }

    /// Runs until the server must end. `first` are the actions that the replica returned when it was created.
    pub(crate) async fn run(&mut self, first: Actions) -> Ended {
        if let Some(ended) = self.execute(first) {
            return ended;
        }
        let mut busy = Duration::ZERO;
        loop {
            if self.has_more_work || self.has_more_commands || busy >= BUSY_MAX {
                // Lets the tasks of the sockets be polled.
                tokio::task::yield_now().await;
                busy = Duration::ZERO;
            }
            self.server.clients.sockets.wait_for_threads().await;
            if let Some(ended) = poll_fn(|context| self.collect_events(context)).await {
                return ended;
            }
            if self.events.is_empty() && !self.has_more_work {
                self.server.clients.sockets.turned(Instant::now());
                continue;
            }
            let begun = Instant::now();
            let actions = self.server.replica.step(now(), &mut self.events, &self.server.figures.log_times);
            self.events.clear();
            self.ticks.follow(&self.server.replica);
            let stepped = Instant::now();
            if let Some(ended) = self.execute(actions) {
                return ended;
            }
            let (stepping, executing) = (stepped - begun, stepped.elapsed());
            busy += stepping + executing;
            self.slow_log.check("one step of the replica", stepping);
            self.slow_log.check("executing the actions of one step", executing);
            Counters::note_longest(&self.server.figures.counters.longest_turn_us, stepping + executing);
        }
    }

    /// Waits until there are events, and collects all of them. Also queues the messages that waited for a
    /// sync.
    fn collect_events(&mut self, context: &mut Context<'_>) -> Poll<Option<Ended>> {
        self.server.inbox.begin_turn();
        self.has_more_commands = fair_share::serve_waiting(self.server);
        self.server.inbox.take(&mut self.events, context);
        if let Some(sentence) = self.server.inbox.failure() {
            return Poll::Ready(Some(Ended::Halted(sentence)));
        }
        while let Poll::Ready(Some(done)) = self.disk.done.poll_recv(context) {
            match done {
                Done::Persisted { write, send_after } => {
                    self.queue_synced(&send_after);
                    self.events.push(Event::Persisted(write));
                }
                Done::IdentityStored => self.events.push(Event::IdentityStored),
                Done::MustReinitialize => return Poll::Ready(Some(Ended::MustReinitialize)),
                Done::BootsStored => self.events.push(Event::BootsStored),
                Done::HeldStored => self.events.push(Event::HeldStored),
                Done::Looked(space) => self.events.push(Event::DiskSpace(space)),
                Done::Failed(sentence) => return Poll::Ready(Some(Ended::DiskFailed(sentence))),
            }
        }
        while let Poll::Ready(Some(news)) = self.snapshots.news.poll_recv(context) {
            match news {
                Ok(news) => {
                    if matches!(news, SnapshotNews::Taken(_) | SnapshotNews::NotTaken { .. }) {
                        self.old_versions = None;
                    }
                    self.events.push(Event::Snapshot(news));
                }
                Err(Stop::DiskFailed(sentence)) => return Poll::Ready(Some(Ended::DiskFailed(sentence))),
                Err(Stop::LacksRoom) => return Poll::Ready(Some(Ended::LacksRoom)),
            }
        }
        if let Some(old_versions) = &mut self.old_versions {
            self.events.extend(old_versions.look(self.server).map(Event::PauseApplying));
        }
        while let Poll::Ready(Some(answer)) = self.reads.answers.poll_recv(context) {
            self.events.push(Event::Read(answer));
        }
        if let Some(late) = self.ticks.poll(context, &mut self.events) {
            self.slow_log.check("one tick of the main loop", late + Duration::from_millis(TICK_MS));
            Counters::note_longest(&self.server.figures.counters.latest_tick_us, late);
            self.find_spare_speed(late);
        }
        let is_idle = self.events.is_empty() && !self.has_more_work && !self.has_more_commands;
        if is_idle && self.server.clients.sockets.may_sleep(context) {
            Poll::Pending
        } else {
            Poll::Ready(None)
        }
    }

    /// Called at each tick, which was this late.
    fn find_spare_speed(&mut self, late: Duration) {
        let replica = &self.server.replica;
        let work = if replica.snapshot_written.load(Ordering::Relaxed) > 0 {
            SnapshotWork::Writing
        } else if replica.get().as_ref().is_some_and(Replica::is_sending_snapshot) {
            SnapshotWork::Sending
        } else {
            SnapshotWork::None
        };
        let delay = late.max(self.server.figures.log_times.take_longest_commit());
        self.events.extend(self.spare_speed.tick(Instant::now(), delay, work).map(Event::SpareSpeed));
    }

    /// Queues votes and acknowledgements, because the state behind them is on disk now.
    /// [`ReplicaLoop::execute`] sends them.
    fn queue_synced(&self, send_after: &[PeerEnvelope]) {
        for envelope in send_after {
            self.server.peers.send(envelope);
        }
    }

    fn execute(&mut self, actions: Actions) -> Option<Ended> {
        self.has_more_work = actions.has_more_work;
        if self.server.users.refresh(self.server.replica.get().as_ref()) {
            identity::check_subscribers(self.server, None);
        }
        for notice in actions.notices {
            match notice {
                Notice::Info(text) => info!("{text}"),
                Notice::Warn(text) => warn!("{text}"),
            }
        }
        if let Some(sentence) = actions.halt {
            return Some(Ended::Halted(sentence));
        }
        if let Some(identity) = actions.store_identity {
            self.disk.submit(DiskJob::StoreIdentity(identity));
        }
        if let Some(boots) = actions.store_boots {
            self.disk.submit(DiskJob::StoreBoots(boots));
        }
        if let Some(held) = actions.store_held {
            self.disk.submit(DiskJob::StoreHeld(held));
        }
        if let Some(identity) = actions.begin_again {
            self.disk.submit(DiskJob::BeginAnew(identity));
        }
        for write in actions.persist {
            self.disk.submit(DiskJob::Write(write));
        }
        if let Some(compaction) = actions.compact {
            self.disk.submit(DiskJob::Compact(compaction));
        }
        for job in actions.snapshot_jobs {
            if let SnapshotJob::Take(snapshot) = &job {
                self.old_versions = OldVersions::begin(self.server, snapshot.bytes_expected());
            }
            self.snapshots.submit(job);
        }
        actions.long_reads.into_iter().for_each(|read| self.reads.submit(read));
        // The routes are updated first, because the messages below may need them.
        if let Some(members) = &actions.routes {
            self.server.peers.set_members(members);
        }
        for envelope in &actions.send {
            self.server.peers.send(envelope);
        }
        for envelope in actions.announce {
            self.server.peers.announce(envelope);
        }
        self.server.peers.flush();
        let now = Instant::now();
        top::count(self.server, &actions.samples);
        // A subscription begins with one of the answers below, so it gets no earlier messages.
        effects::tell_answers(
            self.server,
            actions.heard,
            &actions.scripted,
            &actions.published,
            actions.changed.as_deref(),
            actions.answers,
        );
        self.server.clients.states().set_crowded(actions.crowded);
        effects::look_for_elements(self.server, actions.changed.as_deref());
        fair_share::send_answers(self.server, now);
        fair_share::limit_memory(self.server);
        self.server.replica.leaving.tell(actions.left);
        let has_room = self.server.replica.has_room();
        self.server.inbox.turned(has_room);
        self.server.clients.sockets.turned(Instant::now());
        None
    }
}

/// Warns when the loop is slow. A leader that pauses for an election timeout is replaced, and the operator
/// should know why.
#[derive(Default)]
struct SlowLog {
    last: Option<Instant>,
}

impl SlowLog {
    fn check(&mut self, what: &str, took: Duration) {
        const SLOW: Duration = Duration::from_millis(200);
        const LOG_EVERY: Duration = Duration::from_secs(5);
        if took < SLOW || self.last.is_some_and(|last| last.elapsed() < LOG_EVERY) {
            return;
        }
        self.last = Some(Instant::now());
        warn!(
            "{what} took {} ms: this machine is overloaded or was paused; such pauses cause leader changes",
            took.as_millis()
        );
    }
}

/// The clocks of this machine.
pub(crate) fn now() -> Now {
    Now { steady_us: steady_us(), wall_ms: now_ms() }
}

/// Unlike `Instant`, this monotonic clock also counts while the machine is suspended.
pub(crate) fn steady_us() -> u64 {
    let steady = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(steady.tv_sec).unwrap_or_default();
    seconds * 1_000_000 + u64::try_from(steady.tv_nsec / 1_000).unwrap_or_default()
}
