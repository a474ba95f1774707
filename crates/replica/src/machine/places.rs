//! Numbers the writes of an entry, so that the quarantine can identify a write
//! ([`quorate_storage::quarantine`]).

use quorate_raft::Index;
use quorate_storage::WritePlace;

use super::Batch;
use super::entry::Bundle;

impl Batch {
    /// Counts the writes of `bundle`, and returns the place just before its first write.
    pub(super) fn next_places(&mut self, bundle: &Bundle) -> WritePlace {
        let before = self.writes;
        self.writes += u32::try_from(bundle.writes.len()).expect("an entry is bounded far below 2^32 writes");
        WritePlace { index: Index(self.next_key.index), ordinal: before }
    }
}
