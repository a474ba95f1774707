//! Idempotent producers (`XADD … IDMP`): a stream remembers the ids that producers have given to their
//! entries, so that an entry that is sent twice is stored once.
//!
//! The records are in the second tree of the stream:
//!
//! | key | value |
//! |---|---|
//! | `i`, producer, the id that the producer gave | number, id of the entry, time of arrival |
//! | `m` | [`Producers`] |
//! | `o`, producer, number (8 bytes) | the id that the producer gave |
//! | `t`, number (8 bytes) | producer |
//!
//! In the table, "number" is a running number over the entries of all producers. The name of a producer is
//! preceded by its length.

use super::streams::{Bytes, decode_numbers, encode_numbers, take_bytes};
use super::{Collection, Id};
use crate::structures::tree::put_length;

const SENT: u8 = b'i';
const PRODUCERS: u8 = b'm';
const BY_PRODUCER: u8 = b'o';
const BY_TIME: u8 = b't';

/// The maximum number of expired ids that are removed when a new id is remembered. **Part of the log
/// format:** the remaining ids are replicated state.
const REMOVED_AT_ONCE: usize = 4;

/// The settings and counters of a stream for its idempotent producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Producers {
    /// For how long an id is remembered.
    pub(crate) seconds: u64,
    /// The most ids that are remembered for each producer.
    pub(crate) ids_max: u64,
    /// How many producers have ids that are remembered.
    pub(crate) tracked: u64,
    /// How many entries arrived with an unknown id, and were added.
    pub(crate) added: u64,
    /// How many entries arrived with a remembered id, and were dropped as duplicates.
    pub(crate) duplicates: u64,
}

impl Default for Producers {
    fn default() -> Self {
        Self { seconds: 100, ids_max: 100, tracked: 0, added: 0, duplicates: 0 }
    }
}

fn of_producer(kind: u8, producer: &[u8], rest: &[u8]) -> Bytes {
    let mut length = Vec::new();
    put_length(&mut length, producer.len());
    [&[kind], &length[..], producer, rest].into_iter().flatten().copied().collect()
}

impl Collection {
    /// The settings and counters. `None` if no producer has given an id, and the settings were never changed.
    pub(crate) fn producers(&self) -> Option<Producers> {
        let [seconds, ids_max, tracked, added, duplicates] = decode_numbers(self.known(&[PRODUCERS])?);
        Some(Producers { seconds, ids_max, tracked, added, duplicates })
    }

    fn set_producers(&mut self, producers: &Producers) {
        let Producers { seconds, ids_max, tracked, added, duplicates } = *producers;
        self.put(&[PRODUCERS], &encode_numbers(&[seconds, ids_max, tracked, added, duplicates]));
    }

    /// How many ids are remembered.
    pub(crate) fn remembered(&self) -> usize {
        self.places_of(&[BY_TIME]).len()
    }

    /// The remembered ids, the oldest first: the producer, the id that it gave, and the id of the entry.
    pub(crate) fn remembered_ids(&self) -> impl Iterator<Item = (&[u8], &[u8], Id)> {
        self.more_between(self.places_of(&[BY_TIME])).filter_map(|(key, producer)| {
            let given = self.known(&of_producer(BY_PRODUCER, producer, &key[1..]))?;
            let [_, ms, seq] = decode_numbers(self.known(&of_producer(SENT, producer, given))?);
            Some((producer, given, Id { ms, seq }))
        })
    }

    /// Raises the counters to those of a payload, but leaves them room to grow. They never go down, because
    /// [`Producers::added`] also numbers the remembered ids.
    pub(crate) fn raise_producer_counts(&mut self, counts: [u64; 2]) {
        let [added, duplicates] = counts.map(|count| count.min(u64::MAX / 4));
        let old = self.producers().unwrap_or_default();
        let (added, duplicates) = (old.added.max(added), old.duplicates.max(duplicates));
        self.set_producers(&Producers { added, duplicates, ..old });
    }

