//! The consumer groups of a stream, and their pending entries (delivered, but not acknowledged). They are
//! stored in the second tree of the stream:
//!
//! | key | value |
//! |---|---|
//! | `c`, number of a group (4), name of a consumer | its number |
//! | `g`, name of a group | [`Group`] |
//! | `n`, number of a group (4), number of a consumer (4) | [`Consumer`], its name |
//! | `p`, number of a group (4), id of an entry | [`Pending`] |
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Collection;
use super::bulk_changes::{sift, sifting_ns};
use super::streams::{Bytes, Id, State, decode_numbers, encode_numbers, id_from};
use crate::basics::costs::{CHANGED_SCORE_NS, FOUND_NS, charge_for, ns_to_check, require};
use crate::basics::data_budget::{charge_bytes, charge_ns};
use crate::structures::tree::{Pair, take_length};

const CONSUMER: u8 = b'c';
const GROUP: u8 = b'g';
const NUMBER: u8 = b'n';
const PENDING: u8 = b'p';

/// In place of the number of a consumer: `XNACK` has released the entry, so it belongs to no consumer.
const NO_CONSUMER: u32 = u32::MAX;

/// The bytes before the id in the key of a pending entry.
const PENDING_PREFIX_BYTES: usize = 5;
/// The cost of decoding a pending entry, and of counting it for its consumer.
const RELEASED_NS: u64 = 50;

/// A consumer group. Each entry of the stream is delivered to one of its consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    number: u32,
    /// The last entry that was delivered.
    pub last: Id,
    /// How many entries the stream has had up to and including `last`, if this is known.
    pub read: Option<u64>,
    /// How many consumers were created.
    created: u32,
    /// How many entries were delivered, but not acknowledged.
    pub pending: u64,
    /// No entry that `XREADGROUP … CLAIM` can take was delivered before this time; 0 = unknown. With this
    /// bound, most calls need not look at the pending entries, and a waiting client knows when to try again.
    pub oldest_ms: u64,
}

/// A consumer of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer {
    number: u32,
    /// When the consumer last asked for entries.
    pub seen_ms: u64,
    /// When the consumer last received entries.
    pub active_ms: Option<u64>,
    /// How many entries the consumer has not acknowledged.
    pub pending: u64,
}

/// An entry that was delivered, but not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    consumer: u32,
    /// When the entry was last delivered.
    pub delivered_ms: u64,
    /// How many times the entry was delivered.
    pub times: u64,
}

/// Encodes an optional number: 0 if it is unknown, and otherwise the number plus 1.
fn plus_one(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.saturating_add(1))
}

fn of_group(kind: u8, group: &Group, rest: &[u8]) -> Bytes {
    let mut key = Bytes::from_slice(&[kind]);
    key.extend_from_slice(&group.number.to_be_bytes());
    key.extend_from_slice(rest);
    key
}

impl Collection {
    pub(crate) fn group(&self, name: &[u8]) -> Option<Group> {
        let key = [&[GROUP], name].concat();
        self.known(&key).map(group_from)
    }

