//! The settings for servers in different zones and regions.

use std::time::Duration;

use quorate_basis::units::parse_duration;
use quorate_replica::config::{ELECTION_TIMEOUT_MS, distance_ms};

use super::ServeConfig;

/// The longest `--election-timeout`: enough for round trips of 800 ms. With a longer one, every failover
/// would outlast the time limits of requests.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(2);

pub(super) fn parse_election_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text)?;
    let allowed = Duration::from_millis(ELECTION_TIMEOUT_MS)..=ELECTION_TIMEOUT_MAX;
    allowed
        .contains(&timeout)
        .then_some(timeout)
        .ok_or_else(|| format!("write a time from {:?} to {:?}", allowed.start(), allowed.end()))
}

impl ServeConfig {
    /// How much longer than with the default election timeout a change of the leader may take.
    pub(crate) fn distance(&self) -> Duration {
        Duration::from_millis(distance_ms(self.election_timeout.as_millis() as u64))
    }

    /// Whether this machine is in the zone of `--leader-zone`.
    pub(crate) fn is_preferred_leader(&self) -> bool {
        self.zone.is_some() && self.zone == self.leader_zone
    }
}
