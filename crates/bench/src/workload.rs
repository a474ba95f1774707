//! Generates the commands to send, each with its kind, key and value.

use std::str::FromStr;

use anyhow::{Context, Error, Result, ensure};

/// The size of the pool of random bytes from which values are cut, so that the values differ and do not
/// compress.
const POOL_BYTES: usize = 1 << 16;
/// Every key is this prefix and ten digits. The keys stay on the server, and the prefix says where they came
/// from.
const KEY_PREFIX: &[u8] = b"bench:";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Set,
    Get,
    Append,
    /// Adds 1 to a counter.
    Incr,
    /// Sets ten keys at once.
    Mset,
    /// `GET`, `SET` and `INCR` between `MULTI` and `EXEC`.
    Transaction,
}

impl Kind {
    pub(crate) const ALL: [Self; 6] =
        [Self::Set, Self::Get, Self::Append, Self::Incr, Self::Mset, Self::Transaction];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Get => "get",
            Self::Append => "append",
            Self::Incr => "incr",
            Self::Mset => "mset",
            Self::Transaction => "transaction",
        }
    }
}

/// A workload as named on the command line: `fill`, a kind of command, or a mix such as `set=1,get=9`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Workload {
    pub(crate) name: String,
    /// Share of each kind, in the order of [`Kind::ALL`].
    weights: [u32; Kind::ALL.len()],
    /// Sets each key once, in order, instead of choosing keys at random.
    pub(crate) is_fill: bool,
}

impl Workload {
    pub(crate) fn kinds(&self) -> impl Iterator<Item = Kind> {
        Kind::ALL.into_iter().filter(|kind| self.weights[*kind as usize] > 0)
    }
}

impl FromStr for Workload {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        let mut workload =
            Self { name: name.to_owned(), weights: [0; Kind::ALL.len()], is_fill: name == "fill" };
        if workload.is_fill {
            workload.weights[Kind::Set as usize] = 1;
            return Ok(workload);
        }
        for part in name.split(',') {
            let (kind, weight) = part.split_once('=').unwrap_or((part, "1"));
            let kind = Kind::ALL.into_iter().find(|known| known.name() == kind);
            let kind = kind.with_context(|| {
                let names = Kind::ALL.map(Kind::name).join(", ");
                format!("expected fill, {names}, or a mix such as set=1,get=9")
            })?;
            let weight: u16 = weight.parse().with_context(|| format!("'{weight}' is not a share"))?;
            ensure!(weight > 0, "a share is at least 1");
            workload.weights[kind as usize] += u32::from(weight);
        }
        Ok(workload)
    }
}

pub(crate) struct Command<'a> {
    pub(crate) kind: Kind,
    pub(crate) key: &'a [u8],
    /// The value, which is empty for a command without a value.
    pub(crate) value: &'a [u8],
}

/// Produces the commands of a workload.
pub(crate) struct Generator {
    weights: [u32; Kind::ALL.len()],
    random: fastrand::Rng,
    pool: Vec<u8>,
    value_bytes: usize,
    keys: u64,
    /// The next key of `fill`.
    next: Option<u64>,
    key: [u8; 16],
}

impl Generator {
    pub(crate) fn new(workload: &Workload, keys: u64, value_bytes: usize) -> Self {
        let mut random = fastrand::Rng::new();
        let mut pool = vec![0; POOL_BYTES + value_bytes];
        random.fill(&mut pool);
        let mut key = [b'0'; 16];
        key[..KEY_PREFIX.len()].copy_from_slice(KEY_PREFIX);
        let next = workload.is_fill.then_some(0);
        Self { weights: workload.weights, random, pool, value_bytes, keys, next, key }
    }

    pub(crate) fn next(&mut self) -> Command<'_> {
        let mut pick = self.random.u32(0..self.weights.iter().sum());
        let mut kind = Kind::Set;
        for (candidate, weight) in Kind::ALL.into_iter().zip(self.weights) {
            if pick < weight {
                kind = candidate;
                break;
            }
            pick -= weight;
        }
        let mut number = match &mut self.next {
            Some(next) => std::mem::replace(next, (*next + 1) % self.keys),
            None => self.random.u64(0..self.keys),
        };
        for digit in self.key[KEY_PREFIX.len()..].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        let value: &[u8] = if matches!(kind, Kind::Get | Kind::Incr) {
            &[]
        } else {
            let at = self.random.usize(0..POOL_BYTES);
            &self.pool[at..at + self.value_bytes]
        };
        Command { kind, key: &self.key, value }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn fill_sets_each_key_once() {
        let mut generator = Generator::new(&"fill".parse().unwrap(), 1_000, 3);
        let keys: BTreeSet<Vec<u8>> = (0..1_000)
            .map(|_| {
                let command = generator.next();
                assert_eq!((command.kind, command.value.len()), (Kind::Set, 3));
                command.key.to_vec()
            })
            .collect();
        assert_eq!(keys.len(), 1_000);
        assert!(keys.contains(&b"bench:0000000999"[..]));
    }

    #[test]
    fn a_mix_has_the_given_shares() {
        let workload: Workload = "set=1,get=8,append=1".parse().unwrap();
        let mut generator = Generator::new(&workload, 100, 8);
        let mut counts = [0_usize; Kind::ALL.len()];
        for _ in 0..100_000 {
            counts[generator.next().kind as usize] += 1;
        }
        assert!((9_000..11_000).contains(&counts[0]) && (9_000..11_000).contains(&counts[2]), "{counts:?}");
        for text in ["", "del", "set,", "set=0", "set=x", "set=1;get=2"] {
            assert!(text.parse::<Workload>().is_err(), "{text}");
        }
    }
}
