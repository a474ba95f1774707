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
}

/// All policies with their names in Redis.
const POLICIES: [(EvictionPolicy, &str); 6] = [
    (EvictionPolicy::NoEviction, "noeviction"),
    (EvictionPolicy::AllKeysLru, "allkeys-lru"),
    (EvictionPolicy::VolatileLru, "volatile-lru"),
    (EvictionPolicy::AllKeysRandom, "allkeys-random"),
    (EvictionPolicy::VolatileRandom, "volatile-random"),
    (EvictionPolicy::VolatileTtl, "volatile-ttl"),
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
