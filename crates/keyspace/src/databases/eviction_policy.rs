//! Which keys are removed when memory is full.

use std::fmt;
use std::str::FromStr;

/// Which keys are removed when memory is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// No keys. Commands that may add data are refused.
    #[default]
    NoEviction,
    /// The least recently used keys.
    AllKeysLru,
    /// The least recently used among the keys with a TTL.
    VolatileLru,
    /// Random keys.
    AllKeysRandom,
    /// Random keys among those with a TTL.
    VolatileRandom,
    /// The keys that expire next.
    VolatileTtl,
    /// The least frequently used keys.
    AllKeysLfu,
    /// The least frequently used among the keys with a TTL.
    VolatileLfu,
}

/// All policies with their names in Redis. Their order is part of the format of snapshots.
const POLICIES: [(EvictionPolicy, &str); 8] = [
    (EvictionPolicy::NoEviction, "noeviction"),
    (EvictionPolicy::AllKeysLru, "allkeys-lru"),
    (EvictionPolicy::VolatileLru, "volatile-lru"),
    (EvictionPolicy::AllKeysRandom, "allkeys-random"),
    (EvictionPolicy::VolatileRandom, "volatile-random"),
    (EvictionPolicy::VolatileTtl, "volatile-ttl"),
    (EvictionPolicy::AllKeysLfu, "allkeys-lfu"),
    (EvictionPolicy::VolatileLfu, "volatile-lfu"),
];

impl EvictionPolicy {
    /// The policy's name in Redis.
    pub fn name(self) -> &'static str {
        POLICIES.iter().find(|(policy, _)| *policy == self).map_or("", |(_, name)| name)
    }

    /// Whether the policy removes the least recently used keys.
    pub fn is_lru(self) -> bool {
        matches!(self, Self::AllKeysLru | Self::VolatileLru)
    }

    /// Whether the policy removes the least frequently used keys.
    pub fn is_lfu(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::VolatileLfu)
    }

    /// Whether the policy removes only keys with a TTL.
    pub fn is_volatile(self) -> bool {
        matches!(self, Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl)
    }

    /// Whether the policy removes any keys.
    pub fn evicts(self) -> bool {
        self != Self::NoEviction
    }

    /// The number of the policy in a snapshot; never 0.
    pub(crate) fn code(self) -> u8 {
        (1..).zip(POLICIES).find(|(_, (policy, _))| *policy == self).map_or(0, |(code, _)| code)
    }

    pub(crate) fn of_code(code: u8) -> Option<Self> {
        POLICIES.get(usize::from(code).checked_sub(1)?).map(|(policy, _)| *policy)
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for EvictionPolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = POLICIES.iter().find(|(_, name)| text.eq_ignore_ascii_case(name));
        found.map(|(policy, _)| *policy).ok_or_else(|| {
            let names: Vec<&str> = POLICIES.iter().map(|(_, name)| *name).collect();
            format!("write one of {}", names.join(", "))
        })
    }
}