    /// The entry that a producer has sent under this id.
    pub(crate) fn sent(&self, producer: &[u8], given: &[u8], now_ms: u64) -> Option<Id> {
        let value = self.known(&of_producer(SENT, producer, given))?;
        let [_, ms, seq, sent_ms] = decode_numbers(value);
        let ttl_ms = self.producers().unwrap_or_default().seconds * 1_000;
        (now_ms < sent_ms + ttl_ms).then_some(Id { ms, seq })
    }

    /// Counts an entry that a producer has sent again.
    pub(crate) fn note_duplicate(&mut self) {
        let producers = self.producers().unwrap_or_default();
        self.set_producers(&Producers { duplicates: producers.duplicates + 1, ..producers });
    }

    /// Remembers that a producer has sent the entry `id` under its own id `given`.
    pub(crate) fn remember(&mut self, producer: &[u8], given: &[u8], id: Id, now_ms: u64) {
        for _ in 0..REMOVED_AT_ONCE {
            if !self.forget_expired(now_ms) {
                break;
            }
        }
        // An expired record with this id may still exist.
        self.forget(producer, given);
        let settings = self.producers().unwrap_or_default();
        let own = self.places_of(&of_producer(BY_PRODUCER, producer, &[]));
        if own.len() as u64 >= settings.ids_max {
            let first = self.more().get(own.start).map_or_else(Vec::new, |(_, given)| given.to_vec());
            self.forget(producer, &first);
        }
        let mut producers = self.producers().unwrap_or_default();
        producers.tracked += u64::from(self.places_of(&of_producer(BY_PRODUCER, producer, &[])).is_empty());
        let number = producers.added;
        producers.added += 1;
        self.set_producers(&producers);
        self.put(&of_producer(SENT, producer, given), &encode_numbers(&[number, id.ms, id.seq, now_ms]));
        self.put(&of_producer(BY_PRODUCER, producer, &number.to_be_bytes()), given);
        self.put(&[&[BY_TIME], &number.to_be_bytes()[..]].concat(), producer);
    }

    /// Forgets the oldest id if it has expired. Returns whether an id was forgotten.
    fn forget_expired(&mut self, now_ms: u64) -> bool {
        let oldest = self.more().get(self.places_of(&[BY_TIME]).start).filter(|(key, _)| key[0] == BY_TIME);
        let Some((key, producer)) = oldest else { return false };
        let (number, producer) = (key[1..].to_vec(), producer.to_vec());
        let given = self.known(&of_producer(BY_PRODUCER, &producer, &number)).map(<[u8]>::to_vec);
        let Some(given) = given else { return false };
        if self.sent(&producer, &given, now_ms).is_some() {
            return false;
        }
        self.forget(&producer, &given);
        true
    }

    fn forget(&mut self, producer: &[u8], given: &[u8]) {
        let key = of_producer(SENT, producer, given);
        let Some(value) = self.known(&key) else { return };
        let [number] = decode_numbers(value);
        self.take(&key);
        self.take(&of_producer(BY_PRODUCER, producer, &number.to_be_bytes()));
        self.take(&[&[BY_TIME], &number.to_be_bytes()[..]].concat());
        if self.places_of(&of_producer(BY_PRODUCER, producer, &[])).is_empty() {
            let producers = self.producers().unwrap_or_default();
            self.set_producers(&Producers { tracked: producers.tracked.saturating_sub(1), ..producers });
        }
    }

    /// Changes for how long ids are remembered, and how many. If a setting changes, all remembered ids are
    /// forgotten.
    pub(crate) fn configure_producers(&mut self, seconds: Option<u64>, ids_max: Option<u64>) {
        let old = self.producers().unwrap_or_default();
        let mut new = old;
        new.seconds = seconds.unwrap_or(old.seconds);
        new.ids_max = ids_max.unwrap_or(old.ids_max);
        if new != old {
            let all = self.more_between(self.places_of(&[SENT])).map(|(key, _)| key.to_vec());
            for key in all.collect::<Vec<_>>() {
                let mut rest = &key[1..];
                let producer = take_bytes(&mut rest).unwrap_or_default();
                self.forget(producer, rest);
            }
            new.tracked = 0;
        }
        self.set_producers(&new);
    }
}
