//! Log matching: if two logs contain an entry with the same index and term, then the logs are identical in
//! all entries up through the given index (Raft paper, figure 3 and §5.3; thesis, figure 3.2 and §3.5).

use std::collections::BTreeMap;

use quorate_raft::{Entry, Position};

use super::{Violation, violation};
use crate::checks::ledger::{Chain, LogModel};
use crate::world::network::HostIndex;

/// For each position: the hash of the log up to that position, and the server that wrote it first.
#[derive(Debug, Default)]
pub struct LogMatching {
    prefixes: BTreeMap<Position, (Chain, HostIndex)>,
}

impl LogMatching {
    pub fn wrote(&mut self, host: HostIndex, entries: &[Entry], log: &LogModel) -> Result<(), Violation> {
        for entry in entries {
            let chain = log.chain_at(entry.position.index).unwrap_or_default();
            let (first, by) = *self.prefixes.entry(entry.position).or_insert((chain, host));
            if first != chain {
                let details = format!(
                    "n{} and n{} both hold {}, but with different content or after different logs",
                    by + 1,
                    host + 1,
                    entry.position,
                );
                return violation("log matching", details);
            }
        }
        Ok(())
    }
}
