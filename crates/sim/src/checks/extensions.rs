//! Checks what all clients have seen of the commands of Redis 8:
//!
//! - No two increments of a counter have the same result, and a later request never sees a smaller value.
//! - One member of a JSON document is always the sum of the others, because one command changes two members.
//! - A Bloom filter calls an item new at most once, and never forgets it.
//! - An entry of a queue is claimed only after its idle time, by one consumer at a time, and never after it
//!   was acknowledged. It stays in the queue until then.

use std::collections::{BTreeMap, BTreeSet};

use quorate_keyspace::{Keyspace, Reply};

use super::jobs::read;
use crate::invariants::{Violation, violation};
use crate::world::schedule::Micros;

pub const DOCUMENT: &str = "document";
/// The member of the document that all clients increment.
pub const SUM: &str = "sum";
pub const FILTER: &str = "filter";
/// The key of the stream, and its consumer group.
pub const QUEUE: &str = "queue";
pub const GROUP: &str = "claimers";
/// The longest idle time that a consumer asks for, in milliseconds.
pub const CLAIM_MS_MAX: u64 = 400;

/// When a request was sent, and when its reply came.
type Times = (Micros, Micros);

/// An entry in the reply to `XREADGROUP … CLAIM`.
#[derive(Debug)]
pub struct Delivery {
    pub id: String,
    pub idle_ms: i64,
    /// How often the entry was delivered before.
    pub earlier: i64,
}

/// What the replies have shown. Each time is that of the first reply with this fact.
#[derive(Debug, Default)]
pub struct ExtensionReplies {
    /// For each counter, the results of its increments.
    counters: BTreeMap<&'static str, BTreeMap<i64, Micros>>,
    items: BTreeMap<u64, Micros>,
    new_items: BTreeSet<u64>,
    /// The ids of the entries that were added.
    enqueued: BTreeSet<String>,
    /// The ids for which an acknowledgement was sent.
    acknowledging: BTreeSet<String>,
    acknowledged: BTreeMap<String, Micros>,
    /// The id and the number of each delivery.
    deliveries: BTreeSet<(String, i64)>,
}

impl ExtensionReplies {
    /// Records that an increment has brought a counter to this value.
    pub fn counted(&mut self, key: &'static str, value: i64, times: Times) -> Result<(), Violation> {
        self.check_current(key, value, times)?;
        match self.counters.entry(key).or_default().insert(value, times.1) {
            None => Ok(()),
            Some(_) => violation("exactly once", format!("two clients have brought {key} to {value}")),
        }
    }

    fn check_current(&self, key: &str, value: i64, (called, _): Times) -> Result<(), Violation> {
        let mut higher = self.counters.get(key).into_iter().flat_map(|values| values.range(value + 1..));
        match higher.find(|(_, returned)| **returned < called) {
            None => Ok(()),
            Some((higher, _)) => violation("stale reply", format!("{key} was {higher}, and later {value}")),
        }
    }

    pub fn document_read(&self, text: &[u8], times: Times) -> Result<(), Violation> {
        let mut members: BTreeMap<String, i64> = serde_json::from_slice(text).unwrap_or_default();
        match members.remove(SUM).filter(|sum| *sum == members.values().sum::<i64>()) {
            Some(sum) => self.check_current(DOCUMENT, sum, times),
            None => violation("documents", format!("the sum is wrong in {}", text.escape_ascii())),
        }
    }

    pub fn item_added(&mut self, item: u64, is_new: bool, times: Times) -> Result<(), Violation> {
        if is_new {
            self.item_missing(item, times)?;
            if !self.new_items.insert(item) {
                return violation("Bloom filters", format!("the item {item} was new for two clients"));
            }
        }
        self.items.entry(item).or_insert(times.1);
        Ok(())
    }

    pub fn item_missing(&self, item: u64, (called, _): Times) -> Result<(), Violation> {
        match self.items.get(&item).filter(|added| **added < called) {
            None => Ok(()),
            Some(added) => {
                violation("Bloom filters", format!("{item} is missing, but was added at {added} µs"))
            }
        }
    }

    pub fn enqueued(&mut self, id: String) {
        self.enqueued.insert(id);
    }

    /// Records that a consumer has received an entry. It has asked for an idle time of `least_idle_ms`.
    pub fn delivered(&mut self, entry: &Delivery, least_idle_ms: u64, times: Times) -> Result<(), Violation> {
        let wrong = |what: &str| violation("redelivery", format!("{entry:?} {what}"));
        if entry.earlier > 0 && entry.idle_ms < least_idle_ms.cast_signed() {
            return wrong(&format!("was claimed before it was idle for {least_idle_ms} ms"));
        }
        if self.acknowledged.get(&entry.id).is_some_and(|acknowledged| *acknowledged < times.0) {
            return wrong("was acknowledged before");
        }
        if !self.deliveries.insert((entry.id.clone(), entry.earlier)) {
            return wrong("went to two consumers");
        }
        Ok(())
    }

    /// Records that a client sends an acknowledgement, after which the entry may disappear.
    pub fn acknowledging(&mut self, id: &str) {
        self.acknowledging.insert(id.to_owned());
    }

    /// Records that an acknowledgement has found its entry pending.
    pub fn acknowledged(&mut self, id: &str, times: Times) -> Result<(), Violation> {
        match self.acknowledged.insert(id.to_owned(), times.1) {
            None => Ok(()),
            Some(_) => violation("redelivery", format!("two clients have acknowledged {id}")),
        }
    }

    /// Checks the keys at the end of a run.
    pub fn check(&self, keyspace: &Keyspace) -> Result<(), Violation> {
        let end = (Micros::MAX, Micros::MAX);
        if let Reply::Value(text) = read(keyspace, &["json.get", DOCUMENT]) {
            self.document_read(&text.to_bytes(), end)?;
        } else {
            self.check_current(DOCUMENT, 0, end)?;
        }
        for item in self.items.keys() {
            if read(keyspace, &["bf.exists", FILTER, &item.to_string()]) != Reply::Bool(true) {
                self.item_missing(*item, end)?;
            }
        }
        let is_gone = |id: &&String| read(keyspace, &["xrange", QUEUE, id, id]) == Reply::Array(Vec::new());
        match self.enqueued.difference(&self.acknowledging).find(is_gone) {
            None => Ok(()),
            Some(id) => violation("redelivery", format!("{id} is gone, but no client has acknowledged it")),
        }
    }
}
