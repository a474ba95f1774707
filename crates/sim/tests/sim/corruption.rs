//! A server with a corrupted state notices it and stops serving, the others continue, and a restart from its
//! log repairs it.

use quorate_sim::world::corruption::Corruption;
use quorate_sim::world::schedule::SECOND;

use crate::support::holds;

fn follower(run: &Corruption, nodes: usize) -> usize {
    (0..nodes).find(|host| Some(*host) != run.leader()).expect("more than one server")
}

#[test]
fn a_corrupted_follower_stops_serving_until_it_restarts_from_its_log() {
    holds(1..5, |seed| {
        let mut run = Corruption::begin(seed, 3, false)?;
        let host = follower(&run, 3);
        run.corrupt(host);
        run.found(&[host])?;
        run.others_serve()?;
        run.restart(host)?;
        run.is_sound(host)?;
        run.finish()
    });
}

#[test]
fn a_corrupted_leader_is_replaced() {
    holds(1..5, |seed| {
        let mut run = Corruption::begin(seed, 5, false)?;
        let Some(leader) = run.leader() else { return Ok(()) };
        run.corrupt(leader);
        run.found(&[leader])?;
        run.others_serve()?;
        run.restart(leader)?;
        run.is_sound(leader)?;
        run.finish()
    });
}

#[test]
fn every_corrupted_server_of_a_minority_stops_serving() {
    holds(1..3, |seed| {
        let mut run = Corruption::begin(seed, 5, false)?;
        let leader = run.leader().unwrap_or(0);
        let others = [leader, (leader + 1) % 5];
        others.into_iter().for_each(|host| run.corrupt(host));
        run.found(&others)?;
        run.others_serve()
    });
}

#[test]
fn without_a_correct_majority_no_server_serves_until_one_restarts() {
    holds(1..5, |seed| {
        let mut run = Corruption::begin(seed, 3, false)?;
        let first = follower(&run, 3);
        let second = (first + 1) % 3;
        run.corrupt(first);
        run.corrupt(second);
        run.no_majority()?;
        run.nothing_is_served(5 * SECOND)?;
        run.restart(first)?;
        run.is_sound(first)?;
        run.found(&[second])?;
        run.others_serve()?;
        run.restart(second)?;
        run.is_sound(second)?;
        run.finish()
    });
}

/// The corrupted state is in a snapshot with a matching digest, so it is found again after each restart. Once
/// it is found, the server takes no further snapshots.
#[test]
fn a_corrupted_snapshot_is_found_again_after_every_restart() {
    holds(1..5, |seed| {
        let mut run = Corruption::begin(seed, 3, true)?;
        let host = follower(&run, 3);
        run.corrupt(host);
        run.take_snapshot(host)?;
        run.found(&[host])?;
        // A snapshot may have been in progress.
        run.others_serve()?;
        let taken = run.snapshots_taken(host);
        run.others_serve()?;
        assert_eq!(run.snapshots_taken(host), taken);
        run.restart(host)?;
        run.found(&[host])?;
        run.others_serve()
    });
}
