//! Finds the patterns that match the name of a channel. A pattern costs nothing if the name does not begin as it does.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_keyspace::{Prefixes, beginning, matches, steps_per_byte};

/// Steps of one comparison besides those for the name. A step takes about a nanosecond.
const COMPARISON_STEPS: usize = 50;

/// Patterns by their beginnings, each with its steps for a byte of a name.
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

    /// Calls `found` with each pattern that matches. `None` if that takes more steps than `left`, from which it takes them.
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
