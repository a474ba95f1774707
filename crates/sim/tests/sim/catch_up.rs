//! Tests that a server catches up within a stated time after it was disconnected for so long that the other
//! servers no longer have the entries that it needs in memory. Meanwhile, clients keep writing and the other
//! servers keep taking snapshots.

#![allow(clippy::print_stdout, reason = "the results are printed")]

use bytes::Bytes;
use quorate_raft::Index;
use quorate_sim::checks::history::{Action, Condition};
use quorate_sim::invariants::Violation;
use quorate_sim::lab::service::cluster::Service;
use quorate_sim::run::options::HostOptions;
use quorate_sim::world::World;
use quorate_sim::world::network::Network;
use quorate_sim::world::schedule::{Micros, SECOND};

/// The server that was disconnected.
const AWAY: usize = 2;
const KEYS: usize = 200;
const VALUE_BYTES: usize = 1_000;
/// A server has caught up if it lacks at most this many entries.
const NEAR: u64 = 20;
/// The entries that the clerk writes while a message is on its way to a server far away.
const ON_THE_WAY: u64 = 22;
/// The lowest rate of a snapshot transfer, in bytes per second. A snapshot of all keys takes ten seconds
/// then.
const RATE: u64 = 20_000;
/// Time limit for catching up, including the entries written meanwhile.
const BOUND: Micros = 25 * SECOND;

fn put(number: usize) -> (Bytes, Action) {
    let value = Bytes::from(format!("{number:->VALUE_BYTES$}"));
    let key = Bytes::from(format!("k{}", number % KEYS));
    (key, Action::Put { value, condition: Condition::Always, get: false })
}

fn last(world: &World, host: usize) -> Index {
    let raft = world.hosts[host].process.as_ref().and_then(|process| process.replica.raft());
    raft.map_or(Index::ZERO, |raft| raft.last().index)
}

fn applied(world: &World, host: usize) -> Index {
    let machine = world.hosts[host].process.as_ref().and_then(|process| process.replica.machine());
    machine.map_or(Index::ZERO, quorate_replica::Machine::applied)
}

/// How long the server took to catch up, and how many snapshots the leader took meanwhile.
fn catches_up(change: impl FnOnce(&mut HostOptions)) -> Result<(Micros, u64), Violation> {
    catches_up_on(NEAR, |_| {}, change)
}

fn catches_up_on(
    near: u64,
    network: impl FnOnce(&mut Network),
    change: impl FnOnce(&mut HostOptions),
) -> Result<(Micros, u64), Violation> {
    let mut service = Service::on_hosts(3, 7, change)?;
    let clerk = service.clerk(&[0, 1]);
    service.queue_calls(clerk, (0..KEYS).map(put));
    service.finish(&[clerk], 20 * SECOND)?;
    service.partition(&[0, 0, 1]);
    // Queues more calls than can finish during the test.
    service.queue_calls(clerk, (KEYS..100_000).map(put));
    service.run_for(10 * SECOND)?;
    let leader = service.leader()?;
    let base = |service: &Service, host| service.raft(host).map(|raft| raft.base().index);
    assert!(
        (0..2).all(|host| base(&service, host) > Some(last(&service.world, AWAY))),
        "the entries that the server needs have left memory"
    );
    let taken = |service: &Service| {
        let leader = service.world.hosts[leader].process.as_ref();
        leader.map_or(0, |process| process.replica.status().snapshots.taken)
    };
    let before = taken(&service);
    network(&mut service.world.network);
    service.heal();
    let is_near = |world: &World| applied(world, AWAY).0 + near >= last(world, leader).0;
    let took = service.until("the server that was disconnected", BOUND, is_near)?;
    let others = taken(&service) - before;
    service.run_for(5 * SECOND)?;
    assert!(is_near(&service.world), "the server has fallen behind again");
    service.stop_calls(clerk);
    service.finish(&[clerk], 5 * SECOND)?;
    service.check(Vec::new())?;
    println!("caught up after {} ms; the leader took {others} snapshots", took / 1_000);
    Ok((took, others))
}

/// At the lowest rate, clients would write several times the size of the snapshot during the transfer.
#[test]
fn the_speed_of_a_transfer_follows_the_writes() {
    let (took, _) = catches_up(|host| {
        host.log_bytes_max = 300_000;
        host.snapshot_chunk_bytes = 2_000;
        host.snapshot_chunks_per_second = RATE / 2_000;
    })
    .unwrap();
    assert!(took < 3 * SECOND, "{took}");
}

/// Here a higher rate does not help, because the disk needs some time for each of the many small pieces. A
/// transfer takes longer than the time between two snapshots, and less than twice that time. So the leader
/// must keep the entries that the server needs.
#[test]
fn a_server_catches_up_even_if_the_transfer_cannot_get_faster() {
    let (_, taken) = catches_up(|host| {
        host.log_bytes_max = 300_000;
        host.snapshot_chunk_bytes = 300;
        host.snapshot_chunks_per_second = 100_000;
    })
    .unwrap();
    assert!(taken >= 1, "{taken}");
}

/// A message to this server and its answer take 0.2 s. If the server requested one piece after another, a
/// transfer would take 20 s, and the leader's log would never reach back to the snapshot.
#[test]
fn a_server_far_away_catches_up() {
    catches_up_on(
        NEAR + ON_THE_WAY,
        |network| network.move_away(Some(AWAY)),
        |host| {
            host.log_bytes_max = 300_000;
            host.snapshot_chunk_bytes = 2_000;
            host.snapshot_chunks_per_second = 100_000;
        },
    )
    .unwrap();
}

/// The snapshot is much larger than the log limit. While a server receives it, the other servers write a
/// quarter of its size. The leader must keep all of that log.
#[test]
fn a_server_catches_up_even_if_the_clients_write_much_during_the_transfer() {
    let (took, _) = catches_up(|host| {
        host.log_bytes_max = 5_000;
        host.snapshot_chunk_bytes = 2_000;
        host.snapshot_chunks_per_second = 100_000;
    })
    .unwrap();
    // The time limit is tight on purpose. With more time, one of many transfers could be fast enough by luck,
    // even if the leader did not keep more of its log.
    assert!(took < 3 * SECOND, "{took}");
}

/// No snapshot exists, and the entries that the server needs are only on disk.
#[test]
fn a_server_catches_up_from_the_disk_of_the_leader() {
    let (took, taken) = catches_up(|host| host.log_memory_bytes = 20_000).unwrap();
    assert!(taken == 0 && took < SECOND, "{taken} snapshots, {took} µs");
}
