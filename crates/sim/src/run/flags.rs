//! Settings of the servers in a run.

use serde::{Deserialize, Serialize};

use crate::run::duration;
use crate::world::network::HostIndex;
use crate::world::poison::Poison;
use crate::world::schedule::Micros;

/// Settings of the servers that differ from the defaults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Flags {
    /// The shortest and the longest election timeout, in ticks.
    pub election_ticks: Option<(u32, u32)>,
    pub append_bytes_max: Option<usize>,
    /// A server takes a snapshot when replaying its log after a restart would need this amount of work.
    #[serde(default)]
    pub replay_work_max: Option<u64>,
    /// Each boot of a server configures different limits for the state. The limits in the founding entry must
    /// apply nevertheless.
    pub limits_differ: bool,
    /// Each boot of a server draws a memory limit: none, or between half of this value and this value.
    pub memory_bytes_max: Option<u64>,
    /// Keys with a TTL are evicted at the memory limit. Each boot of a server draws an eviction policy.
    #[serde(default)]
    pub evicts: bool,
    /// No server has room for a snapshot beside its state, so a server restarts to load a snapshot.
    #[serde(default)]
    pub restarts_for_snapshots: bool,
    /// A server that has shut down writes a last snapshot if its log is long.
    #[serde(default)]
    pub last_snapshots: bool,
    /// The blocks of snapshots have this size, so that collections span many blocks.
    #[serde(default)]
    pub snapshot_block_bytes: Option<usize>,
    /// The servers have a socket thread, whose reports need up to this time to reach the main loop.
    #[serde(with = "duration::or_off", default)]
    pub socket_thread_delay: Option<Micros>,
    /// Until the faults end, each link between servers has this speed, and a client sends writes that occupy
    /// a link for seconds.
    #[serde(default)]
    pub link_bytes_per_second: Option<u64>,
    /// The probability that a message of the first server contains an impossible value.
    #[serde(default)]
    pub impossible_values: f64,
    /// Bits flip on the disk of the leader, in its snapshots if it has any.
    #[serde(default)]
    pub rot_hits_leader: bool,
    /// Bits flip only in the log.
    #[serde(default)]
    pub rot_hits_log: bool,
    /// The pause between two passes in which a server rereads its files; 0 = never.
    #[serde(default)]
    pub scrub_interval_ms: u64,
    /// The log grows with the data, as it does if `--log-max` is not set.
    #[serde(default)]
    pub log_grows: bool,
    /// Members restart with an older or a newer version. The upgrade is never finished.
    #[serde(default)]
    pub programs_differ: bool,
    /// The previous release founds the cluster at this format level, and keeps it. In the second half of the
    /// faults, servers restart with either release. All have the memory limit `memory_bytes_max` until the
    /// faults end.
    #[serde(default)]
    pub old_level: Option<u16>,
    /// The servers with odd ids are in the zone in which the leader should be.
    #[serde(default)]
    pub leader_zone: bool,
    /// Some writes crash the servers that run them.
    #[serde(default)]
    pub poison: Option<Poison>,
}

impl Flags {
    pub fn is_preferred_leader(&self, host: HostIndex) -> bool {
        self.leader_zone && host.is_multiple_of(2)
    }
}
