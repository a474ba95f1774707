//! After a crash at any operation, a directory that is replaced is completely the old or the new one. Once
//! requested, the replacement always happens.

use quorate_storage::reinit::{self, REINIT_FILE};
use quorate_storage::{
    Boot, DataDirectory, DirectoryError, Founder, Identity, Incarnation, KnownBoots, SimDisk, identity,
};

use crate::support::{entry, node, open_directory, store, vote};

const OLD: Incarnation = Incarnation(11);
const FRESH: Incarnation = Incarnation(99);

fn open(disk: &SimDisk) -> Result<DataDirectory, DirectoryError> {
    open_directory(disk, 1, OLD.0)
}

/// The directory of a member with a vote, an entry, and a known boot of another server.
fn member() -> (SimDisk, KnownBoots) {
    let disk = SimDisk::new();
    let mut directory = open(&disk).unwrap();
    let founders = [Founder { id: node(1), incarnation: OLD }];
    identity::store(&disk, &directory.identity.founded(&founders)).unwrap();
    store(&mut directory.wal, Some(vote(3, 1)), &[entry(1, 3, "a")]);
    let mut boots = KnownBoots::default();
    let other = (node(2), Incarnation(22));
    assert!(boots.add(other, Boot { number: 5, nonce: 6 }, |_, _| true));
    boots.store(&disk).unwrap();
    drop(directory);
    disk.crash_power(0);
    (disk, boots)
}

fn fresh() -> Identity {
    Identity::new(node(1), FRESH)
}

/// The directory must be completely the old or the new one. Returns whether it is the new one.
fn check_old_or_new(disk: &SimDisk, boots: &KnownBoots, what: &str) -> bool {
    let directory = open(disk).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!(&directory.boots, boots, "{what}");
    let is_new = directory.identity.incarnation == FRESH;
    let (term, entries) = (directory.restored.hard_state.term.0, directory.restored.entries.len());
    if is_new {
        assert_eq!((directory.identity.founding.len(), term, entries), (0, 0, 0), "{what}");
    } else {
        assert_eq!(directory.identity.incarnation, OLD, "{what}");
        assert_eq!((directory.identity.founding.len(), term, entries), (1, 3, 1), "{what}");
    }
    is_new
}

#[test]
fn a_replaced_directory_is_old_or_new_after_any_crash() {
    let (whole, boots) = member();
    let begun = whole.operations();
    reinit::request(&whole, &fresh()).unwrap();
    whole.crash_power(0);
    let decided = whole.operations();
    assert!(check_old_or_new(&whole, &boots, "done"));
    assert!(whole.names().iter().any(|name| name.starts_with("before-") && name.ends_with(REINIT_FILE)));
    let done = whole.operations();
    let mut interrupted = 0;
    for operation in 1..=done - begun {
        for power in 0..4 {
            let (disk, boots) = member();
            let behind = operation.checked_sub(decided - begun).filter(|behind| *behind > 0);
            if behind.is_none() {
                disk.crash_at(disk.operations() + operation, power);
            }
            let is_decided = reinit::request(&disk, &fresh()).is_ok();
            assert!(is_decided || behind.is_none());
            if let Some(behind) = behind {
                // The process ends, and the next one replaces the files.
                disk.crash_process();
                disk.crash_at(disk.operations() + behind, power);
                interrupted += usize::from(open(&disk).is_err());
            }
            disk.crash_power(power + 8 * operation);
            let what = format!("operation {operation}, power {power}");
            let is_new = check_old_or_new(&disk, &boots, &what);
            assert!(is_new || !is_decided, "{what}: the decision is forgotten");
            disk.crash_power(0);
            assert_eq!(check_old_or_new(&disk, &boots, &what), is_new, "{what}: it stays what it is");
        }
    }
    assert!(interrupted > 20, "{interrupted}");
}
