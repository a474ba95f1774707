//! Measures how long a failover takes with the default settings if the leader dies or is paused. Also tests
//! that a slow disk causes no election.

#![allow(clippy::print_stdout, reason = "the results are printed")]

use bytes::Bytes;
use quorate_raft::Term;
use quorate_sim::invariants::Violation;
use quorate_sim::lab::service::cluster::Service;
use quorate_sim::world::network::HostIndex;
use quorate_sim::world::schedule::{MS, Micros, SECOND};

use crate::support::holds;

const SEEDS: u64 = 60;

/// The time from the fault to the acknowledgement of a write that is sent to another server right after the
/// fault.
fn outage(seed: u64, strike: impl FnOnce(&mut Service, HostIndex)) -> Result<Micros, Violation> {
    let mut service = Service::new(3, false, seed)?;
    let leader = service.leader()?;
    let others: Vec<HostIndex> = (0..3).filter(|host| *host != leader).collect();
    let clerk = service.clerk(&others);
    let key = Bytes::from_static(b"k");
    let append = service.append(clerk);
    service.call(clerk, key.clone(), append)?;
    // The fault may come at any point between two heartbeats.
    service.run_for(seed * 7 % 100 * MS)?;
    let struck = service.now();
    strike(&mut service, leader);
    let append = service.append(clerk);
    service.call(clerk, key, append)?;
    let outage = service.now() - struck;
    service.start(leader);
    service.run_for(6 * SECOND)?;
    service.check(Vec::new())?;
    Ok(outage)
}

fn outages(strike: impl Fn(&mut Service, HostIndex)) -> (Micros, Micros) {
    let mut all = holds(1..=SEEDS, |seed| outage(seed, &strike));
    all.sort_unstable();
    let (median, worst) = (all[all.len() / 2], all[all.len() - 1]);
    println!("median {} ms, worst {} ms", median / MS, worst / MS);
    (median, worst)
}

/// The closed connections tell the followers that the leader is dead. Without that hint, the failover would
/// take as long as for a paused leader.
#[test]
fn a_dead_leader_is_replaced_quickly() {
    let (median, worst) = outages(|service, leader| service.stop(leader, false));
    assert!(median <= 120 * MS && worst <= 400 * MS, "{median} {worst}");
}

#[test]
fn a_paused_leader_is_replaced_within_an_election_timeout() {
    let (median, worst) = outages(|service, leader| {
        let until = service.now() + 5 * SECOND;
        service.world.hosts[leader].asleep_until = until;
        service.world.invariants.steady.disturbed();
    });
    assert!((250 * MS..=420 * MS).contains(&median) && worst <= 700 * MS, "{median} {worst}");
}

fn terms(service: &Service) -> Vec<Option<Term>> {
    (0..3).map(|host| service.raft(host).map(quorate_raft::Node::term)).collect()
}

/// Every sync takes 500 ms, as long as the longest election timeout.
#[test]
fn syncs_as_long_as_an_election_timeout_cause_no_election() -> Result<(), Violation> {
    let mut service = Service::new(3, false, 7)?;
    service.leader()?;
    let terms_before = terms(&service);
    service.world.options.host.sync_min = 500 * MS;
    service.world.options.host.sync_max = 500 * MS;
    let clerk = service.clerk_of_all();
    let calls: Vec<_> = (0..1_000).map(|_| (Bytes::from_static(b"k"), service.append(clerk))).collect();
    service.queue_calls(clerk, calls);
    service.run_for(60 * SECOND)?;
    assert_eq!(terms(&service), terms_before);
    service.stop_calls(clerk);
    service.finish(&[clerk], 10 * SECOND)?;
    let written = service.operations().iter().filter(|operation| operation.is_complete()).count();
    service.check(Vec::new())?;
    // A write takes one or two syncs, because a follower's sync can start during the leader's sync of another
    // write.
    assert!(written >= 50, "{written}");
    Ok(())
}

#[test]
fn a_leader_with_a_full_disk_is_replaced_by_a_server_with_room() {
    let replaced = |seed| -> Result<Micros, Violation> {
        let mut service = Service::on_hosts(3, seed, |host| host.segment_bytes = 2 << 10)?;
        let full = service.leader()?;
        service.world.invariants.steady.disturbed();
        let host = &mut service.world.hosts[full];
        host.disk.set_capacity_bytes(Some(host.disk.used_bytes()));
        host.is_full = true;
        let clerk = service.clerk_of_all();
        let calls: Vec<_> = (0..500).map(|_| (Bytes::from_static(b"k"), service.append(clerk))).collect();
        service.queue_calls(clerk, calls);
        let took = service.finish(&[clerk], 20 * SECOND)?;
        let leader = service.leader()?;
        assert_ne!(leader, full, "seed {seed}");
        service.run_for(10 * SECOND)?;
        assert_eq!(service.leader()?, leader, "seed {seed}");
        Ok(took)
    };
    holds(1..=20, replaced);
}

/// With the third server down, a majority needs the server that has little disk space. But that server must
/// not lead.
#[test]
fn a_leader_with_little_space_is_replaced_although_another_server_is_down() {
    let replaced = |seed| -> Result<bool, Violation> {
        let mut service = Service::on_hosts(3, seed, |host| host.segment_bytes = 32 << 10)?;
        let short = service.leader()?;
        let process = service.world.hosts[short].process.as_ref().expect("it leads");
        let reserve_bytes = process.replica.status().disk.map_or(0, |disk| disk.reserve_bytes);
        if reserve_bytes == 0 {
            // Without a disk reserve, the server may keep leading.
            return Ok(false);
        }
        service.world.invariants.steady.disturbed();
        let host = &mut service.world.hosts[short];
        host.disk.set_capacity_bytes(Some(host.disk.used_bytes() + reserve_bytes / 2));
        host.is_full = true;
        service.stop((short + 1) % 3, false);
        let clerk = service.clerk_of_all();
        let append = service.append(clerk);
        service.run_for(3 * SECOND)?;
        service.queue_calls(clerk, [(Bytes::from_static(b"k"), append)]);
        service.finish(&[clerk], 5 * SECOND)?;
        assert_eq!(service.leader()?, (short + 2) % 3, "seed {seed}");
        Ok(true)
    };
    assert!(holds(1..=20, replaced).into_iter().filter(|was_tried| *was_tried).count() > 5);
}

/// An election takes two slow syncs: the candidate stores its own vote, then a voter stores its vote.
#[test]
fn syncs_as_long_as_an_election_timeout_allow_an_election() -> Result<(), Violation> {
    let mut service = Service::on_hosts(3, 7, |host| (host.sync_min, host.sync_max) = (500 * MS, 500 * MS))?;
    let leader = service.leader()?;
    service.stop(leader, false);
    let others: Vec<HostIndex> = (0..3).filter(|host| *host != leader).collect();
    let clerk = service.clerk(&others);
    let append = service.append(clerk);
    service.queue_calls(clerk, [(Bytes::from_static(b"k"), append)]);
    let took = service.finish(&[clerk], 20 * SECOND)?;
    service.start(leader);
    service.run_for(6 * SECOND)?;
    service.check(Vec::new())?;
    println!("a write is served after {} ms", took / MS);
    Ok(())
}
