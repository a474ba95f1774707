//! A leader that stops chooses the fittest server.

use quorate_replica::replica::PeerReport;

use super::*;

/// The next leader if each server says this about itself and the current one stops.
fn successor(describe: impl Fn(&mut PeerReport)) -> (NodeId, NodeId) {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    for node in (1..=3).map(id).filter(|node| *node != leader) {
        let reaches = Some((1..=3).map(id).collect());
        let mut report = PeerReport {
            node,
            memory_bytes_max: 0,
            memory_left_bytes: None,
            has_caught_up: true,
            has_slow_disk: false,
            reaches,
        };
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
        |report| report.reaches = Some(BTreeSet::from([report.node])),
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
