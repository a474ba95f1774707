//! Finds the patterns that match the name of a channel. A pattern costs nothing if the name does not begin
//! with the pattern's literal prefix.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_keyspace::{Prefixes, beginning, matches, steps_per_byte};

/// The fixed cost of one comparison in steps, besides the cost for each byte of the name. A step is a unit of
/// work that takes about a nanosecond.
const COMPARISON_STEPS: usize = 50;

/// Patterns by their literal prefixes, each with its cost in steps for one byte of a name.
#[derive(Debug, Default)]
pub(crate) struct Patterns(Prefixes<BTreeMap<Bytes, usize>>);

impl Patterns {
    pub(crate) fn add(&mut self, pattern: &Bytes) {
        self.0.change(beginning(pattern), |all| {
            all.insert(pattern.clone(), steps_per_byte(pattern));
            true
        });
    }

    pub(crate) fn remove(&mut self, pattern: &[u8]) {
        self.0.change(beginning(pattern), |all| {
            all.remove(pattern);
            !all.is_empty()
        });
    }

    pub(crate) fn clear(&mut self) {
        self.0 = Prefixes::default();
    }

    /// Calls `found` with each pattern that matches, and subtracts the steps from `left`. `None` if `left`
    /// runs out.
    pub(crate) fn find<'a>(
        &'a self,
        name: &[u8],
        left: &mut usize,
        mut found: impl FnMut(&'a Bytes),
    ) -> Option<()> {
        for (pattern, steps) in self.0.of(name).flatten() {
            *left = left.checked_sub(COMPARISON_STEPS + steps * name.len())?;
            if matches(pattern, name) {
                found(pattern);
            }
        }
        Some(())
    }
}
