//! Counts, sizes and digests of all databases together.

use super::Keyspace;
use crate::basics::hashing::mix;
use crate::databases::database::Database;

impl Keyspace {
    /// For each database with keys: its number, how many keys it has, and how many of them have a TTL.
    pub fn sizes(&self) -> impl Iterator<Item = (usize, u64, u64)> {
        let sizes = (0..).zip(&self.databases).map(|(number, database)| {
            let keys = self.keys_in(number);
            (keys, keys.min(database.deadlines.len() as u64))
        });
        sizes.enumerate().filter(|(_, (keys, _))| *keys > 0).map(|(number, (keys, due))| (number, keys, due))
    }

    /// Bytes of all keys and values, as a snapshot contains them.
    pub fn data_bytes(&self) -> u64 {
        self.databases.iter().map(|database| database.sizes.data).sum()
    }

    /// The accounted memory at this format level, in two parts: the keys and values, and the overhead.
    pub fn used_bytes(&self, level: u16) -> [u64; 2] {
        debug_assert!(self.databases[self.databases_used..].iter().all(|database| database.keys == 0));
        let used = self.databases[..self.databases_used].iter().filter(|database| database.keys > 0);
        let parts = used.map(|it| it.sizes.used_bytes(level, it.keys, it.deadlines.len() as u64));
        parts.fold([0, self.scripts.bytes() + self.index_bytes], |[data, overhead], part| {
            [data + part[0], overhead + part[1]]
        })
    }

    /// The accounted memory of the keys and indexes of one database.
    pub fn bytes_of(&self, database: u8) -> u64 {
        let Database { sizes, keys, deadlines, .. } = self.database(database);
        sizes.used_bytes(self.level, *keys, deadlines.len() as u64).into_iter().sum::<u64>()
            + self.database(database).index_bytes()
    }

    /// A digest of the state, equal on all servers that have applied the same entries.
    pub fn digest(&self) -> u64 {
        let paces = self.databases.iter().map(Database::pace_digest).fold(0, u64::wrapping_add);
        mix(self.data_digest() ^ paces ^ mix(self.version ^ mix(self.now_ms)))
    }

    /// A digest of the data without the time, so it stays equal until the next write.
    pub fn data_digest(&self) -> u64 {
        let seed = mix(self.seed).wrapping_add(self.scripts.digest()) ^ self.limit_table.digest();
        self.databases.iter().fold(seed, |sum, database| mix(sum ^ database.whole_digest()))
    }
}
