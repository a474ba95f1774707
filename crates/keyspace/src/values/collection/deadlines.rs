//! Hash fields with a TTL. Their deadlines are in the second tree of the hash (`Collection::more`), which
//! exists only while a field has a deadline. An empty key comes first, and marks the start of this tree in a
//! snapshot.
//!
//! | key | value |
//! |---|---|
//! | (empty) | |
//! | `f`, field | deadline in ms (8 bytes) |
//! | `t`, deadline (8 bytes), field | |
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use super::{Collection, Kind, REMOVED_PART, digest_of, with_hash};
use crate::basics::costs::{KEPT_FIELD_NS, REMOVED_FIELD_NS};
use crate::basics::data_budget::charge_ns;
use crate::structures::tree::{Pair, Tree};

/// Every deadline of a field is below this value, as in Redis.
pub(crate) const DEADLINE_MS_MAX: u64 = 1 << 46;

const BY_FIELD: u8 = b'f';
const BY_TIME: u8 = b't';

fn by_field(field: &[u8]) -> Vec<u8> {
    [&[BY_FIELD], field].concat()
}

fn by_time(deadline_ms: u64, field: &[u8]) -> Vec<u8> {
    [&[BY_TIME][..], &deadline_ms.to_be_bytes(), field].concat()
}

impl Collection {
    fn has_deadlines(&self) -> bool {
        self.kind == Kind::Hash && self.more.is_some()
    }

    /// When a field expires.
    pub(crate) fn deadline(&self, field: &[u8]) -> Option<u64> {
        let deadline = if self.has_deadlines() { self.known(&by_field(field)) } else { None };
        deadline.and_then(|bytes| bytes.first_chunk()).map(|bytes| u64::from_be_bytes(*bytes))
    }

    /// Sets the deadline of an existing field. `None` removes the deadline.
    pub(crate) fn set_deadline(&mut self, field: &[u8], deadline_ms: Option<u64>) {
        if let Some(old) = self.deadline(field) {
            self.take(&by_field(field));
            self.take(&by_time(old, field));
        }
        if let Some(deadline_ms) = deadline_ms {
            if self.more.is_none() {
                self.more = Some(Box::default());
                self.put(b"", b"");
            }
            self.put(&by_field(field), &deadline_ms.to_be_bytes());
            self.put(&by_time(deadline_ms, field), b"");
        } else if self.has_deadlines() && self.more().len() == 1 {
            self.take(b"");
            self.more = None;
        }
    }

