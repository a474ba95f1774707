//! Checks availability with a degraded server: one server has a lasting fault, and meanwhile a second server
//! restarts. If a majority could serve writes, the cluster must do so soon, through every healthy server.

use quorate_raft::ProgressState;
use quorate_replica::replica::OwnLimit;
use quorate_replica::{Event, EvictionPolicy};
use serde::{Deserialize, Serialize};

use crate::checks::rolling::QUIET_PAUSE;
use crate::clients::Client;
use crate::clients::probes::ProbeClient;
use crate::invariants::Violation;
use crate::world::World;
use crate::world::host::{host_of, node_id};
use crate::world::network::HostIndex;
use crate::world::schedule::{Micros, SECOND};

/// How long the fault lasts before the restart, so that the other servers have noticed it.
pub(super) const NOTICED_AFTER: Micros = 3 * SECOND;
/// Time limit for serving writes after the restart.
pub(super) const SERVES_WITHIN: Micros = 20 * SECOND;
const HOUR_MS: i64 = 3_600_000;
/// Only writes that are accepted at least this long after the restart count, so that an election can finish.
const ELECTED_AFTER: Micros = 3 * SECOND;

/// A lasting fault, which one server can have for months.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Degradation {
    /// The server's disk is full.
    FullDisk,
    /// The server cannot reach one other server, for example because a name no longer resolves.
    LostName,
    /// The server and one other server cannot reach each other, in both directions.
    CutLink,
    /// The server's wall clock is an hour behind.
    SlowClock,
    /// The server's wall clock is an hour ahead.
    FastClock,
    /// The server's wall clock jumps back and forth by half a minute.
    JumpingClock,
    /// Each sync takes long.
    SlowDisk,
    /// Messages to and from the server take long.
    FarAway,
    /// The server started with a memory limit that the data exceeds. The other servers have no limit.
    LittleMemory,
    /// Each server needs seconds to apply its log after a start.
    LongReplay,
    /// The server's process cannot grow. This fault stops all writes that add data, as long as the server
    /// runs. Its checks hold only without `flags.memory_bytes_max`: those limits refuse writes too, and each
    /// start draws a new one.
    NoMemoryLeft,
    /// The server leads, its disk is full, and its link to the restarting server is cut. Only the third
    /// server can reach a majority that has disk space.
    FullDiskAndCutLink,
    /// The child of a split can apply only half of what the clients write.
    SlowChild,
}

impl Degradation {
    /// The faults that the cluster must hide from its clients.
    pub const ALL: [Self; 10] = [
        Self::FullDisk,
        Self::LostName,
        Self::CutLink,
        Self::SlowClock,
        Self::FastClock,
        Self::SlowDisk,
        Self::JumpingClock,
        Self::FarAway,
        Self::LittleMemory,
        Self::LongReplay,
    ];

    /// Whether the degraded server itself must still serve.
    fn lets_serve(self) -> bool {
        match self {
            // A server far away may need a snapshot again and again, because the simulated logs are short.
            Self::FullDisk | Self::FullDiskAndCutLink | Self::SlowDisk | Self::FarAway => false,
            Self::LostName
            | Self::CutLink
            | Self::SlowClock
            | Self::FastClock
            | Self::JumpingClock
            | Self::LongReplay
            | Self::SlowChild
            | Self::NoMemoryLeft
            | Self::LittleMemory => true,
        }
    }
}

impl World {
    /// Degrades one server and restarts a second one. The healthy servers must serve.
    pub(crate) fn endure(&mut self) -> Result<(), Violation> {
        let Some(ailment) = self.options.faults.ailment else { return Ok(()) };
        let (_, membership) = self.invariants.members.committed();
        let voters: Vec<HostIndex> = membership.voters().iter().map(|id| host_of(*id)).collect();
        let members: Vec<HostIndex> = self.living_members().map(|(host, _)| host).collect();
        if voters.len() < 3 || !voters.iter().all(|host| members.contains(host)) || membership.is_joint() {
            return Ok(());
        }
        let mut order = voters.clone();
        self.random.faults.shuffle(&mut order);
        if ailment == Degradation::LongReplay {
            return self.restart_in_turn(&order);
        } else if ailment == Degradation::SlowChild {
            return self.follow_slowly();
        }
        // A server with a damaged disk does not start again. If a different server were degraded too, no
        // majority might be left.
        order.sort_by_key(|host| !self.hosts[*host].is_rotten);
        if ailment == Degradation::FullDiskAndCutLink {
            order.sort_by_key(|host| Some(*host) != self.leading());
        }
        let (ailing, other) = (order[0], order[1]);
        if ailment == Degradation::NoMemoryLeft {
            return self.run_out_of_memory(&order);
        }
        self.fall_ill(ailment, ailing, other);
        self.run_until(self.now() + NOTICED_AFTER, |_| false)?;
        // Restart the leader in half of the runs, so that the degraded server may lead next.
        let leader = self.leading().filter(|leader| *leader != ailing && self.random.faults.chance(0.5));
        let restarted = if ailment == Degradation::FullDiskAndCutLink {
            other
        } else {
            leader.unwrap_or(order[order.len() - 1])
        };
        if self.random.faults.chance(0.5) {
            self.tell_to_stop(restarted);
        } else {
            self.crash_for_a_while(restarted, false);
        }
        let healthy =
            Vec::from_iter(voters.into_iter().filter(|host| *host != ailing || ailment.lets_serve()));
        self.probe(|probe| probe.ask_at(&healthy));
        // Writes right after the restart prove nothing: an election may follow, and make an unsuitable server
        // the leader.
        let since = self.now() + ELECTED_AFTER;
        let late = |world: &Self| {
            // If the distant server leads, the restarted server may need snapshots again and again, too.
            let is_led_from_afar = ailment == Degradation::FarAway && world.leading() == Some(ailing);
            world.unserved_except(since, is_led_from_afar.then_some(restarted))
        };
        self.run_until(self.now() + SERVES_WITHIN, |world| late(world).is_none())?;
        if late(self).is_some_and(|(host, _)| self.needs_snapshot(host)) {
            // Slow the clients down. Otherwise they write more during a snapshot transfer than a simulated
            // log can keep.
            self.workload.calm_down(QUIET_PAUSE);
            self.run_until(self.now() + SERVES_WITHIN, |world| late(world).is_none())?;
        }
        if let Some((host, why)) = late(self) {
            let details = format!(
                "n{} accepts no writes although a majority could ({ailment:?} of n{}, n{} has restarted): {why}",
                host + 1,
                ailing + 1,
                restarted + 1
            );
            return Err(Violation { invariant: "ailments", details });
        }
        self.probe(|probe| probe.ask_at(&[]));
        self.recover_from(ailment, ailing);
        Ok(())
    }

