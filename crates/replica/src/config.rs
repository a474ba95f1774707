//! The settings of one server, and their defaults.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use quorate_keyspace::Placement;
use quorate_keyspace::history::HISTORY_BYTES_MAX;
use quorate_keyspace::long_strings::VALUE_BYTES_MAX;
use quorate_keyspace::view::WORK_MAX;
use quorate_raft::{ENTRY_OVERHEAD_BYTES, NodeId};
use quorate_storage::{Incarnation, Past, QuarantinedWrites};

use crate::EvictionPolicy;
use crate::cluster::checks::CHECK_INTERVAL_MS;
use crate::event::Raise;
use crate::machine::entry::StateLimits;
use crate::write_marks::{NoMarks, WriteMarks};
use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_SERVED_MIN};

/// The settings of a replica. Everything else comes from its disk.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this server.
    pub id: NodeId,
    /// All founding members, including this server. Ignored if `joins` is set.
    pub members: BTreeSet<NodeId>,
    /// With a new data directory, the server does not found a cluster, but waits until an existing cluster
    /// adds it.
    pub joins: bool,
    /// Advice for the operator: the settings that a data directory needs after a restore from a backup.
    pub restore_advice: Box<str>,
    /// The host name of the machine, if a supervisor runs this server. The advice for the operator then names
    /// commands for whole machines.
    pub machine: Option<Box<str>>,
    /// The address under which the other servers reach this server; empty if unknown.
    pub address: Box<str>,
    /// The address for clients, which suggested commands contain; empty if unknown.
    pub client_address: Box<str>,
    /// A random number that becomes the incarnation of the data directory, if this process has to
    /// reinitialize the directory.
    pub fresh_incarnation: Incarnation,
    /// A random number that identifies this process, and so its gateway and its reads.
    pub start: u64,
    /// The seed of the election timeouts, and of the key hashes of a cluster that this server founds.
    pub seed: u64,
    /// Milliseconds that a request waits for a leader before it fails with `CLUSTERDOWN`.
    pub election_hold_ms: u64,
    /// Milliseconds after which a request that was sent fails with `INDOUBT`.
    pub request_timeout_ms: u64,
    /// Milliseconds that are added to each time limit which includes round trips between servers. Follows
    /// from the election timeout ([`Config::set_election_timeout`]).
    pub distance_ms: u64,
    /// Whether this server is in the zone in which the leader should be.
    pub is_preferred_leader: bool,
    /// Timeouts and limits of Raft.
    pub raft: quorate_raft::Limits,
    /// Bytes of committed entries after which an apply slice ends. The work of an expensive command is
    /// converted into additional bytes.
    pub apply_bytes_max: u64,
    /// The range of the bound for the estimated work of admitted requests that have not run yet. The bound
    /// grows with the distance between the servers, and is higher at a follower.
    pub work_in_flight_ns: RangeInclusive<u64>,
    /// Whether this server, as the leader, slows down writers while a new server loses ground.
    pub paces_writes: bool,
    /// The limits in the founding entry, if this server proposes it.
    pub founding_limits: StateLimits,
    /// The group that this server belongs to. The server stops if its state names another group.
    pub placement: Placement,
    /// The newest format level that this binary supports ([`crate::cluster::versions`]). Only tests change
    /// it.
    pub level_max: u16,
    /// The oldest format level at which this server serves. Only tests change it, to imitate an older binary.
    pub level_served_min: u16,
    /// Limits the state's memory ([`crate::Memory`]) while this server leads; 0 for no limit.
    pub memory_bytes_max: u64,
    /// [`OwnLimit::raise`](crate::replica::OwnLimit::raise).
    pub memory_raise: Raise,
    /// Which keys are removed when `memory_bytes_max` is reached.
    pub eviction: EvictionPolicy,
    /// Bytes of the disk that must stay free. If less is free, writes that add data are refused.
    pub disk_reserve_bytes: u64,
    /// The path of the data directory, for error messages about a full disk.
    pub directory: Box<str>,
    /// A read that needs more work than this limit runs on another thread ([`crate::long_read`]).
    pub quick_read_work_max: u64,
    /// A monotonic clock in microseconds. With it, searches and scripts also move to that thread if they take
    /// much longer than their work says. Without it, the replica is deterministic.
    pub read_clock_us: Option<fn() -> u64>,
    /// Bytes of log entries after which a snapshot is taken.
    pub log_bytes_max: u64,
    /// Raises `log_bytes_max` to the size of the data, as far as the disk has room.
    pub log_grows: bool,
    /// A snapshot is also taken when applying the log again would need this work, in the units of
    /// [`WORK_MAX`].
    pub replay_work_max: u64,
    /// The most bytes of recent changes that are kept for clients that follow changes; 0 for none.
    pub history_bytes_max: usize,
    /// Bytes of log entries that are kept although a snapshot covers them, for followers that are slightly
    /// behind.
    pub log_tail_bytes: u64,
    /// Raises `log_tail_bytes` until the log has the size of the data, as far as the disk has room.
    pub log_tail_grows: bool,
    /// Bytes of committed entries that stay in memory. Earlier entries are read from the disk when needed.
    pub log_memory_bytes: u64,
    /// Milliseconds between two comparisons of the state of all servers.
    pub check_interval_ms: u64,
    /// Bytes of a snapshot in one message to another server, at most [`SNAPSHOT_CHUNK_BYTES_MAX`].
    pub snapshot_chunk_bytes: usize,
    /// Bytes of a snapshot that this server sends per second. The speed rises with the size of the data, and
    /// with the writes of clients.
    pub snapshot_bytes_per_second: u64,
    /// Milliseconds between two passes in which this server rereads its files; 0 = never.
    pub scrub_interval_ms: u64,
    /// Records which write is running, so that a crash can be traced to that write.
    pub marks: Arc<dyn WriteMarks>,
    /// How the earlier processes on this data directory have ended.
    pub past: Past,
    /// The quarantined writes, as stored in the data directory. This server must not run them.
    pub held: QuarantinedWrites,
}

