//! Backups under faults. Each complete backup must equal the state at its index and include everything that
//! was committed before the request; `quorate_sim::clients::backups` checks that.

use quorate_sim::report::trace::Trace;
use quorate_sim::run::options::Options;
use quorate_sim::run::run_with;
use quorate_sim::world::prng::Prng;
use quorate_sim::world::schedule::SECOND;

#[test]
fn backups_contain_the_state_at_their_index() {
    let mut taken = 0;
    for seed in 1..=12 {
        let mut prng = Prng::new(seed);
        let mut options = Options::swarm(&mut prng);
        options.workload.backups = 3;
        options.faults_last = 20 * SECOND;
        let report = run_with(seed, options, &mut prng, Trace::default());
        if let Some(violation) = report.violation {
            panic!("seed {seed}: {violation}");
        }
        taken += report.counts.backups;
    }
    assert!(taken > 30, "only {taken} complete backups");
}

#[test]
fn an_archive_is_the_committed_log() {
    let mut archived = 0;
    for seed in 1..=32 {
        let mut prng = Prng::new(seed);
        let mut options = Options::swarm(&mut prng);
        options.workload.archives = true;
        options.faults_last = 20 * SECOND;
        let report = run_with(seed, options, &mut prng, Trace::default());
        if let Some(violation) = report.violation {
            panic!("seed {seed}: {violation}");
        }
        archived += report.counts.archived;
    }
    assert!(archived > 10_000, "only {archived} entries");
}