    /// Whether the leader no longer has the log that this server needs.
    fn needs_snapshot(&self, host: HostIndex) -> bool {
        let leader = self.leading().and_then(|leader| self.hosts[leader].raft());
        let progress = leader.and_then(|leader| leader.progress()?.get(&node_id(host)));
        progress.is_some_and(|progress| progress.state() == ProgressState::Snapshot)
    }

    pub(super) fn fall_ill(&mut self, ailment: Degradation, ailing: HostIndex, other: HostIndex) {
        self.mark(Some(ailing), format!("n{} is degraded: {ailment:?}", ailing + 1));
        // Another server may have to lead.
        self.invariants.steady.disturbed();
        match ailment {
            Degradation::FullDisk => {
                let host = &mut self.hosts[ailing];
                host.disk.set_capacity_bytes(Some(host.disk.used_bytes()));
                host.is_full = true;
            }
            Degradation::FullDiskAndCutLink => {
                self.fall_ill(Degradation::FullDisk, ailing, other);
                self.fall_ill(Degradation::CutLink, ailing, other);
            }
            Degradation::LostName | Degradation::CutLink => {
                let both = ailment == Degradation::CutLink;
                self.network
                    .cut(|from, to| (from, to) == (ailing, other) || both && (from, to) == (other, ailing));
            }
            Degradation::SlowClock => self.hosts[ailing].clock.offset_ms -= HOUR_MS,
            Degradation::FastClock => self.hosts[ailing].clock.offset_ms += HOUR_MS,
            Degradation::JumpingClock => self.hosts[ailing].clock.jumps = true,
            Degradation::SlowDisk => self.hosts[ailing].slow_until = Micros::MAX,
            Degradation::FarAway => self.network.move_away(Some(ailing)),
            Degradation::LittleMemory => {
                self.hosts[ailing].has_little_memory = true;
                self.crash_for_a_while(ailing, false);
            }
            Degradation::NoMemoryLeft => self.hosts[ailing].memory_left_bytes = Some(0),
            // These are not faults of one server.
            Degradation::LongReplay | Degradation::SlowChild => {}
        }
    }

    fn recover_from(&mut self, ailment: Degradation, ailing: HostIndex) {
        self.make_room(ailing);
        let clock = &mut self.hosts[ailing].clock;
        // Correct the wall clock.
        if ailment == Degradation::SlowClock {
            clock.offset_ms += HOUR_MS;
        } else if ailment == Degradation::FastClock {
            clock.offset_ms -= HOUR_MS;
        }
        let host = &mut self.hosts[ailing];
        (host.slow_until, host.clock.jumps) = (0, false);
        if std::mem::take(&mut host.has_little_memory) {
            host.memory_bytes_max = 0;
            self.give(
                ailing,
                Event::LimitMemory { limit: OwnLimit::fixed(0), policy: EvictionPolicy::NoEviction },
            );
        }
        self.network.move_away(None);
        let opened = self.network.cut(|_, _| false);
        self.announce_links(&opened);
    }

    /// A member that has not accepted a write since `since`, and why. An earlier command may have removed a
    /// member in the meantime, and a member with a damaged disk does not start again.
    pub(crate) fn unserved(&self, since: Micros) -> Option<(HostIndex, String)> {
        self.unserved_except(since, None)
    }

    fn unserved_except(&self, since: Micros, excused: Option<HostIndex>) -> Option<(HostIndex, String)> {
        let (_, members) = self.invariants.members.committed();
        let counts = |host: HostIndex| {
            members.contains(node_id(host)) && !self.hosts[host].is_gone && excused != Some(host)
        };
        self.probes().find_map(|probe| probe.unserved(since, counts))
    }

    /// When a server last accepted a write of the probe clients, which test whether each server serves.
    pub(crate) fn last_served(&self) -> Micros {
        self.probes().map(ProbeClient::last_served).max().unwrap_or_default()
    }

    pub(super) fn probes(&self) -> impl Iterator<Item = &ProbeClient> {
        self.clients
            .iter()
            .filter_map(|client| if let Client::Probe(probe) = client { Some(probe) } else { None })
    }

    pub(crate) fn probe<R>(&mut self, act: impl FnOnce(&mut ProbeClient) -> R) -> Option<R> {
        let is_probe = |client: &&mut Client| matches!(client, Client::Probe(_));
        let Some(Client::Probe(probe)) = self.clients.iter_mut().find(is_probe) else { return None };
        Some(act(probe))
    }
}
