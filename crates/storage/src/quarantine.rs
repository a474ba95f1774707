//! Quarantined writes: writes that this server must not run, because they have crashed or blocked servers. A
//! *promise* is this server's commitment not to run a write until the group has decided about that write.
//!
//! The content of the file (`small_file.rs`), in numbers of 8 bytes: first the number of promises. Each
//! promise has an index, an ordinal, and its flag (1 or 0) in `QuarantinedWrites::promised`. Then comes the
//! number of skipped writes, each with its index and its ordinal.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::Index;

use crate::disk::{Disk, DiskError};
use crate::fields::{Fields, put_u64};
use crate::small_file::{FileError, SmallFile};

const FILE: SmallFile = SmallFile { name: "held-writes", kind: b"QRTHELDW" };
/// The most writes in each of the lists `promised` and `skipped`. A server adds to these lists only after a
/// write has crashed this server or another server twice.
pub const QUARANTINED_WRITES_MAX: usize = 1_024;

/// The place of a write in the log. The write's entry is committed, so the index alone identifies the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WritePlace {
    /// The index of its log entry.
    pub index: Index,
    /// The number of the write within its entry, beginning with 1.
    pub ordinal: u32,
}

/// What this server has promised, and which writes are skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuarantinedWrites {
    /// This server does not run these writes until the group has decided about them. The flag is true if no
    /// client and no other server has ever seen an effect of that entry, or of a later one, from this server.
    pub promised: BTreeMap<WritePlace, bool>,
    /// These writes never run, on any server.
    pub skipped: BTreeSet<WritePlace>,
}

impl QuarantinedWrites {
    /// Reads the file. Without a file, no write is quarantined.
    pub fn load(disk: &dyn Disk) -> Result<Self, FileError> {
        Ok(FILE.load(disk, decode)?.unwrap_or_default())
    }

    /// Stores the file. The result is durable on return.
    pub fn store(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        let mut content = Vec::new();
        put_u64(&mut content, self.promised.len() as u64);
        for (place, is_unseen) in &self.promised {
            put_place(&mut content, *place);
            put_u64(&mut content, u64::from(*is_unseen));
        }
        put_u64(&mut content, self.skipped.len() as u64);
        self.skipped.iter().for_each(|place| put_place(&mut content, *place));
        FILE.store(disk, &content)
    }
}

pub(crate) fn put_place(to: &mut Vec<u8>, place: WritePlace) {
    put_u64(to, place.index.0);
    put_u64(to, u64::from(place.ordinal));
}

pub(crate) fn parse_place(fields: &mut Fields<'_>) -> Option<WritePlace> {
    Some(WritePlace { index: Index(fields.u64()?), ordinal: u32::try_from(fields.u64()?).ok()? })
}

fn decode(fields: &mut Fields<'_>) -> Option<QuarantinedWrites> {
    let promised =
        fields.list(QUARANTINED_WRITES_MAX, |fields| Some((parse_place(fields)?, fields.u64()? == 1)))?;
    let skipped = fields.list(QUARANTINED_WRITES_MAX, parse_place)?;
    Some(QuarantinedWrites {
        promised: promised.into_iter().collect(),
        skipped: skipped.into_iter().collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimDisk;

    #[test]
    fn promises_and_skipped_writes_are_stored() {
        let disk = SimDisk::new();
        assert_eq!(QuarantinedWrites::load(&disk).unwrap(), QuarantinedWrites::default());
        let place = |index, ordinal| WritePlace { index: Index(index), ordinal };
        let held = QuarantinedWrites {
            promised: BTreeMap::from([(place(7, 1), true), (place(7, 3), false)]),
            skipped: BTreeSet::from([place(5, 2)]),
        };
        held.store(&disk).unwrap();
        assert_eq!(QuarantinedWrites::load(&disk).unwrap(), held);
    }
}
