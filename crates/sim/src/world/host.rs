//! One simulated server: its disk, its clock and, while it runs, its process. This file has only the state;
//! the behaviour is in `shell`, `disk` and `faults`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_raft::{Index, NodeId};
use quorate_replica::cluster::versions::Greeted;
use quorate_replica::command::Reply;
use quorate_replica::disk_queue::DiskQueue;
use quorate_replica::replica::{DiskWrite, Event, Now, Replica, Request};
use quorate_replica::transfer::snapshot_worker::SnapshotWorker;
use quorate_storage::{DirectoryLock, Identity, Incarnation, KnownBoots, ProcessRecord, SimDisk, Wal};

use crate::checks::ledger::HostLedger;
use crate::checks::old_versions::OldVersions;
use crate::world::client_side::ClientSide;
use crate::world::neighbours::Neighbours;
use crate::world::network::HostIndex;
use crate::world::poison::Life;
use crate::world::schedule::{MS, Micros};

/// The node id of a server. Host indexes count from 0, node ids from 1.
pub fn node_id(host: HostIndex) -> NodeId {
    NodeId::new(host as u64 + 1).expect("one or more")
}

pub fn host_of(id: NodeId) -> HostIndex {
    id.get() as usize - 1
}

/// The real time at the start of a run, on a correct clock.
pub(crate) const EPOCH_MS: i64 = 1_700_000_000_000;
/// The time between two jumps of a clock that jumps repeatedly.
const JUMP_EVERY: i64 = 200 * MS as i64;
const JUMP_MS: i64 = 30_000;

/// A wall clock that is wrong, drifts and jumps.
#[derive(Clone, Copy, Debug, Default)]
pub struct WallClock {
    pub offset_ms: i64,
    pub drift_ppm: i64,
    /// The clock repeatedly jumps half a minute ahead and back.
    pub jumps: bool,
}

impl WallClock {
    pub fn read(&self, now: Micros) -> Now {
        let steady_us = now as i64 + now as i64 * self.drift_ppm / 1_000_000;
        let jump_ms = if self.jumps { steady_us / JUMP_EVERY % 2 * JUMP_MS } else { 0 };
        let wall_ms = (EPOCH_MS + self.offset_ms + jump_ms + steady_us / 1_000).max(0) as u64;
        Now { wall_ms, steady_us: steady_us as u64 }
    }

    /// How long a timer of this length really takes on a server with this clock.
    pub fn stretched(&self, interval: Micros) -> Micros {
        (interval as i64 - interval as i64 * self.drift_ppm / 1_000_000).max(1) as Micros
    }
}

/// A client's connection as its server sees it. Replies leave in the order of the requests.
#[derive(Debug, Default)]
pub struct Accepted {
    /// How many requests have arrived.
    pub asked: u64,
    /// How many replies have left.
    pub answered: u64,
    /// The tick in which each unanswered request arrived.
    pub asked_ticks: VecDeque<u64>,
    /// How many other requests were answered while the first unanswered one has waited for its turn.
    pub answers_before_turn: u64,
    /// Replies that wait for earlier replies, by the number of their request on this connection.
    pub ready: BTreeMap<u64, Reply>,
}

/// Everything that a crash destroys.
pub struct Process {
    pub replica: Replica,
    pub wal: Wal,
    pub lock: Box<dyn DirectoryLock>,
    /// Events that the replica has not processed.
    pub inbox: Vec<Event>,
    /// Requests that the replica has not processed, perhaps because it has no room.
    pub backlog: VecDeque<Request>,
    /// A step is scheduled.
    pub is_waking: bool,
    /// The server was asked to shut down.
    pub is_leaving: bool,
    /// Writes that wait for the disk, and the pending compaction of the log.
    pub queue: DiskQueue,
    /// A retry of writes without disk space is scheduled.
    pub is_retrying: bool,
    /// The replica was last told that the disk is full, or that writes wait for space.
    pub is_told_of_room: bool,
    /// Writes that are being synced.
    pub syncing: Vec<DiskWrite>,
    pub ticks: u64,
    /// Counts disk operations, to detect an idle disk.
    pub disk_turns: u64,
    pub snapshots: SnapshotWorker,
    /// Snapshot work is scheduled.
    pub is_snapshot_work_scheduled: bool,
    /// Whether the current snapshot makes the server pause.
    pub old_versions: OldVersions,
    /// An identity that is about to be written.
    pub storing: Option<Identity>,
    /// The index, among all published messages, of the next message that the server's subscribers must get.
    /// `None` before the first message, and after a gap.
    pub heard: Option<usize>,
    /// The boots of other servers that are about to be written.
    pub storing_boots: Option<KnownBoots>,
    /// The identity with which the directory is about to start over.
    pub beginning: Option<Identity>,
    /// The incarnations that the latest membership named after the last step.
    pub named: BTreeMap<NodeId, Incarnation>,
    pub accepted: BTreeMap<u64, Accepted>,
    /// The frontend, with the connections that send Redis commands.
    pub client_side: ClientSide,
    pub(super) neighbours: Neighbours,
    /// What the process knows about its own crash, and about the crashes of earlier processes.
    pub(crate) lives: Life,
}

