//! A cluster of the previous release whose data has an older format level, and its upgrade
//! ([`Flags::old_level`](crate::run::flags::Flags::old_level)).

use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_MIN, LEVEL_SERVED_MIN};
use quorate_replica::replica::{Config, OwnLimit};
use quorate_replica::{Event, EvictionPolicy};

use crate::invariants::{Violation, violation};
use crate::world::host::node_id;
use crate::world::network::HostIndex;
use crate::world::schedule::{Micros, SECOND};
use crate::world::{Phase, World};

/// Time limit for the raise after the faults: the longest pause between two takeovers, and some elections.
const RAISES_WITHIN: Micros = 20 * SECOND;

impl World {
    /// Chooses the release with which a server starts.
    pub(super) fn choose_release(&mut self, host: HostIndex, config: &mut Config) {
        let Some(old_level) = self.options.faults.flags.old_level else { return };
        let limit = self.options.faults.flags.memory_bytes_max.filter(|_| self.phase == Phase::Faulty);
        config.memory_bytes_max = limit.unwrap_or(0);
        let may_upgrade = self.is_founded() && self.now() > self.options.faults_last / 2;
        if !(may_upgrade && self.random.hosts.chance(0.5)) {
            (config.level_max, config.level_served_min) = (LEVEL_SERVED_MIN, LEVEL_MIN);
        }
        // The previous release founds its cluster at the level that the greetings name.
        self.hosts[host].level_max = if self.is_founded() { config.level_max } else { old_level };
    }

    /// After the faults, the operator removes the memory limit. Then one upgraded voter is enough for the
    /// raise, whichever server leads.
    pub(crate) fn await_raise(&mut self) -> Result<(), Violation> {
        if self.options.faults.flags.old_level.is_none() {
            return Ok(());
        }
        for host in 0..self.hosts.len() {
            self.hosts[host].memory_bytes_max = 0;
            self.give(
                host,
                Event::LimitMemory { limit: OwnLimit::fixed(0), policy: EvictionPolicy::NoEviction },
            );
        }
        let is_settled = |world: &Self| {
            let voters = world.invariants.members.committed().1.voters();
            let mut upgraded = world.living_members().filter(|(_, it)| it.level_max == LEVEL_MAX);
            world.effects().is_some_and(|it| it.machine().level() >= LEVEL_SERVED_MIN)
                || !upgraded.any(|(host, _)| voters.contains(&node_id(host)))
        };
        if self.run_until(self.now() + RAISES_WITHIN, is_settled)? {
            return Ok(());
        }
        violation("format level", "a voter is upgraded, but the cluster keeps its old level".to_owned())
    }
}