/// The default of the shortest election timeout, in milliseconds. The longest timeout is twice the shortest.
pub const ELECTION_TIMEOUT_MS: u64 = 250;
/// Default for [`Config::apply_bytes_max`]. Applying this amount of small commands takes about 0.5 ms, or 50
/// ms if each command copies a part of a large database because a snapshot is being taken.
pub const APPLY_BYTES_MAX: u64 = 64 << 10;
/// Default for [`Config::work_in_flight_ns`].
pub const WORK_IN_FLIGHT_NS: RangeInclusive<u64> = 10_000_000..=250_000_000;
/// A [`Config::work_in_flight_ns`] at which no request waits.
pub const ANY_WORK_IN_FLIGHT_NS: RangeInclusive<u64> = u64::MAX / 2..=u64::MAX / 2;
/// Default for [`Config::log_bytes_max`].
pub const LOG_BYTES_MAX: u64 = 1 << 30;
/// Default for [`Config::replay_work_max`]: about 10 seconds.
pub const REPLAY_WORK_MAX: u64 = 50 * WORK_MAX;
/// Default for [`Config::log_tail_bytes`].
pub const LOG_TAIL_BYTES: u64 = 32 << 20;
/// Default for [`Config::log_memory_bytes`].
pub const LOG_MEMORY_BYTES: u64 = 32 << 20;

const _: () = assert!(LOG_TAIL_BYTES < LOG_BYTES_MAX);

/// The most bytes of one bundle, and therefore of most log entries. A single larger write is allowed.
pub const BUNDLE_BYTES_MAX: usize = 1 << 20;
/// The most work of a read that runs in the main loop, in the units of [`quorate_keyspace::view::WORK_MAX`]:
/// a few milliseconds.
pub const QUICK_READ_WORK_MAX: u64 = 20_000;
/// Bytes of a snapshot in one message: the maximum, and the default.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 256 << 10;
/// Default for [`Config::snapshot_bytes_per_second`].
pub const SNAPSHOT_BYTES_PER_SECOND: u64 = 32 << 20;
/// The most bytes of one proposal: enough for the items of one message from a gateway, and evictions.
const ENTRY_BYTES_MAX: usize = (32 << 20) - (64 << 10);
/// The most bytes of one encoded write: the largest command of a client, and some reserve.
pub const WRITE_BYTES_MAX: usize = VALUE_BYTES_MAX as usize + (512 << 10);
/// The most bytes of the items in one message from a gateway: the largest write, with its user and the head
/// of its bundle.
pub(crate) const ITEMS_BYTES_MAX: usize = WRITE_BYTES_MAX + (256 << 10);

const _: () = assert!(ITEMS_BYTES_MAX + BUNDLE_BYTES_MAX < ENTRY_BYTES_MAX);
const _: () = assert!(ENTRY_BYTES_MAX + ENTRY_OVERHEAD_BYTES < quorate_storage::ENTRY_BYTES_MAX);
const _: () = assert!(ENTRY_BYTES_MAX + (32 << 10) < crate::wire::PEER_FRAME_BYTES_MAX);

/// [`Config::distance_ms`] for this election timeout: the additional time of two elections that each begin
/// after the longest timeout.
pub fn distance_ms(election_timeout_ms: u64) -> u64 {
    4 * election_timeout_ms.saturating_sub(ELECTION_TIMEOUT_MS)
}