/// A copy of a directory from just before the current process recorded its boot.
pub struct DirectoryCopy {
    pub disk: SimDisk,
    pub ledger: HostLedger,
    pub incarnation: Incarnation,
    pub boot_number: u64,
}

/// Identifies the processes and the data directory of a server that has lost data.
#[derive(Clone)]
pub struct Amnesia {
    /// The boot nonces (random ids) of all processes that have started since the loss.
    pub nonces: BTreeSet<u64>,
    /// The incarnation of the data directory that made the forgotten promises (votes and acknowledgements).
    pub incarnation: Incarnation,
}

#[derive(Default)]
pub struct Host {
    /// Keeps synced data through all crashes.
    pub disk: SimDisk,
    pub clock: WallClock,
    /// The number of the current process, which grows at each start and crash. Events of an earlier process
    /// are ignored.
    pub life: u64,
    pub process: Option<Process>,
    /// The process is paused until this time.
    pub asleep_until: Micros,
    /// The disk is slow until this time.
    pub slow_until: Micros,
    /// The latest crash was a power loss, so the operating system closed no connections.
    pub lost_power: bool,
    /// The processor is slow until this time.
    pub slow_steps_until: Micros,
    pub sync_fails: bool,
    pub is_full: bool,
    /// How often the disk was full.
    pub full_times: u64,
    /// `--memory-max` of the current process.
    pub memory_bytes_max: u64,
    /// By how many bytes the memory of the process can still grow, if the server knows that.
    pub memory_left_bytes: Option<u64>,
    /// The server starts with the lowest memory limit.
    pub has_little_memory: bool,
    /// The newest format level that the server's current binary supports.
    pub level_max: u16,
    /// The server has joined the cluster, and has stored its membership on disk.
    pub was_member: bool,
    /// A bit on the disk has flipped. If the server notices it, it never starts again.
    pub is_rotten: bool,
    /// How many passes of scrubbing in a row have ended on a damaged snapshot that could have been repaired.
    pub passes_with_damage: u32,
    /// The run corrupted the server's state, so the state may differ from the log.
    pub is_corrupted: bool,
    pub copy: Option<DirectoryCopy>,
    /// Set if the server has lost data.
    pub amnesia: Option<Amnesia>,
    /// The incarnation of the current data directory.
    pub incarnation: Incarnation,
    /// The incarnation of the new data directory with which the server has asked to join.
    pub announced: Option<Incarnation>,
    /// The process (`life`) and the index of its membership at the last check of that membership.
    pub acted_by: Option<(u64, Index)>,
    /// The other servers must manage without this server.
    pub is_lost: bool,
    /// The server never comes back.
    pub is_gone: bool,
    /// The record in the data directory from which a new process learns how the previous process ended.
    pub record: Option<ProcessRecord>,
    /// How often the machine was started.
    pub machine_starts: u64,
}

impl Host {
    /// The Raft node of the running process, if there is one.
    pub fn raft(&self) -> Option<&quorate_raft::Node> {
        self.process.as_ref()?.replica.raft()
    }

    /// Whether the other servers may have to manage without this server.
    pub fn is_hit(&self) -> bool {
        self.is_lost || self.is_rotten
    }

    /// Whether the server runs on an older copy of its data directory, and so has forgotten promises.
    pub fn is_older_copy(&self) -> bool {
        self.amnesia.as_ref().is_some_and(|amnesia| amnesia.incarnation == self.incarnation)
    }

    /// The greeting that the server sends when it connects.
    pub fn greeting(&self, node: NodeId) -> Greeted {
        Greeted::simulated(node, self.incarnation, self.level_max)
    }

    /// Records the incarnation that a starting process has found. Returns true if the data directory was
    /// reinitialized; the previous process may have died during the reinitialization.
    pub fn opened(&mut self, incarnation: Incarnation) -> bool {
        let begins_anew = ![Incarnation::default(), incarnation].contains(&self.incarnation);
        (self.incarnation, self.announced) = (incarnation, None);
        if self.amnesia.as_ref().is_some_and(|amnesia| amnesia.incarnation != incarnation) {
            // The new data directory has made no promises that it could forget, so the server is no longer
            // lost.
            self.is_lost = self.is_gone;
        }
        begins_anew
    }

    /// The process with this number, if it still runs.
    pub fn alive(&mut self, life: u64) -> Option<&mut Process> {
        if self.life == life { self.process.as_mut() } else { None }
    }
}