    pub(crate) fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], Group)> {
        let groups = self.more_between(self.places_of(&[GROUP]));
        groups.map(|(key, value)| (&key[1..], group_from(value)))
    }

    pub(crate) fn set_group(&mut self, name: &[u8], group: &Group) {
        let Group { number, last, read, created, pending, oldest_ms } = *group;
        let numbers = [number.into(), last.ms, last.seq, plus_one(read), created.into(), pending, oldest_ms];
        // Missing numbers count as 0. Format levels without `CLAIM` do not have the last number.
        let known = if oldest_ms == 0 { &numbers[..6] } else { &numbers };
        self.put(&[&[GROUP], name].concat(), &encode_numbers(known));
    }

    pub(crate) fn create_group(&mut self, name: &[u8], last: Id, read: Option<u64>) {
        let state = self.state();
        self.set_state(State { groups: state.groups + 1, ..state });
        // Memory limits the groups to fewer than 2^32.
        let number = state.groups as u32;
        self.set_group(name, &Group { number, last, read, created: 0, pending: 0, oldest_ms: 0 });
    }

    /// `is_sifted` chooses the cheaper way of `LEVEL_OF_CHEAPER_WORK`, which has the same result.
    pub(crate) fn remove_group(&mut self, name: &[u8], is_sifted: bool) {
        let Some(group) = self.group(name) else { return };
        for kind in [CONSUMER, NUMBER, PENDING] {
            let places = self.places_of(&of_group(kind, &group, &[]));
            if is_sifted {
                self.sift_more(places, |_| true);
                continue;
            }
            let keys: Vec<Vec<u8>> = self.more_between(places).map(|(key, _)| key.to_vec()).collect();
            keys.iter().for_each(|key| self.take(key));
        }
        self.take(&[&[GROUP], name].concat());
    }

    fn sift_more(&mut self, places: Range<usize>, is_removed: impl FnMut(Pair<'_>) -> bool) {
        if let Some(more) = &mut self.more {
            sift((more, &mut self.digest), places, is_removed);
        }
    }

    /// How many entries were not yet delivered to a group, if that can be known. With `is_corrected` (from
    /// format level `LEVEL_OF_DATA_BUDGETS` on), the result matches the lag that Redis 7.4.2 reports.
    pub(crate) fn lag(&self, group: &Group, is_corrected: bool) -> Option<i64> {
        let State { added, deleted, .. } = self.state();
        if is_corrected {
            let Some(first) = self.id_at(0).filter(|_| added > 0) else { return Some(0) };
            if group.last < first && deleted < first {
                return i64::try_from(self.len()).ok();
            }
            let read = group.read.filter(|_| !self.has_deleted_from(group.last));
            let read = read.or_else(|| self.counted_up_to(group.last));
            // The subtraction can wrap, because a client can set both counters.
            return read.map(|read| added.wrapping_sub(read).cast_signed());
        }
        let read = group.read.filter(|_| !self.has_gaps(group.last));
        let read = if added == 0 { Some(0) } else { read.or_else(|| self.entries_up_to(group.last)) };
        // The subtraction can wrap, because a client can set both counters.
        read.map(|read| added.wrapping_sub(read).cast_signed())
    }

    /// Updates a group when the entry with this id is delivered to it for the first time.
    pub(crate) fn advance(&self, group: &mut Group, id: Id, is_corrected: bool) {
        if is_corrected {
            let has_first = self.id_at(0).is_some_and(|first| group.last >= first);
            let read = group.read.filter(|_| has_first && !self.has_deleted_from(group.last));
            (group.read, group.last) = (read.map(|read| read + 1).or_else(|| self.counted_up_to(id)), id);
            return;
        }
        group.read = match group.read.filter(|_| !self.has_gaps(id)) {
            Some(read) => Some(read + 1),
            None => self.entries_up_to(id),
        };
        group.last = id;
    }

    // --- consumers ---

    pub(crate) fn consumer(&self, group: &Group, name: &[u8]) -> Option<Consumer> {
        let number = self.known(&of_group(CONSUMER, group, name))?;
        let [number] = decode_numbers(number);
        self.numbered(group, number as u32).map(|(_, consumer)| consumer)
    }

    fn numbered(&self, group: &Group, number: u32) -> Option<(&[u8], Consumer)> {
        let mut value = self.known(&of_group(NUMBER, group, &number.to_be_bytes()))?;
        let [seen_ms, active_ms, pending] =
            std::array::from_fn(|_| take_length(&mut value).unwrap_or(0) as u64);
        Some((value, Consumer { number, seen_ms, active_ms: active_ms.checked_sub(1), pending }))
    }

    /// The consumer to which this entry was delivered, with its name. `None` for a released entry.
    pub(crate) fn owner(&self, group: &Group, pending: &Pending) -> Option<(&[u8], Consumer)> {
        self.numbered(group, pending.consumer)
    }

    /// All consumers in the order of their names.
    pub(crate) fn consumers(&self, group: &Group) -> impl Iterator<Item = (&[u8], Consumer)> {
        let numbers = self.more_between(self.places_of(&of_group(CONSUMER, group, &[])));
        numbers.filter_map(move |(_, number)| {
            let [number] = decode_numbers(number);
            self.numbered(group, number as u32)
        })
    }

    pub(crate) fn count_consumers(&self, group: &Group) -> usize {
        charge_for(2 * FOUND_NS, 0);
        self.places_of(&of_group(CONSUMER, group, &[])).len()
    }

    pub(crate) fn set_consumer(&mut self, group: &Group, name: &[u8], consumer: &Consumer) {
        let Consumer { number, seen_ms, active_ms, pending } = *consumer;
        let mut value = encode_numbers(&[seen_ms, plus_one(active_ms), pending]);
        value.extend_from_slice(name);
        self.put(&of_group(NUMBER, group, &number.to_be_bytes()), &value);
    }

    pub(crate) fn create_consumer(&mut self, group: &mut Group, name: &[u8], now_ms: u64) -> Consumer {
        let new = Consumer { number: group.created, seen_ms: now_ms, active_ms: None, pending: 0 };
        // A reused number is only possible after 2^32 consumers.
        group.created = group.created.wrapping_add(1);
        self.put(&of_group(CONSUMER, group, name), &encode_numbers(&[new.number.into()]));
        self.set_consumer(group, name, &new);
        new
    }

    /// Removes a consumer and its pending entries. Returns how many entries were pending. With `may_sift`
    /// (from `LEVEL_OF_CHEAPER_WORK` on), many entries are removed in one pass.
    pub(crate) fn remove_consumer(&mut self, group: &mut Group, name: &[u8], may_sift: bool) -> u64 {
        let Some(consumer) = self.consumer(group, name) else { return 0 };
        let places = self.places_of(&of_group(PENDING, group, &[]));
        let mut removed = 0;
        if may_sift && consumer.pending.saturating_mul(CHANGED_SCORE_NS) > sifting_ns(self.more(), &places) {
            // The entries of the other consumers are copied.
            charge_bytes(self.more().bytes_of(&places));
            self.sift_more(places, |(_, value)| {
                let is_own = consumer.has(&pending_from(value));
                removed += u64::from(is_own);
                is_own
            });
        } else {
            let own = self.pending(group, Id::default()).filter(|(_, it)| consumer.has(it));
            let count_max = if may_sift { consumer.pending as usize } else { usize::MAX };
            let own: Vec<Id> = own.take(count_max).map(|(id, _)| id).collect();
            own.iter().for_each(|id| self.remove_pending(group, *id));
            removed = own.len() as u64;
        }
        self.forget_consumer(group, name, &consumer);
        group.pending = group.pending.saturating_sub(removed);
        removed
    }

    fn forget_consumer(&mut self, group: &Group, name: &[u8], consumer: &Consumer) {
        self.take(&of_group(CONSUMER, group, name));
        self.take(&of_group(NUMBER, group, &consumer.number.to_be_bytes()));
    }

    // --- pending entries ---

    pub(crate) fn pending_entry(&self, group: &Group, id: Id) -> Option<Pending> {
        self.known(&of_group(PENDING, group, &id.encode())).map(pending_from)
    }

    /// The pending entries of a group from this id on.
    pub(crate) fn pending(
        &self,
        group: &Group,
        from: Id,
    ) -> impl ExactSizeIterator<Item = (Id, Pending)> + use<'_> {
        let prefix = of_group(PENDING, group, &[]);
        let mut places = self.places_of(&prefix);
        charge_for(3 * FOUND_NS, 0);
        let (Ok(start) | Err(start)) = self.more().find(&of_group(PENDING, group, &from.encode()));
        places.start = start;
        let pending = self.more_between(places);
        pending.map(move |(key, value)| {
            (Id::decode(&key[prefix.len()..]).unwrap_or_default(), pending_from(value))
        })
    }

    /// The highest id that is pending.
    pub(crate) fn last_pending(&self, group: &Group) -> Option<Id> {
        let prefix = of_group(PENDING, group, &[]);
        let last = self.places_of(&prefix).next_back()?;
        self.more().get(last).and_then(|(key, _)| Id::decode(&key[prefix.len()..]))
    }

    pub(crate) fn set_pending(&mut self, group: &Group, id: Id, pending: &Pending) {
        let Pending { consumer, delivered_ms, times } = *pending;
        let value = encode_numbers(&[consumer.into(), delivered_ms, times]);
        self.put(&of_group(PENDING, group, &id.encode()), &value);
    }

    pub(crate) fn remove_pending(&mut self, group: &Group, id: Id) {
        self.take(&of_group(PENDING, group, &id.encode()));
    }

    /// Ends the pending state of the first `count` entries of the stream in this group, in one pass. An entry
    /// that was deleted earlier stays pending, as in Redis.
    pub(crate) fn release_first(&mut self, (name, mut group): (&[u8], Group), count: usize) {
        let (Some(first), Some(last)) = (self.id_at(0), self.id_at(count - 1)) else { return };
        charge_for(2 * FOUND_NS, 0);
        let place = |id: Id| self.more().find(&of_group(PENDING, &group, &id.encode()));
        let (Ok(start) | Err(start)) = place(first);
        let places = start..place(last).map_or_else(|after| after, |found| found + 1);
        // Whether the entries exist follows from reading their ids, or from a search for each of them.
        let (reading_ns, searching_ns) = (ns_to_check(count, 0), places.len() as u64 * 2 * FOUND_NS);
        let own_ns = reading_ns.min(searching_ns) + places.len() as u64 * RELEASED_NS;
        if places.is_empty() || require(own_ns + sifting_ns(self.more(), &places)).is_err() {
            return;
        }
        charge_ns(own_ns);
        charge_bytes(self.more().bytes_of(&places));
        let (entries, origin_ms) = (self.pairs.clone(), self.state().origin_ms);
        let mut ids = entries.between(0..count).map(|(key, _)| id_from(key, origin_ms)).peekable();
        let mut released = BTreeMap::<u32, u64>::new();
        self.sift_more(places, |(key, value)| {
            let id = Id::decode(&key[PENDING_PREFIX_BYTES..]).unwrap_or_default();
            let exists = if searching_ns < reading_ns {
                entries.find(&Id { ms: id.ms.saturating_sub(origin_ms), ..id }.encode()).is_ok()
            } else {
                while ids.next_if(|other| *other < id).is_some() {}
                ids.peek() == Some(&id)
            };
            if exists {
                *released.entry(pending_from(value).consumer).or_default() += 1;
            }
            exists
        });
        for (number, count) in released {
            group.pending = group.pending.saturating_sub(count);
            if let Some((name, mut consumer)) = self.numbered(&group, number) {
                let name = name.to_vec();
                consumer.pending = consumer.pending.saturating_sub(count);
                self.set_consumer(&group, &name, &consumer);
            }
        }
        self.set_group(name, &group);
    }

    /// Releases the entries of the placeholder that stands for "no consumer" in the payload of `DUMP`: a
    /// consumer with an empty name that has never asked for entries.
    pub(crate) fn release_placeholders(&mut self) {
        let groups: Vec<Group> = self.groups().map(|(_, group)| group).collect();
        for group in groups {
            let Some(placeholder) = self.consumer(&group, b"").filter(|it| it.seen_ms == 0) else { continue };
            let own: Vec<_> =
                self.pending(&group, Id::default()).filter(|(_, it)| placeholder.has(it)).collect();
            for (id, pending) in own {
                self.set_pending(&group, id, &Pending::released(pending.times));
            }
            self.forget_consumer(&group, b"", &placeholder);
        }
    }
}

