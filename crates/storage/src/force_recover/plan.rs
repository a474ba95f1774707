//! The file `recovering`, which lists the old files that a forced recovery replaces. Its content
//! ([`crate::small_file`]) is the old incarnation (8 bytes) and the file names, each followed by a zero byte.

use super::RECOVERING_FILE;
use crate::disk::{Disk, DiskError};
use crate::fields::Fields;
use crate::identity::Incarnation;
use crate::small_file::{FileError, SmallFile};

pub(super) const FILE: SmallFile = SmallFile { name: RECOVERING_FILE, kind: b"QRTRECOV" };

/// A confirmed replacement of all files.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The incarnation of the old directory.
    pub(super) before: Incarnation,
    /// The names of the old files.
    pub(super) names: Vec<String>,
}

impl Plan {
    /// Confirms the replacement by writing the file. The file is durable when the call returns.
    pub(super) fn store(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        let names = self.names.iter().flat_map(|name| name.bytes().chain([0]));
        FILE.store(disk, &self.before.0.to_le_bytes().into_iter().chain(names).collect::<Vec<u8>>())
    }

    pub(super) fn load(disk: &dyn Disk) -> Result<Option<Self>, FileError> {
        FILE.load(disk, |fields: &mut Fields<'_>| {
            let before = Incarnation(fields.u64()?);
            let names = std::str::from_utf8(std::mem::take(&mut fields.0)).ok()?;
            Some(Self { before, names: names.split_terminator('\0').map(str::to_owned).collect() })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim_disk::SimDisk;

    #[test]
    fn a_plan_can_be_stored_and_loaded() {
        let disk = SimDisk::new();
        let names = vec!["identity".to_owned(), "log-0000000001".to_owned()];
        let plan = Plan { before: Incarnation(7), names };
        plan.store(&disk).unwrap();
        assert_eq!(Plan::load(&disk).unwrap(), Some(plan));
    }
}
