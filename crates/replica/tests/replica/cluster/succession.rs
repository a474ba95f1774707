//! A leader that stops chooses the fittest server, and a leader outside of the preferred zone hands over.

use quorate_replica::replica::{OwnLimit, PeerReport};

use super::*;

/// The report of a server that is not degraded.
pub(super) fn healthy(node: NodeId) -> PeerReport {
    PeerReport {
        node,
        memory_limit: OwnLimit::fixed(0),
        memory_left_bytes: None,
        has_caught_up: true,
        has_slow_disk: false,
        is_starting: false,
        applied: Index::ZERO,
        is_preferred_leader: false,
        reaches: nodes().collect(),
    }
}

/// The next leader if each server says this about itself and the current one stops.
fn successor(describe: impl Fn(&mut PeerReport)) -> (NodeId, NodeId) {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    for node in (1..=3).map(id).filter(|node| *node != leader) {
        let mut report = healthy(node);
        describe(&mut report);
        cluster.step(leader, Event::Reported(report));
    }
    cluster.step(leader, Event::Leave);
    cluster.run(20);
    (leader, cluster.leader())
}

#[test]
fn a_server_with_an_ailment_is_not_chosen() {
    let (old, usual) = successor(|_| {});
    assert_ne!(old, usual);
    let ailments: [fn(&mut PeerReport); 3] = [
        |report| report.has_slow_disk = true,
        |report| report.has_caught_up = false,
        |report| report.reaches = BTreeSet::from([report.node]),
    ];
    for (at, ailment) in ailments.into_iter().enumerate() {
        let (leader, chosen) = successor(|report| {
            if report.node == usual {
                ailment(report);
            }
        });
        assert_eq!(leader, old);
        assert!(chosen != old && chosen != usual, "server {chosen:?} despite ailment {at}");
    }
}

/// Runs for up to this many seconds, in which `preferred` reports that it is in the zone for leaders. Returns
/// after how many seconds it leads.
fn leads_after(
    cluster: &mut Cluster,
    preferred: NodeId,
    seconds: u64,
    ailment: fn(&mut PeerReport),
) -> Option<u64> {
    (1..=seconds).find(|_| {
        let mut report = PeerReport { is_preferred_leader: true, ..healthy(preferred) };
        ailment(&mut report);
        for other in (1..=3).map(id).filter(|other| *other != preferred) {
            cluster.step(other, Event::Reported(report.clone()));
        }
        cluster.run(100);
        cluster.leader() == preferred
    })
}

fn with_follower() -> (Cluster, NodeId) {
    let cluster = founded(3);
    let follower = id(cluster.leader().get() % 3 + 1);
    (cluster, follower)
}

#[test]
fn the_zone_for_leaders_ranks_below_a_healthy_disk_and_network() {
    let (mut cluster, preferred) = with_follower();
    assert_eq!(leads_after(&mut cluster, preferred, 15, |report| report.has_slow_disk = true), None);
    assert_eq!(leads_after(&mut cluster, preferred, 15, |report| report.has_caught_up = false), None);
    assert_eq!(leads_after(&mut cluster, preferred, 15, |report| report.reaches = BTreeSet::new()), None);
    assert_eq!(leads_after(&mut cluster, preferred, 15, |_| {}), Some(11));
}

#[test]
fn a_preferred_server_that_keeps_failing_gets_the_leadership_less_and_less_often() {
    let (mut cluster, preferred) = with_follower();
    let mut waits = Vec::new();
    for _ in 0..5 {
        waits.push(leads_after(&mut cluster, preferred, 200, |_| {}).unwrap());
        cluster.cut.insert(preferred);
        cluster.run(200);
        cluster.cut.clear();
    }
    // Each of the two other servers counts its own handovers, so one of them has made at least three.
    assert!(waits[0] == 11 && waits.iter().any(|wait| *wait > 40), "{waits:?}");
}