    /// When the next field expires.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if self.has_deadlines() { self.first_deadline() } else { None }
    }

    fn first_deadline(&self) -> Option<u64> {
        let first = self.places_of(&[BY_TIME]).start;
        let (key, _) = self.more().get(first)?;
        key.get(1..).and_then(|rest| rest.first_chunk()).map(|bytes| u64::from_be_bytes(*bytes))
    }

    /// How many fields have expired.
    #[inline]
    pub(crate) fn due(&self, now_ms: u64) -> usize {
        if self.next_deadline().is_none_or(|next| next > now_ms) {
            return 0;
        }
        let (Ok(end) | Err(end)) = self.more().find(&by_time(now_ms.saturating_add(1), b""));
        end - self.places_of(&[BY_TIME]).start
    }

    /// Removes fields that have expired, the oldest first.
    #[inline]
    pub(crate) fn remove_due(&mut self, now_ms: u64, count_max: usize) {
        let count = self.due(now_ms).min(count_max);
        if count > 0 {
            self.remove_oldest(count);
        }
    }

    fn remove_oldest(&mut self, count: usize) {
        let first = self.places_of(&[BY_TIME]).start;
        if self.is_huge() {
            // Each removal is charged, so the loop ends with the budget, however many fields have expired.
            for _ in 0..count {
                let Some((key, _)) = self.more().get(self.places_of(&[BY_TIME]).start) else { return };
                let field = key[9..].to_vec();
                if !self.remove(&field) {
                    return;
                }
            }
            return;
        }
        let due = self.more().between(first..first + count);
        let mut due: Vec<Vec<u8>> = due.map(|(key, _)| key[9..].to_vec()).collect();
        if count * REMOVED_PART <= self.len() {
            for field in due {
                self.remove(&field);
            }
            return;
        }
        // Many fields have expired, so rebuilding both trees is faster than removing each field.
        charge_ns(count as u64 * REMOVED_FIELD_NS + self.len() as u64 * KEPT_FIELD_NS);
        let mut deadlines = std::mem::take(&mut self.more).unwrap_or_default();
        let times = deadlines.between(first..first + count).map(|(key, _)| key.to_vec());
        let mut keys: Vec<Vec<u8>> = due.iter().map(|field| by_field(field)).chain(times).collect();
        *deadlines = self.without(&deadlines, &mut keys);
        self.more = Some(deadlines);
        due.iter_mut().for_each(|field| *field = with_hash(self.seed, field));
        let pairs = std::mem::take(&mut self.pairs);
        self.pairs = self.without(&pairs, &mut due);
        if self.more().len() == 1 {
            self.take(b"");
            self.more = None;
        }
    }

    /// Returns a copy of the tree without these keys, and subtracts the removed pairs from the digest.
    fn without(&mut self, tree: &Tree, removed: &mut [Vec<u8>]) -> Tree {
        removed.sort_unstable();
        let mut removed = removed.iter().peekable();
        let mut digest = self.digest;
        let kept = tree.between(0..tree.len()).filter(|(key, value)| {
            let is_kept = removed.next_if(|removed| *removed == key).is_none();
            digest = digest.wrapping_sub(if is_kept { 0 } else { digest_of(key, value) });
            is_kept
        });
        let new = Tree::of(kept);
        self.digest = digest;
        new
    }

    /// Loads one pair of the second tree from a snapshot. `None` if it is malformed.
    pub(super) fn load_deadline(&mut self, (key, value): Pair<'_>) -> Option<()> {
        match key.split_first() {
            Some((&BY_FIELD, field)) if self.contains(field) => {
                let deadline_ms = value.try_into().ok().map(u64::from_be_bytes)?;
                self.set_deadline(field, Some(deadline_ms));
            }
            // Skip the empty key and the `t` keys: `set_deadline` creates them from the `f` keys.
            None | Some((&BY_TIME, _)) => {}
            Some(_) => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fields_expire_in_the_order_of_their_deadlines(
            fields in proptest::collection::btree_map(0..500u16, 0..9u64, 1..300), now_ms in 0..9u64, most in 0..400usize,
        ) {
            let mut hash = Collection::new(Kind::Hash, 7);
            for (field, deadline_ms) in &fields {
                let field = field.to_string();
                hash.set(field.as_bytes(), b"value");
                hash.set_deadline(field.as_bytes(), Some(1));
                hash.set_deadline(field.as_bytes(), Some(*deadline_ms).filter(|ms| *ms > 0));
            }
            let due = fields.values().filter(|ms| (1..=now_ms).contains(*ms)).count();
            prop_assert_eq!(hash.due(now_ms), due);
            let mut one_by_one = hash.clone();
            hash.remove_due(now_ms, most);
            (0..most).for_each(|_| one_by_one.remove_due(now_ms, 1));
            prop_assert_eq!((hash.digest(), hash.len()), (one_by_one.digest(), fields.len() - due.min(most)));
            let mut bytes = Vec::new();
            while !hash.piece_at(bytes.len()).is_empty() {
                bytes.extend_from_slice(hash.piece_at(bytes.len()));
            }
            let loaded = Collection::load(Kind::Hash, 7, &bytes).unwrap();
            prop_assert_eq!((loaded.digest(), loaded.next_deadline()), (hash.digest(), hash.next_deadline()));
            hash.remove_due(u64::MAX - 1, usize::MAX);
            prop_assert!(hash.more.is_none());
        }
    }
}
