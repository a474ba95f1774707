//! Finds, among many stored prefixes, the prefixes with which a text begins. The search takes about as many
//! steps as there are matches.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

/// A map from prefixes to values.
#[derive(Clone, Debug)]
pub struct Prefixes<T>(BTreeMap<Bytes, T>);

impl<T> Default for Prefixes<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Default> Prefixes<T> {
    /// Changes the value of a prefix. The prefix is removed if `change` returns false.
    pub fn change(&mut self, prefix: &[u8], change: impl FnOnce(&mut T) -> bool) {
        let stays = match self.0.get_mut(prefix) {
            Some(value) => change(value),
            None => {
                let mut new = T::default();
                if change(&mut new) {
                    self.0.insert(Bytes::copy_from_slice(prefix), new);
                }
                return;
            }
        };
        if !stays {
            self.0.remove(prefix);
        }
    }
}

impl<T> Prefixes<T> {
    /// The values of all prefixes with which this text begins, the longest prefix first.
    pub fn of<'a>(&'a self, text: &[u8]) -> impl Iterator<Item = &'a T> {
        let mut rest = Some(text);
        std::iter::from_fn(move || {
            loop {
                // Every entry that sorts between a prefix of the text and the text itself begins with that
                // prefix, too.
                let (prefix, value) = self.0.range::<[u8], _>((Unbounded, Included(rest?))).next_back()?;
                let common = prefix.iter().zip(rest?).take_while(|(one, other)| one == other).count();
                if common < prefix.len() {
                    rest = rest.map(|rest| &rest[..common]);
                    continue;
                }
                rest = common.checked_sub(1).and_then(|shorter| rest.map(|rest| &rest[..shorter]));
                return Some(value);
            }
        })
    }

    /// All values whose prefixes begin with this text.
    pub fn below<'a>(&'a self, text: &'a [u8]) -> impl Iterator<Item = &'a T> {
        let all = self
            .0
            .range::<[u8], _>((Included(text), Unbounded))
            .take_while(move |(prefix, _)| prefix.starts_with(text));
        all.map(|(_, value)| value)
    }

    /// How many prefixes there are.
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn all_prefixes_are_found(known in proptest::collection::btree_set("[ab]{0,5}", 0..20), text in "[abc]{0,7}") {
            let mut prefixes = Prefixes::<String>::default();
            for prefix in &known {
                prefixes.change(prefix.as_bytes(), |value| {
                    value.clone_from(prefix);
                    true
                });
            }
            let mut expected: Vec<&String> = known.iter().filter(|prefix| text.starts_with(*prefix)).collect();
            expected.reverse();
            prop_assert_eq!(prefixes.of(text.as_bytes()).collect::<Vec<_>>(), expected);
            let below = known.iter().filter(|prefix| prefix.starts_with(&text));
            prop_assert_eq!(prefixes.below(text.as_bytes()).collect::<Vec<_>>(), below.collect::<Vec<_>>());
        }
    }
}