impl Pending {
    /// The record of an entry that a consumer has given back, and that was delivered `times` times.
    pub(crate) fn released(times: u64) -> Self {
        Self { consumer: NO_CONSUMER, delivered_ms: 0, times }
    }

    pub(crate) fn is_released(&self) -> bool {
        self.consumer == NO_CONSUMER
    }

    /// Whether another consumer may take the entry if it asks for entries that were idle for `least_ms`.
    pub(crate) fn is_idle(&self, now_ms: u64, least_ms: u64) -> bool {
        self.is_released() || now_ms.saturating_sub(self.delivered_ms) >= least_ms
    }
}

impl Consumer {
    /// The record of a pending entry that is delivered to this consumer.
    pub(crate) fn gets(&self, delivered_ms: u64, times: u64) -> Pending {
        Pending { consumer: self.number, delivered_ms, times }
    }

    /// Whether this entry was delivered to this consumer.
    pub(crate) fn has(&self, pending: &Pending) -> bool {
        pending.consumer == self.number
    }
}

fn group_from(value: &[u8]) -> Group {
    let [number, ms, seq, read, created, pending, oldest_ms] = decode_numbers(value);
    let (last, read) = (Id { ms, seq }, read.checked_sub(1));
    Group { number: number as u32, last, read, created: created as u32, pending, oldest_ms }
}

fn pending_from(value: &[u8]) -> Pending {
    let [consumer, delivered_ms, times] = decode_numbers(value);
    Pending { consumer: consumer as u32, delivered_ms, times }
}
