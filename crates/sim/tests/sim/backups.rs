//! Backups under faults. Each complete backup must equal the state at its index and include everything that
//! was committed before the request; `quorate_sim::clients::backups` checks that.

use quorate_sim::world::schedule::SECOND;

use crate::support::{first_of, numbered, passed};

#[test]
fn backups_contain_the_state_at_their_index() {
    let (seeds, mut taken) = (numbered(1..=12), 0);
    for &seed in &seeds {
        let report = passed(seed, |options| {
            options.workload.backups = 3;
            options.faults_last = 20 * SECOND;
        });
        taken += report.counts.backups;
    }
    assert!(2 * taken > 5 * seeds.len() as u64, "only {taken} complete backups");
}

#[test]
fn an_archive_is_the_committed_log() {
    let (seeds, mut archived) = (first_of(4, 1..=32), 0);
    for &seed in &seeds {
        let report = passed(seed, |options| {
            options.workload.archives = true;
            options.faults_last = 20 * SECOND;
        });
        archived += report.counts.archived;
    }
    assert!(archived > 320 * seeds.len() as u64, "only {archived} entries");
}
