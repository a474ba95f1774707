//! The settings with which a simulated server starts. Many of them differ from boot to boot.

use quorate_keyspace::levels::LEVEL_MAX;
use quorate_raft::Index;
use quorate_replica::EvictionPolicy;
use quorate_replica::config::{ANY_WORK_IN_FLIGHT_NS, QUICK_READ_WORK_MAX};
use quorate_replica::replica::Config;
use quorate_storage::{DirectoryConfig, Incarnation};

use crate::checks::degraded_servers::Degradation;
use crate::run::options::HostOptions;
use crate::world::World;
use crate::world::host::node_id;
use crate::world::neighbours::BOUND_NS;
use crate::world::network::HostIndex;

/// The eviction policies that a server may use. They evict only keys with a TTL. The clients that check
/// counters and values use no such keys.
const VOLATILE_POLICIES: [EvictionPolicy; 3] =
    [EvictionPolicy::VolatileLru, EvictionPolicy::VolatileRandom, EvictionPolicy::VolatileTtl];

impl World {
    pub(super) fn config(&mut self, host: HostIndex) -> Config {
        self.starts += 1;
        let founders = self.options.nodes as usize;
        let members = (0..founders).map(node_id).collect();
        let seed = self.random.hosts.draw();
        let mut config = Config::new(node_id(host), members, self.starts, seed);
        // If the cluster may have moved to other members, founders that lost their data directories must not
        // found a second cluster.
        let has_changed = self.invariants.members.committed().0 > Index::ZERO;
        config.joins =
            host >= founders || self.hosts[host].amnesia.is_some() && (has_changed || founders == 1);
        config.address = format!("n{}:2", host + 1).into();
        config.founding_limits.gateway_ttl_ms = self.options.host.gateway_ttl_ms;
        config.log_bytes_max = self.options.host.log_bytes_max;
        config.history_bytes_max = self.options.host.history_bytes_max;
        config.log_tail_bytes = self.options.host.log_tail_bytes;
        config.log_memory_bytes = self.options.host.log_memory_bytes;
        (config.log_grows, config.log_tail_grows) =
            (self.options.faults.flags.log_grows, self.options.faults.flags.log_grows);
        config.scrub_interval_ms = self.options.faults.flags.scrub_interval_ms;
        config.check_interval_ms = self.options.host.check_interval_ms;
        let HostOptions { snapshot_chunk_bytes, snapshot_chunks_per_second, .. } = self.options.host;
        config.snapshot_chunk_bytes = snapshot_chunk_bytes;
        config.snapshot_bytes_per_second = snapshot_chunk_bytes as u64 * snapshot_chunks_per_second;
        // The reserved disk space differs from boot to boot.
        config.disk_reserve_bytes =
            self.options.host.segment_bytes * [0, 1, 2, 4][(self.starts % 4) as usize];
        config.directory = format!("n{}", host + 1).into();
        // On some servers, most reads count as long, and so run outside the replica's step.
        let most_are_long = self.options.host.read_unit > 0 || self.starts % 2 == 1;
        config.quick_read_work_max = if most_are_long { 1 } else { QUICK_READ_WORK_MAX };
        if self.options.host.script_lasts > 0 {
            // With the smallest apply slice, even the small scripts of the simulator count as long writes.
            config.apply_bytes_max = 1;
        } else if self.options.faults.ailment == Some(Degradation::LongReplay) {
            // An apply slice then holds one entry, but no entry exceeds the slice by so much that the next
            // step must pause.
            config.apply_bytes_max = 64;
        }
        config.paces_writes = self.options.workload.neighbours;
        config.work_in_flight_ns =
            if self.options.workload.neighbours { BOUND_NS..=BOUND_NS } else { ANY_WORK_IN_FLIGHT_NS };
        self.apply_flags(host, &mut config);
        self.outside.iter().for_each(|outside| outside.configure(&mut config));
        config
    }

    fn apply_flags(&mut self, host: HostIndex, config: &mut Config) {
        let flags = &self.options.faults.flags;
        config.is_preferred_leader = flags.is_preferred_leader(host);
        if let Some((min, max)) = flags.election_ticks {
            (config.raft.election_ticks_min, config.raft.election_ticks_max) = (min, max);
        }
        config.replay_work_max = flags.replay_work_max.unwrap_or(config.replay_work_max);
        config.raft.append_bytes_max = flags.append_bytes_max.unwrap_or(config.raft.append_bytes_max);
        if flags.limits_differ {
            config.founding_limits.gateway_ttl_ms = self.random.hosts.between(2_000, 60_000);
        }
        if let Some(most) = self.options.faults.flags.memory_bytes_max {
            let is_limited = self.random.hosts.chance(0.8);
            config.memory_bytes_max = if is_limited { self.random.hosts.between(most / 2, most) } else { 0 };
            if self.options.faults.flags.evicts {
                config.eviction = VOLATILE_POLICIES[(self.starts % 3) as usize];
            }
        }
        if self.hosts[host].has_little_memory {
            config.memory_bytes_max = 1;
        }
        if self.options.faults.flags.programs_differ {
            // The cluster is founded with the older version.
            let is_newer = self.is_founded() && self.random.hosts.chance(0.8);
            config.level_max = LEVEL_MAX + u16::from(is_newer);
        }
        self.hosts[host].level_max = config.level_max;
        self.choose_release(host, config);
        self.hosts[host].memory_bytes_max = config.memory_bytes_max;
    }

    pub(super) fn directory_config(&mut self, host: HostIndex) -> DirectoryConfig {
        let draw = self.random.hosts.draw();
        if let Some(amnesia) = &mut self.hosts[host].amnesia {
            amnesia.nonces.insert(draw);
        }
        DirectoryConfig {
            node: node_id(host),
            fresh_incarnation: Incarnation(draw),
            segment_bytes: self.options.host.segment_bytes,
            memory_bytes: self.options.host.log_memory_bytes,
        }
    }
}
