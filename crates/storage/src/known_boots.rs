//! The latest known *boot* (process start) of each data directory of the other servers. A server with an
//! earlier boot runs on an old copy of its directory, and has forgotten votes and acknowledgements.
//!
//! A new boot is stored before any message from that boot is used. The content of the file (`small_file.rs`),
//! in numbers of 8 bytes: the number of directories, at most 256, and then four numbers for each directory:
//! node id, incarnation, boot number and nonce.

use std::collections::BTreeMap;

use quorate_raft::NodeId;

use crate::disk::{Disk, DiskError};
use crate::fields::Fields;
use crate::identity::Incarnation;
use crate::small_file::{FileError, SmallFile};

/// The file with the known boots.
pub const BOOTS_FILE: &str = "boots";
const FILE: SmallFile = SmallFile { name: BOOTS_FILE, kind: b"QRTBOOTS" };
/// The most directories whose boots are stored. The limit leaves room for many replaced servers.
pub const BOOTS_MAX: usize = 256;

/// A process start on a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Boot {
    /// Counts the boots of the directory, starting at 1.
    pub number: u64,
    /// A random number. If two boots have the same number but different nonces, one of them runs on a copy.
    pub nonce: u64,
}

/// The comparison of a boot with the latest known one of the same directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The boot is the latest known boot.
    Known,
    /// The boot is later than the known boot. Store it before using any of its messages.
    New,
    /// The boot runs on an old copy of the directory.
    Outdated {
        /// The latest known boot.
        known: Boot,
    },
}

/// The latest known boot of each directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownBoots {
    latest: BTreeMap<(NodeId, Incarnation), Boot>,
}

impl KnownBoots {
    /// Compares a boot with the latest known one of the directory.
    pub fn judge(&self, node: NodeId, incarnation: Incarnation, boot: Boot) -> Verdict {
        match self.get(node, incarnation) {
            Some(known) if known == boot => Verdict::Known,
            Some(known) if known.number >= boot.number => Verdict::Outdated { known },
            Some(_) | None => Verdict::New,
        }
    }

    /// Whether a later boot runs on a directory that has been through the known boot, and not on an older
    /// copy. The proof is `earlier`: the nonces of the directory's earlier boots, newest first. `None` if
    /// these nonces do not reach back far enough.
    pub fn continues(
        &self,
        (node, incarnation): (NodeId, Incarnation),
        boot: Boot,
        earlier: &[u64],
    ) -> Option<bool> {
        let Some(known) = self.get(node, incarnation) else { return Some(true) };
        let between = boot.number.checked_sub(known.number)?.checked_sub(1)?;
        let nonce = earlier.get(usize::try_from(between).ok()?)?;
        Some(*nonce == known.nonce)
    }

    /// The latest known boot of this directory.
    pub fn get(&self, node: NodeId, incarnation: Incarnation) -> Option<Boot> {
        self.latest.get(&(node, incarnation)).copied()
    }

    /// The number of known directories.
    pub fn len(&self) -> usize {
        self.latest.len()
    }

    /// Whether no boot is known.
    pub fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    /// Adds a new boot. If there is no room, the first directory that is not `needed` is removed. Returns
    /// false, and changes nothing, if all of them are needed.
    ///
    /// # Panics
    /// If the boot is not new.
    #[must_use]
    pub fn add(
        &mut self,
        directory: (NodeId, Incarnation),
        boot: Boot,
        needed: impl Fn(NodeId, Incarnation) -> bool,
    ) -> bool {
        assert_eq!(self.judge(directory.0, directory.1, boot), Verdict::New, "only new boots are added");
        if self.latest.len() >= BOOTS_MAX && !self.latest.contains_key(&directory) {
            let is_needed = |known: &(NodeId, Incarnation)| needed(known.0, known.1);
            let Some(old) = self.latest.keys().copied().find(|known| !is_needed(known)) else { return false };
            self.latest.remove(&old);
        }
        self.latest.insert(directory, boot);
        true
    }

    /// Reads the known boots. Without a file, none is known.
    pub fn load(disk: &dyn Disk) -> Result<Self, FileError> {
        Ok(FILE.load(disk, decode)?.unwrap_or_default())
    }

    /// Stores the known boots. The result is durable on return.
    pub fn store(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        let directories = self
            .latest
            .iter()
            .flat_map(|((node, incarnation), boot)| [node.get(), incarnation.0, boot.number, boot.nonce]);
        let numbers = std::iter::once(self.latest.len() as u64).chain(directories);
        FILE.store(disk, &numbers.flat_map(u64::to_le_bytes).collect::<Vec<u8>>())
    }
}

fn decode(fields: &mut Fields<'_>) -> Option<KnownBoots> {
    let directories = fields.list(BOOTS_MAX, |fields| {
        let directory = (NodeId::new(fields.u64()?)?, Incarnation(fields.u64()?));
        Some((directory, Boot { number: fields.u64()?, nonce: fields.u64()? }))
    })?;
    Some(KnownBoots { latest: directories.into_iter().collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimDisk;

    fn directory(node: u64, incarnation: u64) -> (NodeId, Incarnation) {
        (NodeId::new(node).unwrap(), Incarnation(incarnation))
    }

    fn judge(boots: &KnownBoots, number: u64, nonce: u64) -> Verdict {
        let (node, incarnation) = directory(1, 10);
        boots.judge(node, incarnation, Boot { number, nonce })
    }

    #[test]
    fn a_lower_number_and_another_draw_are_of_an_older_copy() {
        let mut boots = KnownBoots::default();
        assert_eq!(judge(&boots, 1, 7), Verdict::New);
        let known = Boot { number: 3, nonce: 7 };
        assert!(boots.add(directory(1, 10), known, |_, _| true));
        assert_eq!(judge(&boots, 3, 7), Verdict::Known);
        assert_eq!(judge(&boots, 4, 7), Verdict::New);
        assert_eq!(judge(&boots, 2, 7), Verdict::Outdated { known });
        assert_eq!(judge(&boots, 3, 8), Verdict::Outdated { known });
        let (node, other) = directory(1, 11);
        assert_eq!(boots.judge(node, other, Boot { number: 1, nonce: 1 }), Verdict::New);
    }

    #[test]
    fn what_does_not_count_makes_room_and_nothing_else_does() {
        let mut boots = KnownBoots::default();
        let start = Boot { number: 1, nonce: 1 };
        for incarnation in 0..BOOTS_MAX as u64 {
            assert!(boots.add(directory(1, incarnation), start, |_, _| true));
        }
        assert!(!boots.add(directory(2, 0), start, |_, _| true));
        assert!(
            boots.add(directory(1, 5), Boot { number: 2, nonce: 1 }, |_, _| true),
            "one of those that are there"
        );
        assert!(boots.add(directory(2, 0), start, |_, incarnation| incarnation.0 != 9));
        let (node, gone) = directory(1, 9);
        assert_eq!((boots.len(), boots.get(node, gone)), (BOOTS_MAX, None));
    }

    #[test]
    fn known_boots_can_be_stored_and_loaded() {
        let disk = SimDisk::new();
        assert_eq!(KnownBoots::load(&disk).unwrap(), KnownBoots::default());
        let mut boots = KnownBoots::default();
        for (node, number) in [(3, 9), (1, 2)] {
            assert!(boots.add(directory(node, 0xaabb), Boot { number, nonce: 0xccdd }, |_, _| true));
        }
        boots.store(&disk).unwrap();
        assert_eq!(KnownBoots::load(&disk).unwrap(), boots);
    }
}