/// Checks that the placement in a server's settings (`wanted`) equals the placement in its state (`found`).
/// Otherwise a server that was restored from the wrong backup would answer for keys that it does not have.
///
/// # Errors
/// If the placements differ. The text gives the reason and the remedy.
pub fn check_placement(wanted: Placement, found: Placement) -> Result<(), String> {
    sabotage!(check_placement());
    // In a cluster that began with one group, only the log has the choice for database 0.
    if [wanted, found].iter().all(|it| it.sharding().founding_groups() == 1)
        && wanted.group() == found.group()
    {
        return match wanted.is_alone() && found.groups() > 1 {
            true => {
                Err(format!("its data is that of {found}, because it was split: start it with --sharded"))
            }
            false => Ok(()),
        };
    }
    // The settings name the groups with which the cluster was founded, whatever has split since.
    let [wanted, found] = [wanted, found].map(Placement::at_birth);
    if found == wanted {
        return Ok(());
    }
    let flags = match found.is_alone() {
        true => "without --group and --groups".to_owned(),
        false => {
            format!("with --group {} --groups {}", found.group(), found.sharding().at_founding().groups())
        }
    };
    let is_whole = found.sharding().has_whole_database_0();
    let flags = match found.is_alone() || is_whole == wanted.sharding().has_whole_database_0() {
        true => flags,
        false => format!("{flags} --whole-database-0={is_whole}"),
    };
    Err(format!(
        "its data is that of {found:#}, and its settings say {wanted:#}: start it {flags}, or with the right \
         data directory"
    ))
}

impl Config {
    /// The default settings.
    pub fn new(id: NodeId, members: BTreeSet<NodeId>, start: u64, seed: u64) -> Self {
        Self {
            id,
            members,
            joins: false,
            machine: None,
            restore_advice: "name exactly the restored servers as its founders".into(),
            fresh_incarnation: Incarnation(start ^ seed),
            address: Box::default(),
            client_address: Box::default(),
            start,
            seed,
            election_hold_ms: 3_000,
            request_timeout_ms: 5_000,
            distance_ms: 0,
            is_preferred_leader: false,
            raft: Self::default_limits(),
            apply_bytes_max: APPLY_BYTES_MAX,
            work_in_flight_ns: WORK_IN_FLIGHT_NS,
            paces_writes: true,
            founding_limits: StateLimits::default(),
            placement: Placement::ALONE,
            level_max: LEVEL_MAX,
            level_served_min: LEVEL_SERVED_MIN,
            memory_bytes_max: 0,
            memory_raise: Raise::default(),
            eviction: EvictionPolicy::NoEviction,
            disk_reserve_bytes: 0,
            directory: "".into(),
            quick_read_work_max: QUICK_READ_WORK_MAX,
            read_clock_us: None,
            log_bytes_max: LOG_BYTES_MAX,
            replay_work_max: REPLAY_WORK_MAX,
            history_bytes_max: HISTORY_BYTES_MAX,
            log_tail_bytes: LOG_TAIL_BYTES,
            log_memory_bytes: LOG_MEMORY_BYTES,
            log_grows: true,
            log_tail_grows: true,
            check_interval_ms: CHECK_INTERVAL_MS,
            snapshot_chunk_bytes: SNAPSHOT_CHUNK_BYTES_MAX,
            snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
            scrub_interval_ms: 0,
            marks: Arc::new(NoMarks),
            past: Past::default(),
            held: QuarantinedWrites::default(),
        }
    }

    /// Sets the shortest election timeout, and the times that follow from it. Heartbeats keep their interval,
    /// so that servers with different timeouts work together while an operator changes the setting.
    pub fn set_election_timeout(&mut self, timeout_ms: u64) {
        let scaled = |ticks: u32| u32::try_from(u64::from(ticks) * timeout_ms / ELECTION_TIMEOUT_MS);
        let scaled = |ticks: u32| scaled(ticks).unwrap_or(u32::MAX);
        let (usual, raft) = (Self::default_limits(), &mut self.raft);
        raft.election_ticks_min = scaled(usual.election_ticks_min);
        raft.election_ticks_max = scaled(usual.election_ticks_max);
        raft.retry_ticks_min = scaled(usual.retry_ticks_min);
        raft.retry_ticks_max = scaled(usual.retry_ticks_max);
        self.distance_ms = distance_ms(timeout_ms);
    }

    /// The default timeouts (in ticks of [`TICK_MS`](crate::event::TICK_MS)) and limits of Raft.
    pub fn default_limits() -> quorate_raft::Limits {
        quorate_raft::Limits {
            heartbeat_ticks: 5,
            election_ticks_min: 25,
            election_ticks_max: 50,
            election_backoff_max: 4,
            retry_ticks_min: 6,
            retry_ticks_max: 15,
            entry_bytes_max: ENTRY_BYTES_MAX,
            append_bytes_max: 1 << 20,
            load_bytes_max: 1 << 20,
            inflight_bytes_max: 8 << 20,
            // Each step of a leader can send an append and start a read round. Neither should wait for an
            // answer, even if a round trip takes 100 ms.
            inflight_messages_max: 4_096,
            uncommitted_bytes_max: 64 << 20,
            // Raft hands over one entry at a time, so that the apply slice can end after any entry.
            apply_bytes_max: 1,
            reads_waiting_max: 16_384,
            read_rounds_max: 4_096,
            notice_ticks: 25,
            defers_entries: true,
        }
    }
}
